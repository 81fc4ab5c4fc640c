/** The address and port at which a client probe must arrive to reach the connection's socket. */
import { expect, it } from 'vitest'
import { atSocket } from '../../../datapath/delivery/translation-table.ts'
import { ipNumber, parseIpv6 } from '../../../system/ip/ip-text.ts'

const NODE_IPS = [
  { address: '10.1.0.1', inner: '250.1.0.1' },
  { address: '2001:db8::1', inner: 'a001:db8::1' },
]
const TRANSLATING = {
  localPortsOf: () => (2 << 16) | 80,
  anchorOfFlow: () => 0,
  ownAddress: () => ({ number: ipNumber('10.1.0.1'), bytes: new Uint8Array(16) }),
}

function connection(address: string, clientPort: number) {
  const vip = parseIpv6(address)
  const ipv6 = vip && { client: parseIpv6('2001:db8:9::9')!, vip }
  return { client: 9, vip: ipNumber(address), ports: (clientPort << 16) | 80, ...(ipv6 && { ipv6 }) }
}

it.each([
  ['a direct client without a translation table', '250.1.0.1', undefined, '10.1.0.1', 1],
  ['a direct IPv6 client without a translation table', 'a001:db8::1', undefined, '2001:db8::1', 1],
  ['a direct client with a rewritten port', '250.1.0.1', TRANSLATING, '10.1.0.1', 2],
  ['a redirected client without a translation table', '250.1.0.2', undefined, '250.1.0.2', 1],
  ['a redirected client with transparent delivery', '250.1.0.2', TRANSLATING, '10.1.0.1', 2],
])('finds the socket of %s', (_, alias, table, address, port) => {
  expect(atSocket(connection(alias, 1), table, NODE_IPS)).toEqual(connection(address, port))
})

it('keeps the client port of a connection whose socket is on a backend node', () => {
  const found = atSocket({ ...connection('250.1.0.1', 1), isRedirected: true }, TRANSLATING, NODE_IPS)
  expect(found).toEqual({ ...connection('10.1.0.1', 1), isRedirected: true })
})
