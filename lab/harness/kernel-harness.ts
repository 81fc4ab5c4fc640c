/**
 * Test harness for the eBPF datapath. Packets run through the real eBPF program, and the rewriting core handles those
 * punted to user space. Results use the format of core-harness.ts, so the same tests apply to both harnesses.
 * The programs run in virtual time (frozen-clock.ts): only `keepUp` and `passUnread` move their clock.
 */
import { KernelFlows } from '../../datapath/kernel/state/kernel-flows.ts'
import { EVENTS, SHARED } from '../../datapath/kernel/state/layout.ts'
import type { PredecessorMaps } from '../../datapath/kernel/state/predecessor.ts'
import type { Programs, XdpHook } from '../../datapath/kernel/programs.ts'
import { COUNTER, DROP, DROP_REASONS } from '../../datapath/counters.ts'
import type { DatapathLink } from '../../datapath/datapath.ts'
import { formatMac, parseMac, put16, u32 } from '../../system/ip/bytes.ts'
import { isIpv6Packet } from '../../datapath/packet/checksum.ts'
import { IPV6_HEADER_BYTES } from '../../datapath/packet/ip-view.ts'
import { formatIpv4, parseIpv4 } from '../../system/ip/ip-text.ts'
import { ipv6Number } from '../../system/ip/ipv6-number.ts'
import { sipKey } from '../../system/siphash.ts'
import type { Snapshot, SnapshotTable } from '../../datapath/snapshot.ts'
import { runBpfProgram } from './bpf-calls.ts'
import { Harness, type HarnessOptions, asRedirected, type SendOptions } from './core-harness.ts'
import { type LoadedPrograms, loadPrograms } from './program-pool.ts'
import { KernelChannel } from '../../datapath/kernel/state/kernel-channel.ts'
import { KernelMemory } from '../../datapath/kernel/state/kernel-memory.ts'
import { HostLoad, UnansweredSyns } from '../../datapath/rules/active-flows.ts'

const TC_ACT_OK = 0
const TC_ACT_SHOT = 2
const TC_ACT_REDIRECT = 7
const TC_ACT_UNSPEC = 0xffff_ffff
const ETHERNET_BYTES = 14
const IPIP = 4
const IPV6 = 41
const ETHERTYPE_IPV4 = 0x0800
const ETHERTYPE_IPV6 = 0x86dd
const IPV4_HEADER_BYTES = 20
const TEST_RUN_BYTES_MAX = 2_000
/** Flow hash multipliers. A daemon picks random ones, with which a test's flows would collide in some runs. */
const FACTORS = [0x9e37_79b9_7f4a_7c15n, 0xbf58_476d_1ce4_e5b9n, 0x94d0_49bb_1331_11ebn]

export const OWN_MAC = parseMac('02:00:00:00:00:0a')
const ROUTER_MAC = '02:00:00:00:00:fe'
const MEMBER_MAC = '02:00:00:00:00:0b'
const CLIENT_MAC = '02:00:00:00:00:99'
const LINK = { name: 'eth0', ifindex: 2, mac: OWN_MAC, address: parseIpv4('10.1.0.1') }

export interface KernelHarnessOptions extends HarnessOptions {
  /** Real interface, on which the kernel finds every neighbour. Absent: one that does not exist, and a router. */
  link?: DatapathLink
  /** Whether the interface offloads the segmentation of IP-in-IP packets. */
  offloadsTunnels?: boolean
  /** Maps to share with the delivery programs, such as the request meter's. */
  deliveryMaps?: Readonly<Record<string, number>>
  /** For benchmarks: loads the unmodified programs, whose clock also advances in real time. */
  hasRealClock?: boolean
  /** Freezes the clock of the request meter and the load push at this time. */
  preciseNs?: number
}

export class KernelHarness extends Harness {
  static override readonly isAlone = false
  static readonly #open = new Set<KernelHarness>()
  /** Number of packets on which the program decided, in all harnesses. */
  static decidedInAll = 0
  readonly link: KernelChannel
  readonly kernelFlows: KernelFlows
  readonly programs: Programs
  readonly memory: KernelMemory
  readonly #clock: { nowMs: number }
  /** Undefined if the programs belong to an earlier harness. */
  readonly #loaded: LoadedPrograms | undefined

