/**
 * What the clients of a cluster saw during a run with faults, and what was done to the cluster. The simulator and the
 * chaos test record a history, and invariants.ts judges it. All times are in ms of one clock.
 */
import type { ConditionJson } from '../../node/base/conditions/condition.ts'
import type { Guarantee } from './guarantees.ts'
import type { Outage, Span } from './outages.ts'

/** A TCP connection or UDP session that a backend has answered. */
export interface Connection {
  /** Identifies the connection in a report. */
  label: string
  protocol: 'tcp' | 'udp'
  service: string
  address: string
  backend: string
  /** The entry node in node-IP mode. Undefined in the other modes, in which any node can become the entry node. */
  entry: string | undefined
  /** Whether the client only waits for data. It then learns of a failure only from an unsolicited RST. */
  isWaiting: boolean
  startedMs: number
  /** When data from the backend last arrived. */
  receivedMs: number
  /** The longest time for which a client that expects data got none. */
  stall?: { fromMs: number; toMs: number }
  /** The outages of the path between its entry node and its backend node. */
  pathOutages?: Outage[]
  /** Only `closed` is no failure. `moved`: other backends answer a UDP session. */
  end?: { atMs: number; how: 'closed' | 'reset' | 'hung' | 'moved' }
}

/** A new connection that makes one request. */
export interface Attempt {
  service: string
  /** An address or a DNS name. */
  target: string
  startedMs: number
  endedMs: number
  /** The node that answered; undefined after a failure. */
  backend: string | undefined
  /** Whether some node could have served the client, and DPR was able to send the client there. */
  isServable: boolean
  /** The entry nodes through which that was possible, if they are known. */
  able?: readonly string[]
  /** The connection that a sticky client held meanwhile. */
  session?: Connection
}

/** The start or end of a fault or an operation. The time until the next change is a *period*. */
export interface Change {
  atMs: number
  /** The faults and operations that are in effect afterwards. */
  active: readonly string[]
}

/** What a fault or an operation may cost, besides the connections that its outages excuse. */
export interface Allowance {
  /** Moves of each address and of each role. */
  moves: { address: number; role: number }
  /** Whether open connections may stall while it lasts. */
  mayStall: boolean
  /** The node that must get no new connections while it lasts. */
  drained?: string
  /** The node that hands over its addresses while it lasts, also one that it has taken back from a failed peer. */
  yielding?: string
  /** Whether it is an operator's planned work, which must leave no warning behind. */
  isPlanned?: boolean
}

/** An address or a role may leave a node and return. */
export const FAULT_ALLOWANCE: Allowance = { moves: { address: 2, role: 2 }, mayStall: true }

/** An address or a role has gone to a node. */
export interface Move {
  atMs: number
  subject: string
  to: string
  /** The previous holder, if it still served, and the new one could see that but not ask it. */
  takenFrom?: string
}

/** A look at `dpr status --cluster` on all running daemons. */
export interface StatusReading {
  atMs: number
  /** The nodes on which it showed no problem. */
  green: readonly string[]
}

/** A problem that `dpr status --cluster` showed. */
export interface Alarm extends Pick<ConditionJson, 'code' | 'about' | 'severity' | 'subject' | 'text' | 'forMs'> {
  atMs: number
  /** The queried node. */
  node: string
}

/** All conditions that `dpr status --cluster` showed on a node. */
export interface ConditionReading {
  atMs: number
  node: string
  conditions: readonly ConditionJson[]
  /** The uptime of each daemon that responded, by node. */
  uptimesMs: ReadonlyMap<string, number>
}

/** A line of a daemon's log. */
export interface LogLine {
  atMs: number
  node: string
  level: string
  event: string
  fields: Readonly<Record<string, string | undefined>>
}

export class History {
  readonly connections: Connection[] = []
  readonly attempts: Attempt[] = []
  readonly changes: Change[] = []
  /** By the name of a fault or an operation. */
  readonly allowances = new Map<string, Allowance>()
  readonly outages: Outage[] = []
  /** The times in which the network kept two nodes from exchanging gossip. */
  readonly separations: (Span & { nodes: readonly [string, string] })[] = []
  /** The times in which a node had no running daemon. */
  readonly absences: (Span & { node: string })[] = []
  /** The ARP requests for a VIP that two nodes answered. */
  readonly doubleOwners: { atMs: number; address: string; nodes: readonly [string, string] }[] = []
  /** What DPR guarantees for the first step, which holds until a second one begins. */
  single: { guaranteeOf: (service: string) => Guarantee; untilMs: number } | undefined
  readonly moves: Move[] = []
  /** The nodes with `hooks.failover: majority`. */
  readonly voters: string[] = []
  /** The capacities, by node, by which the connections of a service should be spread at a time. */
  readonly spreads: { atMs: number; service: string; capacities: ReadonlyMap<string, number> }[] = []
  readonly statuses: StatusReading[] = []
  readonly alarms: Alarm[] = []
  readonly readings: ConditionReading[] = []
  readonly logLines: LogLine[] = []
  /** The services that have one active node and `shutdown-sessions`. */
  readonly exclusiveServices = new Set<string>()
  /** Time that a target needs in addition to the guaranteed one, such as a provider's time for a move. */
  readonly extraMs = new Map<string, number>()
  readonly #now: () => number

  constructor(now: () => number) {
    this.#now = now
  }

  /** Records that an operation has waited, and takes effect only now. */
  proceed(): void {
    this.changes.push({ atMs: this.#now(), active: this.changes.at(-1)!.active })
  }

  /** Records the start of a fault or an operation. @returns a function that records its end */
  begin(name: string, allowance = FAULT_ALLOWANCE): () => void {
    this.allowances.set(name, allowance)
    const active = (): readonly string[] => this.changes.at(-1)?.active ?? []
    this.changes.push({ atMs: this.#now(), active: [...active(), name] })
    return () => void this.changes.push({ atMs: this.#now(), active: active().toSpliced(active().indexOf(name), 1) })
  }

  /** Records the start of an outage. @returns a function that records its end */
  outage(host: string, what: Outage['what'], services?: readonly string[]): () => void {
    const outage: Outage = { host, what, fromMs: this.#now(), toMs: undefined, ...(services && { services }) }
    this.outages.push(outage)
    return () => void (outage.toMs ??= this.#now())
  }

  /** Records where an address or a role is. @returns whether it has moved */
  place(subject: string, to: string): boolean {
    if (this.holderOf(subject) === to) return false
    this.moves.push({ atMs: this.#now(), subject, to })
    return true
  }

  holderOf(subject: string, atMs = Infinity): string | undefined {
    return this.moves.findLast((move) => move.subject === subject && move.atMs <= atMs)?.to
  }

  periods(): (Change & { toMs: number })[] {
    return this.changes.map((change, i) => ({ ...change, toMs: this.changes[i + 1]?.atMs ?? this.#now() }))
  }
}

export function byTarget(attempts: readonly Attempt[]): Attempt[][] {
  return [...Map.groupBy(attempts, ({ service, target }) => `${service} ${target}`).values()]
}
