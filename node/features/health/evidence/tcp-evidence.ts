/**
 * Judges services by the handshakes at their entry node (docs/design/evidence.md#tcp). Ejection compares the backend
 * nodes with each other; this finds the services for which no handshake completes on any of them. Floods, scanners and
 * blocked clients look the same at first, so the backend node must confirm a cause twice.
 */
import type { HandshakeCounts } from '../../../../datapath/datapath.ts'
import type { FlowTuple } from '../../../../datapath/flows/flow.ts'
import { bitCount } from '../../../../system/ip/bytes.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { shownAddress, type Vip } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { poolKey } from '../../../state/inputs.ts'
import { groupAt } from '../../../state/service-state.ts'
import { singlePorts, type Service } from '../../../state/services/service.ts'
import type { Diagnosis } from '../ejection/diagnosis.ts'
import { NO_COUNTS } from '../ejection/handshake-history.ts'
import type { ServerFinding, ServerRequest } from './messages.ts'
import type { TrafficLog } from './traffic-log.ts'

/** Time for the first retransmissions. */
const FIRST_INSPECTION_MS = 2_500
/** Inspections inject SYNs, and must stay below the six in 30 s at which `ufw limit` blocks a source. */
const INSPECTION_MS = 6_200
/** Inspections per second, of all services. */
const INSPECTIONS_MAX = 2
/** A streak ends this long after its last client. While inspections confirm its cause, it lasts longer. */
const STREAK_MS = { open: 15_000, confirmed: 300_000 }
/** A report has one sample. With more new flows than this, it may miss a quiet address for long. */
const SAMPLED_MAX = 2
const FAILURES_MIN = 3

interface Handshake {
  flow: FlowTuple
  vip: Vip
  member: number
}

/** The handshakes since the last completed one. Sets of clients are bitmaps, see `HandshakeClients`. */
interface Streak {
  service: Service
  isIpv6: boolean
  sample: Handshake
  sinceMs: number
  lastMs: number
  dueMs: number
  started: number
  retransmitted: number
  clients: number
  failedClients: number
  /** The number of consecutive inspections that found a cause, even if too few clients had failed by then. */
  confirmations: number
  condition?: Condition | undefined
}

export interface TcpEvidenceOptions {
  clusterState: () => ClusterState
  traffic: TrafficLog
  vipOf: (number: number) => Vip | undefined
  /** Whether an IPv4 address belongs to a node. Firewalls often treat nodes better than clients. */
  isNode: (address: number) => boolean
  inspect: (id: string, request: ServerRequest) => Promise<ServerFinding>
  diagnosis: Pick<Diagnosis, 'stageOf'>
  nowMs: () => number
}

export class TcpEvidence {
  readonly #options: TcpEvidenceOptions
  /** By `poolKey`: the latest sample with the clients of its report, and a client that was served. */
  readonly #pools = new Map<string, { name: string; latest: Handshake; clients: number; served: number | undefined }>()
  readonly #streaks = new Map<string, Streak>()

  constructor(options: TcpEvidenceOptions) {
    this.#options = options
  }

  get conditions(): Condition[] {
    return [...this.#streaks.values()].flatMap(({ confirmations, condition }) =>
      confirmations > 1 ? (condition ?? []) : [],
    )
  }

