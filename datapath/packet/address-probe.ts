/**
 * Recognizes address probes (../paths/address-prober.ts) and their replies, like packet.h. Anybody can send such a
 * packet, so it must get no access that a client's SYN would not get.
 */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { type IpView, TCP_ACK, TCP_RST, TCP_SYN } from './ip-view.ts'
import {
  ADDRESS_PROBE_SEQUENCE,
  ARRIVAL_FIRST_PORT,
  ARRIVAL_PORTS,
  ARRIVAL_SEQUENCE,
  OWNER_PROBE_TTL_MIN,
} from './probes-layout.generated.ts'

export function isProbePort(port: number): boolean {
  return (port & -ARRIVAL_PORTS) === ARRIVAL_FIRST_PORT
}

/** True for a probe's SYN, and for the RST that aborts its handshake. */
export function isAddressProbe(packet: IpView): boolean {
  const step = packet.sequence - ADDRESS_PROBE_SEQUENCE
  if (step >>> 0 > 1 || packet.protocol !== PROTOCOL_TCP || !isProbePort(packet.sourcePort)) return false
  return packet.flags === (step === 0 ? TCP_SYN : TCP_RST) && packet.tcpPayloadBytes === 0 && !packet.moreFragments
}

/** Returns the sequence number of the SYN of an address probe or arrival probe. */
export function probeSequence(isArrival = false): number {
  return isArrival ? ARRIVAL_SEQUENCE : ADDRESS_PROBE_SEQUENCE
}

export const OWNER_PROBE_TTL = 255

/** True for an owner probe. Its TTL shows that it is not from the Internet. */
export function isOwnerProbe(packet: IpView): boolean {
  return packet.ttl >= OWNER_PROBE_TTL_MIN && isAddressProbe(packet) && packet.flags === TCP_SYN
}

/**
 * Returns the answer (../rules/owner-answer.ts) in the reply to an owner probe; undefined if a kernel has replied,
 * or the reply may have been forged on the Internet.
 */
export function ownerAnswerIn(packet: IpView): number | undefined {
  const isAnswer = addressProbeReply(packet) === 'closed' && packet.sequence !== 0 && packet.ttl >= OWNER_PROBE_TTL_MIN
  return isAnswer ? packet.sequence : undefined
}

/**
 * Returns the state of the probed port, or undefined if the packet is no reply to a probe.
 * @param isArrival whether the probe was an arrival probe
 */
export function addressProbeReply(packet: IpView, isArrival = false): 'open' | 'closed' | undefined {
  const { acknowledgement, protocol, destinationPort, flags } = packet
  if (acknowledgement !== probeSequence(isArrival) + 1 || protocol !== PROTOCOL_TCP || !isProbePort(destinationPort))
    return undefined
  if (flags === (TCP_SYN | TCP_ACK)) return 'open'
  return flags === (TCP_RST | TCP_ACK) ? 'closed' : undefined
}
