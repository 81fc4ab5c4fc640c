import { execFileSync } from 'node:child_process'
import { mkdirSync, readFileSync, readdirSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach, describe, expect, test } from 'vitest'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { scratchDirectory } from '../../../scratch.ts'
import { memberOf } from '../../members.ts'
import { MembersFile } from '../../../../node/features/members/members-file.ts'

const DAY_MS = 86_400_000
let dir: string
let nowMs: number
/** Time by which somebody has set the clock forward. */
let setMs: number
const wallMs = () => nowMs + setMs
const steadyMs = () => nowMs
const file = () => join(dir, 'members.json')

beforeEach(() => {
  dir = scratchDirectory('known')
  nowMs = 1_800_000_000_000
  setMs = 0
})

async function load(): Promise<MembersFile> {
  const [known, ignored] = await MembersFile.load(linuxFiles, dir, wallMs, steadyMs)
  expect(ignored).toBeUndefined()
  return known
}

/** Addresses that a next life would dial. */
async function remembered(): Promise<string[]> {
  return (await load()).addresses()
}

function numbered(number: number, changes: Parameters<typeof memberOf>[2] = {}) {
  const record = { id: `id-${number}`, gossipAddress: `10.1.${number >> 8}.${number & 255}` }
  return memberOf(`m${number}`, record, changes)
}

describe('saved members', () => {
  test('live peers only, with mode 0600 and no leftover files', async () => {
    const known = await load()
    known.note([
      numbered(1, { self: true }),
      numbered(2),
      numbered(3, { status: 'suspect' }),
      numbered(4, { status: 'dead' }),
      numbered(5, { status: 'left' }),
    ])
    await known.save()
    expect((await remembered()).toSorted()).toEqual(['10.1.0.2:7600', '10.1.0.3:7600'])
    expect((statSync(file()).mode & 0o777).toString(8)).toBe('600')
    expect(readdirSync(dir)).toEqual(['members.json'])
  })

  test('a member that later died or left, for 30 days', async () => {
    const known = await load()
    known.note([numbered(2), numbered(3)])
    nowMs += 29 * DAY_MS
    known.note([numbered(2), numbered(3, { status: 'dead' })])
    await known.save()
    expect(await remembered()).toEqual(['10.1.0.2:7600', '10.1.0.3:7600'])
    nowMs += 2 * DAY_MS
    expect(await remembered()).toEqual(['10.1.0.2:7600'])
  })

  test('clock steps do not age offline members', async () => {
    setMs = -nowMs
    const known = await load()
    known.note([numbered(2)])
    known.noteRecords([Uint8Array.of(1)], 'k1')
    for (setMs of [0, 90 * DAY_MS, -90 * DAY_MS, 0]) known.note([numbered(2, { status: 'dead' })])
    expect(known.addresses()).toEqual(['10.1.0.2:7600'])
    await known.save()
    expect(await remembered()).toEqual(['10.1.0.2:7600'])
    expect((await load()).records(['k1'])).toMatchObject({ ageMs: 0 })
    nowMs += 31 * DAY_MS
    known.note([])
    expect(known.addresses()).toEqual([])
  })

  test('the latest address of a member, and the latest member of an address', async () => {
    const known = await load()
    known.note([memberOf('h2', { id: 'a', gossipAddress: '10.1.0.2' })])
    known.note([memberOf('h2', { id: 'a', gossipAddress: '10.1.0.9' })])
    expect(known.addresses()).toEqual(['10.1.0.9:7600'])
    known.note([memberOf('h2', { id: 'b', gossipAddress: '10.1.0.9' })])
    expect(known.addresses()).toEqual(['10.1.0.9:7600'])
    await known.save()
    expect(JSON.parse(readFileSync(file(), 'utf8'))).toMatchObject({ version: 1, members: [{ id: 'b' }] })
  })

  test('the 2,048 most recently seen at most', async () => {
    const known = await load()
    known.note(Array.from({ length: 1_500 }, (_, i) => numbered(i + 1)))
    nowMs += 1
    known.note(Array.from({ length: 1_500 }, (_, i) => numbered(i + 1_501)))
    await known.save()
    const addresses = await remembered()
    expect(addresses).toHaveLength(2_048)
    expect(addresses).toContain('10.1.11.184:7600')
    expect(addresses.slice(0, 1_500)).toContain('10.1.5.221:7600')
  })
})

test('member records are kept with their age', async () => {
  const known = await load()
  const pages = [Buffer.of(1, 2, 255), Buffer.of(3), Buffer.of(4)]
  known.noteRecords(pages, 'k1')
  await known.save()
  expect(JSON.parse(readFileSync(file(), 'utf8'))).toMatchObject({ version: 1, absent: { record: 'AQL/' } })
  nowMs += DAY_MS
  const next = await load()
  expect(next.records(['k2', 'k1'])).toEqual({ pages, ageMs: DAY_MS })
  expect(next.records(['k2']), 'of another cluster').toBeUndefined()
  next.noteRecords([], 'k1')
  await next.save()
  expect((await load()).records(['k1'])).toBeUndefined()
})

