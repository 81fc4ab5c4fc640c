/**
 * Checks whether clients still have their connections to this host, without knowing the sequence numbers. It injects a
 * SYN with the client's address into the local stack. The kernel sends the client a challenge ACK (RFC 5961, 4.2). A
 * client that still has the connection ignores it. Otherwise the client replies with a valid RST, which closes the
 * server's socket.
 *
 *   SYN ──▶ local socket ── challenge ACK ──▶ client      connection exists: no reply
 *                        ◀────── RST ───────              connection is gone: the socket fails with ECONNRESET
 *
 * A connection without a local socket is checked in the other direction. An ACK probe (packet/reset.ts) makes the
 * client send an ACK. If no node has a socket for that ACK, a kernel resets the client.
 */
import type { ProbedConnection } from '../flows/flow.ts'
import { put16, put32 } from '../../system/ip/bytes.ts'
import { isInvalidIpv6Client, isIpv6Number } from '../../system/ip/ipv6-number.ts'
import { type ClientSegment, writeClientProbe } from '../packet/client-probe.ts'
import { PORT_PROBE_BYTES_MAX } from '../packet/port-probe.ts'
import * as libc from '../../system/linux/libc.ts'
import { openRawSocket, routeAsFrom } from '../linux/raw-sockets.ts'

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
  readonly #localFd = openRawSocket(libc.IPPROTO_RAW)
  /** Socket for IPv4 clients, and the source address by which its packets are routed. */
  readonly #clientFd = openRawSocket(libc.IPPROTO_RAW)
  #source = 0
  /** IPv6 socket; -1 if the host has no IPv6. */
  readonly #ipv6Fd = openRawSocket(libc.IPPROTO_RAW, libc.AF_INET6)

  /** @param priority the socket priority by which the datapath on `lo` tells a probe from a local client */
  constructor(priority = 0) {
    for (const fd of [this.#localFd, this.#ipv6Fd]) libc.setIntOption(fd, libc.SOL_SOCKET, libc.SO_PRIORITY, priority)
  }

  /**
   * Sends a segment to the client, or without one a SYN to the local socket.
   * @returns whether the kernel accepted the packet
   */
  ask(connection: ProbedConnection, segment?: ClientSegment): boolean {
    const { client, ipv6 } = connection
    if (ipv6 === undefined ? isIpv6Number(client) : isInvalidIpv6Client(ipv6.client, 0)) return false
    const { bytes } = this.#memory
    const isSent = this.#send(connection, writeClientProbe(bytes, connection, segment), segment !== undefined)
    // An ACK probe creates a conntrack entry on this host, which would make the client's next SYN from that port
    // invalid. A RST over loopback removes the entry.
    if (segment?.kind === 'question') {
      const reset = { kind: 'reset', sequence: segment.ack, ack: 0 } as const
      this.#send(connection, writeClientProbe(bytes, reversed(connection), reset), false)
    }
    return isSent
  }

  close(): void {
    for (const fd of [this.#localFd, this.#clientFd, this.#ipv6Fd]) if (fd >= 0) libc.close(fd)
  }

  #send({ client, vip, ipv6 }: ProbedConnection, length: number, isToClient: boolean): boolean {
    const { bytes, address } = this.#memory
    const to = bytes.subarray(PORT_PROBE_BYTES_MAX).fill(0)
    const sendOn = (fd: number, addressBytes: number): boolean =>
      libc.sendto(fd, address, length, libc.MSG_DONTWAIT, address + PORT_PROBE_BYTES_MAX, addressBytes) === length
    if (ipv6 !== undefined) {
      put16(to, 0, libc.AF_INET6 << 8)
      to.set(isToClient ? ipv6.client : IPV6_LOOPBACK, SOCKADDR_IN6_ADDRESS)
      return sendOn(this.#ipv6Fd, SOCKADDR_IN6_BYTES)
    }
    put16(to, 0, libc.AF_INET << 8)
    put32(to, 4, isToClient ? client : vip)
    if (isToClient && this.#source !== vip) {
      routeAsFrom(this.#clientFd, vip)
      this.#source = vip
    }
    return sendOn(isToClient ? this.#clientFd : this.#localFd, SOCKADDR_IN_BYTES)
  }
}

function reversed({ client, vip, ports, ipv6 }: ProbedConnection): ProbedConnection {
  return {
    client: vip,
    vip: client,
    ports: ((ports << 16) | (ports >>> 16)) >>> 0,
    ...(ipv6 && { ipv6: { client: ipv6.vip, vip: ipv6.client } }),
  }
}
