/**
 * The packet being processed: its parsed headers, how it arrived, its verdict and the reason. A single object is reused
 * for every packet.
 *
 * For a dropped packet, `dropReason` is the drop counter (counters.ts) and `why` is the rule that decided. To find the
 * code that drops it, search for the reason's name after `DROP`, as in `DROP['ip-ttl']` or `DROP.loop`.
 *
 * The eBPF equivalent is `struct packet` in datapath/kernel/.
 */
import { isInvalidClient } from '../../system/ip/client-address.ts'
import { COUNTER, type CounterName } from '../counters.ts'
import { u32 } from '../../system/ip/bytes.ts'
import {
  VERDICT_NAMES,
  type VerdictName,
  REASONS,
  type Reason,
  REPORTED_AS,
  type TraceReason,
} from '../flows/reasons.ts'
import { IPV6_DESTINATION, IPV6_SOURCE, IpView, TCP_ACK, TCP_SYN } from '../packet/ip-view.ts'
import { ipv6Number, isIpv6Number, isInvalidIpv6Client } from '../../system/ip/ipv6-number.ts'
import { ADDRESS_WORDS } from './client-filters.ts'
import type { Ipv6Addresses } from './ipv6-addresses.ts'
import type { LocalAliasAddress } from './routing.ts'

/** Packet verdicts. */
export const VERDICT_LOCAL = 1
export const VERDICT_MAC = 2
export const VERDICT_IPIP = 3
export const VERDICT_DROP = 4
/** The packet is neither delivered nor answered, so the client will retransmit it. A RST would kill the connection. */
export const VERDICT_HOLD = 5
/** An out-of-order fragment, queued until the first fragment of its datagram arrives. */
export const VERDICT_WAIT = 6
/** A path probe from a peer's datapath. `stripped` shows whether it arrived through a tunnel. */
export const VERDICT_PROBE = 7
/** Forward with DNAT to the backend node's IP. */
export const VERDICT_NAT = 8
/** Answer the sender with a RST because the backend node, or in node-IP mode the entry node, is gone. */
export const VERDICT_RESET = 9
/** Relay a backend node's reply to the client, with the node IP in `packet.own` as the source. */
export const VERDICT_REPLY = 10

/** Returns a verdict's display name. */
export function verdictName(verdict: number): VerdictName {
  return VERDICT_NAMES[verdict] as VerdictName
}

const REASON_NAMES = Object.keys(REASONS) as Reason[]
/** Maps reason names to numeric codes. */
export const REASON: Readonly<Record<Reason, number>> = Object.freeze(
  Object.fromEntries(REASON_NAMES.map((name, code) => [name, code])) as Record<Reason, number>,
)
const EVENTS = Int32Array.from(REASON_NAMES, (name) => {
  const event: CounterName | undefined = REASONS[name]
  return event === undefined ? -1 : COUNTER[event]
})

/** Returns the index of a reason's event counter, or −1 if it has none. */
export function eventCounterOf(why: number): number {
  return EVENTS[why]!
}

/** Returns a reason's display name. Only valid for packets that belong to a flow. */
export function reasonName(why: number): TraceReason {
  const name = REASON_NAMES[why]!
  return Object.hasOwn(REPORTED_AS, name) ? REPORTED_AS[name as keyof typeof REPORTED_AS] : (name as TraceReason)
}

export class Packet extends IpView {
  readonly #addresses: Ipv6Addresses
  /** The full IPv6 source address, and the number that it belongs to. */
  readonly #sourceWords = new Uint32Array(ADDRESS_WORDS)
  #sourceNumber = 0
  readonly #otherWords = new Uint32Array(ADDRESS_WORDS)
  readonly #otherBytes = new Uint8Array(4 * ADDRESS_WORDS)

  /** Lower 32 bits of the frame's source MAC. Set by the datapath before each packet. */
  sourceMac = 0
  /** The `macKey` of the frame's destination. Set before each packet if there are `Routing.clientsMacs`. */
  destinationMac = 0
  /** True if the frame arrived through WireGuard. Set by the datapath before each packet. */
  isDecrypted = false

  /** True if the packet came through a tunnel whose sender WireGuard has authenticated. */
  get isAuthenticated(): boolean {
    return this.isDecrypted && this.stripped > 0
  }

  /** True while the datapath replays buffered flow misses. */
  isReplayed = false
  /** Length of the stripped outer header, or 0 if the packet was not encapsulated. */
  stripped = 0

