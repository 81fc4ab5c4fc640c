/**
 * Minimal datapath for a gossip-only member, so that its peers see a working path to it. The real path prober
 * (path-prober.ts) sends and answers probes on one node IP over raw sockets. All peers are behind a router, so every
 * path uses `ipip`.
 */
import { randomInt } from 'node:crypto'
import { sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import * as libc from '../../../system/linux/libc.ts'
import { RawSocket, routeAsFrom } from '../../../datapath/linux/raw-sockets.ts'
import { put16, put32 } from '../../../system/ip/bytes.ts'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { writeOuterHeader } from '../../../datapath/packet/ipip.ts'
import type { SipKey } from '../../../system/siphash.ts'
import { PathProber, type OutgoingProbe } from '../../../datapath/paths/path-prober.ts'
import { BY_IPIP, DIRECT, readPaths, sharedPaths, sharedPathsBuffer } from '../../../datapath/paths/path-states.ts'
import { UnansweredSyns } from '../../../datapath/rules/active-flows.ts'
import { MEMBERS_MAX, type SnapshotMember, OUTER_HEADER_BYTES } from '../../../datapath/snapshot.ts'
import type { Member } from '../../../gossip/types.ts'
import { PROTOCOL_IPIP, PROTOCOL_PROBE } from '../../../system/ip/protocols.ts'
import { member as memberAt } from '../../harness/core-harness.ts'

const PACKET_BYTES_MAX = 2_048
const SOCKADDR_IN_BYTES = 16

export class ProbeOnlyDatapath {
  readonly #address: number
  readonly #prober: PathProber
  readonly #paths = sharedPaths(sharedPathsBuffer())
  readonly #tunnelled = new RawSocket(PROTOCOL_IPIP, 'the tunnel socket', PACKET_BYTES_MAX)
  readonly #direct = new RawSocket(PROTOCOL_PROBE, 'the socket for path probe replies')
  readonly #memory = new libc.NativeMemory(PACKET_BYTES_MAX + SOCKADDR_IN_BYTES)
  readonly #view = new IpView()
  readonly #out: number
  /** Ids of members, by the index that each keeps. */
  readonly #indices = new Map<string, number>()
  #members: (SnapshotMember | undefined)[] = []
  #version = 0

  /** @param out raw IP socket by which all members of this process send */
  constructor(address: string, key: SipKey, out: number) {
    this.#address = parseIpv4(address)
    this.#out = out
    for (const { fd } of [this.#tunnelled, this.#direct]) routeAsFrom(fd, this.#address)
    const { values, flowsByMember } = sharedCounters(sharedCountersBuffer())
    this.#prober = new PathProber({
      keys: [key],
      routing: { ownAddress: this.#address },
      nonce: randomInt(2 ** 32),
      random: Math.random,
      values,
      shared: this.#paths,
      silent: new UnansweredSyns(),
      flowsByMember: [flowsByMember],
      tunnelMtu: new Int32Array(MEMBERS_MAX),
    })
  }

  /** Has these members from now on. */
  follow(members: readonly Member[], nowMs: number): void {
    this.#members = []
    let self = -1
    for (const member of members) {
      const index = this.#indices.getOrInsert(member.record.id, this.#indices.size)
      this.#members[index] = snapshotMember(member)
      if (member.self) self = index
    }
    const version = ++this.#version
    const empty = { addresses: [], services: [], tables: [], leaseUntilMs: Infinity }
    this.#prober.update({ version, self, members: Array.from(this.#members), ...empty }, nowMs)
  }

  /** Reads what has come and sends what is due. Call it many times a second. */
  tick(nowMs: number): void {
    for (const [socket, outerBytes] of [
      [this.#tunnelled, OUTER_HEADER_BYTES],
      [this.#direct, 0],
    ] as const) {
      for (let bytes = socket.next(); bytes > 0; bytes = socket.next()) {
        const packet = socket.memory.bytes
        if (this.#view.parse(packet, outerBytes, bytes - outerBytes) !== 0) continue
        const came = outerBytes === 0 ? DIRECT : BY_IPIP
        for (const answer of this.#prober.receive(packet, this.#view, came, nowMs)) this.#send(answer)
      }
    }
    for (const probe of this.#prober.due(nowMs)) this.#send(probe)
  }

  /** Number of members to which no way is open. */
  get closed(): number {
    const paths = readPaths(this.#paths)
    return this.#members.filter(
      (member, index) => member?.probe !== undefined && paths.member(index, member.generation)?.ipip.state !== 'up',
    ).length
  }

  #send({ member, way, packet }: OutgoingProbe): void {
    const to = this.#members[member]!.address
    const { bytes, address } = this.#memory
    const outerBytes = way === BY_IPIP ? OUTER_HEADER_BYTES : 0
    bytes.set(packet, outerBytes)
    if (way === BY_IPIP) writeOuterHeader(bytes, 0, packet.length, 0, true, 0, this.#address, to)
    bytes.fill(0, PACKET_BYTES_MAX)
    put16(bytes, PACKET_BYTES_MAX, libc.AF_INET << 8)
    put32(bytes, PACKET_BYTES_MAX + 4, to)
    const length = outerBytes + packet.length
    libc.sendto(this.#out, address, length, libc.MSG_DONTWAIT, address + PACKET_BYTES_MAX, SOCKADDR_IN_BYTES)
  }
}

/** Member as a snapshot has it. Probes go to an address of IPv4 that the member steers. */
function snapshotMember({ record, self }: Member): SnapshotMember {
  const steered = record.accepts.find((address) => !address.includes(':'))
  const probe = !self && steered !== undefined && { probe: { mac: false, ipip: true, address: parseIpv4(steered) } }
  const path = { mode: self ? 'self' : 'ipip', ifindex: 0, mac: new Uint8Array(6) } as const
  return memberAt(record.id, record.gossipAddress, { ...path, macs: [], ...probe })
}
