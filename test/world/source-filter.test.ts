/** Switch ports that may send only from their host's address and the VIP. The VIP starts on h1. */
import { expect, it } from 'vitest'
import { isIpv4, PROTOCOL_AT, SOURCE_AT } from '../../lab/world/network/frames.ts'
import { addressesOf } from '../../lab/world/spec.ts'
import { u32 } from '../../system/ip/bytes.ts'
import { formatIpv4 } from '../../system/ip/ip-text.ts'
import { PROTOCOL_IPIP } from '../../system/ip/protocols.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'

const VIP = '10.1.0.101'
const filterPorts = (c: Cluster, names = c.names) =>
  c.drop(
    ({ from }, frame) =>
      names.includes(from) &&
      isIpv4(frame) &&
      ![...addressesOf(c.site.world.spec), `10.1.0.${from.slice(1)}`].includes(formatIpv4(u32(frame, SOURCE_AT))),
  )
const blockTunnels = (c: Cluster) => c.drop((_, frame) => isIpv4(frame) && frame[PROTOCOL_AT] === PROTOCOL_IPIP)
const holders = (c: Cluster) => c.site.world.history.moves.flatMap(({ subject, to }) => (subject === VIP ? to : []))
const modes = async (c: Cluster, name: string) => (await c.events('path', [name])).map((text) => text.split(':')[0])

it.each(['bpf', 'tun'] as const)('the tunnel is used from the start, and raises no alarm (%s)', (datapath) =>
  inCluster({ nodes: 2, datapath, prepare: filterPorts }, async (c) => {
    c.node('h1').kill('server')
    await c.pass(10_000)
    expect([await c.request(), holders(c), await modes(c, 'h1')]).toEqual(['h2', ['h1'], ['ipip']])
    expect(await c.warnings(['h2'])).toBe('')
    expect(await c.conditions(['h2'])).toMatch(/source filter .* uses tunnels/u)
  }),
)

it('follows a filter on one port that comes and goes', () =>
  inCluster({ nodes: 2, config: { policy: { name: 'router' } } }, async (c) => {
    const remove = filterPorts(c, ['h1'])
    await c.pass(5_000)
    expect(await c.request()).toBe('h2')
    await c.pass(30_000)
    remove()
    await c.pass(15_000)
    expect([await c.request(), await c.conditions()]).toEqual(['h2', ''])
    expect((await modes(c, 'h1')).join()).toMatch(/^mac,mac → (closed,closed → )?ipip,ipip → mac$/u)
    expect(await modes(c, 'h2')).toEqual(['mac'])
  }))

it.each<[string, Setup]>([
  ['tunnels are blocked', { prepare: blockTunnels }],
  ['addressing is mac', { config: { addressing: 'mac' } }],
  ['addressing is nat', { config: { addressing: 'nat', publishedRanges: [`${VIP}/32`], datapath: { engine: 'tun' } } }],
])('the VIP moves to a node that can serve, and stays there, if %s', (_, setup) =>
  inCluster({ nodes: 2, ...setup }, async (c) => {
    filterPorts(c)
    await c.pass(10_000)
    expect([await c.request(), holders(c)]).toEqual(['h1', ['h1']])
    expect(await c.warnings(['h1'])).toMatch(/h2 .*a filter drops IPv4 packets with a client's source address/u)
    const startServer = c.node('h1').kill('server')
    await c.pass(4_000)
    expect(await c.request()).toBe('h2')
    const boot = c.powerOff('h1')
    await c.pass(5_000)
    boot()
    await c.pass(30_000)
    expect([await c.request(), holders(c)]).toEqual(['h2', ['h1', 'h2']])
    startServer()
    await c.pass(20_000)
    expect([await c.request(), holders(c)]).toEqual(['h1', ['h1', 'h2', 'h1']])
  }),
)

it.each([
  ['is reached by tunnel', undefined],
  ['gets all routes if tunnels are blocked', blockTunnels],
])('with anycast, the only backend node %s', (_, prepare) =>
  inCluster({ nodes: 2, mode: 'anycast', ...(prepare && { prepare }) }, async (c) => {
    filterPorts(c)
    c.node('h1').kill('server')
    await c.pass(15_000)
    const backends = await Promise.all([0, 1, 2, 3, 4, 5].map((client) => c.request(undefined, client)))
    expect(new Set(backends)).toEqual(new Set(['h2']))
  }),
)
