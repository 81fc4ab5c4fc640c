/** Connects rolling deploys (participant.ts) to gossip, the control plane, the state directory and a timer. */
import { crc32 } from 'node:zlib'
import type { Member, Membership } from '../../../../gossip/types.ts'
import type { DeployJson } from '../../../base/schema/deploy-api.ts'
import type { ListenerSource } from '../../../host/sockets.ts'
import { type ClusterState, isUnmet } from '../../../state/cluster-state.ts'
import { votersOf } from '../../../state/quorum.ts'
import { NodeError } from '../../../base/errors.ts'
import type { EventLog } from '../../../base/event-log.ts'
import type { HealthWatch } from '../../health/checks/health-watch.ts'
import type { ResponseWatch } from '../../health/responses/response-watch.ts'
import { deployRecordSchema, type DeployParts, type DeployRecord, type StepRequest } from './deploy.ts'
import { FreshHealth, type FreshHealthParts } from './fresh-health.ts'
import { requireLocalService } from './local-service.ts'
import { encode, readResponse, TOPIC_DEPLOY, type Send, type Sighting } from './messages.ts'
import { Participant } from './participant.ts'
import { StoredState, type StateOptions } from './stored-state.ts'
import { grantSchema, type Grant } from './voter.ts'
import type { Condition } from '../../../base/conditions/condition.ts'

const TICK_MS = 200
const RPC_TIMEOUT_MS = 3_000

export interface DeploysOptions extends StateOptions {
  record: StoredState<DeployRecord>
  membership: Pick<Membership, 'id' | 'members' | 'ask' | 'onAsk'>
  control: { readonly clusterState: ClusterState }
  drain: DeployParts['drain'] & { settle(): Promise<unknown> }
  services: DeployParts['services']
  isMoving: DeployParts['isMoving']
  /** This node, with the real health of its withdrawn services. */
  self: FreshHealthParts['self']
  health: Pick<HealthWatch, 'update' | 'status' | 'checkScope' | 'unconfirmed' | 'containerFault'>
  responses: Pick<ResponseWatch, 'changes' | 'unverified' | 'beforeDeploy'>
  /** `close` closes it. */
  listeners: ListenerSource
  /** Monotonic clock, ms. */
  nowMs: () => number
  isExiting: () => boolean
  eventLog: Pick<EventLog, 'record'>
}

/** Reads the previous daemon's deploy, which is needed before the control plane exists. */
export function storedDeploy(options: StateOptions): StoredState<DeployRecord> {
  return new StoredState('deploy.json', deployRecordSchema, options)
}

export class Deploys {
  readonly #options: DeploysOptions
  readonly #grant: StoredState<Grant>
  readonly #health: FreshHealth
  readonly #participant: Participant
  readonly #listeners: ListenerSource
  readonly #stopResponding: () => void
  #reading: Promise<unknown> | undefined
  /** Runs only during a deploy. */
  #timer: NodeJS.Timeout | undefined

