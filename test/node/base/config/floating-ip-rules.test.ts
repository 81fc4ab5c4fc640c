/** Valid and invalid `floatingIps` sections. */
import { expect, test } from 'vitest'
import { FLOATING_IPS_MAX, SERVER_ID_MAX } from '../../../../gossip/types.ts'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { refusals } from './config-fixtures.ts'

const IP = '203.0.113.10'
const HETZNER = `provider: hetzner, addresses: [${IP}]`
const OCEAN = `provider: digitalocean, addresses: [${IP}]`
const AWS = 'provider: aws, region: eu-central-1'
const HOOK = `provider: hook, hook: /opt/move, addresses: [${IP}]`

function file(section: string, more = ''): string {
  const usual = ['name: h1', 'nodeAddress: 10.1.0.1', 'services: [{ protocol: tcp, port: 80 }]']
  const kept = usual.filter((line) => !more.includes(line.split(' ', 1)[0]!))
  return [...kept, `floatingIps: { ${section} }`, more].join('\n')
}

test.each<[RegExp, string, string?]>([
  [/addresses\[1\].*listed twice/u, 'provider: hetzner, addresses: ["2001:db8::a", "2001:DB8:0::A"]'],
  [/without a prefix length: 203.0.113.10/u, `provider: hetzner, addresses: [${IP}/32]`],
  [/provider is "hcloud".*use one of hetzner/u, `provider: hcloud, addresses: [${IP}]`],
  [/inside publishedRanges \(203.0.113.0\/24\)/u, HETZNER, 'publishedRanges: [203.0.113.0/24]'],
  [/also listed in anycast/u, HETZNER, `publishedRanges: [${IP}/32]\nanycast: [${IP}]`],
  [/also listed in published/u, HETZNER, `publishedRanges: [${IP}/32]\npublished: [${IP}]`],
  [/the same as nodeAddress/u, HETZNER, `nodeAddress: ${IP}`],
  [/the same as reachedAt/u, HETZNER, `reachedAt: ${IP}\nencryption: all`],
  [/alias addresses/u, 'provider: hetzner, addresses: [240.0.0.1]'],
  [/nodeAddress is an IPv6 address/u, HETZNER, 'nodeAddress: 2001:db8::1\nencryption: all'],
  [/seeds\[0\].*reaches only itself/u, HETZNER, `gossip: { seeds: [${IP}] }`],
  [/metrics.listen.*a floating IP/u, HETZNER, `metrics: { listen: "${IP}:9600" }`],
  [/hetzner delivers 203.0.113.10 without NAT/u, `${HETZNER}, anchors: { ${IP}: 10.19.0.5 }`],
  [/aws delivers 10.1.0.9 without NAT/u, `${AWS}, addresses: [10.1.0.9], anchors: { 10.1.0.9: 10.1.0.1 }`],
  [/has no anchor.*Droplet's anchor IP/u, OCEAN],
  [/has no anchor.*a private IP of this instance/u, `${AWS}, addresses: [${IP}]`],
  [/203.0.113.11 is not in floatingIps.addresses/u, `${HOOK}, anchors: { 203.0.113.11: 10.19.0.5 }`],
  [/write the floating IP first/u, `${HOOK}, anchors: { 10.19.0.5: ${IP} }`],
  [/IPv6 floating IPs arrive without NAT/u, `${HOOK}, anchors: { 2001:db8::a: 10.19.0.5 }`],
  [/does not accept IPv6/u, `${HOOK}, anchors: { ${IP}: 2001:db8::5 }`],
  [/which is a floating IP/u, `${OCEAN}, anchors: { ${IP}: ${IP} }`],
  [/anchors.*inside publishedRanges/u, `${OCEAN}, anchors: { ${IP}: 10.19.0.5 }`, 'publishedRanges: [10.19.0.0/24]'],
  [/a space after the colon/u, `${OCEAN}, anchors: { ${IP}:10.19.0.5 }`],
  [/map each floating IP to its anchor/u, `${OCEAN}, anchors: [10.19.0.5]`],
  [/203.0.113.10 is a duplicate key/u, `${OCEAN}, anchors: { ${IP}: 10.19.0.5, "${IP}": 10.19.0.6 }`],
  [/region is missing/u, 'provider: aws, addresses: [10.1.0.9]'],
  [/region.*hetzner does not use this key/u, `${HETZNER}, region: eu-central-1`],
  [/hook is missing/u, `provider: hook, addresses: [${IP}]`],
  [/hook.*hetzner does not use this key/u, `${HETZNER}, hook: /opt/move`],
  [/endpoint.*hook does not use this key/u, `${HOOK}, endpoint: "https://example.org"`],
  [/addressing.*floating IPs need tunnels/u, HETZNER, 'addressing: mac'],
  [/addressing.*floating IPs need tunnels/u, HETZNER, 'addressing: nat'],
  [/floatingIps.*the kubernetes section is set/u, HETZNER, 'kubernetes: {}\nservices: []'],
])('refuses with %s', (text, section, more) => {
  expect(refusals(file(section, more))).toEqual([expect.stringMatching(text)])
})

test.each<[string, string, string?]>([
  ['node-IP mode', HETZNER, 'publishNodeAddress: true'],
  ['the node IP as the anchor', `${AWS}, addresses: [${IP}, 10.1.0.9], anchors: { ${IP}: 10.1.0.1 }`],
  ['a shared anchor', `${AWS}, addresses: [${IP}, 203.0.113.11], anchors: { ${IP}: 10.1.0.5, 203.0.113.11: 10.1.0.5 }`],
  ['IPv6 at DigitalOcean without an anchor', 'provider: digitalocean, addresses: [2001:db8::a]'],
  ['a service on one floating IP', HETZNER, `services: [{ protocol: tcp, port: 80, vips: [${IP}] }]`],
])('accepts %s', (_title, section, more) => {
  expect(parseConfig(file(section, more), 'c.yaml').publishedRanges).toEqual([])
})

test('has the limits of a member record', () => {
  const countProblems = (surplus: number) => {
    const addresses = Array.from({ length: FLOATING_IPS_MAX + surplus }, (_, n) => `203.0.113.${n + 1}`)
    const server = 'a'.repeat(SERVER_ID_MAX + surplus)
    return refusals(file(`provider: hetzner, addresses: [${addresses.join()}], server: ${server}`)).length
  }
  expect([countProblems(0), countProblems(1)]).toEqual([0, 2])
})

test.each(['4711', '007', '1e5', '90071992547409931'])('reads the server id %s as written', (id) => {
  expect(parseConfig(file(`${HOOK}, server: ${id}`), 'c.yaml').floatingIps?.server).toBe(id)
})
