/** The log on a real file system that is full or frozen. */
import { execFileSync, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { expect, onTestFinished, test } from 'vitest'
import { untilPasses } from '../../patience.ts'
import { scratchDirectory } from '../../scratch.ts'
import { logging } from './logging-process.ts'

/** Logs each line of standard input, and fails at its end. */
const ECHO = `for await (const line of (await import('node:readline')).createInterface(process.stdin)) log.info(line)
  console.error('dpr: E_X: last'); process.exit(5)`

function loggingOn(mount: string) {
  const directory = scratchDirectory('log')
  const disk = `${directory}/disk`
  execFileSync('sh', ['-ec', `mkdir disk; ${mount} disk`], { cwd: directory })
  onTestFinished(() => {
    spawnSync('fsfreeze', ['--unfreeze', disk])
    execFileSync('umount', ['--lazy', disk])
  })
  const descriptor = openSync(`${disk}/log`, 'a')
  const child = logging(ECHO, { output: descriptor, errors: descriptor })
  closeSync(descriptor)
  return { disk, child, text: () => readFileSync(`${disk}/log`, 'utf8') }
}

test('after a full disk the log resumes by itself, on a new line, and counts the lost lines', async () => {
  const { disk, child, text } = loggingOn('mount -t tmpfs -o size=256k tmpfs')
  child.stdin!.write('first\n')
  await untilPasses(() => expect(text()).toContain('first'))
  expect(() => writeFileSync(`${disk}/other`, Buffer.alloc(262_144))).toThrow('ENOSPC')
  child.stdin!.write(`${'x'.repeat(70_000)}\n${'short\n'.repeat(20)}`)
  await untilPasses(() => expect(text()).toMatch(/x$/u))
  rmSync(`${disk}/other`)
  const counted = (): number => {
    const [, , ...lines] = text().split('\n').slice(0, -1)
    return lines.reduce((sum, line) => sum + ((JSON.parse(line) as { lines?: number }).lines ?? 1), 0)
  }
  await untilPasses(() => expect(counted()).toBe(21))
})

test('a frozen disk blocks neither the process nor its exit, and gets the last lines when it thaws', async () => {
  const { disk, child, text } = loggingOn('truncate -s 8M image; mkfs.ext4 -q image; mount -o loop image')
  execFileSync('fsfreeze', ['--freeze', disk])
  child.stdin!.end('first\nsecond\n')
  expect(await once(child, 'exit')).toEqual([5, null])
  expect(text()).toBe('')
  execFileSync('fsfreeze', ['--unfreeze', disk])
  await untilPasses(() => expect(text()).toMatch(/^.*first.*\n.*second.*\ndpr: E_X: last\n$/u))
})
