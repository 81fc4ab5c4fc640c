/** How `nopreempt`, enforced services and hooks affect the VIP owner, with whole daemons. */
import { describe, expect, it } from 'vitest'
import { ANNOUNCE_HOOK, PORTS, PRIMARY_PATH } from '../../lab/world/spec.ts'
import { BRIEF_WAIT_MS } from '../../node/features/ownership/takeover-rule.ts'
import { firstInCi, longIf } from '../long.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'
import { failover, owners, routes, succession, vipOf } from './vip-observer.ts'

const on = (names: readonly string[], config: object) => Object.fromEntries(names.map((name) => [name, config]))

describe('nopreempt', () => {
  const afterReturn = (names: string[], script: (c: Cluster, next: string) => Promise<unknown>) =>
    inCluster({ datapath: 'tun', overrides: on(names, { nopreempt: true }) }, async (c) => {
      const boot = c.powerOff('h1')
      const next = await failover(c, 2_000)
      boot()
      await c.pass(8_000)
      await script(c, next)
    })

  it('on the preferred owner prevents failback, until the owner drains', () =>
    afterReturn(['h1'], async (c, next) => {
      expect(await succession(c, 20_000)).toEqual([next])
      await c.post(next, 'drain')
      await c.pass(2_000)
      await c.post(next, 'undrain')
      expect(await succession(c, 5_000)).toEqual(['h1'])
    }))

  it('on other nodes has no effect', () => afterReturn(['h2', 'h3'], async (c) => expect(await owners(c)).toBe('h1')))

  it.each([true, false])('keeps the VIP on a restarting owner only if it returns: %s', (returns) =>
    afterReturn(['h1', 'h2', 'h3'], async (c, next) => {
      const start = c.terminate(next)
      const seen = succession(c, 15_000)
      await c.pass(2_000)
      if (returns) start()
      expect(await seen).toEqual(returns ? [next] : [next, 'h1'])
    }),
  )
})

describe('a VIP with an enforced service', () => {
  const WEB = { name: 'web', protocol: 'tcp', port: PORTS.web }
  const DB = {
    name: 'db',
    protocol: 'tcp',
    port: PORTS.db,
    mode: 'single-primary',
    check: { type: 'http', path: PRIMARY_PATH },
  }
  const [PLAIN, ENFORCED] = [{ services: [WEB] }, { services: [WEB, DB] }]
  const enforcedOn = (names: string[], primary?: string, overrides = {}): Setup => ({
    services: ['web', 'db'],
    overrides: { ...on(['h1', 'h2', 'h3'], PLAIN), ...on(names, ENFORCED), ...overrides },
    prepare: (c) => c.site.nodes.map((node) => (node.isPrimary = node.name === primary)),
  })

  firstInCi().each(['h2', 'h3'])('fails over to %s, the only other enforcing node, even if no check passes', (next) =>
    inCluster(enforcedOn(['h1', next]), async (c) => {
      c.powerOff('h1')
      // The other node does not know that it is excluded. It may claim at the same time, but must lose at once.
      await c.within(3_000, async () => (await c.events('claimed')).length > 0)
      await c.pass(50)
      expect(await succession(c, 10_000)).toEqual([next])
    }),
  )

  firstInCi().each(['h2', 'h3'])('moves only to %s in a drain', (next) =>
    inCluster(enforcedOn(['h1', next], next), async (c) => {
      await c.post('h1', 'drain')
      expect(await succession(c, 10_000)).toEqual(['h1', next])
    }),
  )

  it('stays on a drained node if no other node enforces, and fails over as a last resort', () =>
    inCluster(enforcedOn(['h1'], 'h1'), async (c) => {
      await c.post('h1', 'drain', { force: true })
      expect(await succession(c, 15_000)).toEqual(['h1'])
      c.powerOff('h1')
      await failover(c, 5_000)
    }))

  it('leaves a preferred owner without the settings once the service is healthy, and returns after its reload', () =>
    inCluster(enforcedOn([]), async (c) => {
      await c.reload('h2', ENFORCED)
      expect(await succession(c, 5_000)).toEqual(['h1'])
      c.node('h2').isPrimary = true
      expect(await succession(c, 20_000)).toEqual(['h1', 'h2'])
      await c.reload('h1', ENFORCED)
      expect(await succession(c, 5_000)).toEqual(['h2', 'h1'])
    }))

  it('is taken back from a node without the settings that won a failover', () =>
    inCluster(enforcedOn(['h1', 'h2']), async (c) => {
      const resume = c.stall('h2')
      c.powerOff('h1')
      // h3 is a minority.
      expect(await succession(c, BRIEF_WAIT_MS)).toEqual([])
      expect(await succession(c, 3_000)).toEqual(['h3'])
      resume()
      expect(await succession(c, 8_000)).toEqual(['h3', 'h2'])
      expect(await c.events('claimed', ['h2'])).toEqual([expect.stringContaining('does not enforce')])
    }))

  it('stays on an owner from which the settings are removed, if no enforcing node can serve', () =>
    inCluster(enforcedOn(['h1', 'h2']), async (c) => {
      await c.reload('h1', PLAIN)
      expect(await succession(c, 10_000)).toEqual(['h1'])
    }))

  it.each([
    ['the nodes enforce different services', { h1: { services: [WEB, { ...DB, name: 'other' }] } }],
    ['the service is at another VIP', { h2: { services: [WEB, { ...DB, vips: [vipOf('h2')] }] } }],
  ])('does not move if %s', (_, overrides) =>
    inCluster({ ...enforcedOn(['h2'], 'h2', overrides), vips: 2 }, async (c) =>
      expect(await succession(c, 10_000)).toEqual(['h1']),
    ),
  )
})

