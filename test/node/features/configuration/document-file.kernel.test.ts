/** An interrupted write of the shared document leaves the old or the new one, on real file systems. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync, watch } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { beforeEach, expect, test } from 'vitest'
import { run } from '../../../../lab/command.ts'
import { readDocument } from '../../../../node/features/configuration/document-file.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'

const WRITER = join(import.meta.dirname, 'document-writer-main.ts')
let directory: string

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'dpr-document-'))
  return () => rmSync(directory, { recursive: true })
})

test('a full disk', { tags: 'long' }, async () => {
  const script = 'mount -t tmpfs -o size=1m,mode=700 tmpfs "$0" && exec "$@" "$0"'
  const { stdout } = await run(['unshare', '--mount', 'sh', '-c', script, directory, process.execPath, WRITER])
  expect(stdout).toBe(`1\ncannot write ${directory}/document.json (ENOSPC) 1 document.json\n`)
})

test.each([1, 2, 4, 6])('kill -9 at file system event %i', { tags: 'long' }, async (events) => {
  const writer = spawn(process.execPath, [WRITER, directory])
  let output = ''
  writer.stdout.on('data', (chunk) => (output += String(chunk)))
  await once(writer.stdout, 'data')
  const watcher = watch(directory, () => --events === 0 && writer.kill('SIGKILL'))
  await once(writer, 'close')
  watcher.close()
  const saved = Number(output.trim().split('\n').at(-1))
  expect([saved, saved + 1]).toContain(readDocument(linuxFiles, directory)?.version)
})
