/**
 * Repeats a test once if a stall of the machine explains its failure. After a stall, a node correctly serves new flows
 * locally, and its peers avoid it for a moment. Assertions about backend selection then fail, so tests mark them with
 * `unlessStalled`. No other failure is repeated: a lost connection, a reset, a drop or a corrupted byte is always a bug.
 */
import { appendFileSync } from 'node:fs'
import { expect } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { StallMeter } from '../stall-meter.ts'
import { untilConverged } from './hosts.ts'

/** Shortest stall that can make a node suspect, or make it distrust its cluster state. */
export const STALL_MS_MIN = 200

class StallSensitiveFailure extends Error {}

/** Marks assertions that a stall can break. Put them last, so that they cannot hide the failure of another assertion. */
export function unlessStalled(assertions: () => void): void {
  try {
    assertions()
  } catch (cause) {
    throw new StallSensitiveFailure(cause instanceof Error ? cause.message : String(cause), { cause })
  }
}

/** @param body must be able to run twice, and must not stop a daemon */
export async function repeatAfterStall(
  lab: Lab,
  body: () => Promise<void>,
  meter: Pick<StallMeter, 'end'> = new StallMeter(lab.toJSON().hosts.flatMap(({ daemonPid }) => daemonPid ?? [])),
): Promise<void> {
  try {
    return await body()
  } catch (error) {
    const stallMs = meter.end()
    if (!(error instanceof StallSensitiveFailure) || stallMs < STALL_MS_MIN) throw error
    report(`${expect.getState().currentTestName}: the machine stalled for ${Math.round(stallMs)} ms`)
  } finally {
    meter.end()
  }
  const names = lab.hosts.map(({ name }) => name)
  await untilConverged(lab, names)
  await body()
}

/** test/run.ts sets the path, and lists the repeats at the end. */
function report(text: string): void {
  const file = process.env['REPEATS']
  if (file === undefined) console.log(`repeating ${text}`)
  else appendFileSync(file, `${text}\n`)
}
