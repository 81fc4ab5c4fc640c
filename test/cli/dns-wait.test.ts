/** `dpr node stop --wait-for-dns`, in virtual time. */
import { expect, it } from 'vitest'
import { waitForDns } from '../../cli/dns-wait.ts'
import type { AddressJson, DnsJson } from '../../node/base/schema/control-api.ts'

const OWN = '203.0.113.1'
const RECORD: DnsJson = {
  provider: 'route53',
  record: 'www.example.org',
  updater: 'h2',
  works: true,
  addresses: ['203.0.113.2'],
  count: 1,
  ttlSeconds: 30,
  pending: false,
}

/** @param dnsAt returns the DNS status at a time after the drain */
async function waited(dnsAt: (ms: number) => Partial<DnsJson>[], ttlMs?: number, isNodeIp = true) {
  let nowMs = 0
  let drains = 0
  const own = [OWN, '2001:db8::1'].map((address) => ({ address, here: true, ...(isNodeIp && { inner: 'alias' }) }))
  const addresses = [...own, { address: '203.0.113.2', here: false }] as AddressJson[]
  const wait = {
    status: async () => ({ addresses, dns: dnsAt(nowMs).map((changes) => ({ ...RECORD, ...changes })) }),
    drain: async () => drains++,
    sleep: async (ms: number) => (nowMs += ms),
  }
  const failure = await waitForDns(wait, ttlMs, () => undefined).catch(String)
  return { seconds: nowMs / 1_000, drains, failure }
}

const until = (seconds: number, before: Partial<DnsJson>) => (ms: number) => [ms < seconds * 1_000 ? before : {}]

it.each([
  ['for the removal and the TTL', until(4, { addresses: [OWN] }), undefined, 34],
  ['while the change is pending', until(20, { pending: true }), undefined, 50],
  ['while the content is unknown', until(2, { addresses: null }), undefined, 32],
  ['a minute with a hook', () => [{}, { ttlSeconds: null }], undefined, 60.5],
  ['not for the only IPv6 address', () => [{ addresses: ['2001:db8::1'] }], undefined, 30.5],
  ["not for a dead node's record", () => [{}, { updater: null, addresses: null }], undefined, 30.5],
  ['for the given TTL', () => [{}], 300_000, 300.5],
])('drains the node and waits %s', async (_name, dnsAt, ttlMs, seconds) => {
  expect(await waited(dnsAt, ttlMs)).toEqual({ seconds, drains: 1, failure: undefined })
})

it('fails if the address stays in DNS, or if nothing could remove it', async () => {
  expect((await waited(() => [{ addresses: [OWN] }])).failure).toContain('is still in DNS; the node is drained')
  expect(await waited(() => [])).toMatchObject({
    drains: 0,
    failure: expect.stringContaining('no node has DNS failover'),
  })
})

it('does not wait on a node without a node IP', async () => {
  expect(await waited(() => [], undefined, false)).toEqual({ seconds: 0, drains: 0, failure: undefined })
})
