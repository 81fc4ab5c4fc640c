/** Address parsing for `dpr flows` and `dpr trace`. test/cli/flows.test.ts covers the other parameters. */
import { describe, expect, it } from 'vitest'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import { flowsRequest, traceRequest, type FlowsRequest } from '../../../../node/interfaces/api/flow-request.ts'
import { errorLines } from '../../../../node/base/errors.ts'

const ANY = { isReversed: false, limit: 100 }

/** Complaint about a mistake. */
function complaint(ask: () => unknown): string {
  try {
    ask()
  } catch (error) {
    return errorLines(error).join('\n').replace('dpr: E_USAGE: ', '')
  }
  return 'none'
}

describe('the client filter', () => {
  const CLIENT = ipNumber('10.9.0.9')
  const rows: [text: string, request: Partial<FlowsRequest>][] = [
    ['10.9.0.9', { client: { base: CLIENT, prefixLength: 32 } }],
    ['10.9.0.9:40000', { client: { base: CLIENT, prefixLength: 32 }, clientPort: 40_000 }],
    ['2001:DB8::0009', { clientIpv6: { address: '2001:db8::9', prefixLength: 128 } }],
    ['[2001:db8::9]:40000', { clientIpv6: { address: '2001:db8::9', prefixLength: 128 }, clientPort: 40_000 }],
    ['2001:db8::/32', { clientIpv6: { address: '2001:db8::', prefixLength: 32 } }],
    ['[2001:db8::]/32:40000', { clientIpv6: { address: '2001:db8::', prefixLength: 32 }, clientPort: 40_000 }],
  ]
  it.each(rows)('%s', (client, request) => {
    expect(flowsRequest({ client })).toEqual({ ...ANY, ...request })
  })

  it.each([
    ['2001:db8::9/32', 'client is "2001:db8::9/32"; did you mean 2001:db8::/32?'],
    ['2001:db8::/129', 'client is "2001:db8::/129"; use a prefix length from 0 to 128'],
    ['2001:db8::9:40000', 'client is "2001:db8::9:40000"; put the address in brackets: [2001:db8::9]:40000'],
    ['fe80::1%eth0', 'client is "fe80::1%eth0"; use an address such as 10.9.0.9'],
    ['[2001:db8::9', 'client is "[2001:db8::9"; use an address such as 10.9.0.9'],
  ])('rejects %s', (client, why) => {
    expect(complaint(() => flowsRequest({ client }))).toContain(why)
  })
})

it.each<[service: string, request: Partial<FlowsRequest>]>([
  ['2001:db8::101', { vip: ipNumber('2001:db8::101') }],
  ['[2001:db8::101]:80', { vip: ipNumber('2001:db8::101'), servicePort: 80 }],
  [':80', { servicePort: 80 }],
])('the service filter: %s', (service, request) => {
  expect(flowsRequest({ service })).toEqual({ ...ANY, ...request })
})

describe('a flow to trace', () => {
  it('may be IPv6', () => {
    const { client, published } = traceRequest({ client: '[2001:DB8::9]:40000', published: '[2001:db8::101]:80' })
    expect(client).toEqual({ address: ipNumber('2001:db8::9'), port: 40_000, ipv6: '2001:db8::9' })
    expect(published).toEqual({ address: ipNumber('2001:db8::101'), port: 80, ipv6: '2001:db8::101' })
  })

  it.each([
    ['10.9.0.0/16:80', 'client is "10.9.0.0/16:80"; use an address with an optional port'],
    [':80', 'client is ":80"; use an address with an optional port'],
    ['[ff02::1]:40000', 'client is "[ff02::1]:40000"; use a unicast address'],
    ['224.0.0.1:40000', 'client is "224.0.0.1:40000"; use a unicast address'],
  ])('rejects %s', (client, why) => {
    expect(complaint(() => traceRequest({ client, published: '10.1.0.101:80' }))).toContain(why)
  })

  it('accepts an IPv4-mapped client address, as dual-stack servers log it', () => {
    const published = '10.1.0.101:80'
    const mapped = traceRequest({ client: '[::ffff:10.9.0.9]:40000', published })
    expect(mapped).toEqual(traceRequest({ client: '10.9.0.9:40000', published }))
    expect(flowsRequest({ client: '::ffff:10.9.0.9' })).toEqual(flowsRequest({ client: '10.9.0.9' }))
  })

  it.each([
    ['10.9.0.9:40000', '[2001:db8::1]:80', 'use an IPv4 address, to match the client address'],
    ['[2001:db8::9]:40000', '10.1.0.101:80', 'use an IPv6 address, to match the client address'],
  ])('rejects %s with %s, because the address families differ', (client, published, remedy) => {
    expect(complaint(() => traceRequest({ client, published }))).toContain(remedy)
  })
})
