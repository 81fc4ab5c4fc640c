import { readFileSync } from 'node:fs'
import { expect, it, onTestFinished, vi } from 'vitest'
import { runProgram } from '../../../../node/host/process/hook-program.ts'

it('a hook inherits the environment, except the tuning that the launcher sets for the daemon', async () => {
  const launcher = readFileSync(new URL('../../../../cli/dpr', import.meta.url), 'utf8')
  const tuning = launcher.match(/\b(?:UV|MALLOC)_\w+(?==)/g)!
  onTestFinished(() => void vi.unstubAllEnvs())
  for (const name of [...tuning, 'SITE']) vi.stubEnv(name, '2')
  const onOutput = vi.fn<(text: string) => void>()
  const args = ['-c', `echo "SITE=$SITE"; env | grep -E '^(${tuning.join('|')})='`]
  await runProgram({ path: '/bin/sh', args, env: {}, timeoutMs: 300_000, onOutput })
  expect(onOutput.mock.calls).toEqual([['SITE=2\n']])
})
