import { describe, expect, it } from 'vitest'
import { DatapathWatch } from '../../../../node/daemon/watches/datapath-watch.ts'

/** Runs checks at the given times, each with the datapath's last heartbeat. */
function checks(rows: readonly (readonly [nowMs: number, heartbeatMs: number])[]): (number | undefined)[] {
  const watch = new DatapathWatch()
  return rows.map(([nowMs, heartbeatMs]) => watch.check(heartbeatMs, nowMs))
}

describe('the datapath watchdog', () => {
  it('reports no hang while the packet loop runs', () => {
    expect(
      checks([
        [1_000, 990],
        [2_000, 1_800],
        [3_000, 2_999],
      ]),
    ).toEqual([undefined, undefined, undefined])
  })

  it('reports a hang when three checks see the same heartbeat', () => {
    expect(
      checks([
        [1_000, 900],
        [2_000, 900],
        [3_000, 900],
      ]),
    ).toEqual([undefined, undefined, 2_100])
  })

  it('reports a hang even if a timer fires early', () => {
    expect(
      checks([
        [1_000, 900],
        [1_999.5, 900],
        [2_999, 900],
      ]).at(-1),
    ).toBeDefined()
  })

  it.each([2_000, 5_000, 3_600_000])('reports no hang after the whole process stalled for %i ms', (stoppedMs) => {
    const then = 2_000 + stoppedMs
    expect(
      checks([
        [1_000, 990],
        [2_000, 1_990],
        [then, 1_990],
        [then + 1_000, then + 900],
      ]),
    ).toEqual([undefined, undefined, undefined, undefined])
  })

  it('reports a hang if the packet loop does not resume after a stall', () => {
    expect(
      checks([
        [1_000, 990],
        [9_000, 990],
        [10_000, 990],
      ]).at(-1),
    ).toBe(9_010)
  })
})
