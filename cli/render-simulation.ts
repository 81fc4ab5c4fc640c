/** Renders a simulation report as text. The output is identical for the same seed. */
import type { DeathReport, SimulationReport } from '../lab/simulate/report.ts'
import { figures, simulationHeadline, ms, shareText, remarks, thousands } from '../lab/simulate/summary.ts'
import { textTable } from './tables.ts'

/** Maximum number of node failures listed individually. */
const DEATHS_SHOWN = 20

export function renderSimulation(report: SimulationReport): string {
  const { title, detail } = simulationHeadline(report.spec)
  const sections = [
    [title, detail].join('\n'),
    textTable(
      [{ title: '' }, { title: '' }],
      figures({ ...report, policies: [] }).map((figure) => [...figure]),
    ),
    ...deaths(report),
    ...policies(report),
    remarks(report)
      .map((remark) => `note: ${remark}`)
      .join('\n'),
  ]
  return sections.join('\n\n')
}

function deaths({ detection }: SimulationReport): string[] {
  if (detection.deaths.length === 0) return []
  const titles = ['NODE', 'FAILURE', 'AT', 'FIRST DETECTED', 'BY HALF', 'BY ALL'].map((title, column) => ({
    title,
    align: column < 2 ? ('left' as const) : ('right' as const),
  }))
  const shown = detection.deaths.slice(0, DEATHS_SHOWN)
  const more = detection.deaths.length - shown.length
  return [[textTable(titles, shown.map(deathRow)), ...(more > 0 ? [`and ${more} more`] : [])].join('\n')]
}

function deathRow({ member, kind, atMs, firstMs, medianMs, allMs, unaware }: DeathReport): string[] {
  const time = (value: number | null): string => (value === null ? '-' : ms(value))
  const all = allMs === null ? `${unaware} unaware` : ms(allMs)
  return [member, kind === 'daemon' ? 'daemon killed' : 'power loss', ms(atMs), time(firstMs), time(medianMs), all]
}

function policies(report: SimulationReport): string[] {
  if (report.policies.length === 0) return []
  const titles = ['POLICY', 'MAX ÷ MEAN', 'WORST', 'REDIRECTED', 'FLOWS', 'TO DEAD NODES'].map((title, column) => ({
    title,
    align: column === 0 ? ('left' as const) : ('right' as const),
  }))
  const rows = report.policies.map(({ policy, imbalance, imbalanceWorst, redirected, arrived, misdirected }) => [
    policy,
    imbalance.toFixed(2),
    imbalanceWorst.toFixed(2),
    shareText(redirected),
    thousands(arrived),
    thousands(misdirected),
  ])
  return [textTable(titles, rows)]
}
