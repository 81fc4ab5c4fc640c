/** The behavior that the reconciler expects of every DNS provider that can read its records. */
import { expect, it } from 'vitest'
import { RecordConflict, type AddressType, type ReadableProvider } from '../../node/host/dns/provider.ts'

/** Records that the zone example.org must have at first. */
export const ZONE_RECORDS = [
  ['www', 'TXT', '"an operator\'s"'],
  ['mail', 'A', '10.1.0.25'],
  ['alias', 'CNAME', 'mail.example.org.'],
  ['*.aliases', 'CNAME', 'mail.example.org.'],
  ['*.hosts', 'A', '10.1.0.26'],
] as const

export interface TestZone {
  /** Opens the provider with valid credentials and a TTL of 90 s. */
  open(records: string[], ttlSeconds?: number): Promise<ReadableProvider>
  /** Returns the values of an RRset without using the provider. */
  lookUp(name: string, type: AddressType | 'TXT'): Promise<string[]>
  /** Changes with every change of the zone. */
  version(): Promise<unknown>
}

export const NEVER = new AbortController().signal
export const named = (label: string): string => `${label}.example.org`

/** Reads the records, and sets the addresses of every name. */
export async function setAddresses(provider: ReadableProvider, addresses: string[]): Promise<void> {
  const { sets } = await provider.read(NEVER)
  const changes = sets.map((before) => ({
    before,
    addresses: addresses.filter((address) => address.includes(':') === (before.type === 'AAAA')),
  }))
  await provider.write(
    changes.filter((change) => change.addresses.length > 0),
    NEVER,
  )
}

/**
 * Each test uses its own names, so that all can share one zone.
 * @param detectsConflicts false for a test server that does not implement conditional changes
 */
export function dnsProviderSuite(zone: () => TestZone, detectsConflicts = true): void {
  const lookUp = async (label: string, type: AddressType | 'TXT' = 'A') =>
    (await zone().lookUp(named(label), type)).toSorted()
  const read = async (provider: ReadableProvider) =>
    (await provider.read(NEVER)).sets.map((set) => ({ ...set, addresses: set.addresses.toSorted() }))

  it('creates and changes A and AAAA records, and touches no other record', async () => {
    const provider = await zone().open([named('www'), named('api')])
    expect((await read(provider)).flatMap(({ addresses }) => addresses)).toEqual([])
    await setAddresses(provider, ['10.1.0.1', '10.1.0.2', '2001:db8::1'])
    await setAddresses(provider, ['10.1.0.2', '10.1.0.3'])
    expect(await read(provider)).toEqual(
      [named('www'), named('api')].flatMap((name) => [
        { name, type: 'A', ttlSeconds: 90, addresses: ['10.1.0.2', '10.1.0.3'] },
        { name, type: 'AAAA', ttlSeconds: 90, addresses: ['2001:db8::1'] },
      ]),
    )
    expect([await lookUp('www'), await lookUp('www', 'AAAA')]).toEqual([['10.1.0.2', '10.1.0.3'], ['2001:db8::1']])
    expect([await lookUp('mail'), await lookUp('www', 'TXT')]).toEqual([
      ['10.1.0.25'],
      [expect.stringContaining("an operator's")],
    ])
  })

  it('replaces all addresses of a name', async () => {
    const provider = await zone().open([named('moved')])
    await setAddresses(provider, ['10.1.0.1', '10.1.0.2', '2001:db8::1'])
    await setAddresses(provider, ['10.1.0.3', '10.1.0.4', '2001:db8::3'])
    expect([await lookUp('moved'), await lookUp('moved', 'AAAA')]).toEqual([['10.1.0.3', '10.1.0.4'], ['2001:db8::3']])
  })

  it('corrects the TTL', async () => {
    await setAddresses(await zone().open([named('ttl')], 600), ['10.1.0.1', '10.1.0.2'])
    const provider = await zone().open([named('ttl')])
    expect((await read(provider))[0]!.ttlSeconds).toBe(600)
    await setAddresses(provider, ['10.1.0.1', '10.1.0.2'])
    expect((await read(provider))[0]).toMatchObject({ ttlSeconds: 90, addresses: ['10.1.0.1', '10.1.0.2'] })
  })

  if (detectsConflicts)
    it('rejects a delayed change that would remove the only address left', async () => {
      const [late, other] = [await zone().open([named('late')]), await zone().open([named('late')])]
      await setAddresses(other, ['10.1.0.1', '10.1.0.2'])
      const { sets } = await late.read(NEVER)
      await setAddresses(other, ['10.1.0.2'])
      await expect(late.write([{ before: sets[0]!, addresses: ['10.1.0.1'] }], NEVER)).rejects.toThrow(RecordConflict)
      expect(await lookUp('late')).toEqual(['10.1.0.2'])
    })

  it('stores 300 addresses', async () => {
    const provider = await zone().open([named('large')])
    const addresses = (second: number) => Array.from({ length: 300 }, (_, i) => `10.${second}.${i >> 8}.${i & 255}`)
    for (const second of [2, 3]) await setAddresses(provider, addresses(second))
    expect((await read(provider))[0]!.addresses).toEqual(addresses(3).toSorted())
  })

  it('manages a wildcard record', async () => {
    const provider = await zone().open([named('*.apps')])
    await setAddresses(provider, ['10.1.0.1', '10.1.0.2'])
    await setAddresses(provider, ['10.1.0.2'])
    expect((await read(provider))[0]).toMatchObject({ name: named('*.apps'), addresses: ['10.1.0.2'] })
  })

  it.each(['www.aliases', 'www.hosts'])('creates %s, which a wildcard covers', async (label) => {
    await setAddresses(await zone().open([named(label)]), ['10.1.0.1'])
    expect(await lookUp(label)).toEqual(['10.1.0.1'])
  })

  it('refuses a name that has a CNAME record', async () => {
    await expect((await zone().open([named('alias')])).read(NEVER)).rejects.toThrow('has a CNAME record for alias.')
  })

  it('proves its permission without a change, with and without records', async () => {
    const provider = await zone().open([named('checked')])
    for (const addresses of [[], ['10.1.0.1']]) {
      if (addresses.length > 0) await setAddresses(provider, addresses)
      const before = await zone().version()
      await provider.check(NEVER)
      expect([await zone().version(), (await read(provider))[0]!.addresses]).toEqual([before, addresses])
    }
  })

  it('sends no change after it was canceled', async () => {
    const provider = await zone().open([named('canceled')])
    const { sets } = await provider.read(NEVER)
    const writing = provider.write([{ before: sets[0]!, addresses: ['10.1.0.1'] }], AbortSignal.abort())
    await expect(writing).rejects.toMatchObject({ code: 'E_NAMES_SERVER' })
    expect((await read(provider))[0]!.addresses).toEqual([])
  })
}
