/** Temporary directories for a single test. temporary.ts has those that several tests share. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'

/** Creates an empty directory that is removed after the test's `afterEach` hooks. Call it in a test or `beforeEach`. */
export function scratchDirectory(name: string): string {
  const path = mkdtempSync(join(tmpdir(), `dpr-${name}-`))
  // Retry, because a write that is still in progress may add a file.
  onTestFinished(() => rmSync(path, { recursive: true, force: true, maxRetries: 5 }))
  return path
}
