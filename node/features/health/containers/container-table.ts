/**
 * The state of the containers that services select. Pure. An event can only take a container out of service and mark it
 * as stale. Only an inspection puts it into service, so the order of lists and events does not matter.
 *
 *     stopped ── start ──▶ starting ──▶ ready ◀──▶ unhealthy, paused
 *        ▲                              │   ▲
 *        │                  stop signal ▼   └───────────────────────┐ LINGER_MS
 *        └──────────── die ─────────── stopping ── timeout ──▶ lingering
 */
import { labelKey } from '../../../base/config/container-keys.ts'
import type { Container, ContainerEvent, ListedContainer } from '../../../host/containers/engine.ts'

/** Each selected container costs one request per list. */
export const CONTAINERS_MAX = 2_048
const [SIGKILL, SIGTERM] = [9, 15]
/** Docker's default, and the limit for a container whose stop never times out. */
const STOP_TIMEOUT_MS = 10_000
const STOP_TIMEOUT_MS_MAX = 3_600_000
/** Time for the SIGKILL that follows the stop timeout. */
const KILL_MS = 2_000
/** No event shows a longer `docker stop -t` or Swarm grace period. After this time, the signal counts as ignored. */
const LINGER_MS = 300_000
/** `docker compose run` copies the service's labels to a container that does not serve. */
const ONE_OFF = 'com.docker.compose.oneoff=True'
/** In an event, these attributes replace the labels with the same key. */
const ATTRIBUTES = new Set(['name', 'image'])
const STATUS_AFTER = new Map([
  ['start', 'starting'],
  ['die', 'exited'],
  ['pause', 'paused'],
])

/** Best first. A container that cannot be inspected is `unknown`, and must not hide the state of a live one. */
const PHASES = [
  'ready',
  'unhealthy',
  'lingering',
  'stopping',
  'starting',
  'paused',
  'restarting',
  'unknown',
  'stopped',
] as const
export type Phase = (typeof PHASES)[number]

/** The labels that a container must all have. */
export type Selector = readonly string[]

export interface ContainerState {
  id: string
  name: string
  phase: Phase
}

interface Entry {
  container: Container
  /** The selected labels in the latest list or event. They apply if the inspection fails. */
  labels: readonly string[]
  /** When each signal was last sent since the start. The stop signal may not be known yet. */
  readonly signals: Map<number | undefined, number>
}

export class ContainerTable {
  selectors: readonly Selector[] = []
  /** The ids of the containers to inspect. */
  readonly stale = new Set<string>()
  /** Set when a container was ignored because of `CONTAINERS_MAX`. */
  hasOverflowed = false
  readonly #entries = new Map<string, Entry>()

  /** Call it before a new list. Inspections then find the containers that are gone. */
  invalidate(): void {
    this.hasOverflowed = false
    for (const id of this.#entries.keys()) this.stale.add(id)
  }

  listed({ id, labels }: ListedContainer): void {
    if (this.#selecting(labels).length > 0) this.#add(id, labels)
  }

  /** @returns whether the event is about a selected container */
  observe({ id, labels, action, signal }: ContainerEvent, nowMs: number): boolean {
    const mayHave = (label: string): boolean => labels.includes(label) || ATTRIBUTES.has(labelKey(label))
    if (this.selectors.some((selector) => selector.every(mayHave))) this.#add(id, labels)
    const entry = this.#entries.get(id)
    if (entry === undefined) return false
    // `best` prefers the last entry, so that it does not name one of the old containers that Swarm keeps.
    this.#entries.delete(id)
    this.#entries.set(id, entry)
    if (action === 'kill' && signal !== undefined) entry.signals.set(signal, nowMs)
    else this.stale.add(id)
    if (action === 'start') entry.signals.clear()
    const status = STATUS_AFTER.get(action)
    // The old start time reveals a start whose event is lost, as in a restart of the engine.
    const startedAt = action === 'start' ? undefined : entry.container.startedAt
    if (status !== undefined) entry.container = { ...entry.container, status, startedAt }
    if (action === 'destroy') this.#remove(id)
    return true
  }

  /** Begins an inspection. @returns a function that applies the result, unless an event has overtaken it */
  inspecting(id: string): (result: Container | 'failed' | undefined) => void {
    this.stale.delete(id)
    const before = this.#entries.get(id)?.container
    return (result) => {
      const entry = this.#entries.get(id)
      if (entry === undefined || entry.container !== before) return
      const found = result === 'failed' ? { ...before, labels: entry.labels, status: 'unknown' } : result
      const labels = this.#selecting(found?.labels ?? []).flat()
      if (found === undefined || labels.length === 0) return this.#remove(id)
      if (before.startedAt !== undefined && before.startedAt !== found.startedAt) entry.signals.clear()
      entry.container = { ...found, labels }
    }
  }

  /** Returns the selected container that is closest to serving. */
  best(selector: Selector, nowMs: number): ContainerState | undefined {
    let best: ContainerState | undefined
    for (const [id, entry] of this.#entries) {
      const { name, labels } = entry.container
      if (!selector.every((label) => labels.includes(label))) continue
      const phase = phaseOf(entry, nowMs)
      if (best === undefined || PHASES.indexOf(phase) <= PHASES.indexOf(best.phase)) best = { id, name, phase }
      if (phase === 'ready') break
    }
    return best
  }

  /** Forgets the stops that only an inspection has shown, because they have no timeout. */
  disconnected(): void {
    for (const [id, { container }] of this.#entries) if (container.status === 'stopping') this.#remove(id)
  }

  #selecting(labels: readonly string[]): Selector[] {
    return labels.includes(ONE_OFF) ? [] : this.selectors.filter((all) => all.every((one) => labels.includes(one)))
  }

  #add(id: string, all: readonly string[]): void {
    const labels = this.#selecting(all).flat()
    const known = this.#entries.get(id)
    if (known !== undefined) return void (known.labels = labels)
    if (this.#entries.size >= CONTAINERS_MAX) {
      this.hasOverflowed = true
      return
    }
    this.#entries.set(id, { container: { id, name: id, labels: [], status: 'created' }, labels, signals: new Map() })
    this.stale.add(id)
  }

  #remove(id: string): void {
    this.stale.delete(id)
    this.#entries.delete(id)
  }
}

function phaseOf({ container, signals }: Entry, nowMs: number): Phase {
  const { status, health, stopSignal, stopTimeoutMs = STOP_TIMEOUT_MS } = container
  if (status !== 'running' && status !== 'unknown') return PHASES.find((phase) => phase === status) ?? 'stopped'
  const signalledMs = Math.max(...[stopSignal, SIGTERM, SIGKILL].map((signal) => signals.get(signal) ?? -Infinity))
  const killedMs = signalledMs + Math.min(stopTimeoutMs, STOP_TIMEOUT_MS_MAX) + KILL_MS
  if (nowMs < killedMs) return 'stopping'
  if (status === 'unknown') return status
  if (nowMs < killedMs + LINGER_MS) return 'lingering'
  return health === 'starting' || health === 'unhealthy' ? health : 'ready'
}
