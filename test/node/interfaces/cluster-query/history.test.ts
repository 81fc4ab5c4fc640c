import { describe, expect, it } from 'vitest'
import {
  HistorySum,
  HostHistory,
  SAMPLE_MS,
  HISTORY_STEP_MS,
} from '../../../../node/interfaces/cluster-query/history.ts'

const totals = (local: number) => ({ local, redirected: 0, received: 0, packets: 0, dropped: 0 })

function noted(minutes: number, { from = 0, history = new HostHistory() } = {}) {
  for (let ms = from; ms <= from + minutes * HISTORY_STEP_MS; ms += SAMPLE_MS) {
    history.note({ load: ms / HISTORY_STEP_MS, clusterLoad: 0.5, activeFlows: 3, totals: totals(ms / 100) }, ms)
  }
  return history
}

describe("a node's history", () => {
  it('records averages and rates, one point per minute', () => {
    const { load, rates, activeFlows, ageMs } = noted(3).json(3 * HISTORY_STEP_MS + 5_000)
    expect(load).toHaveLength(3)
    expect(load[1]).toBeCloseTo(1.58, 1)
    expect(activeFlows).toEqual([3, 3, 3])
    expect(rates.local).toEqual([10, 10, 10])
    expect(ageMs).toBe(5_000)
  })

  it('has a gap while the host was suspended', () => {
    const history = noted(1)
    noted(1, { from: 10 * HISTORY_STEP_MS, history })
    const { load } = history.json(11 * HISTORY_STEP_MS)
    expect(load.filter((value) => value === null)).toHaveLength(8)
    expect(load).toHaveLength(11)
  })

  it('keeps at most one day', () => {
    const { load } = noted(1_500).json(1_500 * HISTORY_STEP_MS)
    expect(load).toHaveLength(1_440)
    expect(load.at(-1)).toBeGreaterThan(1_499)
  })
})

describe("the cluster's history", () => {
  it("sums and averages per minute, even if the nodes' points are not aligned", () => {
    const sum = new HistorySum()
    sum.add(noted(3).json(3 * HISTORY_STEP_MS + 5_000))
    // The second host's latest point is two minutes old, and its history began later.
    sum.add(noted(1).json(3 * HISTORY_STEP_MS + 5_000))
    const { activeFlows, rates, clusterLoad, ageMs } = sum.json()
    expect(activeFlows).toEqual([6, 3, 3])
    expect(rates.local).toEqual([20, 10, 10])
    expect(clusterLoad).toEqual([0.5, 0.5, 0.5])
    expect(ageMs).toBe(5_000)
  })

  it('is empty if no node has points', () => {
    expect(new HistorySum().json()).toMatchObject({ load: [], stepMs: HISTORY_STEP_MS })
  })
})
