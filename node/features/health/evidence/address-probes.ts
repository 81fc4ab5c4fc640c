/**
 * Probes the addresses of peers on the clients' path, and judges the results (docs/design/evidence.md#probes). Silence
 * alone proves nothing. A target is failing only if all of this holds:
 *
 *   - It has answered this node before, or its entry node finds a cause.
 *   - This node reaches its own router.
 *   - The entry node responds over the gossip network, and has served no client there meanwhile.
 *   - Its firewall does not block this node while it admits others.
 */
import type { Member } from '../../../../gossip/types.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { Memo } from '../../../base/memo.ts'
import { shownAddress } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'
import type { ClientRoutes } from '../../reachability/client-routes.ts'
import type { EntryReports } from './entry-reports.ts'
import { BATCH_MAX, type ServerFinding, type ServerRequest } from './messages.ts'
import { entryNodeOf, mustAnswer, probedBy, targetsAt, type ProbeTarget } from './probe-plan.ts'
import { HOST_ARP_TIMEOUT_MS, type ClientRoute, type Prober } from '../../reachability/prober.ts'
import { lacksEthernet } from '../../../host/links/vpn.ts'

/** Interval between rounds. It and the repetitions, one per second, find an outage within 12 s. */
const ROUND_MS = 4_900
/** With more than `BATCH_MAX` targets, this many are in every round. The others take turns. */
const ALWAYS = BATCH_MAX / 2
/** The longest time between two turns. */
const TURN_MS = 5_000 / ALWAYS
/** Every target of a page (`targetsAt`) is probed within this time. */
export const PAGE_MS = 120_000
/** The longest cycle of turns. It leaves the last target of a page time for a verdict. */
const CYCLE_MS_MAX = PAGE_MS - 10_000
/** Turns per tick. A full page needs 80, and more after a tick in which its address was still being probed. */
const TURNS_MAX = 256
const MISSES_MIN = 5
const REPLY_MS = 800
/** Longest pause for a target that does not answer probes, because a firewall may log each one. */
const PAUSE_MAX_MS = 300_000
const NEXT_HOP_MS = 60_000
/** For how long a silent target is followed up after a command has requested its probe. */
const REQUESTED_MS = 30_000
/** Handshakes from just before a fault are reported up to this much later. */
const REPORT_DELAY_MS = 1_500

/**
 * `open` and `closed` are replies to a SYN. `address-down` and `port-down` are outages, and `cut-off` is a fault of this
 * node's own link.
 */
type Finding = 'open' | 'closed' | 'address-down' | 'port-down' | 'cut-off' | 'unknown'

export interface ProbeResult {
  target: ProbeTarget
  is: Finding
  why: string
  atMs: number
}

interface Tracked extends ProbeResult {
  /** Id of the entry node to which the result applies. */
  entry: string | undefined
  /** The kind of probe that has been answered, also by an earlier entry node. */
  proven: 'syn' | 'arp' | undefined
  misses: number
  silentSinceMs: number
  pausedUntilMs: number
  /** Time of the next turn; undefined while the target takes no turns. */
  turnMs?: number | undefined
}

export interface AddressProbesOptions {
  clusterState: () => ClusterState
  prober: Pick<Prober, 'neighbour' | 'syn' | 'router'>
  routes: Pick<ClientRoutes, 'to'>
  reports: Pick<EntryReports, 'recent' | 'ask'>
  inspect: (id: string, request: ServerRequest) => Promise<ServerFinding>
  nowMs: () => number
}

export class AddressProbes {
  readonly #options: AddressProbesOptions
  /** By address and port. */
  readonly #tracked = new Map<string, Tracked>()
  readonly #nextHops = new Map<string, { mac: string; route: ClientRoute; atMs: number }>()
  /** The running probes, by address. */
  readonly #running = new Map<string, Promise<void>>()
  readonly #plan = new Memo<Tracked[]>()
  /** The targets outside the plan that are followed up, with the time of the request. */
  readonly #requested = new Map<Tracked, number>()
  /** For the targets of other pages: one bit for each port that has answered, by address. */
  readonly #provenPorts = new Memo<Map<string, Uint8Array>>()
  #startedMs: number | undefined
  #roundMs = -Infinity
  #cycleMs = CYCLE_MS_MAX

