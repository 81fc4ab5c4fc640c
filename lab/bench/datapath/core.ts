/**
 * Measures the CPU time per packet of the forwarding decision alone (datapath/rules/core.ts), without devices or system
 * calls. One packet buffer is reused, like the datapath's slots, so it stays in the CPU cache as a freshly read packet
 * would. The flow table does not fit in the cache, so the results include its cache misses.
 */
import { COUNTER } from '../../../datapath/counters.ts'
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import { threadCpuMs } from '../../../system/linux/libc.ts'
import { put16 } from '../../../system/ip/bytes.ts'
import { VERDICT_IPIP, VERDICT_LOCAL, VERDICT_MAC } from '../../../datapath/rules/core.ts'
import { FLOW_TIMEOUT_MS, HALF_OPEN } from '../../../datapath/rules/flow-table.ts'
import { pauseRun, type RunContext } from '../context.ts'
import { count, fixed } from '../format.ts'
import { median } from '../statistics.ts'
import { type BenchResult, failedChecks, SERIES_COLUMNS, tableOf } from '../tables.ts'
import { B, C, Harness, P1 } from '../../harness/core-harness.ts'
import { tcpPacket } from '../../harness/packets.ts'
import { FLOW_ENTRIES_MAX } from '../../../datapath/flows/table-size.ts'

const ROUNDS = 9
/** Rounds before those that count, for the compiler. */
const WARM_UPS = 3
const PACKETS = 500_000
/** SYNs of a round: below the quarter of the table that half-open flows may take, so that none has to give way to another. */
const SYNS = 200_000
const MANY_FLOWS = 1_000_000
const HALF_OPEN_MS = FLOW_TIMEOUT_MS[HALF_OPEN]!

/** Ports of each client. A flow's number gives address and port; there is an IP header per client, its checksum made once. */
const PORTS = 62_500
const FIRST_PORT = 1_024
const FIRST_CLIENT = parseIpv4('10.9.0.1')
const CLIENTS = MANY_FLOWS / PORTS
const SLOT_BYTES = 128
const IP_AT = 34
const TCP_AT = IP_AT + 20
const PACKET_BYTES = 40

/** For each expected path: the member that the ring chooses for new flows, the verdict, and the counter. */
const PATHS = {
  mac: { ring: B, verdict: VERDICT_MAC, counter: COUNTER.packetsMac },
  ipip: { ring: C, verdict: VERDICT_IPIP, counter: COUNTER.packetsIpip },
  local: { ring: B, verdict: VERDICT_LOCAL, counter: COUNTER.packetsLocal },
}

interface Case {
  name: string
  /** `known`: ACKs of random open flows. `new`: one SYN per flow. `miss`: ACKs of flows that were never opened. */
  kind: 'known' | 'new' | 'miss'
  flows: number
  path: keyof typeof PATHS
}

const CASES: readonly Case[] = [
  { name: 'known flow, mac, 1 flow', kind: 'known', flows: 1, path: 'mac' },
  { name: 'known flow, mac, 1,000,000 flows', kind: 'known', flows: MANY_FLOWS, path: 'mac' },
  { name: 'known flow, ipip, 1 flow', kind: 'known', flows: 1, path: 'ipip' },
  { name: 'SYN of a new flow, mac', kind: 'new', flows: SYNS, path: 'mac' },
  { name: 'flow miss, delivered locally', kind: 'miss', flows: MANY_FLOWS, path: 'local' },
]

const nanoseconds = fixed(0, 'ns')

export async function bench(context: RunContext): Promise<BenchResult> {
  const raw: ReturnType<typeof measure>[] = []
  for (const spec of CASES) {
    // A case blocks for seconds. The pause lets signal handlers run.
    await pauseRun(context, 1)
    raw.push(measure(spec))
    context.say(`  ${spec.name}: ${nanoseconds(median(raw.at(-1)!.nsPerPacket))}`)
  }
  const loopNs = median(raw.map((row) => row.loopNs))
  const times = tableOf({
    title: 'Forwarding decision alone',
    how:
      `CPU time, median of ${ROUNDS} rounds of ${count(PACKETS)} packets (SYNs: ${count(SYNS)}, TCP ` +
      'checksum verified). With multiple flows, each packet belongs to a uniformly random flow.',
    rows: raw,
    columns: {
      median: ({ nsPerPacket }) => nanoseconds(median(nsPerPacket)),
      min: ({ nsPerPacket }) => nanoseconds(Math.min(...nsPerPacket)),
      max: ({ nsPerPacket }) => nanoseconds(Math.max(...nsPerPacket)),
    },
    remarks: [`every result includes ${loopNs.toFixed(1)} ns for choosing a flow and writing its port`],
  })
  const rates = tableOf({
    title: 'Forwarding decision alone, packets per second',
    how: `The same ${ROUNDS} rounds, on one dedicated thread.`,
    rows: raw
      .filter(({ known }) => known)
      .map((row) => ({
        ...row,
        values: row.nsPerPacket.map((ns) => 1e9 / ns),
        show: fixed(2, 'M/s', 1e-6),
      })),
    columns: SERIES_COLUMNS,
  })
  return { sections: [times, rates], raw }
}

