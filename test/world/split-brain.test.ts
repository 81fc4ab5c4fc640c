/** A floating VIP in a partition whose sides both reach the router. The VIP starts on h1. */
import { describe, expect, it } from 'vitest'
import { parseArp } from '../../datapath/packet/arp.ts'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { hasPort } from '../../lab/world/network/frames.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { longIf } from '../long.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'
import { VIP } from './vip-observer.ts'
import { after } from './web-responses.ts'

const holders = (c: Cluster) => c.site.world.history.moves.map(({ to }) => to).join(' ')

async function owners(c: Cluster): Promise<string[]> {
  const all = await Promise.all(c.running.map((name) => c.status(name)))
  return c.running.filter((_, i) => all[i]!.announces.length > 0)
}

/** Cuts a node from its peers, except for the clients' path through the router. */
function cut(c: Cluster, node: string): () => void {
  const isNode = (name: string) => c.names.includes(name)
  return c.drop(
    ({ from, to, isClientPath }) => isNode(from) && isNode(to) && (from === node) !== (to === node) && !isClientPath,
  )
}

/** Returns the nodes that announce the VIP to a neighbor on the link within a time, once per frame. */
async function announcers(c: Cluster, ms: number): Promise<string[]> {
  const senders: string[] = []
  c.site.world.topology.nics.get('h1')![0]!.switch.plug({
    owner: 'neighbor',
    mac: Uint8Array.of(2, 0, 0, 0, 1, 0),
    receive: (frame, from) => void (parseArp(frame)?.sender === parseIpv4(VIP) && senders.push(from)),
  })
  await c.pass(ms)
  return senders
}

/** Stops h1 as `dpr node stop` does. @returns a function that starts it again */
async function stop(c: Cluster): Promise<() => void> {
  const start = c.node('h1').hold('daemon')
  await c.post('h1', 'stop', { drainMs: 100 })
  await c.pass(5_000)
  return start
}

describe('with a view through the gateway', () => {
  const rows: [string, Setup, string][] = [
    ['of the owner from a majority', {}, 'h1'],
    ['of a standby', {}, 'h2'],
    ['between two nodes with the TUN datapath', { nodes: 2, datapath: 'tun' }, 'h1'],
    ['with only a UDP service', { nodes: 2, services: ['voice'] }, 'h1'],
    ['with hooks', { hooks: true }, 'h1'],
  ]
  for (const [index, [title, setup, node]] of rows.entries())
    it(`a partition ${title} moves nothing`, longIf(index > 0), () =>
      inCluster(setup, async (c) => {
        const before = holders(c)
        const heal = cut(c, node)
        await c.pass(20_000)
        expect(await owners(c)).toEqual(['h1'])
        heal()
        await c.pass(5_000)
        expect([holders(c), await owners(c)]).toEqual([before, ['h1']])
      }),
    )

  it.each(['powerOff', 'crash', 'stall'] as const)('the other side takes the VIP after %s of the owner', (fault) =>
    inCluster({ nodes: 2 }, async (c) => {
      cut(c, 'h1')
      await c.pass(8_000)
      c[fault]('h1')
      await c.within(4_000, () => holders(c) === 'h1 h2')
    }),
  )

  it.each(['bpf', 'tun'] as const)(
    'the new owner keeps announcing after a power loss (%s)',
    { tags: 'long' },
    (datapath) =>
      inCluster({ nodes: 2, datapath }, async (c) => {
        c.powerOff('h1')
        await c.pass(15_000)
        for (let i = 0; i < 3; i++) expect(await announcers(c, 6_000)).toContain('h2')
      }),
  )

  it('an owner whose own server is down keeps the VIP while it redirects', () =>
    inCluster({}, async (c) => {
      c.node('h1').kill('server')
      cut(c, 'h3')
      await c.pass(20_000)
      expect(holders(c)).toBe('h1')
    }))

  it('the VIP follows the primary, and the old owner stops answering ARP', () =>
    inCluster({ nodes: 2, services: ['web', 'db'] }, async (c) => {
      cut(c, 'h1')
      c.node('h1').kill('server')()
      await c.pass(15_000)
      for (const primary of ['h2', 'h1']) {
        for (const name of c.names) c.node(name).isPrimary = name === primary
        await c.pass(15_000)
        expect(await owners(c)).toEqual([primary])
      }
      expect(holders(c)).toBe('h1 h2 h1')
    }))

  it.each([
    ['takes the VIP within 3 s in a majority', 'h1', 3_000, /^h1 h[23]$/u],
    ['leaves the VIP alone in a minority', 'h2', 20_000, /^h1$/u],
  ])("the primary's side %s", (_, node, ms, moves) =>
    inCluster({ services: ['web', 'db'] }, async (c) => {
      for (const name of c.names) c.node(name).isPrimary = name === 'h2'
      await c.pass(5_000)
      cut(c, node)
      await c.pass(ms)
      expect(holders(c)).toMatch(moves)
    }),
  )

  const absences: [string, (c: Cluster) => (() => void) | Promise<() => void>][] = [
    ['a stall', (c) => c.stall('h1')],
    ['an isolation', (c) => c.isolate('h1')],
    ['a power loss', (c) => c.powerOff('h1')],
    ['a stop', stop],
  ]
  for (const [index, [title, leave]] of absences.entries())
    it(`an owner that returns from ${title} leaves the VIP alone until the new owner dies`, longIf(index > 0), () =>
      inCluster({ nodes: 2 }, async (c) => {
        const end = await leave(c)
        await c.pass(8_000)
        cut(c, 'h1')
        end()
        await c.pass(15_000)
        expect([holders(c), await owners(c)]).toEqual(['h1 h2', ['h2']])
        c.powerOff('h2')
        await c.within(3_000, () => holders(c) === 'h1 h2 h1')
      }),
    )
})

