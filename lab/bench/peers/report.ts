/** Pure functions that turn the results of `dpr bench peers` into text, tables and charts. */
import { OPEN_CONNECTIONS, type DeathResults, type DeathRun, PROBE_TIMEOUT_MS } from './failures.ts'
import { type DeathKind, DEATHS, type Plan } from './plan.ts'
import { KEPT_CONNECTIONS, type SpeedResults, type Visit } from './speed.ts'
import type { Figure, Report, Section } from '../report.ts'
import { median, summarize } from '../statistics.ts'
import type { Panel } from '../../charts/draw.ts'

export interface PeersResults {
  readonly plan: Plan
  readonly speed: SpeedResults
  readonly deaths: DeathResults
  readonly versions: Readonly<Record<string, string>>
}

export function peersReport(results: PeersResults): Report {
  const { plan, speed, deaths, versions } = results
  return {
    title: 'DPR compared with other load balancers',
    summary: summaryOf(results),
    sections: [setupSection(speed), ...speedSections(speed, plan.rounds), ...deathSections(deaths, plan)],
    raw: { plan, speed, deaths },
    versions,
  }
}

function setupSection({ setups, absences }: SpeedResults): Section {
  return {
    title: 'Setups',
    text: [
      'Three servers share one L2 segment, and the client is behind a router. HAProxy, nginx, nftables and ' +
        'IPVS run on a fourth host in that segment, with one VIP. DPR runs on the three servers, with three VIPs ' +
        'as in round-robin DNS. “Direct” means that the client connects to the servers without a load balancer.',
      'Only the proxies can terminate TLS, parse HTTP, retry a request on another server and queue requests. ' +
        'This benchmark uses none of these features.',
      'A result counts only if every server received its share of the traffic. The request counters of the ' +
        'servers verify this before the first run and in every run.',
    ],
    table: {
      columns: ['', 'configuration'],
      rows: setups.map(({ name, settings }) => [
        name,
        absences.find(({ setup }) => setup === name)?.reason ?? settings.join('; '),
      ]),
    },
  }
}

function summaryOf({ speed, deaths }: PeersResults): string[] {
  const ratios = speed.setups.flatMap(({ name }) => {
    const ratio = name === 'direct' ? undefined : ratioToDirect(speed, name, 'perGet')
    return ratio === undefined ? [] : [`${name} ${ratio.toFixed(2)}`]
  })
  const killed = deaths.runs.filter(({ death }) => death === 'forwarder-killed')
  const lost = killed.map(({ setup, fates }) => `${setup} ${fates.broken + fates.still} of ${fates.living}`)
  return [
    ...(ratios.length === 0 ? [] : [`GET/s with a connection per GET, direct = 1: ${ratios.join(', ')}.`]),
    ...(lost.length === 0 ? [] : [`Connections lost when the load balancer process is killed: ${lost.join(', ')}.`]),
    ...speed.absences.map(({ setup, reason }) => `${setup}: ${reason}.`),
  ]
}

const DIRECT = 'direct'

/** One figure of a visit, and what speaks against it. */
interface Reading {
  readonly value: number
  readonly problems: readonly string[]
}
type Read = (visit: Visit) => Reading

const perGet: Read = ({ perGet: { wrk, problems } }) => ({ value: wrk.requestsPerSecond, problems })
const kept: Read = ({ kept: { wrk, problems } }) => ({ value: wrk.requestsPerSecond, problems })
const latency =
  (which: 'p50' | 'p90' | 'p99' | 'p999'): Read =>
  ({ constant: { summary, problems } }) => ({ value: (summary.dueMs ?? summary.getMs)[which], problems })
const machine: Read = ({ constant: { machineSeconds, problems } }) => ({ value: machineSeconds, problems })
/** Processor time of that setup's own processes, whosever turn it was. */
const own =
  (setup: string): Read =>
  ({ constant: { ownSeconds, problems } }) => ({ value: ownSeconds[setup] ?? NaN, problems })

/** Figures of all rounds, by their number; undefined if one of them could not be verified, or there are none. */
function roundsOf({ visits }: SpeedResults, setup: string, read: Read): Map<number, number> | undefined {
  const here = visits.filter((visit) => visit.setup === setup)
  if (here.length === 0 || here.some((visit) => read(visit).problems.length > 0)) return undefined
  return new Map(here.map((visit) => [visit.round, read(visit).value]))
}

