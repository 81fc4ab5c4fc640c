/**
 * Completes the chaos test's history with new connections, moves and status readings, and judges it by the shared
 * invariants. The ledger records the connections and the outages.
 */
import { isGreen, type Violation, violationsOf } from '../../lab/invariants/invariants.ts'
import { outagesOf } from '../../lab/invariants/outages.ts'
import type { SteadyClient } from '../../lab/load/clients.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { schedulerTimes } from '../stall-meter.ts'
import { type ChaosLedger, listed, SERVICE } from './chaos-ledger.ts'
import { ALL, describeStep, type Step, type StepKind } from './chaos-plan.ts'
import type { FaultCluster } from './cluster.ts'
import { absentBetween } from './wire/verdicts.ts'

/** A connection that takes longer to open counts as failed. Allows for two lost SYNs. */
const OPEN_MS = 3_500
const SAMPLE_MS = 2_000
/** The status is read while an address has opened no connection, or has failed to open one, within this time. */
const SUSPICIOUS_MS = 8_000
/** A missed time limit proves nothing if a daemon or the load generator waited longer than this for a CPU. */
const STARVED_MS_MAX = 2_000
/** The steps that take one node out of service, and leave the others and their network alone. */
const SINGLE_FAULTS: ReadonlySet<StepKind> = new Set([
  'power',
  'host-death',
  'cut',
  'dead-daemon',
  'server',
  'stop',
  'drain',
])

export class ChaosHistory {
  readonly #cluster: FaultCluster
  readonly #client: SteadyClient
  readonly #ledger: ChaosLedger
  readonly #timer = setInterval(() => this.#sample(), SAMPLE_MS)
  readonly #waits: { atMs: number; waitMs: number }[] = []
  #waitedMs = new Map<number, number>()
  /** The steps during which an address may be beyond DPR's help. */
  readonly #unservable: { fromMs: number; toMs: number }[] = []
  readonly #judged = new Set<string>()
  /** How many records of each source are in the history. */
  readonly #taken = { opened: 0, ended: 0, announcements: 0, moves: 0 }

  constructor(cluster: FaultCluster, client: SteadyClient, ledger: ChaosLedger) {
    this.#cluster = cluster
    this.#client = client
    this.#ledger = ledger
    const network = cluster.cloud?.network
    this.#taken.announcements = cluster.observer.announcements.length
    this.#taken.moves = network?.moves.length ?? 0
    for (const address of cluster.addresses()) {
      const holder = network?.receiverOf(address) ?? ALL.find((host) => cluster.addressesOf(host).includes(address))
      if (holder !== undefined) ledger.history.place(address, holder)
      if (network !== undefined) ledger.history.extraMs.set(address, network.behavior.moveMs)
    }
  }

