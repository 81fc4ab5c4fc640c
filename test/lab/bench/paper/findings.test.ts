import { describe, expect, it } from 'vitest'
import { curveOf, keptUp, peak, processorShare, saturation, speedup } from '../../../../lab/bench/paper/findings.ts'
import {
  FULL,
  hostsOf,
  ONE_HOST,
  PAPER,
  planOf,
  QUICK,
  scaled,
  secondsOf,
  THROUGH_DPR,
  TWO_HOSTS,
} from '../../../../lab/bench/paper/plan.ts'
import { reportOf } from '../../../../lab/bench/paper/report.ts'
import { pointOf } from './points.ts'

const QUICK_SECONDS_MAX = 300
const FULL_SECONDS_MAX = 3 * 3_600

describe('the plan', () => {
  it('has every data point once, each in a large enough lab', () => {
    const plan = planOf(['tun', 'bpf'], FULL)
    const cells = plan.flatMap((lab) => lab.cells)
    const keys = cells.map(({ engine: datapath, configuration, load }) =>
      JSON.stringify([datapath, configuration.name, load]),
    )
    expect(new Set(keys).size).toBe(keys.length)
    // The plan has two baselines and six configurations an engine; and one host alone and three policies of four sizes an engine.
    expect(keys).toHaveLength(FULL.rates.length * (2 + 2 * 6) + FULL.users.length * (1 + 2 * 3 * 4))
    for (const lab of plan) {
      for (const cell of lab.cells) expect(hostsOf(cell.configuration)).toBeLessThanOrEqual(lab.hosts)
    }
  })

  it('builds each cluster once, and runs DPR on exactly the required number of hosts', () => {
    const plan = planOf(['tun', 'bpf'], FULL)
    expect(new Set(plan.map(({ engine: datapath, hosts }) => `${datapath} ${hosts}`)).size).toBe(plan.length)
    const withDpr = plan.filter(({ engine: datapath }) => datapath !== null)
    for (const lab of withDpr) for (const cell of lab.cells) expect(hostsOf(cell.configuration)).toBe(lab.hosts)
  })

  it('stays within its time budget', () => {
    expect(secondsOf(planOf(['tun', 'bpf'], QUICK))).toBeLessThan(QUICK_SECONDS_MAX)
    expect(secondsOf(planOf(['tun', 'bpf'], FULL))).toBeLessThan(FULL_SECONDS_MAX)
  })
})

describe('findings', () => {
  const cells = planOf(['tun'], FULL).flatMap((lab) => lab.cells)
  const stateful = THROUGH_DPR.find(({ name }) => name === 'Stateful/Imbalanced')!
  // DPR loses a tenth in these points, as the paper's did; without DPR nothing is lost.
  const points = cells.map((cell) => pointOf(cell, cell.engine === null ? 1 : 0.9))

  it('saturation is the throughput of two hosts with DPR relative to two hosts without DPR', () => {
    expect(saturation(points, 'tun', stateful)).toBeCloseTo(0.9, 9)
  })

  it('loads below the capacity of two hosts do not count toward saturation', () => {
    const light = points.filter(({ requestedPerS }) => requestedPerS !== null && requestedPerS <= 200)
    expect(saturation(light, 'tun', stateful)).toBeUndefined()
  })

  it('the peak is the mean at 50 or more users per host, and speedup compares it with linear scaling', () => {
    expect(peak(points, null, scaled(null, 1))).toBeCloseTo(100, 9)
    expect(peak(points, 'tun', scaled('ring', 5))).toBeCloseTo(450, 9)
    expect(speedup(points, 'tun', scaled('router', 5))).toBeCloseTo(0.9, 9)
  })

  it('the CPU share is the daemon time per GET ÷ the time per GET of a saturated host', () => {
    expect(processorShare(points, 'tun', stateful)).toBeCloseTo(0.02, 9)
  })

  it('distinguishes points that reached the requested rate from points that did not', () => {
    const curve = curveOf(points, null, TWO_HOSTS, 'get')
    expect(curve.filter(keptUp).map(({ requestedPerS }) => requestedPerS)).toEqual([40, 80, 120, 160, 180, 200])
  })

  it('an invalid point is not plotted, and the report lists it with the reason', () => {
    const wrong = points.map((point) =>
      point.cell.configuration === ONE_HOST ? { ...point, problems: ['7 of 9 GETs failed'] } : point,
    )
    expect(curveOf(wrong, null, ONE_HOST, 'get')).toEqual([])
    const refused = reportOf(wrong, ['tun']).sections.at(-1)!
    expect(refused.title).toBe('Refused')
    expect(refused.table!.rows).toHaveLength(FULL.rates.length)
    expect(refused.table!.rows[0]).toEqual(['no DPR: Baseline 1-Host', '20 GET/s', '7 of 9 GETs failed'])
  })
})

describe('the report', () => {
  const points = planOf(['tun', 'bpf'], FULL)
    .flatMap((lab) => lab.cells)
    .map((cell) => pointOf(cell, cell.engine === null ? 1 : cell.engine === 'tun' ? 0.96 : 0.99))
  const report = reportOf(points, ['tun', 'bpf'])

  it('draws figures 2 to 5, with all configurations and both datapaths', () => {
    const figures = report.sections.flatMap((section) => section.figures ?? []).filter((figure) => 'panels' in figure)
    expect(figures.map(({ file }) => file)).toEqual(['figure-2', 'figure-3', 'figure-4', 'figure-5'])
    const names = figures[0]!.panels.map((panel) => panel.lines.map(({ name }) => name))
    expect(names).toEqual([names[0], names[0]])
    expect(names[0]).toEqual(expect.arrayContaining(Object.keys(PAPER.saturation)))
    for (const { panels } of figures) {
      for (const { lines } of panels) for (const { points: drawn } of lines) expect(drawn).not.toEqual([])
    }
  })

  it('checks each target against the measurements', () => {
    const rows = new Map(report.sections[0]!.table!.rows.map((row) => [row[0], row]))
    expect(rows.get('tun: saturation, Stateful/Balanced ÷ Baseline 2-Host')).toEqual(
      expect.arrayContaining(['0.900', '≥ 0.95', '0.960', 'met']),
    )
    expect(rows.get('tun: saturation, Stateless/Imbalanced ÷ Baseline 2-Host')!.at(-1)).toBe('missed')
    expect(rows.get('bpf: peak of 5 hosts with ring ÷ ideal')!.at(-1)).toBe('met')
  })

  it('gives no verdict without measurements', () => {
    const rows = reportOf([], ['bpf']).sections[0]!.table!.rows
    expect(rows.map((row) => row.at(-1))).toEqual(rows.map(() => 'open'))
  })
})
