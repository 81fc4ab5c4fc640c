/** Turns the state of each service's containers into a fault (docs/design/containers.md). */
import { withCode, type Condition } from '../../../base/conditions/condition.ts'
import { containerLabels } from '../../../base/config/container-keys.ts'
import { failsClosed, shutsDownSessions } from '../../../base/config/gates.ts'
import { Memo } from '../../../base/memo.ts'
import type { OpenContainerEngine } from '../../../host/containers/engine.ts'
import type { Service } from '../../../state/services/service.ts'
import type { Selector } from './container-table.ts'
import { containerTexts, unavailableText, unmatchedTexts, type Texts } from './container-texts.ts'
import { EngineFollower } from './engine-follower.ts'

/** How long a removed container counts as being replaced. Afterwards, the label may be wrong. */
const REPLACEMENT_MS = 10_000
/** Maximum wait for new results. A check that the host cannot run never has one. */
const RECHECK_MS_MAX = 60_000
const RECHECKING = { why: 'its container awaits a new health check or port probe', remedy: 'This takes a moment.' }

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
  report: (faults: readonly Fault[]) => void
}

interface Watched {
  service: Service
  selector: Selector
  readonly unmatched: Memo<Texts>
  /** Undefined while a container matches. */
  missingSinceMs: number | undefined
  recheckedMs?: number | undefined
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
      const selector = known.get(labels.join('\n')) ?? labels
      known.set(labels.join('\n'), selector)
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
    if (this.#changes > 1 || this.#watched.some(({ fault }) => fault !== undefined)) this.#judge()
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
      const fault = faultOf(watched, this.#follower, nowMs)
      if (fault !== undefined) watched.recheckedMs = undefined
      watched.fault = fault ?? this.#untilRechecked(watched, nowMs)
    }
    this.#options.report(this.#watched.flatMap(({ fault }) => fault ?? []))
  }

  /** Extends a fault that has ended, because the results of the checks may still be those of the previous container. */
  #untilRechecked(watched: Watched, nowMs: number): Fault | undefined {
    const { fault, recheckedMs } = watched
    if (fault === undefined) return undefined
    if (recheckedMs !== undefined)
      return this.#options.isTested(fault.service) || nowMs - recheckedMs >= RECHECK_MS_MAX ? undefined : fault
    watched.recheckedMs = nowMs
    this.#options.recheck(fault.service)
    return { ...fault, ...RECHECKING }
  }
}

/** Also sets the condition of a fault that is only `failing`. */
function faultOf(watched: Watched, { table, current, suggestions }: EngineFollower, nowMs: number): Fault | undefined {
  const { selector } = watched
  const service = watched.service.name
  const best = table.best(selector, nowMs)
  // A stop continues without the engine.
  if (!current.includes(selector) && best?.phase !== 'stopping') return undefined
  watched.missingSinceMs = best ? undefined : (watched.missingSinceMs ?? nowMs)
  if (best?.phase === 'ready') return undefined
  const { why, remedy } = best
    ? containerTexts(best)
    : watched.unmatched.get([suggestions], () => unmatchedTexts(selector, suggestions))
  const isCertain = best ? best.phase !== 'unhealthy' : nowMs - watched.missingSinceMs! < REPLACEMENT_MS
  if (isCertain) return { service, why, remedy }
  watched.condition = {
    code: best ? 'container-unhealthy' : 'container-unmatched',
    key: service,
    related: { service: [service] },
    reason: why,
    text: `${service}: ${why}. ${remedy}`,
  }
  // Panic mode would not save such a service from a mistyped label.
  if (best === undefined && (failsClosed(watched.service) || shutsDownSessions(watched.service))) return undefined
  return { service, why, remedy, health: 'failing' }
}