  constructor(options: AddressProbesOptions) {
    this.#options = options
  }

  get results(): ProbeResult[] {
    return [...this.#tracked.values()]
  }

  /** Whether an address has answered this node's SYNs. */
  hasAnswered(address: string): boolean {
    return this.#tracked.values().some(({ target, proven }) => target.vip.address === address && proven === 'syn')
  }

  /** Call it once per second. */
  tick(): void {
    const clusterState = this.#options.clusterState()
    const { membershipState, services, config } = clusterState
    const nowMs = this.#options.nowMs()
    const page = Math.floor((nowMs - (this.#startedMs ??= nowMs)) / PAGE_MS)
    const planned = this.#plan.get([membershipState, services.table, config, page], () =>
      this.#replan(clusterState, page),
    )
    for (const [one, atMs] of this.#requested) {
      if (nowMs - atMs < REQUESTED_MS || this.#running.has(one.target.vip.address)) continue
      this.#requested.delete(one)
      if (!planned.includes(one)) Object.assign(one, UNPROBED)
    }
    const due = new Set(followUps([...planned, ...this.#requested.keys()]))
    if (nowMs - this.#roundMs >= ROUND_MS && planned.length > 0) {
      this.#roundMs = nowMs
      for (const one of planned.slice(0, alwaysOf(planned))) if (nowMs >= one.pausedUntilMs) due.add(one)
    }
    const waiting = planned.filter(
      ({ turnMs = Infinity, target }) => turnMs <= nowMs && !this.#running.has(target.vip.address),
    )
    for (const one of waiting.toSorted((a, b) => a.turnMs! - b.turnMs!).slice(0, TURNS_MAX)) {
      one.turnMs = nowMs + this.#cycleMs - ((nowMs - one.turnMs!) % this.#cycleMs)
      if (nowMs >= one.pausedUntilMs) due.add(one)
    }
    if (due.size > 0) void this.#probe([...due])
  }

  /** Probes some addresses of peers now, whether or not they are this node's to probe. */
  async probeNow(vips: readonly AnnouncedAddress[]): Promise<void> {
    await Promise.all(this.#running.values())
    const targets = targetsAt(vips, this.#options.clusterState()).slice(0, BATCH_MAX)
    const tracked = targets.map((target) => this.#track(target))
    for (const one of tracked) this.#requested.set(one, this.#options.nowMs())
    await this.#probe(tracked)
  }

  #replan(clusterState: ClusterState, page: number): Tracked[] {
    const { addresses, members, self, services } = clusterState
    const mine = probedBy(self.member, members)
    const vips = addresses.filter((vip) => mine.has(entryNodeOf(vip)?.record.id ?? ''))
    const provenPorts = this.#provenPorts.get([services.table], () => new Map())
    const listed = targetsAt(vips, clusterState, page).map((target) => this.#track(target))
    const [always, nowMs] = [alwaysOf(listed), this.#options.nowMs()]
    this.#cycleMs = Math.min(CYCLE_MS_MAX, TURN_MS * (listed.length - always))
    for (const [place, one] of listed.entries())
      one.turnMs = place < always ? undefined : (one.turnMs ?? nowMs + one.target.turn * this.#cycleMs)
    const planned = new Set(listed)
    const current = new Map(addresses.map((vip) => [vip.address, vip]))
    for (const [key, one] of this.#tracked) {
      if (planned.has(one)) continue
      const { service, port } = one.target
      const vip = current.get(one.target.vip.address)
      const entry = vip && entryNodeOf(vip)
      const isSameEntry = entry?.record.id === one.entry && entry?.status === 'alive'
      one.turnMs = undefined
      if (!vip || (service && services.table.all[services.table.placeOf(service.name)] !== service))
        this.#tracked.delete(key)
      else if (service && isSameEntry && mine.has(entry.record.id) && !this.#requested.has(one)) {
        // The target is on another page.
        if (isUrgent(one) && one.proven === 'syn') planned.add(this.#track({ ...one.target, vip }))
        else {
          const bits = provenPorts.getOrInsertComputed(vip.address, () => new Uint8Array(65_536 / 8))
          bits[port >> 3] = (bits[port >> 3]! & ~bitOf(port)) | (one.proven === 'syn' ? bitOf(port) : 0)
          this.#tracked.delete(key)
        }
      } else if (one.misses > 0 || !isSameEntry) Object.assign(one, UNPROBED)
    }
    for (const map of [this.#nextHops, provenPorts])
      for (const address of map.keys()) if (!current.has(address)) map.delete(address)
    return [...planned]
  }

  #track(target: ProbeTarget): Tracked {
    const { vip, port } = target
    const entry = entryNodeOf(vip)?.record.id
    const one = this.#tracked.getOrInsertComputed(`${vip.address} ${port}`, () => {
      const bits = this.#provenPorts.value?.get(vip.address)?.[port >> 3] ?? 0
      return { ...UNPROBED, target, entry, proven: bits & bitOf(port) ? 'syn' : undefined }
    })
    if (one.entry !== entry) {
      Object.assign(one, UNPROBED, { entry })
      this.#nextHops.delete(target.vip.address)
    }
    one.target = target

    return one
  }

  async #probe(due: readonly Tracked[]): Promise<void> {
    for (const [address, some] of Map.groupBy(due, ({ target }) => target.vip.address)) {
      if (this.#running.has(address)) continue
      const done = this.#probeAddress(some).finally(() => this.#running.delete(address))
      this.#running.set(address, done)
    }
    await Promise.all(this.#running.values())
  }

  async #probeAddress(all: readonly Tracked[]): Promise<void> {
    const { clusterState, prober, routes, reports, nowMs } = this.#options
    const { vip } = all[0]!.target
    const [address, entry] = [shownAddress(vip), entryNodeOf(vip)!]
    const { name } = entry.record
    const route = routes.to(vip, clusterState())
    if (route === undefined) return this.#conclude(all, 'unknown', 'this node has no interface from which to probe it')
    const report = await reports.recent(entry, vip.address)
    if (report === undefined) return this.#conclude(all, 'unknown', `${name} does not respond`)
    const startedMs = nowMs()
    const bySyn = all.filter(({ target }) => mustAnswer(target, entry, clusterState()))
    const byArp = all.filter((one) => !bySyn.includes(one))
    const isOnLink = route.nextHop === address
    if (isOnLink && bySyn.length === 0) this.#nextHops.delete(vip.address)
    const mac = await this.#resolve(vip.address, route)
    if (mac === 'failed') return this.#conclude(all, 'unknown', NOT_SENT)
    const silent = mac === 'silent' ? [...all] : []
    if (mac !== 'silent') {
      for (const one of isOnLink ? all : []) one.proven ??= 'arp'
      this.#conclude(byArp, 'unknown', `${name} has no healthy TCP service without an access list to probe`)
      const send = async (one: Tracked): Promise<void> => {
        const reply = await prober.syn(route, mac, address, one.target.port, REPLY_MS)
        if (reply === 'silent') return void silent.push(one)
        if (reply === 'failed') return this.#conclude([one], 'unknown', NOT_SENT)
        one.proven = 'syn'
        this.#conclude([one], reply, reply === 'open' ? 'a probe was answered' : `${name} refused a probe`)
      }
      await Promise.all(bySyn.map(send))
    }
    if (silent.length === 0) return
    this.#nextHops.delete(vip.address)
    for (const one of silent) if (one.misses++ === 0) one.silentSinceMs = startedMs
    await this.#judge(silent, entry, route, mac === 'silent')
  }

  async #judge(silent: readonly Tracked[], entry: Member, route: ClientRoute, isUnresolved: boolean): Promise<void> {
    const { clusterState, prober, reports, nowMs } = this.#options
    const { vip } = silent[0]!.target
    const { link, nextHop, router } = route
    const protocol = isIpv6Text(nextHop) ? 'NDP' : 'ARP'
    const seen = `${isUnresolved ? `${protocol} requests for ${nextHop}` : 'probes'} on ${link.name} get no answer`
    const note = (one: Tracked, is: Finding, why: string) => Object.assign(one, { is, why, atMs: nowMs() })
    const due = silent.filter(({ misses }) => misses >= MISSES_MIN)
    for (const one of silent) if (!due.includes(one)) note(one, 'unknown', seen)
    if (due.length === 0) return
    const services = due.slice(0, BATCH_MAX).map(({ target }) => target.service?.name ?? '')
    const [witness, report] = await Promise.all([
      prober.router(route),
      reports.ask(entry, vip.address, services, true),
      ...(isUnresolved ? [] : due.map((one) => this.#forgetIfBlocked(one, entry, route))),
    ])
    if (report === undefined || witness === 'failed' || clusterState().isStale)
      return this.#conclude(due, 'unknown', seen)
    const guess = isUnresolved
      ? 'a switch port or VLAN has probably failed'
      : 'the network or a firewall probably drops its packets'
    const answeredMs = latestReplies(this.#tracked.values()).get(vip.address)?.atMs ?? -Infinity
    for (const [i, one] of due.entries()) {
      // The address has moved, or its entry node restarts.
      if (one.misses < MISSES_MIN) continue
      const sinceMs = one.silentSinceMs + REPORT_DELAY_MS
      const isServed = (agoMs: number | null = null): boolean => agoMs !== null && nowMs() - agoMs > sinceMs
      const isAddressUp = isServed(report.servedAgoMs) || answeredMs >= one.silentSinceMs
      const wasAnswered = one.proven === 'syn' || (isUnresolved && one.proven === 'arp')
      if (witness === 'silent' && wasAnswered)
        note(one, 'cut-off', `the router ${router} does not answer on ${link.name}`)
      else if (witness !== 'silent' && !isAddressUp && (wasAnswered || report.cause !== undefined))
        note(one, 'address-down', report.cause ?? `${seen}, so ${guess}`)
      // The report had no space for this service. A follow-up gets its verdict.
      else if (wasAnswered && i >= BATCH_MAX) one.misses = one.is === 'unknown' ? MISSES_MIN - 1 : one.misses
      else if (wasAnswered && !isUnresolved && !isServed(report.byService[i]))
        note(one, 'port-down', `${seen}, so a firewall probably drops ${portsOf(one.target)}`)
      else {
        note(one, 'unknown', `${seen}, which a firewall or a network without hairpinning can also cause`)
        one.proven = undefined
        one.pausedUntilMs = nowMs() + Math.min(PAUSE_MAX_MS, nowMs() - one.silentSinceMs)
      }
    }
  }

  /** Earlier answers prove nothing if the entry node's firewall now admits other sources, but not this node. */
  async #forgetIfBlocked(one: Tracked, entry: Member, { source }: ClientRoute): Promise<void> {
    // Like the inspections for clients, these must stay below the rate limits of firewalls.
    if (one.proven !== 'syn' || one.misses % (2 * MISSES_MIN) !== MISSES_MIN || isIpv6Text(source)) return
    const request = { address: one.target.vip.address, port: one.target.port, prober: source }
    if ((await this.#options.inspect(entry.record.id, request)) === 'accepts') one.proven = undefined
  }

  /** @returns the next hop's MAC, `silent` or `failed` */
  async #resolve(address: string, route: ClientRoute): Promise<string> {
    const { prober, nowMs } = this.#options
    if (lacksEthernet(route.link)) return route.link.mac
    const known = this.#nextHops.get(address)
    if (known?.route === route && nowMs() - known.atMs < NEXT_HOP_MS) return known.mac
    const found = await prober.neighbour('client-path', route.link, route.nextHop, HOST_ARP_TIMEOUT_MS)
    if (found.is !== 'answers') return found.is
    this.#nextHops.set(address, { mac: found.mac, route, atMs: nowMs() })
    return found.mac
  }

  #conclude(some: readonly Tracked[], is: Finding, why: string): void {
    for (const one of some) Object.assign(one, UNPROBED, { is, why, atMs: this.#options.nowMs() })
  }
}

const NOT_SENT = 'the probe could not be sent'
const UNPROBED = { is: 'unknown', why: '', atMs: -Infinity, misses: 0, silentSinceMs: 0, pausedUntilMs: 0 } as const

/** Selects the silent targets to probe again, and forgets the outage of an address that has answered since. */
function followUps(all: readonly Tracked[]): Tracked[] {
  const silent = new Set(all.filter(isUrgent))
  if (silent.size === 0) return []
  const replies = latestReplies(all)
  const addressOf = ({ target }: Tracked): string => target.vip.address
  const replyAt = (one: Tracked) => replies.get(addressOf(one))
  const outages = [...silent].filter(({ is }) => is === 'address-down')
  const down = new Set(outages.map(addressOf))
  const recovered = new Set(outages.filter((one) => (replyAt(one)?.atMs ?? -Infinity) > one.atMs).map(addressOf))
  for (const one of silent) if (recovered.has(addressOf(one))) Object.assign(one, UNPROBED)
  // What may be a new outage comes first, and the nearer to its verdict the sooner. Known outages get half of the places.
  const rankOf = (one: Tracked): number => (one.proven && !down.has(addressOf(one)) ? 0 : MISSES_MIN) - one.misses
  const urgent = [...silent].filter(isUrgent).toSorted((a, b) => a.atMs - b.atMs)
  const suspects = urgent.filter(({ is }) => is === 'unknown').toSorted((a, b) => rankOf(a) - rankOf(b))
  const known = urgent.filter(({ is }) => is !== 'unknown').slice(0, BATCH_MAX - Math.min(suspects.length, ALWAYS))
  const chosen = [...known, ...suspects].slice(0, BATCH_MAX)
  // Only a later reply from another port tells a filtered port from a dead address.
  const controls = chosen.flatMap((one) => ((replyAt(one)?.atMs ?? Infinity) < one.silentSinceMs ? replyAt(one)! : []))
  return [...chosen, ...controls]
}

/** Returns the target with the latest reply at each address. */
function latestReplies(all: Iterable<Tracked>): Map<string, Tracked> {
  const latest = new Map<string, Tracked>()
  for (const one of all) {
    const { address } = one.target.vip
    if (isReply(one.is) && one.atMs > (latest.get(address)?.atMs ?? -Infinity)) latest.set(address, one)
  }
  return latest
}

const bitOf = (port: number): number => 1 << (port & 7)

/** Returns the number of leading targets that are in every round. */
function alwaysOf({ length }: readonly Tracked[]): number {
  return length <= BATCH_MAX ? length : ALWAYS
}

export function isReply(is: Finding): boolean {
  return is === 'open' || is === 'closed'
}

/** The host firewall sees the target port, and other firewalls see the service port. */
function portsOf({ port, service }: ProbeTarget): string {
  return service?.targetPort === undefined ? `port ${port}` : `port ${port} or ${service.targetPort}`
}

/** Whether a target is probed every second: until there is a verdict, and during an outage. */
function isUrgent({ misses, is }: Tracked): boolean {
  return misses > 0 && (misses < MISSES_MIN || is !== 'unknown')
}
