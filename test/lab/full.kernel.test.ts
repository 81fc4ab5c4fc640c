/** Tests that a full /run gives a clear error at every stage of lab startup. */
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { run } from '../../lab/command.ts'
import { uniqueName } from './labs.ts'

const dpr = join(import.meta.dirname, '..', '..', 'cli', 'dpr')

test.each([
  ['the first file', 'size=4k,nr_inodes=2'],
  ['the files of a host', 'size=4k'],
  ['the files of a daemon', 'size=16k'],
])('no space for %s', async (_, size) => {
  const script = 'mount -t tmpfs -o "$0" tmpfs /run && "$@"; code=$?; ls /run/dpr-lab /run/netns; exit $code'
  const up = [dpr, 'lab', 'up', '--name', uniqueName(), '--segments', '1', '--hosts-per-segment', '1']
  const { code, stdout, stderr } = await run(['unshare', '--mount', 'sh', '-c', script, size, ...up])
  expect(stderr).toMatch(/^dpr: E_LAB_FULL: \/run is full, so the lab cannot write its files; free up space/m)
  expect(code).toBe(79)
  expect(stdout.replaceAll(/^(?:\/run\/\S+:)?\n/gm, '')).toBe('')
})
