/**
 * Formats the demo output: the topology diagram, one frame per second, and the final list of claims with their check
 * results. All functions are pure. The caller writes to the terminal.
 */
import type { PeerJson } from '../../node/base/schema/control-api.ts'
import { percentileText, type PoissonSummary } from '../load/poisson.ts'
import type { SteadyClient } from '../load/clients.ts'
import { add, type LoadFailure, type LoadSecond } from '../load/report.ts'
import { segmentName, type LabHostPlan } from '../spec.ts'

/** Smallest share of the requests that each host must serve, or the load was not spread. */
const SHARE_MIN = 0.05
/** Smallest share of the offered load that must be answered after detection; what was lost with the victim is missing. */
const ANSWERED_SHARE_MIN = 0.8
/** Time without an echo after which a long-lived connection counts as lost. */
export const STALLED_MS = 2_000

export interface DemoHost extends Pick<LabHostPlan, 'name' | 'segment' | 'segmentNumber' | 'address'> {
  /** The addresses to which clients connect, IPv4 first. */
  readonly serves: readonly string[]
}

/** State of the long-lived connections. */
export interface FlowsReport {
  readonly opened: number
  /** Connections by backend node, including the lost ones. */
  readonly byHost: Readonly<Record<string, number>>
  /** Connections that ended or are stalled, by backend node. */
  readonly lostByHost: Readonly<Record<string, number>>
  /** Connections that received a wrong byte. */
  readonly corrupted: number
  /** Longest wait for an echo in the last second. */
  readonly stallMsMax: number
}

/** Highest share of the requests that the slow host may serve with DPR, ÷ its share without DPR. */
const SLOW_SHARE_RATIO_MAX = 0.8

/** The first step: the same requests without and with DPR, while one host is slow. */
export interface SlowHostFacts {
  readonly host: string
  readonly without: PoissonSummary
  readonly balanced: PoissonSummary
}

/** Everything the demo saw. Points in time are milliseconds since the epoch. */
export interface DemoFacts {
  readonly isSimulated: boolean
  readonly slowHost: SlowHostFacts
  /** The entry node, whose address gets all requests, and the node that fails. */
  readonly entrance: string
  readonly victim: string
  readonly hosts: readonly string[]
  /** Whether each host has one address, which nobody else can have. */
  readonly isRented: boolean
  /** Requests per second offered. */
  readonly rate: number
  /** Answers by host before the cut, and from detection on with the seconds that they took. */
  readonly before: Readonly<Record<string, number>>
  readonly after: Readonly<Record<string, number>>
  readonly afterSeconds: number
  /** Answers by host in all, the seconds in between included. */
  readonly total: Readonly<Record<string, number>>
  /** Addressing modes by which packets got from the entrance to each host. */
  readonly modes: Readonly<Record<string, PeerJson['mode']>>
  /** New flows that the entrance itself says it has redirected. */
  readonly redirected: number
  readonly cutMs: number
  /** Times at which each living host saw the victim dead; hosts that never did are missing. */
  readonly detectedMs: Readonly<Record<string, number>>
  readonly failures: readonly LoadFailure[]
  /** The long-lived connections, at the end. */
  readonly flows: FlowsReport
  /** Time at which the failed node's VIP responded again; undefined if it did not. Shown, not claimed. */
  readonly takeoverMs: number | undefined
}

export interface DemoClaim {
  readonly claim: string
  readonly held: boolean
}

/** Failures by when and where they happened; every one is in exactly one class. */
interface FailureClasses {
  /** Requests that failed before the cut. */
  before: LoadFailure[]
  /** Requests that started before every living host knew, on the victim or on the way to nobody knows where. */
  victim: LoadFailure[]
  /** Requests that started in the same time, but that a living host was serving. */
  living: LoadFailure[]
  /** Requests that started after every living host knew. */
  after: LoadFailure[]
}

/** Time at which the last living host knew of the victim's death; Infinity if one never did. */
export function detectedByAll(facts: DemoFacts): number {
  const living = facts.hosts.filter((host) => host !== facts.victim)
  return Math.max(...living.map((host) => facts.detectedMs[host] ?? Infinity))
}

export function classifyFailures(facts: DemoFacts): FailureClasses {
  const classes: FailureClasses = { before: [], victim: [], living: [], after: [] }
  const detected = detectedByAll(facts)
  for (const failure of facts.failures) {
    if (failure.failedMs < facts.cutMs) classes.before.push(failure)
    else if (failure.startedMs >= detected) classes.after.push(failure)
    else if (failure.host === null || failure.host === facts.victim) classes.victim.push(failure)
    else classes.living.push(failure)
  }
  return classes
}