function valuesOf(results: SpeedResults, setup: string, read: Read): number[] | undefined {
  const rounds = roundsOf(results, setup, read)
  return rounds === undefined ? undefined : [...rounds.values()]
}

/** Compares a setup with the direct way round by round: what disturbs a round cancels. undefined if either has no figures. */
function beside(
  results: SpeedResults,
  setup: string,
  read: Read,
  compare: (ours: number, direct: number) => number,
): number[] | undefined {
  const [ours, direct] = [roundsOf(results, setup, read), roundsOf(results, DIRECT, read)]
  const compared = [...(ours ?? [])].flatMap(([round, value]) => {
    const reference = direct?.get(round)
    return reference === undefined ? [] : [compare(value, reference)]
  })
  return compared.length === 0 ? undefined : compared
}

const ratio = (ours: number, direct: number): number => ours / direct
const difference = (ours: number, direct: number): number => ours - direct

function ratioToDirect(results: SpeedResults, setup: string, how: 'perGet' | 'kept'): number | undefined {
  const ratios = beside(results, setup, how === 'perGet' ? perGet : kept, ratio)
  return ratios === undefined ? undefined : median(ratios)
}

const NONE = 'refused'

function shown(values: readonly number[] | undefined, show: (value: number) => string): string {
  if (values === undefined) return NONE
  const { median: middle, interval } = summarize(values)
  return interval === undefined ? show(middle) : `${show(middle)} (${show(interval.low)} to ${show(interval.high)})`
}

const whole = (value: number): string => Math.round(value).toLocaleString('en-US')
const two = (value: number): string => value.toFixed(2)
const one = (value: number): string => value.toFixed(1)

function speedSections(results: SpeedResults, rounds: number): Section[] {
  const present = results.setups.filter(({ name }) => results.visits.some(({ setup }) => setup === name))
  const names = present.map(({ name }) => name)
  const middles =
    `Medians of ${rounds} ${rounds === 1 ? 'round' : 'rounds'}, each with one run per ` +
    `setup${rounds < 6 ? '' : '; 95 % confidence interval in parentheses'}.`
  return [
    {
      title: 'Maximum throughput',
      text: [
        `wrk with ${KEPT_CONNECTIONS} connections, spread evenly over the addresses of each setup. ${middles}`,
        'All hosts share the cores of one machine, and CPU is the bottleneck. The results therefore measure ' +
          'the total work per GET: CPU time used by a load balancer is not available to the servers. A load ' +
          'balancer on a dedicated machine would not slow the servers down until it saturates.',
        ...refusals(results, names, 'a connection per GET', perGet),
        ...refusals(results, names, 'keep-alive', kept),
      ],
      table: {
        columns: ['', 'GET/s, a connection per GET', '÷ direct', 'GET/s, keep-alive', '÷ direct', 'redirected by DPR'],
        rows: names.map((name) => [
          name,
          shown(valuesOf(results, name, perGet), whole),
          name === DIRECT ? '1' : shown(beside(results, name, perGet, ratio), two),
          shown(valuesOf(results, name, kept), whole),
          name === DIRECT ? '1' : shown(beside(results, name, kept, ratio), two),
          redirected(results, name),
        ]),
      },
      ...(rounds > 1 ? { figures: [speedFigure(results, names)] } : {}),
    },
    {
      title: `Latency at ${whole(results.rate)} GET/s`,
      text: [
        'This rate is below a third of the maximum of the slowest setup, so no setup is saturated. Each GET ' +
          'uses a new connection. Latency is measured from the scheduled send time to the end of the response. ' +
          middles,
        ...refusals(results, names, 'at a constant rate', machine),
      ],
      table: {
        columns: ['', 'p50, ms', 'p99, ms', 'p99.9, ms'],
        rows: names.map((name) => [
          name,
          ...(['p50', 'p99', 'p999'] as const).map((which) => shown(valuesOf(results, name, latency(which)), two)),
        ]),
      },
      figures: [latencyFigure(results, names)],
    },
    {
      title: 'CPU time',
      text: [
        `CPU seconds per 1,000 GETs at ${whole(results.rate)} GET/s. ${middles}`,
        '“Whole machine” is all non-idle CPU time, minus that of the direct setup in the same round. It is the ' +
          'total cost of the load balancer, including softirqs and the extra work that an additional hop or ' +
          'connection causes on the client, router and servers.',
        '“Balancer processes” is the scheduler time of the proxy or the three DPR daemons, minus their idle ' +
          'usage during the direct run. nftables, IPVS and the eBPF datapath of DPR run in softirqs. No process ' +
          'is charged for that time, so it appears only in the first column.',
      ],
      table: {
        columns: ['', 'whole machine, above direct', 'balancer processes'],
        rows: names
          .filter((name) => name !== DIRECT)
          .map((name) => [
            name,
            shown(beside(results, name, machine, difference), signed),
            ownShown(beside(results, name, own(name), difference)),
          ]),
      },
    },
  ]
}

