/**
 * Checks whether clients still have their connections to this host, without knowing the sequence numbers. It injects a
 * SYN with the client's address into the local stack. The kernel sends the client a challenge ACK (RFC 5961, 4.2). A
 * client that still has the connection ignores it. Otherwise the client replies with a valid RST, which closes the
 * server's socket.
 *
 *   SYN ──▶ local socket ── challenge ACK ──▶ client      connection exists: no reply
 *                        ◀────── RST ───────              connection is gone: the socket fails with ECONNRESET
 */
import { put16, put32 } from '../packet/bytes.ts'
import { isIpv6Number } from '../packet/ipv6-number.ts'
import { PROTOCOL_TCP } from '../packet/ip-view.ts'
import { PORT_PROBE_BYTES_MAX, writeIpv6PortProbe, writePortProbe } from '../packet/port-probe.ts'
import * as libc from './libc.ts'

const SOCKADDR_IN_BYTES = 16
const SOCKADDR_IN6_BYTES = 28
const SOCKADDR_IN6_ADDRESS = 8
const RAW = libc.SOCK_RAW | libc.SOCK_NONBLOCK | libc.SOCK_CLOEXEC

export interface ProbedConnection {
  /** Addresses in the flow table's format. */
  client: number
  published: number
  /** Client port in the upper 16 bits, service port in the lower 16 bits. */
  ports: number
  /** Addresses of an IPv6 connection, 16 bytes each. */
  ipv6?: { client: Uint8Array; published: Uint8Array }
}

export class ClientProber {
  readonly #memory = new libc.NativeMemory(PORT_PROBE_BYTES_MAX + SOCKADDR_IN6_BYTES)
  readonly #fd = libc.socket(libc.AF_INET, RAW, libc.IPPROTO_RAW)
  /** IPv6 socket; -1 if the host has no IPv6. */
  readonly #ipv6Fd = libc.socket(libc.AF_INET6, RAW, libc.IPPROTO_RAW)

  /** Triggers a challenge ACK to the connection's client. @returns whether the kernel accepted the injected SYN */
  ask({ client, published, ports, ipv6 }: ProbedConnection): boolean {
    const { bytes, address } = this.#memory
    const [sourcePort, port] = [ports >>> 16, ports & 0xffff]
    const to = bytes.subarray(PORT_PROBE_BYTES_MAX)
    to.fill(0)
    if (ipv6 !== undefined) {
      const length = writeIpv6PortProbe(bytes, { source: ipv6.client, sourcePort, destination: ipv6.published, port })
      put16(to, 0, libc.AF_INET6 << 8)
      to.set(ipv6.published, SOCKADDR_IN6_ADDRESS)
      return this.#send(this.#ipv6Fd, length, address, SOCKADDR_IN6_BYTES)
    }
    if (isIpv6Number(client)) return false
    const length = writePortProbe(bytes, {
      protocol: PROTOCOL_TCP,
      source: client,
      sourcePort,
      destination: published,
      port,
    })
    put16(to, 0, libc.AF_INET << 8)
    put32(to, 4, published)
    return this.#send(this.#fd, length, address, SOCKADDR_IN_BYTES)
  }

  close(): void {
    for (const fd of [this.#fd, this.#ipv6Fd]) if (fd >= 0) libc.close(fd)
  }

  #send(fd: number, length: number, address: number, addressBytes: number): boolean {
    return libc.sendto(fd, address, length, libc.MSG_DONTWAIT, address + PORT_PROBE_BYTES_MAX, addressBytes) === length
  }
}
