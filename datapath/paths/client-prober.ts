/**
 * Checks whether clients still have their connections to this host, without knowing the sequence numbers. It injects a
 * SYN with the client's address into the local stack. The kernel sends the client a challenge ACK (RFC 5961, 4.2). A
 * client that still has the connection ignores it. Otherwise the client replies with a valid RST, which closes the
 * server's socket.
 *
 *   SYN ──▶ local socket ── challenge ACK ──▶ client      connection exists: no reply
 *                        ◀────── RST ───────              connection is gone: the socket fails with ECONNRESET
 *
 * A connection that this host has redirected is checked in the other direction. An ACK probe (packet/reset.ts) makes the
 * client send an ACK. If the backend node has no socket for that ACK, its kernel resets the client.
 */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import type { ProbedConnection } from '../flows/flow.ts'
import { put16, put32 } from '../../system/ip/bytes.ts'
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'
import { IPV6_DESTINATION, IPV6_SOURCE } from '../packet/ip-view.ts'
import { PORT_PROBE_BYTES_MAX, writeIpv6PortProbe, writePortProbe } from '../packet/port-probe.ts'
import { IPV6_RESET_BYTES, RESET_BYTES, writeIpv6Reset, writeReset } from '../packet/reset.ts'
import * as libc from '../../system/linux/libc.ts'
import { openRawSocket } from '../linux/raw-sockets.ts'

const SOCKADDR_IN_BYTES = 16
const SOCKADDR_IN6_BYTES = 28
const SOCKADDR_IN6_ADDRESS = 8
/**
 * An IPv6 SYN is routed as if it were addressed to ::1. For a raw socket's packet, the kernel clones the route, and the
 * probed socket caches that clone. A clone of the VIP's route would block the deletion of the VIP's device
 * (../host/anycast-device.ts) until the socket closes.
 */
const IPV6_LOOPBACK = Uint8Array.of(0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1)

export class ClientProber {
  readonly #memory = new libc.NativeMemory(PORT_PROBE_BYTES_MAX + SOCKADDR_IN6_BYTES)
  readonly #fd = openRawSocket(libc.IPPROTO_RAW)
  /** IPv6 socket; -1 if the host has no IPv6. */
  readonly #ipv6Fd = openRawSocket(libc.IPPROTO_RAW, libc.AF_INET6)

  /** Probes a connection. @returns whether the kernel accepted the packet */
  ask(connection: ProbedConnection): boolean {
    const { client, published, ipv6, isRedirected = false } = connection
    if (ipv6 === undefined && isIpv6Number(client)) return false
    const { bytes, address } = this.#memory
    const length = isRedirected ? writeAckProbe(bytes, connection) : writeSyn(bytes, connection)
    const to = bytes.subarray(PORT_PROBE_BYTES_MAX)
    to.fill(0)
    if (ipv6 !== undefined) {
      put16(to, 0, libc.AF_INET6 << 8)
      to.set(isRedirected ? ipv6.client : IPV6_LOOPBACK, SOCKADDR_IN6_ADDRESS)
      return this.#send(this.#ipv6Fd, length, address, SOCKADDR_IN6_BYTES)
    }
    put16(to, 0, libc.AF_INET << 8)
    put32(to, 4, isRedirected ? client : published)
    return this.#send(this.#fd, length, address, SOCKADDR_IN_BYTES)
  }

  close(): void {
    for (const fd of [this.#fd, this.#ipv6Fd]) if (fd >= 0) libc.close(fd)
  }

  #send(fd: number, length: number, address: number, addressBytes: number): boolean {
    return libc.sendto(fd, address, length, libc.MSG_DONTWAIT, address + PORT_PROBE_BYTES_MAX, addressBytes) === length
  }
}

/** Writes a SYN from the client to the local socket. @returns its length */
function writeSyn(bytes: Uint8Array, { client, published, ports, ipv6 }: ProbedConnection): number {
  const [sourcePort, port] = [ports >>> 16, ports & 0xffff]
  return ipv6 === undefined
    ? writePortProbe(bytes, { protocol: PROTOCOL_TCP, source: client, sourcePort, destination: published, port })
    : writeIpv6PortProbe(bytes, { source: ipv6.client, sourcePort, destination: ipv6.published, port })
}

/** Writes an ACK probe to the client. @returns its length */
function writeAckProbe(bytes: Uint8Array, { client, published, ports, ipv6 }: ProbedConnection): number {
  if (ipv6 === undefined) {
    writeReset(bytes, 0, client, published, ports, 0, 'question')
    return RESET_BYTES
  }
  bytes.set(ipv6.published, IPV6_SOURCE)
  bytes.set(ipv6.client, IPV6_DESTINATION)
  writeIpv6Reset(bytes, 0, ports, 0, 'question')
  return IPV6_RESET_BYTES
}
