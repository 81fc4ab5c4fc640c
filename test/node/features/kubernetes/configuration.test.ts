/** The `kubernetes` section of the configuration. */
import { expect, it } from 'vitest'
import { refusals } from '../../base/config/config-fixtures.ts'
import { configOf, NODE_IPS, POOL } from './fixtures.ts'

const BASE = 'name: n1\nnodeAddress: 10.1.0.1'

it.each([POOL, NODE_IPS])('an empty section has defaults and needs no services: %j', (mode) => {
  const { kubernetes, services } = configOf(mode)
  expect(services).toEqual([])
  expect(kubernetes).toEqual({
    loadBalancerClass: 'dpr',
    includeUnclassed: false,
    includeExcludedNodes: false,
    nodeAddressType: 'InternalIP',
    pools: [],
    reservedPorts: [],
    resourceName: 'dpr',
    probePort: 7_601,
    credentialsDirectory: '/var/run/secrets/kubernetes.io/serviceaccount',
  })
})

it.each([
  ['loadBalancerClass: a b', 'loadBalancerClass is "a b"; use a name such as dpr or example.org/dpr'],
  ['includeUnclassed: maybe', 'includeUnclassed is "maybe"; use true or false'],
  ['nodeAddressType: Hostname', 'nodeAddressType is "Hostname"; use one of InternalIP, ExternalIP'],
  ['reservedPorts: 22', 'reservedPorts is "22"; use a list: [2222]'],
  ['reservedPorts: [65536]', 'reservedPorts[0] is 65536; use an integer from 1 to 65535'],
  ['resourceName: ../other', 'resourceName is "../other"'],
  ['pools: [{ name: a, addresses: [10.2.0.9-10.2.0.1] }]', 'pools[0].addresses[0] is "10.2.0.9-10.2.0.1"; use a block'],
  [
    'pools: [{ name: a, addresses: [10.2.0.0/24] }, { name: b, addresses: [10.2.0.9/32] }]',
    'pools[1].addresses[0] is "10.2.0.9/32", which overlaps the pool a',
  ],
  ['pools: [{ name: a, addresses: [] }, { name: a, addresses: [] }]', 'pools[1].name is "a", listed twice'],
  ['probePort: 0', 'probePort is 0; use an integer from 1 to 65535'],
  ['probeport: 1', 'probeport is not a known key; did you mean kubernetes.probePort?'],
  ['server: "http://10.0.0.1"', 'server is invalid; use an https URL'],
  ['credentialsDirectory: here', 'credentialsDirectory is "here"; use an absolute path'],
])('refuses %s', (keys, message) => {
  expect(refusals(`${BASE}\n${POOL}\nkubernetes: { ${keys} }`)).toEqual([
    expect.stringContaining(`kubernetes.${message}`),
  ])
})

it.each([
  ['services: [{ protocol: tcp, port: 80 }]', 'remove the key, and create Services instead'],
  ['published: [10.1.0.97]', 'remove the key, and create Services instead'],
  ['anycast: [10.1.0.97]', 'remove the key, and create Services instead'],
  ['addressing: nat', 'use another addressing mode'],
  ['publishNodeAddress: true', 'use either node IPs or a pool'],
])('refuses the section together with %s', (line, remedy) => {
  const lines = refusals(`${BASE}\npublishedRanges: [10.1.0.97/32]\nkubernetes: {}\n${line}`)
  expect(lines).toContainEqual(expect.stringMatching(`^c.yaml:5:.*but the kubernetes section is set.*; ${remedy}$`))
})

it.each([
  [`${POOL}\nkubernetes:`, 'kubernetes has no nested keys'],
  [`${POOL}\nkubernetes: true`, 'kubernetes is invalid; use a mapping'],
  ['publishedRanges: []\nkubernetes: {}', 'publishedRanges is [], but publishNodeAddress is not true'],
  [POOL, 'services is missing'],
])('refuses %j', (text, message) => {
  expect(refusals(`${BASE}\n${text}`)).toEqual([expect.stringContaining(message)])
})

it.each([
  ['publishedRanges: [10.1.0.100-10.1.0.110]', '', '10.1.0.100/30 10.1.0.104/30 10.1.0.108/31 10.1.0.110/32'],
  ['publishedRanges: [10.1.0.255 - 10.1.1.0]', '', '10.1.0.255/32 10.1.1.0/32'],
  ['', 'pools: [{ name: a, addresses: ["2001:db8::f-2001:db8::1f"] }]', '2001:db8::f/128 2001:db8::10/124'],
  [
    'publishedRanges: [10.2.0.0/28]',
    'pools: [{ name: a, addresses: [10.2.0.0/28, 10.3.0.0/28] }]',
    '10.2.0.0/28 10.3.0.0/28',
  ],
])('publishedRanges covers exactly the ranges and pools: %s %s', (mode, section, blocks) => {
  expect(configOf(mode, section).publishedRanges.join(' ')).toBe(blocks)
})
