/** Builds the segments with which the main thread probes and resets connections (../paths/client-prober.ts). */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import type { ProbedConnection } from '../flows/flow.ts'
import { IPV6_DESTINATION, IPV6_SOURCE } from './ip-view.ts'
import { writeIpv6PortProbe, writePortProbe } from './port-probe.ts'
import { IPV6_RESET_BYTES, RESET_BYTES, writeIpv6Reset, writeReset } from './reset.ts'

/** A RST or an ACK probe to a client. See reset.ts. */
export interface ClientSegment {
  kind: 'reset' | 'question' | 'challenge'
  sequence: number
  ack: number
}

/** An arbitrary number below 2^31, by which the datapath recognizes the answer to a blind probe. */
const BLIND_NUMBER = 0x4450_5221
const HALF = 2 ** 31

/**
 * Returns an ACK probe for a connection whose sequence numbers are unknown. A firewall may pass old segments but none
 * from the future, as conntrack does. In one of four successive attempts, both numbers lie in the past.
 */
export function blindProbe(attempt: number): ClientSegment {
  const [sequence, ack] = [attempt & 1, (attempt >> 1) & 1].map((half) => BLIND_NUMBER + half * HALF)
  return { kind: 'question', sequence: sequence!, ack: ack! }
}

/** Whether a RST with this sequence number answers a blind probe, so that the client has no connection any more. */
export function answersBlindProbe(sequence: number): boolean {
  return sequence % HALF === BLIND_NUMBER
}

/** Writes a segment to the client, or without one a SYN from the client to the local socket. @returns its length */
export function writeClientProbe(bytes: Uint8Array, connection: ProbedConnection, segment?: ClientSegment): number {
  if (segment === undefined) return writeSyn(bytes, connection)
  const { client, vip, ports, ipv6 } = connection
  const { kind, sequence, ack } = segment
  if (ipv6 === undefined) {
    writeReset(bytes, 0, client, vip, ports, sequence, kind, ack)
    return RESET_BYTES
  }
  bytes.set(ipv6.vip, IPV6_SOURCE)
  bytes.set(ipv6.client, IPV6_DESTINATION)
  writeIpv6Reset(bytes, 0, ports, sequence, kind, ack)
  return IPV6_RESET_BYTES
}

function writeSyn(bytes: Uint8Array, { client, vip, ports, ipv6 }: ProbedConnection): number {
  const [sourcePort, port] = [ports >>> 16, ports & 0xffff]
  return ipv6 === undefined
    ? writePortProbe(bytes, { protocol: PROTOCOL_TCP, source: client, sourcePort, destination: vip, port })
    : writeIpv6PortProbe(bytes, { source: ipv6.client, sourcePort, destination: ipv6.vip, port })
}
