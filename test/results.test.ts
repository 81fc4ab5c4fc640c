import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { withoutExcuses } from './results.ts'
import { sourcesId } from './sources-id.ts'
import { scratchDirectory } from './scratch.ts'

it('only the kernel excuses a skip in CI', () => {
  const skipped = ['a (needs root)', 'b (this kernel has no VLANs)', 'c', 'd (needs a kernel with IPv6)']
  expect(withoutExcuses({ part: 'unit', passed: 1, failed: ['e'], skipped, ms: 0 })).toMatchObject({
    failed: ['e', 'skipped: a (needs root)', 'skipped: c'],
    skipped: [skipped[1], skipped[3]],
  })
})

it('results stay valid when only the documentation changes', () => {
  const cwd = scratchDirectory('sources')
  execFileSync('git', ['init', '--quiet'], { cwd })
  const idAfter = (name: string, text: string, isAdded = true): string => {
    writeFileSync(join(cwd, name), text)
    if (isAdded) execFileSync('git', ['add', name], { cwd })
    return sourcesId(cwd)
  }
  const first = idAfter('a.ts', '1')
  expect(idAfter('README.md', '1')).toBe(first)
  expect(idAfter('a.ts', '2', false)).not.toBe(first)
  expect(idAfter('a.ts', '2')).not.toBe(first)
})
