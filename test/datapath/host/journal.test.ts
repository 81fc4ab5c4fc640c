import {
  chownSync,
  existsSync,
  readFileSync,
  readdirSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { beforeEach, expect, it } from 'vitest'
import { openJournal } from '../../../datapath/host/journal.ts'
import { takeHostLock } from '../../../datapath/host/host-context.ts'
import { scratchDirectory } from '../../scratch.ts'

const isRoot = process.getuid!() === 0
const OUTSIDER = 4_711

let directory = ''
let voided: string[] = []
const openIt = () => openJournal(directory, 'dpr0', (why) => voided.push(why))
const file = () => join(directory, 'host.json')

beforeEach(() => {
  directory = scratchDirectory('journal')
  voided = []
})

it('is created by the first change, outlives its writer, and is deleted when empty', async () => {
  const journal = await openIt()
  expect(existsSync(file())).toBe(false)
  await journal.record((draft) => void draft.addresses.push('10.1.0.101'))
  expect((await openIt()).entries.addresses).toEqual(['10.1.0.101'])
  expect(statSync(file()).mode & 0o777).toBe(0o600)
  await journal.discard()
  expect(existsSync(file())).toBe(false)
  expect(journal.entries.addresses).toEqual([])
  await journal.discard()
})

it('stores IPv6 entries separately, as 0.4.0 does', async () => {
  const sysctl = { key: 'net/ipv4/conf/all/arp_ignore', before: 0, ours: 1 }
  const journal = await openIt()
  await journal.record((draft) => {
    draft.addresses = ['fd00::1', '10.1.0.101']
    draft.steered = ['10.1.0.101', 'fd00::1']
    draft.tables = ['ip6 dpr_guard', 'dpr_guard']
    draft.sysctls = [{ ...sysctl, key: 'net/ipv6/conf/eth0/use_oif_addrs_only' }, sysctl]
  })
  expect(JSON.parse(readFileSync(file(), 'utf8'))).toMatchObject({
    addresses: ['10.1.0.101'],
    steered: ['10.1.0.101'],
    tables: ['dpr_guard'],
    sysctls: [sysctl],
  })
  const { addresses, steered, tables, sysctls } = (await openIt()).entries
  expect([addresses, steered, tables]).toEqual([
    ['10.1.0.101', 'fd00::1'],
    ['10.1.0.101', 'fd00::1'],
    ['dpr_guard', 'ip6 dpr_guard'],
  ])
  expect(sysctls).toHaveLength(2)
})

it('a failed write does not change the entries', async () => {
  const journal = await openIt()
  rmSync(directory, { recursive: true })
  writeFileSync(directory, 'a file where the directory was')
  await expect(journal.record((draft) => void draft.addresses.push('10.1.0.101'))).rejects.toMatchObject({
    code: 'E_JOURNAL',
  })
  expect(journal.entries.addresses).toEqual([])
})

it.each([
  ['another boot', { bootId: '00000000-0000-0000-0000-000000000000' }, /boot/],
  ['another network namespace', { namespace: 'net:[1]' }, /namespace/],
])('from %s is ignored as stale', async (_name, change, why) => {
  const journal = await openIt()
  await journal.record((draft) => void draft.addresses.push('10.1.0.101'))
  writeFileSync(file(), JSON.stringify({ ...(JSON.parse(readFileSync(file(), 'utf8')) as object), ...change }))
  expect((await openIt()).entries.addresses).toEqual([])
  expect(voided).toEqual([expect.stringMatching(why)])
})

it.each<[string, (entries: Record<string, unknown>) => unknown]>([
  ['cut off', (entries) => JSON.stringify(entries).slice(0, 50)],
  ['empty', () => ''],
  ['with a newer version', (entries) => JSON.stringify({ ...entries, version: 2 })],
  ['with a command as an interface name', (entries) => JSON.stringify({ ...entries, device: '$(reboot)' })],
  [
    'with a sysctl that DPR does not manage',
    (entries) => JSON.stringify({ ...entries, sysctls: [{ key: 'kernel/core_pattern', before: 0, ours: 1 }] }),
  ],
  ['with PID 1 as the guard', (entries) => JSON.stringify({ ...entries, guard: { pid: 1, startTicks: 0 } })],
])('%s is rejected and kept for inspection', async (_name, damage) => {
  await (await openIt()).record((draft) => void draft.addresses.push('10.1.0.101'))
  const damaged = String(damage(JSON.parse(readFileSync(file(), 'utf8')) as Record<string, unknown>))
  writeFileSync(file(), damaged)
  await expect(openIt()).rejects.toMatchObject({ code: 'E_JOURNAL', remedy: expect.stringMatching(/48101/) as string })
  expect(readFileSync(file(), 'utf8')).toBe(damaged)
})

it.each(['host.json', 'host.json.new'])('a symlink at %s is not followed', async (name) => {
  const theirs = join(directory, 'theirs')
  writeFileSync(theirs, 'theirs')
  const journal = await openIt()
  symlinkSync(theirs, join(directory, name))
  await journal.record((draft) => void draft.addresses.push('10.1.0.101'))
  expect(readFileSync(theirs, 'utf8')).toBe('theirs')
  expect((await openIt()).entries.addresses).toEqual(['10.1.0.101'])
})

it('a symlink in place of the journal is not read', async () => {
  await (await openIt()).record((draft) => void draft.addresses.push('10.1.0.101'))
  renameSync(file(), join(directory, 'theirs'))
  symlinkSync(join(directory, 'theirs'), file())
  await expect(openIt()).rejects.toMatchObject({
    code: 'E_JOURNAL',
    message: expect.stringContaining('it is a symlink'),
  })
})

it.runIf(isRoot)(
  'a journal owned by another user is rejected, because root would undo its entries (needs root)',
  async () => {
    await (await openIt()).record((draft) => void draft.addresses.push('10.1.0.101'))
    chownSync(file(), OUTSIDER, OUTSIDER)
    await expect(openIt()).rejects.toMatchObject({
      code: 'E_JOURNAL',
      message: `${file()} was not written by a daemon running as this user: it is owned by user ${OUTSIDER}`,
      remedy: `rm ${file()}`,
    })
    // The journal is refused as well if the directory is his, too.
    chownSync(directory, OUTSIDER, OUTSIDER)
    await expect(openIt()).rejects.toMatchObject({ code: 'E_JOURNAL' })
  },
)

it('temporary files of a killed writer are removed at the next start', async () => {
  writeFileSync(`${file()}.0123456789ab.tmp`, '{"vers')
  await openIt()
  expect(readdirSync(directory)).toEqual([])
})

it('the lock does not follow a symlink', () => {
  symlinkSync(join(directory, 'theirs'), join(directory, 'host.lock'))
  expect(() => takeHostLock(directory)).toThrow(expect.objectContaining({ code: 'E_JOURNAL' }))
  expect(existsSync(join(directory, 'theirs'))).toBe(false)
})

it.runIf(isRoot)('another user cannot block the lock by creating its file (needs root)', async () => {
  writeFileSync(join(directory, 'host.lock'), '')
  chownSync(join(directory, 'host.lock'), OUTSIDER, OUTSIDER)
  const lock = takeHostLock(directory)
  expect(statSync(join(directory, 'host.lock')).uid).toBe(0)
  await lock.release()
  expect(readdirSync(directory)).toEqual(['host.lock.untrusted-1'])
})

it('the lock is exclusive and can be taken again after release', async () => {
  const lock = takeHostLock(directory)
  expect(() => takeHostLock(directory)).toThrow(expect.objectContaining({ code: 'E_HOST_BUSY' }))
  await lock.release()
  await takeHostLock(directory).release()
})

it('refuses a change that only a release before 0.4.0 can revert, until the next boot', async () => {
  await (await openIt()).record(() => undefined)
  const reflection = { key: 'net/ipv4/fwmark_reflect', before: 0, ours: 1 }
  const old = { ...(JSON.parse(readFileSync(file(), 'utf8')) as object), reflection }
  writeFileSync(file(), JSON.stringify(old))
  await expect(openIt()).rejects.toMatchObject({ code: 'E_OLD_RELEASE', remedy: 'Reboot the host.' })
  writeFileSync(file(), JSON.stringify({ ...old, bootId: 'another' }))
  await openIt()
  expect(voided).toEqual(['it is from an earlier boot'])
})
