/**
 * The state machine of a deploy on this node. The client (`dpr node deploy`) runs the command, and repeats its current
 * step several times a second. The daemon does everything else, so that it can clean up after a client that is killed.
 * No I/O.
 *
 *     waiting ─▶ draining ─▶ drained ─▶ starting ─▶ running ─▶ checking ─▶ rejoining ─▶ done
 *     └─────────────────┬─────────────────────┘     └───────────────┬──────────────┘
 *              canceled: the drain is undone             failed: the node stays drained
 *
 * A failure lasts until the node is undrained, by the operator or by a later deploy that succeeds.
 */
import { isDeepStrictEqual } from 'node:util'
import { z } from 'zod'
import { DEPLOY_PHASES, type DeployJson, type DeployPhase, type DeployStep } from '../../../base/schema/deploy-api.ts'
import type { Drain } from '../drain/drain.ts'
import type { DeployScope } from '../drain/service-drain.ts'
import { NodeError } from '../../../base/errors.ts'
import { someOf } from '../../../base/format.ts'
import { majorityOf } from '../../../state/quorum.ts'
import type { PeerView, Sighting } from './messages.ts'
import { gapsSchema, type Gaps } from './readiness.ts'
import type { Obstacle, Turn } from './turn.ts'
import type { Condition } from '../../../base/conditions/condition.ts'

/** A client that sends no step for this long is considered dead. */
export const CLIENT_MS = 15_000
/** The most that one tick counts toward `CLIENT_MS`, so that a stall of the daemon is not blamed on the client. */
const TICK_MS_MAX = 1_000
/** How long a failed deploy elsewhere or a missing majority must last before a waiting deploy gives up. */
export const OBSTACLE_MS = 10_000
/** Minimum time for peers to learn of a drain or undrain. */
const PROPAGATION_MS = 1_000
/** Maximum wait for the confirmation of every peer. One unresponsive peer must not stop all deploys. */
const ALL_PEERS_MS = 15_000
/** The deploy fails if the node is not back in service this long after the undrain. */
const REJOIN_MS = 60_000

const BEFORE_COMMAND: readonly DeployPhase[] = ['waiting', 'draining', 'drained', 'starting']
const DRAINED: readonly DeployPhase[] = ['draining', 'drained', 'starting', 'running', 'checking']
const ENDED: readonly DeployPhase[] = ['done', 'failed', 'canceled']

export const deployRecordSchema = z.object({
  id: z.string(),
  phase: z.enum(DEPLOY_PHASES),
  force: z.boolean(),
  staysDrained: z.boolean(),
  failure: z.string().nullable(),
  /** What was unhealthy before the first deploy that has not succeeded yet. */
  gapsBefore: gapsSchema,
  /** The services to drain instead of the whole node. They include those of a failed deploy. */
  services: z.array(z.string()).optional(),
  /** With `failure`: the `services` of the deploy that has failed. */
  failedServices: z.array(z.string()).optional(),
})
export type DeployRecord = z.infer<typeof deployRecordSchema>

export interface DeployParts {
  /** Id of this node. */
  id: string
  turn: Turn
  nextTicket: () => number
  drain: Pick<Drain, 'begin' | 'end' | 'refuseIfLast' | 'sinceWallMs'>
  /** Whether to keep waiting for a floating IP to leave, after draining for this long. The command may reboot the host. */
  isMoving?: ((forMs: number) => boolean) | undefined
  services: { setScope(scope: DeployScope): void; readonly hasReleased: boolean }
  /** Digest of the services in this node's member record. */
  offersDigest: () => number
  /** False while the daemon is starting or exiting. */
  isServing: () => boolean
  health: {
    gaps(): Gaps
    /** Throws if the health checks could not verify a release. */
    refuseIfUnverified(among?: readonly string[]): void
    /** Discards all results so far. */
    restart(): void
    /** Returns the services that are not yet proven healthy by results since `restart`. */
    unproven(gapsBefore: Gaps, among?: readonly string[]): string[]
  }
  nameOf: (id: string) => string
  /** Begins to store the deploy for the next daemon. */
  save: (record: DeployRecord) => void
  /** Whether the last record is on disk. @throws NodeError E_FILE_UNWRITABLE */
  isSaved: () => boolean
  report: (why: string, level: 'info' | 'warn') => void
  nowMs: () => number
}

export interface StepRequest {
  id: string
  step: DeployStep
  force: boolean
  /** The services to drain and wait for, instead of the whole node. */
  services?: string[] | undefined
  /** The reason for `abort`. */
  why: string
}

/** Whether the node must start drained, even after a reboot, because it may have a bad release. */
export function mustStayDrained(record: DeployRecord | undefined): boolean {
  if (record === undefined) return false
  return (record.failure !== null && !record.failedServices) || (hasCommandRun(record) && !record.services)
}