  /** The verdict's `REASON` code. */
  why = 0
  /**
   * Index of the backend node. Set for the verdicts `mac`, `ipip`, `nat` and `reply`, and for `hold` and `reset` if the
   * backend node's state caused the verdict.
   */
  member = 0
  /** Index of the drop counter, for the verdict `drop`. */
  dropReason = 0
  /** Sequence number of the RST to send, for the verdict `reset`. */
  resetSequence = 0
  /** Source address of the stripped outer header. */
  sender = 0
  /**
   * Node-IP mode: the node IP that the packet is addressed to, or that a relayed reply gets as its source. In the first
   * case, `destination` holds the alias address.
   */
  own: LocalAliasAddress | undefined
  /** Node-IP mode: the index of the peer that is the client, or −1. */
  clientMember = -1
  /** True for a peer's SYN that is placed as if this node did not run the service (peer-web-clients.ts). */
  mustLeave = false
  /** True if a peer's host has sent or routed the packet, but has not redirected it (loop-guard.ts). */
  isBehindPeer = false
  /** True if backend selection has used a slot of the table's fixed shares. */
  hasFixedSlot = false
  /** NAT mode, verdict `local`: true if the destination must be rewritten from the node IP to `routing.restores`. */
  isRestored = false
  /** For the verdict `reply`: true if only a keepalive probe may be relayed in place of the segment. */
  isCutToProbe = false
  /** True if the packet is an address probe to a service. It then counts as a probe, whatever its verdict. */
  isAddressProbe = false
  /** True if the packet is a first fragment, so that queued fragments of its datagram can now be processed. */
  isFirstFragment = false
  /** For the verdict `hold`: whether to buffer the packet until its flow is found, and the key of that flow. */
  isKept = false
  keptHash = 0
  keptClient = 0
  keptPorts = 0

  constructor(addresses: Ipv6Addresses) {
    super()
    this.#addresses = addresses
  }

  /**
   * Parses the packet and maps IPv6 addresses to 32-bit numbers. Both numbers stay 0 if the destination is not a VIP.
   * The source stays 0 if it is not a valid client address.
   */
  override parse(bytes: Uint8Array, offset: number, available: number): number {
    const reason = super.parse(bytes, offset, available)
    if (reason !== 0 || !this.isIpv6) return reason
    const addresses = this.#addresses
    const source = offset + IPV6_SOURCE
    const alias = addresses.aliasAt(bytes, source)
    if (alias !== 0) {
      this.source = alias
      this.destination = ipv6Number(bytes, offset + IPV6_DESTINATION)
      return 0
    }
    this.destination = addresses.vipAt(bytes, offset + IPV6_DESTINATION)
    if (this.destination === 0 || isInvalidIpv6Client(bytes, source)) return 0
    this.source = ipv6Number(bytes, source)
    addresses.remember(this.source, bytes, source)
    this.setIpv6Source(this.source, bytes, source)
    return 0
  }

  /** Sets the full address that `addressOf` returns for a number. Other clients may have the same number. */
  setIpv6Source(number: number, bytes: Uint8Array, at: number): void {
    this.#sourceNumber = number
    for (let i = 0; i < ADDRESS_WORDS; i++) this.#sourceWords[i] = u32(bytes, at + 4 * i)
  }

  /** Returns a client's full address (see `ADDRESS_WORDS`), valid until the next call. All zeros if it is unknown. */
  addressOf(client: number): Uint32Array {
    const words = this.#otherWords
    const isIpv6 = isIpv6Number(client)
    if (isIpv6 && client === this.#sourceNumber) return this.#sourceWords
    const isCached = isIpv6 && this.#addresses.write(client, this.#otherBytes, 0)
    for (let i = 0; i < ADDRESS_WORDS; i++) words[i] = isCached ? u32(this.#otherBytes, 4 * i) : 0
    if (!isIpv6) words[0] = client
    return words
  }

  /** True for a SYN without ACK, the only TCP packet that opens a flow. */
  get isSyn(): boolean {
    return (this.flags & (TCP_SYN | TCP_ACK)) === TCP_SYN
  }

  /** True if the verdict refuses a new flow. The packet counts as dropped, even if it is answered with a RST. */
  get isRefused(): boolean {
    return this.why === REASON.admission || this.why === REASON['no-backend']
  }

  /** True if the source is a valid client address. */
  get isOfClient(): boolean {
    return this.isIpv6 ? this.source !== 0 || this.destination === 0 : !isInvalidClient(this.source)
  }

  /** True if the packet is a reply that a peer has tunneled from this node's alias address. */
  get isReply(): boolean {
    return this.own !== undefined && this.stripped > 0
  }

  /** Resets the per-packet state. Call before processing each packet. */
  begin(): void {
    this.stripped = 0
    this.own = undefined
    this.clientMember = -1
    this.mustLeave = false
    this.isBehindPeer = false
    this.hasFixedSlot = false
    this.isRestored = false
    this.isCutToProbe = false
    this.isFirstFragment = false
    this.isAddressProbe = false
    this.isKept = false
  }

  /** Client port in the upper 16 bits, service port in the lower 16 bits, as in the flow table. */
  get ports(): number {
    return ((this.sourcePort << 16) | this.destinationPort) >>> 0
  }

  local(why: number): number {
    this.why = why
    return VERDICT_LOCAL
  }

  hold(why: number): number {
    this.why = why
    return VERDICT_HOLD
  }

  drop(reason: number, why = REASON.refused): number {
    this.why = why
    this.dropReason = reason
    return VERDICT_DROP
  }
}
