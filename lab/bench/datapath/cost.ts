/**
 * Measures the eBPF program's cost in ns per packet: the time that the kernel reports for a test run (program-runs.ts),
 * minus the time of an empty program. Packet types are interleaved, so background load affects them equally.
 *
 * The targets are multiples of a reference that is measured in the same round: the XDP test run of the empty program.
 */
import { type Clients, MANY_FLOWS, openRuns, type PacketName, type ProgramRuns, type Program } from './program-runs.ts'
import { interleave } from '../compare.ts'
import { pauseRun, type RunContext } from '../context.ts'
import { count, fixed } from '../format.ts'
import { median, pairedRatios } from '../statistics.ts'
import { type BenchResult, RATIO_COLUMNS, ratioRow, SERIES_COLUMNS, tableOf } from '../tables.ts'

const PACKETS = 200_000
/** Rounds for each of `--pairs`. The default gives 9 rounds, and a confidence interval needs 6. */
const ROUNDS = 3

type Runs = Record<'xdp' | 'tc', ProgramRuns>

interface PacketType {
  name: string
  /** Target for the program's own time ÷ the reference. */
  ratioMax?: number
  /** Returns the ns per packet of DPR's program, or of the baseline that is subtracted. */
  run: (runs: Runs, isBaseline: boolean) => number
}

function xdp(packet: PacketName, baseline: Program = 'nothing', clients?: Clients): PacketType['run'] {
  return (runs, isBaseline) => runs.xdp.run(isBaseline ? baseline : 'dpr_xdp', packet, PACKETS, clients)
}

const syns: PacketType['run'] = (runs, isBaseline) => runs.xdp.runSyns(isBaseline ? 'nothing' : 'dpr_xdp')
const egress: PacketType['run'] = (runs, isBaseline) =>
  runs.tc.runLeaving(isBaseline ? 'nothing' : 'dpr_egress', PACKETS)

function local(family: 4 | 6): PacketType {
  const name = `known local flow (tc), IPv${family}`
  return { name, run: (runs, isBaseline) => runs.tc.runLocal(isBaseline ? 'nothing' : family, PACKETS) }
}

function onTc(name: string, packet: PacketName): PacketType {
  return { name, run: ({ tc }, isBaseline) => tc.run(isBaseline ? 'nothing_tc' : 'dpr_tc', packet, PACKETS) }
}

// Each target is a budget in ns, divided by the 8 ns that the reference took on the AMD EPYC for which it was set.
const TCP: PacketType = { name: 'known flow, mac', ratioMax: 25 / 8, run: xdp('known, by mac') }
const UDP: PacketType = { name: 'known UDP flow, mac', run: xdp('known, of UDP') }
const TC_TCP = onTc('known flow (tc), mac', 'known, by mac')
const TC_UDP = onTc('known UDP flow (tc), mac', 'known, of UDP')
const [IPV4, IPV6] = [local(4), local(6)]

const FEW_FLOWS: readonly PacketType[] = [
  TCP,
  UDP,
  TC_TCP,
  TC_UDP,
  { name: 'known flow, ipip', ratioMax: 60 / 8, run: xdp('known, by ipip', 'move') },
  { name: 'new flow, mac', ratioMax: 120 / 8, run: syns },
  { name: 'not addressed to a VIP', ratioMax: 15 / 8, run: xdp('not ours') },
  { name: 'unmodified egress packet (tc)', ratioMax: 5 / 8, run: egress },
  IPV4,
  IPV6,
]

/** Packets of known flows in random order, which miss the CPU caches. */
const RANDOM_FLOWS: readonly PacketType[] = [
  { random: 1_000, ratioMax: 30 / 8 },
  { random: 100_000, ratioMax: 170 / 8 },
  { random: MANY_FLOWS, ratioMax: 250 / 8 },
].map(({ random, ratioMax }) => ({
  name: `known flow, mac, ${count(random)} flows`,
  ratioMax,
  run: xdp('ack', 'nothing', { random }),
}))

type Sample = { wholeNs: number; subtractedNs: number; problems: string[] }
const OWN_TIME = { figure: ({ wholeNs, subtractedNs }: Sample) => wholeNs - subtractedNs, show: fixed(0, 'ns') }

