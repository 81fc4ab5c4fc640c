/**
 * Keeps a container table current: it subscribes to the engine's events, lists the containers, and inspects the stale
 * ones. After an error of the engine it starts over.
 */
import { labelKey } from '../../../base/config/container-keys.ts'
import type { ContainerEngine } from '../../../host/containers/engine.ts'
import { CONTAINERS_MAX, ContainerTable, type Selector } from './container-table.ts'

/** Interval of pings and reconnects. The event stream of a hung engine stays open. */
const PING_MS = 2_000
/** Podman has no event for the beginning of a stop, so the serving container is polled. */
const PODMAN_POLL_MS = 500
/** Docker drops the events of a slow subscriber without notice. */
const LIST_MS = 60_000
/** Inspections that still fail after this time count as a hung engine. It allows for one hung container. */
const INSPECTIONS_MS_MAX = 8_000
/** Limits on the labels that are kept as suggestions. */
const SUGGESTIONS_MAX = 256
const SUGGESTION = /^[ -~]{1,160}$/u
const USUAL_KEYS = ['com.docker.compose.service', 'com.docker.swarm.service.name']

export class EngineFollower {
  readonly table = new ContainerTable()
  /** The selectors for which the table is current. */
  current: readonly Selector[] = []
  /** Why the engine cannot be read. */
  error: string | undefined
  /** Labels of existing containers, if a selector matched nothing in the last list. */
  suggestions: readonly string[] = []
  readonly #engine: Promise<ContainerEngine>
  readonly #nowMs: () => number
  readonly #onChange: () => void
  #isRunning = false
  #isSubscribed = false
  #pingDueMs = -Infinity
  #listDueMs = -Infinity

  constructor(engine: Promise<ContainerEngine>, nowMs: () => number, onChange: () => void) {
    this.#engine = engine
    this.#nowMs = nowMs
    this.#onChange = onChange
    engine.catch(this.#fail)
  }

  /** Makes the requests that are due. Never rejects. */
  async sync(): Promise<void> {
    const hasWork = this.#isSubscribed && (this.table.stale.size > 0 || this.current !== this.table.selectors)
    if (this.#isRunning || (!hasWork && this.#nowMs() < this.#pingDueMs)) return
    this.#isRunning = true
    await this.#engine.then((engine) => this.#sync(engine)).catch(this.#fail)
    this.#isRunning = false
    this.#onChange()
  }

  close(): void {
    this.#engine.then((engine) => engine.close(), this.#fail)
  }

  async #sync(engine: ContainerEngine): Promise<void> {
    const { table } = this
    const { selectors } = table
    if (this.#nowMs() >= this.#pingDueMs) await this.#ping(engine)
    if (!this.#isSubscribed) {
      this.#isSubscribed = true
      await engine.subscribe((event) => table.observe(event, this.#nowMs()) && this.#onChange(), this.#fail)
    }
    const isListDue = this.current !== selectors || this.#nowMs() >= this.#listDueMs
    if (isListDue) {
      this.#listDueMs = this.#nowMs() + LIST_MS
      table.invalidate()
      for (const selector of selectors) await engine.list(selector, (one) => table.listed(one))
    }
    const endMs = this.#nowMs() + INSPECTIONS_MS_MAX
    const failed = async (error: Error): Promise<'failed'> => {
      if (this.#nowMs() >= endMs) throw error
      await engine.ping()
      return 'failed'
    }
    for (const id of Array.from(table.stale)) {
      const apply = table.inspecting(id)
      apply(await engine.inspect(id).catch(failed))
    }
    if (table.hasOverflowed) return this.#fail(new Error(`more than ${CONTAINERS_MAX} containers match`), LIST_MS)
    if (isListDue) await this.#suggest(engine)
    if (!this.#isSubscribed) return
    this.current = selectors
    this.error = undefined
  }

  async #ping(engine: ContainerEngine): Promise<void> {
    const { isPodman } = await engine.ping()
    this.#pingDueMs = this.#nowMs() + (isPodman ? PODMAN_POLL_MS : PING_MS)
    for (const selector of this.current) {
      const best = this.table.best(selector, this.#nowMs())
      if (best !== undefined && (isPodman || best.phase === 'unknown')) this.table.stale.add(best.id)
    }
  }

  async #suggest(engine: ContainerEngine): Promise<void> {
    const unmatched = this.table.selectors.filter((selector) => !this.table.best(selector, this.#nowMs()))
    // The values of other labels may be secrets, such as Traefik's password hashes.
    const keys = new Set([...unmatched.flat().map(labelKey), ...USUAL_KEYS])
    const found = new Set<string>()
    const add = (label: string): void => {
      if (found.size < SUGGESTIONS_MAX && keys.has(labelKey(label)) && SUGGESTION.test(label)) found.add(label)
    }
    if (unmatched.length > 0) await engine.list([], ({ labels }) => labels.forEach(add))
    this.suggestions = [...found]
  }

  /** Leaves the event stream open: a dockerd that shuts down refuses requests, but still reports its stop signals. */
  readonly #fail = ({ message }: Error, retryMs = PING_MS): void => {
    this.error = message
    this.current = []
    this.#isSubscribed = false
    this.#pingDueMs = this.#nowMs() + retryMs
    this.table.disconnected()
  }
}
