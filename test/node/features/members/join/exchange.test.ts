/** Join tokens from the issuer's file to the joining host, over a real gossip port on 127.0.0.1. */
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { connect, createServer, type AddressInfo } from 'node:net'
import { join } from 'node:path'
import { afterEach, expect, onTestFinished, test, vi } from 'vitest'
import { redeem } from '../../../../../cli/join/redemption.ts'
import { SEED_BYTES } from '../../../../../gossip/join.ts'
import { presentToken } from '../../../../../gossip/links/join-exchange.ts'
import { parseConfig } from '../../../../../node/base/config/config.ts'
import { createLogger } from '../../../../../node/base/log.ts'
import { TokenIssuer } from '../../../../../node/features/members/join/issuer.ts'
import { readTokensResponse } from '../../../../../node/features/members/join/messages.ts'
import { TokenStore, VALID_TOKENS_MAX } from '../../../../../node/features/members/join/token-store.ts'
import { decodeToken, type Token } from '../../../../../node/features/members/join/token.ts'
import { offerToken } from '../../../../../node/features/members/joining.ts'
import { linuxFiles } from '../../../../../node/host/linux/files.ts'
import { freePort } from '../../../../../lab/harness/free-port.ts'
import { Cleanups, HOST, until, type NodeOptions } from '../../../../gossip/links/loopback-cluster.ts'
import { scratchDirectory } from '../../../../scratch.ts'

const HOUR_MS = 3_600_000
const OTHER = 'cd'.repeat(SEED_BYTES)
const log = createLogger({ level: 'error', format: 'json' })
const cleanups = new Cleanups()
afterEach(cleanups.undoAll)

function configWith(services: string) {
  return parseConfig(
    `{ name: h1, nodeAddress: 10.1.0.1, publishedRanges: [10.1.0.96/28], services: [${services}] }`,
    'h1',
  )
}

function issuerIn(stateDirectory = scratchDirectory('tokens')) {
  const state = { secret: Buffer.alloc(32, 0xab), config: configWith('{ protocol: tcp, port: 80 }') }
  const problems: string[] = []
  const secret = () => state.secret
  const store = new TokenStore({ files: linuxFiles, stateDirectory, secret, onProblem: (one) => problems.push(one) })
  const issuer = new TokenIssuer(store, log)
  const peers = () => [{ self: true, status: 'alive', address: '10.1.0.1' } as const]
  const open = () => issuer.open({ config: () => state.config, peers, secret })
  return {
    state,
    store,
    issuer,
    open,
    close: open(),
    problems,
    stateDirectory,
    file: join(stateDirectory, 'join-tokens.json'),
  }
}

async function running(options: NodeOptions = {}, stateDirectory?: string) {
  const own = issuerIn(stateDirectory)
  const node = await cleanups.startNode(0, { ...options, issuer: own.issuer })
  const issue = async (ttlMs = HOUR_MS) => {
    const { id, token } = await own.store.issue(own.state.config, ttlMs)
    return { id, token: { ...decodeToken(token), port: node.port } }
  }
  return { ...own, ...node, issue }
}

/** A token cannot name a loopback address, so only the ports of its addresses are used. */
const offer: typeof offerToken = (token, addresses) =>
  offerToken(
    token,
    addresses.map((one) => one.replace(/^[\d.]+/u, HOST)),
  )

function redeemed(token: Token, { waitMs = 600_000, seeds = '', onWait = (_why: string): unknown => undefined } = {}) {
  return redeem(token, { offer, seeds, endMs: performance.now() + waitMs, onWait })
}

function refusal(code: string, message: string): object {
  return { code, message: expect.stringContaining(message) }
}

function setClock(aheadMs: number): void {
  const clock = vi.spyOn(Date, 'now').mockReturnValue(Date.now() + aheadMs)
  onTestFinished(() => clock.mockRestore())
}