function hasCommandRun({ phase }: DeployRecord): boolean {
  return phase === 'running' || phase === 'checking'
}

function scopeOf(record: DeployRecord): DeployScope {
  const { phase, failure, services, failedServices } = record
  const failed = failure === null ? [] : failedServices
  const own = DRAINED.includes(phase) ? services : []
  const mayStop = phase === 'starting' || hasCommandRun(record)
  return {
    paused: [...new Set([...(failed ?? []), ...(own ?? [])])],
    released: mayStop ? own : failed,
    ...(mayStop && { stopping: services ?? 'all' }),
    ...(DRAINED.includes(phase) && phase !== 'checking' && { isDeploying: true }),
  }
}

export class Deploy {
  readonly #parts: DeployParts
  #record: DeployRecord | undefined
  /** The record that was last given to `save`. It is ahead of `#record` while a phase waits for the disk. */
  #saving: DeployRecord | undefined
  #phaseSinceMs: number
  #tickedMs: number
  #clientSilentMs = 0
  /** Since when a waiting deploy has had no prospect of the turn. */
  #stuckSinceMs: number | undefined
  #waitingFor: string | null = null

  /** @param stored the previous daemon's deploy, which continues if its client is still running */
  constructor(parts: DeployParts, stored?: DeployRecord) {
    this.#parts = parts
    this.#record = stored
    this.#phaseSinceMs = this.#tickedMs = parts.nowMs()
    if (stored !== undefined) parts.services.setScope(scopeOf(stored))
    // A deploy that was draining has lost its turn, and returns to the queue with the client's next step.
    const continues = this.isActive && (stored!.phase === 'waiting' || !BEFORE_COMMAND.includes(stored!.phase))
    if (continues) parts.turn.request(parts.nextTicket(), this.#isStarted)
  }

  /** Whether `tick` must be called. */
  get isActive(): boolean {
    return this.#record !== undefined && !ENDED.includes(this.#record.phase)
  }

  get hasFailed(): boolean {
    return this.#record?.phase === 'failed'
  }

  /** Whether a command has run, and the node has not been back in service since. */
  get #isStarted(): boolean {
    const record = this.#record
    return record !== undefined && (record.failure !== null || hasCommandRun(record) || record.phase === 'rejoining')
  }

