/** The Route 53 provider with the official SDK, against moto in a network namespace without an uplink. */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Route53, type RRType } from '@aws-sdk/client-route-53'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { MOTO } from '../../lab/conda-programs.ts'
import { enterOwnNetworkNamespace } from '../../lab/harness/own-namespace.ts'
import { openProvider, type NamesSettings } from '../../node/host/dns/open.ts'
import { dnsProviderSuite, named, NEVER, setAddresses, ZONE_RECORDS } from '../compliance/dns-provider-suite.ts'
import { untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'

const endpoint = 'http://127.0.0.1:5000'
const credentials = { accessKeyId: 'AKIAEXAMPLE0123456789', secretAccessKey: 'the/secret+access+key/0123456789' }

describe.skipIf(!MOTO.isAvailable)('Route 53 (needs micromamba to fetch moto from conda-forge)', () => {
  const keyFile = join(temporaryDirectory('route53'), 'credentials')
  const api = new Route53({ endpoint, credentials, region: 'us-east-1', maxAttempts: 1 })
  let moto: ChildProcess | undefined
  let zoneId: string

  async function createZone(Name: string, records: readonly (readonly [string, RRType, string])[]): Promise<string> {
    const { HostedZone } = await api.createHostedZone({ Name, CallerReference: String(Math.random()) })
    for (let at = 0; at < records.length; at += 1_000) {
      const Changes = records.slice(at, at + 1_000).map(([label, Type, Value]) => ({
        Action: 'CREATE' as const,
        ResourceRecordSet: { Name: `${label}.${Name}`, Type, TTL: 300, ResourceRecords: [{ Value }] },
      }))
      await api.changeResourceRecordSets({ HostedZoneId: HostedZone!.Id, ChangeBatch: { Changes } })
    }
    return HostedZone!.Id!
  }

  const open = (records: string[], changes: Partial<NamesSettings> = {}) =>
    openProvider({ provider: 'route53', records, ttlSeconds: 90, keyFile, endpoint, ...changes })
  const allSets = async () => (await api.listResourceRecordSets({ HostedZoneId: zoneId })).ResourceRecordSets!

  beforeAll(async () => {
    const program = MOTO.fetch()
    enterOwnNetworkNamespace()
    execFileSync('ip', ['link', 'set', 'lo', 'up'])
    moto = spawn(program, ['-H', '127.0.0.1', '-p', '5000'], { stdio: 'ignore' })
    const { accessKeyId, secretAccessKey } = credentials
    writeFileSync(keyFile, `aws_access_key_id=${accessKeyId}\naws_secret_access_key=${secretAccessKey}`, {
      mode: 0o600,
    })
    await untilPasses(() => api.listHostedZones())
    zoneId = await createZone('example.org', ZONE_RECORDS)
  })
  afterAll(() => void moto?.kill('SIGKILL'))

  // Unlike Route 53, moto accepts a deletion with any values that the record has ever had.
  dnsProviderSuite(
    () => ({
      open: (records, ttlSeconds = 90) => open(records, { ttlSeconds }),
      async lookUp(name, type) {
        const set = (await allSets()).find(({ Name, Type }) => Name === `${name}.` && Type === type)
        return (set?.ResourceRecords ?? []).map(({ Value }) => Value!)
      },
      version: allSets,
    }),
    false,
  )

  it('selects the closest zone, and asks for the id if two zones have its name', async () => {
    const first = await createZone(named('shop'), [['www', 'A', '10.1.0.7']])
    const addresses = async (changes = {}) =>
      (await (await open([named('www.shop')], changes)).read(NEVER)).sets[0]!.addresses
    expect(await addresses()).toEqual(['10.1.0.7'])
    await createZone(named('shop'), [])
    await expect(addresses()).rejects.toThrow('has several zones named shop.example.org')
    expect(await addresses({ zoneId: first.replace('/hostedzone/', '') })).toEqual(['10.1.0.7'])
  })

  it('changes a record in a zone with 10,000 records', { tags: 'long' }, async () => {
    await createZone(
      'example.net',
      Array.from({ length: 10_000 }, (_, i) => [`host${i}`, 'A', '10.9.0.1'] as const),
    )
    const provider = await open(['host5000.example.net'])
    await setAddresses(provider, ['10.1.0.1'])
    expect((await provider.read(NEVER)).sets[0]!.addresses).toEqual(['10.1.0.1'])
  })
})
