/** Pure functions that turn the results of `dpr bench peers` into text, tables and charts. */
import { OPEN_CONNECTIONS, type DeathResults, type DeathRun, PROBE_TIMEOUT_MS } from './failures.ts'
import { type DeathKind, DEATHS, type Plan } from './plan.ts'
import { KEPT_CONNECTIONS, type SpeedResults, type Visit } from './speed.ts'
import { count, fixed, type Format } from '../format.ts'
import type { Figure, Report, Section } from '../report.ts'
import { median, medianInterval } from '../statistics.ts'
import { type Columns, reportTable } from '../tables.ts'
import type { ChartLine, Panel } from '../../charts/draw.ts'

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
    table: reportTable(setups, {
      '': ({ name }) => name,
      configuration: ({ name, settings }) =>
        absences.find(({ setup }) => setup === name)?.reason ?? settings.join('; '),
    }),
  }
}

function summaryOf({ speed, deaths }: PeersResults): string[] {
  const ratios = visitsBySetup(speed).flatMap((row) => {
    const values = row.name === DIRECT ? undefined : versusDirect(row, perGet, ratio)
    return values === undefined ? [] : [`${row.name} ${two(median(values))}`]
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

/** Extracts one figure from a visit, with the problems of the run that it comes from. */
type Read = (visit: Visit) => { value: number; problems: readonly string[] }

const perGet: Read = ({ perGet: { wrk, problems } }) => ({ value: wrk.requestsPerSecond, problems })
const kept: Read = ({ kept: { wrk, problems } }) => ({ value: wrk.requestsPerSecond, problems })
const machine: Read = ({ constant: { machineSeconds, problems } }) => ({ value: machineSeconds, problems })

function latency(percentile: 'p50' | 'p90' | 'p99' | 'p999'): Read {
  return ({ constant: { summary, problems } }) => ({ value: (summary.dueMs ?? summary.getMs)[percentile], problems })
}

/** CPU time of one setup's processes, also during the visits of other setups. */
function processesOf(setup: string): Read {
  return ({ constant: { ownSeconds, problems } }) => ({ value: ownSeconds[setup] ?? NaN, problems })
}

/** The visits of one setup, and those of the direct setup. */
type SetupRow = { name: string } & Record<'visits' | 'direct', readonly Visit[]>

function visitsBySetup({ setups, visits }: SpeedResults): SetupRow[] {
  const of = (name: string): Visit[] => visits.filter(({ setup }) => setup === name)
  return setups
    .map(({ name }) => ({ name, visits: of(name), direct: of(DIRECT) }))
    .filter((row) => row.visits.length > 0)
}

/** Returns one figure of each round, or undefined if any of these runs is invalid. */
function valuesOf(visits: readonly Visit[], read: Read): number[] | undefined {
  const readings = visits.map(read)
  return readings.some(({ problems }) => problems.length > 0) ? undefined : readings.map(({ value }) => value)
}

/** Compares a setup with the direct setup, round by round. A setup that fails is absent from all later rounds. */
function versusDirect({ visits, direct }: SetupRow, read: Read, compare: typeof ratio): number[] | undefined {
  const [ours = [], reference = []] = [valuesOf(visits, read), valuesOf(direct, read)]
  const values = ours.slice(0, reference.length).map((value, i) => compare(value, reference[i]!))
  return values.length === 0 ? undefined : values
}

const ratio = (ours: number, direct: number): number => ours / direct
const difference = (ours: number, direct: number): number => ours - direct
const two = fixed(2)
const signed: Format = (value) => `${value < 0 ? '−' : ''}${Math.abs(value).toFixed(3)}`

function shown(values: readonly number[] | undefined, show: Format): string {
  if (values === undefined) return 'refused'
  if (values.some(Number.isNaN)) return '–'
  const [middle, interval] = [show(median(values)), medianInterval(values)]
  return interval === undefined ? middle : `${middle} (${show(interval.low)} to ${show(interval.high)})`
}

function speedSections(results: SpeedResults, rounds: number): Section[] {
  const rows = visitsBySetup(results)
  const balancers = rows.filter(({ name }) => name !== DIRECT)
  const throughput = (row: SetupRow, read: Read): string[] => [
    shown(valuesOf(row.visits, read), count),
    row.name === DIRECT ? '1' : shown(versusDirect(row, read, ratio), two),
  ]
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
        ...refusals(rows, 'a connection per GET', perGet),
        ...refusals(rows, 'keep-alive', kept),
      ],
      table: {
        columns: ['', 'GET/s, a connection per GET', '÷ direct', 'GET/s, keep-alive', '÷ direct', 'redirected by DPR'],
        rows: rows.map((row) => [row.name, ...throughput(row, perGet), ...throughput(row, kept), redirected(row)]),
      },
      ...(rounds > 1 ? { figures: [speedFigure(rows)] } : {}),
    },
    {
      title: `Latency at ${count(results.rate)} GET/s`,
      text: [
        'This rate is below a third of the maximum of the slowest setup, so no setup is saturated. Each GET ' +
          'uses a new connection. Latency is measured from the scheduled send time to the end of the response. ' +
          middles,
        ...refusals(rows, 'at a constant rate', machine),
      ],
      table: reportTable(rows, {
        '': ({ name }) => name,
        'p50, ms': ({ visits }) => shown(valuesOf(visits, latency('p50')), two),
        'p99, ms': ({ visits }) => shown(valuesOf(visits, latency('p99')), two),
        'p99.9, ms': ({ visits }) => shown(valuesOf(visits, latency('p999')), two),
      }),
      figures: [latencyFigure(rows, results.rate)],
    },
    {
      title: 'CPU time',
      text: [
        `CPU seconds per 1,000 GETs at ${count(results.rate)} GET/s. ${middles}`,
        '“Whole machine” is all non-idle CPU time, minus that of the direct setup in the same round. It is the ' +
          'total cost of the load balancer, including softirqs and the extra work that an additional hop or ' +
          'connection causes on the client, router and servers.',
        '“Balancer processes” is the scheduler time of the proxy or the three DPR daemons, minus their idle ' +
          'usage during the direct run. nftables, IPVS and the eBPF datapath of DPR run in softirqs. No process ' +
          'is charged for that time, so it appears only in the first column.',
      ],
      table: reportTable(balancers, {
        '': ({ name }) => name,
        'whole machine, above direct': (row) => shown(versusDirect(row, machine, difference), signed),
        'balancer processes': (row) => shown(versusDirect(row, processesOf(row.name), difference), signed),
      }),
    },
  ]
}

