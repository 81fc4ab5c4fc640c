/** Crash safety of state files. After a kill at any step of a write, the file has either the old or the new content. */
import { spawnSync } from 'node:child_process'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { keepIncarnation, nextIncarnation } from '../../../../node/features/members/incarnation-file.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { scratchDirectory } from '../../../scratch.ts'

const ATOMIC = join(import.meta.dirname, '../../../../node/host/files/atomic-file.ts')
const PRELOAD = join(import.meta.dirname, 'crash-at-write.ts')

describe('a writer that is killed', async () => {
  it.each([
    ['writeFileAtomic', "writeFileAtomic(process.argv[1], 'new', { mode: 0o600 })"],
    ['replaceFileAtomic', "await replaceFileAtomic(process.argv[1], 'new', 0o600)"],
  ])('at any step leaves the old file or the new one: %s', { tags: 'long' }, (name, call) => {
    const file = join(scratchDirectory('persist'), 'file')
    const run = (crashAt: number) =>
      spawnSync(process.execPath, ['--import', PRELOAD, '--input-type=module', '-e', script(name, call), file], {
        env: { PATH: process.env['PATH'], CRASH_AT: String(crashAt) },
        encoding: 'utf8',
      })
    writeFileSync(file, 'old')
    const calls = Number(/CALLS (\d+)/u.exec(run(0).stdout)?.[1])
    expect(calls).toBeGreaterThan(3)
    const found = new Set<string>()
    for (let crashAt = 1; crashAt <= calls; crashAt++) {
      writeFileSync(file, 'old')
      expect(run(crashAt).signal).toBe('SIGKILL')
      found.add(readFileSync(file, 'utf8'))
    }
    expect([...found].toSorted()).toEqual(['new', 'old'])
  })
})

function script(name: string, call: string): string {
  return `import { ${name} } from ${JSON.stringify(ATOMIC)}; ${call}`
}

/** Takes the next incarnation and keeps it, as a daemon does at its start. */
async function live(dir: string, wallMs: number): Promise<ReturnType<typeof nextIncarnation>> {
  const next = nextIncarnation(linuxFiles, dir, wallMs)
  await keepIncarnation(linuxFiles, dir, next.incarnation)
  return next
}

describe('the incarnation number', () => {
  it('follows the wall clock, and still increases if the clock went back', async () => {
    const dir = scratchDirectory('persist')
    expect(await live(dir, 5_000_900)).toEqual({ incarnation: 5_000 })
    expect(await live(dir, 5_000_900)).toEqual({ incarnation: 5_032 })
    expect(await live(dir, 1_000)).toEqual({ incarnation: 5_064 })
    expect(await live(dir, 9_000_000)).toEqual({ incarnation: 9_000 })
    expect(readdirSync(dir)).toEqual(['incarnation.json'])
  })

  it.each(['', '{"version":1,"incarn', '{"version":1,"incarnation":1e300}', '\0\0\0'])(
    'from a corrupt file is ignored and reported: %j',
    async (text) => {
      const dir = scratchDirectory('persist')
      writeFileSync(join(dir, 'incarnation.json'), text)
      const { incarnation, problem } = await live(dir, 5_000_000)
      expect([incarnation, problem?.startsWith('ignoring ')]).toEqual([5_000, true])
      expect(await live(dir, 0)).toEqual({ incarnation: 5_032 })
    },
  )
})
