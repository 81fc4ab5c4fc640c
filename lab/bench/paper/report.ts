/** Report of `dpr bench paper`: the measured results next to those in the paper, the targets, and the limitations. */
import type { Report, Section, Figure } from '../report.ts'
import { type Curve, curveOf, loadOf, processorShare, saturation, speedup, keptUp, peak } from './findings.ts'
import type { Point } from './measure.ts'
import {
  SATURATED_USERS,
  type Cell,
  type Configuration,
  HOST_CAPACITY,
  ONE_HOST,
  PAPER,
  scaled,
  SCALING_POLICIES,
  SIZES,
  STATELESS,
  THROUGH_DPR,
  TWO_HOSTS,
} from './plan.ts'
import { fixed, type Format, ratio } from '../format.ts'
import { verdictOf } from '../tables.ts'
import type { DatapathName } from '../../spec.ts'
import type { ChartLine, Panel } from '../../charts/draw.ts'

const BASELINE = PAPER.saturation[TWO_HOSTS.name]!
const POLICIES = ['ring', 'above-average'] as const
const percent = fixed(1, '%', 100)

export function reportOf(points: readonly Point[], datapaths: readonly DatapathName[]): Report {
  const targets = datapaths.flatMap((datapath) => targetsOf(points, datapath))
  const figures = picturesOf(points, datapaths)
  return {
    title: 'Reproduction of the experiments in the DPR paper',
    summary: targets.map(
      ([what, paper, target, value, verdict]) => `${what}: ${value} (target ${target}, paper ${paper}): ${verdict}`,
    ),
    sections: [
      { title: 'Targets', text: [], table: { columns: ['', 'paper', 'target', 'measured', 'verdict'], rows: targets } },
      { ...overhead(points, datapaths), figures: figures.slice(0, 2) },
      { ...scalability(points, datapaths), figures: figures.slice(2) },
      LIMITATIONS,
      ...refused(points),
    ],
    raw: { capacity: HOST_CAPACITY, points },
  }
}

/** Returns the rows of the table of targets. */
function targetsOf(points: readonly Point[], datapath: DatapathName): string[][] {
  const row = (what: string, paper: string, atLeast: number, value: number | undefined): string[] => {
    const verdict = value === undefined ? 'open' : verdictOf(value >= atLeast)
    return [`${datapath}: ${what}`, paper, `≥ ${atLeast}`, shown(value, ratio), verdict]
  }
  return [
    ...THROUGH_DPR.filter(({ policy }) => policy === 'ring' || policy === 'hash').map((configuration) => {
      const { name } = configuration
      const atLeast = name === STATELESS || datapath === 'bpf' ? 0.98 : 0.95
      const paper = ratio(PAPER.saturation[name]! / BASELINE)
      return row(`saturation, ${name} ÷ ${TWO_HOSTS.name}`, paper, atLeast, saturation(points, datapath, configuration))
    }),
    ...POLICIES.map((policy) =>
      row(`peak of 5 hosts with ${policy} ÷ ideal`, 'about 1', 0.98, speedup(points, datapath, scaled(policy, 5))),
    ),
  ]
}

function overhead(points: readonly Point[], datapaths: readonly DatapathName[]): Section {
  const baseline = [shown(peak(points, null, TWO_HOSTS, 'get'), fixed(1)), '1', '–', '–']
  const row = (configuration: Configuration): string[] => {
    const paper = PAPER.saturation[configuration.name]
    const cells = datapaths.flatMap((datapath) => [
      shown(peak(points, datapath, configuration, 'get'), fixed(1)),
      shown(saturation(points, datapath, configuration), ratio),
      shown(curveOf(points, datapath, configuration, 'get').at(-1)?.redirected, percent),
      shown(processorShare(points, datapath, configuration), percent),
    ])
    return [configuration.name, shown(paper, String, '–'), shown(paper && paper / BASELINE, ratio, '–'), ...cells]
  }
  return {
    title: 'Overhead (section 4.1)',
    text: [
      `Two clients send requests at a constant rate, as in SPECweb96. A server has ${HOST_CAPACITY.workers} ` +
        `workers, and a GET occupies a worker for ${HOST_CAPACITY.workMs} ms on average. A server therefore ` +
        `saturates at ${HOST_CAPACITY.getsPerSecond} GET/s, like the servers in the paper. Imbalanced: all ` +
        'requests arrive at one host. Balanced: each host gets half.',
      'The table also includes a policy that the paper only proposes: redirect only the load above the average.',
    ],
    table: {
      columns: [
        '',
        'paper, GET/s',
        '÷ 2-Host',
        ...datapaths.flatMap((datapath) => [`${datapath}, GET/s`, '÷ 2-Host', 'redirected', 'CPU']),
      ],
      rows: [[TWO_HOSTS.name, String(BASELINE), '1', ...datapaths.flatMap(() => baseline)], ...THROUGH_DPR.map(row)],
    },
  }
}

