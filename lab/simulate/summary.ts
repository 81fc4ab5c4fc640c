/** Text summary of a simulation report, for the charts and the table of `dpr simulate`. */
import type { KindReport, SimulationReport } from './report.ts'
import { LARGE_MEMBERS, type SimulationSpec } from './spec.ts'

export type NamedFigure = readonly [name: string, value: string]

export function simulationHeadline(spec: SimulationSpec): { title: string; detail: string } {
  const { members, durationMs, network, latencyMs, loss, arrivals, kill, crash, stallMs, stallEveryMs, seed } = spec
  const parts = [
    `${network}, latency ${ms(latencyMs)}, loss ${shareText(loss)}`,
    arrivals === 'none' ? 'no flows' : `arrivals ${arrivals}`,
    ...(kill > 0 ? [`${count(kill, 'daemon')} killed`] : []),
    ...(crash > 0 ? [`${count(crash, 'host')} without power`] : []),
    ...(stallMs > 0 ? [`one node stalls for ${ms(stallMs)} every ${ms(stallEveryMs)}`] : []),
    `seed ${seed}`,
  ]
  return { title: `${thousands(members)} simulated nodes for ${ms(durationMs)}`, detail: parts.join(' · ') }
}

/** The figures that matter most. */
export function figures(report: SimulationReport): NamedFigure[] {
  const { falseAlarms, traffic, reportAge, policies } = report
  const { daemons, hosts } = report.detection
  const { deaths, membersDeclaredDead, awakeDeathsPerMemberHour } = falseAlarms
  const wrong =
    membersDeclaredDead === 0 ? '' : ` (${deaths.stalled} times while stalled, ${deaths.awake} while responsive)`
  return [
    ['converged after', report.formedAfterMs === null ? 'timed out' : ms(report.formedAfterMs)],
    ...noticed('daemon kill detected', daemons),
    ...noticed('power loss detected', hosts),
    ['falsely declared dead', `${membersDeclaredDead} of ${thousands(report.spec.members)}${wrong}`],
    ['while responsive', `${awakeDeathsPerMemberHour} per node-hour`],
    ['false suspicions', thousands(falseAlarms.suspicions)],
    ['sent per node', `${rate(traffic.mean.payloadSent)}, on the wire ${rate(traffic.mean.wireSent)} (estimate)`],
    ['received', `${rate(traffic.mean.payloadReceived)}, on the wire ${rate(traffic.mean.wireReceived)} (estimate)`],
    ['age of load reports', spread(reportAge)],
    ...policies.map(
      ({ policy, imbalance, redirected }) =>
        [policy, `max ÷ mean ${imbalance.toFixed(2)}, ${shareText(redirected)} redirected`] as const,
    ),
  ]
}

function noticed(name: string, kind: KindReport | null): NamedFigure[] {
  if (kind === null) return []
  return [
    [name, spread(kind.noticed)],
    ['', kind.allMs === null ? 'by all: not within the run' : `by all after ${ms(kind.allMs)}`],
  ]
}

/** Remarks that a reader must know to believe the figures. */
export function remarks({ spec, tablePace, policies }: SimulationReport): string[] {
  const large = spec.members >= LARGE_MEMBERS
  const from = `with ${LARGE_MEMBERS} or more nodes,`
  return [
    'CPU time is not simulated: every node has unlimited CPU',
    ...(policies.length > 0 ? ['balance and redirected flows are measured in the second half of the run'] : []),
    ...(large ? [`${from} all nodes start with the full member list, so discovery is not simulated`] : []),
    ...(large && policies.length > 0
      ? [
          `${from} a node rebuilds its routing table at most every ${ms(tablePace.everyMs)}, after ` +
            `${tablePace.flows} flows or ${ms(tablePace.atMostMs)} (a real daemon: every 100 ms)`,
        ]
      : []),
  ]
}

/** Writes a time: `0.2 ms`, `850 ms`, `1.52 s` */
export function ms(value: number): string {
  if (value < 10) return `${Number(value.toFixed(2))} ms`
  if (value < 1_000) return `${Math.round(value)} ms`
  return `${Number((value / 1_000).toFixed(2))} s`
}

/** Writes a share: `2 %`, `0.5 %`, `38 %` */
export function shareText(share: number): string {
  const value = share * 100
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} %`
}

/** Writes bytes per second as KB/s. */
export function rate(bytesPerSecond: number): string {
  return `${(bytesPerSecond / 1_000).toFixed(1)} KB/s`
}

export function thousands(value: number): string {
  return value.toLocaleString('en-US')
}

export function spread({ median, p99, max }: { median: number; p99: number; max: number }): string {
  return `median ${ms(median)}, p99 ${ms(p99)}, max ${ms(max)}`
}

function count(value: number, noun: string): string {
  return `${value} ${noun}${value === 1 ? '' : 's'}`
}
