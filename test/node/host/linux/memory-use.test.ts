import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { MemoryUse } from '../../../../node/host/linux/memory-use.ts'

const mapping = (name: string, kib: number) => `1000-2000 rw-s 0 00:0e 9   ${name}\nSize:  9 kB\nRss:   ${kib} kB\n`
const map = (fd: number, id: number, kib: number) => ({
  [`self/fd/${fd}`]: '->anon_inode:bpf-map',
  [`self/fdinfo/${fd}`]: `map_type:\t2\nmemlock:\t${kib * 1_024}\nmap_id:\t${id}\n`,
})
const program = (pid: number, command: string[], kib: number, namespace = 1) => ({
  [`${pid}/comm`]: `${command[0]}\n`,
  [`${pid}/cmdline`]: `${command.join('\0')}\0`,
  [`${pid}/ns/net`]: `->net:[${namespace}]`,
  [`${pid}/smaps_rollup`]: `Rss:  999 kB\nPss:  ${kib} kB\nPss_Anon:  1 kB\n`,
})

it('counts each map once, and only the helper processes of this node', () => {
  const proc = mkdtempSync(join(tmpdir(), 'dpr-proc-'))
  onTestFinished(() => rmSync(proc, { recursive: true }))
  const files = {
    'self/smaps': mapping('[heap]', 5_000) + mapping('anon_inode:bpf-map', 300).repeat(2) + mapping('', 1_000),
    'self/ns/net': '->net:[1]',
    'self/task/1/children': '11 12 ',
    'self/task/2/children': '10 ',
    ...map(3, 7, 300),
    ...map(4, 7, 300),
    ...map(5, 8, 100),
    ...program(10, ['sh', '-c', 'script', 'dpr-guard'], 1),
    ...program(11, ['hook'], 2),
    ...program(20, ['wireguard-go', 'wg0'], 4),
    ...program(21, ['wireguard-go', 'dprwg'], 8, 2),
    ...program(22, ['wireguard-go', 'dprwg'], 16),
  }
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(proc, name)), { recursive: true })
    if (text.startsWith('->')) symlinkSync(text.slice(2), join(proc, name))
    else writeFileSync(join(proc, name), text)
  }
  const use = new MemoryUse(proc)
  const [totalBytes, daemonBytes, mapsBytes, helpersBytes] = [6_417, 6_000, 400, 17].map((kib) => kib * 1_024)
  expect(use.read('dprwg', 0)).toEqual({ totalBytes, daemonBytes, mapsBytes, helpersBytes })
  rmSync(join(proc, '22'), { recursive: true })
  expect([9_000, 10_000].map((nowMs) => use.read('dprwg', nowMs)?.helpersBytes)).toEqual([helpersBytes, 1_024])
  expect(new MemoryUse(join(proc, 'unmounted')).read(undefined)).toBeUndefined()
})