const signed = (value: number): string => `${value < 0 ? '−' : ''}${Math.abs(value).toFixed(3)}`

function ownShown(values: readonly number[] | undefined): string {
  if (values === undefined) return NONE
  return values.some(Number.isNaN) ? '–' : shown(values, signed)
}

function redirected({ visits }: SpeedResults, setup: string): string {
  const shares = visits.flatMap((visit) => (visit.setup === setup ? (visit.perGet.redirected ?? []) : []))
  return shares.length === 0 ? '–' : `${one(median(shares) * 100)} %`
}

/** Sentences on what could not be verified, and why. */
function refusals({ visits }: SpeedResults, names: readonly string[], what: string, read: Read): string[] {
  return names.flatMap((name) => {
    const problems = visits.filter(({ setup }) => setup === name).flatMap((visit) => read(visit).problems)
    return problems.length === 0 ? [] : [`No result for ${name}, ${what}: ${[...new Set(problems)].join('; ')}.`]
  })
}

function speedFigure({ visits }: SpeedResults, names: readonly string[]): Figure {
  const panel = (title: string, read: Read) => ({
    title,
    x: { name: 'round', min: 1 },
    y: { name: 'GET/s' },
    lines: names.map((name) => ({
      name,
      symbols: true,
      dashed: name === DIRECT,
      points: visits
        .filter((visit) => visit.setup === name && read(visit).problems.length === 0)
        .map((visit) => [visit.round, read(visit).value] as const),
    })),
  })
  return {
    file: 'speed',
    caption: 'GET/s in each round. A consistent order of the lines is more meaningful than any single point.',
    panels: [panel('A connection per GET', perGet), panel('Keep-alive', kept)],
  }
}

/** Percentiles, each with the number of GETs of which one takes longer. */
const PERCENTILES = [
  [2, 'p50'],
  [10, 'p90'],
  [100, 'p99'],
  [1_000, 'p999'],
] as const

function latencyFigure(results: SpeedResults, names: readonly string[]): Figure {
  return {
    file: 'latency',
    caption: 'Median, 90th, 99th and 99.9th percentile of GET latency.',
    panels: [
      {
        title: `At ${whole(results.rate)} GET/s`,
        x: { name: '1 in N GETs takes longer', log: true },
        y: { name: 'latency, ms', log: true },
        lines: names.flatMap((name) => {
          const points = PERCENTILES.flatMap(([oneOf, which]) => {
            const values = valuesOf(results, name, latency(which))
            return values === undefined ? [] : [[oneOf, median(values)] as const]
          })
          return points.length === 0 ? [] : [{ name, symbols: true, dashed: name === DIRECT, points }]
        }),
      },
    ],
  }
}

