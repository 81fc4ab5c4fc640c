import { once } from 'node:events'
import { closeSync, openSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import koffi from 'koffi'
import { expect, it } from 'vitest'
import { startChild } from '../../../system/linux/child.ts'
import { scratchDirectory } from '../../scratch.ts'

const fcntl = koffi.load('libc.so.6').func('int fcntl(int, int, int)')
const [F_SETLEASE, F_WRLCK] = [1_024, 1]

it('the event loop runs while a program loads', async () => {
  const program = join(scratchDirectory('child'), 'program')
  writeFileSync(program, '#!/bin/sh\nexit 7\n', { mode: 0o755 })
  // A lease holds the exec like a slow disk, and reports it with SIGIO.
  const lease = openSync(program, 'r')
  expect(fcntl(lease, F_SETLEASE, F_WRLCK)).toBe(0)
  const loading = once(process, 'SIGIO').then(() => 'loading')
  const child = startChild(program, [], { env: {}, stdio: ['ignore', 'ignore', 'ignore'] })
  expect(await Promise.race([loading, child])).toBe('loading')
  closeSync(lease)
  expect(await (await child).wait()).toEqual({ code: 7, signal: null })
})

it('concurrent starts keep their own arguments and pipes', async () => {
  const words = Array.from({ length: 20 }, (_, index) => `${index}\n`)
  const outputs = words.map(async (word) => {
    const child = await startChild('/bin/echo', ['-n', word], { env: {}, stdio: ['ignore', 'pipe', 'ignore'] })
    return text(child.pipes[1]!)
  })
  expect(await Promise.all(outputs)).toEqual(words)
})

it('refuses an argument that a NUL would cut short', async () => {
  await expect(startChild('/bin/echo', ['a\0b'], { env: {}, stdio: [] })).rejects.toMatchObject({ code: 'EINVAL' })
})
