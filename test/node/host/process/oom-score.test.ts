import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished, vi } from 'vitest'
import { PROTECTION } from '../../../../node/host/boot/unit-upgrade.ts'
import { SIZE_EVERY_MS, unprotectWhileLeaking } from '../../../../node/host/process/oom-score.ts'
import { untilPasses } from '../../../patience.ts'
import { scratchDirectory } from '../../../scratch.ts'

const MIB = 2 ** 20

it.each([
  [1_024, 512],
  [8_192, 2_048],
])('on a host with %i MiB, a daemon is unprotected only while it exceeds %i MiB', async (hostMib, limitMib) => {
  vi.useFakeTimers({ toFake: ['setInterval'] })
  onTestFinished(() => void vi.useRealTimers())
  const file = join(scratchDirectory('oom'), 'oom_score_adj')
  writeFileSync(file, '-997\n')
  let residentMib = 0
  unprotectWhileLeaking(file, () => residentMib * MIB, hostMib * MIB)
  for (const [mib, score] of [
    [limitMib + 1, '0'],
    [limitMib, '-997'],
  ] as const) {
    residentMib = mib
    vi.advanceTimersByTime(SIZE_EVERY_MS)
    await untilPasses(() => expect(readFileSync(file, 'latin1')).toBe(score))
  }
})

it('the drop-in for older units has the settings of dpr.service', () => {
  const unit = readFileSync(join(import.meta.dirname, '../../../../docs/dpr.service'), 'utf8')
  expect(unit.match(/^(?:Managed)?(?:OOM|Memory|CPU).*/gmu)).toEqual(PROTECTION)
})