  /**
   * @param before harness whose programs and maps this one goes on with, as a daemon does that was restarted; or maps of
   *   another size, from which it takes the flows
   */
  constructor(
    table: Partial<SnapshotTable> = {},
    flowTableEntries = 1_024,
    options: KernelHarnessOptions = {},
    hook: XdpHook = 'tc',
    before?: KernelHarness | PredecessorMaps,
  ) {
    const isSame = before instanceof KernelHarness
    const { deliveryMaps, hasRealClock = false, preciseNs } = options
    const isAttached = options.link !== undefined
    const loaded = isSame
      ? undefined
      : loadPrograms({ flowTableEntries, hook, deliveryMaps, isAttached, hasRealClock, preciseNs })
    const { programs, maps: own } = isSame ? { programs: before.programs, maps: before.memory.maps } : loaded!
    const maps = isSame || before === undefined ? own : { ...own, predecessor: before }
    const clock = { nowMs: options.nowMs ?? 1_000 }
    const memory = new KernelMemory(maps, sipKey(new Uint8Array(16).fill(7)), clock.nowMs)
    if (!memory.isContinued) {
      // As in a daemon, new maps have another hash than their predecessor.
      const factors = before === undefined ? FACTORS : FACTORS.toReversed()
      for (const [i, factor] of factors.entries()) memory.shared.view.setBigUint64(SHARED.factors + i * 8, factor, true)
    }
    const kernelFlows = new KernelFlows(memory, flowTableEntries, () => clock.nowMs)
    const host = { load: new HostLoad(), unanswered: new UnansweredSyns() }
    super(table, flowTableEntries, { ...options, kernel: kernelFlows, host, isLate: true })
    this.#clock = clock
    this.#loaded = loaded
    this.memory = memory
    this.programs = programs
    this.kernelFlows = kernelFlows
    const { link = LINK } = options
    // Without a real interface, members behind a router are reached by the router's MAC address.
    const mac = options.link === undefined ? parseMac(ROUTER_MAC) : undefined
    this.link = new KernelChannel({
      memory,
      core: this.core,
      flows: kernelFlows,
      load: host.load,
      values: this.shared.values,
      nodeAddress: link.address,
      ownAddresses: new Set([parseIpv4(options.own ?? '10.1.0.1')]),
      macOfInterface: new Map([[link.ifindex, link.mac]]),
      links: [link],
      tunnelMtu: new Int32Array(1_024).fill(1_500),
      now: () => clock.nowMs,
      ...(!hasRealClock && { monotonic: () => 0 }),
      offloadsTunnels: () => options.offloadsTunnels === true,
      hops: { follow: () => undefined, to: () => ({ ifindex: link.ifindex, ownMac: link.mac, mac }) },
    })
    this.shared.values[COUNTER.leaseUntilMs] = Infinity
    // The worker begins to turn before it hears of the cluster.
    this.link.drain(clock.nowMs)
    this.begin()
    KernelHarness.#open.add(this)
  }

