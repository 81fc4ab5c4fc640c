/** Runs the requested simulations one at a time until the parent process exits. Spawned by simulation.ts. */
import type { FromSimulator, ToSimulator } from './simulation.ts'
import { describeError } from '../../errors.ts'
import { simulate } from '../../simulate/simulate.ts'

function say(message: FromSimulator): void {
  process.send!(message)
}

process.on('message', ({ spec }: ToSimulator) => {
  simulate(spec).then(
    (report) => say({ type: 'report', report }),
    (error: unknown) => say({ type: 'failed', message: describeError(error) }),
  )
})
process.on('disconnect', () => process.exit())
