/** Records and counts the connections, UDP sessions and outages of the chaos test. chaos-history.ts judges them. */
import { type Connection, History } from '../../lab/invariants/history.ts'
import type { SteadyEnded, SteadyOpened, SteadySecond } from '../../lab/load/steady.ts'
import { clientFlows, type Ledger } from './accounts.ts'
import { isExcused, isUnreported, type Outage } from '../../lab/invariants/outages.ts'
import { wrongResets, type Reset } from './wire/verdicts.ts'

/** Number of connections that one violation lists. */
const LISTED_MAX = 12
export const SERVICE = 'web'

const ENDS: Partial<Record<SteadyEnded['how'], NonNullable<Connection['end']>['how']>> = {
  closed: 'closed',
  moved: 'moved',
  rst: 'reset',
  fin: 'reset',
}

export interface ChaosTotals {
  /** TCP connections and UDP sessions that were opened. */
  connections: number
  udpSessions: number
  /** Connections and sessions that were lost although their entry path and backend stayed alive. */
  lost: number
  lostUdpSessions: number
  lostWithHost: number
  /** UDP sessions that moved while their backend node had no daemon. */
  lostWithDaemon: number
  /** Waiting clients that got no RST in time, because their entry node was down with their backend node. */
  unresetWithEntryNode: number
  /** Limits of invariants 2 to 6 that were missed while the machine was overloaded. */
  lateWhileStarved: number
  unopened: number
  /**
   * UDP sessions that other backends answered for a while although their entry path and backend stayed alive, those
   * responses, and the longest series.
   */
  strayedSessions: number
  strayDatagrams: number
  strayMsMax: number
  verifiedBytes: number
}

export class ChaosLedger {
  readonly history = new History(Date.now)
  /** Time at which each host's latest daemon started serving. */
  readonly daemonStartsMs = new Map<string, number>()
  /** Start time of each step. */
  readonly stepsMs: number[] = []
  readonly totals: ChaosTotals = {
    connections: 0,
    udpSessions: 0,
    lost: 0,
    lostUdpSessions: 0,
    lostWithHost: 0,
    lostWithDaemon: 0,
    unresetWithEntryNode: 0,
    lateWhileStarved: 0,
    unopened: 0,
    strayDatagrams: 0,
    strayedSessions: 0,
    strayMsMax: 0,
    verifiedBytes: 0,
  }
  readonly #client: Ledger
  readonly #entryOf: (address: string) => string | undefined
  readonly #reportedHung = new Set<number>()
  readonly #ids = new WeakMap<Connection, number>()
  #recorded = 0

  /** @param entryOf the only node through which an address is reachable, if there is one */
  constructor(client: Ledger, entryOf: (address: string) => string | undefined) {
    this.#client = client
    this.#entryOf = entryOf
  }

  /** Records the start of an outage. @returns a function that records its end */
  outage(host: string, what: Outage['what']): () => void {
    const end = this.history.outage(host, what)
    this.changed()
    return () => {
      end()
      this.changed()
    }
  }

  /** Records a change within a step. The limits of the invariants count from the last change. */
  changed(): void {
    const { changes } = this.history
    changes.push({ atMs: Date.now(), active: changes.at(-1)?.active ?? [] })
  }

  /** Open TCP connections that enter at this node IP and are served by another node. */
  redirectedBy(host: string): SteadyOpened[] {
    return [...this.#client.opened.values()].filter(
      (flow) =>
        flow.kind !== 'udp' &&
        !this.#client.ended.has(flow.id) &&
        this.#entryOf(flow.address) === host &&
        flow.host !== host,
    )
  }

  /** The connections in a client report that have waited for data since before `sinceMs` without an excuse. */
  hung({ stalls, atMs }: SteadySecond, sinceMs: number): SteadySecond['stalls'] {
    return stalls.filter(
      ({ id, fromMs }) =>
        fromMs < sinceMs && !this.#reportedHung.has(id) && !this.#isExcused(this.#client.opened.get(id)!, fromMs, atMs),
    )
  }

  /** Describes hung connections. Later steps neither wait for them nor report them again. */
  reportHung(stalls: SteadySecond['stalls']): string {
    for (const { id } of stalls) this.#reportedHung.add(id)
    return this.describeStalls(stalls)
  }

  describeStalls(stalls: SteadySecond['stalls']): string {
    return listed(
      stalls.map(({ id, fromMs }) => `${this.describe(this.#client.opened.get(id)!)}: since ${this.#time(fromMs)}`),
    )
  }

