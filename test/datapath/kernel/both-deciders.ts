/**
 * Differential test harness: runs random packets through the eBPF programs and the TypeScript rules.
 *
 *   packet ─▶ program ─┬─ decided ──▶ the core, given the same flow and snapshot, must agree on the verdict, the
 *                      │              reason, every output byte and the resulting flow state
 *                      └─ punted ───▶ the worker decides, and later packets see its result
 *
 * The programs verify only tunnel checksums and leave the rest to the receiver, so the core treats checksums as valid.
 */
import { COUNTER, DROP, DROP_REASONS } from '../../../datapath/counters.ts'
import { addressProbeReply } from '../../../datapath/packet/address-probe.ts'
import {
  KNOWN,
  SHARED,
  SPAN,
  SPAN_SHIFT,
  SPANS,
  ticksOf,
  STATE_ENDED,
  STATE_LASTED,
  STATE_OPENED,
  STATE_RESET,
  timeOf,
} from '../../../datapath/kernel/state/layout.ts'
import type { KernelMemory } from '../../../datapath/kernel/state/kernel-memory.ts'
import { KnownFlows, readKnown } from '../../../datapath/kernel/state/known.ts'
import { decrementTtl, ipv4HeaderValid, isIpv6Packet, setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import { writeOuterHeader } from '../../../datapath/packet/ipip.ts'
import { replaceAddress } from '../../../datapath/packet/nat.ts'
import * as core from '../../../datapath/rules/core.ts'
import { HOST_LOAD_CELLS, HostLoad, UnansweredSyns } from '../../../datapath/rules/active-flows.ts'
import {
  ENDED,
  ESTABLISHED,
  FIN,
  HALF_OPEN,
  LOCAL,
  OPENED,
  RST,
  UDP_CONFIRMED,
  UDP_IDLE,
  UDP_UNCONFIRMED,
  UDP_YOUNG,
} from '../../../datapath/rules/flow-table.ts'
import { HANDSHAKE_WAYS } from '../../../datapath/rules/handshakes-layout.generated.ts'
import { consumeHop } from '../../../datapath/rules/loop-guard.ts'
import {
  NOT_FIXED,
  type Snapshot,
  type SnapshotAddress,
  type SnapshotMember,
  type SnapshotService,
  type SnapshotTable,
  OUTER_HEADER_BYTES,
} from '../../../datapath/snapshot.ts'
import { readFromMap, runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { B, C, Harness, member, P1, P2, vip, SELF } from '../../../lab/harness/core-harness.ts'
import { frameOf, KernelHarness, OWN_MAC } from '../../../lab/harness/kernel-harness.ts'
import { useFamily } from '../../../lab/harness/packets.ts'
import { mulberry32 } from '../../../lab/load/load.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { INNER, ALIAS_OF_C, innerOffset, OWN, RandomPackets, type RandomPacket } from './random-packets.ts'

const TC_ACT_OK = 0
const TC_ACT_SHOT = 2
const TC_ACT_REDIRECT = 7
const TC_ACT_UNSPEC = 0xffff_ffff
const TCP = 6
const UDP = 17
const ETHERNET_BYTES = 14
const IPV4_BYTES = 20
const IPV6_BYTES = 40
const HEADROOM = 64
const FLOWS = 4_096
const TABLES = 3
/** An ordinary VIP, a floating IP that this node receives, and one that a peer receives. */
const PLAIN_OR_FLOATING = [
  {},
  {},
  { isFloatingIp: true, isRouted: true },
  { isFloatingIp: true, entryNode: C },
] as const
/** Blocks that contain some of the clients in random-packets.ts. */
/** The ingress device has the index of the interface in the kernel's test runs. */
const WIREGUARD = { ifindex: 5, mtu: 1_420, wgIngress: { ifindex: 1, mac: Uint8Array.of(2, 0, 0, 0, 0, 0x77) } }
const BLOCKS = ['10.9.0.1/32', '10.9.0.2/31', '10.0.0.0/8', '2001:db8::a09:3/128', '2001:db8::a09:0/127', '::/0']
/**
 * Step in which time goes by, ms: no multiple is near a limit of the rules, 2 s and 5 s, since the kernel's clock is not exact.
 */
const STEP_MS = 700

interface FlowKey {
  client: number
  vip: number
  ports: number
  protocol: number
}

/** State of a flow, as both deciders know it. */
interface Flow {
  state: number
  destination: number
  generation: number
  initial: number
  next: number
  acknowledged: number
}

/** States of TCP flows in the core, by `enum state` of the programs. */
const STATES: Readonly<Record<number, number>> = {
  [STATE_OPENED]: OPENED,
  [STATE_LASTED]: ESTABLISHED,
  [STATE_ENDED]: ENDED,
  [STATE_RESET]: RST,
}
/**
 * States of UDP flows in the core, by `enum state`. UDP has no sequence numbers. A flow that lasts there may be a conversation
 * here only after two seconds.
 */
const STATES_OF_UDP: Readonly<Record<number, number>> = {
  [STATE_OPENED]: UDP_UNCONFIRMED,
  [STATE_LASTED]: UDP_CONFIRMED,
}
const UNNUMBERED = { initial: 0, next: 0, acknowledged: 0 }
/** Classes of states: the core tells some apart that the programs do not, and the other way round. */
const CLASS: Readonly<Record<number, string>> = {
  1: 'opening',
  [HALF_OPEN]: 'opening',
  [OPENED]: 'open',
  [ESTABLISHED]: 'open',
  [FIN]: 'ended',
  [ENDED]: 'ended',
  [RST]: 'reset',
  // The worker finds out when a conversation is one by what it is told.
  [UDP_YOUNG]: 'udp',
  [UDP_UNCONFIRMED]: 'udp',
  [UDP_CONFIRMED]: 'udp',
  [UDP_IDLE]: 'udp',
}

/** Part of a flow that both know. The client's last acknowledgement is for a RST to it, of a flow that ends elsewhere. */
function comparable({ state, destination, generation, initial, next, acknowledged }: Flow) {
  const isHere = destination === LOCAL
  return { state: CLASS[state], destination, generation, initial, next, acknowledged: isHere ? 0 : acknowledged }
}

/** Fate of a packet. */
interface Outcome {
  verdict: string
  /** The IP packet that leaves, or enters the host's stack. */
  packet?: Uint8Array
  /** Ethernet addresses of the frame in which it leaves. */
  macs?: string
  /** Whether the packet's IPv4 header had a wrong checksum, and leaves with it. */
  isSumWrong?: boolean
}

export class BothDeciders {
  readonly seed: number
  /** Number of packets that met each verdict of the program, or were left to the worker. */
  readonly reached = new Map<string, number>()
  packets = 0
  readonly #random: RandomPackets
  /** Load that the core sees: active flows of its host, and those that are being opened. */
  readonly #load = new Int32Array(HOST_LOAD_CELLS)
  /** Handshake records of the core that decides alone. */
  readonly #handshakes: Int32Array
  readonly #alone: Harness
  readonly #behind: KernelHarness

  constructor(seed: number) {
    this.seed = seed
    this.#random = new RandomPackets(mulberry32(seed))
    const host = { load: new HostLoad(this.#load), unanswered: new UnansweredSyns() }
    this.#behind = new KernelHarness({}, FLOWS)
    const shared = this.#behind.kernelFlows.handshakes
    this.#handshakes = new Int32Array(shared.records.length)
    const handshakes = { ...shared, records: this.#handshakes, rows: new Int32Array(shared.rows.length) }
    this.#alone = new Harness({}, FLOWS, { host, handshakes })
    this.#change()
  }

  /** @throws Error when the two disagree */
  run(count: number): void {
    for (let i = 0; i < count; i++) {
      this.packets++
      if (this.#random.chance(0.01)) this.#pass(STEP_MS * this.#random.one([1, 1, 2, 4, 9, 90]))
      if (this.#random.chance(0.003)) this.#change()
      if (this.#random.chance(0.001)) this.#setLease(this.#random.chance(0.5))
      this.#compare(this.#random.next())
    }
  }

  #pass(ms: number): void {
    for (const harness of [this.#alone, this.#behind]) {
      harness.nowMs += ms
      harness.keepUp()
      harness.core.tick(harness.nowMs)
    }
  }

  /** @param isFresh the control plane is alive */
  #setLease(isFresh: boolean): void {
    for (const harness of [this.#alone, this.#behind]) {
      if (isFresh) harness.core.leaseFresh = true
      else harness.expireLease()
    }
  }

  #change(): void {
    const changes = this.#snapshot()
    // The snapshot does not change in the moment of a packet: the program's clock is coarser than the core's.
    this.#pass(STEP_MS)
    for (const harness of [this.#alone, this.#behind]) harness.change(changes)
    this.#pass(STEP_MS)
  }

  get #isDecrypted(): boolean {
    return this.seed % 3 === 0
  }

  #snapshot(): Partial<Snapshot> {
    const random = this.#random
    const health = (): Partial<SnapshotMember> => ({
      existing: random.chance(0.85) ? 'forward' : random.one(['hold', 'reset'] as const),
      eligible: random.chance(0.8),
      generation: random.chance(0.9) ? 1 : 2,
      ...(random.chance(0.5) && { hasLoopbackHook: true as const }),
    })
    const tunnel = {
      mode: 'ipip' as const,
      ifindex: 0,
      mac: new Uint8Array(6),
      macs: [],
    } satisfies Partial<SnapshotMember>
    const addresses = [...this.#addresses(4), ...this.#addresses(6)]
    const blocks = (chance: number) => BLOCKS.filter(() => random.chance(chance))
    return {
      ...(this.seed % 2 === 0 && { placesAllLocalClients: true }),
      ...(this.#isDecrypted && { wireguard: WIREGUARD }),
      members: [
        member('a', '10.1.0.1', { mode: 'self', eligible: random.chance(0.8) }),
        member('b', '10.1.0.2', health()),
        member('c', '10.2.0.1', { ...tunnel, ...health(), mtu: random.one([1_500, 1_400]) }),
      ],
      addresses,
      services: this.#services(addresses),
      access: [{ deny: blocks(0.2) }, { allow: blocks(0.7), deny: blocks(0.1) }],
      nodeSources: blocks(0.2),
      bans: blocks(0.04),
      tables: Array.from({ length: TABLES }, () => this.#table()),
    }
  }

  /** The ports of the random packets at every address, and ranges around them at some addresses. */
  #services(addresses: readonly SnapshotAddress[]): SnapshotService[] {
    const random = this.#random
    const service = (protocol: 6 | 17, port: number): SnapshotService => ({
      protocol,
      port,
      table: random.below(TABLES),
      ...(random.chance(0.3) && { ipv6Table: random.below(TABLES) }),
      ...(random.chance(0.3) && { access: random.below(2) }),
    })
    const ranges = addresses.flatMap(({ address }) => [
      { ...service(TCP, random.one([70, 80, 81])), lastPort: random.one([81, 442]), address },
      { ...service(UDP, 50), lastPort: random.one([52, 53]), address },
    ])
    return [{ ...service(TCP, 80), isWeb: true }, service(UDP, 53), ...ranges.filter(() => random.chance(0.4))]
  }

  #table(): SnapshotTable {
    const random = this.#random
    const slots = (members: number[]) => Uint16Array.from({ length: random.below(12) }, () => random.one(members))
    const kind = random.one(['plain', 'plain', 'stateless', 'affinity', 'fixed'])
    return {
      localLimit: random.one([0, 0, 0, 0, 3, Infinity]),
      ring: slots([SELF, B, C, B, C]),
      stateless: kind === 'stateless',
      ...(kind === 'affinity' && { affinity: true }),
      ...(kind === 'fixed' && { fixed: slots([SELF, B, C, NOT_FIXED, NOT_FIXED]) }),
      ...(random.chance(0.3) && { isRemote: true }),
      ...(random.chance(0.3) && { sendsLocalClients: true }),
      hashTable: slots([SELF, B, C]),
      ...(random.chance(0.3) && { settled: random.one([Uint16Array.of(C, SELF, SELF), Uint16Array.of(B)]) }),
      refusing: Uint16Array.from([SELF, B, C].filter(() => random.chance(0.15))),
    }
  }

  #addresses(family: 4 | 6): SnapshotAddress[] {
    const random = this.#random
    useFamily(family)
    try {
      const flowMisses = random.one([{ do: 'local' }, { do: 'hold' }] as const)
      const anycast = random.chance(0.2) ? { isAnycast: true as const } : {}
      const inner: SnapshotAddress[] = [
        {
          ...vip(INNER),
          role: 'other',
          isRouted: true,
          flowMisses: { do: 'local' },
          own: vip(OWN),
        },
        { ...vip(ALIAS_OF_C), role: 'other', flowMisses: { do: 'local' }, entryNode: C },
      ]
      return [
        { ...vip(P1), role: 'announcer', flowMisses, ...anycast },
        random.chance(0.8)
          ? { ...vip(P2), role: 'other', flowMisses, ...random.one(PLAIN_OR_FLOATING) }
          : { ...vip(P2), role: 'former', newVipOwner: random.one([B, C]), flowMisses },
        ...inner,
      ]
    } finally {
      useFamily(4)
    }
  }

  /** Number of handshakes of the last second that the programs have kept here. */
  #halfOpenHere(): number {
    const { view } = this.#behind.memory.shared
    const now = ticksOf(this.#behind.nowMs, this.#behind.nowMs) >>> SPAN_SHIFT
    const spans = Array.from({ length: SPANS }, (_, i) => SHARED.spans + i * SPAN.bytes)
    const recent = spans.filter((at) => (now - view.getUint32(at + SPAN.number, true)) >>> 0 < SPANS)
    return Math.max(
      0,
      recent.reduce((sum, at) => sum + view.getInt32(at + SPAN.here, true), 0),
    )
  }

  #compare({ packet, fromMember, isLeaving }: RandomPacket): void {
    const behind = this.#behind
    behind.keepUp()
    for (const one of [behind, this.#alone]) one.core.packet.isDecrypted = this.#isDecrypted
    const keys = this.#keysOf(packet)
    for (const key of keys) this.#copy(key)
    this.#alone.core.routing.cursors.set(behind.core.routing.cursors.subarray(0, 2 * TABLES))
    this.#load[0] = behind.core.activeFlows(0)
    this.#load[1] = this.#halfOpenHere()
    const outcome = this.#program(packet, fromMember, isLeaving)
    const kind = outcome?.verdict ?? 'punted'
    this.reached.set(kind, (this.reached.get(kind) ?? 0) + 1)
    if (outcome === undefined) {
      this.#decided(behind, packet, fromMember, isLeaving)
      return
    }
    const expected = this.#decided(this.#alone, packet, fromMember, isLeaving)
    if (outcome.verdict === 'drop uncounted' && this.#isMartianReply()) return
    const difference = differenceBetween(outcome, expected) ?? this.#differenceOfFlows(keys)
    if (difference === undefined) return
    const how = `${fromMember ? ', from a member’s MAC' : ''}${isLeaving ? ', leaving' : ''}`
    const hex = Buffer.from(packet).toString('hex')
    throw new Error(`seed ${this.seed}, packet ${this.packets}${how}: program and core differ: ${difference}: ${hex}`)
  }

  /** Whether the last packet is a VIP's reply to an address probe. It is for no service, so it is never steered to the core. */
  #isMartianReply(): boolean {
    const { packet, routing } = this.#alone.core
    return addressProbeReply(packet) !== undefined && routing.flowMissPolicyOf(packet.source) !== undefined
  }

  /** Keys of the flows that the packet may be of: a client's, or a reply to one. */
  #keysOf(packet: Uint8Array): FlowKey[] {
    const { packet: view, routing } = this.#alone.core
    const at = innerOffset(packet)
    if (view.parse(packet, at, packet.length - at) !== 0 && view.parse(summedUp(packet), at, packet.length - at) !== 0)
      return []
    const { source, destination, sourcePort, destinationPort, ports, protocol } = view
    if (protocol !== TCP && protocol !== UDP) return []
    const vip = routing.localAliasByNodeIp(destination)?.address ?? destination
    const reply = ((destinationPort << 16) | sourcePort) >>> 0
    return [
      { client: source, vip, ports, protocol },
      { client: destination, vip: source, ports: reply, protocol },
    ]
  }

  /** Makes the core know a flow as the programs do. */
  #copy(key: FlowKey): void {
    const { client, vip, ports, protocol } = key
    const { flows } = this.#alone.core
    const hash = flows.hashOf(client, vip, ports, protocol)
    this.#bucketOf(key, this.#handshakes).set(this.#bucketOf(key, this.#behind.kernelFlows.handshakes.records))
    const before = flows.find(hash, client, vip, ports, protocol)
    if (before >= 0) flows.remove(before)
    const known = this.#inKernel(key)
    if (known === undefined) return
    const { state, destination, generation, initial, next, acknowledged, seenMs } = known
    const entry = flows.insert(hash, client, vip, ports, protocol, state, destination, generation, this.#alone.nowMs)
    flows.initialSequence[entry] = initial
    flows.nextSequence[entry] = next
    flows.lastAck[entry] = acknowledged
    flows.setSeen(entry, seenMs)
  }

  /** The handshake records among which the flow's would be. */
  #bucketOf({ client, vip, ports, protocol }: FlowKey, words: Int32Array): Int32Array {
    const { handshakes } = this.#behind.kernelFlows
    const at = handshakes.bucketOf(handshakes.hashOf(client, vip, ports, protocol))
    return words.subarray(at, at + HANDSHAKE_WAYS * 2)
  }

  /** Tags, members and flags of a bucket's records. Times are left out: the two clocks differ slightly. */
  #recordsOf(key: FlowKey, words: Int32Array): string {
    return this.#bucketOf(key, words)
      .map((word, i) => (i % 2 === 0 ? word : word & 0xffff))
      .join()
  }

  #inKernel(key: FlowKey): (Flow & { seenMs: number }) | undefined {
    const { client, vip, ports, protocol } = key
    const { memory, kernelFlows, nowMs } = this.#behind
    const found = knownFlow(memory, key, nowMs)
    if (found !== undefined) {
      const { state, initialSequence: initial, seen, destination, generation } = found
      const seenMs = timeOf(seen, nowMs)
      if (protocol === TCP) return { ...found, state: STATES[state] ?? HALF_OPEN, initial, seenMs }
      return { ...UNNUMBERED, state: STATES_OF_UDP[state]!, destination, generation, seenMs }
    }
    const halfOpen = kernelFlows.findHalfOpen(client, vip, ports, protocol)
    if (halfOpen === undefined) return undefined
    const { destination, generation, initialSequence: initial } = halfOpen
    if (protocol !== TCP) return { ...UNNUMBERED, state: UDP_UNCONFIRMED, destination, generation, seenMs: nowMs }
    return {
      state: HALF_OPEN,
      destination,
      generation,
      initial,
      next: (initial + 1) >>> 0,
      acknowledged: 0,
      seenMs: nowMs,
    }
  }

  #inCore({ client, vip, ports, protocol }: FlowKey): Flow | undefined {
    const { flows } = this.#alone.core
    const entry = flows.find(flows.hashOf(client, vip, ports, protocol), client, vip, ports, protocol)
    if (entry < 0) return undefined
    if (protocol !== TCP) {
      return {
        ...UNNUMBERED,
        state: flows.state[entry]!,
        destination: flows.destination[entry]!,
        generation: flows.generation[entry]!,
      }
    }
    return {
      state: flows.state[entry]!,
      destination: flows.destination[entry]!,
      generation: flows.generation[entry]!,
      initial: flows.initialSequence[entry]!,
      next: flows.nextSequence[entry]!,
      acknowledged: flows.lastAck[entry]!,
    }
  }

  /** Difference in what the packet has made of its flow. */
  #differenceOfFlows(keys: readonly FlowKey[]): string | undefined {
    for (const key of keys) {
      const records = [this.#behind.kernelFlows.handshakes.records, this.#handshakes].map((words) =>
        this.#recordsOf(key, words),
      )
      if (records[0] !== records[1]) return `handshake records ${records.join(' and ')}`
      const [one, other] = [this.#inKernel(key), this.#inCore(key)]
      const [left, right] = [one, other].map((flow) => flow && JSON.stringify(comparable(flow)))
      // The program leaves it to the next SYN to find that a handshake was given up.
      if (one !== undefined && CLASS[one.state] === 'opening' && other?.state === RST) continue
      if (left !== right) return `flow ${left} and ${right}`
    }
    return undefined
  }

  /** Outcome of the packet by the program; undefined: it leaves the packet to the worker. */
  #program(packet: Uint8Array, fromMember: boolean, isLeaving: boolean): Outcome | undefined {
    const behind = this.#behind
    const isOfIpv6 = isIpv6Packet(packet, 0)
    // The kernel's test run takes no shorter packets.
    if (packet.length < (isOfIpv6 ? IPV6_BYTES : IPV4_BYTES)) return undefined
    const name = isLeaving ? 'dpr_egress' : 'dpr_tc'
    const before = DROP_REASONS.map((reason) => behind.shared.values[DROP[reason]]!)
    const probes = behind.shared.values[COUNTER.probesReceived]!
    const { verdict, frame } = runBpfProgram(behind.programs.fd(name)!, frameOf(packet, fromMember))
    behind.keepUp()
    const left = frame.subarray(ETHERNET_BYTES)
    if (verdict === TC_ACT_UNSPEC) {
      if (Buffer.compare(left, packet) !== 0) throw new Error('a packet was changed and passed on')
      return undefined
    }
    if (verdict === TC_ACT_OK) return { verdict: 'local', packet: left }
    if (verdict === TC_ACT_REDIRECT) return { verdict: 'sent', packet: left, macs: frame.toString('hex', 0, 12) }
    if (verdict !== TC_ACT_SHOT) return { verdict: `verdict ${verdict}` }
    // An address probe is counted as a probe, and under no drop reason.
    if (behind.shared.values[COUNTER.probesReceived]! > probes) return { verdict: 'drop probe' }
    const reason = DROP_REASONS.find((one, i) => behind.shared.values[DROP[one]]! > before[i]!)
    return { verdict: `drop ${reason ?? 'uncounted'}` }
  }

  /** Outcome of the packet by a core, with the packet as the engine's thread would send it. */
  #decided(harness: Harness, packet: Uint8Array, fromMember: boolean, isLeaving: boolean): Outcome {
    const buffer = new Uint8Array(HEADROOM + packet.length)
    buffer.set(packet, HEADROOM)
    const isSumWrong = repair(buffer)
    const { core: rules, nowMs } = harness
    const verdict = rules.decide(buffer, HEADROOM, packet.length, fromMember, true, nowMs)
    const view = rules.packet
    const left = () => buffer.subarray(view.offset, view.offset + view.totalBytes)
    switch (verdict) {
      case core.VERDICT_DROP:
        if (view.isAddressProbe) return { verdict: 'drop probe' }
        return { verdict: `drop ${DROP_REASONS.find((reason) => DROP[reason] === view.dropReason)}` }
      case core.VERDICT_LOCAL:
        return { verdict: 'local', packet: left(), isSumWrong }
      case core.VERDICT_MAC:
        consumeHop(buffer, view)
        return {
          verdict: 'sent',
          packet: left(),
          isSumWrong,
          macs: `02000000000b${Buffer.from(OWN_MAC).toString('hex')}`,
        }
      case core.VERDICT_IPIP: {
        // A packet that leaves this host has not come from another one, and keeps its TTL.
        if (!isLeaving) decrementTtl(buffer, view.offset)
        if (view.own !== undefined) replaceAddress(buffer, view, 'destination', view.own, false)
        const at = view.offset - OUTER_HEADER_BYTES
        const to = rules.routing.address[view.member]!
        const id = view.isIpv6 ? 0 : view.id
        writeOuterHeader(buffer, at, view.totalBytes, view.tos, true, id, parseIpv4(OWN), to, view.isIpv6)
        return { verdict: 'sent', packet: buffer.subarray(at, view.offset + view.totalBytes), isSumWrong }
      }
      case core.VERDICT_REPLY:
        decrementTtl(buffer, view.offset)
        replaceAddress(buffer, view, 'source', view.own!.own, false)
        return { verdict: 'sent', packet: left(), isSumWrong }
      default:
        return { verdict: core.verdictName(verdict) }
    }
  }
}

/** Flow as the programs know it, in its places or apart. */
function knownFlow({ known, shared, maps }: KernelMemory, { client, vip, ports, protocol }: FlowKey, nowMs: number) {
  const flows = new KnownFlows(known, shared)
  const at = flows.find(client, vip, ports, protocol)
  if (at >= 0) return flows.read(at, nowMs)
  const key = Buffer.alloc(16)
  for (const [i, word] of [client, vip, ports].entries()) key.writeUInt32BE(word, i * 4)
  key.writeUInt32LE(protocol, 12)
  const value = readFromMap(maps.flows, key, KNOWN.bytes)
  return value && readKnown(new DataView(value.buffer, value.byteOffset), 0, nowMs)
}

/**
 * Corrects a checksum that the destination's stack would find wrong: the header's, in a tunnel that of the inner one.
 * @returns whether it was wrong
 */
function repair(buffer: Uint8Array): boolean {
  const at = HEADROOM + innerOffset(buffer.subarray(HEADROOM))
  if (buffer[at] !== 0x45 || buffer.length < at + IPV4_BYTES || ipv4HeaderValid(buffer, at, IPV4_BYTES)) return false
  setIpv4Checksum(buffer, at, IPV4_BYTES)
  return true
}

function summedUp(packet: Uint8Array): Uint8Array {
  const buffer = new Uint8Array(HEADROOM + packet.length)
  buffer.set(packet, HEADROOM)
  repair(buffer)
  return buffer.subarray(HEADROOM)
}

/** Copy of a packet without the checksum of the IPv4 header, or of the one in a tunnel. */
function withoutSum(packet: Uint8Array): Uint8Array {
  const copy = packet.slice()
  const at = innerOffset(copy)
  if (!isIpv6Packet(copy, at)) copy.fill(0, at + 10, at + 12)
  return copy
}

/**
 * Difference in words; undefined: there is none.
 * @param expected outcome by the core
 */
function differenceBetween(outcome: Outcome, expected: Outcome): string | undefined {
  // A packet may have several faults, and the program drops it for the one that it looks for.
  const isRefused =
    outcome.verdict.startsWith('drop') && /^drop (not-ipv4|(ip|tcp|udp|icmp|fragment)-)/.test(expected.verdict)
  if (isRefused) return undefined
  if (outcome.verdict !== expected.verdict) return `${outcome.verdict} and ${expected.verdict}`
  if (expected.macs !== undefined && outcome.macs !== expected.macs) return `to ${outcome.macs} and ${expected.macs}`
  if (outcome.packet === undefined || expected.packet === undefined) return undefined
  // The program's packet may have more bytes behind its end.
  const packets = [outcome.packet.subarray(0, expected.packet.length), expected.packet]
  const [left, right] = packets.map((one) => Buffer.from(expected.isSumWrong === true ? withoutSum(one) : one))
  return left!.equals(right!) ? undefined : `${left!.toString('hex')} and ${right!.toString('hex')}`
}
