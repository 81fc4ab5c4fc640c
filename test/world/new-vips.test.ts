/** Adding a VIP while one host takes seconds to set it up. */
import { expect, it, onTestFinished, vi } from 'vitest'
import { SimulatedSetup } from '../../lab/world/datapath/host-setup.ts'
import { inCluster, type Cluster } from './cluster.ts'

const [OLD, NEW] = ['10.1.0.101', '10.1.0.102']
const web = (settings: object) => ({ services: [{ name: 'web', protocol: 'tcp', port: 80, ...settings }] })

/** Adds a VIP on h1, which h2 sets up only after 6 s. */
async function addSlowly(cluster: Cluster, published: string[]): Promise<void> {
  const update = vi.spyOn(SimulatedSetup.prototype, 'update')
  onTestFinished(() => update.mockRestore())
  update.mockImplementation(async function (this: SimulatedSetup, plan) {
    if (plan.interfaces[0]!.address === '10.1.0.2') await new Promise((resolve) => setTimeout(resolve, 6_000))
    return this.prepare(plan)
  })
  await cluster.reload('h1', { published })
}

it('the first VIP raises no path alarm, and its clients wait for the only backend node', { tags: 'long' }, () =>
  inCluster({ nodes: 2, vips: 0, config: web({ nodes: ['h2'] }) }, async (cluster) => {
    await addSlowly(cluster, [NEW])
    await cluster.pass(5_000)
    expect.soft(await cluster.warnings()).not.toContain('packets do not reach')
    expect(await cluster.request(NEW)).toBe('h2')
  }),
)

it.each([
  ['only', { nodes: ['h2'] }],
  ['active', { nodes: ['h2', 'h1'], mode: 'active-passive', check: { type: 'http' } }],
])('the %s backend node keeps the old VIP, and the new VIP waits for that node', { tags: 'long' }, (_, settings) =>
  inCluster({ nodes: 2, config: web(settings) }, async (cluster) => {
    await addSlowly(cluster, [OLD, NEW])
    expect(await cluster.watch(5_000, () => cluster.request(OLD))).toEqual(['h2'])
    expect(await cluster.request(NEW)).toBe('h2')
  }),
)

it.each([
  ['serves if the active node accepts no VIP of the service', [NEW], 'h1'],
  ['does not become a second active node', [OLD, NEW], 'h2'],
])('a standby %s', { tags: 'long' }, (_, vips, backend) => {
  const config = web({ nodes: ['h2', 'h1'], mode: 'active-passive', vips, check: { type: 'http' } })
  return inCluster({ nodes: 2, config }, async (cluster) => {
    await addSlowly(cluster, [OLD, NEW])
    await cluster.pass(5_000)
    expect(await cluster.request(NEW)).toBe(backend)
  })
})
