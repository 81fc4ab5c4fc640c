/** Sends TSIG-signed DNS updates to name servers that are configured as in the manual. */
import { execFileSync } from 'node:child_process'
import { Resolver } from 'node:dns/promises'
import { once } from 'node:events'
import { chmodSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { AUTHORITATIVE_ANSWER, streamDecode, streamEncode } from 'dns-packet'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { enterOwnNetworkNamespace } from '../../lab/harness/own-namespace.ts'
import { RecordConflict } from '../../node/host/dns/provider.ts'
import { openProvider, type NamesSettings } from '../../node/host/dns/open.ts'
import { readTsigKeyFile } from '../../node/host/dns/tsig-key.ts'
import { dnsProviderSuite, named, NEVER, setAddresses } from '../compliance/dns-provider-suite.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { fetchNameServers, NAME_SERVERS, startNameServer, type NameServer } from './name-servers.ts'

const ADDRESS = '127.0.0.1'
const directory = temporaryDirectory('names')
const resolver = new Resolver()
let server: NameServer
beforeAll(() => {
  fetchNameServers()
  enterOwnNetworkNamespace()
  execFileSync('ip', ['link', 'set', 'lo', 'up'])
  resolver.setServers([ADDRESS])
})

async function start(kind: (typeof NAME_SERVERS)[number], place: string, edit?: (config: string) => string) {
  const where = { directory: join(directory, `${kind}-${place}`), address: ADDRESS, network: '127.0.0.0/8' }
  server = await startNameServer(kind, where, edit)
  chmodSync(server.keyFile, 0o600)
}

const open = (records: string[], changes: Partial<NamesSettings> = {}) =>
  openProvider({
    provider: 'rfc2136',
    server: ADDRESS,
    zone: 'example.org',
    records,
    ttlSeconds: 90,
    keyFile: server.keyFile,
    ...changes,
  })

function keyFile(name: string, secret: Uint8Array): string {
  const path = join(directory, 'other.key')
  const text = `key ${name} { algorithm hmac-sha256; secret "${Buffer.from(secret).toString('base64')}"; };`
  writeFileSync(path, text, { mode: 0o600 })
  return path
}

/** Lets the key change every name in the zone, and allows large RRsets. */
const forAllNames = (config: string): string =>
  config
    .replace('type primary;', '$& max-records-per-type 0;')
    .replace('name www.example.org', 'zonesub')
    .replaceAll(/^ *update-owner.*\n/gmu, '')

describe.each(NAME_SERVERS)('%s', (kind) => {
  beforeAll(() => start(kind, 'all', forAllNames))
  afterAll(() => server.stop())

  dnsProviderSuite(() => ({
    open: (records, ttlSeconds = 90) => open(records, { ttlSeconds }),
    lookUp: async (name, type) => ((await resolver.resolve(name, type)) as string[]).flat(),
    version: async () => (await resolver.resolveSoa('example.org')).serial,
  }))

  it('rejects a wrong secret, key name or zone, and the error is reported', async () => {
    const failure = async (changes: Partial<NamesSettings>) =>
      (await open([named('www')], changes)).check(NEVER).then(() => 'none', String)
    const { secret } = readTsigKeyFile(server.keyFile)
    expect(await failure({ keyFile: keyFile('dpr', Buffer.from('another')) })).toMatch(
      /a different secret|refused|does not allow the key/u,
    )
    expect(await failure({ keyFile: keyFile('another', secret) })).toMatch(/the (?:TSIG )?key another|refused/u)
    expect(await failure({ zone: 'example.com' })).toMatch(/not authoritative for zone example.com|refused/u)
  })
})

it.each(['BIND', 'Knot'] as const)(
  "with the manual's policy for %s, the key changes only its own name",
  async (kind) => {
    await start(kind, 'www')
    onTestFinished(() => server.stop())
    await (await open([named('www')])).check(NEVER)
    await setAddresses(await open([named('www')]), ['10.1.0.1'])
    await expect((await open([named('mail')])).check(NEVER)).rejects.toThrow(/refused|does not allow the key/u)
  },
)

it("BIND's dnssec-policy causes no failure, although it serves changes late", async () => {
  await start('BIND', 'signed', (config) => config.replace('type primary;', '$& dnssec-policy default;'))
  onTestFinished(() => server.stop())
  const provider = await open([named('www')])
  const trySetting = (address: string) =>
    setAddresses(provider, [address]).then(
      () => 'done',
      (error: unknown) => (error instanceof RecordConflict ? 'conflict' : String(error)),
    )
  for (let last = 1; last <= 20; last++) {
    const result = await eventually(
      'a change',
      () => trySetting(`10.1.0.${last}`),
      (text) => text !== 'conflict',
    )
    expect(result).toBe('done')
  }
})

it('an unsigned response is not believed', async () => {
  const forger = createServer((socket) => {
    socket.on('error', () => undefined)
    socket.on('data', (bytes: Buffer) => {
      const answers = [{ name: named('www'), type: 'A' as const, ttl: 90, data: '10.1.0.1' }]
      socket.write(streamEncode({ type: 'response', id: streamDecode(bytes).id, flags: AUTHORITATIVE_ANSWER, answers }))
    })
  })
  await once(forger.listen(5_353, ADDRESS), 'listening')
  onTestFinished(() => void forger.close())
  const settings = { provider: 'rfc2136' as const, zone: 'example.org', records: [named('www')], ttlSeconds: 90 }
  const provider = await openProvider({
    ...settings,
    server: `${ADDRESS}:5353`,
    keyFile: keyFile('dpr', Buffer.from('a')),
  })
  await expect(provider.read(NEVER)).rejects.toThrow('answered a query without a valid TSIG signature')
})