  observe(service: Service, row: HandshakeCounts, nowMs: number): void {
    const { traffic, vipOf, isNode } = this.#options
    const { member, clients, isIpv6 } = row
    const key = poolKey(service.name, isIpv6)
    const [started, retransmitted] = [row.lastStarted, row.lastRetransmitted].map((flow) => {
      const vip = flow && vipOf(flow.vip)
      return vip && { flow, vip, member }
    })
    if (started !== undefined) {
      traffic.seen(row.started > SAMPLED_MAX ? undefined : started.vip.address, nowMs)
      this.#pools.set(key, {
        name: service.name,
        latest: started,
        clients: clients.started,
        served: this.#pools.get(key)?.served,
      })
    }
    const pool = this.#pools.get(key)
    if (pool === undefined) return
    const { flow, vip } = pool.latest
    const isOnlyClient = bitCount(pool.clients | clients.completed | clients.failed) === 1
    if (isOnlyClient && isNode(flow.clientAddress)) return
    if (row.completed > 0) {
      // The counts do not name the address, so a completion counts for the latest sample if their clients match.
      traffic.served(service, (pool.clients & clients.completed) === 0 ? undefined : vip.address, nowMs)
      if ((pool.clients & ~clients.completed) === 0 && !isNode(flow.clientAddress)) pool.served = flow.clientAddress
      this.#streaks.delete(key)
      return
    }
    const sample = retransmitted ?? started
    // The ports of a range are closed until the server needs them.
    if (service.protocol === 'udp' || !sample || !singlePorts(service).includes(sample.flow.servicePort)) return
    const streak = this.#streaks.getOrInsert(key, {
      service,
      isIpv6,
      sample,
      sinceMs: nowMs,
      lastMs: nowMs,
      dueMs: nowMs + FIRST_INSPECTION_MS,
      started: 0,
      retransmitted: 0,
      clients: 0,
      failedClients: 0,
      confirmations: 0,
    })
    streak.sample = sample
    streak.lastMs = nowMs
    streak.started += row.started
    streak.retransmitted += row.retransmitted
    streak.clients |= clients.started
    streak.failedClients |= clients.failed
  }

  /** Call it once per second. */
  tick(): void {
    const nowMs = this.#options.nowMs()
    for (const [key, { lastMs, condition }] of this.#streaks)
      if (nowMs - lastMs > STREAK_MS[condition ? 'confirmed' : 'open']) this.#streaks.delete(key)
    const due = [...this.#streaks].filter(([, { dueMs, started }]) => nowMs >= dueMs && started > 1)
    for (const [key, streak] of due
      .toSorted(([, a], [, b]) => Number(b.confirmations === 1) - Number(a.confirmations === 1) || a.dueMs - b.dueMs)
      .slice(0, INSPECTIONS_MAX)) {
      streak.dueMs = nowMs + INSPECTION_MS
      void this.#judge(key, streak, nowMs)
    }
  }

  /** Returns an IPv4 client whose handshake has completed. */
  servedClientOf(service: string): number | undefined {
    return this.#pools.get(poolKey(service, false))?.served
  }

  keepOnly(isService: (name: string) => boolean): void {
    for (const [key, { name }] of this.#pools) {
      if (isService(name)) continue
      this.#pools.delete(key)
      this.#streaks.delete(key)
    }
  }

  async #judge(key: string, streak: Streak, nowMs: number): Promise<void> {
    const { hasCause, condition } = await this.#inspect(streak, this.#pools.get(key)?.served)
    streak.condition = condition
    streak.confirmations = hasCause ? streak.confirmations + 1 : 0
    // Count again, or a scanner that never pauses would add up to an outage.
    if (condition === undefined && nowMs - streak.sinceMs > STREAK_MS.open) this.#streaks.delete(key)
  }

  async #inspect(streak: Streak, served: number | undefined): Promise<{ hasCause: boolean; condition?: Condition }> {
    const { services, known } = this.#options.clusterState()
    const { isIpv6, sample, sinceMs } = streak
    const { flow, vip, member } = sample
    const state = services.states[services.table.placeOf(streak.service.name)]
    const node = known.find(({ index }) => index === member)
    // Other conditions report a node that is dead or unhealthy.
    if (!state || node?.status !== 'alive' || groupAt(state, vip.address).backends.get(member)?.health !== 'healthy')
      return { hasCause: false }
    const clients = isIpv6 ? {} : { client: flow.clientAddress, served }
    const finding = await this.#options.inspect(node.id, { address: vip.address, port: flow.servicePort, ...clients })
    const { name } = node.member.record
    const cause =
      hostCause(finding, streak, state.service, name, served !== undefined && isIpv6) ??
      (await this.#pathCause(finding, streak, node.id, name))
    if (cause === undefined) return { hasCause: finding !== 'accepts' && finding !== 'unknown' }
    const [subject, address] = [state.service.name, shownAddress(vip)]
    const text = `no connection to ${subject} at ${address} succeeds: ${cause.why}`
    const related = { node: [name], address: [address] }
    return { hasCause: true, condition: { code: cause.code, subject, key: String(isIpv6), text, related, sinceMs } }
  }

  /** Looks for a cause outside the backend node. No probe can confirm one, so several clients must keep failing. */
  async #pathCause(finding: ServerFinding, streak: Streak, id: string, name: string): Promise<Cause | undefined> {
    const isCurrent = this.#options.nowMs() - streak.lastMs < INSPECTION_MS
    if (!isCurrent || !areClientsWaiting(streak) || bitCount(streak.failedClients) < FAILURES_MIN) return undefined
    const stage = await this.#options.diagnosis.stageOf(id, NO_COUNTS, streak.sample.flow)
    const code = 'service-unreachable'
    if (stage === 'reply-lost') return { code, why: `the replies of ${name} do not reach the clients` }
    if (stage === 'not-delivered' && id !== this.#options.clusterState().self.id)
      return { code, why: `the clients' packets do not reach ${name}` }
    // A host that accepts other sources has blocked these clients.
    return finding === 'unknown' ? { code, why: `${name} does not answer the clients' packets` } : undefined
  }
}

interface Cause {
  code: Condition['code']
  why: string
}

/** @param mayAdmitOthers whether the service has had clients that the inspection could not test */
function hostCause(
  finding: ServerFinding,
  streak: Streak,
  service: Service,
  name: string,
  mayAdmitOthers: boolean,
): Cause | undefined {
  const port = service.targetPort ?? streak.sample.flow.servicePort
  if (finding === 'not-listening')
    return {
      code: 'service-not-listening',
      why: `nothing on ${name} listens on port ${port} at the address where they arrive`,
    }
  if (finding === 'no-reply' && areClientsWaiting(streak))
    return {
      code: 'service-unreachable',
      why: `${name} sends no reply, because its server hangs or it has no route to the clients`,
    }
  // Rejected clients do not retransmit. Unlike scanners and spoofed sources, they come back.
  const isRejecting =
    finding === 'rejected' && streak.started >= FAILURES_MIN * bitCount(streak.clients) && bitCount(streak.clients) < 16
  const isDropping = finding === 'dropped' && areClientsWaiting(streak)
  if (!(isRejecting || isDropping) || (mayAdmitOthers && bitCount(streak.clients) < FAILURES_MIN)) return undefined
  return {
    code: 'service-blocked',
    why: `the firewall of ${name} ${isDropping ? 'drops' : 'rejects'} them at port ${port}`,
  }
}

/** Real clients retransmit their SYNs, and floods do not. */
function areClientsWaiting({ started, retransmitted }: Streak): boolean {
  return started >= FAILURES_MIN && retransmitted >= Math.max(FAILURES_MIN, started / 2)
}
