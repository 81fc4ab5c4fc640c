/** Tests that BPF test runs are valid: the eBPF programs must process every packet as the measured case requires. */
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { ProgramRuns } from '../../../../lab/bench/datapath/program-runs.ts'

const PACKETS = 1_000
let runs: ProgramRuns

beforeAll(() => {
  // A table of this size is the smallest with which as many handshakes are remembered as by a default table.
  runs = new ProgramRuns(131_072)
})
afterAll(() => runs.close())

describe('a test run', () => {
  it.each(['known, by mac', 'known, by ipip', 'not ours'] as const)('measures packets of type %s', (name) => {
    expect(runs.run('dpr_xdp', name, PACKETS)).toBeGreaterThan(0)
  })

  it('measures new flows', () => expect(runs.runSyns('dpr_xdp')).toBeGreaterThan(0))

  it.each([4, 6] as const)('measures local IPv%i packets', (family) => {
    const atTc = new ProgramRuns(1_024, { hook: 'tc' })
    onTestFinished(() => atTc.close())
    expect(atTc.runLocal(family, PACKETS)).toBeGreaterThan(0)
  })

  it('with many flows is rejected if some flows are missing from the eBPF map', async () => {
    runs.connect(PACKETS)
    await runs.confirm()
    expect(runs.run('dpr_xdp', 'ack', PACKETS, { random: PACKETS })).toBeGreaterThan(0)
    expect(() => runs.run('dpr_xdp', 'ack', PACKETS, { random: 1_000 * PACKETS })).toThrow(/^ack: /)
  })
})
