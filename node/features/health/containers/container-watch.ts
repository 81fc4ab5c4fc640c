/** Turns the state of each service's containers into a fault (docs/design/containers.md). */
import { withCode, type Condition } from '../../../base/conditions/condition.ts'
import { containerLabels } from '../../../base/config/container-keys.ts'
import { failsClosed, shutsDownSessions } from '../../../base/config/gates.ts'
import { Memo } from '../../../base/memo.ts'
import type { OpenContainerEngine } from '../../../host/containers/engine.ts'
import type { Service } from '../../../state/services/service.ts'
import type { Phase, Selector } from './container-table.ts'
import { containerTexts, unavailableText, unmatchedTexts, type Texts } from './container-texts.ts'
import { EngineFollower } from './engine-follower.ts'

/** How long a removed container counts as being replaced. Afterwards, the label may be wrong. */
const REPLACEMENT_MS = 10_000
/** Maximum wait for new results. A check that the host cannot run never has one. */
const RECHECK_MS_MAX = 60_000
const RECHECKING = { why: 'its container awaits a new health check or port probe', remedy: 'This takes a moment.' }
const CODES: Partial<Record<Phase | 'missing', Condition['code']>> = {
  missing: 'container-unmatched',
  stopped: 'container-unmatched',
  unknown: 'docker-unavailable',
}

/** A fault at all addresses of a service (../checks/faults.ts). */
interface Fault extends Texts {
  service: string
  health?: 'failing'
}

export interface ContainerWatchOptions {
  open: OpenContainerEngine
  nowMs: () => number
  /** Discards the results of a service's checks and port probes, so that the next ones apply immediately. */
  recheck: (service: string) => void
  /** Whether those next results have arrived. */
  isTested: (service: string) => boolean
  /** Whether the checks and port probes alone find the service healthy. */
  passes: (service: string) => boolean
  hasHealthyPeer: (service: string) => boolean
  report: (faults: readonly Fault[]) => void
}

interface Watched {
  service: Service
  selector: Selector
  readonly unmatched: Memo<Texts>
  /** Undefined while a container matches. */
  missingSinceMs: number | undefined
  /** Whether a selected container was seen alive. Until then, the labels may be those of an old container. */
  hasRun?: boolean
  /** The new checks that an improvement waits for. `why` is that of the remaining fault. */
  recheck?: { why: string | undefined; sinceMs: number } | undefined
  fault?: Fault | undefined
  condition?: Condition | undefined
}

export class ContainerWatch {
  readonly #options: ContainerWatchOptions
  #watched: Watched[] = []
  #follower: EngineFollower | undefined
  #socket: string | undefined
  /** Changes since the last tick. Only the first is applied at once, which limits the cost of an event flood. */
  #changes = 0

  constructor(options: ContainerWatchOptions) {
    this.#options = options
  }

