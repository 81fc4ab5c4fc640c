/** The AWS provider for floating IPs with the official SDK, against moto in a network namespace without an uplink. */
import { execFileSync } from 'node:child_process'
import { text } from 'node:stream/consumers'
import { beforeAll, describe, expect, it } from 'vitest'
import { MOTO } from '../../lab/conda-programs.ts'
import { enterOwnNetworkNamespace } from '../../lab/harness/own-namespace.ts'
import {
  failureOf,
  floatingIpProviderSuite,
  HOST,
  lineOf,
  NEVER,
  serve,
} from '../compliance/floating-ip-provider-suite.ts'

describe.skipIf(!MOTO.isAvailable)('AWS (needs micromamba to fetch moto from conda-forge)', () => {
  beforeAll(() => {
    MOTO.fetch()
    enterOwnNetworkNamespace()
    execFileSync('ip', ['link', 'set', 'lo', 'up'])
  })

  describe('Elastic IP', () => {
    const addresses = ['203.0.113.10', '203.0.113.11', '203.0.113.1'] as const
    const [address, other] = addresses
    const fixture = floatingIpProviderSuite({
      api: 'aws',
      addresses,
      isTranslated: true,
      awaitsMove: false,
      hasDryRun: true,
    })

    it('does not displace another Elastic IP from the anchor', async () => {
      await fixture.api.reassign(other, 'web2')
      const provider = await fixture.open()
      const server = fixture.api.idOf('web2')
      for (const call of [() => provider.assign(address, server, NEVER), () => provider.check(server, NEVER)]) {
        expect(lineOf(await failureOf(call()))).toContain(`already has the Elastic IP ${other}`)
      }
    })

    it('associates the address with the configured anchor', async () => {
      const provider = await fixture.open({ anchors: { [address]: '10.1.9.9' } })
      const error = await failureOf(provider.assign(address, fixture.api.idOf('web2'), NEVER))
      expect(lineOf(error)).toMatch(/rejected a request for 203\.0\.113\.10 .*has no 10\.1\.9\.9/u)
    })

    it('treats the address as unassigned while it is at another private IP of this host', async () => {
      await fixture.api.reassign(address, 'web2')
      const provider = await fixture.open({ anchors: { [address]: '10.1.0.2' } })
      const server = await provider.identify(HOST, NEVER)
      const read = async () => (await provider.current(NEVER)).byAddress.get(address)
      expect(await read()).toEqual({ server: undefined })
      await provider.assign(address, server, NEVER)
      expect(await read()).toEqual({ server })
    })

    it('explains that an Elastic IP needs an anchor', async () => {
      const { byAddress } = await (await fixture.open({ anchors: {} })).current(NEVER)
      expect(lineOf(byAddress.get(address))).toContain('add its private IP to floatingIps.anchors')
    })

    it('ignores a network interface with the same address and another MAC address', async () => {
      const host = { ...HOST, addresses: ['10.1.0.1', '10.1.0.2'] }
      expect(await (await fixture.open({ anchors: {} })).identify(host, NEVER)).toBe(fixture.api.idOf('web2'))
    })
  })

  describe('secondary private IP', () => {
    const addresses = ['10.1.2.10', '10.1.2.11', '10.200.0.1'] as const
    const fixture = floatingIpProviderSuite({ api: 'aws-private-ip', addresses, awaitsMove: false, hasDryRun: false })

    it('refuses a primary private IP', async () => {
      const provider = await fixture.open({ addresses: ['10.1.0.3'] })
      const error = await failureOf(provider.assign('10.1.0.3', fixture.api.idOf('web2'), NEVER))
      expect(lineOf(error)).toContain('is the primary private IP')
    })

    it('explains that the configured server is not a network interface', async () => {
      const error = await failureOf((await fixture.open({ server: 'i-0123' })).current(NEVER))
      expect(lineOf(error)).toContain('lists no network interface i-0123')
    })

    it("reads all pages, and only this host's subnet", async () => {
      const bodies: string[] = []
      const nic = (id: string, ip: string) =>
        `<networkInterfaceSet><item><networkInterfaceId>${id}</networkInterfaceId><subnetId>subnet-1</subnetId>` +
        `<privateIpAddressesSet><item><privateIpAddress>${ip}</privateIpAddress></item></privateIpAddressesSet>` +
        '</item></networkInterfaceSet>'
      const pages = [nic('eni-2', '10.1.0.2'), '<nextToken>more</nextToken>', nic('eni-1', addresses[0])]
      const endpoint = await serve((request, response) => {
        void text(request).then((body) => response.end(`<ListResponse>${pages[bodies.push(body) - 1]}</ListResponse>`))
      })
      const { byAddress } = await (await fixture.open({ endpoint, server: 'eni-2' })).current(NEVER)
      expect(byAddress.get(addresses[0])).toEqual({ server: 'eni-1' })
      expect(bodies[2]).toContain('Filter.1.Name=subnet-id&Filter.1.Value.1=subnet-1')
      expect(bodies[2]).toContain('NextToken=more')
    })
  })

  describe('IPv6', () => {
    const addresses = ['2001:db8:f::10', '2001:db8:f::11', '2001:db8:e::1'] as const
    floatingIpProviderSuite({ api: 'aws', addresses, awaitsMove: false, hasDryRun: false })
  })
})
