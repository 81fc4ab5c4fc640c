/**
 * Runs the eBPF programs on synthetic packets with BPF test runs, to measure ns per packet without devices, drivers or
 * other kernel code. `dpr_xdp` modifies its packets, so cost.bpf.c restores the packet before each run. That overhead
 * is measured with an empty program.
 *
 * The worker side of the shared memory is set up as in a daemon, except that events from the eBPF programs are
 * discarded. A million packets per second produce more events than a worker can read.
 *
 * Each XDP test run waits for RCU grace periods in the kernel, so the number of runs determines the duration.
 */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import * as layout from '../../../datapath/kernel/state/layout.ts'
import { type KernelObject, loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { putInMap, runRepeatedly } from '../../harness/bpf-calls.ts'
import { compileForKernel } from '../../harness/compile.ts'
import { B, C, tableOf } from '../../harness/core-harness.ts'
import { KernelHarness, OWN_MAC } from '../../harness/kernel-harness.ts'
import { type TcpFields, tcpPacket, udpPacket, useFamily } from '../../harness/packets.ts'
import { Mapping } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { isIpv6Packet } from '../../../datapath/packet/checksum.ts'

const { CONFIG, KERNEL_COUNTERS, MEMBER, PER_CPU, SHARED, SPAN, SPANS } = layout
const PROGRAMS = ['again', 'nothing', 'move', 'nothing_tc'] as const
const MAPS = ['measured', '.bss'] as const
/** Offsets in `setup` of cost.bpf.c, and its size. */
const SETUP = { frames: [0, 56], clients: 112, number: 116, bytes: 120 } as const
const CLIENTS = { same: 0, next: 1, random: 2, handshakes: 3 } as const

const ROUTER_MAC = [0x02, 0, 0, 0, 0, 0xfe]
/** Interface on which packets of a test run arrive. */
const LOOPBACK_IFINDEX = 1
const XDP_PASS = 2
const XDP_TX = 3
const TC_ACT_OK = 0
const TC_ACT_UNSPEC = 0xffff_ffff
/** Packets of new flows per test run. More would count as a flood, or overflow the event ring. */
const BURST = 8_000
/** Time after which the next packet of a new flow causes a second event. */
const LASTED_MS = 2_500

type Fields = TcpFields & { isUdp?: true }

/** Packets without payload from clients behind a router. Those of known flows differ by the client's port. */
const PACKETS = {
  'known, by mac': { fields: { flags: 'A', sequence: 1_001, sourcePort: 5 }, verdict: XDP_TX, counter: 'mac' },
  'known, of UDP': { fields: { isUdp: true, sourcePort: 8, destinationPort: 53 }, verdict: XDP_TX, counter: 'mac' },
  'known, by ipip': { fields: { flags: 'A', sequence: 1_001, sourcePort: 6 }, verdict: XDP_TX, counter: 'ipip' },
  'not ours': { fields: { destination: '10.3.3.3' }, verdict: XDP_PASS, counter: undefined },
  syn: { fields: { flags: 'S', sequence: 1_000 }, verdict: XDP_TX, counter: 'mac' },
  ack: { fields: { flags: 'A', sequence: 1_001 }, verdict: XDP_TX, counter: 'mac' },
} as const satisfies Record<string, { fields: Fields; verdict: number; counter: layout.KernelCounter | undefined }>
export type PacketName = keyof typeof PACKETS
type Family = 4 | 6
/** Packet of a flow to a daemon of its own, which serves everything itself. */
const LOCAL: TcpFields = { flags: 'A', sequence: 1_001, sourcePort: 7 }
const LOCAL_TABLE_ENTRIES = 1_024

/** The senders of a run's packets: one client, a new one per packet or per handshake, or a random one of a number. */
export type Clients = 'same' | 'next' | 'handshakes' | { random: number }
export type XdpProgram = 'dpr_xdp' | 'nothing' | 'move'

export class ProgramRuns {
  readonly #object: KernelObject<(typeof PROGRAMS)[number], (typeof MAPS)[number]>
  readonly #setup: Mapping
  readonly #harness: KernelHarness
  readonly #local: Readonly<Record<Family, { fd: number; frame: Uint8Array }>>
  /** Number of clients that have been used so far. */
  #next = 0
  /** The program that `again` currently calls. */
  #program: XdpProgram | undefined

  /** @param flowTableEntries as a daemon's */
  constructor(flowTableEntries: number) {
    const { path, remove } = compileForKernel(join(import.meta.dirname, 'cost.bpf.c'))
    try {
      this.#object = loadObject({ path, programs: PROGRAMS, maps: MAPS })
    } finally {
      remove()
    }
    this.#setup = new Mapping(this.#object.maps['.bss'], SETUP.bytes)
    this.#harness = new KernelHarness({ ring: Uint16Array.of(C) }, flowTableEntries, {}, 'xdp')
    open(this.#harness, PACKETS['known, by ipip'].fields, 'ipip c')
    this.#harness.change({ tables: [tableOf({ ring: Uint16Array.of(B) })] })
    open(this.#harness, PACKETS['known, by mac'].fields, 'mac b')
    const ofUdp = packetOf(PACKETS['known, of UDP'].fields)
    for (const packet of [ofUdp, ofUdp]) this.#harness.send(packet)
    this.#leaveWhereTheyCame()
    this.#local = { 4: localFlow(4), 6: localFlow(6) }
  }

  close(): void {
    this.#setup.close()
    this.#object.close()
    KernelHarness.closeAll()
  }

  /**
   * Runs `dpr_xdp` or a baseline program.
   * @returns ns per packet, including the time to restore the packet
   * @throws Error if a packet got an unexpected verdict
   */
  run(program: XdpProgram, name: PacketName, packets: number, clients: Clients = 'same'): number {
    const { fields, verdict, counter } = PACKETS[name]
    const frame = frameOf(fields, OWN_MAC)
    const { view, bytes } = this.#setup
    bytes.set(frame, SETUP.frames[0])
    bytes.set(frameOf(PACKETS.ack.fields, OWN_MAC), SETUP.frames[1])
    const [kind, number] = typeof clients === 'string' ? [clients, this.#next] : (['random', clients.random] as const)
    view.setUint32(SETUP.clients, CLIENTS[kind], true)
    view.setUint32(SETUP.number, kind === 'handshakes' ? 2 * number : number, true)
    const isOurs = program === 'dpr_xdp'
    if (program !== this.#program) {
      const fd = isOurs ? this.#harness.programs.fd(program)! : this.#object.programs[program]
      putInMap(this.#object.maps.measured, Buffer.alloc(4), Buffer.from(Uint32Array.of(fd).buffer))
      this.#program = program
    }
    this.#dropEvents()
    const before = counter && this.#counted(counter)
    const ns = checked(name, runRepeatedly(this.#object.programs.again, frame, packets), isOurs ? verdict : XDP_TX)
    const counted = isOurs && counter !== undefined ? this.#counted(counter) - before! : packets
    if (counted !== packets) throw new Error(`${name}: ${counter} counted only ${counted} of ${packets} packets`)
    return ns
  }

  /** Runs a program on SYNs of new clients. */
  runSyns(program: XdpProgram): number {
    const ns = this.run(program, 'syn', BURST, 'next')
    this.#next += BURST
    return ns
  }

  /**
   * Runs the program of that family for traffic control, or one that does nothing, on a packet of a known flow that stays on
   * this host, which changes nothing in it.
   */
  runLocal(program: Family | 'nothing', packets: number): number {
    const { fd, frame } =
      program === 'nothing' ? { ...this.#local[4], fd: this.#object.programs.nothing_tc } : this.#local[program]
    return checked('local', runRepeatedly(fd, frame, packets), TC_ACT_OK)
  }

  /**
   * Opens the flows of clients 0 to `flows` − 1.
   * @returns ns per ACK, which inserts a flow into the map
   * @throws Error if a flow is missing afterwards
   */
  async fill(flows: number): Promise<number> {
    const synNs = this.runSyns('dpr_xdp')
    let handshakesNs = 0
    for (this.#next = 0; this.#next < flows; this.#next += BURST / 2) {
      const packets = Math.min(BURST, 2 * (flows - this.#next))
      handshakesNs += packets * this.run('dpr_xdp', 'syn', packets, 'handshakes')
    }
    await sleep(LASTED_MS)
    for (this.#next = 0; this.#next < flows; this.#next += BURST) {
      this.run('dpr_xdp', 'ack', Math.min(BURST, flows - this.#next), 'next')
    }
    return handshakesNs / flows - synNs
  }

  /**
   * Runs the program for packets that leave, or one that does nothing, on a packet that goes as it is, as all do that do not
   * come from an alias address.
   */
  runLeaving(program: 'dpr_reply' | 'nothing', packets: number): number {
    const isOurs = program === 'dpr_reply'
    const fd = isOurs ? this.#harness.programs.fd(program)! : this.#object.programs.nothing_tc
    const result = runRepeatedly(fd, frameOf({ source: '10.1.0.1', sourcePort: 80 }), packets)
    return checked('leaving', result, isOurs ? TC_ACT_UNSPEC : TC_ACT_OK)
  }

  #counted(name: layout.KernelCounter): number {
    const { memory } = this.#harness
    let sum = 0
    for (let lane = 0; lane < memory.maps.processors; lane++) {
      const at = lane * PER_CPU.bytes + PER_CPU.counters + KERNEL_COUNTERS.indexOf(name) * 8
      sum += Number(memory.perCpu.view.getBigUint64(at, true))
    }
    return sum
  }

  /**
   * Has members reached as on a host with one interface: what leaves by the one it came in by is sent back, others redirected.
   */
  #leaveWhereTheyCame(): void {
    const { view } = this.#harness.memory.shared
    const image = SHARED.images + (view.getUint32(SHARED.current, true) & 1) * CONFIG.bytes
    for (const member of [B, C]) {
      view.setUint32(image + CONFIG.members + member * MEMBER.bytes + MEMBER.ifindex, LOOPBACK_IFINDEX, true)
    }
  }

  /** Discards the events as if the worker had read them, and resets the handshake counts, which would signal a flood. */
  #dropEvents(): void {
    const { words, bytes } = this.#harness.memory.shared
    words[SHARED.read / 4] = words[SHARED.written / 4]!
    bytes.fill(0, SHARED.spans, SHARED.spans + SPANS * SPAN.bytes)
  }
}

function open(harness: KernelHarness, known: TcpFields, way: string): void {
  for (const packet of [{ ...known, ...PACKETS.syn.fields }, known]) {
    const went = harness.send(tcpPacket(packet))
    if (went !== way) throw new Error(`expected verdict ${way} for a packet, got ${went}`)
  }
}

function localFlow(family: Family): { fd: number; frame: Uint8Array } {
  useFamily(family)
  try {
    const harness = new KernelHarness({ localLimit: Infinity }, LOCAL_TABLE_ENTRIES)
    open(harness, LOCAL, 'local')
    return { fd: harness.programs.fd(family === 6 ? 'dpr_tc_ipv6' : 'dpr_tc')!, frame: frameOf(LOCAL) }
  } finally {
    useFamily(4)
  }
}

/** Packet with these fields; one of UDP has as many bytes as one of TCP. */
function packetOf({ isUdp, ...fields }: Fields): Uint8Array {
  return isUdp === true ? udpPacket({ ...fields, payload: new Uint8Array(12) }) : tcpPacket(fields)
}

/** @param to MAC address; zeros are the loopback device's, for which the frame is when a program of traffic control asks */
function frameOf(packet: Fields, to: Uint8Array = new Uint8Array(6)): Uint8Array {
  const bytes = packetOf(packet)
  const etherType = isIpv6Packet(bytes, 0) ? [0x86, 0xdd] : [0x08, 0x00]
  return Uint8Array.from([...to, ...ROUTER_MAC, ...etherType, ...bytes])
}

function checked(name: string, { verdict, nanoseconds }: ReturnType<typeof runRepeatedly>, wanted: number): number {
  if (verdict === wanted) return nanoseconds
  throw new Error(`${name}: the program returned ${verdict}, expected ${wanted}`)
}
