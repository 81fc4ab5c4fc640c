/** Reads on the thread pool: dependent reads, errors, and a disk that is stuck. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { queueOf } from '../../../system/files/queues.ts'
import { exists, readFile, rereading, withoutBlocking } from '../../../system/files/reads.ts'
import { scratchDirectory } from '../../scratch.ts'

const textOf = (path: string) => String(readFile(path, 1_000).bytes)

/** @returns a function that lets the operations in the file's directory continue */
function hold(access: 'read' | 'write', path: string): () => void {
  const { promise, resolve } = Promise.withResolvers<void>()
  void queueOf(access, path)(() => promise)
  return resolve
}

test('a read can depend on another, and only real errors count', async () => {
  const [first, second] = ['first', 'second'].map((name) => join(scratchDirectory('reads'), name)) as [string, string]
  writeFileSync(first, second)
  await expect(withoutBlocking(() => textOf(textOf(first)))).rejects.toMatchObject({ code: 'ENOENT', path: second })
  writeFileSync(second, 'found')
  expect(await withoutBlocking(() => exists(first) && textOf(textOf(first)))).toBe('found')
})

test('a read waits neither for writes nor for another directory', async () => {
  const path = join(scratchDirectory('reads'), 'file')
  writeFileSync(path, 'found')
  hold('write', path)
  hold('read', join(scratchDirectory('reads'), 'other'))
  expect(await withoutBlocking(() => textOf(path))).toBe('found')
})

test('credentials follow their file, and stay usable while the disk is stuck', async () => {
  const path = join(scratchDirectory('reads'), 'token')
  const token = rereading(() => textOf(path))
  writeFileSync(path, 'old')
  expect(await token()).toBe('old')
  const release = hold('read', path)
  writeFileSync(path, 'new')
  expect(await token()).toBe('old')
  release()
  await expect.poll(token, { timeout: 600_000 }).toBe('new')
})