export async function bench(context: RunContext): Promise<BenchResult> {
  const runs = { xdp: openRuns(context), tc: openRuns(context, { hook: 'tc' }) }
  const few = await measure(context, runs, FEW_FLOWS)
  context.say(`  opening ${count(MANY_FLOWS)} flows`)
  const synNs = syns(runs, false) - syns(runs, true)
  const ackNs = runs.xdp.connect(MANY_FLOWS) - synNs
  await runs.xdp.confirm()
  const all = [...few, ...(await measure(context, runs, RANDOM_FLOWS))]
  const costs = costTable(all, ackNs)
  const ratioOf = (name: string, atMost: number, ...types: [PacketType, PacketType]) => {
    const [ours, reference] = types.map((type) => few[FEW_FLOWS.indexOf(type)]!.samples)
    return ratioRow({ name, target: { atMost } }, OWN_TIME, ours!, reference!)
  }
  const ratios = tableOf({
    title: 'Cost ratios between packet types',
    how: 'Ratios of own times, computed per round.',
    rows: [
      ratioOf('known local flow (tc), IPv6 ÷ IPv4', 1.3, IPV6, IPV4),
      ratioOf('known flow, mac, UDP ÷ TCP', 1.2, UDP, TCP),
      ratioOf('known flow (tc), mac, UDP ÷ TCP', 1.2, TC_UDP, TC_TCP),
    ],
    columns: RATIO_COLUMNS,
  })
  const rows = all.map(({ name, ratioMax, samples, referenceNs }) => ({
    name,
    // The target in ns on this machine.
    atMost: ratioMax && ratioMax * median(referenceNs),
    wholeNs: samples.map(({ wholeNs }) => wholeNs),
    subtractedNs: samples.map(({ subtractedNs }) => subtractedNs),
    referenceNs,
  }))
  return { sections: [costs, ratios], raw: { rows, ackNs } }
}

type Measured = Omit<PacketType, 'run'> & { samples: Sample[]; referenceNs: number[] }

async function measure(context: RunContext, runs: Runs, types: readonly PacketType[]): Promise<Measured[]> {
  const sample = async ({ run }: PacketType): Promise<Sample> => {
    // Test runs block the event loop. The pause lets signal handlers run.
    await pauseRun(context, 1)
    return { wholeNs: run(runs, false), subtractedNs: run(runs, true), problems: [] }
  }
  // The baseline of `TCP` is the reference.
  const runners = Object.fromEntries([TCP, ...types].map((type) => [type.name, () => sample(type)]))
  const show = (one: Sample): string => OWN_TIME.show(OWN_TIME.figure(one))
  const samples = await interleave(context, runners, { name: 'own time', show, rounds: context.options.pairs * ROUNDS })
  const referenceNs = samples[TCP.name]!.map(({ subtractedNs }) => subtractedNs)
  return types.map((type) => ({ ...type, samples: samples[type.name]!, referenceNs }))
}

export function costTable(all: readonly Measured[], ackNs: number) {
  const { figure, show } = OWN_TIME
  return tableOf({
    title: 'eBPF program, ns per packet',
    how:
      `BPF test runs of dpr_xdp, ${count(PACKETS)} packets each; ${all[0]!.samples.length} interleaved rounds. ` +
      'The time of a program that only returns XDP_TX is subtracted.\n' +
      'For ipip, the time to remove the outer header between packets is also subtracted.\n' +
      `The targets apply to the ratio to that program's time in the same round, here ${show(median(all[0]!.referenceNs))}.`,
    rows: all.map(({ name, ratioMax, samples, referenceNs }) => {
      const values = samples.map(figure)
      const target = ratioMax === undefined ? undefined : { atMost: ratioMax }
      const ratios = { name, values: pairedRatios(values, referenceNs), target, show: fixed(2) }
      return { name, samples, values, show, ratios }
    }),
    columns: {
      ...SERIES_COLUMNS,
      target: ({ ratios }) => SERIES_COLUMNS.target(ratios),
      verdict: ({ ratios }) => SERIES_COLUMNS.verdict(ratios),
      total: ({ samples }) => show(median(samples.map(({ wholeNs }) => wholeNs))),
      subtracted: ({ samples }) => show(median(samples.map(({ subtractedNs }) => subtractedNs))),
      ratio: ({ ratios }) => SERIES_COLUMNS.median(ratios),
    },
    remarks: [`the cost of a new flow is that of its SYN; the following ACK takes ${show(ackNs)} on average`],
  })
}
