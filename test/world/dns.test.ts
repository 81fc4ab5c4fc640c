/** DNS failover of node IPs with whole daemons. `1 3` stands for a record with the addresses of h1 and h3. */
import { describe, expect, it } from 'vitest'
import { TCP_SYN } from '../../datapath/packet/ip-view.ts'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { NAMES_HOOK } from '../../lab/world/host/providers.ts'
import { hasPort, segmentOf } from '../../lab/world/network/frames.ts'
import { firstInCi, longIf } from '../long.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'

const LONG = { tags: 'long' }

const listed = (c: Cluster) =>
  c.site.api.record
    .map((address) => address.split('.')[3]!)
    .toSorted()
    .join(' ')
const contents = (c: Cluster, ms: number) => c.watch(ms, () => listed(c))
const writes = (c: Cluster) =>
  c.site.api.calls.flatMap(({ request }) => (request.call === 'write-record' ? request.addresses.join() : []))
const updaterOf = async (c: Cluster, viewer = 'h1') => (await c.status(viewer)).dns![0]!.updater!
const allBut = (c: Cluster, ...names: string[]) =>
  c.names.flatMap((name) => (names.includes(name) ? [] : name[1])).join(' ')
const isGossip = (frame: Uint8Array) => hasPort(frame, GOSSIP_PORT)
const isDial = (frame: Uint8Array) => isGossip(frame) && segmentOf(frame).flags === TCP_SYN
/** Witnesses cannot connect to the node, while gossip continues. */
const filter = (c: Cluster, name: string) => c.drop(({ to }, frame) => to === name && isDial(frame))
const blockApi = (c: Cluster, ...names: string[]) => c.drop(({ from, to }) => to === 'api' && names.includes(from))

/** A node loses its address or route. Gossip continues, as over another address family. */
function goOffline(c: Cluster, name: string, reach: 'missing' | 'unrouted', isCutOff = true): () => void {
  const { stack } = c.node(name)
  const heal = c.partition(isCutOff ? [name] : [], isDial)
  stack.reach = reach
  return () => {
    stack.reach = 'routed'
    heal()
  }
}

const using = (kind: 'api' | 'hook') => (setup: Setup, script: (c: Cluster) => Promise<unknown>) => {
  // The clients are on the nodes' private network.
  const config = {
    ...(setup.overrides === undefined && { privateAddress: 'publish' }),
    ...(kind === 'hook' && { hooks: { names: NAMES_HOOK } }),
    ...setup.config,
  }
  return inCluster({ mode: 'node-ip', dns: kind === 'api', ...setup, config }, async (c) => {
    await c.pass(12_000)
    await script(c)
  })
}