describe('without a view', () => {
  it.each([
    ['between two nodes', 2, 'h1', 'h1 h2'],
    ['of a standby', 3, 'h3', 'h1 h3'],
  ])('a partition %s moves the VIP once, and its end does not', (_, nodes, node, moves) =>
    inCluster({ nodes, config: { nopreempt: true } }, async (c) => {
      const heal = c.partition([node])
      await c.pass(70_000)
      heal()
      await c.pass(10_000)
      expect([holders(c), await owners(c)]).toEqual([moves, [moves.slice(-2)]])
    }),
  )

  it('the owner that has the clients wins against a newer claim', () =>
    inCluster({ nodes: 2, config: { nopreempt: true } }, async (c) => {
      const heal = c.partition(['h1'])
      await c.pass(10_000)
      const resume = c.stall('h1')
      await c.pass(3_000)
      resume()
      await c.pass(10_000)
      heal()
      await c.pass(10_000)
      expect([holders(c), await owners(c)]).toEqual(['h1 h2 h1', ['h1']])
    }))
})

describe('the last survivor, whose check fails,', () => {
  const site = (keys: object = {}): Setup => ({
    nodes: 2,
    config: { services: [{ name: 'web', protocol: 'tcp', port: 80, ...keys }] },
  })

  /** The partition lets h2 reach its verdict first. It would otherwise claim the VIP while h1 is only suspect. */
  async function loseOwner(c: Cluster): Promise<void> {
    expect(await after(c, 503, 'h2')).toBe('h2')
    cut(c, 'h1')
    await c.pass(12_000)
    expect(holders(c)).toBe('h1')
    c.powerOff('h1')
    await c.pass(12_000)
  }

  it('takes the VIP, and resumes it after a stall', () =>
    inCluster(site(), async (c) => {
      await loseOwner(c)
      expect([await owners(c), await c.request()]).toEqual([['h2'], 'h2'])
      const resume = c.stall('h2')
      await c.pass(5_000)
      resume()
      await c.pass(12_000)
      expect(await owners(c)).toEqual(['h2'])
    }))

  it('takes nothing for a service that fails closed', () =>
    inCluster(site({ failClosed: true, check: { type: 'http' } }), async (c) => {
      await loseOwner(c)
      expect(await owners(c)).toEqual([])
    }))
})

it('a drain whose candidate loses its gossip has one owner at a time', () =>
  inCluster({ nodes: 2 }, async (c) => {
    void c.post('h1', 'drain')
    await c.pass(30)
    const heal = c.partition(['h2'], (frame) => hasPort(frame, GOSSIP_PORT))
    const seen = await c.watch(8_000, async () => (await owners(c)).join())
    expect(seen).not.toContain('h1,h2')
    heal()
    await c.within(8_000, async () => (await owners(c)).join() === 'h2')
  }))

it('a router that has missed a failover learns of it as soon as it answers again', () =>
  inCluster({}, async (c) => {
    const reconnect = c.drop(({ to }) => to === 'router')
    c.powerOff('h1')
    await c.pass(15_000)
    reconnect()
    await c.within(5_100, () => /^h1 h[23]$/u.test(holders(c)))
  }))
