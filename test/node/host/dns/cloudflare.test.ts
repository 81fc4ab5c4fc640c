/** The Cloudflare provider with the official SDK, against a loopback server. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import { RecordConflict } from '../../../../node/host/dns/provider.ts'
import { openProvider, type NamesSettings } from '../../../../node/host/dns/open.ts'
import { errorLines } from '../../../../node/base/errors.ts'
import { dnsProviderSuite, named, NEVER, setAddresses, ZONE_RECORDS } from '../../../compliance/dns-provider-suite.ts'
import { freePort } from '../../../../lab/harness/free-port.ts'
import { temporaryDirectory } from '../../../temporary.ts'
import { disableRequestTimeouts } from '../../../timeouts.ts'
import { CloudflareServer, READ_TOKEN, TOKEN, ZONE_ID } from './cloudflare-server.ts'

const directory = temporaryDirectory('cloudflare')
const server = new CloudflareServer()

disableRequestTimeouts()
beforeAll(async () => {
  await server.start()
  for (const [label, type, content] of ZONE_RECORDS) server.add(named(label), type, content)
  for (let i = 0; i < 10_000; i++) server.add(named(`host${i}`), 'A', '10.9.0.1')
})
afterEach(() => {
  server.failure = undefined
  server.afterBatch = () => undefined
  expect(server.emptied.splice(0), 'emptied RRsets').toEqual([])
})
afterAll(() => server.stop())

function open(records: string[], changes: Partial<NamesSettings> = {}, token = TOKEN) {
  const keyFile = join(directory, token)
  writeFileSync(keyFile, `${token}\n`, { mode: 0o600 })
  return openProvider({ provider: 'cloudflare', records, ttlSeconds: 90, keyFile, endpoint: server.url, ...changes })
}

const recordsOf = (name: string) => server.records.filter((record) => record.name === name)

describe('compliance', () =>
  dnsProviderSuite(() => ({
    open: (records, ttlSeconds = 90) => open(records, { ttlSeconds }),
    lookUp: async (name, type) => recordsOf(name).flatMap((record) => (record.type === type ? [record.content] : [])),
    version: async () => JSON.stringify(server.records),
  })))

it('a check of a zone with 10,000 records takes one request per name', async () => {
  const provider = await open([named('one'), named('two')], { zoneId: ZONE_ID })
  server.requests = 0
  await provider.read(NEVER)
  expect(server.requests).toBe(2)
})

it('keeps the old address if another updater deletes the new one during a replacement', async () => {
  server.add(named('raced'), 'A', '10.1.0.1')
  server.afterBatch = () => void server.records.pop()
  await expect(setAddresses(await open([named('raced')]), ['10.1.0.2'])).rejects.toThrow(RecordConflict)
  expect(recordsOf(named('raced'))).toMatchObject([{ content: '10.1.0.1' }])
})

it('raises the TTL to the minimum of 60 s', async () => {
  await setAddresses(await open([named('short')], { ttlSeconds: 30 }), ['10.1.0.1'])
  expect(recordsOf(named('short'))).toMatchObject([{ ttl: 60 }])
})

it('a proxied name stays proxied, and its remaining records keep their comments', async () => {
  for (const last of [1, 2])
    server.add(named('shop'), 'A', `10.1.0.${last}`, { proxied: true, ttl: 1, comment: 'ours' })
  const provider = await open([named('shop')])
  await setAddresses(provider, ['10.1.0.2', '10.1.0.3', '2001:db8::3'])
  expect(recordsOf(named('shop'))).toMatchObject([
    { content: '10.1.0.2', proxied: true, ttl: 1, comment: 'ours' },
    { content: '10.1.0.3', proxied: true, ttl: 1 },
    { content: '2001:db8::3', proxied: true, ttl: 1 },
  ])
  expect((await provider.read(NEVER)).sets.map(({ ttlSeconds }) => ttlSeconds)).toEqual([90, 90])
})

describe('an error is explained without the token', () => {
  const failureOf = async (opening: ReturnType<typeof open>) => {
    const error: unknown = await (await opening).check(NEVER).catch((thrown: unknown) => thrown)
    expect(JSON.stringify(error, Object.getOwnPropertyNames(error))).not.toContain('0123456789')
    return { error, line: errorLines(error)[0] }
  }

  it.each([
    ['an expired token', 'an-expired-token-0123456789', [named('mail')], /rejected the API token.*has not expired/u],
    ['a read-only token', READ_TOKEN, [named('mail')], /rejected the API token.*Zone, DNS, Edit/u],
    ['a read-only token and no record', READ_TOKEN, [named('none')], /rejected the API token/u],
    ['another zone', TOKEN, ['www.example.com'], /lists no zone that contains www\.example\.com/u],
  ])('%s', async (_name, token, records, text) => {
    expect((await failureOf(open(records, {}, token))).line).toMatch(text)
  })

  it.each([
    [{ 'retry-after': '42' }, 42_000],
    [{}, 300_000],
  ])('status 429 with the headers %j', async (headers, retryAfterMs) => {
    server.failure = { status: 429, code: 971, message: 'Please wait', headers }
    server.requests = 0
    expect([(await failureOf(open([named('mail')]))).error, server.requests]).toMatchObject([{ retryAfterMs }, 1])
  })

  it('status 503', async () => {
    server.failure = { status: 503, code: 0, message: 'unavailable' }
    expect((await failureOf(open([named('mail')]))).line).toContain('Cloudflare failed with HTTP status 503')
  })

  it('a page that is not JSON', async () => {
    server.failure = { status: 200, code: 0, message: '', headers: { 'content-type': 'text/html' } }
    expect((await failureOf(open([named('mail')], { zoneId: ZONE_ID }))).line).toContain('no valid response')
  })

  it('a closed port', async () => {
    const endpoint = `http://127.0.0.1:${await freePort()}`
    expect((await failureOf(open([named('mail')], { endpoint }))).line).toContain('cannot be reached (ECONNREFUSED)')
  })
})
