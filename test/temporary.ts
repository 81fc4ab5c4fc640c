/** Temporary directories that are removed when the tests end. */
import { randomUUID } from 'node:crypto'
import { mkdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll } from 'vitest'

/**
 * Makes a directory for the tests of a file, or of the `describe` in which it is called. The directory is there from the first
 * test on: vitest reads files of which it then runs no test, and clears up after none of those.
 */
export function temporaryDirectory(name: string): string {
  const path = join(tmpdir(), `dpr-${name}-${randomUUID().slice(0, 8)}`)
  beforeAll(() => {
    mkdirSync(path, { mode: 0o700 })
  })
  afterAll(() => rmSync(path, { recursive: true, force: true }))
  return path
}
