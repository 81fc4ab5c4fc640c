/** This node's WireGuard key, and the selection of WireGuard peers. */
import { execFileSync } from 'node:child_process'
import { chmodSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach, describe, expect, test } from 'vitest'
import { isInstalled } from '../../../../../lab/command.ts'
import type { Member, MemberRecord } from '../../../../../gossip/types.ts'
import {
  createWireguardKey,
  loadOrCreateWireguardKey,
  readWireguardKey,
} from '../../../../../node/features/tunnels/wireguard/key-file.ts'
import { Handshakes, KeyOrigins, peersOf } from '../../../../../node/features/tunnels/wireguard/peers.ts'
import { scratchDirectory } from '../../../../scratch.ts'
import { memberOf } from '../../../members.ts'

describe('the key file', () => {
  let directory: string
  let path: string
  beforeEach(() => {
    directory = scratchDirectory('wireguard')
    path = join(directory, 'wireguard.key')
  })

  test('is created once with owner-only access, and replaced on demand', async () => {
    expect(readWireguardKey(directory)).toBeUndefined()
    const first = await loadOrCreateWireguardKey(directory)
    expect(statSync(path).mode & 0o777).toBe(0o600)
    expect(readFileSync(path, 'latin1')).toMatch(/^[A-Za-z0-9+/]{43}=\n$/u)
    expect(await loadOrCreateWireguardKey(directory)).toEqual({ ...first, isFirst: false })
    const second = await createWireguardKey(directory)
    expect(second.publicKey).not.toBe(first.publicKey)
    expect(await loadOrCreateWireguardKey(directory)).toEqual({ ...second, isFirst: false })
  })

  test.runIf(isInstalled('wg'))('the public key matches the one that wg(8) derives (needs wg)', async () => {
    const { publicKey } = await createWireguardKey(directory)
    expect(execFileSync('wg', ['pubkey'], { input: readFileSync(path), encoding: 'latin1' }).trim()).toBe(publicKey)
    expect(readWireguardKey(directory)!.publicKey).toBe(publicKey)
  })

  test('only the first key is withheld from peers until this node is ready', async () => {
    expect((await loadOrCreateWireguardKey(directory)).isFirst).toBe(true)
    rmSync(path)
    const { isFirst, publicKey } = await loadOrCreateWireguardKey(directory)
    expect(isFirst).toBe(false)
    expect(readFileSync(join(directory, 'wireguard.pub'), 'latin1')).toBe(`${publicKey}\n`)
  })

  test.each([
    ['words', 'open sesame\n'],
    ['a key that is too short', `${Buffer.alloc(31).toString('base64')}\n`],
    ['base64 with trailing data', `${Buffer.alloc(32).toString('base64')}x\n`],
    ['nothing', ''],
  ])('%s: is rejected and left unchanged', async (_, content) => {
    writeFileSync(path, content, { mode: 0o600 })
    await expect(loadOrCreateWireguardKey(directory)).rejects.toThrow(
      expect.objectContaining({ code: 'E_WIREGUARD_KEY' }),
    )
    expect(readFileSync(path, 'latin1')).toBe(content)
  })

  test('is rejected if other users can read it', async () => {
    await createWireguardKey(directory)
    chmodSync(path, 0o640)
    await expect(loadOrCreateWireguardKey(directory)).rejects.toThrow(/mode 0640/u)
  })
})

describe('peers', () => {
  const withKey = (publicKey: string, changes: Partial<MemberRecord> = {}): Partial<MemberRecord> => ({
    accepts: ['10.1.0.101'],
    encryption: { scope: 'all', publicKey, port: 51_820 },
    ...changes,
  })
  const namesOf = (...members: Parameters<typeof peersOf>[0]) => [...peersOf(members).values()].map(({ name }) => name)

  test('are the other members that use encryption and have not left, including dead ones', () => {
    const members = [
      memberOf('h1', withKey('a'), { self: true }),
      memberOf('h2', withKey('b')),
      memberOf('h3'),
      memberOf('h4', withKey('d'), { status: 'dead' }),
      memberOf('h5', withKey('e'), { status: 'left' }),
      memberOf('h0', withKey('f', { gossipAddress: '10.1.0.1' }), { status: 'dead' }),
    ]
    expect([...peersOf(members).values()].toSorted((a, b) => a.name.localeCompare(b.name))).toEqual([
      {
        id: 'id-h2',
        publicKey: 'b',
        address: '10.1.0.2',
        endpoint: '10.1.0.2:51820',
        name: 'h2',
        aliveSinceMs: 0,
        isLiving: true,
      },
      {
        id: 'id-h4',
        publicKey: 'd',
        address: '10.1.0.4',
        endpoint: '10.1.0.4:51820',
        name: 'h4',
        aliveSinceMs: undefined,
        isLiving: false,
      },
    ])
  })

  test('of two members with one address, the live one wins, and otherwise the earlier one', () => {
    const at = { gossipAddress: '10.1.0.9' }
    const old = memberOf('old', withKey('a', at), { status: 'dead', statusSinceMs: 5 })
    const recreate = memberOf('new', withKey('b', at), { statusSinceMs: 9 })
    const thief = memberOf('thief', withKey('c', at), { statusSinceMs: 12 })
    expect(namesOf(old, recreate)).toEqual(['new'])
    expect(namesOf(thief, old, recreate)).toEqual(['new'])
    const copy = memberOf('copy', withKey('b'), { statusSinceMs: 20 })
    expect(namesOf(copy, recreate), 'one key at two addresses').toEqual(['new'])
  })
})

