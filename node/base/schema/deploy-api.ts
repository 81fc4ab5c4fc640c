/** JSON types of the control API routes for rolling deploys and run-time weights. */
import type { CheckScope } from '../../../datapath/kernel/check-cgroup.ts'

/**
 * The phases of a deploy, in order:
 *
 * - `waiting` for the turn
 * - `draining`: peers are learning of the drain
 * - `drained`: peers send no new flows, and the client waits for the local connections
 * - `starting`: the voters are recording that the command will run
 * - `running`: the client runs the command
 * - `checking`: waiting for the services to become healthy
 * - `rejoining`: undrained, and waiting until peers can use the node
 *
 * A deploy ends as `done`, as `failed` (the node stays drained and blocks other deploys), or as `canceled`.
 */
export const DEPLOY_PHASES = [
  'waiting',
  'draining',
  'drained',
  'starting',
  'running',
  'checking',
  'rejoining',
  'done',
  'failed',
  'canceled',
] as const
export type DeployPhase = (typeof DEPLOY_PHASES)[number]

/**
 * What the client of a deploy asks for: get the turn and `drain`, allow it to `run` the command, `finish` after the
 * command has succeeded, or `abort`.
 */
export const DEPLOY_STEPS = ['drain', 'run', 'finish', 'abort'] as const
export type DeployStep = (typeof DEPLOY_STEPS)[number]

/** Response to `POST /v1/deploy`. */
export interface DeployJson {
  /** The id that the client chose. */
  id: string
  phase: DeployPhase
  /** What the deploy is waiting for, as text; null if nothing is known. */
  waitingFor: string | null
  /** Why the last deploy on this node failed; null once the node is repaired or undrained. */
  failure: string | null
  /** Whether the operator had drained the node before. A successful deploy then leaves it drained. */
  staysDrained: boolean
  /** The services that the deploy drains and waits for. Absent if it drains the whole node. */
  services?: string[]
  /** In `checking`: the extra time for which `web` checks must pass. Clients add it to their timeout. */
  watchMs?: number
  /** In `checking`: what the operator can do if the wait times out. */
  advice?: string
  /** In `done`: what the deploy could not verify. Absent if there are none. */
  warnings?: string[]
}

/** Response to `POST /v1/health/accept`. */
export interface AcceptJson {
  /** `nodes` are those on which the response counted as a change. */
  accepted: { service: string; response: string; nodes: string[] }[]
  /** The nodes that are down or did not respond. */
  unreached: string[]
  /** How long an acceptance lasts if no server gives the response. */
  validForMs: number
}

/** Response to `GET /v1/deploy`. */
export interface LastDeployJson {
  /** This node's current or last deploy; null if there was none. */
  deploy: DeployJson | null
  /** With `localClients`: the connections that a deploy's command keeps on this node. */
  localScope?: CheckScope
}

export interface WeightJson {
  service: string
  /** Name of the node. */
  node: string
  self: boolean
  /** The node's fixed share of the service's new connections, 0 to 100. */
  percent: number
}

/** Response to `GET /v1/weights` and `POST /v1/weights`. */
export interface WeightsJson {
  /** The weights of all live nodes. */
  weights: WeightJson[]
  warnings: string[]
}
