/** Sends TSIG-signed DNS updates to name servers that are configured as in the manual. */
import { execFileSync } from 'node:child_process'
import { Resolver } from 'node:dns/promises'
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { enterOwnNetworkNamespace } from '../../lab/harness/own-namespace.ts'
import type { AddressSet } from '../../node/dns/dns-messages.ts'
import { checkZone, putAddresses, type ZoneAccess } from '../../node/dns/dns-server.ts'
import { readTsigKeyFile } from '../../node/dns/tsig-key.ts'
import { NAME_SERVERS, startNameServer, type NameServer } from './name-servers.ts'

const ADDRESS = '127.0.0.1'
const NAME = 'www.example.org'
const IPV4 = { name: NAME, type: 'A', ttlSeconds: 30, addresses: ['10.1.0.101', '10.1.0.102'] } satisfies AddressSet
const IPV6 = { name: NAME, type: 'AAAA', ttlSeconds: 30, addresses: ['2001:db8::101'] } satisfies AddressSet

let directory: string
let server: NameServer
let access: ZoneAccess
const resolver = new Resolver()
beforeAll(() => {
  enterOwnNetworkNamespace()
  execFileSync('ip', ['link', 'set', 'lo', 'up'])
  resolver.setServers([ADDRESS])
})
beforeEach(() => void (directory = mkdtempSync(join(tmpdir(), 'dpr-names-'))))
afterEach(async () => {
  await server.stop()
  rmSync(directory, { recursive: true })
})

async function start(kind: (typeof NAME_SERVERS)[number]): Promise<void> {
  server = await startNameServer(kind, { directory, address: ADDRESS, network: '127.0.0.0/8' })
  chmodSync(server.keyFile, 0o600)
  access = { address: ADDRESS, port: 53, zone: 'example.org', key: readTsigKeyFile(server.keyFile) }
}

const serial = async (): Promise<number> => (await resolver.resolveSoa('example.org')).serial

describe.each(NAME_SERVERS)('%s', (kind) => {
  it('stores the requested addresses, and gets no update while they match', async () => {
    await start(kind)
    await checkZone(access)
    expect(await serial()).toBe(1)
    const before: string[] = []
    expect(await putAddresses(access, [IPV4, IPV6])).toEqual([
      { set: IPV4, before },
      { set: IPV6, before },
    ])
    expect(
      (await resolver.resolve4(NAME, { ttl: true })).toSorted((a, b) => a.address.localeCompare(b.address)),
    ).toEqual(IPV4.addresses.map((address) => ({ address, ttl: 30 })))
    expect(await resolver.resolve6(NAME)).toEqual(IPV6.addresses)

    const changed = await serial()
    expect(await putAddresses(access, [IPV4, IPV6])).toEqual([])
    expect(await serial()).toBe(changed)

    const less = { ...IPV4, addresses: ['10.1.0.102'] }
    expect(await putAddresses(access, [less, IPV6])).toEqual([{ set: less, before: expect.any(Array) as string[] }])
    expect(await resolver.resolve4(NAME)).toEqual(['10.1.0.102'])
    expect(await resolver.resolve6(NAME)).toEqual(IPV6.addresses)
    expect(await resolver.resolveTxt(NAME)).toEqual([["an operator's"]])
    expect(await resolver.resolve4('mail.example.org')).toEqual(['10.1.0.25'])
    await expect(putAddresses(access, [{ ...less, ttlSeconds: 60 }])).resolves.toHaveLength(1)
  })

  it('rejects a wrong secret, key name or zone, and the error is reported', async () => {
    await start(kind)
    const { key } = access
    const failure = (changes: Partial<ZoneAccess>) =>
      putAddresses({ ...access, ...changes }, [IPV4]).then(
        () => 'none',
        (error: unknown) => String(error),
      )
    expect(await failure({ key: { ...key, secret: Buffer.from('another') } })).toMatch(
      /a different secret|refused|does not allow the key/u,
    )
    expect(await failure({ key: { ...key, name: 'another' } })).toMatch(/the (?:TSIG )?key another|refused/u)
    expect(await failure({ zone: 'example.com' })).toMatch(/not authoritative for zone example.com|refused/u)
    await expect(resolver.resolve4(NAME)).rejects.toThrow(/ENODATA/u)
  })
})
