/**
 * Whether this node is cut off (docs/design/reachability.md). A link works if a *witness* on it answers an ARP request or
 * a neighbor solicitation. This file selects the witnesses, schedules their probes and stores the results.
 *
 * There is no timer. A caller repeats `ask` for as long as it needs fresh results, and callers share the probes.
 */
import type { Member } from '../../../gossip/types.ts'
import { neighbourAddress } from '../../host/links/pool-subnets.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import type { NeighbourEvidence, ProbeLink, Prober } from './prober.ts'

/** Timeout of a round of requests. An unanswered round is repeated at once, and a late reply counts for the repeat. */
const REPLY_MS = 150
/** Duration of the repeats. At 20 % frame loss, one test of a single witness in 30,000 stays unanswered for this long. */
export const CONCLUSIVE_MS = 10 * REPLY_MS
/** After a silence of `afterMs`, probes slow down. A pause of that length starts a new series. */
const BACKOFF = { afterMs: 5_000, everyMs: 500 }
/** A reply counts for the other callers that have asked within this time. */
const SHARED_MS = 1_000
/** Reading the IPv6 routers takes time in proportion to the number of VIPs. */
const IPV6_ROUTERS_MS = 1_000
/** Number of requests that a suspect's host must leave unanswered. */
const HOST_ROUNDS_MIN = 4
/** Interval between the requests of `hostState`, and the number of unanswered rounds that outweigh an earlier reply. */
const HOST_STATE = { everyMs: 500, rounds: 6 }
const FORGET_MS = 60_000
/** Maximum number of live peers, and of lost peers, among the witnesses of a link. */
const PEERS_MAX = 3

/** `lost`: the host of a peer that is not alive in gossip. `neighbour`: any other host, such as a client. */
type Kind = 'router' | 'peer' | 'lost' | 'neighbour'
interface Witness {
  address: string
  kind: Kind
}

/** The witnesses that count for a question, in the order of preference. */
const SCOPES = {
  any: ['router', 'peer', 'lost', 'neighbour'],
  /** Live peers may be cut off together with this node. */
  outside: ['router', 'lost', 'neighbour'],
  routers: ['router'],
  peers: ['peer'],
} as const satisfies Record<string, Kind[]>

export type Scope = keyof typeof SCOPES
/** A scope, or some given hosts and the source address of the requests to them. */
export type Witnesses = Scope | { addresses: readonly string[]; kind: Kind; from?: ProbeLink }
export type HostState = 'unknown' | 'answers' | 'silent'
export type Link = ClusterState['links']['claimLinks'][number]

/** The results of the probes of some witnesses on one link. All times are those at which a request was sent. */
export class Observations {
  askedMs = -Infinity
  answeredMs = -Infinity
  /** The witness that has answered last. */
  witness: { address: string; mac: string } | undefined
  /** Number of rounds since the last reply, including the pending ones. */
  unanswered = 0
  /** Whether the latest round could not be sent. It counts as unanswered, although the link may work. */
  hasFailed = false
  /** The time that unanswered rounds have covered since the last reply, which excludes pauses and stalls. */
  #silence: { sinceMs: number; lastMs: number; coveredMs: number } | undefined

  get silentSinceMs(): number {
    return this.#silence?.sinceMs ?? Infinity
  }