describe('a member that advertises', () => {
  const record = (address: string, publicKey: string): Partial<MemberRecord> => ({
    gossipAddress: address,
    encryption: { scope: 'all', publicKey, port: 51_820 },
  })
  const victim = (changes: Partial<Member> = {}): Member => memberOf('victim', record('10.1.0.5', 'v'), changes)
  const places = (members: readonly Member[], origins: KeyOrigins) =>
    [...peersOf(members, origins.note(members)).values()].map(({ address, name }) => `${name} ${address}`).toSorted()

  test.each([
    ['restarts', victim({ status: 'dead', statusSinceMs: 20, metAt: '10.1.0.5' })],
    ['is back', victim({ statusSinceMs: 30, metAt: '10.1.0.5' })],
  ])("another member's address does not replace it when that member %s", (_name, other) => {
    const thief = memberOf('thief', record('10.1.0.5', 't'), { statusSinceMs: 10, metAt: '10.1.0.6' })
    expect(places([thief, other], new KeyOrigins())).toEqual(['victim 10.1.0.5'])
  })

  test("another member's key never gets that member's packets", () => {
    const origins = new KeyOrigins()
    origins.note([victim()])
    const thief = memberOf('thief', record('10.1.0.6', 'v'), { statusSinceMs: 10 })
    for (const status of ['dead', 'left'] as const) places([thief, victim({ status })], origins)
    expect(places([thief, victim({ statusSinceMs: 30 })], origins)).toEqual(['victim 10.1.0.5'])
    expect(places([thief], origins), 'once nobody knows the other any more').toEqual(['thief 10.1.0.6'])
  })

  test("another member's key first loses the key when no handshake succeeds", () => {
    const origins = new KeyOrigins()
    const thief = memberOf('thief', record('10.1.0.6', 'v'), { metAt: '10.1.0.6' })
    const all = [thief, victim({ statusSinceMs: 30, metAt: '10.1.0.5' })]
    expect(places([thief], origins)).toEqual(['thief 10.1.0.6'])
    expect(origins.passOver('v', [thief]), 'nobody else names it').toBe(false)
    expect(places(all, origins)).toEqual(['thief 10.1.0.6'])
    expect(origins.passOver('v', all)).toBe(true)
    expect(places(all, origins)).toEqual(['victim 10.1.0.5'])
  })
})

describe('handshakes', () => {
  const EVERY_MS = 50_000
  const seen = (handshakes: Record<string, number>) =>
    new Map(
      Object.entries(handshakes).map(([key, handshakeAt]) => [key, { endpoint: '', allowedIps: '', handshakeAt }]),
    )

  test('are missing if there was none, or no new one in 200 s of checks', () => {
    const handshakes = new Handshakes(EVERY_MS)
    const missing = Array.from({ length: 6 }, (_, i) => [...handshakes.check(seen({ a: 5, b: 5 + i, c: 0 }))].join(''))
    expect(missing).toEqual(['c', 'c', 'c', 'c', 'ac', 'ac'])
    expect([...handshakes.check(seen({ a: 6, b: 10 }))]).toEqual([])
  })

  test('do not depend on the wall clock, whether it shows tomorrow or last year', () => {
    const handshakes = new Handshakes(EVERY_MS)
    for (const at of [1, 4e9, 2, 3e9]) expect([...handshakes.check(seen({ a: at }))]).toEqual([])
  })
})