  /**
   * Adds the connections that have ended since the last call to the history. RSTs are judged only now, because a RST
   * after a graceful close is harmless and a starved client may report the close late.
   * @returns the problems that a history cannot show: corrupted data, and wrong RSTs that the client ignored
   */
  recordEnded(resets: readonly Reset[]): string[] {
    const ends = [...this.#client.ended.values()].slice(this.#recorded)
    this.#recorded += ends.length
    for (const end of ends) {
      this.#count(end)
      this.#record(end, resets)
    }
    const corrupted = ends.filter(({ how }) => how === 'corrupted').map((end) => this.#describeEnd(end, resets))
    const problems =
      corrupted.length === 0 ? [] : [`${corrupted.length} connections were corrupted:${listed(corrupted)}`]
    const survivors = ends
      .filter(({ how }) => how === 'closed')
      .flatMap((end) => {
        const [reset] = this.#resetsOf(end, resets)
        const flow = this.#client.opened.get(end.id)!
        if (reset === undefined || this.#isExcused(flow, reset.atMs, reset.atMs)) return []
        return [`${this.describe(flow)}: ${this.#describeReset(reset)}`]
      })
    if (survivors.length > 0) problems.push(`${survivors.length} connections survived a wrong RST:${listed(survivors)}`)
    return problems
  }

  /** Counts a lost connection that no outage excuses. @returns whether it must be reported */
  countLoss(connection: Connection): boolean {
    const { totals } = this
    const { end, backend, protocol } = connection
    if (end!.how === 'moved' && isUnreported(end!.atMs, this.daemonStartsMs.get(backend) ?? 0)) {
      totals.lostWithDaemon += 1
      return false
    }
    totals.lost += 1
    if (protocol === 'udp') totals.lostUdpSessions += 1
    return !this.#reportedHung.has(this.#ids.get(connection)!)
  }

  #count(end: SteadyEnded): void {
    const { totals } = this
    const flow = this.#client.opened.get(end.id)
    totals.verifiedBytes += end.verifiedBytes
    const hadOutage = flow !== undefined && this.#isExcused(flow, flow.atMs, end.atMs)
    if (end.how === 'closed' && end.strays !== undefined && end.strays > 0 && !hadOutage) {
      totals.strayDatagrams += end.strays
      totals.strayedSessions += 1
      totals.strayMsMax = Math.max(totals.strayMsMax, end.strayMsMax ?? 0)
    }
    if (flow === undefined) totals.unopened += 1
    else totals.connections += 1
    if (flow?.kind === 'udp') totals.udpSessions += 1
    // Nothing excuses corrupted data.
    if (end.how !== 'corrupted') return
    totals.lost += 1
    if (end.kind === 'udp') totals.lostUdpSessions += 1
  }

  #record(end: SteadyEnded, resets: readonly Reset[]): void {
    const flow = this.#client.opened.get(end.id)
    if (flow === undefined || end.how === 'corrupted') return
    const { kind, address, host, startedMs } = flow
    const lastMs = end.receivedMs ?? flow.atMs
    // A rebooted host answers a UDP session by chance until it has synced flows. That does not show that the session survived.
    const isChance = end.how === 'moved' && isUnreported(lastMs, this.daemonStartsMs.get(host) ?? 0)
    const connection: Connection = {
      label: this.#describeEnd(end, resets),
      protocol: kind === 'udp' ? 'udp' : 'tcp',
      service: SERVICE,
      address,
      backend: host,
      entry: this.#entryOf(address),
      isWaiting: kind === 'idle' || kind === 'receive' || kind === 'download',
      startedMs,
      receivedMs: isChance ? flow.atMs : lastMs,
      end: { atMs: end.atMs, how: ENDS[end.how] ?? 'hung' },
    }
    this.history.connections.push(connection)
    this.#ids.set(connection, end.id)
    if (end.how !== 'closed' && this.#isExcused(flow, connection.receivedMs, end.atMs)) this.totals.lostWithHost += 1
  }

  #isExcused({ host, address, startedMs }: SteadyOpened, receivedMs: number, failedMs: number): boolean {
    return isExcused(
      { backend: host, entry: this.#entryOf(address), startedMs, receivedMs, failedMs },
      this.history.outages,
    )
  }

  #resetsOf(end: SteadyEnded, resets: readonly Reset[]): Reset[] {
    const flow = this.#client.opened.get(end.id)
    const toPort = resets.filter((reset) => reset.toPort === end.port)
    if (flow === undefined || toPort.length === 0) return []
    const flows = clientFlows({ opened: new Map([[end.id, flow]]), ended: new Map([[end.id, end]]), stalls: [] })
    return wrongResets(toPort, flows, [])
  }

  describe({ kind, address, port, host, startedMs }: SteadyOpened | SteadyEnded): string {
    return `${kind} to ${address} from port ${port}, served by ${host}, opened ${this.#time(startedMs)}`
  }

  #describeEnd(end: SteadyEnded, resets: readonly Reset[]): string {
    return [
      `${this.describe(end)}: ${end.how}${end.code === null ? '' : ` (${end.code})`} ${this.#time(end.atMs)}`,
      ...(end.receivedMs === undefined ? [] : [`last data ${this.#time(end.receivedMs)}`]),
      ...(end.missingBytes > 0 ? [`${end.missingBytes} bytes missing`] : []),
      ...this.#resetsOf(end, resets).map((reset) => this.#describeReset(reset)),
    ].join(', ')
  }

  #describeReset({ port, atMs }: Reset): string {
    return `RST from switch port ${port} ${this.#time(atMs)}`
  }

  #time(atMs: number): string {
    const index = this.stepsMs.findLastIndex((stepMs) => stepMs <= atMs)
    if (index < 0) return 'before step 1'
    return `${((atMs - this.stepsMs[index]!) / 1_000).toFixed(2)} s into step ${index + 1}`
  }
}

/** Formats items as indented lines. */
export function listed(items: readonly string[]): string {
  const more = items.length > LISTED_MAX ? [`and ${items.length - LISTED_MAX} more`] : []
  return [...items.slice(0, LISTED_MAX), ...more].map((item) => `\n      ${item}`).join('')
}