/** Answers to what an expert would ask about each death. */
const WORDS: Readonly<Record<DeathKind, readonly string[]>> = {
  'forwarder-killed': [
    'kill -9 simulates a crash. A supervisor restarts a proxy after 100 ms, which is the systemd default. The ' +
      'Debian unit for HAProxy uses that default. The unit for nginx has no Restart=, so the benchmark adds it. ' +
      'DPR restarts after 200 ms, as in its unit. If only an nginx worker dies, the master replaces it ' +
      'immediately, and connections on other workers survive.',
    'For DPR, the daemon on the first server is killed, and all new connections use the VIP of that server. ' +
      'nftables and IPVS have no process to kill: their rules and connection state are in the kernel.',
  ],
  'server-killed': [
    'The web server on the second host is killed with kill -9 and not restarted. Its connections are lost with ' +
      'every load balancer. A proxy retries a refused connection on the next server. A packet forwarder cannot, ' +
      'so new connections fail until a health check detects the failure. nftables has no health checks, and IPVS ' +
      'relies on keepalived or ldirectord, so a third of all connections fail until the rules are changed.',
  ],
  'server-cut': [
    'The switch port of the second host goes down silently. With DPR, this host is also an entry node. New ' +
      'connections use the VIP of another node. The last section covers the VIP of the failed node.',
    'With default settings, HAProxy needs up to 10 s to mark an unresponsive server as down (the options ' +
      'fastinter and inter shorten this). nginx detects the failure when the first client has waited for 5 s, ' +
      'and retries with one client every 10 s. Clients connected to the failed host are notified only when the ' +
      'proxy times out: after 50 s here, or 10 min with the nginx default. DPR resets these connections after 5 ' +
      's, including idle ones.',
  ],
  'forwarder-cut': [
    'The switch port of the load balancer goes down silently. For DPR, this is the port of the first server, ' +
      'whose VIP all new connections use (the other two VIPs stay reachable). A single load balancer has no ' +
      'standby. With a second one, keepalived would move the VIP after about 3.5 s by default. Proxied ' +
      'connections would still be lost. So would nftables and IPVS connections, unless conntrackd or the IPVS ' +
      'sync daemon had replicated their state. Setups with a standby were not measured.',
  ],
}

function titleOf(death: DeathKind): string {
  return DEATHS[death][0]!.toUpperCase() + DEATHS[death].slice(1)
}

function deathSections({ runs, failures }: DeathResults, plan: Plan): Section[] {
  const sections = plan.deaths.map((death): Section => {
    const here = runs.filter((run) => run.death === death)
    const missing = failures.filter((failure) => failure.death === death)
    return {
      title: titleOf(death),
      text: [...WORDS[death], ...missing.map(({ setup, reason }) => `No results for ${setup}: ${reason}.`)],
      table: { columns: COLUMNS, rows: here.map(rowOf) },
    }
  })
  const [first, ...others] = sections
  if (first === undefined) return []
  const intro =
    `${OPEN_CONNECTIONS} open connections exchange messages and verify every byte. A new connection is ` +
    `attempted every 25 ms, and succeeds if it gets a response within ${PROBE_TIMEOUT_MS / 1_000} s. Each ` +
    `failure is injected once and observed for ${plan.watchSeconds} s.`
  const figure = {
    file: 'deaths',
    caption: 'Success rate of new connections, by start time.',
    panels: plan.deaths.map((death) => panelOf(death, runs)),
  }
  return [{ ...first, text: [intro, ...first.text], figures: [figure] }, ...others]
}

const COLUMNS = [
  '',
  'lost connections to healthy servers',
  'longest stall of surviving connections',
  'new connections recover after',
  'clients of the failed server notified after',
]

function rowOf({ setup, death, fates, recovery, watchedMs }: DeathRun): string[] {
  const { living, broken, still, pauseMs, orphaned, told, toldMs } = fates
  const lost = broken + still
  const how = still === 0 ? 'closed' : broken === 0 ? 'stalled' : `${still} of them stalled`
  const never = `not within ${watchedMs / 1_000} s`
  return [
    setup,
    lost === 0 ? `0 of ${living}` : `${lost} of ${living}, ${how}`,
    lost === living ? '–' : pauseMs === 0 ? 'none' : seconds(pauseMs),
    recovery.afterMs !== null ? seconds(recovery.afterMs) : neverAgain(death, recovery.failingInTheEnd, never),
    orphaned === 0
      ? '–'
      : told === 0
        ? never
        : `${seconds(toldMs)}${told < orphaned ? `, ${told} of ${orphaned}` : ''}`,
  ]
}

function neverAgain(death: DeathKind, failing: number, never: string): string {
  if (failing < 1) return `${never}: ${Math.round(failing * 100)} % still fail`
  return death === 'forwarder-cut' ? `${never}: needs a second balancer` : never
}

function seconds(ms: number): string {
  if (ms === 0) return '0 s'
  return `${(ms / 1_000).toFixed(ms < 100 ? 2 : 1)} s`
}

function panelOf(death: DeathKind, runs: readonly DeathRun[]): Panel {
  const here = runs.filter((run) => run.death === death)
  return {
    title: titleOf(death),
    x: { name: 'time since the failure, s', min: -1 },
    y: { name: 'successful new connections, %', max: 100 },
    lines: here.map(({ setup, answered }) => ({
      name: setup,
      points: answered.flatMap(([at, share]) => (at < -1 ? [] : [[at, share * 100] as const])),
    })),
  }
}
