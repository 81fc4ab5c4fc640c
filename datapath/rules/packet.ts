/**
 * One packet on its way through the rules: what it says, how it came, and what was decided about it, with the reason. One
 * object, filled again for every packet; valid until the next.
 *
 *   why was it dropped?   `dropReason`, under which it is counted (counters.ts), and `why`, the rule that decided
 *   where?                search for the reason's name behind `DROP`: `DROP['ip-ttl']`, `DROP.loop`
 *
 * `struct packet` in datapath/kernel/ is the same for the programs in the kernel.
 */
import { COUNTER, type CounterName } from '../counters.ts'
import { IPV6_DESTINATION, IPV6_SOURCE, IpView, isNoClient } from '../packet/ip-view.ts'
import { ipv6Number, isNoIpv6Client } from '../packet/ipv6-number.ts'
import type { Ipv6Addresses } from './ipv6-addresses.ts'
import type { OwnInnerAddress } from './routing.ts'

/** Verdicts on a packet. */
export const VERDICT_LOCAL = 1
export const VERDICT_MAC = 2
export const VERDICT_IPIP = 3
export const VERDICT_DROP = 4
/** Dropped silently, because the client will retransmit and a RST would kill its connection. */
export const VERDICT_HOLD = 5
/** A fragment that came before the first of its datagram: to be kept, and decided again when that one has come. */
export const VERDICT_WAIT = 6
/** A probe of the path, from a member's engine to this one; `stripped` says what it travelled in. */
export const VERDICT_PROBE = 7
/** Sent to a member's node address, which takes the destination's place. */
export const VERDICT_NAT = 8
/** Not forwarded: its destination's host is gone for good, and the client is told by a RST. */
export const VERDICT_RESET = 9
/** A member's reply, which only this host may send: to the client, from the own address `packet.own`. */
export const VERDICT_REPLY = 10

const VERDICT_NAMES = ['', 'local', 'mac', 'ipip', 'drop', 'hold', 'wait', 'probe', 'nat', 'reset', 'nat'] as const
export type VerdictName = Exclude<(typeof VERDICT_NAMES)[number], ''>

/** Name of a verdict, for people. */
export function verdictName(verdict: number): VerdictName {
  return VERDICT_NAMES[verdict] as VerdictName
}

/**
 * The rules by name: why a packet meets its verdict, as `dpr trace` says it, and the event that is counted then, besides
 * the verdict itself.
 */
const REASONS = {
  /** The packet is broken, a stranger's, or too much: `dropReason` says it. */
  refused: undefined,
  /** The packet is no matter of a flow: ICMP that is no error of one, a probe, a protocol that is no service's. */
  'no-flow': undefined,
  /** A later fragment goes after the first one. */
  fragment: undefined,
  /** The source is an address that no client has. */
  'no-client': undefined,
  /** The destination is no published address, or the port none of a service. */
  'not-published': undefined,
  'no-service': undefined,
  /** Where the flow went before; its destination is silent, is proven to be gone, has left the view. */
  entry: undefined,
  /** Where the flow went before, from another port or address: the packet names its QUIC connection. */
  'connection-id': 'flowsFollowed',
  'entry-held': undefined,
  'entry-reset': undefined,
  'entry-gone': undefined,
  /** As `entry-reset`, but the control plane is silent, and its proof may be refuted by now. Told as `entry-held`. */
  'entry-unproven': undefined,
  /** New: the control plane is silent; there is nobody to send to; fewer active flows than the limit. */
  'lease-expired': 'leaseExpired',
  'ring-empty': undefined,
  'below-limit': undefined,
  /** New: the ring's next slot, which may name this host or somebody who has gone. */
  ring: undefined,
  'ring-self': undefined,
  'ring-absent': undefined,
  /** New, by live counts: this node is not above the average; it is, and this candidate has the lowest score; all are too high. */
  'at-average': undefined,
  'lowest-score': undefined,
  admission: undefined,
  /** New: this host announced the address before, and a router has not heard yet who does now. */
  former: 'toNewAnnouncer',
  /** By hash: the stateless table's slot (its member may be silent), or the stable table. */
  slot: undefined,
  'slot-held': undefined,
  /** The slot's member is refusing, so another backend node serves the flow. Reported as `slot`. */
  'slot-refusing': undefined,
  'table-full': 'tablePressure',
  'after-table-full': 'tablePressure',
  crowded: 'tablePressure',
  takeover: undefined,
  /** From the middle of a connection that nobody here knows. */
  'orphan-local': 'orphansLocal',
  'orphan-held': 'orphansHeld',
  'orphan-previous': 'orphansPrevious',
  'orphan-guessed': 'orphansGuessed',
  'orphan-asked': 'orphansAsked',
  'orphan-absent': 'orphansAbsent',
  /** As `orphan-asked` and `orphan-absent`, which is how they are told: too many are asked about; nobody has answered. */
  'orphan-unasked': 'orphansUnasked',
  'orphan-unanswered': 'orphansUnanswered',
  /** A member sent the packet; a member sent what we send elsewhere. */
  'from-member': undefined,
  loop: undefined,
} as const satisfies Record<string, CounterName | undefined>
type Reason = keyof typeof REASONS

