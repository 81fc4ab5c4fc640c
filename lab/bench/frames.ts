/**
 * Builds synthetic frames for high-rate senders: floods with spoofed source addresses, and short-lived clients. All
 * checksums are valid.
 */
import { execFileSync } from 'node:child_process'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import * as libc from '../../system/linux/libc.ts'
import { parseMac, put16, put32 } from '../../system/ip/bytes.ts'
import { addWords, fold, setIpv4Checksum } from '../../datapath/packet/checksum.ts'
import { SendBatch } from '../../datapath/tun/send-batch.ts'
import { fixTcpChecksum, icmpError, ipPacket, tcpPacket, udpPacket } from '../harness/packets.ts'

const ETHERNET_BYTES = 14
const IP_BYTES = 20
const SOCKADDR_LL_BYTES = 20
/** The smallest Ethernet frame, without its check sequence. */
export const FRAME_BYTES_MIN = 60

/** @param from as `to`, the address of an interface */
export function ethernetFrame(packet: Uint8Array, from: Uint8Array, to: Uint8Array): Uint8Array {
  const frame = new Uint8Array(Math.max(FRAME_BYTES_MIN, ETHERNET_BYTES + packet.length))
  frame.set(to, 0)
  frame.set(from, 6)
  frame.set([0x08, 0x00], 12)
  frame.set(packet, ETHERNET_BYTES)
  return frame
}

/** Looks up an interface in the network namespace of this thread. */
export function linkOf(device: string): { ifindex: number; address: string } {
  const listing = execFileSync('ip', ['-j', 'link', 'show', device], { encoding: 'utf8' })
  return (JSON.parse(listing) as { ifindex: number; address: string }[])[0]!
}

export const BATCH_FRAMES = 64

export interface SendCount {
  /** Frames that the kernel accepted. */
  sent: number
  /** Frames that the kernel rejected because the receiving side was full. */
  refused: number
  tookMs: number
}

/** Sends batches of frames through a packet socket with sendmmsg(2). */
export class FrameSender {
  readonly batch = new SendBatch(BATCH_FRAMES, SOCKADDR_LL_BYTES)
  /** MAC address of the interface. */
  readonly mac: Uint8Array
  readonly fd = libc.socket(libc.AF_PACKET, libc.SOCK_RAW | libc.SOCK_CLOEXEC, 0)

  constructor(device: string) {
    if (this.fd < 0) throw new Error(`packet socket: ${libc.describeErrno(libc.errno())}`)
    const { ifindex, address } = linkOf(device)
    const addresses = new DataView(this.batch.addresses.buffer, this.batch.addresses.byteOffset)
    this.mac = parseMac(address)
    for (let at = 0; at < BATCH_FRAMES * SOCKADDR_LL_BYTES; at += SOCKADDR_LL_BYTES) {
      addresses.setUint16(at, libc.AF_PACKET, true)
      addresses.setUint16(at + 2, 0x0800, false)
      addresses.setInt32(at + 4, ifindex, true)
    }
  }

  /** Sends full batches for some time, and blocks meanwhile. @param fill adds `BATCH_FRAMES` frames to the batch */
  repeat(forMs: number, fill: (offered: number) => void, framesPerSecond = Infinity): SendCount {
    const { batch } = this
    const sleeper = new Int32Array(new SharedArrayBuffer(4))
    const startedMs = performance.now()
    let offered = 0
    batch.queueFull = batch.failed = 0
    for (let tookMs = 0; tookMs < forMs; tookMs = performance.now() - startedMs) {
      if (offered / framesPerSecond > tookMs / 1_000) {
        Atomics.wait(sleeper, 0, 0, 1)
        continue
      }
      fill(offered)
      batch.flush(this.fd)
      offered += BATCH_FRAMES
    }
    const refused = batch.queueFull + batch.failed
    return { sent: offered - refused, refused, tookMs: performance.now() - startedMs }
  }
}