test('several hosts get the key and the current settings at once, past an allow list, and none becomes a peer', async () => {
  const { issue, state, membership, events } = await running({ allowList: [] })
  const { token } = await issue()
  // The grant spans several Noise messages.
  const allow = Array.from({ length: 8_000 }, (_, i) => `10.2.${i >> 8}.${i & 255}/32`)
  const services = [0, 1, 2, 3, 4, 5, 6, 7].map(
    (i) => ({ protocol: 'tcp', port: 81 + i, allow: allow.slice(1_000 * i, 1_000 * i + 1_000) }) as const,
  )
  state.config = { ...state.config, services }
  const key = state.secret.toString('hex')
  for (const grant of await Promise.all([redeemed(token), redeemed(token), redeemed(token)]))
    expect(grant).toMatchObject({ from: 'h1', key, seeds: ['10.1.0.1:7600'], settings: { services } })
  expect([membership.linksByKey(), membership.members().length, events]).toEqual([[0], 1, []])
})

test('neither the token nor the wire has the cluster key, and neither the file nor the wire has the secret', async () => {
  const { issue, state, file, port } = await running()
  const { token } = await issue()
  const seen: Buffer[] = []
  const relay = createServer((client) => {
    const server = connect(port, HOST)
    for (const [from, to] of [
      [client, server],
      [server, client],
    ] as const)
      from
        .on('data', (chunk: Buffer) => seen.push(chunk))
        .on('error', () => to.destroy())
        .pipe(to)
  }).listen(0, HOST)
  onTestFinished(() => void relay.close())
  await once(relay, 'listening')
  const { key } = await redeemed({ ...token, port: (relay.address() as AddressInfo).port })
  const wire = ['hex', 'latin1'].map((form) => Buffer.concat(seen).toString(form as BufferEncoding)).join()
  const stored = readFileSync(file, 'utf8')
  expect(key).toBe(state.secret.toString('hex'))
  expect(JSON.stringify(token) + wire + stored).not.toContain(key)
  expect(wire + stored).not.toContain(token.holderSeed)
})

type Issuer = Awaited<ReturnType<typeof running>>

test.each<[string, (issuer: Issuer, id: string) => unknown, object]>([
  ['expired', () => setClock(HOUR_MS), refusal('E_TOKEN_REFUSED', 'the token expired at 20')],
  ['revoked', ({ store }, id) => store.revoke(id), refusal('E_TOKEN_REFUSED', 'the token was revoked on h1')],
  ['rotated', ({ state }) => (state.secret = Buffer.alloc(32)), refusal('E_CLUSTER_KEY_REFUSED', 'key was rotated')],
])('a token that is %s is refused, reported and not listed', async (verdict, spoil, error) => {
  const issuer = await running()
  const { id, token } = await issuer.issue()
  await spoil(issuer, id)
  await expect(redeemed(token)).rejects.toMatchObject(error)
  expect(issuer.store.valid()).toEqual([])
  expect(issuer.events).toMatchObject([{ type: 'stranger', reason: expect.stringContaining(verdict) }])
})

test("the issuer's record decides the expiry, and a TTL of 0 has none", async () => {
  const { issue } = await running()
  const [short, endless] = [(await issue()).token, (await issue(0)).token]
  expect(await redeemed({ ...short, expiresAtMs: 1 })).toMatchObject({ from: 'h1' })
  setClock(1_000_000 * HOUR_MS)
  await expect(redeemed({ ...short, expiresAtMs: null })).rejects.toMatchObject({ code: 'E_TOKEN_REFUSED' })
  expect(await redeemed(endless)).toMatchObject({ from: 'h1' })
})

test.each<[string, Partial<Token>, object]>([
  ['a foreign token', { holderSeed: OTHER }, refusal('E_TOKEN_REFUSED', 'does not know the token')],
  ["a node without the issuer's key", { issuerKey: OTHER }, refusal('E_TOKEN_REFUSED', 'does not know the token')],
  ['the key of another cluster', { cluster: OTHER }, refusal('E_TOKEN_INVALID', 'did not send the key of the cluster')],
])('%s is refused', async (_, change, error) => {
  const { token } = await (await running()).issue()
  await expect(redeemed({ ...token, ...change })).rejects.toMatchObject(error)
})