/** Names under which reasons are told that people need not tell apart. */
const TOLD_AS = {
  'entry-unproven': 'entry-held',
  'slot-refusing': 'slot',
  'orphan-unasked': 'orphan-asked',
  'orphan-unanswered': 'orphan-absent',
} as const
export type TraceReason = Exclude<Reason, keyof typeof TOLD_AS | 'refused' | 'no-flow' | 'fragment' | 'connection-id'>

const REASON_NAMES = Object.keys(REASONS) as Reason[]
/** Code of each reason. */
export const REASON: Readonly<Record<Reason, number>> = Object.freeze(
  Object.fromEntries(REASON_NAMES.map((name, code) => [name, code])) as Record<Reason, number>,
)
const EVENTS = Int32Array.from(REASON_NAMES, (name) => {
  const event: CounterName | undefined = REASONS[name]
  return event === undefined ? -1 : COUNTER[event]
})

/** Index of the counter that a reason adds to besides the verdict's; −1: none. */
export function eventCounterOf(why: number): number {
  return EVENTS[why]!
}

/** Name of a reason, for people; for packets of flows. */
export function reasonName(why: number): TraceReason {
  const name = REASON_NAMES[why]!
  return Object.hasOwn(TOLD_AS, name) ? TOLD_AS[name as keyof typeof TOLD_AS] : (name as TraceReason)
}

export class Packet extends IpView {
  readonly #addresses: Ipv6Addresses

  /** Lower 32 bits of the frame's source MAC; set by the engine before each packet. */
  sourceMac = 0
  /** Whether the frame came from WireGuard; set by the engine before each packet. */
  isDecrypted = false
  /** Bytes of outer header that were in front of the packet; 0 if it came bare. */
  stripped = 0

  /** Code of the rule that decided. */
  why = 0
  /** Member index of the verdicts `mac`, `ipip`, `nat` and `reply`, and of what is held or reset because of a member. */
  member = 0
  /** Counter index of the verdict `drop`. */
  dropReason = 0
  /** Sequence of the RST to the client, with the verdict `reset`. */
  resetSequence = 0
  /** Outer source of the header that was taken off. */
  sender = 0
  /** Own address of one end on the wire: the destination, which the fields show as its inner one; or the source of a reply. */
  own: OwnInnerAddress | undefined
  /** Whether the packet, with the verdict `local`, names a node address, where `routing.restores` is to be put back. */
  isRestored = false
  /** Whether the packet was the first fragment of its datagram: the fragments that wait for it can be decided then. */
  isFirstFragment = false
  /** Whether the packet, with the verdict `hold`, is worth keeping until its flow is found; and the keys of that flow. */
  isKept = false
  keptHash = 0
  keptClient = 0
  keptPorts = 0

  constructor(addresses: Ipv6Addresses) {
    super()
    this.#addresses = addresses
  }

  /** Reads the packet, with the numbers of IPv6 addresses; to no published address they stay 0, as does that of no client. */
  override parse(bytes: Uint8Array, offset: number, available: number): number {
    const reason = super.parse(bytes, offset, available)
    if (reason !== 0 || !this.isIpv6) return reason
    const addresses = this.#addresses
    const source = offset + IPV6_SOURCE
    const inner = addresses.innerAt(bytes, source)
    if (inner !== 0) {
      this.source = inner
      this.destination = ipv6Number(bytes, offset + IPV6_DESTINATION)
      return 0
    }
    this.destination = addresses.publishedAt(bytes, offset + IPV6_DESTINATION)
    if (this.destination === 0 || isNoIpv6Client(bytes, source)) return 0
    this.source = ipv6Number(bytes, source)
    addresses.meet(this.source, bytes, source)
    return 0
  }

  /** Whether the packet's source is an address that clients have. */
  get isOfClient(): boolean {
    return this.isIpv6 ? this.source !== 0 || this.destination === 0 : !isNoClient(this.source)
  }

  /** Whether a member has sent the packet from the inner address of this host's own one. */
  get isReply(): boolean {
    return this.own !== undefined && this.stripped > 0
  }

  /** Forgets how the last packet came and was decided. Call it before the next one is decided. */
  begin(): void {
    this.stripped = 0
    this.own = undefined
    this.isRestored = false
    this.isFirstFragment = false
    this.isKept = false
  }

  /** Client port in the upper half, published port in the lower: as in the flow table. */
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