function scalability(points: readonly Point[], datapaths: readonly DatapathName[]): Section {
  return {
    title: 'Scalability (section 4.2)',
    text: [
      'A fixed user population follows the Surge model: heavy-tailed file sizes, Zipf popularity, pages with ' +
        `embedded objects and heavy-tailed think times. Peak is the mean throughput at ${SATURATED_USERS} or ` +
        'more user equivalents per server. Ideal is the peak of one host without DPR times the number of ' +
        'servers. The centralized router is an additional host.',
    ],
    table: {
      columns: ['peak ÷ ideal', ...SIZES.map((size) => `${size} servers`)],
      rows: [
        ['paper: DPR', ...SIZES.map(() => 'about 1')],
        ['paper: centralized', ...SIZES.map((size) => shown(PAPER.centralized[size], ratio, 'about 1'))],
        ...datapaths.flatMap((datapath) =>
          SCALING_POLICIES.map((policy) => [
            `${datapath}: ${policy === 'router' ? 'centralized' : `DPR, ${policy}`}`,
            ...SIZES.map((size) => shown(speedup(points, datapath, scaled(policy, size)), ratio)),
          ]),
        ),
      ],
    },
  }
}

const LIMITATIONS: Section = {
  title: 'Limitations',
  text: [
    'The hosts are network namespaces on one machine. Packets, datapaths, daemons and connections are real, ' +
      'but server work is emulated: a worker sleeps for the service time of a GET. Servers therefore saturate ' +
      'at the configured rate, not at the limit of the machine. The ratios show whether DPR wastes server ' +
      'capacity by sending requests to the wrong host, delaying them or dropping them.',
    'The ratios do not show the CPU overhead of DPR. The CPU column does: it is the share of one core that ' +
      'the daemon uses on a saturated host, including gossip and all other work. At 100 connections per ' +
      'second, most of this is fixed overhead. The column excludes packet processing in the kernel, including ' +
      'the eBPF program, which dpr bench cost measures.',
    'The centralized router in the paper became CPU-bound at four servers. Here the router forwards only a ' +
      'few hundred connections per second, so no bottleneck is expected. The result says nothing about larger ' +
      'clusters.',
  ],
}

/** Points whose packets did not go the way they should have: they are in no table and no picture. */
function refused(points: readonly Point[]): Section[] {
  const wrong = points.filter(({ problems }) => problems.length > 0)
  const text = ['These data points failed validation and are excluded from all tables and charts.']
  const rows = wrong.map(({ cell, problems }) => [
    `${cell.engine ?? 'no DPR'}: ${cell.configuration.name}`,
    describeLoad(cell),
    problems.join('; '),
  ])
  return rows.length === 0 ? [] : [{ title: 'Refused', text, table: { columns: ['', 'load', 'reason'], rows } }]
}

export function describeLoad({ load }: Cell): string {
  return load.kind === 'get' ? `${load.rate} GET/s` : `${load.users} users per server`
}

function shown(value: number | undefined, show: Format, otherwise = 'no result'): string {
  return value === undefined ? otherwise : show(value)
}