test('the id of a token gets no response beyond the nonce', async () => {
  const { issue, port, events } = await running()
  const socket = connect(port, HOST)
  let bytes = 0
  const closed = new Promise((resolve) => socket.on('error', () => undefined).once('close', resolve))
  socket.on('data', (chunk: Buffer) => (bytes += chunk.length)).write((await issue()).id.padEnd(44, 'x'))
  await closed
  await until('the report', () => events.length > 0)
  expect(bytes).toBeLessThanOrEqual(24)
  expect(events).toMatchObject([{ type: 'stranger', reason: 'the peer uses a different cluster key' }])
})

test('a token that becomes invalid during the handshake gets no key', async () => {
  const { issue, state, issuer, port } = await running()
  const { token } = await issue()
  const find = issuer.find.bind(issuer)
  issuer.find = (wanted) => {
    const found = find(wanted)
    state.secret = Buffer.alloc(32)
    return found
  }
  const keys = { holderSeed: Buffer.from(token.holderSeed, 'hex'), issuerKey: Buffer.from(token.issuerKey, 'hex') }
  expect(await presentToken({ address: HOST, port }, keys, new AbortController().signal)).not.toHaveProperty('grant')
})

test('a join waits for an issuer that is down or starting, also beside a node that does not know the token', async () => {
  const { store, state, stateDirectory } = issuerIn()
  const port = await freePort()
  const token = { ...decodeToken((await store.issue(state.config, HOUR_MS)).token), port }
  const seeds = `10.1.0.2:${(await cleanups.startNode(1)).port}`
  await expect(redeemed(token, { seeds, waitMs: 0 })).rejects.toMatchObject(
    refusal('E_JOIN_UNREACHABLE', `h1, which issued the token, does not respond (${HOST}:${port}`),
  )
  const { close, open } = await running({ port }, stateDirectory)
  close()
  const onWait = vi.fn<(why: string) => unknown>(open)
  expect(await redeemed(token, { seeds, onWait })).toMatchObject({ from: 'h1' })
  expect(onWait.mock.calls).toEqual([['h1, which issued the token, is still starting']])
})

test('--seeds names the address of an issuer behind NAT', async () => {
  const { issue, port } = await running()
  const token = { ...(await issue()).token, port: await freePort() }
  expect(await redeemed(token, { seeds: `198.51.100.1:${port}` })).toMatchObject({ from: 'h1' })
})

test('a revocation that cannot be saved is an error, and a damaged file admits nobody', async () => {
  const { store, state, file, stateDirectory } = issuerIn()
  const { id } = await store.issue(state.config, HOUR_MS)
  const files = {
    ...linuxFiles,
    replace: (_: string, data: string | Uint8Array) => linuxFiles.replace(join(file, 'x'), data, 0o600),
  }
  const broken = new TokenStore({ files, stateDirectory, secret: () => state.secret, onProblem: () => undefined })
  await expect(broken.revoke(id)).rejects.toThrow(expect.objectContaining({ code: 'E_FILE_UNWRITABLE' }))
  expect(broken.find(id)?.verdict).toBe('valid')
  writeFileSync(file, '{"version":')
  const next = issuerIn(stateDirectory)
  expect([next.store.find(id), next.problems.length]).toEqual([undefined, 1])
})

test('the largest list of tokens fits into a response and into the file', { tags: 'long' }, async () => {
  const { store, state, issuer } = issuerIn()
  const ids = await Promise.all(
    Array.from({ length: VALID_TOKENS_MAX }, async () => (await store.issue(state.config, HOUR_MS)).id),
  )
  await expect(store.issue(state.config, HOUR_MS)).rejects.toThrow('valid tokens already')
  state.secret = Buffer.alloc(32)
  for (let i = 0; i < VALID_TOKENS_MAX; i++) await store.issue(state.config, HOUR_MS)
  expect(readTokensResponse(Buffer.from(JSON.stringify(await issuer.answer({}, 'h2'))))?.tokens).toHaveLength(
    VALID_TOKENS_MAX,
  )
  expect([store.find(ids[0]!), store.find(ids.at(-1)!)?.verdict]).toEqual([undefined, 'rotated'])
})
