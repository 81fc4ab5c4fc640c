/** Tests how the CPU overhead is computed for a node that redirects nothing. */
import { describe, expect, it } from 'vitest'
import { type LocalRaw, localRow } from '../../../../lab/bench/hosts/local.ts'

const RUN = { getsPerSecond: 10_000, daemonShare: 0.02, programShare: 0.0004, problems: [] }

function rowOf(...ours: Partial<LocalRaw['ours'][number]>[]): ReturnType<typeof localRow> {
  return localRow({
    name: 'keep-alive',
    ours: ours.map((run) => ({ ...RUN, ...run })),
    reference: ours.map(() => 0.015),
  })
}

describe('datapath CPU overhead', () => {
  it.each([
    {
      name: 'is the daemon CPU time above idle plus the eBPF program time',
      run: {},
      cells: ['0.54 %', '0.50 %', '0.04 %'],
    },
    { name: 'is scaled to 10,000 GET/s', run: { getsPerSecond: 8_000 }, cells: ['0.67 %', '0.63 %', '0.04 %'] },
  ])('$name', ({ run, cells }) => {
    const row = rowOf(run)
    expect('cells' in row && [row.cells[1], row.cells[5], row.cells[6]]).toEqual(cells)
  })

  it('is not reported when a run is rejected', () => {
    expect(rowOf({}, { problems: ['only 2 GET/s'] })).toEqual({ name: 'keep-alive', refused: ['only 2 GET/s'] })
  })
})
