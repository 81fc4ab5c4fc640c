import { expect, it } from 'vitest'
import { RecordPublisher } from '../../../../node/features/members/record-publisher.ts'
import { addIpv6Addresses, type KernelLink } from '../../../../system/linux/links.ts'
import { SOURCE_ADDRESSES_MAX, type OwnRecord } from '../../../../gossip/types.ts'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { attachmentsAtStart } from '../../../../node/host/links/host-facts.ts'
import { ownRecord, STARTING } from '../../../../node/state/own-record.ts'
import { serviceTableOf } from '../../../../node/state/services/table.ts'

const TEXT = `name: h1
nodeAddress: 10.1.0.1
publishedRanges: [10.1.0.96/28, "2001:db8:1::/64"]
services: [{ protocol: tcp, port: 80 }]
`
const NODE_IP = `${TEXT}publishNodeAddress: true\nnodeAddressIpv6: "2001:db8::1"\n`
const IF_INET6 = `00000000000000000000000000000001 01 80 10 80       lo
a0010db8000000000000000000000002 01 80 00 a0       lo
20010db8000100000000000000000065 01 80 00 a0       lo
fe800000000000000000000000000001 1a 40 20 80     eth0
20010db8000000000000000000000001 1a 40 00 80     eth0
20010db80000000000000000000000dd 1a 40 00 21     eth0
20010db80000000000000000000000aa 1a 40 00 01     eth0
`

function link(name: string, ifindex: number, addresses: readonly string[]): KernelLink {
  const listed = addresses.map((address) => ({ address, prefixLength: 24 }))
  return { name, ifindex, mac: '02:00:00:00:00:01', mtu: 1_500, up: true, addresses: listed }
}

function host(text: string, secondary: readonly string[] = ['10.1.0.22']) {
  const config = parseConfig(text, 'c.yaml')
  const links = [
    link('lo', 1, ['127.0.0.1', '250.1.0.2', '10.1.0.101']),
    link('docker0', 2, ['172.17.0.1']),
    link('dpr0', 3, ['169.254.77.77']),
    link('eth0', 26, ['10.1.0.1', ...secondary]),
  ]
  const attachments = attachmentsAtStart(config, addIpv6Addresses(links, IF_INET6))
  const services = serviceTableOf(config)
  return {
    config,
    services,
    attachments,
    sources: ownRecord(config, services, attachments, 'b', STARTING).sourceAddresses,
  }
}

it('lists the other global addresses, the likeliest sources first, in node-IP mode or with local clients', () => {
  expect(host(NODE_IP).sources).toEqual(['2001:db8::aa', '10.1.0.22', '2001:db8::dd', '172.17.0.1'])
  expect(host(TEXT).sources).toEqual(expect.arrayContaining(['2001:db8::1', '10.1.0.22']))
  expect(host(`${TEXT}localClients: false\n`).sources).toBeUndefined()
})

it('includes the node IP if clients use a NAT address', () => {
  expect(host(`${NODE_IP}reachedAt: 203.0.113.1\ntunnels: udp\n`).sources).toContain('10.1.0.1')
})

it('keeps the temporary address if there are too many', () => {
  const { sources = [] } = host(
    NODE_IP,
    Array.from({ length: 200 }, (_, i) => `10.2.0.${i}`),
  )
  expect(sources.length).toBeLessThanOrEqual(SOURCE_ADDRESSES_MAX)
  expect(sources[0]).toBe('2001:db8::aa')
})

it('omits the source addresses if the member record would be too large', () => {
  const said: OwnRecord[] = []
  const setRecord = (record: OwnRecord): void => {
    if (record.sourceAddresses !== undefined) throw new Error('too large')
    said.push(record)
  }
  const options = { bootId: 'b', drained: false, routesIpv6: () => false, changed: () => undefined }
  new RecordPublisher({ ...host(NODE_IP), ...options, membership: { setRecord } }).setDrained(true)
  expect(said).toMatchObject([{ draining: true }])
})