  /** For how long no witness has answered, counting only from `sinceMs`. */
  silentMs(sinceMs = -Infinity): number {
    if (this.#silence === undefined || this.#silence.lastMs < sinceMs) return 0
    return Math.min(this.#silence.coveredMs, this.#silence.lastMs + REPLY_MS - sinceMs)
  }

  asked(sentMs: number): void {
    if (sentMs - this.askedMs > BACKOFF.afterMs) this.#silence = undefined
    this.askedMs = sentMs
    this.unanswered++
  }

  answered(address: string, mac: string, sentMs: number): void {
    if (sentMs > this.answeredMs) this.witness = { address, mac }
    this.answeredMs = Math.max(this.answeredMs, sentMs)
    this.unanswered = 0
    this.hasFailed = false
    this.#silence = undefined
  }

  missed(sentMs: number, hasFailed: boolean): void {
    if (sentMs <= this.answeredMs) return
    const { sinceMs = sentMs, lastMs = -Infinity, coveredMs = 0 } = this.#silence ?? {}
    this.hasFailed = hasFailed
    if (sentMs > lastMs)
      this.#silence = { sinceMs, lastMs: sentMs, coveredMs: coveredMs + Math.min(REPLY_MS, sentMs - lastMs) }
  }
}

export interface LinksOptions {
  prober: Pick<Prober, 'neighbour'>
  view: () => { members: readonly Member[]; links: { claimLinks: readonly Link[] } }
  ipv6GatewaysOf: (interfaceName: string) => string[]
  nowMs: () => number
}

export class Links {
  readonly #options: LinksOptions
  /** By interface index and witnesses. */
  readonly #store = new Map<string, Observations>()
  readonly #ipv6Routers = new Map<string, { addresses: string[]; readMs: number }>()
  #sweptMs = -Infinity

  constructor(options: LinksOptions) {
    this.#options = options
  }

  /** Probes the witnesses on a segment, or on all links, unless that was done within `everyMs`. */
  ask(scope: Scope, everyMs: number, segment?: string, onAnswer?: () => void): void {
    for (const link of this.#on(segment)) this.observe(link, scope, everyMs, onAnswer)
  }

  /** This node was connected to a segment, or to any link, at this time. */
  connectedMs(scope: Scope, segment?: string): number {
    return Math.max(...this.#stored(scope, segment).map(({ answeredMs }) => answeredMs))
  }

  /** Whether no witness on any link has answered for `forMs`. Only the probes since `sinceMs` count. */
  isCutOff(scope: Scope, sinceMs: number, forMs: number): boolean {
    const fromMs = Math.max(sinceMs, this.connectedMs(scope))
    return this.#stored(scope).some((one) => one.silentMs(fromMs) >= forMs)
  }

  /**
   * Whether a suspect's host has answered no request on a segment since the suspicion began, while a witness has. It is
   * much faster than hosts.ts, and too weak for a decision that cannot be undone. Call it repeatedly.
   */
  isHostSilent({ record, statusSinceMs }: Member, segment: string, everyMs: number): boolean {
    const there = record.attachments.find((one) => one.segment === segment)
    const [link] = this.#on(segment)
    if (there === undefined || link === undefined) return false
    const host = { addresses: [neighbourAddress(there)], kind: 'lost' } as const
    if ((this.#store.get(keyOf(link, host))?.answeredMs ?? -Infinity) >= statusSinceMs) return false
    const seen = this.observe(link, host, everyMs)
    const isSilent = seen.unanswered > HOST_ROUNDS_MIN && seen.silentMs(statusSinceMs) > REPLY_MS && !seen.hasFailed
    return this.observe(link, 'any', everyMs).answeredMs >= seen.askedMs - 2 * everyMs && isSilent
  }

  /** Whether one host has answered since `sinceMs`, and still does. It needs no witness. Call it repeatedly. */
  hostState(link: Link, { address, kind }: Witness, sinceMs: number, onAnswer: () => void): HostState {
    const { everyMs, rounds } = HOST_STATE
    const seen = this.observe(link, { addresses: [address], kind }, everyMs, onAnswer)
    // The reply to another caller's request is recent enough for as long as no new request is due.
    if (seen.answeredMs >= sinceMs - everyMs && seen.unanswered <= rounds) return 'answers'
    return seen.silentMs(sinceMs) >= rounds * REPLY_MS ? 'silent' : 'unknown'
  }

  /** Like `ask`, for one link. */
  observe(link: Link, witnesses: Witnesses, everyMs: number, onAnswer?: () => void): Observations {
    const nowMs = this.#options.nowMs()
    if (nowMs - this.#sweptMs >= FORGET_MS) this.#sweep(nowMs)
    const seen = this.#store.getOrInsertComputed(keyOf(link, witnesses), () => new Observations())
    const pauseMs = Math.max(everyMs, seen.silentMs() > BACKOFF.afterMs ? BACKOFF.everyMs : 0)
    if (nowMs - seen.askedMs >= pauseMs) void this.#round(link, witnesses, seen, onAnswer)
    return seen
  }

  /** Sends one round, and repeats it until there is a reply or the silence is conclusive. */
  async #round(link: Link, witnesses: Witnesses, seen: Observations, onAnswer?: () => void): Promise<void> {
    const { prober, nowMs } = this.#options
    const sentMs = nowMs()
    const all = link.up ? this.#select(link, witnesses, sentMs) : []
    // One witness suffices while it answers, and more could use up an ARP rate limit.
    const last = all.find(({ address }) => seen.unanswered === 0 && address === seen.witness?.address)
    const from = (typeof witnesses === 'string' ? undefined : witnesses.from) ?? link
    seen.asked(sentMs)
    // The caller's own probe goes first. An ARP rate limit would otherwise drop it, and pass the witness that vouches for it.
    await new Promise(setImmediate)
    const ask = async ({ address, kind }: Witness): Promise<NeighbourEvidence['is']> => {
      const reply = await prober.neighbour('witness', from, address, REPLY_MS)
      if (reply.is !== 'answers') return reply.is
      for (const one of [seen, ...this.#sharing(link, kind, sentMs)]) one.answered(address, reply.mac, sentMs)
      onAnswer?.()
      return reply.is
    }
    const results = await Promise.all((last === undefined ? all : [last]).map(ask))
    seen.missed(sentMs, results.includes('failed'))
    const isOpen = seen.askedMs === sentMs && seen.answeredMs < sentMs && seen.silentMs() < CONCLUSIVE_MS
    if (isOpen && results.includes('silent') && nowMs() > sentMs) await this.#round(link, witnesses, seen, onAnswer)
  }

  #select(link: Link, witnesses: Witnesses, nowMs: number): Witness[] {
    if (typeof witnesses !== 'string') return witnesses.addresses.map((address) => ({ address, kind: witnesses.kind }))
    const { members } = this.#options.view()
    const { gateways, segment } = link
    const peers = (isAlive: boolean): string[] =>
      members
        .values()
        .filter(({ self, status }) => !self && (status === 'alive') === isAlive)
        .flatMap(({ record }) => record.attachments.filter((one) => one.segment === segment).slice(0, 1))
        .take(PEERS_MAX)
        .map(neighbourAddress)
        .toArray()
    const isNode = (address: string) =>
      members.some(({ record }) => record.attachments.some((one) => one.address === address))
    const find: Record<Kind, () => readonly string[]> = {
      router: () => [...gateways, ...this.#ipv6RoutersOf(link.interface, nowMs)],
      peer: () => peers(true),
      lost: () => peers(false),
      // Without a router, the clients are on the link.
      neighbour: () => (gateways.length > 0 ? [] : link.acquaintances.filter((address) => !isNode(address))),
    }
    return SCOPES[witnesses].flatMap((kind) => find[kind]().map((address) => ({ address, kind })))
  }

  #ipv6RoutersOf(name: string, nowMs: number): string[] {
    if (nowMs - (this.#ipv6Routers.get(name)?.readMs ?? -Infinity) >= IPV6_ROUTERS_MS)
      this.#ipv6Routers.set(name, { addresses: this.#options.ipv6GatewaysOf(name), readMs: nowMs })
    return this.#ipv6Routers.get(name)!.addresses
  }

  #sharing(link: Link, kind: Kind, nowMs: number): Observations[] {
    return Object.entries<readonly Kind[]>(SCOPES)
      .flatMap(([scope, kinds]) => (kinds.includes(kind) && this.#store.get(keyOf(link, scope as Scope))) || [])
      .filter(({ askedMs }) => nowMs - askedMs < SHARED_MS)
  }

  #on(segment: string | undefined): readonly Link[] {
    return this.#options.view().links.claimLinks.filter((link) => link.segment === (segment ?? link.segment))
  }

  #stored(scope: Scope, segment?: string): Observations[] {
    return this.#on(segment).flatMap((link) => this.#store.get(keyOf(link, scope)) ?? [])
  }

  #sweep(nowMs: number): void {
    this.#sweptMs = nowMs
    for (const [key, { askedMs }] of this.#store) if (nowMs - askedMs >= FORGET_MS) this.#store.delete(key)
  }
}

function keyOf({ ifindex }: Link, witnesses: Witnesses): string {
  return `${ifindex} ${typeof witnesses === 'string' ? witnesses : witnesses.addresses.join(' ')}`
}