const HOOKED = { hooks: true, moves: { moveMs: 50 } }

describe('on a network that answers ARP for dead hosts', () => {
  it('nothing fails over without the opt-in, and an event recommends it', () =>
    inCluster({ ...HOOKED, config: { hooks: { announce: ANNOUNCE_HOOK } } }, async (c) => {
      c.powerOff('h1')
      await c.pass(6_000)
      expect(routes(c)).toEqual(['h1'])
      expect(await c.events('claim-refused')).toContainEqual(expect.stringContaining('set hooks.failover: majority'))
    }))

  it('the majority moves the VIP once, and the preferred owner takes it back', () =>
    inCluster(HOOKED, async (c) => {
      const plug = c.unplug('h1')
      const next = await failover(c, 3_000)
      await c.pass(10_000)
      plug()
      await c.pass(8_000)
      expect(routes(c)).toEqual(['h1', next, 'h1'])
    }))

  describe.each([
    { nodes: 3, side: ['h1'], moved: ['h1'] },
    { nodes: 4, side: ['h1', 'h2'], moved: [] },
    { nodes: 9, side: ['h1', 'h2', 'h3'], moved: ['h1', 'h2', 'h3'] },
  ])('in a partition of $side from $nodes nodes', ({ nodes, side, moved }) => {
    it('only a majority acts', longIf(nodes > 4), () =>
      inCluster({ ...HOOKED, nodes, vips: nodes }, async (c) => {
        c.partition(side)
        await c.pass(20_000)
        expect(c.names.flatMap((name) => routes(c, vipOf(name)).slice(1).fill(name))).toEqual(moved)
        expect(await c.warnings(['h1'])).toContain('reaches no majority')
      }),
    )
  })

  it('nodes that restart alone are no majority, until the others are forgotten', () =>
    inCluster({ ...HOOKED, nodes: 5, vips: 2 }, async (c) => {
      for (const boot of c.names.map((name) => c.powerOff(name)).slice(1, 3)) boot()
      await c.pass(20_000)
      expect([routes(c), await owners(c, vipOf('h2'))]).toEqual([['h1'], 'h2'])
      for (const name of ['h4', 'h5']) await c.post('h2', 'peers/forget', { name })
      await failover(c, 3_000)
    }))

  it('two nodes fall back to ARP, and warn', () =>
    inCluster({ ...HOOKED, nodes: 2 }, async (c) => {
      expect(await c.conditions(['h2'])).toContain('only 2 of the required 3 nodes')
      c.site.cloud.assignAtOnce(vipOf('h1'), undefined)
      c.powerOff('h1')
      await failover(c, 4_000)
    }))
})

describe('an announce hook that fails', () => {
  const setup = { config: { hooks: { announce: ANNOUNCE_HOOK } } }
  const breakHooks = (c: Cluster, names: readonly string[]): void => {
    c.site.api.rejectionOf = ({ caller }) => (names.includes(caller) ? 'unavailable' : 'ok')
  }

  it('on the preferred owner prevents further failbacks until a reload', { tags: 'long' }, () =>
    inCluster(setup, async (c) => {
      breakHooks(c, ['h1'])
      const boot = c.powerOff('h1')
      await failover(c, 3_000)
      boot()
      await c.pass(25_000)
      expect(await succession(c, 600_000)).toEqual([expect.toBeOneOf(['h2', 'h3'])])
      expect(await c.events('claimed', ['h1'])).toHaveLength(1)
      breakHooks(c, [])
      await c.reload('h1', {})
      await c.within(10_000, async () => (await owners(c)) === 'h1')
    }),
  )

  it('after a restart leaves the VIP where its clients arrive', { tags: 'long' }, () =>
    inCluster(HOOKED, (c) =>
      c.withTraffic(async () => {
        breakHooks(c, c.names)
        const start = c.terminate('h1')
        await c.pass(1_000)
        start()
        await c.pass(20_000)
        expect(await c.events('claimed', ['h2', 'h3'])).toEqual([])
        expect(await owners(c)).toBe('h1')
        breakHooks(c, [])
        await c.pass(12_000)
        expect(await c.warnings()).not.toContain('hook')
      }),
    ),
  )

  it('on the last node leaves the VIP there, with a warning', () =>
    inCluster({ ...setup, nodes: 2 }, async (c) => {
      breakHooks(c, c.names)
      c.powerOff('h1')
      await c.pass(15_000)
      expect(await c.watch(70_000, () => owners(c))).toEqual(['h2'])
      expect(await c.warnings()).toContain('use hooks.notifyMaster')
    }))

  it('on every node leaves the VIP on one, until a peer can retry its repaired hook', () =>
    inCluster(setup, async (c) => {
      breakHooks(c, c.names)
      c.powerOff('h1')
      await c.pass(17_000)
      const keeper = await failover(c, 0)
      expect(await c.watch(30_000, () => owners(c))).toEqual([keeper])
      breakHooks(c, [keeper])
      const other = keeper === 'h2' ? 'h3' : 'h2'
      expect(await succession(c, 40_000)).toEqual([keeper, other])
      expect(await c.warnings([other])).not.toContain('hook')
    }))
})
