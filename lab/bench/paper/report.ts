/** Report of `dpr bench paper`: the measured results next to those in the paper, the targets, and the limitations. */
import type { Report, Section, Figure } from '../report.ts'
import { curveOf, loadOf, processorShare, saturation, speedup, keptUp, peak } from './findings.ts'
import type { Point } from './measure.ts'
import {
  SATURATED_RATE,
  SATURATED_USERS,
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
import type { DatapathName } from '../../spec.ts'
import type { ChartLine, Panel } from '../../charts/draw.ts'

const BASELINE = PAPER.saturation[TWO_HOSTS.name]!

interface Target {
  readonly what: string
  readonly paper: string
  readonly atLeast: number
  readonly measured: (points: readonly Point[]) => number | undefined
}

export function reportOf(points: readonly Point[], datapaths: readonly DatapathName[]): Report {
  const targets = datapaths.flatMap(targetsOf)
  const [figure2, figure3, figure4, figure5] = picturesOf(points, datapaths)
  return {
    title: 'Reproduction of the experiments in the DPR paper',
    summary: targets.map((target) => {
      const { value, verdict } = judged(target, points)
      return `${target.what}: ${value} (target ≥ ${target.atLeast}, paper ${target.paper}): ${verdict}`
    }),
    sections: [
      {
        title: 'Targets',
        text: [],
        table: {
          columns: ['', 'paper', 'target', 'measured', 'verdict'],
          rows: targets.map((target) => {
            const { value, verdict } = judged(target, points)
            return [target.what, target.paper, `≥ ${target.atLeast}`, value, verdict]
          }),
        },
      },
      { ...overhead(points, datapaths), figures: [figure2!, figure3!] },
      { ...scalability(points, datapaths), figures: [figure4!, figure5!] },
      limits(),
      ...refused(points),
    ],
    raw: { capacity: HOST_CAPACITY, points },
  }
}

function targetsOf(datapath: DatapathName): Target[] {
  const stateful = datapath === 'bpf' ? 0.98 : 0.95
  const ofPaper = (name: string): string => (PAPER.saturation[name]! / BASELINE).toFixed(3)
  return [
    ...THROUGH_DPR.filter(({ policy }) => policy === 'ring' || policy === 'hash').map((configuration): Target => ({
      what: `${datapath}: saturation, ${configuration.name} ÷ ${TWO_HOSTS.name}`,
      paper: ofPaper(configuration.name),
      atLeast: configuration.name === STATELESS ? 0.98 : stateful,
      measured: (points) => saturation(points, datapath, configuration),
    })),
    ...(['ring', 'above-average'] as const).map((policy): Target => ({
      what: `${datapath}: peak of 5 hosts with ${policy} ÷ ideal`,
      paper: 'about 1',
      atLeast: 0.98,
      measured: (points) => speedup(points, datapath, scaled(policy, 5)),
    })),
  ]
}

function judged({ measured, atLeast }: Target, points: readonly Point[]): { value: string; verdict: string } {
  const value = measured(points)
  if (value === undefined) return { value: 'no result', verdict: 'open' }
  return { value: ratio(value), verdict: value >= atLeast ? 'met' : 'missed' }
}

function overhead(points: readonly Point[], datapaths: readonly DatapathName[]): Section {
  const perSecond = (datapath: DatapathName | null, configuration: (typeof THROUGH_DPR)[number]): string => {
    const found = curveOf(points, datapath, configuration, 'get').filter((point) => loadOf(point) >= SATURATED_RATE)
    const sum = found.reduce((total, { achievedPerS }) => total + achievedPerS, 0)
    return found.length === 0 ? 'no result' : (sum / found.length).toFixed(1)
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
      rows: [
        [
          TWO_HOSTS.name,
          String(BASELINE),
          '1',
          ...datapaths.flatMap(() => [perSecond(null, TWO_HOSTS), '1', '–', '–']),
        ],
        ...THROUGH_DPR.map((configuration) => {
          const paper = PAPER.saturation[configuration.name]
          const cells = datapaths.flatMap((datapath) => {
            const [share, processor] = [
              saturation(points, datapath, configuration),
              processorShare(points, datapath, configuration),
            ]
            const redirected = curveOf(points, datapath, configuration, 'get').at(-1)?.redirected
            return [
              perSecond(datapath, configuration),
              shown(share, ratio),
              shown(redirected, percent),
              shown(processor, percent),
            ]
          })
          const ofPaper = paper === undefined ? ['–', '–'] : [String(paper), ratio(paper / BASELINE)]
          return [configuration.name, ...ofPaper, ...cells]
        }),
      ],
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

function limits(): Section {
  return {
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
}

/** Points whose packets did not go the way they should have: they are in no table and no picture. */
function refused(points: readonly Point[]): Section[] {
  const wrong = points.filter(({ problems }) => problems.length > 0)
  if (wrong.length === 0) return []
  return [
    {
      title: 'Refused',
      text: ['These data points failed validation and are excluded from all tables and charts.'],
      table: {
        columns: ['', 'load', 'reason'],
        rows: wrong.map((point) => [
          `${point.cell.engine ?? 'no DPR'}: ${point.cell.configuration.name}`,
          `${loadOf(point)} ${point.cell.load.kind === 'get' ? 'GET/s' : 'users per server'}`,
          point.problems.join('; '),
        ]),
      },
    },
  ]
}

function shown(value: number | undefined, show: (value: number) => string, otherwise = 'no result'): string {
  return value === undefined ? otherwise : show(value)
}

function ratio(value: number): string {
  return value.toFixed(3)
}

function percent(share: number): string {
  return `${(share * 100).toFixed(1)} %`
}

type Points = [number, number][]

/** The paper’s figures 2 to 5, with our figures in them: one panel for each engine. */
function picturesOf(points: readonly Point[], datapaths: readonly DatapathName[]): Figure[] {
  const each = (draw: (datapath: DatapathName) => Panel): Panel[] => datapaths.map(draw)
  return [
    {
      file: 'figure-2',
      caption: 'Throughput of DPR variants (figure 2 in the paper): achieved rate against requested rate.',
      panels: each((datapath) => throughput(points, datapath)),
    },
    {
      file: 'figure-3',
      caption:
        'Request delay of DPR variants (figure 3): mean response time at loads below saturation. A GET occupies ' +
        `a worker for ${HOST_CAPACITY.workMs} ms on average.`,
      panels: each((datapath) => delay(points, datapath)),
    },
    {
      file: 'figure-4',
      caption: 'Throughput against user equivalents per server (figure 4), for DPR and a centralized router.',
      panels: datapaths.flatMap((datapath) => [
        growth(points, datapath, 'ring'),
        growth(points, datapath, 'above-average'),
      ]),
    },
    {
      file: 'figure-5',
      caption:
        'Peak throughput against the number of servers (figure 5), compared with the ideal and with the ' +
        'results in the paper.',
      panels: each((datapath) => peakThroughput(points, datapath)),
    },
  ]
}

function throughput(points: readonly Point[], datapath: DatapathName): Panel {
  const curve = (from: DatapathName | null, configuration: Configuration): ChartLine =>
    line(
      configuration.name,
      curveOf(points, from, configuration, 'get').map((point) => [loadOf(point), point.achievedPerS]),
    )
  return {
    title: `Throughput, ${datapath} datapath`,
    x: { name: 'requested GET/s', min: 0 },
    y: { name: 'achieved GET/s', min: 0 },
    lines: [
      reference(curve(null, ONE_HOST)),
      reference(curve(null, TWO_HOSTS)),
      ...THROUGH_DPR.map((one) => curve(datapath, one)),
    ],
  }
}

function delay(points: readonly Point[], datapath: DatapathName): Panel {
  const curve = (from: DatapathName | null, configuration: Configuration): ChartLine => {
    const kept = curveOf(points, from, configuration, 'get').filter(keptUp)
    return line(
      configuration.name,
      kept.map(({ achievedPerS, getMs }) => [achievedPerS, getMs]),
    )
  }
  return {
    title: `Delay, ${datapath} datapath`,
    x: { name: 'achieved GET/s', min: 0 },
    y: { name: 'ms per GET', min: 0 },
    lines: [
      reference(curve(null, ONE_HOST)),
      reference(curve(null, TWO_HOSTS)),
      ...THROUGH_DPR.map((one) => curve(datapath, one)),
    ],
  }
}

function growth(points: readonly Point[], datapath: DatapathName, policy: 'ring' | 'above-average'): Panel {
  const curve = (configuration: Configuration, dashed: boolean): ChartLine => {
    const found = curveOf(points, datapath, configuration, 'surge')
    return {
      ...line(
        configuration.name,
        found.map((point) => [loadOf(point), point.achievedPerS]),
      ),
      dashed,
    }
  }
  const drawn = (which: 'ring' | 'above-average' | 'router', dashed: boolean): ChartLine[] =>
    SIZES.map((servers) => curve(scaled(which, servers), dashed)).filter(({ points: found }) => found.length > 0)
  return {
    title: `DPR (${policy}) and centralized, ${datapath} datapath`,
    x: { name: 'user equivalents per server', min: 0 },
    y: { name: 'GET/s', min: 0 },
    lines: [...drawn(policy, false), ...drawn('router', true)],
  }
}

function peakThroughput(points: readonly Point[], datapath: DatapathName): Panel {
  const single = peak(points, null, scaled(null, 1))
  const sizes = [1, ...SIZES]
  const measured = SCALING_POLICIES.map((policy) => {
    const peaks = SIZES.flatMap((servers): Points => {
      const value = peak(points, datapath, scaled(policy, servers))
      return value === undefined ? [] : [[servers, value]]
    })
    return line(policy === 'router' ? 'Centralized' : `DPR, ${policy}`, peaks)
  })
  const ideal = (factors: Readonly<Record<number, number>> | undefined): Points =>
    single === undefined
      ? []
      : sizes.flatMap((servers): Points => {
          const factor = factors === undefined ? 1 : factors[servers]
          return factor === undefined ? [] : [[servers, single * servers * factor]]
        })
  return {
    title: `Peak throughput, ${datapath} datapath`,
    x: { name: 'servers', min: 1 },
    y: { name: 'GET/s', min: 0 },
    lines: [
      reference(line('Ideal', ideal(undefined))),
      ...measured,
      reference(line('Centralized in the paper', ideal(PAPER.centralized))),
    ],
  }
}

function line(name: string, points: Points): ChartLine {
  return { name, points, symbols: true }
}

function reference(one: ChartLine): ChartLine {
  return { ...one, dashed: true }
}
