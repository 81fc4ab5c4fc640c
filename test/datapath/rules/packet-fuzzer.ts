/**
 * Packet fuzzer. Generates valid packets of every kind, mutates their fields with or without fixing the checksums, and
 * sends them through a core with changing snapshots in virtual time. `step` checks the invariants after each packet and
 * throws an error with the seed, the packet number and the bytes. Runs are deterministic for a given seed.
 */
import * as core from '../../../datapath/rules/core.ts'
import { COUNTER, DROP_REASONS, DROP, sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import { put16 } from '../../../system/ip/bytes.ts'
import { decrementTtl, setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import { cutToKeepalive } from '../../../datapath/packet/keepalive.ts'
import { replaceAddress, replaceDestination, replaceQuoted } from '../../../datapath/packet/nat.ts'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { sipKey } from '../../../system/siphash.ts'
import type { Snapshot, SnapshotMember } from '../../../datapath/snapshot.ts'
import { mulberry32 } from '../../../lab/load/load.ts'
import { member, P1, P2 } from '../../../lab/harness/core-harness.ts'
import {
  fixTcpChecksum,
  icmpError,
  ipipPacket,
  ipPacket,
  pattern,
  tcpPacket,
  udpPacket,
} from '../../../lab/harness/packets.ts'
import { slowParse, slowSum, slowTransportValid, type SlowPacket } from '../packet/slow-parser.ts'
import { FORWARDS_MAX, consumeHop } from '../../../datapath/rules/loop-guard.ts'
import * as flow from '../../../datapath/rules/flow-table.ts'
import * as segment from '../../../datapath/packet/segment.ts'
import { PROBE_SEGMENTS } from './probe-segments.ts'

const SELF_ADDRESS = '10.1.0.1'
/** Inner addresses of this host, and of member 2. */
const INNER = ['250.1.0.1', '250.1.0.3'] as const
/** Number of guard bytes before and behind each packet in its buffer, which show whether anything writes there. */
const GUARD_BYTES = 64
const GUARD = 0xa5
const PAYLOAD = pattern(21_000)
const EVERY_RECOUNT = 5_000
const VERDICTS = [
  [core.VERDICT_LOCAL, COUNTER.packetsLocal],
  [core.VERDICT_MAC, COUNTER.packetsMac],
  [core.VERDICT_IPIP, COUNTER.packetsIpip],
  [core.VERDICT_HOLD, COUNTER.packetsHeld],
  [core.VERDICT_PROBE, COUNTER.probesReceived],
  [core.VERDICT_NAT, COUNTER.packetsNat],
  [core.VERDICT_RESET, DROP['destination-dead']],
  [core.VERDICT_REPLY, COUNTER.packetsNat],
] as const
/** Counters of verdicts and drop reasons: each decision adds 1 to one of them. */
const COUNTED = [...new Set([...VERDICTS.map(([, index]) => index), ...DROP_REASONS.map((name) => DROP[name])])]
const ACTIVE: ReadonlySet<number> = new Set([flow.OPENED, flow.ESTABLISHED, flow.UDP_YOUNG, flow.UDP_CONFIRMED])
const VIEW_FIELDS = [
  'headerBytes',
  'totalBytes',
  'tos',
  'id',
  'dontFragment',
  'moreFragments',
  'fragmentOffset',
  'ttl',
  'protocol',
  'source',
  'destination',
  'sourcePort',
  'destinationPort',
  'flags',
  'tcpHeaderBytes',
  'udpBytes',
] as const

export class PacketFuzzer {
  readonly seed: number
  packets = 0
  /** Number of packets that met each verdict, and each drop reason: a fuzzer that reaches little proves little. */
  readonly reached = new Map<string, number>()
  readonly #counts = new Map<number, number>()
  readonly #random: () => number
  readonly #entries: number
  readonly #shared = sharedCounters(sharedCountersBuffer())
  readonly #core: core.ForwardingCore
  readonly #view = new IpView()
  #snapshot: Snapshot
  #nowMs = 1_000
  #packet: Uint8Array = new Uint8Array(0)

  constructor(seed: number) {
    this.seed = seed
    this.#random = mulberry32(seed)
    this.#entries = this.#one([16, 64, 1_024])
    this.#core = new core.ForwardingCore({
      flowTableEntries: this.#entries,
      key: sipKey(new Uint8Array(16).fill(seed)),
      ownAddresses: [parseIpv4(SELF_ADDRESS)],
      shared: this.#shared,
    })
    this.#snapshot = this.#newSnapshot(1)
    this.#core.publish(this.#snapshot, this.#nowMs)
  }

  /** @throws Error when anything that must hold does not */
  run(count: number): void {
    for (let i = 0; i < count; i++) {
      this.packets++
      try {
        this.#step()
        if (this.packets % EVERY_RECOUNT === 0) this.#recount()
      } catch (error) {
        const hex = Buffer.from(this.#packet).toString('hex')
        const what = error instanceof Error ? error.message : String(error)
        throw new Error(`seed ${this.seed}, packet ${this.packets}: ${what}: ${hex}`, { cause: error })
      }
    }
  }

  #below(n: number): number {
    return Math.floor(this.#random() * n)
  }

  #chance(p: number): boolean {
    return this.#random() < p
  }

  #one<T>(items: readonly T[]): T {
    return items[this.#below(items.length)]!
  }

  #newSnapshot(version: number): Snapshot {
    const slots = (): Uint16Array =>
      Uint16Array.from({ length: this.#chance(0.1) ? 0 : 1 + this.#below(5) }, () => this.#one([0, 1, 1, 2, 2, 3]))
    const table = (): Snapshot['tables'][number] => ({
      localLimit: this.#one([0, 0, 0, 2, Infinity]),
      ring: slots(),
      stateless: this.#chance(0.3),
      hashTable: slots(),
      ...(this.#chance(0.15) && { isRemote: true }),
    })
    const byNat = this.#chance(0.25)
    const peer = (index: number, mode: 'mac' | 'ipip'): Snapshot['members'][number] =>
      this.#chance(0.1)
        ? undefined
        : member(`m${index}`, `10.1.0.${index + 1}`, {
            mode: byNat ? 'nat' : mode,
            generation: 1 + this.#below(2),
            eligible: this.#chance(0.8),
            existing: this.#one(['forward', 'forward', 'hold', 'reset']),
            mtu: this.#one([576, 1_400, 1_500]),
            ...(this.#chance(0.3) && { encrypted: true }),
          })
    const flowMisses = this.#one([{ do: 'local' }, { do: 'hold' }, { do: 'ask' }] as const)
    const own = { address: parseIpv4(SELF_ADDRESS) }
    const inner: Snapshot['addresses'] = [
      { address: parseIpv4(INNER[0]), role: 'other', isRouted: true, flowMisses, own },
      { address: parseIpv4(INNER[1]), role: 'other', flowMisses, entryNode: 2 },
    ]
    return {
      version,
      self: 0,
      members: [member('a', SELF_ADDRESS, { mode: 'self' }), peer(1, 'mac'), peer(2, 'ipip'), peer(3, 'mac')],
      ...(byNat && { restores: parseIpv4(P1) }),
      addresses: [
        ...(byNat ? [P1] : [P1, P2]).map((address) => ({
          address: parseIpv4(address),
          role: 'announcer' as const,
          flowMisses,
        })),
        ...(!byNat && this.#chance(0.7) ? inner : []),
      ],
      services: [
        { protocol: 6, port: 80, table: 0, ...(this.#chance(0.2) && { access: 0 }) },
        { protocol: 17, port: 53, table: this.#below(2), ...(this.#chance(0.2) && { access: 0 }) },
      ],
      access: [{ allow: ['10.9.0.0/24'], deny: ['10.9.0.4/31'] }],
      ...(this.#chance(0.2) && { bans: ['10.9.1.0/30'] }),
      tables: [table(), table()],
      leaseUntilMs: Infinity,
    }
  }

  #fields() {
    return {
      source: this.#chance(0.9)
        ? `10.9.${this.#below(2)}.${this.#below(9)}`
        : this.#one(['10.1.0.2', '127.0.0.1', '224.0.0.1', P1]),
      destination: this.#chance(0.9)
        ? this.#one([P1, P1, this.#snapshot.restores === undefined ? P2 : SELF_ADDRESS, SELF_ADDRESS])
        : this.#one([SELF_ADDRESS, '10.1.0.2', '255.255.255.255', ...INNER]),
      sourcePort: this.#one([1, 2, 3, this.#below(65_536)]),
      id: this.#one([0, 1, this.#below(65_536)]),
      ttl: this.#one([64, 64, 64, 255, 5, 4, 2, 1, 0]),
      tos: this.#below(256),
      dontFragment: this.#chance(0.5),
      ...(this.#chance(0.15) ? { options: new Uint8Array(this.#below(11) * 4).fill(1) } : {}),
    }
  }

  #payload(bytes: number): Uint8Array {
    return PAYLOAD.subarray(0, bytes)
  }

  /** Makes a right packet of some kind. */
  #valid(): Uint8Array {
    const fields = this.#fields()
    const payload = this.#payload(
      this.#one([0, 1, 9, this.#below(80), this.#chance(0.01) ? 1_000 + this.#below(20_000) : 40]),
    )
    const fragment = { dontFragment: false, moreFragments: this.#chance(0.7) }
    switch (this.#below(11)) {
      case 10:
        return this.#reply(payload)
      case 0:
        return udpPacket({ ...fields, destinationPort: this.#one([53, 53, 80]), payload })
      case 1:
        return udpPacket({ ...fields, ...fragment, payload })
      case 2: {
        const fragmentOffset = this.#one([8, 16, 24, 48, 8 * this.#below(8_192)])
        return ipPacket({ ...fields, ...fragment, protocol: this.#one([6, 17, 17, 1]), fragmentOffset }, payload)
      }
      case 3: {
        const ends = { source: fields.destination, destination: fields.source, destinationPort: fields.sourcePort }
        const quote = this.#chance(0.5)
          ? tcpPacket({ ...ends, sourcePort: 80 })
          : udpPacket({ ...ends, sourcePort: 53 })
        return icmpError(fields, this.#one([3, 4, 11, 12, 8]), this.#below(16), quote.subarray(0, 20 + this.#below(30)))
      }
      case 4:
        return ipPacket({ ...fields, protocol: this.#one([0, 2, 4, 47, 253, 255]) }, payload)
      case 5:
        return ipipPacket(
          { source: this.#one(['10.1.0.2', '10.1.0.3', '10.9.0.9']), tos: this.#below(256), ttl: 1 },
          this.#chance(0.1) ? ipipPacket({}, this.#tcp()) : this.#chance(0.7) ? this.#tcp() : udpPacket(fields),
        )
      default:
        return this.#tcp()
    }
  }

  /** Packet that a server sends from an inner address, as it leaves its host, or comes home in a tunnel. */
  #reply(payload: Uint8Array): Uint8Array {
    const [client, port, inner] = [`10.9.${this.#below(2)}.${this.#below(9)}`, this.#one([1, 2, 3]), this.#one(INNER)]
    const fields = { ...this.#fields(), source: inner, destination: client }
    const request = { source: client, destination: inner, sourcePort: port }
    const fragment = { dontFragment: false, moreFragments: this.#chance(0.7), id: this.#below(3) }
    const packet = this.#one([
      () =>
        tcpPacket({ ...fields, sourcePort: 80, destinationPort: port, flags: this.#one(['SA', 'A', 'R']), payload }),
      () => udpPacket({ ...fields, sourcePort: 53, destinationPort: port, payload }),
      () => udpPacket({ ...fields, ...fragment, sourcePort: 53, destinationPort: port, payload }),
      () => ipPacket({ ...fields, ...fragment, protocol: 17, fragmentOffset: 8 * this.#below(99) }, payload),
      () => icmpError(fields, 3, 3, this.#one([tcpPacket, udpPacket])(request).subarray(0, 28 + this.#below(12))),
    ])()
    return this.#chance(0.3) ? packet : ipipPacket({ source: this.#one(['10.1.0.2', '10.1.0.3', '10.9.0.9']) }, packet)
  }

  #tcp(): Uint8Array {
    const flags = this.#one(['S', 'S', 'A', 'A', 'PA', 'FA', 'R', 'RA', 'SA', 'SEC', 'AU'])
    const sequence = this.#one([1_000, 1_001, 1_011, 90_000, 0xffff_ffff, this.#below(2 ** 32)])
    const tcpOptions = new Uint8Array(this.#chance(0.3) ? this.#below(11) * 4 : 0).fill(1)
    const payload = this.#payload(
      this.#one([0, 0, 10, this.#below(100), this.#chance(0.02) ? 1_000 + this.#below(20_000) : 0]),
    )
    const destinationPort = this.#one([80, 80, 80, 443])
    const probe = this.#chance(0.05) && this.#one(PROBE_SEGMENTS)
    return tcpPacket({ ...this.#fields(), flags, sequence, tcpOptions, payload, destinationPort, ...probe })
  }

  /** Packet with changed fields, lengths and single bits; the checksums follow, or not. */
  #mutated(packet: Uint8Array): Uint8Array {
    let out = packet
    for (let changes = 1 + this.#below(3); changes > 0; changes--) {
      const at = this.#below(Math.min(out.length, 60))
      switch (this.#below(5)) {
        case 0:
          out[at] = this.#below(256)
          break
        case 1:
          out[at] = out[at]! ^ (1 << this.#below(8))
          break
        case 2:
          put16(out, Math.min(at, out.length - 2), this.#one([0, 1, 19, 20, 65_535, out.length, out.length + 1]))
          break
        case 3:
          out = out.slice(0, Math.max(2, this.#below(out.length + 1)))
          break
        default:
          out[this.#one([0, 2, 3, 6, 7, 9]) % out.length] = this.#below(256)
      }
    }
    if (out.length >= 20 && this.#chance(0.8)) {
      const headerBytes = Math.min(out.length, Math.max(20, (out[0]! & 15) * 4))
      if (this.#chance(0.5)) put16(out, 2, out.length)
      if (out[9] === 6 && out.length >= headerBytes + 20 && this.#chance(0.7)) fixTcpChecksum(out)
      setIpv4Checksum(out, 0, headerBytes)
    }
    return out
  }

  #step(): void {
    this.#nowMs += this.#one([0, 0, 0, 0.1, 1, 20])
    if (this.#chance(0.001)) this.#nowMs += this.#one([1_000, 2_000, 10_000, 70_000, 1e7])
    if (this.#chance(0.002)) {
      this.#snapshot = this.#newSnapshot(this.#snapshot.version + 1)
      this.#core.publish(this.#snapshot, this.#nowMs)
    }
    if (this.#chance(0.01)) this.#core.tick(this.#nowMs)
    if (this.#chance(0.001)) this.#core.leaseFresh = this.#chance(0.8)
    if (this.#chance(0.02)) this.#core.shedding.adapt(1, this.#chance(0.05) ? 1 : 0)
    this.#core.packet.sourceMac = this.#one([1, 1, 1, 2])
    this.#core.packet.isDecrypted = this.#chance(0.5)
    const packet = this.#chance(0.5) ? this.#valid() : this.#mutated(this.#valid())
    this.#packet = packet
    this.#decide(packet, this.#chance(0.1), this.#chance(0.3))
  }

  #decide(packet: Uint8Array, fromMember: boolean, checksumKnown: boolean): void {
    const { values } = this.#shared
    const buffer = new Uint8Array(packet.length + 2 * GUARD_BYTES).fill(GUARD)
    buffer.set(packet, GUARD_BYTES)
    const before = buffer.slice()
    this.#parseBoth(packet, buffer)
    const all = total(values)
    const verdict = this.#core.decide(buffer, GUARD_BYTES, packet.length, fromMember, checksumKnown, this.#nowMs)
    const counted = total(values) - all
    must(counted === (verdict === core.VERDICT_WAIT ? 0 : 1), `${counted} verdicts were counted`)
    this.#note(verdict)
    const isRefused = verdict === core.VERDICT_RESET && this.#core.packet.isRefused
    const usual =
      verdict === core.VERDICT_DROP || isRefused
        ? this.#core.packet.dropReason
        : VERDICTS.find(([code]) => code === verdict)?.[1]
    const index = this.#core.packet.isAddressProbe ? COUNTER.probesReceived : usual
    if (index !== undefined) {
      const count = (this.#counts.get(index) ?? 0) + 1
      this.#counts.set(index, count)
      must(values[index] === count, 'another verdict was counted')
    }
    must(this.#core.flows.entries <= this.#entries, 'more entries than the table holds')
    const { packet: view } = this.#core
    const { stripped } = view
    // The only change is the inner header's ECN (RFC 6040).
    for (let at = 0; at < buffer.length; at++) {
      if (buffer[at] === before[at]) continue
      must(stripped > 0 && [1, 10, 11].includes(at - view.offset), `a byte was written at ${at}`)
    }
    if (verdict === core.VERDICT_DROP) return
    must(view.offset === GUARD_BYTES + stripped, 'the view starts elsewhere')
    must(view.offset + view.totalBytes <= GUARD_BYTES + packet.length, 'the view ends behind the packet')
    if (verdict === core.VERDICT_REPLY) {
      this.#sendReply(buffer)
      return
    }
    if (verdict !== core.VERDICT_MAC && verdict !== core.VERDICT_IPIP && verdict !== core.VERDICT_NAT) return
    // A peer tunnels what it redirects in node-IP mode, so a plain packet from it to the node IP is a client's.
    const isOfClient = !fromMember || view.own !== undefined || view.ttl > FORWARDS_MAX
    must(isOfClient && stripped === 0, 'a redirected packet was redirected again')
    const destination = this.#snapshot.members[this.#core.packet.member]
    must(destination !== undefined && this.#core.packet.member !== 0, 'a destination that is none')
    const isInner = INNER.map(parseIpv4).some((inner) => inner === view.destination || inner === view.source)
    must((isInner ? 'ipip' : destination.mode) === core.verdictName(verdict), 'the wrong way')
    this.#forward(buffer, verdict, destination)
  }

  #note(verdict: number): void {
    const name = verdict === core.VERDICT_DROP ? reasonName(this.#core.packet.dropReason) : String(verdict)
    this.reached.set(name, (this.reached.get(name) ?? 0) + 1)
  }

  /** Checks that the fast parser and the slow one say the same. */
  #parseBoth(packet: Uint8Array, buffer: Uint8Array): void {
    const reason = this.#view.parse(buffer, GUARD_BYTES, packet.length)
    const slow = slowParse(packet)
    if (typeof slow === 'number') {
      must(reason === slow, `dropped for ${reasonName(reason)}, should be ${reasonName(slow)}`)
      return
    }
    must(reason === 0, `dropped for ${reasonName(reason)}, should pass`)
    for (const field of VIEW_FIELDS) must(this.#view[field] === slow[field], `${field} is ${this.#view[field]}`)
    if (slow.tcpHeaderBytes > 0) {
      must(this.#view.sequence === slow.sequence, 'sequence')
      must(this.#view.acknowledgement === slow.acknowledgement, 'acknowledgement')
    }
  }

  /**
   * Sends a reply as the packet loop would: the client gets it from the address that it knows, as right, or as wrong, as it came.
   */
  #sendReply(buffer: Uint8Array): void {
    const { packet: view } = this.#core
    if (view.isCutToProbe) cutToKeepalive(buffer, view)
    const packet = buffer.subarray(view.offset, view.offset + view.totalBytes)
    const isWhole = !view.moreFragments && view.fragmentOffset === 0
    const rightBefore = slowTransportValid(packet)
    const { own } = view.own!
    replaceAddress(buffer, view, 'source', own, false)
    if (view.protocol === 1) replaceQuoted(buffer, view, 'destination', own)
    must(this.#leaves(packet).source === parseIpv4(SELF_ADDRESS), 'a reply from another address')
    must(!isWhole || slowTransportValid(packet) === rightBefore, 'the checksum does not follow the own address')
  }

  /** Forwards a packet as the packet loop would: whatever leaves is valid, whole or in pieces. */
  #forward(buffer: Uint8Array, verdict: number, destination: SnapshotMember): void {
    const { packet: view } = this.#core
    const mtu = destination.mtu - 20
    const whole = buffer.slice(view.offset, view.offset + view.totalBytes)
    const rightBefore = slowTransportValid(whole)
    if (verdict === core.VERDICT_MAC) {
      consumeHop(buffer, view)
      const left = this.#leaves(buffer.subarray(view.offset, view.offset + view.totalBytes))
      must(left.ttl >= 1 && left.ttl <= FORWARDS_MAX, `TTL ${left.ttl}`)
      return
    }
    decrementTtl(buffer, view.offset)
    if (view.own !== undefined) {
      replaceAddress(buffer, view, 'destination', view.own, false)
      if (view.protocol === 1) replaceQuoted(buffer, view, 'source', view.own)
      const left = buffer.subarray(view.offset, view.offset + view.totalBytes)
      const isWhole = !view.moreFragments && view.fragmentOffset === 0
      must(!isWhole || slowTransportValid(left) === rightBefore, 'the checksum does not follow the inner address')
    }
    if (verdict === core.VERDICT_NAT) {
      replaceDestination(buffer, view, destination.address, false)
      const left = buffer.subarray(view.offset, view.offset + view.totalBytes)
      // Only the receiver can tell of a fragment whether it is right; any other packet leaves as right, or as wrong, as it came.
      if (!view.moreFragments && view.fragmentOffset === 0) {
        must(slowTransportValid(left) === rightBefore, 'the transport checksum does not follow the address')
      }
      this.#leaves(left)
      return
    }
    if (view.totalBytes <= mtu) {
      this.#leaves(buffer.subarray(view.offset, view.offset + view.totalBytes))
    } else if (view.dontFragment && !(view.tcpHeaderBytes > 0 && rightBefore)) {
      const out = new Uint8Array(640)
      const length = segment.writeFragmentationNeeded(buffer, view, mtu, parseIpv4(SELF_ADDRESS), out, 0)
      const error = out.subarray(0, length)
      must(this.#leaves(error).destination === view.source && slowTransportValid(error), 'the ICMP error is wrong')
    } else if (view.tcpHeaderBytes > 0 && !view.moreFragments && rightBefore) {
      this.#segments(buffer, mtu)
    } else {
      this.#fragments(buffer, mtu)
    }
  }

  #segments(buffer: Uint8Array, mtu: number): void {
    const { packet: view } = this.#core
    const headerBytes = view.headerBytes + view.tcpHeaderBytes
    const size = mtu - headerBytes
    let bytes = 0
    for (let i = 0; i < segment.segmentCount(view, size); i++) {
      const out = new Uint8Array(mtu)
      segment.writeSegmentHeader(buffer, view, size, i, out, 0)
      const start = view.offset + headerBytes + i * size
      const piece = buffer.subarray(start, Math.min(start + size, view.offset + view.totalBytes))
      out.set(piece, headerBytes)
      const packet = out.subarray(0, headerBytes + piece.length)
      const left = this.#leaves(packet)
      must(slowTransportValid(packet), `segment ${i} has a wrong checksum`)
      must(left.sequence === (view.sequence + bytes) >>> 0, `segment ${i} has a wrong sequence`)
      bytes += piece.length
    }
    must(bytes === view.tcpPayloadBytes, 'segments lose bytes')
  }

  #fragments(buffer: Uint8Array, mtu: number): void {
    const { packet: view } = this.#core
    const size = segment.fragmentPayloadBytes(view, mtu)
    const all = view.totalBytes - view.headerBytes
    let bytes = 0
    for (let i = 0; i * size < all; i++) {
      const out = new Uint8Array(60)
      segment.writeFragmentHeader(buffer, view, size, i, out, 0)
      must(slowSum(out.subarray(0, view.headerBytes)) === 0xffff, `fragment ${i} has a wrong checksum`)
      const header = new DataView(out.buffer)
      const length = header.getUint16(2) - view.headerBytes
      must(header.getUint16(2) <= mtu, 'a fragment is too long')
      must((header.getUint16(6) & 0x1fff) * 8 === view.fragmentOffset + bytes, 'a fragment is in the wrong place')
      bytes += length
      must(((header.getUint16(6) & 0x2000) !== 0) === (bytes < all || view.moreFragments), 'more fragments')
    }
    must(bytes === all, 'fragments lose bytes')
  }

  #leaves(packet: Uint8Array): SlowPacket {
    const slow = slowParse(packet)
    if (typeof slow === 'number') throw new Error(`what leaves is invalid: ${reasonName(slow)}`)
    return slow
  }

  /** Counts anew what is counted as it changes. */
  #recount(): void {
    const { flows } = this.#core
    const states = Array.from({ length: flow.STATE_COUNT }, () => 0)
    const locals = new Map<string, number>()
    let used = 0
    for (const entry of flows.used()) {
      used++
      const state = flows.state[entry]!
      states[state]!++
      const destination = flows.destination[entry]!
      const ends = [flows.client[entry]!, flows.vip[entry]!, flows.ports[entry]!, flows.protocol[entry]!] as const
      must(flows.find(flows.hashOf(...ends), ...ends) === entry, `entry ${entry} cannot be found`)
      if (ACTIVE.has(state)) {
        const where = destination === flow.LOCAL ? `local ${flows.protocol[entry]}` : 'elsewhere'
        locals.set(where, (locals.get(where) ?? 0) + 1)
      }
    }
    must(used === flows.entries, `${used} entries are used, ${flows.entries} counted`)
    for (const [state, count] of states.entries()) {
      if (state !== flow.FREE)
        must(flows.count(state) === count, `state ${state}: ${flows.count(state)} counted, ${count} there`)
    }
    const young = [...flows.used()].filter((i) => flows.state[i] === flow.YOUNG && flows.destination[i] === flow.LOCAL)
    const load = (locals.get('local 6') ?? 0) + (locals.get('local 17') ?? 0) + young.length
    must(this.#core.activeFlows(Infinity) === load, `${this.#core.activeFlows(Infinity)} active flows, not ${load}`)
  }
}

function must(holds: boolean, otherwise: string): asserts holds {
  if (!holds) throw new Error(otherwise)
}

function total(values: Float64Array): number {
  let sum = 0
  for (const index of COUNTED) sum += values[index]!
  return sum
}

function reasonName(reason: number): string {
  return DROP_REASONS.find((name) => DROP[name] === reason) ?? String(reason)
}