/** The paper’s figures 2 to 5, with our figures in them: one panel for each engine. */
function picturesOf(points: readonly Point[], datapaths: readonly DatapathName[]): Figure[] {
  return [
    {
      file: 'figure-2',
      caption: 'Throughput of DPR variants (figure 2 in the paper): achieved rate against requested rate.',
      panels: datapaths.map((datapath) => ({
        title: `Throughput, ${datapath} datapath`,
        x: { name: 'requested GET/s', min: 0 },
        y: { name: 'achieved GET/s', min: 0 },
        lines: overheadLines(points, datapath, throughput),
      })),
    },
    {
      file: 'figure-3',
      caption:
        'Request delay of DPR variants (figure 3): mean response time at loads below saturation. A GET occupies ' +
        `a worker for ${HOST_CAPACITY.workMs} ms on average.`,
      panels: datapaths.map((datapath) => ({
        title: `Delay, ${datapath} datapath`,
        x: { name: 'achieved GET/s', min: 0 },
        y: { name: 'ms per GET', min: 0 },
        lines: overheadLines(points, datapath, delay),
      })),
    },
    {
      file: 'figure-4',
      caption: 'Throughput against user equivalents per server (figure 4), for DPR and a centralized router.',
      panels: datapaths.flatMap((datapath) => POLICIES.map((policy) => growth(points, datapath, policy))),
    },
    {
      file: 'figure-5',
      caption:
        'Peak throughput against the number of servers (figure 5), compared with the ideal and with the ' +
        'results in the paper.',
      panels: datapaths.map((datapath) => peakThroughput(points, datapath)),
    },
  ]
}

type Points = ChartLine['points']

function throughput(...curve: Curve): Points {
  return curveOf(...curve).map((point) => [loadOf(point), point.achievedPerS])
}

function delay(...curve: Curve): Points {
  return curveOf(...curve).flatMap((point) => (keptUp(point) ? [[point.achievedPerS, point.getMs] as const] : []))
}

function line(name: string, points: Points, dashed = false): ChartLine {
  return { name, points, symbols: true, dashed }
}

function overheadLines(points: readonly Point[], datapath: DatapathName, draw: typeof delay): ChartLine[] {
  return [
    ...[ONE_HOST, TWO_HOSTS].map((baseline) => line(baseline.name, draw(points, null, baseline, 'get'), true)),
    ...THROUGH_DPR.map((variant) => line(variant.name, draw(points, datapath, variant, 'get'))),
  ]
}

function growth(points: readonly Point[], datapath: DatapathName, policy: (typeof POLICIES)[number]): Panel {
  const lines = [policy, 'router' as const]
    .flatMap((one) => SIZES.map((servers) => scaled(one, servers)))
    .map((variant) => line(variant.name, throughput(points, datapath, variant, 'surge'), variant.policy === 'router'))
  return {
    title: `DPR (${policy}) and centralized, ${datapath} datapath`,
    x: { name: 'user equivalents per server', min: 0 },
    y: { name: 'GET/s', min: 0 },
    lines: lines.filter((one) => one.points.length > 0),
  }
}

function peakThroughput(points: readonly Point[], datapath: DatapathName): Panel {
  const single = peak(points, null, scaled(null, 1), 'surge') ?? NaN
  const bySize = (valueAt: (servers: number) => number | undefined): Points =>
    [1, ...SIZES]
      .map((servers) => [servers, valueAt(servers) ?? NaN] as const)
      .filter(([, value]) => !Number.isNaN(value))
  const ideal = bySize((servers) => single * servers)
  const ofPaper = bySize((servers) => single * servers * (PAPER.centralized[servers] ?? NaN))
  const measured = SCALING_POLICIES.map((policy) => {
    const peaks = bySize((servers) => peak(points, datapath, scaled(policy, servers), 'surge'))
    return line(policy === 'router' ? 'Centralized' : `DPR, ${policy}`, peaks)
  })
  return {
    title: `Peak throughput, ${datapath} datapath`,
    x: { name: 'servers', min: 1 },
    y: { name: 'GET/s', min: 0 },
    lines: [line('Ideal', ideal, true), ...measured, line('Centralized in the paper', ofPaper, true)],
  }
}
