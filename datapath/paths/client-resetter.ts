/**
 * Resets both ends of connections whose packets pass this host, which has neither their sockets nor their sequence
 * numbers. It needs no datapath and no live server:
 *
 *   SYN-ACK ──▶ client ── challenge ACK ──▶ captured here        (RFC 5961, 4.2)
 *   RST     ──▶ client                                           with the captured number
 *   ACK     ──▶ client ── RST ──▶ server                         on the path of the client's other packets
 *
 * The segments are sent as the server's, so conntrack undoes any NAT. It passes a SYN-ACK whatever its numbers are. The
 * client's packets are captured before and after NAT, because those from a tunnel are readable only afterwards. The
 * datapath does not undo its own NAT for a raw socket, so such a connection's segments have the addresses on the wire.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { put32, u32 } from '../../system/ip/bytes.ts'
import { ipv6Number } from '../../system/ip/ipv6-number.ts'
import * as libc from '../../system/linux/libc.ts'
import { attachFilter, wordFilter } from '../../system/linux/socket-filter.ts'
import type { TranslatedConnection } from '../../system/sockets/client-connections.ts'
import { openRawSocket } from '../linux/raw-sockets.ts'
import { isIpv6Packet } from '../packet/checksum.ts'
import { type ClientSegment, writeClientProbe } from '../packet/client-probe.ts'
import { IPV6_HEADER_BYTES, IPV6_SOURCE, TCP_ACK, TCP_RST } from '../packet/ip-view.ts'
import { ClientProber } from './client-prober.ts'

const ETH_P_ALL = 3
const SO_RCVBUFFORCE = 33
const IPV4_HEADER_BYTES = 20
const IPV4_SOURCE = 12
const PACKET_BYTES = 128
/** Size of `struct sockaddr_in6`. The kernel accepts it for the other families too. */
const ADDRESS_BYTES = 28

/** As many connections as `wordFilter` can match with their ports before and after NAT. */
const BURST = 50
/** How long each attempt waits for the answers to a burst. Containers answer at once, and VPN clients later. */
const WAITS_MS = [20, 500, 500]
/** A socket sends at most one challenge ACK in 500 ms. */
const PAUSE_MS = 550
const POLL_MS = 5
const PACKETS_PER_POLL = 1_024
const BUFFER_BYTES = 2 ** 20
/** Clients that have vanished must not delay a stop for longer. */
const TOTAL_MS_MAX = 10_000

const memory = new libc.NativeMemory(PACKET_BYTES + ADDRESS_BYTES)

interface Sockets {
  capture: number
  ipv4: number
  ipv6: number
  prober: ClientProber
}

/**
 * @param priority as for `ClientProber`
 * @returns the number of clients that have confirmed with a RST
 */
export async function resetClients(connections: readonly TranslatedConnection[], priority = 0): Promise<number> {
  if (connections.length === 0) return 0
  const sockets = openSockets(priority)
  const endMs = performance.now() + TOTAL_MS_MAX
  let left = connections
  for (const [attempt, waitMs] of WAITS_MS.entries()) {
    if (attempt > 0 && left.length > 0) await sleep(PAUSE_MS)
    const open: TranslatedConnection[] = []
    for (let from = 0; from < left.length; from += BURST) {
      const burst = left.slice(from, from + BURST)
      open.push(...(performance.now() < endMs ? await resetBurst(sockets, burst, waitMs) : burst))
    }
    left = open
  }
  for (const fd of [sockets.capture, sockets.ipv4, sockets.ipv6]) if (fd >= 0) libc.closeInPool(fd)
  sockets.prober.close()
  return connections.length - left.length
}

function openSockets(priority: number): Sockets {
  // With protocol 0, the socket receives nothing until it has a filter and is bound.
  const capture = libc.socket(libc.AF_PACKET, libc.SOCK_DGRAM | libc.SOCK_NONBLOCK | libc.SOCK_CLOEXEC, 0)
  libc.setIntOption(capture, libc.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
  capturePorts(capture, [])
  memory.bytes.fill(0).set([libc.AF_PACKET, 0, 0, ETH_P_ALL])
  libc.bind(capture, memory.address, ADDRESS_BYTES)
  const [ipv4, ipv6] = [openRawSocket(libc.IPPROTO_RAW), openRawSocket(libc.IPPROTO_RAW, libc.AF_INET6)]
  for (const fd of [ipv4, ipv6]) libc.setIntOption(fd, libc.SOL_SOCKET, libc.SO_PRIORITY, priority)
  return { capture, ipv4, ipv6, prober: new ClientProber(priority) }
}

function capturePorts(fd: number, connections: readonly TranslatedConnection[]): void {
  const words = connections.flatMap(({ ports, translated }) => [ports, translated.ports])
  attachFilter(fd, wordFilter(words, [IPV4_HEADER_BYTES, IPV6_HEADER_BYTES]))
}

/** @returns the connections whose clients have not confirmed */
async function resetBurst(
  sockets: Sockets,
  burst: TranslatedConnection[],
  waitMs: number,
): Promise<TranslatedConnection[]> {
  const { bytes, address } = memory
  const open = new Set(burst)
  const byEnds = new Map(
    burst.flatMap((one) => [one, one.translated].map(({ client, ports }) => [`${client} ${ports}`, one])),
  )
  capturePorts(sockets.capture, burst)
  for (const connection of burst) send(sockets, connection, { kind: 'challenge', sequence: 0, ack: 0 })
  for (let waitedMs = 0; open.size > 0 && waitedMs < waitMs; waitedMs += POLL_MS) {
    await sleep(POLL_MS)
    const latest = new Map<TranslatedConnection, { next: number; expected: number }>()
    for (let i = 0; i < PACKETS_PER_POLL && libc.read(sockets.capture, address, PACKET_BYTES) > 0; i++) {
      const [client, tcp] = isIpv6Packet(bytes, 0)
        ? [ipv6Number(bytes, IPV6_SOURCE), IPV6_HEADER_BYTES]
        : [u32(bytes, IPV4_SOURCE), IPV4_HEADER_BYTES]
      const [connection, flags] = [byEnds.get(`${client} ${u32(bytes, tcp)}`), bytes[tcp + 13]!]
      if (connection === undefined || !open.has(connection)) continue
      if (flags & TCP_RST) open.delete(connection)
      else if (flags & TCP_ACK) latest.set(connection, { next: u32(bytes, tcp + 4), expected: u32(bytes, tcp + 8) })
    }
    for (const [connection, { next, expected }] of latest) {
      send(sockets, connection, { kind: 'reset', sequence: expected, ack: 0 })
      send(sockets, connection, { kind: 'question', sequence: expected, ack: next })
    }
  }
  return [...open]
}

function send(sockets: Sockets, { translated, onWire }: TranslatedConnection, segment: ClientSegment): void {
  if (onWire) return void sockets.prober.ask(onWire, segment)
  const { bytes, address } = memory
  const length = writeClientProbe(bytes, translated, segment)
  const to = bytes.subarray(PACKET_BYTES).fill(0)
  const { ipv6 } = translated
  to[0] = ipv6 ? libc.AF_INET6 : libc.AF_INET
  if (ipv6) to.set(ipv6.client, 8)
  else put32(to, 4, translated.client)
  libc.sendto(ipv6 ? sockets.ipv6 : sockets.ipv4, address, length, 0, address + PACKET_BYTES, ADDRESS_BYTES)
}
