/**
 * Forwarding loop protection. A packet from a peer is never forwarded again, but that requires the receiver to
 * recognize the sender as a peer. Three nodes that each know only the next one would forward a packet in a loop.
 * (Tunnels cannot loop, because tunneled packets from unknown senders are dropped.) Two mechanisms break such loops:
 *
 *   client ──▶ a ──mac──▶ b ──mac──▶ c ──mac──▶ a: same packet from another MAC shortly afterward: dropped
 *      TTL 64      4          3          2         if a flood has evicted it from a's cache: ──▶ b, TTL 1: dropped
 *
 * - A cache of recently forwarded packets, keyed by addresses, ports, sequence numbers and IP ID. A sender does not
 *   repeat these through two routers within a short time, and unlike lengths they survive GRO. A flood can overwrite
 *   the cache, so it is only best effort.
 * - The TTL, which gives a hard guarantee. Forwarding decrements it (RFC 1812, 5.3.1) and caps it at `FORWARDS_MAX`,
 *   since the backend node is one hop away. A packet is therefore MAC-forwarded at most `FORWARDS_MAX` times.
 */
import { PROTOCOL_PROBE, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { u16 } from '../../system/ip/bytes.ts'
import { isAddressProbe } from '../packet/address-probe.ts'
import { setTtl } from '../packet/checksum.ts'
import type { IpView } from '../packet/ip-view.ts'

/**
 * Loop detection window. It is longer than a loop through a few nodes, but not longer than the minimum TCP
 * retransmission timeout (RFC 6298; 200 ms in Linux).
 */
const LAP_MS = 200
/**
 * Maximum TTL of a MAC-forwarded packet. The backend node is one hop away. The extra hops allow for short periods in
 * which nodes disagree about the cluster state.
 */
export const FORWARDS_MAX = 4
/** Cache size, a power of two. It is small so that it stays in the L1 CPU cache. Collisions overwrite older packets. */
const SLOTS = 1_024
/** Words per slot. Four slots fit in one cache line. */
const WORDS = 4
const FLOW = 0
const PART = 1
const SENDER = 2
const FORWARDED_MS = 3

export class LoopGuard {
  readonly #slots = new Int32Array(SLOTS * WORDS)

  /**
   * Records a packet that is about to be MAC-forwarded, and checks for a loop.
   * @param sender lower 32 bits of the frame's source MAC
   * @returns true if this node has just forwarded the same packet from a different source MAC
   */
  returned(bytes: Uint8Array, view: IpView, sender: number, nowMs: number): boolean {
    let flow = Math.imul(view.source ^ (view.protocol << 24), 0x9e37_79b1)
    flow = Math.imul(flow ^ view.destination, 0x85eb_ca6b)
    flow = Math.imul(flow ^ ((view.sourcePort << 16) | view.destinationPort), 0xc2b2_ae35)
    flow = Math.imul(flow ^ view.acknowledgement ^ (flow >>> 15), 0x27d4_eb2f)
    let part = view.sequence ^ (view.id << 16) ^ view.fragmentOffset
    // UDP has no sequence numbers and often no IP ID, so use length and checksum to distinguish datagrams.
    if (view.protocol === PROTOCOL_UDP && view.udpBytes > 0) {
      part ^= (view.udpBytes << 16) ^ u16(bytes, view.offset + view.headerBytes + 6)
    }
    const slots = this.#slots
    const slot = ((Math.imul(flow ^ part, 0x9e37_79b1) >>> 16) & (SLOTS - 1)) * WORDS
    const forwardedMs = nowMs | 0
    if (slots[slot + FLOW] === flow && slots[slot + PART] === part) {
      const lapMs = (forwardedMs - slots[slot + FORWARDED_MS]!) | 0
      if (slots[slot + SENDER] !== (sender | 0) && lapMs >= 0 && lapMs < LAP_MS) return true
    }
    slots[slot + FLOW] = flow
    slots[slot + PART] = part
    slots[slot + SENDER] = sender
    slots[slot + FORWARDED_MS] = forwardedMs
    return false
  }
}

/**
 * True if a frame with a peer's MAC is a client's, which runs on the peer's host or has that host as its gateway. The
 * datapaths of all versions send only probes, and packets with a capped TTL.
 */
export function isBehindPeer(view: IpView): boolean {
  return view.ttl > FORWARDS_MAX && view.protocol !== PROTOCOL_PROBE && !isAddressProbe(view)
}

/** Decrements the TTL and caps it at `FORWARDS_MAX` before MAC forwarding. The TTL must be greater than 1. */
export function consumeHop(bytes: Uint8Array, { offset, ttl }: IpView): void {
  setTtl(bytes, offset, Math.min(ttl - 1, FORWARDS_MAX))
}