function redirected({ visits }: SetupRow): string {
  const shares = visits.flatMap((visit) => visit.perGet.redirected ?? [])
  return shares.length === 0 ? '–' : fixed(1, '%', 100)(median(shares))
}

/** Returns one sentence for each setup with invalid runs. */
function refusals(rows: readonly SetupRow[], what: string, read: Read): string[] {
  return rows.flatMap(({ name, visits }) => {
    const problems = [...new Set(visits.flatMap((visit) => read(visit).problems))]
    return problems.length === 0 ? [] : [`No result for ${name}, ${what}: ${problems.join('; ')}.`]
  })
}

function lineOf(name: string, points: ChartLine['points']): ChartLine {
  return { name, points, symbols: true, dashed: name === DIRECT }
}

function speedFigure(rows: readonly SetupRow[]): Figure {
  const panel = (title: string, read: Read): Panel => {
    const pointOf = (visit: Visit) =>
      read(visit).problems.length > 0 ? [] : [[visit.round, read(visit).value] as const]
    const lines = rows.map(({ name, visits }) => lineOf(name, visits.flatMap(pointOf)))
    return { title, x: { name: 'round', min: 1 }, y: { name: 'GET/s' }, lines }
  }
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

function latencyFigure(rows: readonly SetupRow[], rate: number): Figure {
  const lines = rows.flatMap(({ name, visits }) => {
    if (valuesOf(visits, machine) === undefined) return []
    const points = PERCENTILES.map(([oneIn, which]) => [oneIn, median(valuesOf(visits, latency(which))!)] as const)
    return [lineOf(name, points)]
  })
  const [x, y] = ['1 in N GETs takes longer', 'latency, ms'].map((name) => ({ name, log: true }))
  return {
    file: 'latency',
    caption: 'Median, 90th, 99th and 99.9th percentile of GET latency.',
    panels: [{ title: `At ${count(rate)} GET/s`, x: x!, y: y!, lines }],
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
      table: reportTable(here, FAILURE_COLUMNS),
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

const never = ({ watchedMs }: DeathRun): string => `not within ${watchedMs / 1_000} s`

const FAILURE_COLUMNS: Columns<DeathRun> = {
  '': ({ setup }) => setup,
  'lost connections to healthy servers'({ fates: { living, broken, still } }) {
    const how = still === 0 ? 'closed' : broken === 0 ? 'stalled' : `${still} of them stalled`
    return broken + still === 0 ? `0 of ${living}` : `${broken + still} of ${living}, ${how}`
  },
  'longest stall of surviving connections': ({ fates: { living, broken, still, pauseMs } }) =>
    broken + still === living ? '–' : pauseMs === 0 ? 'none' : seconds(pauseMs),
  'new connections recover after'(run) {
    const { afterMs, failingInTheEnd } = run.recovery
    if (afterMs !== null) return seconds(afterMs)
    if (failingInTheEnd < 1) return `${never(run)}: ${Math.round(failingInTheEnd * 100)} % still fail`
    return run.death === 'forwarder-cut' ? `${never(run)}: needs a second balancer` : never(run)
  },
  'clients of the failed server notified after'(run) {
    const { orphaned, told, toldMs } = run.fates
    if (told === 0) return orphaned === 0 ? '–' : never(run)
    return `${seconds(toldMs)}${told < orphaned ? `, ${told} of ${orphaned}` : ''}`
  },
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
