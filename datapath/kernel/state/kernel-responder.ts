/**
 * Tells the eBPF responder (responder.h) which VIPs to answer ARP and NDP for, and renews their lease. A VIP that this
 * daemon has inherited, or has paused after a stall, is neither renewed nor withdrawn: it ages as if no daemon ran.
 */
import type { DatapathLink } from '../../datapath.ts'
import type { Ipv6Addresses } from '../../rules/ipv6-addresses.ts'
import type { Routing } from '../../rules/routing.ts'
import { isIpv6Number } from '../../../system/ip/ipv6-number.ts'
import {
  ANSWER_GRACE_MS,
  RESPONDER,
  RESPONDER_LINK,
  RESPONDER_LINKS,
  RESPONDER_VIP,
  RESPONDER_VIPS,
} from './responder-layout.generated.ts'

/** A lease may be infinite, but must fit into 64 bits of ns. */
const LEASE_MS_MAX = 2 ** 42

export class KernelResponder {
  readonly #view: DataView
  readonly #bytes: Uint8Array
  readonly #times: BigUint64Array
  /** The offsets of the VIPs that this daemon renews. */
  readonly #renewed = new Map<number, number>()
  #last: { announced?: ReadonlySet<number>; leaseUntilMs?: number } = {}
  #answers: number

  /** @param memory the map `responder` */
  constructor(memory: ArrayBufferLike) {
    this.#view = new DataView(memory)
    this.#bytes = new Uint8Array(memory)
    this.#times = new BigUint64Array(memory)
    this.#answers = this.#view.getUint32(RESPONDER.answers, true)
  }

  setLinks(links: readonly DatapathLink[]): void {
    const view = this.#view
    for (let i = 0; i <= links.length && i < RESPONDER_LINKS; i++) {
      const at = RESPONDER.links + i * RESPONDER_LINK.bytes
      const { ifindex = 0, mac = [] } = links[i] ?? {}
      if (view.getUint32(at + RESPONDER_LINK.ifindex, true) !== ifindex)
        this.#bytes.fill(0, at, at + RESPONDER_LINK.bytes)
      this.#bytes.set(mac, at + RESPONDER_LINK.mac)
      view.setUint32(at + RESPONDER_LINK.ifindex, ifindex, true)
    }
  }

  /** Adds the announced VIPs, or renews them. Call it only with a valid lease, and after their first announcement. */
  renew(
    { announced, announcedOn }: Pick<Routing, 'announced' | 'announcedOn'>,
    known: Pick<Ipv6Addresses, 'write'>,
    leaseUntilMs: number,
    nowMs: number,
  ): void {
    if (announced === this.#last.announced && leaseUntilMs === this.#last.leaseUntilMs) return
    this.#last = { announced, leaseUntilMs }
    const lease = BigInt(Math.floor(Math.min(leaseUntilMs, LEASE_MS_MAX))) * 1_000_000n
    for (const address of announced) {
      const at = this.#renewed.get(address) ?? this.#add(address, known, nowMs)
      if (at === undefined) continue
      this.#view.setUint32(at + RESPONDER_VIP.ifindex, announcedOn.get(address) ?? 0, true)
      this.#setLease(at, lease)
    }
  }

  /**
   * Stops renewing all other VIPs, and withdraws them.
   * @param isStale whether they are missing only because the daemon has stalled, and are therefore not withdrawn
   */
  keepOnly(announced: ReadonlySet<number>, isStale = false): void {
    for (const [address, at] of this.#renewed) {
      if (announced.has(address)) continue
      if (!isStale) this.#setLease(at, 0n)
      this.#renewed.delete(address)
    }
  }

  /** Ends the answers for VIPs that another host serves, also if they are inherited or paused. */
  withdraw(addresses: readonly number[]): void {
    for (const at of this.#offsets()) {
      const address = this.#view.getUint32(at + RESPONDER_VIP.number)
      if (addresses.includes(address) && !this.#renewed.has(address)) this.#setLease(at, 0n)
    }
  }

  /** Returns the number of answers since the last call. */
  takeAnswers(): number {
    const before = this.#answers
    this.#answers = this.#view.getUint32(RESPONDER.answers, true)
    return (this.#answers - before) >>> 0
  }

  /** Whether the responder may still answer for any VIP. */
  isAnswering(nowMs: number): boolean {
    return this.#offsets().some((at) => this.#isAnswered(at, nowMs))
  }

  /** @returns undefined if inherited VIPs fill the map. User space then answers for this one. */
  #add(address: number, known: Pick<Ipv6Addresses, 'write'>, nowMs: number): number | undefined {
    const view = this.#view
    const offsets = this.#offsets()
    let at = offsets.find((one) => view.getUint32(one + RESPONDER_VIP.number) === address)
    if (at === undefined) {
      const own = new Set(this.#renewed.values())
      at = offsets.find((one) => !own.has(one) && !this.#isAnswered(one, nowMs))
      if (at === undefined && offsets.length === RESPONDER_VIPS) return undefined
      if (at === undefined) view.setUint32(RESPONDER.vipCount, offsets.length + 1, true)
      at ??= RESPONDER.vips + offsets.length * RESPONDER_VIP.bytes
      this.#bytes.fill(0, at, at + RESPONDER_VIP.bytes)
      view.setUint32(at + RESPONDER_VIP.number, address)
    }
    if (isIpv6Number(address)) known.write(address, this.#bytes, at + RESPONDER_VIP.ipv6)
    this.#renewed.set(address, at)
    return at
  }

  #offsets(): number[] {
    const length = this.#view.getUint32(RESPONDER.vipCount, true)
    return Array.from({ length }, (_, i) => RESPONDER.vips + i * RESPONDER_VIP.bytes)
  }

  #isAnswered(at: number, nowMs: number): boolean {
    const leaseMs = Number(this.#times[(at + RESPONDER_VIP.lease) / 8]) / 1e6
    return leaseMs > 0 && nowMs <= leaseMs + ANSWER_GRACE_MS
  }

  #setLease(at: number, lease: bigint): void {
    Atomics.store(this.#times, (at + RESPONDER_VIP.lease) / 8, lease)
  }
}
