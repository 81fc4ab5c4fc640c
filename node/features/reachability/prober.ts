/**
 * Sends this node's probes of other hosts and of service addresses. It collects evidence; the schedules and verdicts
 * are in reachability.ts. Each purpose has its own rate limit, so no purpose can starve another. No method rejects.
 */
import type { AddressReply, OwnerReply } from '../../../datapath/paths/address-prober.ts'
import type { PingedHost, PingResult } from '../../../datapath/paths/host-ping.ts'
import type { NeighbourCounters, NeighbourQuery } from '../../../datapath/paths/neighbours.ts'
import { formatMac, parseMac } from '../../../system/ip/bytes.ts'
import { parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { TokenBucket } from '../../../system/token-bucket.ts'
import type { HostProbes, NeighbourProber } from '../../host/probes.ts'
import { lacksEthernet } from '../../host/links/vpn.ts'

/** Probes per second, which is also the burst size. Each limit exceeds the demand that its comment names. */
export const PROBES_PER_SECOND = {
  /** Duplicate address detection: 1,024 VIPs every 200 ms. */
  'vip-in-use': 6_144,
  /** 14 witnesses on each of 16 segments and the hosts of 100 suspect VIP owners every 50 ms, and all peers every 500 ms. */
  witness: 9_216,
  /** One VIP and up to 17 addresses of its claimant every 75 ms. */
  'vip-claim': 256,
  /** The hosts of all peers at once. A host's ARP request and its ping count as one probe. */
  'dead-host': 1_024,
  /** 64 servers behind DNAT rules after each conntrack dump. */
  'dnat-server': 512,
  /** Three ports on both addresses of 64 nodes every second. */
  'dns-port': 1_024,
  /** 16 floating IPs every 150 ms. */
  'floating-ip': 128,
  /** 256 ports in turn and 48 others every second, with their next hops and requests to the router. */
  'client-path': 512,
  /** Four ports of 12 addresses every 50 ms, with requests to the router. */
  'address-watch': 1_280,
} as const

export type Purpose = keyof typeof PROBES_PER_SECOND

/** `failed` says nothing about the target: the probe was over the rate limit, or the interface was down. */
export type Evidence<Reply = unknown> = ({ is: 'answers' } & Reply) | { is: 'silent' | 'failed' }
export type NeighbourEvidence = Evidence<{ mac: string }>

/** A local interface, with this host's MAC and IPv4 address on it. */
export interface ProbeLink {
  ifindex: number
  mac: string
  address: string
}

/** The interface and next hop through which clients reach a service address. */
export interface ClientRoute {
  link: ProbeLink & { name: string }
  source: string
  /** The address itself if it is on the link, and otherwise the router. */
  nextHop: string
  router: string | undefined
  /** Some more gateways on the interface. */
  otherRouters?: readonly string[]
  /** Whether DPR uses the interface. */
  isAttached: boolean
}

/**
 * What an ARP query tests. A neighbor solicitation has a source address only with `two-way`.
 *
 *   two-way   needs a reply to this host, which shows that the link works in both directions
 *   is-up     accepts any ARP packet from the target
 *   in-use    like `is-up`, but sent from 0.0.0.0, which updates no ARP caches (RFC 5227, section 2.1.1)
 */
export type NeighbourTest = 'two-way' | 'is-up' | 'in-use'

/** The results of `Prober.host`; undefined for a probe that was not requested. */
export interface HostEvidence {
  onLink: Evidence['is'] | undefined
  routed: PingResult | undefined
}

/** A host normally answers ARP within a millisecond; the margin covers a CPU-starved host. */
export const HOST_ARP_TIMEOUT_MS = 400
/** Long enough for intercontinental paths. */
const PING_TIMEOUT_MS = 900
/**
 * Identical queries of one purpose share a frame if they start within this time. A later query is a retransmission, and
 * needs its own frame and its full timeout.
 */
const SHARED_MS = 1
const FAILED = { is: 'failed' } as const

type Probes = Pick<HostProbes, 'neighbours' | 'ping' | 'isPortOpen' | 'addresses'>
type AddressProber = ReturnType<Probes['addresses']>

export class Prober {
  readonly #probes: Probes
  readonly #nowMs: () => number
  readonly #neighbours: NeighbourProber
  readonly #ping: ReturnType<Probes['ping']>
  readonly #buckets = new Map<Purpose, TokenBucket>()
  readonly #pending = new Map<string, { sentMs: number; result: Promise<NeighbourEvidence> }>()
  #addresses: AddressProber | undefined
  #isClosed = false

  constructor(probes: Probes, nowMs: () => number) {
    this.#probes = probes
    this.#nowMs = nowMs
    this.#neighbours = probes.neighbours()
    this.#ping = probes.ping()
  }

  /** Sends an ARP request or neighbor solicitation. */
  neighbour(
    purpose: Purpose,
    link: ProbeLink,
    target: string,
    timeoutMs: number,
    test: NeighbourTest = 'two-way',
  ): Promise<NeighbourEvidence> {
    return this.#admit(purpose) ? this.#share(purpose, link, target, timeoutMs, test) : Promise.resolve(FAILED)
  }

  /**
   * Probes a peer's host by ARP, and by ICMP and TCP. The rate limit admits all of these probes or none, because the
   * omitted probe might be the only one that the host answers.
   */
  async host(
    arp: { link: ProbeLink; target: string } | undefined,
    pinged: PingedHost | undefined,
    targetTest: NeighbourTest = 'is-up',
  ): Promise<HostEvidence> {
    if (!this.#admit('dead-host')) return { onLink: 'failed', routed: 'failed' }
    const [onLink, routed] = await Promise.all([
      arp && this.#ask(arp.link, arp.target, HOST_ARP_TIMEOUT_MS, targetTest),
      pinged && this.#ping.ask(pinged, PING_TIMEOUT_MS),
    ])
    return { onLink: onLink?.is, routed }
  }

  /** Tests whether any of the TCP ports is open on any of the addresses. A closed port counts as `silent`. */
  async ports(addresses: readonly string[], ports: readonly number[], timeoutMs: number): Promise<Evidence> {
    if (!this.#admit('dns-port', addresses.length * ports.length)) return FAILED
    const results = await Promise.all(
      addresses.flatMap((address) => ports.map((port) => this.#probes.isPortOpen(address, port, timeoutMs))),
    )
    return results.includes(true) ? { is: 'answers' } : { is: 'silent' }
  }

  /** Sends a packet to a floating IP. The floating IP filter of the receiving node reports its arrival. */
  arrival(...probe: Parameters<AddressProber['send']>): void {
    if (!this.#admit('floating-ip')) return
    this.#addresses ??= this.#probes.addresses()
    this.#addresses.send(...probe)
  }

  /** Sends a SYN to a service address on the clients' path, and resets the connection. */
  async syn(
    { link, source }: ClientRoute,
    nextHopMac: string,
    address: string,
    port: number,
    timeoutMs: number,
    purpose: Purpose = 'client-path',
    isArrival = false,
  ): Promise<AddressReply> {
    if (!this.#admit(purpose)) return 'failed'
    this.#addresses ??= this.#probes.addresses()
    return this.#addresses.ask(
      { ifindex: link.ifindex, nextHop: parseMac(nextHopMac), source, address, port, isArrival },
      timeoutMs,
    )
  }

  /** Asks the owner of a VIP, through the gateway, what it serves. */
  async owner(
    { link, source }: ClientRoute,
    gatewayMac: string,
    address: string,
    port: number,
    token: number,
    timeoutMs: number,
  ): Promise<OwnerReply> {
    if (!this.#admit('address-watch')) return 'failed'
    this.#addresses ??= this.#probes.addresses()
    return this.#addresses.askOwner(
      { ifindex: link.ifindex, nextHop: parseMac(gatewayMac), source, address, port, token },
      timeoutMs,
    )
  }

  /** Tests whether the router on the clients' path answers one of two requests. Undefined if there is no router. */
  async router({ link, router }: ClientRoute): Promise<Evidence['is'] | undefined> {
    if (router === undefined) return undefined
    const ask = async () => (await this.neighbour('client-path', link, router, HOST_ARP_TIMEOUT_MS)).is
    const first = await ask()
    return first === 'silent' ? ask() : first
  }

  /** Counts the ARP and NDP queries that were passed to the host. */
  counters(): NeighbourCounters {
    return this.#neighbours.counters()
  }

  close(): void {
    this.#isClosed = true
    this.#neighbours.close()
    this.#addresses?.close()
    this.#addresses = undefined
  }

  #admit(purpose: Purpose, count = 1): boolean {
    const nowMs = this.#nowMs()
    const rate = PROBES_PER_SECOND[purpose]
    const bucket = this.#buckets.getOrInsertComputed(purpose, () => new TokenBucket(rate, rate))
    return !this.#isClosed && bucket.take(nowMs, count)
  }

  async #share(
    purpose: Purpose,
    link: ProbeLink,
    target: string,
    timeoutMs: number,
    test: NeighbourTest,
  ): Promise<NeighbourEvidence> {
    const key = [purpose, link.ifindex, link.mac, link.address, target, timeoutMs, test].join(' ')
    const sentMs = this.#nowMs()
    const same = this.#pending.get(key)
    if (same !== undefined && sentMs - same.sentMs < SHARED_MS) return same.result
    const result = this.#ask(link, target, timeoutMs, test)
    this.#pending.set(key, { sentMs, result })
    const evidence = await result
    this.#pending.delete(key)
    return evidence
  }

  async #ask(link: ProbeLink, target: string, timeoutMs: number, test: NeighbourTest): Promise<NeighbourEvidence> {
    if (lacksEthernet(link)) return FAILED
    try {
      const mac = await this.#neighbours.ask(queryOf(link, target, test), timeoutMs)
      return mac === undefined ? { is: 'silent' } : { is: 'answers', mac: formatMac(mac) }
    } catch {
      // The host has already counted the error.
      return FAILED
    }
  }
}

function queryOf({ ifindex, mac, address }: ProbeLink, target: string, test: NeighbourTest): NeighbourQuery {
  return {
    ifindex,
    mac: parseMac(mac),
    sender: test === 'in-use' ? 0 : parseIpv4(address),
    target: parseIpv6(target) ?? parseIpv4(target),
    heedless: test === 'in-use',
    isTwoWay: test === 'two-way',
  }
}
