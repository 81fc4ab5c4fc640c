/** The DigitalOcean provider against the emulated API. */
import { describe, expect, it, onTestFinished } from 'vitest'
import { FLOATING_IPS_MAX } from '../../../../gossip/types.ts'
import { startCloudApi } from '../../../../lab/cloud/api/start.ts'
import { pollPauseMs } from '../../../../node/host/floating-ips/json-api.ts'
import {
  failureOf,
  floatingIpProviderSuite,
  HOST,
  lineOf,
  NEVER,
  serve,
} from '../../../compliance/floating-ip-provider-suite.ts'

const DIGITALOCEAN = { api: 'digitalocean', awaitsMove: true, hasDryRun: false } as const

describe('IPv4', () => {
  const addresses = ['203.0.113.10', '203.0.113.11', '203.0.113.1'] as const
  const fixture = floatingIpProviderSuite({ ...DIGITALOCEAN, addresses, isTranslated: true })

  it('reports that a Droplet has another reserved IP', async () => {
    const error = await failureOf((await fixture.open()).assign(addresses[0], fixture.api.idOf('web3'), NEVER))
    expect([lineOf(error), fixture.moves]).toEqual([expect.stringContaining('Droplet already has a reserved IP'), []])
  })

  it('reads pages, and both address families', async () => {
    const numbers = Array.from({ length: 250 }, (_, i) => i + 1)
    const api = await startCloudApi({
      provider: 'digitalocean',
      host: '127.0.0.1',
      servers: numbers.map((n) => ({ name: `s${n}`, addresses: [`10.2.0.${n}`], mac: '' })),
      addresses: [...numbers.map((n) => ({ address: `203.0.113.${n}`, server: `s${n}` })), { address: '2001:db8::1' }],
      move: async () => undefined,
    })
    onTestFinished(() => api.close())
    const provider = await fixture.open({ ...api.settings, addresses: ['203.0.113.250', '2001:db8::1'] })
    expect(await provider.identify({ ...HOST, addresses: ['10.2.0.250'] }, NEVER)).toBe(api.idOf('s250'))
    const { byAddress, requests } = await provider.current(NEVER)
    expect([...byAddress.values(), requests]).toEqual([{ server: api.idOf('s250') }, { server: undefined }, 3])
  })

  const date = new Date(1_000_000_000_000).toUTCString()
  it.each([
    ['the burst limit', { 'retry-after': '29', 'ratelimit-reset': '1000003000' }, 29_000],
    ['the hourly limit', { 'ratelimit-reset': '1000000090' }, 90_000],
    ['a limit that has just ended', { 'ratelimit-reset': '999999999' }, 1_000],
    ['a response without headers', {}, 60_000],
  ])('derives the pause after %s', async (_name, headers, retryAfterMs) => {
    const endpoint = await serve((_, response) => response.writeHead(429, { date, ...headers }).end())
    expect(await failureOf((await fixture.open({ endpoint })).current(NEVER))).toMatchObject({ retryAfterMs })
  })
})

describe('IPv6', () => {
  floatingIpProviderSuite({ ...DIGITALOCEAN, addresses: ['2001:db8:f::10', '2001:db8:f::11', '2001:db8:f::1'] })
})

it('leaves a fifth of the limit of 250 requests a minute when all addresses move at once', () => {
  for (let addresses = 1; addresses <= FLOATING_IPS_MAX; addresses++) {
    let requests = 1
    for (let ms = pollPauseMs(0, addresses); ms <= 60_000; ms += pollPauseMs(requests - 1, addresses)) requests++
    expect(requests * addresses, `${addresses} addresses`).toBeLessThanOrEqual(200)
  }
  expect([pollPauseMs(0, FLOATING_IPS_MAX), pollPauseMs(100, 1)]).toEqual([750, 750])
})
