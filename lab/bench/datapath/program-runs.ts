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
import {
  CONFIG,
  KERNEL_COUNTERS,
  type KernelCounter,
  MEMBER,
  PER_CPU,
  SHARED,
  SPAN,
  SPANS,
} from '../../../datapath/kernel/state/layout.ts'
import { type KernelObject, loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { LOOPBACK_IFINDEX } from '../../../system/ip/protocols.ts'
import type { Scope } from '../context.ts'
import { putInMap, runRepeatedly } from '../../harness/bpf-calls.ts'
import { compileForKernel } from '../../harness/compile.ts'
import { B, C, tableOf } from '../../harness/core-harness.ts'
import { frameOf, KernelHarness, OWN_MAC } from '../../harness/kernel-harness.ts'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { type TcpFields, tcpPacket, udpPacket, useFamily } from '../../harness/packets.ts'
import { Mapping } from '../../../datapath/kernel/loader/bpf-maps.ts'
import { FLOW_ENTRIES_MAX } from '../../../datapath/flows/table-size.ts'

/** The two hooks: the program that restores the packet, the measured program, its baseline and their verdicts. */
const HOOKS = {
  xdp: { again: 'again', ours: 'dpr_xdp', nothing: 'nothing', baselineVerdict: 3, forwarded: 3, passed: 2 },
  tc: { again: 'again_tc', ours: 'dpr_tc', nothing: 'nothing_tc', baselineVerdict: 0, forwarded: 7, passed: 0 },
} as const
type Baseline = 'nothing' | 'move' | 'nothing_tc'
const MAPS = ['measured', '.bss'] as const
/** Offsets in `setup` of cost.bpf.c, and its size. */
const SETUP = { frames: [0, 56], clients: 112, number: 116, ports: 120, bytes: 124 } as const
const CLIENTS = { same: 0, next: 1, random: 2, handshakes: 3 } as const

/** The capacity of the default flow table. */
export const MANY_FLOWS = 1_000_000
const TC_ACT_OK = 0
const TC_ACT_UNSPEC = 0xffff_ffff
/** Packets of new flows per test run. More would count as a flood, or overflow the event ring. */
const BURST = 8_000
/** Time after which the next packet of a new flow causes a second event. */
const LASTED_MS = 2_500

type Fields = TcpFields & { isUdp?: true }

/** Packets without payload from clients behind a router. Those of known flows differ by the client's port. */
const PACKETS = {
  'known, by mac': { fields: { flags: 'A', sequence: 1_001, sourcePort: 5 }, counter: 'mac' },
  'known, of UDP': { fields: { isUdp: true, sourcePort: 8, destinationPort: 53 }, counter: 'mac' },
  'known, by ipip': { fields: { flags: 'A', sequence: 1_001, sourcePort: 6 }, counter: 'ipip' },
  'not ours': { fields: { destination: '10.3.3.3' }, counter: undefined },
  syn: { fields: { flags: 'S', sequence: 1_000 }, counter: 'mac' },
  ack: { fields: { flags: 'A', sequence: 1_001 }, counter: 'mac' },
} as const satisfies Record<string, { fields: Fields; counter: KernelCounter | undefined }>
export type PacketName = keyof typeof PACKETS
type Family = 4 | 6
/** Packet of a flow to a daemon of its own, which serves everything itself. */
const LOCAL: TcpFields = { flags: 'A', sequence: 1_001, sourcePort: 7 }
const LOCAL_TABLE_ENTRIES = 1_024

/** The senders of a run's packets: one client, a new one per packet or per handshake, or a random one of a number. */
export type Clients = 'same' | 'next' | 'handshakes' | { random: number }
export type Program = 'dpr_xdp' | 'dpr_tc' | Baseline

interface LocalFlow {
  harness: KernelHarness
  fd: number
  frame: Uint8Array
}

interface RunsOptions {
  hook?: keyof typeof HOOKS
  change?: Partial<Snapshot>
}

export class ProgramRuns {
  readonly #object: KernelObject<'again' | 'again_tc' | 'unmarked' | Baseline, (typeof MAPS)[number]>
  readonly #setup: Mapping
  readonly #perCpu: Mapping
  readonly #harness: KernelHarness
  readonly #hook: (typeof HOOKS)[keyof typeof HOOKS]
  readonly #local: Partial<Record<Family, LocalFlow>> = {}
  /** Numbers of the clients that have sent a SYN only, and of those that are connected. */
  #nextSyn = 2 ** 23
  #connected = 0
  /** The program that `again` currently calls. */
  #measuredFd: number | undefined

  /** @param flowTableEntries as a daemon's */
  constructor(flowTableEntries: number, { hook = 'xdp', change = {} }: RunsOptions = {}) {
    this.#hook = HOOKS[hook]
    const { path, remove } = compileForKernel(join(import.meta.dirname, 'cost.bpf.c'))
    const others = hook === 'tc' ? (['unmarked', 'nothing_tc'] as const) : (['nothing', 'move', 'nothing_tc'] as const)
    try {
      this.#object = loadObject({ path, programs: [this.#hook.again, ...others], maps: MAPS })
    } finally {
      remove()
    }
    this.#setup = new Mapping(this.#object.maps['.bss'], SETUP.bytes)
    this.#setup.view.setUint32(SETUP.ports, change.services?.length ?? 1, true)
    this.#harness = new KernelHarness({ ring: Uint16Array.of(C) }, flowTableEntries, { hasRealClock: true }, hook)
    const { lanes, processors } = this.#harness.memory.maps
    this.#perCpu = new Mapping(lanes, processors * PER_CPU.bytes)
    open(this.#harness, PACKETS['known, by ipip'].fields, 'ipip c')
    this.#harness.change({ tables: [tableOf({ ring: Uint16Array.of(B) })] })
    open(this.#harness, PACKETS['known, by mac'].fields, 'mac b')
    const ofUdp = packetOf(PACKETS['known, of UDP'].fields)
    for (const packet of [ofUdp, ofUdp]) this.#harness.send(packet)
    this.#harness.change(change)
    this.#leaveWhereTheyCame()
  }

  close(): void {
    this.#setup.close()
    this.#perCpu.close()
    this.#object.close()
    for (const { harness } of Object.values(this.#local)) harness.close()
    this.#harness.close()
  }

  /**
   * Runs DPR's program or a baseline program.
   * @returns ns per packet, including the time to restore the packet
   * @throws Error if a packet got an unexpected verdict
   */
  run(program: Program, name: PacketName, packets: number, clients: Clients = 'same', first = 0): number {
    const { again, ours, baselineVerdict, forwarded, passed } = this.#hook
    const { counter } = PACKETS[name]
    const frames = [name, 'ack' as const].map((one) => frameOf(packetOf(PACKETS[one].fields)))
    const { view, bytes } = this.#setup
    for (const [i, frame] of frames.entries()) {
      if (ours === 'dpr_xdp') frame.set(OWN_MAC)
      bytes.set(frame, SETUP.frames[i])
    }
    const [kind, number] = typeof clients === 'string' ? [clients, first] : (['random', clients.random] as const)
    view.setUint32(SETUP.clients, CLIENTS[kind], true)
    view.setUint32(SETUP.number, kind === 'handshakes' ? 2 * number : number, true)
    const isOurs = program === ours
    this.#measure(isOurs ? this.#harness.programs.fd(program)! : this.#object.programs[program as Baseline])
    this.#dropEvents()
    const before = counter && this.#counted(counter)
    const verdict = !isOurs ? baselineVerdict : counter === undefined ? passed : forwarded
    const ns = checked(name, runRepeatedly(this.#object.programs[again], frames[0]!, packets), verdict)
    const counted = isOurs && counter !== undefined ? this.#counted(counter) - before! : packets
    // The kernel may abandon a run, which is then repeated.
    if (counted < packets) throw new Error(`${name}: ${counter} counted only ${counted} of ${packets} packets`)
    return ns
  }

  /** Runs a program on SYNs of new clients. */
  runSyns(program: Program): number {
    return this.run(program, 'syn', BURST, 'next', (this.#nextSyn += BURST))
  }

  /** Runs the tc program of a family, or a baseline, on a packet of a known local flow. Needs the hook `tc`. */
  runLocal(program: Family | 'nothing', packets: number): number {
    const family = program === 'nothing' ? 4 : program
    const { fd, frame } = (this.#local[family] ??= localFlow(family))
    this.#measure(program === 'nothing' ? this.#object.programs.nothing_tc : fd)
    return checked('local', runRepeatedly(this.#object.programs.unmarked, frame, packets), TC_ACT_OK)
  }

  /** Connects more clients, and returns the program's own ns per connection. */
  connect(flows: number): number {
    let ns = -flows * this.run(this.#hook.nothing, 'syn', BURST, 'handshakes')
    for (let left = flows; left > 0; left -= BURST / 2) {
      const burst = Math.min(BURST / 2, left)
      ns += burst * this.run(this.#hook.ours, 'syn', 2 * burst, 'handshakes', this.#connected)
      this.#connected += burst
    }
    return (2 * ns) / flows
  }

  /** Lets all connections become established, so that they cause no more events. @throws Error if one is missing */
  async confirm(): Promise<void> {
    await sleep(LASTED_MS)
    for (let first = 0; first < this.#connected; first += BURST) {
      this.run(this.#hook.ours, 'ack', Math.min(BURST, this.#connected - first), 'next', first)
    }
  }

  /** Runs the egress program, or a baseline, on a packet that is not from an alias address and leaves unchanged. */
  runLeaving(program: 'dpr_egress' | 'nothing', packets: number): number {
    const isOurs = program === 'dpr_egress'
    const fd = isOurs ? this.#harness.programs.fd(program)! : this.#object.programs.nothing_tc
    const result = runRepeatedly(fd, frameOf(tcpPacket({ source: '10.1.0.1', sourcePort: 80 })), packets)
    return checked('leaving', result, isOurs ? TC_ACT_UNSPEC : TC_ACT_OK)
  }

  #measure(fd: number): void {
    if (fd === this.#measuredFd) return
    putInMap(this.#object.maps.measured, Buffer.alloc(4), Buffer.from(Uint32Array.of(fd).buffer))
    this.#measuredFd = fd
  }

  #counted(name: KernelCounter): number {
    const { processors } = this.#harness.memory.maps
    let sum = 0
    for (let cpu = 0; cpu < processors; cpu++) {
      sum += this.#perCpu.view.getUint32(
        cpu * PER_CPU.bytes + PER_CPU.counters + KERNEL_COUNTERS.indexOf(name) * 8,
        true,
      )
    }
    return sum
  }

  /** Makes the peers reachable through the interface on which packets arrive, so that XDP forwards to them. */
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

/** Returns test runs with the default flow table, which are closed at the end of the scope. */
export function openRuns({ defer }: Scope, options?: RunsOptions): ProgramRuns {
  const runs = new ProgramRuns(FLOW_ENTRIES_MAX, options)
  defer(() => runs.close())
  return runs
}

function open(harness: KernelHarness, known: TcpFields, way: string): void {
  for (const packet of [{ ...known, ...PACKETS.syn.fields }, known]) {
    const went = harness.send(tcpPacket(packet))
    if (went !== way) throw new Error(`expected verdict ${way} for a packet, got ${went}`)
  }
}

function localFlow(family: Family): LocalFlow {
  useFamily(family)
  try {
    const harness = new KernelHarness({ localLimit: Infinity }, LOCAL_TABLE_ENTRIES, { hasRealClock: true })
    open(harness, LOCAL, 'local')
    return { harness, fd: harness.programs.fd('dpr_tc')!, frame: frameOf(tcpPacket(LOCAL)) }
  } finally {
    useFamily(4)
  }
}

/** Packet with these fields; one of UDP has as many bytes as one of TCP. */
function packetOf({ isUdp, ...fields }: Fields): Uint8Array {
  return isUdp === true ? udpPacket({ ...fields, payload: new Uint8Array(12) }) : tcpPacket(fields)
}

function checked(name: string, { verdict, nanoseconds }: ReturnType<typeof runRepeatedly>, wanted: number): number {
  if (verdict === wanted) return nanoseconds
  throw new Error(`${name}: the program returned ${verdict}, expected ${wanted}`)
}