/** Answers of hosts that the entrance reaches by this addressing mode. */
function answersByMode(facts: DemoFacts, mode: 'mac' | 'ipip'): number {
  const hosts = facts.hosts.filter((host) => facts.modes[host] === mode)
  return hosts.reduce((sum, host) => sum + (facts.total[host] ?? 0), 0)
}

/** Summarizes the output of a running client. Call it before the client closes its connections. */
export function flowsReport(client: Pick<SteadyClient, 'opened' | 'ended' | 'stalls' | 'seconds'>): FlowsReport {
  const { opened, ended } = client
  const { atMs = 0, stalls = [] } = client.seconds.at(-1) ?? {}
  const byHost: Record<string, number> = {}
  const lostByHost: Record<string, number> = {}
  for (const { host } of opened.values()) add(byHost, host, 1)
  for (const { host } of ended.values()) add(lostByHost, host ?? 'unknown', 1)
  for (const { id, fromMs } of stalls) {
    if (atMs - fromMs > STALLED_MS && !ended.has(id)) add(lostByHost, opened.get(id)!.host, 1)
  }
  const waitsMs = [
    ...stalls.map(({ fromMs }) => atMs - fromMs),
    ...client.stalls.filter(({ toMs }) => toMs > atMs - 1_000).map(({ fromMs, toMs }) => toMs - fromMs),
  ]
  const corrupted = [...ended.values()].filter(({ how }) => how === 'corrupted').length
  return { opened: opened.size, byHost, lostByHost, corrupted, stallMsMax: Math.round(Math.max(0, ...waitsMs)) }
}

function sum(counts: Readonly<Record<string, number>>): number {
  return Object.values(counts).reduce((total, count) => total + count, 0)
}

function servedShare(host: string, { byHost, requests }: PoissonSummary): number {
  return (byHost[host] ?? 0) / Math.max(1, requests)
}

/** One result of the first step. */
export function slowHostLine(label: string, host: string, result: PoissonSummary, isSimulated: boolean): string {
  const [p50, p99] = [result.p50Ms, result.p99Ms].map((ms) => percentileText(ms, result).padStart(8))
  const share = (100 * servedShare(host, result)).toFixed(0)
  return `  ${label.padEnd(27)} p50 ${p50}  p99 ${p99}  ${result.failed} failed  ${host} served ${share} %${simulatedMark(isSimulated)}`
}

function simulatedMark(isSimulated: boolean): string {
  return isSimulated ? ' (simulated)' : ''
}

/** The claim counts requests. Response times depend on the machine, so they are shown but not claimed. */
function slowHostClaim({ host, without, balanced }: SlowHostFacts): DemoClaim {
  const isRelieved = servedShare(host, balanced) < SLOW_SHARE_RATIO_MAX * servedShare(host, without)
  return {
    claim: `DPR moved requests away from the slow node ${host}, and none failed (${balanced.failed})`,
    held: isRelieved && balanced.requests > 0 && balanced.failed === 0,
  }
}

/** Counts the failures and describes the first, because the lab's logs are gone. Its time counts from the disconnection. */
function failuresText(failures: readonly LoadFailure[], cutMs: number): string {
  if (failures.length === 0) return '(0)'
  const { kind, host, failedMs } = failures[0]!
  const where = host === null ? '' : ` on ${host}`
  return `(${failures.length}): ${kind}${where} at ${((failedMs - cutMs) / 1_000).toFixed(1)} s`
}

/** Every claim of the demo, in the order of the story. */
export function demoClaims(facts: DemoFacts): DemoClaim[] {
  const { entrance, victim, before, after } = facts
  const failures = classifyFailures(facts)
  const detected = detectedByAll(facts)
  const served = (host: string) => (before[host] ?? 0) >= SHARE_MIN * sum(before)
  const idle = facts.hosts.filter((host) => !served(host))
  const answeredPerSecond = facts.afterSeconds === 0 ? 0 : sum(after) / facts.afterSeconds
  const lostElsewhere = sum(facts.flows.lostByHost) - (facts.flows.lostByHost[victim] ?? 0)
  return [
    slowHostClaim(facts.slowHost),
    {
      claim:
        `every node served a share of ${entrance}'s ` +
        `load${idle.length === 0 ? '' : ` (except ${idle.join(', ')})`}`,
      held: idle.length === 0 && facts.redirected > 0,
    },
    facts.isRented
      ? {
          claim: `${entrance} redirected through tunnels, and replies returned through ${entrance}`,
          held: answersByMode(facts, 'mac') === 0 && answersByMode(facts, 'ipip') > 0,
        }
      : {
          claim: `${entrance} redirected via mac within its L2 segment and via ipip to the other segment`,
          held: answersByMode(facts, 'mac') > 0 && answersByMode(facts, 'ipip') > 0,
        },
    {
      claim: `no request failed before ${victim} went down ${failuresText(failures.before, facts.cutMs)}`,
      held: failures.before.length === 0,
    },
    { claim: `every surviving node detected the failure of ${victim}`, held: detected < Infinity },
    {
      claim: `no request failed on a surviving node ${failuresText(failures.living, facts.cutMs)}`,
      held: failures.living.length === 0,
    },
    {
      claim: `no request that started after failure detection failed ${failuresText(failures.after, facts.cutMs)}`,
      held: failures.after.length === 0 && detected < Infinity,
    },
    {
      claim: `the site stayed up: ${answeredPerSecond.toFixed(0)} responses/s for ${facts.rate} requests/s`,
      held: answeredPerSecond >= ANSWERED_SHARE_MIN * facts.rate,
    },
    {
      claim: `no long-lived connection broke except on ${victim} (${lostElsewhere}), and no data was corrupted`,
      held: lostElsewhere === 0 && facts.flows.corrupted === 0 && facts.flows.opened > 0,
    },
  ]
}

