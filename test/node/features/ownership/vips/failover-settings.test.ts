/** How `nopreempt`, enforced services and a failing announce hook affect the VIP owner, in virtual time. */
import { describe, expect, it } from 'vitest'
import { servicesFrom } from '../../../state/services/fixtures.ts'
import { addressOf, FailoverNetwork } from './failover-network.ts'

const VIP = addressOf(0)

/** Three hosts, of which host 0 is the preferred owner of the only VIP. */
async function settled(seed = 1, prepare: (net: FailoverNetwork) => void = () => undefined): Promise<FailoverNetwork> {
  const net = await FailoverNetwork.create(seed, 3)
  prepare(net)
  for (const { index } of net.hosts) net.publish(index, index === 0 ? [VIP] : [])
  net.run(3_000)
  return net
}

const owner = (net: FailoverNetwork): string => net.vipOwners(VIP).join(' and ')

/** Runs the network, and returns the successive owners. Times without an owner are left out. */
function owners(net: FailoverNetwork, ms: number): string[] {
  const all: string[] = []
  net.run(ms, () => {
    if (owner(net) !== '' && owner(net) !== all.at(-1)) all.push(owner(net))
    return false
  })
  return all
}

describe('nopreempt', () => {
  /** Fails the VIP over, and brings its preferred owner back. */
  async function returned(hosts: readonly number[]): Promise<{ net: FailoverNetwork; heir: number }> {
    const net = await settled(1, ({ nopreempt }) => hosts.forEach((index) => nopreempt.add(index)))
    net.killDaemon(0)
    net.run(2_000)
    const heir = Number(owner(net))
    expect(heir).toBeGreaterThan(0)
    net.restart(0)
    net.run(6_000)
    return { net, heir }
  }

  it('on the preferred owner prevents failback, until the owner drains', async () => {
    const { net, heir } = await returned([0])
    expect(owners(net, 20_000)).toEqual([String(heir)])
    net.drain(heir, true)
    net.run(2_000)
    net.drain(heir, false)
    expect(owners(net, 5_000)).toEqual(['0'])
  })

  it('on other nodes has no effect', async () => {
    expect(owner((await returned([1, 2])).net)).toBe('0')
  })

  it("keeps the VIP on its owner while that node's daemon restarts, even without ARP replies", async () => {
    const { net, heir } = await returned([0, 1, 2])
    net.lie(heir, [], { restartLeaseMs: 10_000 })
    net.run(500)
    net.killDaemon(heir)
    expect(owners(net, 2_000)).toEqual([])
    net.restart(heir, [], [], [VIP])
    expect(owners(net, 15_000)).toEqual([String(heir)])
  })

  it('fails over if the restarting owner does not return', async () => {
    const { net, heir } = await returned([0, 1, 2])
    net.lie(heir, [], { restartLeaseMs: 2_000 })
    net.run(500)
    net.killDaemon(heir)
    expect(owners(net, 4_000)).toEqual(['0'])
  })
})

describe('a VIP with an enforced service', () => {
  const primary = (keys = 'name: db') =>
    servicesFrom(`{ ${keys}, protocol: tcp, port: 5432, mode: single-primary, check: { type: tcp } }`)
  const DB = primary()

  it.each([1, 2])('fails over to host %i, the only other enforcing node, even if no check passes', async (heir) => {
    const net = await settled(1, (one) => [0, heir].forEach((index) => one.enforce(index, DB, 'failing')))
    net.killDaemon(0)
    net.run(1_500)
    expect(owners(net, 10_000)).toEqual([String(heir)])
  })

  it.each([1, 2])('moves only to host %i in a drain', async (heir) => {
    const net = await settled(1, (one) => [0, heir].forEach((index) => one.enforce(index, DB)))
    net.drain(0, true)
    expect(owners(net, 10_000)).toEqual(['0', String(heir)])
  })

  it('goes to a preferred owner without eBPF only if no other node takes it', async () => {
    const net = await settled(1, (one) => {
      one.withoutBpf.add(0)
      for (const { index } of one.hosts) one.enforce(index, DB)
    })
    expect(owners(net, 10_000)).toEqual([expect.stringMatching(/^[12]$/u)])
    net.killDaemon(1)
    net.killDaemon(2)
    net.run(5_000)
    expect(owner(net)).toBe('0')
  })

  it('stays on a drained node if no other node enforces, and fails over as a last resort', async () => {
    const net = await settled(1, (one) => one.enforce(0, DB))
    net.drain(0, true)
    expect(owners(net, 15_000)).toEqual(['0'])
    net.killDaemon(0)
    expect(owners(net, 3_000)).toHaveLength(1)
  })

  it('leaves a preferred owner without the settings once the service is healthy, and returns after its reload', async () => {
    const net = await settled()
    net.enforce(1, DB, 'failing')
    expect(owners(net, 5_000)).toEqual(['0'])
    net.enforce(1, DB)
    net.run(2_000)
    expect(owners(net, 20_000)).toEqual(['1'])
    net.enforce(0, DB)
    expect(owners(net, 5_000)).toEqual(['1', '0'])
  })

  it('is taken back from a node without the settings that won a failover', async () => {
    const net = await settled(1, (one) => [0, 1].forEach((index) => one.enforce(index, DB, 'failing')))
    net.pause(1, 8_000)
    net.killDaemon(0)
    net.run(7_000)
    expect(owner(net)).toBe('2')
    net.run(8_000)
    expect(net.host(1).events.findLast(({ event }) => event.type === 'claimed')?.event.why).toContain(
      'does not enforce',
    )
    expect(owner(net)).toBe('1')
  })

  it('stays on an owner from which the settings are removed, if no enforcing node can serve', async () => {
    const net = await settled(1, (one) => [0, 1].forEach((index) => one.enforce(index, DB, 'failing')))
    net.enforce(0, [])
    net.lie(0, [], { roles: [] })
    expect(owners(net, 10_000)).toEqual(['0'])
  })

  it.each([
    ['the nodes enforce different services', primary('name: other'), DB],
    ['the service is at another VIP', [], primary('name: db, vips: [10.1.0.101]')],
  ])('does not move if %s', async (_name, ofOwner, ofPeer) => {
    const net = await settled()
    net.enforce(0, ofOwner)
    net.enforce(1, ofPeer)
    expect(owners(net, 10_000)).toEqual(['0'])
  })
})

describe('an announce hook that fails on every node', () => {
  async function broken(dead: readonly number[]): Promise<FailoverNetwork> {
    const net = await settled()
    net.isHooked = true
    for (const { index } of net.hosts) net.brokenHooks.add(index)
    for (const index of dead) net.killDaemon(index)
    net.run(15_000)
    return net
  }

  it('leaves the VIP on the last node, with a warning', async () => {
    const net = await broken([0, 1])
    expect(net.run(70_000, () => owner(net) !== '2')).toBe(false)
    expect(net.host(2).failover.warnings).toEqual([expect.stringContaining('use hooks.notifyMaster')])
  })

  it('leaves the VIP on one node, until a peer can retry its repaired hook', async () => {
    const net = await broken([0])
    const keeper = owner(net)
    expect(keeper).toMatch(/^[12]$/u)
    expect(net.run(30_000, () => owner(net) !== keeper)).toBe(false)
    const other = 3 - Number(keeper)
    net.brokenHooks.delete(other)
    net.run(40_000)
    expect(owner(net)).toBe(String(other))
    expect(net.host(other).failover.warnings).toEqual([])
  })
})
