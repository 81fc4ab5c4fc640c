/** The ban list's state file: how the downtime is measured, and damaged files. */
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, it } from 'vitest'
import { BanFile } from '../../../../node/features/access/ban-file.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'

const BAN = { block: '2001:db8::/32', writer: 'h1', version: 7, reason: '"ä"', untilMs: 70_000, keepUntilMs: 80_000 }

let directory: string
beforeEach(() => void (directory = mkdtempSync(join(tmpdir(), 'bans-'))))
afterEach(() => rmSync(directory, { recursive: true }))

it.each([
  ['a restart, whatever the wall clock says', 'boot-1', 30_000, 9e12, 40_000],
  ['a reboot', 'boot-2', 500, 1_025_000, 35_000],
  ['a reboot with a wall clock that went back', 'boot-2', 500, 0, 60_000],
])('a ban with 60 s left is restored after %s', async (_title, bootId, nowMs, wallMs, leftMs) => {
  await new BanFile(linuxFiles, directory, 'boot-1').save([BAN], 10_000, 1_000_000)
  const untilMs = nowMs + leftMs
  expect(new BanFile(linuxFiles, directory, bootId).load(nowMs, wallMs)).toEqual([
    [{ ...BAN, untilMs, keepUntilMs: untilMs + 10_000 }],
  ])
})

it('recent changes are loaded with the list, until the list is saved again', async () => {
  const file = new BanFile(linuxFiles, directory, 'boot-1')
  const recent = { ...BAN, block: '192.0.2.0/24' }
  await file.save([BAN], 0, 0)
  await file.save([recent], 0, 0, 'recent')
  expect(file.load(0, 0)).toEqual([[BAN, recent]])
  await file.save([BAN, recent], 0, 0)
  expect(readdirSync(directory)).toEqual(['bans.json'])
})

it('a missing file is no problem, and a damaged file is reported and set aside', () => {
  const file = new BanFile(linuxFiles, directory, 'boot-1')
  expect(file.load(0, 0)).toEqual([[]])
  writeFileSync(join(directory, 'bans.json'), '{"version":1,')
  expect(file.load(0, 0)).toEqual([[], expect.stringContaining('invalid JSON')])
  expect(readdirSync(directory)).toEqual(['bans.json.untrusted-1'])
})
