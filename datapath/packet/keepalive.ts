/** Turns a server's TCP segment into a keepalive probe (RFC 9293, 3.8.4), which the client answers with an ACK. */
import { put16, put32 } from '../../system/ip/bytes.ts'
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { addWords, fold, pseudoHeaderSum, setIpv4Checksum } from './checksum.ts'
import { IPV6_HEADER_BYTES, type IpView, TCP_ACK } from './ip-view.ts'

/**
 * Removes the payload and all flags but ACK, and lowers the sequence number by 1. Updates `view.totalBytes`. The ACK
 * number, window and timestamps stay, because stateful firewalls and some clients check them.
 */
export function cutToKeepalive(bytes: Uint8Array, view: IpView): void {
  const { offset, headerBytes, tcpHeaderBytes } = view
  const tcpAt = offset + headerBytes
  put32(bytes, tcpAt + 4, (view.sequence - 1) >>> 0)
  bytes[tcpAt + 13] = TCP_ACK
  put16(bytes, tcpAt + 16, 0)
  const sum = addWords(pseudoHeaderSum(bytes, offset, PROTOCOL_TCP, tcpHeaderBytes), bytes, tcpAt, tcpHeaderBytes)
  put16(bytes, tcpAt + 16, ~fold(sum) & 0xffff)
  view.totalBytes = headerBytes + tcpHeaderBytes
  if (view.isIpv6) put16(bytes, offset + 4, view.totalBytes - IPV6_HEADER_BYTES)
  else {
    put16(bytes, offset + 2, view.totalBytes)
    setIpv4Checksum(bytes, offset, headerBytes)
  }
}
