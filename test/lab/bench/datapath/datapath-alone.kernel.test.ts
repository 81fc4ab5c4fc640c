/**
 * Runs the standalone datapath on a real kernel. Every frame must be accounted for in every mode, even on a busy
 * machine.
 */
import { expect, it, onTestFinished } from 'vitest'
import { aloneFigures, aloneProblems, type AloneSpec, runAlone } from '../../../../lab/bench/datapath/datapath-alone.ts'
import { compileProgram } from '../../../../lab/bench/datapath/packets.ts'

it.each<AloneSpec>([
  { mode: 'mac', flows: 100, windowMs: 100 },
  { mode: 'ipip', flows: 1, windowMs: 100 },
  { mode: 'local', flows: 1, windowMs: 100 },
  { mode: 'mac', flows: 100, clients: 50, workers: 2, windowMs: 100 },
])('$mode, $flows flows', async (spec) => {
  const run = await runAlone(spec, new AbortController().signal)
  expect(aloneProblems(spec, run)).toEqual([])
  expect(aloneFigures(spec, run).forwardedPerSecond).toBeGreaterThan(0)
})

it('runs the reference C program instead of the datapath', async () => {
  const { program } = compileProgram({ defer: (cleanUp) => onTestFinished(() => void cleanUp()) }, 'reference')
  const spec: AloneSpec = { mode: 'local', flows: 100, windowMs: 100, program: program! }
  const run = await runAlone(spec, new AbortController().signal)
  expect(aloneProblems(spec, run)).toEqual([])
  expect(aloneFigures(spec, run).forwardedPerSecond).toBeGreaterThan(0)
})

it('stops when the run is aborted', async () => {
  const abort = new AbortController()
  const run = runAlone({ mode: 'mac', flows: 1, windowMs: 60_000 }, abort.signal)
  abort.abort(new Error('enough'))
  await expect(run).rejects.toThrow('enough')
})
