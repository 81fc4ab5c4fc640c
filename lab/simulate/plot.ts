/** Renders a simulation report as charts in one SVG. */
import { drawPanels, type ChartLine, type Panel } from '../charts/draw.ts'
import type { SimulationReport } from './report.ts'
import { figures, simulationHeadline } from './summary.ts'

type Points = ChartLine['points']

export function plot(report: SimulationReport): string {
  return drawPanels({
    ...simulationHeadline(report.spec),
    panels: panelsOf(report),
    notes: { title: 'Key results', rows: figures(report) },
  })
}

function panelsOf(report: SimulationReport): Panel[] {
  const time = { name: 'time, s', max: report.spec.durationMs / 1_000 }
  const { detection, reportAge, traffic, policies } = report
  const panels: Panel[] = []
  const kinds = [
    { name: 'daemon killed', kind: detection.daemons },
    { name: 'power loss', kind: detection.hosts },
  ]
  if (detection.deaths.length > 0) {
    panels.push({
      title: 'Failure detection time',
      x: { name: 'time since the failure, s' },
      y: { name: 'share of nodes, %', max: 100 },
      lines: kinds.flatMap(({ name, kind }) =>
        kind === null ? [] : [{ name, points: cumulative(kind.distribution), steps: true }],
      ),
    })
  }
  if (policies.length > 0) {
    panels.push(
      {
        title: 'Balance: busiest node ÷ mean',
        x: time,
        y: { name: 'ratio of active flows', min: 1, log: true },
        lines: policies.map(({ policy, series }) => ({
          name: policy,
          points: inSeconds(series),
        })),
      },
      {
        title: 'Flows redirected',
        x: time,
        y: { name: 'share of new flows, %', max: 100 },
        lines: policies.map(({ policy, redirectedSeries }) => ({
          name: policy,
          points: redirectedSeries.map(([ms, share]) => [ms / 1_000, share * 100]),
        })),
      },
    )
  }
  panels.push(
    {
      title: 'Age of load reports at peers',
      x: { name: 'age, s' },
      y: { name: 'share of reports, %', max: 100 },
      lines: [{ name: 'reports', points: cumulative(reportAge.distribution) }],
    },
    {
      title: 'Gossip traffic sent per node',
      x: time,
      y: { name: 'KB/s' },
      lines: [
        {
          name: 'on the wire (estimate)',
          points: traffic.series.map(([ms, , wire]) => [ms / 1_000, wire / 1_000]),
        },
        {
          name: 'messages',
          points: traffic.series.map(([ms, payload]) => [ms / 1_000, payload / 1_000]),
        },
      ],
    },
  )
  return panels
}

function inSeconds(points: Points): Points {
  return points.map(([ms, value]) => [ms / 1_000, value])
}

/** Curve of a distribution, from nothing up to the whole, in percent. */
function cumulative(distribution: Points): Points {
  const first = distribution[0]
  if (first === undefined) return []
  return [[first[0] / 1_000, 0], ...distribution.map(([ms, share]) => [ms / 1_000, share * 100] as const)]
}