describe.each(['api', 'hook'] as const)('with a provider of kind %s', (kind) => {
  const started = using(kind)
  const repeat = longIf(kind === 'hook')

  firstInCi().each([
    [3, true],
    [2, false],
    [3, false],
  ])('of %i nodes, a dead one leaves the record, and returns; it was the updater: %s', (nodes, isUpdater) =>
    started({ nodes }, async (c) => {
      const updater = await updaterOf(c)
      const dead = c.names.find((name) => (name === updater) === isUpdater)!
      const boot = c.powerOff(dead)
      expect(await contents(c, nodes === 2 ? 6_000 : 5_000)).toEqual([allBut(c), allBut(c, dead)])
      await c.pass(1_000)
      const shown = { updater: expect.toBeOneOf(c.running), works: true, addresses: c.site.api.record }
      for (const name of c.running) expect((await c.status(name)).dns).toMatchObject([shown])
      boot()
      expect(await contents(c, 10_000)).toEqual([allBut(c, dead), allBut(c)])
    }),
  )

  firstInCi(2).each([
    ['its address', 2, 'h1', 'missing', true],
    ['its default route', 2, 'h2', 'unrouted', true],
    ['its address', 2, 'h2', 'missing', true],
    ['its default route, but not its peers', 3, 'h3', 'unrouted', false],
  ] as const)(
    'a node that loses %s leaves the record, and returns (%i nodes, %s)',
    repeat,
    (_, nodes, name, reach, isCutOff) =>
      started({ nodes }, async (c) => {
        const restore = goOffline(c, name, reach, isCutOff)
        expect(await contents(c, 5_000)).toEqual([allBut(c), allBut(c, name)])
        expect(await contents(c, 60_000)).toEqual([allBut(c, name)])
        for (const viewer of [name, await updaterOf(c)])
          expect(await c.warnings([viewer])).toContain(
            `removed from DNS, because the node has lost this address or its default route: 10.1.0.${name[1]} (${name})`,
          )
        restore()
        expect(await contents(c, 10_000)).toEqual([allBut(c, name), allBut(c)])
        expect(await c.warnings()).not.toContain('DNS')
      }),
  )

  it('nodes that never had a default route are published', repeat, () =>
    started({ prepare: (c) => c.names.map((name) => goOffline(c, name, 'unrouted', false)) }, async (c) =>
      expect(listed(c)).toBe('1 2 3'),
    ),
  )

  firstInCi().each([
    ['h1', 'h2'],
    ['h2', 'h1'],
  ])('the last offline address stays, until %s is online again', repeat, (early, late) =>
    started({ nodes: 2 }, async (c) => {
      const restore = goOffline(c, early, 'missing')
      await c.pass(60_000)
      goOffline(c, late, 'missing')
      expect(await contents(c, 60_000)).toEqual([late[1]])
      expect(await c.warnings([late])).toContain('not removed from DNS, although the node has lost')
      restore()
      await c.within(5_000, () => listed(c) === early[1])
    }),
  )

  firstInCi().each([2, 3])('of %i nodes, one that its witnesses no longer reach leaves the record', repeat, (nodes) =>
    started({ nodes }, async (c) => {
      filter(c, 'h2')
      expect(await contents(c, 45_000)).toEqual([allBut(c), allBut(c, 'h2')])
      await c.within(4_000, async () => /^removed from DNS.*10\.1\.0\.2 \(h2\)/mu.test(await c.warnings()))
    }),
  )

  it('two nodes that report each other as failed both stay in the record', repeat, () =>
    started({ nodes: 2 }, async (c) => {
      filter(c, 'h2')
      await c.pass(60_000)
      filter(c, 'h1')
      expect(await contents(c, 120_000)).toEqual(['1', '1 2'])
    }),
  )

  it('the last survivor adds its address although its dead witness could not reach it', repeat, () =>
    started({ nodes: 2 }, async (c) => {
      filter(c, 'h1')
      await c.within(45_000, () => listed(c) === '2')
      c.powerOff('h2')
      await c.within(15_000, () => listed(c).includes('1'))
    }),
  )

  it('an isolated node removes nothing for 30 s, although it reaches the provider', () =>
    started({}, async (c) => {
      blockApi(c, 'h2', 'h3')
      c.partition(['h1'])
      expect(await contents(c, 30_000)).toEqual(['1 2 3'])
      await c.within(15_000, () => listed(c) === '1')
    }))

  it('a minority removes no node whose service port answers', repeat, () =>
    started({}, async (c) => {
      c.partition(['h3'], isGossip)
      expect(new Set(await contents(c, 120_000))).toEqual(new Set(['1 2 3', '1 2']))
      c.powerOff('h3')
      await c.pass(25_000)
      expect(listed(c)).toBe('1 2')
    }),
  )

  it('a minority stops removing addresses that the majority restores', LONG, () =>
    started({}, async (c) => {
      c.partition(['h3'])
      await c.pass(90_000)
      expect(writes(c)).toContain('10.1.0.3')
      expect((await contents(c, 900_000)).filter((record) => !record.startsWith('1 2'))).toEqual([])
    }),
  )

  it('a node that has never met a peer removes no address, and warns', () =>
    started({ nodes: 1, prepare: (c) => (c.site.api.record = ['10.1.0.7', '10.1.0.8']) }, async (c) => {
      expect(await contents(c, 120_000)).toEqual(['7 8'])
      expect(await c.conditions()).toContain('until this node has met a peer')
    }))

  it('a delayed request of an isolated node does not last', () =>
    started({}, async (c) => {
      c.site.api.delayMsOf = ({ caller, request }) => (caller === 'h3' && request.call !== 'read' ? 20_000 : 0)
      const heal = c.partition(['h3'])
      await c.pass(40_000)
      heal()
      c.site.api.delayMsOf = () => 0
      await c.pass(35_000)
      expect(listed(c)).toBe('1 2 3')
    }))

  it('a slow write with an outdated list does not delay the next one', () =>
    started({}, async (c) => {
      const updater = await updaterOf(c)
      const before = writes(c).length
      c.site.api.delayMsOf = ({ request }) => (request.call !== 'read' && writes(c).length === before + 1 ? 25_000 : 0)
      for (const name of c.names.filter((one) => one !== updater)) {
        await c.post(name, 'drain')
        await c.pass(2_000)
      }
      expect([writes(c).length - before, listed(c)]).toEqual([2, updater[1]])
    }))

  it('a manual change is reverted', repeat, () =>
    started({ nodes: 2 }, async (c) => {
      await c.pass(120_000)
      c.site.api.record = ['10.1.0.1', '10.1.0.9']
      await c.pass(35_000)
      expect(listed(c)).toBe('1 2')
      expect((await c.warnings()).includes('changed outside DPR')).toBe(kind === 'api')
    }),
  )

  it('a flapping node is added with a growing delay', repeat, () =>
    started({}, async (c) => {
      const seen = contents(c, 80_000)
      for (let flap = 0; flap < 20; flap++) {
        await c.post('h3', flap % 2 === 0 ? 'drain' : 'undrain')
        await c.pass(4_000)
      }
      expect(await seen).toEqual(['1 2 3', '1 2', '1 2 3', '1 2'])
      await c.within(30_000, () => listed(c) === '1 2 3')
    }),
  )

  it('an address that stayed while its daemon was unreachable also stays while the daemon starts', repeat, () =>
    started({ nodes: 2 }, async (c) => {
      const undos = [c.partition(['h2'], isGossip), c.crash('h2')]
      await c.pass(20_000)
      for (const undo of undos) undo()
      expect(await contents(c, 10_000)).toEqual(['1 2'])
    }),
  )

  it('the record never becomes empty', () =>
    started({}, async (c) => {
      for (const name of c.names) await c.post(name, 'drain', { force: true })
      expect(await contents(c, 40_000)).not.toContain('')
    }))

  it.each([
    ['is published on a LAN', 'auto', '1 2', 'knows only a private address'],
    ['is withheld if a node may have a public IP', 'withhold', '', 'withheld from DNS'],
  ])('a private address %s', repeat, (_, privateAddress, record, warning) => {
    const overrides = { h1: { privateAddress: 'auto' }, h2: { privateAddress } }
    return started({ nodes: 2, overrides, prepare: (c) => (c.site.api.record = []) }, async (c) => {
      expect(listed(c)).toBe(record)
      expect(await c.warnings(['h2'])).toMatch(new RegExp(`${warning}.*set reachedAt`, 'u'))
    })
  })

  it('a provider that keeps failing causes a warning and few requests, and is used again', LONG, () =>
    started({}, async (c) => {
      const { api } = c.site
      api.faults.add({ kind: 'down' })
      c.powerOff('h3')
      await c.pass(60_000)
      api.calls.length = 0
      await c.pass(360_000)
      expect(await c.warnings()).toContain('DNS update failed')
      expect(api.calls.length).toBeLessThan(80)
      api.faults.clear()
      await c.pass(35_000)
      expect(listed(c)).toBe('1 2')
      expect(await c.warnings([await updaterOf(c)])).not.toContain('DNS')
      // The other nodes retry only every five minutes.
      await c.pass(300_000)
      expect(await c.warnings()).not.toContain('DNS')
    }),
  )

  it('another node takes over if the updater cannot reach the provider', repeat, () =>
    started({}, async (c) => {
      const updater = await updaterOf(c)
      const [drained, other] = c.names.filter((name) => name !== updater).toReversed()
      blockApi(c, updater)
      await c.post(drained!, 'drain')
      // Two requests must time out.
      await c.pass(25_000)
      expect([listed(c), await updaterOf(c)]).toEqual([allBut(c, drained!), other])
    }),
  )
})