test('the last records of forgotten members are kept up to a size limit', async () => {
  const recordOf = (fill: number, length: number) => ({
    bytes: Buffer.alloc(length, fill),
    signature: Buffer.alloc(64, fill),
  })
  const known = await load()
  const records = Array.from({ length: 30 }, (_, i) => recordOf(i, 500))
  known.noteForgotten(records, 'k1')
  await known.save()
  expect((await load()).forgotten(['k2', 'k1'])).toEqual(records.slice(-24))
  expect((await load()).forgotten(['k2']), 'of another cluster').toEqual([])
  const large = Array.from({ length: 6 }, (_, i) => recordOf(i + 1, 40_960))
  known.noteForgotten([recordOf(0, 500), ...large], 'k1')
  await known.save()
  const kept = (await load()).forgotten(['k1']).map(({ bytes }) => bytes[0])
  expect(kept, 'the small one, though it is the oldest').toEqual([0, 4, 5, 6])
  known.noteForgotten([], 'k1')
  await known.save()
  expect(JSON.parse(readFileSync(file(), 'utf8'))).toEqual({ version: 1, members: [] })
})

describe('the members file', () => {
  test('is written only after a change or once a day', async () => {
    const known = await load()
    known.note([numbered(2)])
    await known.save()
    const inode = () => statSync(file()).ino
    const first = inode()
    nowMs += DAY_MS - 1
    known.note([numbered(2)])
    await known.save()
    expect(inode()).toBe(first)
    nowMs += 1
    known.note([numbered(2)])
    await known.save()
    expect(inode()).not.toBe(first)
  })

  test('is intact after two concurrent saves', async () => {
    const known = await load()
    known.note([numbered(2)])
    const one = known.save()
    known.note([numbered(3)])
    await Promise.all([one, known.save()])
    expect(await remembered()).toHaveLength(2)
  })

  test('returns an error code if it cannot be written, and is retried', async () => {
    const known = await load()
    known.note([numbered(2)])
    rmSync(dir, { recursive: true })
    await expect(known.save()).rejects.toMatchObject({ code: 'E_FILE_UNWRITABLE' })
    dir = scratchDirectory('known')
    const other = await load()
    expect(other.addresses()).toEqual([])
  })

  test.each([
    ['a pipe', () => execFileSync('mkfifo', [file()]), 'it is not a regular file'],
    ['an endless device', () => symlinkSync('/dev/zero', file()), 'it is a symlink'],
    ['a directory', () => mkdirSync(file()), 'it is not a regular file'],
  ])('is ignored with a reason if it is %s', async (_name, make, reason) => {
    make()
    const [known, ignored] = await MembersFile.load(linuxFiles, dir, wallMs, steadyMs)
    expect(ignored).toBe(`ignoring ${file()}: ${reason}`)
    expect(known.addresses()).toEqual([])
  })

  const good = { id: 'id-2', address: '10.1.0.2:7600', seenMs: 1 }
  const rows: [name: string, text: string][] = [
    ['nothing', ''],
    ['text', 'not json'],
    ['half a file', '{"version":1,"members":[{"id":"id-2"'],
    ['another format', JSON.stringify({ version: 2, members: [good] })],
    ['no list', JSON.stringify({ version: 1, members: 'all' })],
    ['a member without address', JSON.stringify({ version: 1, members: [{ id: 'x', seenMs: 1 }] })],
    ['a hostname instead of an address', JSON.stringify({ version: 1, members: [{ ...good, address: 'h2:7600' }] })],
    ['an invalid port', JSON.stringify({ version: 1, members: [{ ...good, address: '10.1.0.2:70000' }] })],
    ['a multicast address', JSON.stringify({ version: 1, members: [{ ...good, address: '224.0.0.1:7600' }] })],
    ['an invalid timestamp', JSON.stringify({ version: 1, members: [{ ...good, seenMs: 'today' }] })],
    ['far too much', ' '.repeat(1_048_577)],
  ]
  test.each(rows)('is ignored with a reason if it contains %s, and the next save repairs it', async (_name, text) => {
    writeFileSync(file(), text)
    const [known, ignored] = await MembersFile.load(linuxFiles, dir, wallMs, steadyMs)
    expect(ignored).toContain(`ignoring ${file()}: `)
    expect(known.addresses()).toEqual([])
    known.note([numbered(2)])
    await known.save()
    expect(await remembered()).toEqual(['10.1.0.2:7600'])
    // The ignored file is kept: a later version may want it.
    expect(readFileSync(`${file()}.untrusted-1`, 'utf8')).toBe(text)
  })

  test('a future timestamp is clamped to now', async () => {
    writeFileSync(file(), JSON.stringify({ version: 1, members: [{ ...good, seenMs: nowMs + 999 * DAY_MS }] }))
    const known = await load()
    expect(known.addresses()).toEqual(['10.1.0.2:7600'])
    nowMs += 31 * DAY_MS
    known.note([])
    expect(known.addresses()).toEqual([])
  })
})
