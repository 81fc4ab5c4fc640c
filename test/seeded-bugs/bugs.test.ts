/** Keeps the seeded bugs in step with the sources. If a line has changed, express the same bug in the new code. */
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { planOf } from '../world/selection.ts'
import { ALL_BUGS } from './bugs.ts'

const PROJECT = join(import.meta.dirname, '..', '..')

it.each(ALL_BUGS)('$name can be seeded, and its tests exist', ({ file, correct, caughtBy, scenario }) => {
  const occurrences = readFileSync(join(PROJECT, file), 'utf8').split(correct).length - 1
  expect(occurrences, `occurrences in ${file} of: ${correct}`).toBe(1)
  expect(existsSync(join(PROJECT, caughtBy)), caughtBy).toBe(true)
  if (scenario !== undefined) expect(planOf({ scenario }).steps).not.toEqual([])
})