  /** Releases the programs and memory of all harnesses, after each test. */
  static closeAll(): void {
    for (const harness of KernelHarness.#open) harness.close()
  }

  override close(): void {
    if (!KernelHarness.#open.delete(this)) return
    this.#loaded?.release(this.memory)
    this.memory.close()
  }

  override begin(): void {
    super.begin()
    this.link.publish(this.snapshot, this.nowMs)
  }

  override change(changes: Partial<Snapshot>): void {
    super.change(changes)
    this.link.publish(this.snapshot, this.nowMs)
  }

  override send(packet: Uint8Array, options: SendOptions = {}): string {
    // No driver hands over fewer bytes, and no test run takes more.
    const bytesMin = packet.length > 0 && isIpv6Packet(packet, 0) ? IPV6_HEADER_BYTES : IPV4_HEADER_BYTES
    if (packet.length < bytesMin || packet.length > TEST_RUN_BYTES_MAX) return super.send(packet, options)
    this.keepUp()
    const before = DROP_REASONS.map((reason) => this.shared.values[DROP[reason]]!)
    const decided = this.sendUnread(packet, options.fromMember, options.isBehindPeer)
    this.keepUp()
    if (decided === 'drop') {
      return `drop ${DROP_REASONS.find((reason, i) => this.shared.values[DROP[reason]]! > before[i]!)}`
    }
    return decided === 'punted' ? super.send(packet, options) : decided
  }

  /** Decision of the program alone on a packet, while there is no worker. */
  sendUnread(packet: Uint8Array, fromMember = false, isBehindPeer = false): string {
    const program = this.programs.fd('dpr_tc')!
    const input = frameOf(fromMember ? asRedirected(packet) : packet, fromMember || isBehindPeer)
    const { verdict, frame } = runBpfProgram(program, input)
    if (verdict === TC_ACT_UNSPEC) return 'punted'
    KernelHarness.decidedInAll++
    if (verdict === TC_ACT_OK) return 'local'
    if (verdict === TC_ACT_SHOT) return 'drop'
    if (verdict !== TC_ACT_REDIRECT) return `verdict ${verdict}`
    return this.#sentTo(frame)
  }

  /** Lets time pass without a worker. Use `sendUnread` afterwards. */
  stopWorker(forMs = 2_000): void {
    this.expireLease()
    this.keepUp()
    this.passUnread(forMs)
  }

  /** Lets more time pass while the worker is stopped. */
  passUnread(forMs: number): void {
    this.nowMs += forMs
    this.#clock.nowMs = this.nowMs
    this.link.setClock()
  }

  /** Pretends that more has happened than the worker was told of. */
  fillEventRing(): void {
    Atomics.add(this.memory.shared.words, SHARED.written / 4, EVENTS)
  }

  override keepUp(): void {
    this.#clock.nowMs = this.nowMs
    this.shared.values[COUNTER.leaseUntilMs] = this.core.leaseFresh ? Infinity : this.leaseEndMs
    this.kernelFlows.flush()
    this.link.drain(this.nowMs)
    this.link.tick(this.nowMs)
  }

  /** Destination in words, from the frame that would leave. */
  #sentTo(frame: Uint8Array): string {
    const to = formatMac(frame.subarray(0, 6))
    // The family is not taken from the Ethernet header, since a packet of IPv6 may still have the one of its tunnel.
    const isOfIpv6 = isIpv6Packet(frame, ETHERNET_BYTES)
    const protocol = isOfIpv6 ? undefined : frame[ETHERNET_BYTES + 9]
    const isTunnelled = protocol === IPIP || protocol === IPV6
    const address = u32(frame, ETHERNET_BYTES + 16)
    const index = this.snapshot.members.findIndex((member) =>
      isTunnelled ? member?.address === address : member?.mode === 'mac' && formatMac(member.mac) === to,
    )
    const source = isOfIpv6 ? ipv6Number(frame, ETHERNET_BYTES + 8) : u32(frame, ETHERNET_BYTES + 12)
    const isRelayed = this.snapshot.addresses.some((one) => (one.isFloatingIp ? one : one.own)?.address === source)
    if (!isTunnelled && isRelayed) return 'reply'
    if (isTunnelled && to !== ROUTER_MAC) return `ipip to ${formatIpv4(address)} by ${to}`
    return `${isTunnelled ? 'ipip' : 'mac'} ${'abc'[index] ?? to}`
  }
}

/** Frame in which a packet arrives. */
export function frameOf(packet: Uint8Array, fromMember = false): Uint8Array {
  const frame = new Uint8Array(ETHERNET_BYTES + packet.length)
  frame.set(parseMac(fromMember ? MEMBER_MAC : CLIENT_MAC), 6)
  put16(frame, 12, isIpv6Packet(packet, 0) ? ETHERTYPE_IPV6 : ETHERTYPE_IPV4)
  frame.set(packet, ETHERNET_BYTES)
  return frame
}