  /** @param services the services that this node runs */
  update(services: readonly Service[], socket?: string): void {
    const before = new Map(this.#watched.map((one) => [one.service.name, one]))
    const known = new Map(this.#watched.map(({ selector }) => [selector.join('\n'), selector]))
    this.#watched = services.flatMap((service): Watched | [] => {
      const labels = containerLabels(service.containers)
      if (labels.length === 0) return []
      const selector = known.getOrInsert(labels.join('\n'), labels)
      const old = before.get(service.name)
      if (old?.selector === selector) return { ...old, service }
      return { service, selector, unmatched: new Memo(), missingSinceMs: -Infinity }
    })
    if (socket !== this.#socket || this.#watched.length === 0) this.stop()
    this.#socket = socket
    if (this.#watched.length === 0) return before.size > 0 ? this.#options.report([]) : undefined
    this.#follower ??= new EngineFollower(this.#options.open(socket), this.#options.nowMs, () => {
      if (this.#changes++ === 0) this.#judge()
    })
    this.#follower.table.selectors = [...new Set(this.#watched.map(({ selector }) => selector))]
  }

  /** Resolves when the first list has been applied or has failed. */
  async first(): Promise<void> {
    await this.#follower?.sync()
    this.#judge()
  }

  /** Call it ten times a second. */
  tick(): void {
    if (this.#follower === undefined) return
    if (this.#changes > 1 || this.#watched.some(({ fault, condition }) => fault ?? condition)) this.#judge()
    this.#changes = 0
    void this.#follower.sync()
  }

  get conditions(): Condition[] {
    const error = this.#follower?.error
    if (error !== undefined) return withCode('docker-unavailable', [unavailableText(error)])
    return this.#watched.flatMap(({ condition }) => condition ?? [])
  }

  stop(): void {
    this.#follower?.close()
    this.#follower = undefined
  }

  #judge(): void {
    if (this.#follower === undefined) return
    const nowMs = this.#options.nowMs()
    for (const watched of this.#watched) {
      watched.condition = undefined
      watched.fault = this.#untilRechecked(watched, this.#faultOf(watched, this.#follower, nowMs), nowMs)
    }
    this.#options.report(this.#watched.flatMap(({ fault }) => fault ?? []))
  }

  /** Delays an improvement, because the results of the checks may still be those of the previous container. */
  #untilRechecked(watched: Watched, next: Fault | undefined, nowMs: number): Fault | undefined {
    const { fault, recheck } = watched
    watched.recheck = undefined
    if (fault === undefined || (next && (next.health === undefined || fault.health === 'failing'))) return next
    const isRunning = recheck !== undefined && recheck.why === next?.why
    if (!isRunning) this.#options.recheck(fault.service)
    else if (this.#options.isTested(fault.service) || nowMs - recheck.sinceMs >= RECHECK_MS_MAX) return next
    watched.recheck = isRunning ? recheck : { why: next?.why, sinceMs: nowMs }
    const { why, remedy } = next ?? RECHECKING
    return { ...fault, why, remedy }
  }

  /** Also sets the condition of a state that does not refuse connections. */
  #faultOf(watched: Watched, { table, current, suggestions }: EngineFollower, nowMs: number): Fault | undefined {
    const { selector, service } = watched
    const { name } = service
    const best = table.best(selector, nowMs)
    const phase = best?.phase ?? 'missing'
    // A stop continues without the engine.
    if (!current.includes(selector) && phase !== 'stopping') return undefined
    watched.missingSinceMs = best ? undefined : (watched.missingSinceMs ?? nowMs)
    watched.hasRun ||= phase !== 'missing' && phase !== 'stopped'
    if (phase === 'ready') return undefined
    // A fault would reset sessions that the server can still finish, and that have no other node to go to.
    if (phase === 'stopping' && !watched.fault && shutsDownSessions(service) && !this.#options.hasHealthyPeer(name))
      return undefined
    const { why, remedy } = best
      ? containerTexts(best)
      : watched.unmatched.get([suggestions], () => unmatchedTexts(selector, suggestions))
    if (!this.#mayAnswer(watched, phase, nowMs)) return { service: name, why, remedy }
    const code = CODES[phase] ?? 'container-unhealthy'
    const text = `${name}: ${why}${phase === 'unknown' ? '' : `. ${remedy}`}`
    watched.condition = { code, key: name, related: { service: [name] }, reason: why, text }
    // Panic mode would not save such a service from a wrong label or an ignored signal.
    const isStrict = failsClosed(service) || shutsDownSessions(service)
    if (phase === 'unknown' || (isStrict && phase !== 'unhealthy' && phase !== 'starting')) return undefined
    return { service: name, why, remedy, health: 'failing' }
  }

  /** Whether the server may work although its container is not ready, so that it is better than no server. */
  #mayAnswer({ service, hasRun, missingSinceMs }: Watched, phase: Phase | 'missing', nowMs: number): boolean {
    if (phase === 'missing') return nowMs - missingSinceMs! >= REPLACEMENT_MS
    const needsProof = phase === 'starting' || phase === 'lingering' || (phase === 'stopped' && !hasRun)
    return needsProof ? this.#options.passes(service.name) : phase === 'unhealthy' || phase === 'unknown'
  }
}