  get json(): DeployJson | null {
    if (this.#record === undefined) return null
    const { id, phase, failure, staysDrained, services } = this.#record
    return { id, phase, waitingFor: this.#waitingFor, failure, staysDrained, ...(services && { services }) }
  }

  /** Warnings for `dpr status`. */
  get conditions(): Condition[] {
    if (!this.hasFailed) return []
    const text =
      `the last deploy failed (${this.#record!.failure}), which blocks deploys on all other nodes: ` +
      'repair this node with dpr node deploy, or run dpr node undrain once its servers work'
    return [{ code: 'deploy-failed', text }]
  }

  /**
   * Handles a step of the client. A `drain` step with a new id begins a deploy. Steps can be repeated.
   * @throws NodeError E_DEPLOY_BUSY, E_DEPLOY_BLOCKED, E_DEPLOY_NO_MAJORITY, E_DEPLOY_CANCELED, E_DRAIN_LAST,
   * E_CHECK_UNVERIFIED, E_FILE_UNWRITABLE
   */
  step({ id, step, force, services, why }: StepRequest): DeployJson {
    if (id !== this.#record?.id) {
      if (step !== 'drain') throw new NodeError('E_DEPLOY_CANCELED', 'the daemon no longer knows this deploy')
      this.#begin(id, force, services)
    }
    this.#clientSilentMs = 0
    if (step === 'abort') this.#abort(why)
    else if (this.#parts.isServing()) {
      try {
        this.#advance(step)
      } catch (error) {
        if (error instanceof NodeError) this.#abort(error.message)
        throw error
      }
    }
    return this.json!
  }

  /** Undrains the node at the operator's request. This ends its deploy in any phase, and clears a failure. */
  undrain(): void {
    this.#parts.drain.end()
    const record = this.#record
    if (record === undefined || record.phase === 'rejoining' || !(this.isActive || this.hasFailed)) return
    this.#enter('canceled', { failure: null })
    this.#parts.turn.release()
    this.#parts.report('deploy ended by an undrain; other nodes may deploy', 'info')
  }

  /** Call it several times a second while the deploy is active. */
  tick(): void {
    const { turn, nowMs, isServing } = this.#parts
    const elapsedMs = Math.min(TICK_MS_MAX, nowMs() - this.#tickedMs)
    this.#tickedMs = nowMs()
    turn.tick()
    if (!this.isActive || !isServing()) return
    this.#clientSilentMs += elapsedMs
    if (this.#record!.phase === 'rejoining') this.#rejoin()
    else if (this.#clientSilentMs >= CLIENT_MS) this.#abort('dpr node deploy was killed or stopped responding')
  }

  #begin(id: string, force: boolean, selected: string[] | undefined): void {
    const before = this.#record
    if (this.isActive) throw new NodeError('E_DEPLOY_BUSY', `another deploy is in phase ${before!.phase} on this node`)
    const fresh = { staysDrained: false, failure: null, gapsBefore: [] }
    // A repair must prove that all services of the failed deploy are healthy.
    const failed = this.hasFailed ? before!.failedServices : []
    const services = selected && failed && [...new Set([...failed, ...selected])]
    this.#enter('waiting', { ...(this.hasFailed ? before : fresh), id, force, services })
    this.#parts.turn.request(this.#parts.nextTicket(), this.#isStarted)
  }

  #advance(step: DeployStep): void {
    const { turn, health, drain, report } = this.#parts
    const { phase, force, failure, staysDrained, services } = this.#record!
    if (phase === 'waiting') this.#awaitTurn()
    else if (BEFORE_COMMAND.includes(phase) && !turn.isHeld) this.#requeue()
    else if (phase === 'draining') {
      const isSeen = this.#isSeenAs(services ? undefined : 'drained') && this.#phaseMs >= PROPAGATION_MS
      const isMoving = !services && this.#parts.isMoving?.(this.#phaseMs) === true
      if ((!isSeen && this.#phaseMs < ALL_PEERS_MS) || isMoving) return
      // A peer's drain may have begun at the same moment. By now its record has arrived, and the deploy yields.
      if (!force && failure === null) drain.refuseIfLast(services)
      this.#enter('drained')
    } else if (phase === 'drained' && step === 'run') {
      // Peers may have failed while the connections were finishing.
      if (!force && failure === null) drain.refuseIfLast(services)
      turn.start()
      this.#enter('starting')
    } else if (phase === 'starting' && step === 'run' && turn.isStartConfirmed && this.#hasReleased()) {
      if (this.#enterWhenSaved('running')) report('deploy: running the command', 'info')
    } else if (phase === 'running' && step === 'finish') {
      health.restart()
      this.#enter('checking')
    } else if (phase === 'checking' && this.#isHealthy()) {
      if (!staysDrained && !services) drain.end()
      this.#enter('rejoining', { failure: null })
      this.#rejoin()
    }
  }

  #awaitTurn(): void {
    const { id, turn, drain, health, nowMs, nameOf, report } = this.#parts
    const { force, failure, services } = this.#record!
    if (turn.isHeld) {
      if (!force && failure === null) health.refuseIfUnverified(services)
      if (services && !force && failure === null && drain.sinceWallMs === undefined) drain.refuseIfLast(services)
      const before = failure === null && { staysDrained: drain.sinceWallMs !== undefined, gapsBefore: health.gaps() }
      // Store the phase first, so that the next daemon undoes the drain after a crash.
      if (!this.#enterWhenSaved('draining', { ...before })) return
      if (!services) drain.begin(force)
      report('deploy: this node has the turn', 'info')
      return
    }
    const { obstacle } = turn
    const error = obstacle && errorOf(obstacle, nameOf)
    const first = obstacle?.type === 'busy' ? (obstacle.node ?? id) : id
    this.#waitingFor = error?.message ?? (first === id ? null : `${nameOf(first)} is first`)
    this.#stuckSinceMs = error === undefined ? undefined : (this.#stuckSinceMs ?? nowMs())
    if (error !== undefined && nowMs() - this.#stuckSinceMs! >= OBSTACLE_MS) throw error
  }

  /** Returns to the queue after the turn was lost before the command, by a partition or a daemon restart. */
  #requeue(): void {
    const { turn, nextTicket } = this.#parts
    this.#stepBack('waiting')
    turn.request(nextTicket(), this.#isStarted)
  }

  /** Undoes a deploy whose command has not run. An earlier failure stays. */
  #stepBack(next: DeployPhase): void {
    const { phase, failure, staysDrained, services, failedServices } = this.#record!
    const hasDrainedNode = phase !== 'waiting' && !staysDrained && !services
    if (hasDrainedNode && (failure === null || failedServices)) this.#parts.drain.end()
    this.#enter(next)
    if (failure === null) this.#parts.turn.release()
    else this.#parts.turn.abandon()
  }

  #abort(why: string): void {
    const { phase, failure } = this.#record!
    if (BEFORE_COMMAND.includes(phase)) {
      this.#stepBack(failure === null ? 'canceled' : 'failed')
      this.#parts.report(`deploy canceled before its command: ${why}`, 'info')
    } else if (phase === 'running' || phase === 'checking') this.#fail(why)
  }

  #fail(why: string): void {
    const { services } = this.#record!
    this.#enter('failed', { failure: why, failedServices: services })
    this.#parts.turn.abandon()
    this.#parts.report(
      `deploy failed: ${why}; ${services ? someOf(services) + ' on ' : ''}this node stays drained and blocks other deploys`,
      'warn',
    )
  }

  /** Releases the turn once the peers can use the node, or if the operator wants it drained. Needs no client. */
  #rejoin(): void {
    const { turn, drain, report } = this.#parts
    const staysDrained = drain.sinceWallMs !== undefined
    if (staysDrained || (this.#isHealthy() && this.#isBack())) {
      this.#enter('done', { staysDrained })
      turn.release()
      report('deploy complete', 'info')
    } else if (this.#phaseMs >= REJOIN_MS) {
      this.#fail(`the node did not return to service: still waiting for ${this.#waitingFor ?? 'a majority'}`)
      if (!this.#record!.services) drain.begin(true)
    }
  }

  #isBack(): boolean {
    const { turn, id } = this.#parts
    const isSeen = this.#isSeenAs('usable') && this.#phaseMs >= PROPAGATION_MS
    if (isSeen && turn.isHeld && turn.obstacle === undefined) return true
    const isUsed = [...turn.views].some(([voter, view]) => voter !== id && view?.view === 'usable')
    return this.#phaseMs >= ALL_PEERS_MS && turn.isHeld && (isUsed || this.#record!.force)
  }

  /** Whether the entry nodes send no more UDP flows and sticky clients to the servers that the command will stop. */
  #hasReleased(): boolean {
    return (this.#isSeenAs(undefined) && this.#parts.services.hasReleased) || this.#phaseMs >= ALL_PEERS_MS
  }

  #isHealthy(): boolean {
    const unproven = this.#parts.health.unproven(this.#record!.gapsBefore, this.#record!.services)
    this.#waitingFor = unproven.length === 0 ? null : someOf(unproven)
    return unproven.length === 0
  }

  /** Whether all live voters know the current state of this node's services, and have this view of the node. */
  #isSeenAs(wanted: PeerView | undefined): boolean {
    const { turn, offersDigest, nameOf } = this.#parts
    const own = offersDigest()
    const isCurrent = ({ view, offers = own }: Sighting): boolean => view === (wanted ?? view) && offers === own
    const others = [...turn.views].flatMap(([id, seen]) => (seen && isCurrent(seen) ? [] : nameOf(id)))
    this.#waitingFor = others.length === 0 ? null : someOf(others)
    return others.length === 0
  }

  get #phaseMs(): number {
    return this.#parts.nowMs() - this.#phaseSinceMs
  }