  constructor(options: DeploysOptions) {
    const { record, membership, control, drain, services, self, health, isExiting, eventLog, log } = options
    const member = (id: string) => membership.members().find((one) => one.record.id === id)
    this.#options = options
    this.#listeners = options.listeners
    this.#grant = new StoredState('deploy-grant.json', grantSchema, options)
    this.#health = new FreshHealth({
      clusterState: () => control.clusterState,
      self,
      watch: health,
      changes: () => options.responses.changes(),
      unverified: () => options.responses.unverified(),
      readListeners: () => (this.#reading = this.#listeners.read(['tcp', 'udp'])),
      nowMs: options.nowMs,
    })
    this.#participant = new Participant({
      id: membership.id,
      grant: this.#grant,
      record,
      isSaved: () => record.saver.isSaved(),
      drain,
      services,
      isMoving: options.isMoving,
      offersDigest: () => digestOf(member(membership.id)!),
      send: senderOf(membership),
      voters: () =>
        votersOf(membership.members(), () => true).map(({ record: { id }, status }) => ({
          id,
          isLive: status !== 'dead',
        })),
      isMember: (id) => member(id) !== undefined,
      nameOf: (id) => member(id)?.record.name ?? id,
      incarnation: () => member(membership.id)!.record.incarnation,
      viewOf: (id) => viewOf(control.clusterState, id),
      isServing: () => hasStarted(control.clusterState) && !isExiting(),
      health: this.#health,
      report: (why, level) =>
        level === 'warn' ? eventLog.record({ type: 'draining', why }, level) : log.info({ event: 'deploy' }, why),
      nowMs: options.nowMs,
    })
    this.#stopResponding = membership.onAsk(TOPIC_DEPLOY, async (from, request) => {
      const response = this.#participant.respond(from, request)
      const isUnsaved = response.vote === 'granted' && !(await this.#grant.saver.settle())
      return encode(isUnsaved ? { ...response, vote: undefined } : response)
    })
    this.#wake()
  }

  get json(): DeployJson | null {
    return this.#participant.deploy.json
  }

  /** The connections that the command must keep on this node. */
  get scope(): ReturnType<HealthWatch['checkScope']> {
    return this.#options.health.checkScope('deploy')
  }

  get conditions(): Condition[] {
    return this.#participant.deploy.conditions
  }

  /** See `Deploy.step`. @throws NodeError E_USAGE if this node does not run one of the services */
  async step(request: StepRequest): Promise<DeployJson> {
    const { clusterState } = this.#options.control
    if (request.id !== this.json?.id) for (const name of request.services ?? []) requireLocalService(clusterState, name)
    if (this.json?.phase === 'starting') this.#options.responses.beforeDeploy(this.json.services)
    try {
      const deploy = this.#participant.deploy.step(request)
      return { ...deploy, ...this.#health.notesOn(deploy) }
    } finally {
      this.#wake()
      await this.#settle()
    }
  }

  /** See `Deploy.undrain`. */
  async undrain(): Promise<void> {
    this.#participant.deploy.undrain()
    await this.#settle()
  }

  /** Delays a response until its state is on disk. A write that fails or is stuck raises a warning instead. */
  async #settle(): Promise<void> {
    await Promise.allSettled([this.#options.record.saver.settle(), this.#options.drain.settle()])
  }

  async close(): Promise<void> {
    clearTimeout(this.#timer)
    this.#stopResponding()
    await Promise.allSettled([this.#reading, this.#grant.close(), this.#options.record.close()])
    this.#listeners.close()
  }

  #wake(): void {
    if (!this.#participant.deploy.isActive) return
    this.#timer ??= setTimeout(() => {
      this.#timer = undefined
      this.#tick()
      this.#wake()
    }, TICK_MS)
  }

  #tick(): void {
    const { warnings } = this.#options
    try {
      this.#participant.deploy.tick()
      warnings.clear('deploy-drain-failed')
    } catch (error) {
      if (!(error instanceof NodeError)) throw error
      warnings.raise('deploy-drain-failed', error, { event: 'deploy' })
    }
  }
}

function viewOf({ known }: ClusterState, id: string): Sighting {
  const node = known.find((one) => one.id === id)
  if (node === undefined) return { view: 'unreachable' }
  const isUsable = node.member.status === 'alive' && node.policy.reachable
  return { view: node.policy.draining ? 'drained' : isUsable ? 'usable' : 'unreachable', offers: digestOf(node.member) }
}

function digestOf({ record }: Member): number {
  return crc32(record.offers)
}

function senderOf(membership: Pick<Membership, 'ask'>): Send {
  return (to, request, onResponse) =>
    void membership
      .ask(to, TOPIC_DEPLOY, encode(request), RPC_TIMEOUT_MS)
      .then(readResponse, () => undefined)
      .then(onResponse)
}

/** Until a new daemon has probed its paths, it would take itself for the last node of every service. */
function hasStarted({ own, isAwaiting, known }: ClusterState): boolean {
  return own.announces && !(isAwaiting && known.some(({ status, path }) => isUnmet(status, path)))
}