function measure(spec: Case) {
  const { name, kind, flows } = spec
  const core = new CoreBench(spec)
  const rounds = Array.from({ length: WARM_UPS + ROUNDS }, () => core.round())
  const loops = Array.from({ length: WARM_UPS + 1 }, () => timed(PACKETS, () => core.loopAlone()))
  return {
    name,
    known: kind === 'known',
    flows,
    nsPerPacket: rounds.slice(WARM_UPS).map(({ ns }) => ns),
    verdictSums: rounds.slice(WARM_UPS).map(({ sum }) => sum),
    // Cost of the loop without the decision.
    loopNs: loops.at(-1)!.ns,
    problems: [...new Set(rounds.flatMap(({ problems }) => problems))],
  }
}

/** Measures the CPU time per packet of a loop. The loop returns a sum, so that the compiler cannot remove it. */
function timed(packets: number, loop: () => number): { sum: number; ns: number } {
  const startedMs = threadCpuMs()
  const sum = loop()
  return { sum, ns: ((threadCpuMs() - startedMs) * 1e6) / packets }
}

class CoreBench {
  readonly #spec: Case
  readonly #harness: Harness
  readonly #syns = templates('S')
  readonly #acks = templates('A')

  constructor(spec: Case) {
    this.#spec = spec
    this.#harness = new Harness({ ring: Uint16Array.of(PATHS[spec.path].ring) }, FLOW_ENTRIES_MAX)
    if (spec.kind !== 'known') return
    for (let first = 0; first < spec.flows; first += SYNS) {
      const end = Math.min(first + SYNS, spec.flows)
      this.#each(this.#syns, first, end)
      this.#each(this.#acks, first, end)
    }
  }

  round(): { sum: number; ns: number; problems: string[] } {
    const { kind, flows, path } = this.#spec
    const { verdict, counter } = PATHS[path]
    const harness = this.#harness
    const table = harness.core.flows
    const packets = kind === 'new' ? flows : PACKETS
    // The flows of the previous round expire first. They are young, then half-open, so this takes several ticks.
    if (kind === 'new') for (; table.entries > 0; harness.nowMs += HALF_OPEN_MS) harness.core.tick(harness.nowMs)
    const before = harness.shared.values[counter]!
    const { sum, ns } = timed(packets, () => (kind === 'new' ? this.#each(this.#syns, 0, flows) : this.#random(flows)))
    const counted = harness.shared.values[counter]! - before
    const entries = kind === 'miss' ? 0 : flows
    const problems = failedChecks(
      sum !== packets * verdict && `the sum of all verdicts is ${sum}, expected ${packets * verdict}`,
      counted !== packets && `the core counted ${counted} of ${packets} packets`,
      table.entries !== entries && `the flow table has ${table.entries} entries, expected ${entries}`,
      table.evicted > 0 && `${table.evicted} flows were evicted`,
    )
    return { sum, ns, problems }
  }

  /** Decides on one packet of each flow from `first` to `end` − 1. */
  #each(packets: Uint8Array, first: number, end: number): number {
    const { core, nowMs } = this.#harness
    let sum = 0
    for (let flow = first; flow < end; flow++) {
      sum += core.decide(packets, write(packets, flow), PACKET_BYTES, false, false, nowMs)
    }
    return sum
  }

  #random(flows: number): number {
    const { core, nowMs } = this.#harness
    const bytes = this.#acks
    let sum = 0
    let random = 0x2545_f491
    for (let i = 0; i < PACKETS; i++) {
      random = xorshift(random)
      sum += core.decide(bytes, write(bytes, (random >>> 0) % flows), PACKET_BYTES, false, false, nowMs)
    }
    return sum
  }

  /** Does everything that a round does, but the decision. */
  loopAlone(): number {
    const { flows } = this.#spec
    let sum = 0
    let random = 0x2545_f491
    for (let i = 0; i < PACKETS; i++) {
      random = xorshift(random)
      sum += write(this.#acks, (random >>> 0) % flows)
    }
    return sum
  }
}

/** Next random number by xorshift (Marsaglia 2003), 32 bits, never 0. */
function xorshift(state: number): number {
  let x = state
  x ^= x << 13
  x ^= x >>> 17
  x ^= x << 5
  return x
}

/**
 * Makes the packet of a flow, in the slot of its client. Port and low word of the sequence number always have the same
 * sum, so the TCP checksum of the template stays right.
 * @returns where its IP header starts
 */
function write(bytes: Uint8Array, flow: number): number {
  const client = (flow / PORTS) | 0
  const port = FIRST_PORT + flow - client * PORTS
  const at = client * SLOT_BYTES
  put16(bytes, at + TCP_AT, port)
  put16(bytes, at + TCP_AT + 6, 0xffff - port)
  return at + IP_AT
}

function templates(flags: 'S' | 'A'): Uint8Array {
  const bytes = new Uint8Array(CLIENTS * SLOT_BYTES)
  for (let client = 0; client < CLIENTS; client++) {
    const source = formatIpv4(FIRST_CLIENT + client)
    const sequence = 0xffff - FIRST_PORT
    const packet = tcpPacket({ source, sourcePort: FIRST_PORT, sequence, destination: P1, flags })
    bytes.set(packet, client * SLOT_BYTES + IP_AT)
  }
  return bytes
}