  /** Enters a phase only once it is on disk. The client's next step tries again. @returns whether it was entered */
  #enterWhenSaved(phase: DeployPhase, change: Partial<DeployRecord> = {}): boolean {
    this.#save({ ...this.#record!, ...change, phase })
    if (!this.#parts.isSaved()) return false
    this.#enter(phase, change)
    return true
  }

  #save(record: DeployRecord): void {
    if (!isDeepStrictEqual(record, this.#saving)) this.#parts.save(record)
    this.#saving = record
  }

  #enter(phase: DeployPhase, change: Partial<DeployRecord> = {}): void {
    const record = { ...this.#record!, ...change, phase }
    this.#save(record)
    this.#record = record
    this.#phaseSinceMs = this.#parts.nowMs()
    this.#stuckSinceMs = undefined
    this.#waitingFor = null
    this.#parts.services.setScope(scopeOf(record))
  }
}

/** Returns the error for an obstacle that waiting will probably not remove. */
function errorOf(obstacle: Obstacle, nameOf: (id: string) => string): NodeError | undefined {
  if (obstacle.type === 'busy') return undefined
  if (obstacle.type === 'no-majority') {
    const { responses, voters } = obstacle
    const message = `only ${responses} of ${voters} nodes responded, and a deploy needs ${majorityOf(voters)}`
    return new NodeError('E_DEPLOY_NO_MAJORITY', message)
  }
  const name = nameOf(obstacle.node)
  const repair = `on ${name}, repair it with dpr node deploy or run dpr node undrain once its servers work`
  return obstacle.type === 'failed'
    ? new NodeError('E_DEPLOY_BLOCKED', `the deploy on ${name} has failed`, { remedy: repair })
    : new NodeError('E_DEPLOY_BLOCKED', `${name} stopped responding during its deploy`, {
        remedy: `${repair}; only if ${name} is switched off for good, run dpr peers forget ${name}`,
      })
}
