/**
 * Records the moves of a service's active node from the answers to new connections. Each side of a partition may have an
 * active node, so a client that only changes sides has seen no move. An entry node that changes its choice has.
 */
import type { World } from '../world.ts'

/** Time for an entry node to learn of a move once it can reach the new active node, including a reconnection. */
const LEARN_MS = 5_000

export class RoleObserver {
  readonly #world: World
  readonly #subject: string
  /** The entry nodes that may not know the latest move: their active node, and since when they could have learned. */
  readonly #behind = new Map<string, { backend: string; sinceMs: number }>()

  constructor(world: World, service: string, address: string) {
    this.#world = world
    this.#subject = `${service} at ${address}`
  }

  answered(entry: string | undefined, backend: string): void {
    const { history, topology, scheduler } = this.#world
    const [holder = backend, nowMs] = [history.holderOf(this.#subject), scheduler.now()]
    for (const [name, view] of this.#behind) {
      if (name !== holder && !topology.cooperate(name, holder)) view.sinceMs = nowMs
      if (nowMs - view.sinceMs >= LEARN_MS || (name === entry && view.backend !== backend)) this.#behind.delete(name)
    }
    if (entry !== undefined && this.#behind.has(entry)) return
    for (const name of backend === holder ? [] : topology.nics.keys()) {
      if (name !== entry && !this.#behind.has(name)) this.#behind.set(name, { backend: holder, sinceMs: nowMs })
    }
    this.#world.place(this.#subject, backend)
  }
}
