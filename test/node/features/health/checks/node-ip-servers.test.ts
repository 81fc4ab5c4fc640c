/** When the status suggests `targetPort`, or warns about UDP replies. */
import { expect, it } from 'vitest'
import { nodeIpServers, wildcardUdpServers } from '../../../../../node/features/health/checks/node-ip-servers.ts'
import type { Service } from '../../../../../node/state/services/service.ts'

const [NODE_IP, VIP] = ['10.1.0.1', '10.1.0.101']
const DNS = { name: 'dns', protocol: 'udp', port: 53, ports: [{ first: 53, last: 53 }] } as unknown as Service

it.each([
  { name: 'a server on the node IP', isSuggested: true },
  { name: 'a server on loopback', bound: ['127.0.0.1'] },
  { name: 'a server on the VIP too', bound: [NODE_IP, VIP] },
  { name: 'a service with a target port', service: { ...DNS, targetPort: 53 } },
  { name: 'node-IP mode', address: '250.1.0.1' },
  { name: 'a DNAT rule for the VIP', hasDnat: true },
])('$name', async ({ bound = [NODE_IP], service = DNS, address = VIP, hasDnat = false, isSuggested = false }) => {
  const found = await nodeIpServers(
    { config: {}, services: [service], nodeIps: [NODE_IP], addressesOf: () => [address] },
    { has: (_protocol, _port, one) => bound.includes(one), hasWildcard: () => false },
    () => Promise.resolve(hasDnat),
  )
  expect(found.map(({ text }) => text)).toEqual(isSuggested ? [expect.stringContaining('`targetPort: 53`')] : [])
})

it.each([
  { name: 'a wildcard UDP server without the rules for replies', isReported: true },
  { name: 'one with the rules', areRulesMissing: false },
  { name: 'one whose check decides', service: { ...DNS, check: { type: 'dns' } } as Service },
  { name: 'one in node-IP mode', address: '250.1.0.1' },
  { name: 'a bound UDP server', isWildcard: false },
])('$name', ({ service = DNS, address = VIP, isWildcard = true, areRulesMissing = true, isReported = false }) => {
  const found = wildcardUdpServers(
    { config: {}, services: [service], nodeIps: [NODE_IP], addressesOf: () => [address] },
    { hasWildcard: () => isWildcard },
    () => areRulesMissing,
  )
  expect(found.map(({ code }) => code)).toEqual(isReported ? ['udp-replies-unchanged'] : [])
})
