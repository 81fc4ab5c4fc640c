/** Named pools, ranges, and addresses that cannot work. */
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest'
import { eventually } from '../../patience.ts'
import { distinct, expectNodes } from '../harness/client.ts'
import type { ServiceOptions } from '../harness/services.ts'
import type { Site } from '../harness/site.ts'

const POOLS = [
  { name: 'other-team', addresses: ['10.77.1.40-10.77.1.41'], namespaces: ['kube-public'] },
  { name: 'on-request', addresses: ['10.77.1.50-10.77.1.52'], autoAssign: false },
  { name: 'this-team', addresses: ['10.77.1.61-10.77.1.62'], namespaces: ['default'] },
  { name: 'second-lan', addresses: ['10.88.0.96/28'], autoAssign: false },
  // The nodes' broadcast address, and a subnet that no node is in.
  { name: 'mistakes', addresses: ['10.77.3.254-10.77.3.255', '10.99.0.0/30'], autoAssign: false },
]

const inPool = (name: string): ServiceOptions => ({ annotations: { 'dpr/pool': name } })
const requesting = (address: string): ServiceOptions => ({ annotations: { 'dpr/addresses': address } })

export function poolTests(site: Site): void {
  beforeAll(async () => {
    await site.cluster.network.addSecondLan()
    await site.installation.install(site.mode, { pool: [], pools: POOLS })
    await site.daemons.untilConnected()
  })
  afterAll(async () => {
    await site.installation.uninstall()
    await site.daemons.untilStopped()
    await site.cluster.network.removeSecondLan()
  })

  test('a pool on the second NIC serves the hosts of that LAN, at every address', async () => {
    const { addresses, http } = await site.services.serve({
      annotations: { 'dpr/pool': 'second-lan', 'dpr/address-count': '6' },
    })
    expect(addresses.filter((address) => address.startsWith('10.88.0.'))).toHaveLength(6)
    for (const address of addresses) {
      const responses = await expectNodes({ address, port: http }, ['n1', 'n2'])
      expect(distinct(responses, 'client')).toEqual(['10.88.0.200'])
    }
  })

  test('Services get only the pools that are open to their namespace, and explicit pools only on request', async () => {
    const { services } = site
    const automatic = [await services.serve(), await services.serve()]
    expect(automatic.flatMap(({ addresses }) => addresses).toSorted()).toEqual(['10.77.1.61', '10.77.1.62'])
    const refused = [
      [await services.create(), 'PoolExhausted'],
      [await services.create(inPool('other-team')), 'AddressNotInPool'],
      [await services.create(requesting('10.77.1.40')), 'AddressNotInPool'],
      [await services.create(inPool('unknown')), 'AddressNotInPool'],
    ] as const
    const { addresses, http } = await services.serve(inPool('on-request'))
    expect(addresses.join()).toMatch(/^10\.77\.1\.5[012]$/u)
    await expectNodes({ address: addresses[0]!, port: http }, ['n1', 'n2'])
    for (const [service, reason] of refused) {
      expect(await services.untilEvent(service, reason)).toMatch(/^Warning/u)
      expect(await services.addresses(service)).toEqual([])
    }
  })

  test.each([
    ['broadcast', '10.77.3.255'],
    ['loopback', '127.0.0.9'],
    ['multicast', '224.0.0.9'],
  ])('a Service that requests a %s address gets an Event instead', async (_kind, address) => {
    const service = await site.services.create(requesting(address))
    expect(await site.services.untilEvent(service, 'UnusableAddress')).toContain(address)
    expect(await site.services.addresses(service)).toEqual([])
  })

  test('an address outside all subnets of the nodes causes an Event', async () => {
    const service = await site.services.create(requesting('10.99.0.1'))
    expect(await site.services.untilEvent(service, 'AddressNotOnLink')).toMatch(/^Warning.*10\.99\.0\.1/u)
  })

  test("a Service with another host's address gets an Event, and is not shown as up", async () => {
    const { cluster, installation, services } = site
    const change = (verb: string) => cluster.exec('cp', ['ip', 'address', verb, '10.77.1.52/32', 'dev', 'eth0'])
    await change('add')
    onTestFinished(async () => {
      await change('delete')
    })
    const service = await services.create(requesting('10.77.1.52'))
    expect(await services.untilEvent(service, 'AddressInUse')).toMatch(/^Warning.*10\.77\.1\.52/u)
    const listing = () => installation.kubectl('exec', 'daemonset/dpr', '--', 'sh', '-c', 'dpr services; true')
    await eventually('dpr services', listing, (text) => new RegExp(`${service.name} .*down`, 'u').test(text), {
      everyMs: 1_000,
    })
  })
}