  /** Records the start of a step. @returns a function that records its end */
  begin(step: Step): () => void {
    const end = this.#ledger.history.begin(describeStep(step))
    const span = { fromMs: Date.now(), toMs: Infinity }
    // Neither a node IP nor the VIP of h4, which is alone on its segment, can fail over.
    if (!SINGLE_FAULTS.has(step.kind) || this.#cluster.mode === 'node-ip' || step.host === 'h4')
      this.#unservable.push(span)
    return () => {
      span.toMs = Date.now()
      end()
    }
  }

  /** Describes the violations that have appeared since the last call. */
  judge(): string[] {
    const ledger = this.#ledger
    const { resets } = this.#cluster.observer
    const problems = ledger.recordEnded(resets)
    this.#recordAttempts()
    this.#recordMoves()
    const violations = violationsOf(ledger.history).filter((one) => this.#isNew(one) && this.#counts(one))
    const byInvariant = Map.groupBy(violations, ({ invariant }) => invariant)
    return [
      ...problems,
      ...Array.from(
        byInvariant,
        ([name, some]) => `${some.length} violations of "${name}":${listed(some.map(({ text }) => text))}`,
      ),
    ]
  }

  end(): void {
    clearInterval(this.#timer)
  }

  #isNew(violation: Violation): boolean {
    const subject = 'target' in violation ? violation.target : 'subject' in violation ? violation.subject : ''
    const key = `${violation.invariant} ${'connection' in violation ? violation.connection.label : `${subject} ${violation.fromMs}`}`
    return this.#judged.size < this.#judged.add(key).size
  }

  /** Counts an exempt violation in the totals. @returns whether the violation must be reported */
  #counts(violation: Violation): boolean {
    const { totals } = this.#ledger
    if (violation.invariant === 'connections survive') return this.#ledger.countLoss(violation.connection)
    if (this.#hasLostEntryNode(violation)) totals.unresetWithEntryNode++
    else if (this.#starvedMs(violation.fromMs, violation.atMs + OPEN_MS) > STARVED_MS_MAX) totals.lateWhileStarved++
    else return true
    return false
  }

  /** Recognizes a known problem: no node knows a connection whose entry node and backend node were down together. */
  #hasLostEntryNode(violation: Violation): boolean {
    if (violation.invariant !== 'dead connections are reset') return false
    const { connection, atMs } = violation
    const { history } = this.#ledger
    const down = history.outages.filter(({ what }) => what === 'host')
    return outagesOf({ ...connection, failedMs: atMs }, down).some(
      ({ fromMs, toMs = Infinity }) =>
        // The test cannot see which entry node the router's hash has chosen.
        this.#cluster.mode === 'anycast' ||
        absentBetween(down, history.holderOf(connection.address, fromMs) ?? '', fromMs, toMs),
    )
  }

  #starvedMs(fromMs: number, toMs: number): number {
    const isDuring = ({ atMs }: { atMs: number }): boolean => atMs >= fromMs && atMs <= toMs + SAMPLE_MS
    return Math.max(
      this.#waits.filter(isDuring).reduce((sum, { waitMs }) => sum + waitMs, 0),
      this.#client.seconds.filter(isDuring).reduce((sum, { lagMsMax }) => sum + lagMsMax, 0),
    )
  }

  #sample(): void {
    const pids = this.#cluster.lab.toJSON().hosts.flatMap(({ daemonPid }) => daemonPid ?? [])
    const waitedMs = new Map(pids.map((pid) => [pid, schedulerTimes(pid).waitMs]))
    const waits = Array.from(waitedMs, ([pid, ms]) => ms - (this.#waitedMs.get(pid) ?? 0))
    const atMs = Date.now()
    this.#waits.push({ atMs, waitMs: Math.max(0, ...waits) })
    this.#waitedMs = waitedMs
    this.#recordAttempts()
    const recent = this.#ledger.history.attempts.filter(({ endedMs }) => endedMs > atMs - SUSPICIOUS_MS)
    const targets = new Set(recent.map(({ target }) => target))
    if (recent.some(({ backend }) => !backend) || targets.size < this.#cluster.addresses().length)
      void this.#readStatus(atMs)
  }

  async #readStatus(atMs: number): Promise<void> {
    const read = (host: string) =>
      controlGet<ClusterJson>(this.#cluster.lab.paths(host).socket, '/v1/cluster/status', SAMPLE_MS)
    const green = await Promise.all(ALL.map((host) => read(host).then(isGreen, () => false)))
    this.#ledger.history.statuses.push({ atMs, green: ALL.filter((_, i) => green[i]) })
  }

  #recordAttempts(): void {
    const { opened, ended } = this.#client
    const { attempts } = this.#ledger.history
    const unopened = ended
      .values()
      .drop(this.#taken.ended)
      .filter(({ host, how }) => host === null && how !== 'missing' && how !== 'closed')
    for (const { kind, address, host, startedMs, atMs } of [...opened.values().drop(this.#taken.opened), ...unopened]) {
      if (kind === 'udp') continue
      const endedMs = Math.min(atMs, startedMs + OPEN_MS)
      const isServable = !this.#unservable.some(({ fromMs, toMs }) => fromMs <= endedMs && startedMs <= toMs)
      const backend = host !== null && atMs === endedMs ? host : undefined
      attempts.push({ service: SERVICE, target: address, startedMs, endedMs, backend, isServable })
    }
    attempts.sort((a, b) => a.startedMs - b.startedMs)
    Object.assign(this.#taken, { opened: opened.size, ended: ended.size })
  }

  #recordMoves(): void {
    const { observer, cloud, muted, mode } = this.#cluster
    const { history } = this.#ledger
    const place = (atMs: number, subject: string, to: string | undefined): void => {
      if (to !== undefined && history.holderOf(subject) !== to) history.moves.push({ atMs, subject, to })
    }
    const moves = cloud?.network.moves ?? []
    for (const { requestedMs, address, server } of moves.slice(this.#taken.moves)) place(requestedMs, address, server)
    // The observer also sees gratuitous ARP that cannot reach the router.
    const unheard = [...muted, ...history.outages.filter(({ what }) => what === 'host' || what === 'ineligible')]
    for (const { atMs, address, port } of observer.announcements.slice(this.#taken.announcements))
      if (mode === 'floating-vip' && !absentBetween(unheard, port, atMs, atMs)) place(atMs, address, port)
    Object.assign(this.#taken, { moves: moves.length, announcements: observer.announcements.length })
  }
}