export const FLOOD_KINDS = ['syn', 'ack', 'udp', 'pairs'] as const
/** SYNs; ACKs of connections that nobody has; datagrams; SYN and ACK by turns, as if a handshake had been completed. */
export type FloodKind = (typeof FLOOD_KINDS)[number]

/** First of the 65,536 senders of floods. Their block is for benchmarks, never on the Internet (RFC 2544). */
const FLOOD_SOURCES = '198.18.0.0'

interface FloodTarget {
  kind: FloodKind
  address: string
  port: number
  /** Ethernet addresses, 6 bytes. */
  from: Uint8Array
  to: Uint8Array
}

/** Frame from which `writeSender` makes any other of the flood. Of `pairs`, `even` ones are SYNs. */
export function floodTemplate({ kind, address, port, from, to }: FloodTarget, even: boolean): Uint8Array {
  const ends = { source: FLOOD_SOURCES, destination: address, destinationPort: port, id: 0xffff }
  const isSyn = kind === 'syn' || (kind === 'pairs' && even)
  const packet =
    kind === 'udp'
      ? udpPacket({ ...ends, sourcePort: 0, payload: Uint8Array.from([255, 255, 255, 255, 0, 0, 0, 0]) })
      : tcpPacket({ ...ends, sourcePort: 0, flags: isSyn ? 'S' : 'A', sequence: 0xffff_ffff, acknowledgement: 1 })
  return ethernetFrame(packet, from, to)
}

/**
 * Gives the frame at `at` the sender with this number, 0 to 2^32 − 1; neighbours differ in address and port. Checksums stay
 * right because each field that changes is balanced by another of its sum: source address by IP id and by the upper half of
 * the sequence number, source port by the lower half (UDP: by two words of payload).
 */
export function writeSender(bytes: Uint8Array, at: number, kind: FloodKind, sender: number): void {
  const host = sender & 0xffff
  const port = ((sender >>> 16) ^ Math.imul(host, 0x9e37)) & 0xffff
  const ip = at + ETHERNET_BYTES
  const transport = ip + IP_BYTES
  put16(bytes, ip + 14, host)
  put16(bytes, ip + 4, 0xffff - host)
  put16(bytes, transport, port)
  const balance = transport + (kind === 'udp' ? 8 : 4)
  put16(bytes, balance, 0xffff - host)
  put16(bytes, balance + 2, 0xffff - port)
}

export const CHURN_KINDS = ['syn', 'handshake', 'fin', 'rst', 'flowMiss', 'head', 'tail', 'icmp'] as const
export type ChurnKind = (typeof CHURN_KINDS)[number]
/** Room for the longest frame of a turn. */
export const CHURN_SLOT_BYTES = 128

const ICMP_BYTES = 8
/** Distances from the present connection back to one that is closed, and to one that is reset. */
const FIN_AFTER = 50
const RST_AFTER = 100
/** Interval, in turns, at which tails come before their heads. */
const REVERSED_EVERY = 4

const PORTS = 60_000
const FIRST_PORT = 1_024
const CLIENTS = 64
const FIRST_CLIENT = parseIpv4('10.10.0.1')
/** First client whose connections nobody has seen begin, and the one that sends fragments and is never reset. */
const FIRST_OUTSIDER = parseIpv4('10.11.0.1')
const FRAGMENTING_CLIENT = '10.12.0.1'
const ROUTER = '10.9.0.254'
const FRAGMENT_BYTES = 24
const SEQUENCE = 0x1000

/** The kinds in the order in which a turn sends them. */
export function orderOfTurn(turn: number): readonly ChurnKind[] {
  if (turn % REVERSED_EVERY !== 0) return CHURN_KINDS
  return ['syn', 'handshake', 'fin', 'rst', 'flowMiss', 'tail', 'head', 'icmp']
}

/**
 * Frames that an engine sees beside the packets of flows that it knows. Each turn opens a connection and closes an older one,
 * so that entries are made and expire all the time.
 *
 *   turn n   syn n │ handshake n │ fin n − 50 │ rst n − 100 │ orphan │ head and tail of a datagram │ icmp about a flow
 */
