/** Tests the state of floating IPs outside the daemon's memory: in member records, in the saved file, and as text. */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, test } from 'vitest'
import { freezeFloatingIps, isFloatingIps } from '../../../../../gossip/members/floating-ip-fields.ts'
import type { FloatingIpRecord } from '../../../../../gossip/types.ts'
import {
  initialState,
  JoinedFile,
  removeState,
  saveState,
} from '../../../../../node/features/ownership/floating-ips/saved-state.ts'
import { linuxFiles } from '../../../../../node/host/linux/files.ts'
import { announcing, announcingText } from '../../../../../node/interfaces/display/announcing.ts'
import { vipView } from '../../../../../node/state/claims.ts'
import { memberOf } from '../../../members.ts'

const VIP = '203.0.113.10'
const ID = '12D3KooWHRD3T279cKYSoiZF8GrvsszKRVpXUCe8SeGgTZJKKGqp'
const sighting = { receiver: ID, sequence: 3, isProven: true }
const OWNED: FloatingIpRecord = { address: VIP, epoch: 2, isReady: true, isAssigned: true, sighting, lastMoveMs: 9 }

describe('the field of a member record', () => {
  it('keeps only what this version knows', () => {
    const field = { server: '42', addresses: [{ ...OWNED, sighting: { ...sighting, newer: 1 }, newer: 1 }], newer: 1 }
    expect(isFloatingIps(field)).toBe(true)
    expect(freezeFloatingIps(field)).toEqual({ server: '42', addresses: [OWNED] })
  })

  test.each<[string, object]>([
    ['a long server id', { server: 'x'.repeat(65) }],
    ['too many addresses', { addresses: Array.from({ length: 17 }, () => OWNED) }],
    ['no address', { addresses: [{ ...OWNED, address: 'h1' }] }],
    ['a flag that is no boolean', { addresses: [{ ...OWNED, hasStrayPackets: 1 }] }],
    ['a negative epoch', { addresses: [{ ...OWNED, epoch: -1 }] }],
    ['a receiver that is no id', { addresses: [{ ...OWNED, sighting: { ...sighting, receiver: 1 } }] }],
    ['an endless sequence', { addresses: [{ ...OWNED, sighting: { ...sighting, sequence: Infinity } }] }],
  ])('is rejected with %s', (_name, change) => expect(isFloatingIps({ addresses: [OWNED], ...change })).toBe(false))

  it("makes no node serve a floating IP that only its peer's record lists", () => {
    const floatingIps = { addresses: [OWNED] }
    const served = (own: object) =>
      vipView([memberOf('h1', own, { self: true }), memberOf('h2', { floatingIps })], [], new Set()).addresses
    expect(served({})).toEqual([])
    expect(served({ floatingIps })).toMatchObject([{ address: VIP, isFloatingIp: true }])
  })
})

describe('the next daemon', () => {
  const FRESH = { address: VIP, epoch: 0, isReady: false, isAssigned: false }
  const takeovers = { [VIP]: { takenFrom: [ID], hasSeenOwner: true } }
  async function saved() {
    const runtimeDirectory = mkdtempSync(join(tmpdir(), 'dpr-floating-'))
    onTestFinished(() => rmSync(runtimeDirectory, { recursive: true }))
    const floatingIps = { provider: 'hetzner', addresses: [VIP], keyFile: '/key', moveTimeoutMs: 1_000 } as const
    const config = { runtimeDirectory, floatingIps }
    await saveState(linuxFiles, config, 'boot', { record: { server: '42', addresses: [OWNED] }, takeovers })
    return config
  }

  it('keeps the claims and takeovers, until it has read the assignment', async () => {
    const addresses = [{ ...OWNED, isReady: false, isAssigned: false }]
    expect(initialState(linuxFiles, await saved(), 'boot')).toEqual({ record: { server: '42', addresses }, takeovers })
  })

  it('has no claims after a stop, which learns what was claimed', async () => {
    const config = await saved()
    expect([
      await removeState(linuxFiles, config.runtimeDirectory),
      await removeState(linuxFiles, config.runtimeDirectory),
    ]).toEqual([[VIP], []])
    expect(initialState(linuxFiles, config, 'boot')!.record.addresses).toEqual([FRESH])
  })

  it('knows that the node has had a peer', async () => {
    const directory = (await saved()).runtimeDirectory
    const seen = []
    for (const hasPeer of [false, true, false]) {
      seen.push(new JoinedFile(linuxFiles, directory).see(hasPeer))
      // Waits for the directory's earlier writes.
      await linuxFiles.remove(join(directory, 'none'))
    }
    expect(seen).toEqual([false, true, true])
  })

  it('follows a changed list of addresses', async () => {
    const config = await saved()
    const floatingIps = { ...config.floatingIps, addresses: ['203.0.113.11'] }
    expect(initialState(linuxFiles, { ...config, floatingIps }, 'boot')!.record.addresses).toEqual([
      { ...FRESH, address: '203.0.113.11' },
    ])
  })

  it('starts afresh after a reboot, a change of provider, or with a damaged file', async () => {
    const config = await saved()
    const fresh = { record: { addresses: [FRESH] }, takeovers: {} }
    expect(initialState(linuxFiles, config, 'next boot')).toEqual(fresh)
    expect(
      initialState(linuxFiles, { ...config, floatingIps: { ...config.floatingIps, provider: 'hook' } }, 'boot'),
    ).toEqual(fresh)
    writeFileSync(join(config.runtimeDirectory, 'floating-ips.json'), '{"version":1,')
    expect(initialState(linuxFiles, config, 'boot')).toEqual(fresh)
  })
})

test.each([
  ['h2', 'h2', true, undefined, 'h2, epoch 2, for 3.0 s; received by h2, last move took 6.1 s'],
  ['h2', 'h2', false, undefined, 'received by h2 according to aws'],
  ['h2', 'h1', true, 'warning', 'h2, moving from h1'],
  ['h2', null, false, 'bad', 'h2, not received yet'],
  [null, 'h1', true, 'warning', 'no owner, received by h1'],
])('the status with owner %s and receiver %s, observed: %s', (announcer, receiver, observed, tone, text) => {
  const floatingIp = { provider: 'aws', receiver, observed, movingMs: null, lastMoveMs: 6_100 }
  const row = { address: VIP, homes: [], announcer, here: false, epoch: 2, forMs: 3_000, why: '', floatingIp }
  expect(announcingText(row)).toContain(text)
  expect(announcing(row).wrong?.tone).toBe(tone)
})