const BAR_WIDTH = 24

/** One second of the demo. */
export interface Frame {
  /** Seconds since the load began. */
  readonly second: number
  /** Clause that says what is happening. */
  readonly caption: string
  readonly hosts: readonly DemoHost[]
  /** Members as the entrance sees them; empty if it did not answer. */
  readonly peers: readonly PeerJson[]
  readonly load: LoadSecond | undefined
  readonly flows: FlowsReport
}

export function diagram(clientAddress: string, hosts: readonly DemoHost[], entrance: string): string[] {
  const lines = [`  client ${clientAddress}`, '    │', '  router']
  const segments = [...new Set(hosts.map((host) => host.segmentNumber))]
  segments.forEach((number, index) => {
    const last = index === segments.length - 1
    lines.push(`    ${last ? '└' : '├'}── ${segmentName(number)} 10.${number}.0.0/24`)
    for (const host of hosts.filter((host) => host.segmentNumber === number)) {
      const mark = host.name === entrance ? '   ◀── all requests go here' : ''
      lines.push(`    ${last ? ' ' : '│'}     ${host.name}  ${host.address}  serves ${host.serves.join(', ')}${mark}`)
    }
  })
  return lines
}

/** Lines of a frame for a terminal, on which it can be redrawn in place: always the same number of them. */
export function frameBlock(frame: Frame): string[] {
  const perSecond = sum(frame.load?.byHost ?? {})
  return [
    `  ${frame.second} s  ${frame.caption}`,
    '  node  segment  load   responses/s                      path from the entry node',
    ...frame.hosts.map((host) => {
      const answers = frame.load?.byHost[host.name] ?? 0
      const bar = '█'.repeat(perSecond === 0 ? 0 : Math.round((answers / perSecond) * BAR_WIDTH))
      const peer = frame.peers.find((peer) => peer.name === host.name)
      return `  ${host.name.padEnd(5)} ${host.segment.padEnd(8)} ${loadOf(peer).padEnd(6)} ${String(answers).padStart(4)} ${bar.padEnd(
        BAR_WIDTH,
      )}    ${reached(peer)}`
    }),
    `  ${loadText(frame.load)}`,
    `  ${flowsText(frame.flows)}`,
  ]
}

const CELL_WIDTH = 13

/** The heading of the table whose rows are `frameLine`s. */
export function frameHeading(hosts: readonly DemoHost[], isSimulated: boolean): string[] {
  const title = `responses/s and path by node${simulatedMark(isSimulated)}`.padEnd(hosts.length * CELL_WIDTH)
  return [
    `         ${title}     requests      long-lived`,
    row(
      'time',
      hosts.map(({ name }) => name.padStart(3)),
      ['failed', 'p99 ms', 'active', 'lost'],
    ),
  ]
}

/** A frame for a log, in one line. */
export function frameLine({ second, hosts, peers, load, flows }: Frame): string {
  const cells = hosts.map(
    ({ name }) => `${String(load?.byHost[name] ?? 0).padStart(3)} ${pathOf(peers.find((peer) => peer.name === name))}`,
  )
  const lost = sum(flows.lostByHost)
  return row(`${second} s`, cells, [
    load?.failed ?? 0,
    load?.latencyMs.p99.toFixed(0) ?? '-',
    flows.opened - lost,
    lost,
  ])
}

function row(time: string, cells: readonly string[], figures: readonly (number | string)[]): string {
  const columns = [...cells.map((cell) => cell.padEnd(CELL_WIDTH)), ...figures.map((it) => String(it).padStart(8))]
  return `${time.padStart(6)}  ${columns.join('')}`
}