export class Churn {
  readonly #templates: Readonly<Record<ChurnKind, Uint8Array>>

  /** Takes the Ethernet addresses of both interfaces, and the service that the frames ask for. */
  constructor(from: Uint8Array, to: Uint8Array, destination: string, port: number) {
    const frame = (packet: Uint8Array): Uint8Array => ethernetFrame(packet, from, to)
    const tcp = (flags: string) => frame(tcpPacket({ destination, destinationPort: port, flags, sequence: SEQUENCE }))
    const segment = tcpPacket({ destinationPort: port, sourcePort: FIRST_PORT, flags: 'A' }).subarray(IP_BYTES)
    const datagram = new Uint8Array(2 * FRAGMENT_BYTES)
    datagram.set(segment)
    const fragment = { source: FRAGMENTING_CLIENT, destination, dontFragment: false }
    const head = ipPacket({ ...fragment, moreFragments: true }, datagram.subarray(0, FRAGMENT_BYTES))
    const tail = ipPacket({ ...fragment, fragmentOffset: FRAGMENT_BYTES }, datagram.subarray(FRAGMENT_BYTES))
    // Packet that the server is said to have sent, from the VIP to the client.
    const sent = tcpPacket({ source: destination, sourcePort: port, flags: 'A' }).subarray(0, IP_BYTES + ICMP_BYTES)
    // Host unreachable (RFC 792) changes no state in a network stack.
    const icmp = frame(icmpError({ source: ROUTER, destination }, 3, 1, sent))
    const segments = { syn: tcp('S'), handshake: tcp('A'), fin: tcp('FA'), rst: tcp('R'), flowMiss: tcp('A') }
    this.#templates = { ...segments, head: frame(head), tail: frame(tail), icmp }
  }

  /**
   * Writes a frame of a turn; all checksums are right.
   * @returns its length
   */
  write(kind: ChurnKind, turn: number, slot: Uint8Array): number {
    const template = this.#templates[kind]
    slot.set(template)
    const packet = slot.subarray(ETHERNET_BYTES)
    if (kind === 'head' || kind === 'tail') {
      put16(packet, 4, turn & 0xffff)
      setIpv4Checksum(packet, 0, IP_BYTES)
    } else if (kind === 'icmp') quote(packet, turn)
    else {
      const back = kind === 'fin' ? FIN_AFTER : kind === 'rst' ? RST_AFTER : 0
      const connection = Math.max(0, turn - back)
      const first = kind === 'flowMiss' ? FIRST_OUTSIDER : FIRST_CLIENT
      put32(packet, 12, first + clientOf(connection))
      setIpv4Checksum(packet, 0, IP_BYTES)
      put16(packet, IP_BYTES, portOf(connection))
      // When all clients have used all their ports, they begin again with other sequence numbers.
      put16(packet, IP_BYTES + 4, Math.floor(connection / (CLIENTS * PORTS)) + 1)
      fixTcpChecksum(packet.subarray(0, IP_BYTES + 20))
    }
    return template.length
  }
}

/** Writes the client of that turn into the quoted header, and the ICMP checksum over all of it. */
function quote(packet: Uint8Array, turn: number): void {
  const inner = IP_BYTES + ICMP_BYTES
  put32(packet, inner + 16, FIRST_CLIENT + clientOf(turn))
  setIpv4Checksum(packet, inner, IP_BYTES)
  put16(packet, inner + IP_BYTES + 2, portOf(turn))
  put16(packet, IP_BYTES + 2, 0)
  const bytes = ICMP_BYTES + IP_BYTES + 8
  put16(packet, IP_BYTES + 2, ~fold(addWords(0, packet, IP_BYTES, bytes)) & 0xffff)
}

function clientOf(connection: number): number {
  return Math.floor(connection / PORTS) % CLIENTS
}

function portOf(connection: number): number {
  return FIRST_PORT + (connection % PORTS)
}
