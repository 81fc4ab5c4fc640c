/** Invalid `dpr bench` command lines fail before any measurement starts. */
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { runDpr } from './run-dpr.ts'
import { temporaryDirectory } from '../temporary.ts'

const root = temporaryDirectory('bench-cli')

test.each([
  ['gte', /^dpr: E_USAGE: unknown benchmark gte; did you mean get\?$/u, 2],
  ['core --pairs 0', /^dpr: E_USAGE: --pairs is "0"; use an integer from 1 to 100$/u, 2],
  ['core --pairs 1.5', /^dpr: E_USAGE: --pairs is "1.5"/u, 2],
  ['core --seconds 3600', /^dpr: E_USAGE: --seconds is "3600"/u, 2],
  ['calm --minutes 121', /^dpr: E_USAGE: --minutes is "121"/u, 2],
  ['simulation --seeds 0', /^dpr: E_USAGE: --seeds is "0"/u, 2],
  ['core --datapath xdp', /^dpr: E_USAGE: .*bpf, tun/u, 2],
  ['core --fast', /^dpr: E_USAGE: dpr bench: unknown flag --fast/u, 2],
  ['paper --seed many', /^dpr: E_USAGE: --seed is "many"; use an integer/u, 2],
  ['peers --seed 4294967296', /^dpr: E_USAGE: --seed is 4294967296; use an integer up to 4294967295/u, 2],
  ['balance --seed -1', /^dpr: E_USAGE: /u, 2],
  ['paper --datapath xdp', /^dpr: E_USAGE: .*tun, bpf, all/u, 2],
  ['balance --datapath tun', /^dpr: E_USAGE: dpr bench balance: unknown flag --datapath/u, 2],
  ['peers haproxy', /^dpr: E_USAGE: dpr bench peers: unexpected argument haproxy/u, 2],
  ['balance --simulated --out /proc/report', /^dpr: E_FILE_UNWRITABLE: cannot write to \/proc\/report/u, 24],
])('bench %s', async (words, says, exitCode) => {
  const out = words.includes('--out') ? [] : ['--out', join(root, 'report')]
  const result = await runDpr(['bench', ...words.split(' '), ...out])
  expect(result).toMatchObject({ exitCode, stdout: '' })
  expect(result.stderr).toEqual([expect.stringMatching(says)])
  expect(readdirSync(root)).toEqual([])
})

test('bench lists every benchmark with a description', async () => {
  const { exitCode, stdout } = await runDpr(['bench'])
  expect(exitCode).toBe(0)
  for (const name of ['paper', 'peers', 'cost', 'get', 'simulation']) expect(stdout).toMatch(`\n  ${name} `)
})