/** Load of a member, which nobody knows if the member is not heard. */
function loadOf(peer: PeerJson | undefined): string {
  return peer?.status === 'alive' ? peer.load.toFixed(2) : '-'
}

function pathOf(peer: PeerJson | undefined): string {
  if (peer === undefined) return '?'
  if (peer.self) return 'local'
  if (peer.status !== 'alive') return peer.status
  return peer.mode ?? 'no path'
}

function reached(peer: PeerJson | undefined): string {
  const path = pathOf(peer)
  return path === peer?.mode ? `via ${path}, ${peer.flows} flows` : path
}

function loadText(load: LoadSecond | undefined): string {
  if (load === undefined) return 'requests: starting'
  const kinds = Object.entries(load.errors).map(([kind, count]) => `${count} ${kind}`)
  const failed = load.failed === 0 ? '0 failed' : `${load.failed} failed (${kinds.join(', ')})`
  const { p50, p99 } = load.latencyMs
  return `requests: ${load.answered}/s completed, ${failed}, ${p50.toFixed(1)} ms median, ${p99.toFixed(0)} ms p99`
}

function flowsText(flows: FlowsReport): string {
  if (flows.opened === 0) return 'long-lived connections: none yet'
  const stall = flows.stallMsMax > 300 ? `, longest stall ${flows.stallMsMax} ms` : ''
  const lost = sum(flows.lostByHost)
  return `long-lived connections: ${flows.opened - lost} active, ${lost} lost or stalled${stall}`
}

/** The last screen. With the shell's prompt, it fills 24 lines. */
export function summary(facts: DemoFacts, claims: readonly DemoClaim[]): string[] {
  const failures = classifyFailures(facts)
  const { entrance, victim } = facts
  const detected = detectedByAll(facts)
  const seconds = (ms: number) => `${(ms / 1_000).toFixed(1)} s`
  const lost = sum(facts.flows.lostByHost)
  const onVictim = facts.flows.byHost[victim] ?? 0
  const { host: slow, without, balanced } = facts.slowHost
  return [
    `What happened ${facts.isSimulated ? 'in the simulator (all figures are simulated)' : 'on the real cluster'}:`,
    `1. With ${slow} slow, p99 was ${percentileText(without.p99Ms, without)} without DPR and ` +
      `${percentileText(balanced.p99Ms, balanced)} with DPR.`,
    `2. Every request went to ${entrance}, which redirected ${facts.redirected} new connections. Responses by node:`,
    ...facts.hosts.map((host) => `     ${host}  ${String(facts.total[host] ?? 0).padStart(5)}   ${how(facts, host)}`),
    `   Responses via mac: ${answersByMode(facts, 'mac')}, via ipip: ${answersByMode(facts, 'ipip')}. Replies went ` +
      `${facts.isRented ? `back through ${entrance}` : 'directly to the client (DSR)'}.`,
    `3. ${victim} was disconnected under load, and ` +
      (detected < Infinity
        ? `all peers detected the failure after ${seconds(detected - facts.cutMs)}.`
        : 'some peers did not detect the failure.'),
    facts.isRented
      ? '     its node IP is unreachable and should be removed from DNS (docs/dns-failover.md)'
      : facts.takeoverMs === undefined
        ? '     its VIP (unused in this demo) had no new owner when the demo ended'
        : `     its VIP failed over to another node after ${seconds(facts.takeoverMs - facts.cutMs)}`,
    `     requests lost with ${victim}: ${failures.victim.length} (in progress on that node, or started before detection)`,
    `     long-lived connections: ${facts.flows.opened} opened, ${onVictim} of them on ${victim}; ` +
      `${lost} lost, ${facts.flows.opened - lost} still active`,
    '',
    ...claimLines(claims),
  ]
}

export function claimLines(claims: readonly DemoClaim[]): string[] {
  const failed = claims.filter(({ held }) => !held).length
  return [
    ...claims.map(({ claim, held }) => `${held ? 'held  ' : 'FAILED'}  ${claim}`),
    failed === 0 ? `All ${claims.length} checks passed.` : `${failed} of ${claims.length} checks FAILED.`,
  ]
}

function how(facts: DemoFacts, host: string): string {
  if (host === facts.entrance) return 'served locally'
  const mode = facts.modes[host]
  if (mode === 'mac') return 'redirected via mac (same L2 segment: MAC rewriting)'
  if (mode === 'ipip') {
    return `redirected via ipip (${facts.isRented ? 'tunnel between node IPs' : 'other segment: IP-in-IP tunnel'})`
  }
  return 'not reached'
}
