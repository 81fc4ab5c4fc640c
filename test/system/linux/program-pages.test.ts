/** Releasing the executable's unused pages. */
import { readFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { releaseProgramPages, unchangedMappings } from '../../../system/linux/program-pages.ts'

const mapping = (range: string, rights: string, file: string, anonymousKb: number): string =>
  `${range} ${rights} 00000000 08:01 123    ${file}\nSize:  4 kB\nAnonymous:      ${anonymousKb} kB\nVmFlags: rd mr mw me`

it('selects only read-only, unmodified mappings of files', () => {
  const smaps = [
    mapping('00400000-00500000', 'r--p', '/opt/my node', 0),
    mapping('00500000-00600000', 'r-xp', '/opt/my node', 0),
    mapping('00600000-00700000', 'r--p', '/opt/my node', 8),
    mapping('00700000-00800000', 'rw-p', '/opt/my node', 0),
    mapping('7f0000000000-7f0000001000', 'r-xp', '/usr/lib/libc.so.6', 0),
    mapping('7f0000002000-7f0000003000', 'r--p', '', 0),
  ].join('\n')
  expect(unchangedMappings(smaps)).toEqual([
    { start: 0x40_0000, end: 0x50_0000, file: '/opt/my node' },
    { start: 0x50_0000, end: 0x60_0000, file: '/opt/my node' },
    { start: 0x7f00_0000_0000, end: 0x7f00_0000_1000, file: '/usr/lib/libc.so.6' },
  ])
})

it('reduces the memory of this process, which keeps running', async () => {
  const fromFilesKb = (): number => Number(/^RssFile:\s+(\d+)/mu.exec(readFileSync('/proc/self/status', 'utf8'))?.[1])
  const before = fromFilesKb()
  await releaseProgramPages()
  expect(fromFilesKb()).toBeLessThan(before * 0.8)
})
