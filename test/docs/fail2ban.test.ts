/** Runs the ban command of the fail2ban action in a shell, and checks the duration that it passes to `dpr`. */
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { BAN_MS_MAX } from '../../node/base/schema/ban-api.ts'

const ACTION = readFileSync(join(import.meta.dirname, '../../examples/fail2ban/dpr.conf'), 'utf8')

it.each([
  [600, 600],
  [-1, BAN_MS_MAX / 1_000],
  [BAN_MS_MAX / 1_000 + 1, BAN_MS_MAX / 1_000],
])('a bantime of %d becomes a ban of %d s', (bantime, seconds) => {
  const tags: Record<string, string> = {
    bantime: String(bantime),
    dpr: 'echo',
    ip: '203.0.113.7',
    reason: 'web',
    restored: '0',
    subnet: '',
  }
  const script = /^actionban = (.*?)\n\n/msu.exec(ACTION)![1]!.replaceAll(/<(\w+)>/gu, (_, tag: string) => tags[tag]!)
  const printed = execFileSync('sh', ['-c', script], { encoding: 'utf8' })
  expect(printed).toBe(`ban 203.0.113.7 --for ${seconds}s --reason web\n`)
})
