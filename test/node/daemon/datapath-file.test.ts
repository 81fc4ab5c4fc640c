/** The file that preserves the TUN datapath's state across a daemon restart. */
import { readFileSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { deserialize } from 'node:v8'
import { describe, expect, it } from 'vitest'
import { createHandoffFlows } from '../../../datapath/flows/transfer.ts'
import { SERVICE_SLOTS } from '../../../datapath/kernel/state/layout.ts'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { saveDatapath, takeDatapath, type SavedDatapath } from '../../../node/daemon/datapath-file.ts'
import { linuxFiles } from '../../../node/host/linux/files.ts'
import { withBefore } from '../../../node/routing/snapshot-builder.ts'
import { B, C, Harness, member, P1 } from '../../../lab/harness/core-harness.ts'
import { temporaryDirectory } from '../../temporary.ts'

const directory = temporaryDirectory('datapath')

const { snapshot } = new Harness()
const left: SavedDatapath = {
  snapshot,
  plan: { device: 'dpr0', interfaces: [], vips: [P1], clamps: [] },
  macs: ['2 02:00:00:00:00:0a'],
  flows: [createHandoffFlows(3, 'rewriter', 7)],
}

describe('the saved datapath state', () => {
  it('is read once', async () => {
    await saveDatapath(linuxFiles, directory, 'boot', 1_000, left)
    expect(await takeDatapath(linuxFiles, directory, 'boot', 999)).toMatchObject(left)
    expect(await takeDatapath(linuxFiles, directory, 'boot', 999)).toBeUndefined()
    expect(readdirSync(directory)).toEqual([])
  })

  it('has the field names that earlier releases read and write', async () => {
    const saved = { ...left, snapshot: { ...snapshot, addresses: [{ ...snapshot.addresses[0]!, entryNode: B }] } }
    await saveDatapath(linuxFiles, directory, 'boot', 1_000, saved)
    const stored: unknown = deserialize(readFileSync(join(directory, 'datapath.bin')))
    expect(await takeDatapath(linuxFiles, directory, 'boot', 999)).toMatchObject(saved)
    expect(JSON.stringify(stored)).not.toMatch(/"(?:entryNode|hashTable|vip)"/u)
    expect(stored).toMatchObject({
      format: 1,
      snapshot: {
        addresses: [{ role: 'announcer', home: B }],
        tables: snapshot.tables.map(({ hashTable }) => ({ fallback: hashTable })),
      },
      flows: [{ word: 'rewriter', published: new Uint32Array(3) }],
    })
  })

  it.each([
    ['from an earlier boot', 'other', 999],
    ['too late', 'boot', 1_000],
  ])('is ignored and deleted %s', async (_what, boot, nowMs) => {
    await saveDatapath(linuxFiles, directory, 'boot', 1_000, left)
    expect(await takeDatapath(linuxFiles, directory, boot, nowMs)).toBeUndefined()
    expect(readdirSync(directory)).toEqual([])
  })

  it('is not written through a planted symlink', async () => {
    const theirs = join(directory, 'theirs')
    writeFileSync(theirs, 'theirs')
    for (const name of ['datapath.bin', 'datapath.bin.tmp']) symlinkSync(theirs, join(directory, name))
    await saveDatapath(linuxFiles, directory, 'boot', 1_000, left)
    expect(readFileSync(theirs, 'utf8')).toBe('theirs')
    expect(await takeDatapath(linuxFiles, directory, 'boot', 999)).toMatchObject(left)
    for (const name of readdirSync(directory)) rmSync(join(directory, name))
  })

  it.each<[string, object]>([
    ['no members', { members: undefined }],
    ['a version that cannot grow', { version: 2 ** 53 }],
    ['an MTU that no buffer can hold', { members: [{ ...snapshot.members[B], mtu: 2 ** 53 }] }],
    ['a service without its table', { tables: [] }],
    ['a service without its access lists', { services: [{ ...snapshot.services[0], access: 0 }] }],
    ['a slot out of range', { services: [{ ...snapshot.services[0], slot: SERVICE_SLOTS }] }],
    ['a table without a ring', { tables: [{ ...snapshot.tables[0], ring: null }] }],
  ])('is ignored with %s', async (_what, damage) => {
    await saveDatapath(linuxFiles, directory, 'boot', 1_000, { ...left, snapshot: { ...snapshot, ...damage } })
    expect(await takeDatapath(linuxFiles, directory, 'boot', 999)).toBeUndefined()
  })

  it('keeps an infinite limit, the last slot, and the fields of other releases', async () => {
    const tables = snapshot.tables.map((table) => ({ ...table, localLimit: Infinity, hasLocalClients: true }))
    const services = [{ ...snapshot.services[0]!, slot: SERVICE_SLOTS - 1 }]
    const saved = { ...left, snapshot: { ...snapshot, tables, services } }
    await saveDatapath(linuxFiles, directory, 'boot', 1_000, saved)
    expect(await takeDatapath(linuxFiles, directory, 'boot', 999)).toMatchObject(saved)
  })

  it('is ignored if corrupt', async () => {
    writeFileSync(join(directory, 'datapath.bin'), 'what?')
    expect(await takeDatapath(linuxFiles, directory, 'boot', 1)).toBeUndefined()
    expect(readdirSync(directory)).toEqual([])
  })
})

describe('a snapshot built before all peers are known', () => {
  const now: Snapshot = { ...snapshot, version: 2, members: snapshot.members.slice(0, C), addresses: [] }

  it('keeps the previous peers and their addresses for existing flows', () => {
    const merged = withBefore(now, snapshot)
    expect(merged.members[B]).toBe(now.members[B])
    expect(merged.members[C]).toMatchObject({ id: 'c', mode: 'ipip', existing: 'forward', eligible: false })
    expect(merged.addresses.map(({ address, role }) => [address, role])).toEqual(
      snapshot.addresses.map(({ address }) => [address, 'other']),
    )
    const ipv6 = new Uint8Array(16)
    const addresses = snapshot.addresses.map((one) => ({ ...one, ipv6 }))
    expect(withBefore(now, { ...snapshot, addresses }).addresses[0]).toMatchObject({ role: 'other', ipv6 })
  })

  it('assigns a reused member index to its current node', () => {
    const members = [...now.members, member('d', '10.1.0.4')]
    expect(withBefore({ ...now, members }, snapshot).members[C]).toMatchObject({ id: 'd' })
  })

  it("keeps nothing if this node's own member index has changed", () => {
    expect(withBefore({ ...now, self: B }, snapshot).members).toHaveLength(C)
  })
})
