/** Notification hooks, run as real processes in a temporary directory. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { NOTIFY_BACKLOG_MAX, NotifyHooks } from '../../../../../node/features/ownership/vips/notify-hooks.ts'
import { runProgram } from '../../../../../node/host/process/hook-program.ts'
import { temporaryDirectory } from '../../../../temporary.ts'

const directory = temporaryDirectory('notify')

/** Notifies these states at once, with the epochs 1, 2 and so on. @returns what the hooks wrote, and their failures */
async function notified(name: string, states: string, lastLine = '') {
  const path = join(directory, name)
  writeFileSync(path, `#!/bin/sh\necho "$DPR_HOOK $*" >> ${path}.out\n${lastLine}\n`, { mode: 0o755 })
  const failures: (string | undefined)[] = []
  const hooks = new NotifyHooks(runProgram, { notifyMaster: path, notifyBackup: path }, 'h1', (_run, why) =>
    failures.push(why),
  )
  await Promise.all(
    states.split('').map((state, place) => {
      const hook = state === 'M' ? 'notifyMaster' : 'notifyBackup'
      return hooks.notify({ hook, address: '10.1.0.101', epoch: place + 1, reason: 'why' })
    }),
  )
  return { lines: readFileSync(`${path}.out`, 'utf8').trim().split('\n'), failures }
}

it('run once for each change of state, in order, and a failure is reported without a retry', async () => {
  expect(await notified('fails', 'MMBM', 'exit 3')).toEqual({
    lines: ['notifyMaster 10.1.0.101 1 why', 'notifyBackup 10.1.0.101 3 why', 'notifyMaster 10.1.0.101 4 why'],
    failures: ['exit code 3', 'exit code 3', 'exit code 3'],
  })
})

it('skip the oldest changes of a VIP that moves faster than they run', async () => {
  const { lines } = await notified('flaps', 'MB'.repeat(20))
  expect(lines).toHaveLength(NOTIFY_BACKLOG_MAX)
  expect(lines.at(-1)).toBe('notifyBackup 10.1.0.101 40 why')
})
