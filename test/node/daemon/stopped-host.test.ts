/** Stopping a node whose daemon does not respond: detecting that the daemon is gone, and clearing its state. */
import { chownSync, existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { DrainedFile } from '../../../node/features/maintenance/drain/drain.ts'
import {
  answerUnlessGone,
  openStoppedHost,
  undoStoppedHost,
  waitForConnections,
} from '../../../node/daemon/stopped-host.ts'
import { NodeError } from '../../../node/base/errors.ts'
import { linuxFiles } from '../../../node/host/linux/files.ts'
import { scratchDirectory } from '../../scratch.ts'

/** A daemon; `looks` say whether its lock is held, and whether its control socket answers. */
function daemon(looks: readonly { alive: boolean; answers: boolean }[]) {
  let look = -1
  const now = () => looks[Math.min(look, looks.length - 1)]!
  return {
    isAlive: async () => {
      look++
      return now().alive
    },
    ask: async () => {
      if (!now().answers) throw new NodeError('E_SOCKET_UNREACHABLE', 'nobody answers')
      return 'heard'
    },
    looks: () => look + 1,
  }
}

const STARTING = { alive: true, answers: false }
const SERVING = { alive: true, answers: true }
const GONE = { alive: false, answers: false }

describe('the stop request', () => {
  const rows: { name: string; looks: { alive: boolean; answers: boolean }[]; answer: string | undefined }[] = [
    { name: 'reaches a running daemon', looks: [SERVING], answer: 'heard' },
    { name: 'reaches a starting daemon once it listens', looks: [STARTING, STARTING, SERVING], answer: 'heard' },
    { name: 'returns nothing if no daemon is running', looks: [GONE], answer: undefined },
    { name: 'returns nothing once a stopping daemon has exited', looks: [STARTING, GONE], answer: undefined },
    {
      name: 'reaches a daemon in another network namespace',
      looks: [{ alive: false, answers: true }],
      answer: 'heard',
    },
  ]
  it.each(rows)('$name', async ({ looks, answer }) => {
    const { isAlive, ask, looks: seen } = daemon(looks)
    expect(await answerUnlessGone(ask, isAlive)).toBe(answer)
    expect(seen()).toBe(looks.length)
  })

  it('times out instead of treating a running daemon as gone', async () => {
    const { isAlive, ask } = daemon([STARTING])
    await expect(answerUnlessGone(ask, isAlive, 0)).rejects.toMatchObject({ code: 'E_SOCKET_UNREACHABLE' })
  })
})

it.runIf(process.getuid!() === 0)('ignores files that another user has written (needs root)', async () => {
  const dir = scratchDirectory('stopped')
  writeFileSync(join(dir, 'host.json'), '{}')
  chownSync(join(dir, 'host.json'), 4_711, 4_711)
  const log = { info: () => undefined, warn: () => undefined }
  const refused = { code: 'E_JOURNAL', message: expect.stringContaining('it is owned by user 4711') }
  expect(await waitForConnections(dir, log, 0, () => undefined)).toBe(0)
  await expect(undoStoppedHost(dir, log)).rejects.toMatchObject(refused)
  await expect(openStoppedHost(dir, log)).rejects.toMatchObject(refused)
})

it("clears a dead daemon's drain state, even if there is nothing else to clean up", async () => {
  const dir = scratchDirectory('stopped')
  await new DrainedFile(linuxFiles, dir, 'boot-1').write(5_000)
  const log = { info: () => undefined, warn: () => undefined }
  expect(await undoStoppedHost(dir, log)).toBe(false)
  expect(existsSync(join(dir, 'drained.json'))).toBe(false)
  mkdirSync(join(dir, 'drained.json'))
  await expect(undoStoppedHost(dir, log)).rejects.toMatchObject({ code: 'E_FILE_UNWRITABLE' })
})