describe('with a provider that can be read', () => {
  const started = using('api')
  const config = { privateAddress: 'auto' }

  firstInCi().each(['h1', 'h2', 'h3'])('the address of %s is not added if no witness can verify it', (name) =>
    started({ prepare: (c) => [filter(c, name), (c.site.api.record = [])] }, async (c) => {
      expect(await contents(c, 40_000)).toEqual([allBut(c, name)])
      expect(await c.warnings([name])).toMatch(new RegExp(`^not added to DNS.*\\(${name}\\)`, 'mu'))
    }),
  )

  it('an address that the witnesses could never probe stays in the record', () =>
    started({ prepare: (c) => filter(c, 'h1') }, async (c) => expect(await contents(c, 120_000)).toEqual(['1 2 3'])))

  it('a public address that is added by hand does not displace the private addresses of a LAN', () =>
    started({ nodes: 2, config }, async (c) => {
      c.site.api.record = [...c.site.api.record, '198.51.100.9']
      expect(await contents(c, 60_000)).toEqual(['1 2 9', '1 2'])
    }))

  it('a private address is withheld from a record that holds public addresses', () =>
    started({ nodes: 2, config, prepare: (c) => (c.site.api.record = ['203.0.113.7']) }, async (c) =>
      expect(listed(c)).toBe('7'),
    ))

  it('no request is sent while the provider demands a pause', () =>
    started({ nodes: 2 }, async (c) => {
      const { api } = c.site
      api.rejectionOf = () => 'rate-limited'
      api.calls.length = 0
      await c.post('h2', 'drain')
      await c.pass(58_000)
      expect([api.calls.length, await c.warnings()]).toEqual([1, expect.stringContaining('rate limiting')])
      api.rejectionOf = () => undefined
      await c.within(20_000, () => listed(c) === '1')
    }))
})
