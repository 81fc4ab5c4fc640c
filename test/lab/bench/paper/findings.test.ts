import { expect, test } from 'vitest'
import { curveOf, keptUp, processorShare, saturation, speedup } from '../../../../lab/bench/paper/findings.ts'
import type { Point } from '../../../../lab/bench/paper/measure.ts'
import * as plan from '../../../../lab/bench/paper/plan.ts'
import { reportOf } from '../../../../lab/bench/paper/report.ts'

const DATAPATHS = ['tun', 'bpf'] as const
const labs = plan.planOf(DATAPATHS, plan.FULL)
const cells = labs.flatMap((lab) => lab.cells)

/** The servers keep up until they are full. The TUN datapath costs 4 % of their capacity, and eBPF 1 %. */
const points = cells.map((cell): Point => {
  const { load, configuration, engine } = cell
  const full = configuration.servers * (engine === null ? 100 : engine === 'tun' ? 96 : 99)
  const requestedPerS = load.kind === 'get' ? load.rate : null
  const achievedPerS = Math.min(full, load.kind === 'get' ? load.rate : load.users * configuration.servers * 2.4)
  return {
    cell,
    requestedPerS,
    achievedPerS,
    getMs: 40,
    redirected: 0.5,
    daemonMsPerGet: 0.2,
    problems: [],
    clients: [],
  }
})

test('the plan has each point and each cluster once, and runs DPR on exactly the required hosts', () => {
  // Two baselines and six configurations per datapath; one baseline, and three policies in four sizes per datapath.
  expect(cells).toHaveLength(plan.FULL.rates.length * (2 + 2 * 6) + plan.FULL.users.length * (1 + 2 * 3 * 4))
  expect(new Set(cells.map((cell) => JSON.stringify(cell))).size).toBe(cells.length)
  expect(new Set(labs.map(({ engine, hosts }) => `${engine} ${hosts}`)).size).toBe(labs.length)
  for (const lab of labs) {
    for (const cell of lab.cells) expect(lab.hosts).toBe(lab.engine === null ? 2 : plan.hostsOf(cell.configuration))
  }
  expect(plan.secondsOf(plan.planOf(DATAPATHS, plan.QUICK))).toBeLessThan(300)
  expect(plan.secondsOf(labs)).toBeLessThan(3 * 3_600)
})

test('the findings use only the saturated points', () => {
  const light = points.filter(({ requestedPerS }) => requestedPerS !== null && requestedPerS <= 200)
  expect(saturation(light, 'tun', plan.THROUGH_DPR[0]!)).toBeUndefined()
  expect(speedup(points, 'tun', plan.scaled('router', 5))).toBeCloseTo(0.96, 9)
  expect(processorShare(points, 'tun', plan.THROUGH_DPR[0]!)).toBeCloseTo(0.02, 9)
  expect(curveOf(points, null, plan.TWO_HOSTS, 'get').findLast(keptUp)!.requestedPerS).toBe(200)
})

test('the report judges each target, and draws figures 2 to 5', () => {
  const { summary, sections } = reportOf(points, DATAPATHS)
  const [stateless, stateful] = summary
  expect(stateless).toMatch(/^tun: saturation, Stateless.*: 0.960 \(target ≥ 0.98, paper 0.975\): missed$/u)
  expect(stateful).toMatch(/^tun: saturation, Stateful.*: 0.960 \(target ≥ 0.95, paper 0.900\): met$/u)
  expect(summary.at(-1)).toMatch(/^bpf: peak of 5 hosts .*: met$/u)
  const panels = sections.flatMap(({ figures = [] }) => figures.flatMap((one) => ('panels' in one ? one.panels : [])))
  expect(panels.map(({ lines }) => lines.filter((line) => line.points.length > 0).length)).toEqual([
    8, 8, 8, 8, 8, 8, 8, 8, 5, 5,
  ])
})

test('invalid points give no verdict, and the report lists them', () => {
  const { summary, sections } = reportOf(
    points.map((point) => ({ ...point, problems: ['GETs failed'] })),
    DATAPATHS,
  )
  expect(summary.filter((line) => !line.endsWith(': open'))).toEqual([])
  expect(sections.at(-1)!.table!.rows[0]).toEqual(['no DPR: Baseline 1-Host', '20 GET/s', 'GETs failed'])
})
