/**
 * Runs the eBPF programs on synthetic packets with BPF test runs, to measure ns per packet without devices, drivers or
 * other kernel code. `dpr_xdp` modifies its packets, so cost.bpf.c restores the packet before each run. That overhead
 * is measured with an empty program.
 *
 * The worker side of the shared memory is set up as in a daemon, except that events from the eBPF programs are
 * discarded. A million packets per second produce more events than a worker can read.
 */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import {
  CONFIG,
  KERNEL_COUNTERS,
  type KernelCounter,
  PER_CPU,
  MEMBER,
  SHARED,
  SPAN,
  SPANS,
} from '../../../datapath/kernel/state/layout.ts'
import { type KernelObject, loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { putInMap, runRepeatedly } from '../../harness/bpf-calls.ts'
import { compileForKernel } from '../../harness/compile.ts'
import { B, C, tableOf } from '../../harness/core-harness.ts'
import { KernelHarness, OWN_MAC } from '../../harness/kernel-harness.ts'
import { type TcpFields, tcpPacket, udpPacket, useFamily } from '../../harness/packets.ts'
import { Mapping } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { isIpv6Packet } from '../../../datapath/packet/checksum.ts'

const PROGRAMS = ['again', 'nothing', 'move', 'nothing_tc'] as const
const MAPS = ['measured', '.bss'] as const
/** Offsets in `setup` of cost.bpf.c, and its size. */
const SETUP = { frame: 0, clients: 56, number: 60, bytes: 64 } as const
const CLIENTS = { same: 0, next: 1, random: 2 } as const

const ETHERNET_BYTES = 14
/** Interface on which packets of a test run arrive. */
const LOOPBACK_IFINDEX = 1
const XDP_PASS = 2
const XDP_TX = 3
const TC_ACT_OK = 0
const TC_ACT_UNSPEC = 0xffff_ffff
/** Handshakes of a burst: so many a second are no flood, and so much news finds room. */
const BURST = 8_000
/** Handshakes that begin at once to fill the table: few enough that hardly any displaces another. */
const FILLING_BURST = 1_000
const CHANCES = 4
/** Time after which a flow that goes on is news once more, ms. */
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
} as const satisfies Record<string, { fields: Fields; verdict: number; counter: KernelCounter | undefined }>
type PacketName = keyof typeof PACKETS
type Family = 4 | 6
/** Packet of a flow to a daemon of its own, which serves everything itself. */
const LOCAL: TcpFields = { flags: 'A', sequence: 1_001, sourcePort: 7 }
const LOCAL_TABLE_ENTRIES = 1_024

/** Clients that send the packets of a run: one, a new one each time, or any of so many. */
type Clients = 'same' | 'next' | { random: number }

export class ProgramRuns {
  readonly #object: KernelObject<(typeof PROGRAMS)[number], (typeof MAPS)[number]>
  readonly #setup: Mapping
  readonly #harness: KernelHarness
  readonly #local: Readonly<Record<Family, { fd: number; frame: Uint8Array }>>
  /** Number of clients that have been used so far. */
  #next = 0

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
   * Runs `dpr_xdp`, or what it is compared with, on so many packets.
   * @returns ns per packet, with those that writing the packet takes
   * @throws Error if the program did something else with one of them than it should
   */
  run(program: 'dpr_xdp' | 'nothing' | 'move', name: PacketName, packets: number, clients: Clients = 'same'): number {
    const { ns, counted } = this.#test(program, name, packets, clients)
    if (program !== 'dpr_xdp' || counted === undefined || counted === packets) return ns
    throw new Error(`${name}: ${PACKETS[name].counter} counted only ${counted} of ${packets} packets`)
  }

  #test(
    program: 'dpr_xdp' | 'nothing' | 'move',
    name: PacketName,
    packets: number,
    clients: Clients,
  ): { ns: number; counted: number | undefined } {
    const { fields, verdict, counter } = PACKETS[name]
    const frame = frameOf(fields, OWN_MAC)
    const { view, bytes } = this.#setup
    bytes.set(frame, SETUP.frame)
    const [kind, number] = typeof clients === 'string' ? [clients, this.#next] : (['random', clients.random] as const)
    view.setUint32(SETUP.clients, CLIENTS[kind], true)
    view.setUint32(SETUP.number, number, true)
    const isOurs = program === 'dpr_xdp'
    const fd = isOurs ? this.#harness.programs.fd(program)! : this.#object.programs[program]
    putInMap(this.#object.maps.measured, Buffer.alloc(4), wordOf(fd))
    this.#dropNews()
    const before = counter && this.#counted(counter)
    const result = runRepeatedly(this.#object.programs.again, frame, packets)
    const counted = counter && this.#counted(counter) - before!
    return { ns: checked(name, result, isOurs ? verdict : XDP_TX), counted }
  }

  /** Runs a program on new flows: SYNs of clients that nobody knows yet. */
  runSyns(program: 'dpr_xdp' | 'nothing', bursts: number): number {
    let ns = 0
    for (let i = 0; i < bursts; i++) {
      ns += this.run(program, 'syn', BURST, 'next') / bursts
      this.#next += BURST
    }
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
   * Opens flows of the clients 0 to `flows` − 1, by their SYNs and ACKs.
   * @returns ns per ACK, which puts a flow into the map
   * @throws Error if one of them is not there in the end
   */
  async fill(flows: number): Promise<number> {
    const handshakes = (): number =>
      this.#eachBurst(flows, () => {
        this.#test('dpr_xdp', 'syn', FILLING_BURST, 'next')
        return this.#test('dpr_xdp', 'ack', FILLING_BURST, 'next').ns
      })
    const ackNs = handshakes()
    // Handshakes that begin at once may displace each other, and get other chances, nearly alone.
    for (let i = 0; i < CHANCES; i++) handshakes()
    await sleep(LASTED_MS)
    this.#eachBurst(flows, () => this.run('dpr_xdp', 'ack', FILLING_BURST, 'next'))
    return ackNs
  }

  /** @returns the mean of what `act` does */
  #eachBurst(flows: number, act: () => number): number {
    let sum = 0
    for (this.#next = 0; this.#next < flows; this.#next += FILLING_BURST) sum += act()
    return (sum * FILLING_BURST) / flows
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

  #counted(name: KernelCounter): number {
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

  /** Drops news as if the worker had read it, and as if the last second's handshakes were over: else they look like a flood. */
  #dropNews(): void {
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
  const frame = new Uint8Array(ETHERNET_BYTES + bytes.length)
  frame.set(to)
  frame.set([0x02, 0, 0, 0, 0, 0xfe], 6)
  frame.set(isIpv6Packet(bytes, 0) ? [0x86, 0xdd] : [0x08, 0x00], 12)
  frame.set(bytes, ETHERNET_BYTES)
  return frame
}

function checked(name: string, { verdict, nanoseconds }: ReturnType<typeof runRepeatedly>, wanted: number): number {
  if (verdict === wanted) return nanoseconds
  throw new Error(`${name}: the program returned ${verdict}, expected ${wanted}`)
}

function wordOf(value: number): Buffer {
  const word = Buffer.alloc(4)
  word.writeUInt32LE(value)
  return word
}
