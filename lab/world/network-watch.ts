/**
 * Records what the network and the daemons really did, from which the invariants decide what may be lost. Overlapping
 * faults can cut off a host although none does so alone, so this module follows the world's state instead of the steps.
 */
import type { Connection } from '../invariants/history.ts'
import { ISOLATION_MS_MAX, type Outage, type Span } from '../invariants/outages.ts'
import type { SimulatedNode } from './machine/node.ts'
import { NO_DATA } from './network/frames.ts'
import type { Site } from './site.ts'
import type { ClientMachine } from './traffic/client-machine.ts'

const POLL_MS = 100
/** A shorter reconnection does not end an outage, because probes may miss it. */
const GAP_MS = 1_000
/** If all hosts lose the router, no node has a reason to end a connection, but TCP gives up in the end. */
const TCP_PATIENCE_MS = 60_000

/** The latest span in which each condition held. */
class Spans<T extends Span> {
  readonly #latest = new Map<string, T>()
  readonly #now: () => number

  constructor(now: () => number) {
    this.#now = now
  }

  /** Records that a condition holds now. `create` gets the times of a new span. */
  extend(key: string, create: (span: Span) => T): T {
    const nowMs = this.#now()
    if (nowMs - (this.#latest.get(key)?.toMs ?? -Infinity) > GAP_MS)
      this.#latest.set(key, create({ fromMs: nowMs - POLL_MS, toMs: nowMs }))
    return Object.assign(this.#latest.get(key)!, { toMs: nowMs + POLL_MS })
  }
}

function added<T>(list: T[], item: T): T {
  list.push(item)
  return item
}

export function watchNetwork({ world, nodes }: Site, clients: ClientMachine): void {
  const { scheduler, history, topology } = world
  const spans = new Spans<Span>(scheduler.now)
  const isolations = new Spans<Outage>(scheduler.now)
  const cuts = new Spans<Span & { crossing: Set<Connection>; outage?: Outage }>(scheduler.now)
  const pairs = nodes.flatMap((a) => nodes.filter((b) => b !== a).map((b) => [a.name, b.name] as const))
  const lasts = ({ fromMs }: Span, ms: number): boolean => scheduler.now() - fromMs > ms
  const isCut = (a: string, b: string): boolean => {
    const via = topology.nics.get(a)!.at(-1)!.switch.name
    const drops = (from: string, to: string): boolean => topology.fabric.drops({ from, to, via }, NO_DATA)
    return drops(a, b) || drops(b, a)
  }

  let wereOpen = [...clients.open]

  const watchHost = ({ name: host, isConnected, stack, hasDaemon }: SimulatedNode): void => {
    if (!hasDaemon) spans.extend(host, (span) => added(history.absences, { ...span, node: host }))
    if (isConnected || !stack.hasPower) return
    const outage = isolations.extend(host, (span) => added(history.outages, { ...span, host, what: 'ineligible' }))
    if (lasts(outage, nodes.some((node) => node.isConnected) ? ISOLATION_MS_MAX : TCP_PATIENCE_MS)) outage.what = 'host'
  }

  const watchPath = (entry: string, backend: string): void => {
    const cut = cuts.extend(`${entry} ${backend}`, (span) => ({ ...span, crossing: new Set() }))
    // A new entry node can reset a connection between two polls.
    for (const [connection, tuple] of new Map([...wereOpen, ...clients.open]))
      if (connection.backend === backend && clients.entryOf(tuple) === entry) cut.crossing.add(connection)
    if (!lasts(cut, ISOLATION_MS_MAX)) return
    cut.outage ??= { host: backend, what: 'path', fromMs: cut.fromMs, toMs: undefined }
    cut.outage.toMs = cut.toMs
    for (const connection of cut.crossing) {
      // The path of a node that had no reason to take the address is no excuse.
      const arrival = history.moves.findLast(({ subject, to }) => subject === connection.address && to === entry)
      if (arrival?.takenFrom === undefined && !connection.pathOutages?.includes(cut.outage))
        (connection.pathOutages ??= []).push(cut.outage)
    }
  }

  const poll = (): void => {
    for (const node of nodes) watchHost(node)
    for (const [a, b] of pairs.filter(([one, other]) => !topology.cooperate(one, other))) {
      if (a < b) spans.extend(`${a} ${b}`, (span) => added(history.separations, { ...span, nodes: [a, b] }))
      // An entry node that has lost the router is replaced, or has an outage of its own.
      if (topology.reachesRouter(a) && isCut(a, b)) watchPath(a, b)
    }
    wereOpen = [...clients.open]
    scheduler.after(POLL_MS, poll)
  }
  poll()
}
