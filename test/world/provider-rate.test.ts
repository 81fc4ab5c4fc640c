/** `floatingIps.readsPerHour` with whole daemons. The address starts on h1. */
import { expect, it } from 'vitest'
import { type Cluster, inCluster } from './cluster.ts'

const VIP = '203.0.113.101'
const floatingIps = { provider: 'hook', hook: '/etc/dpr/floating-ip', addresses: [VIP], readsPerHour: 90 }
const SITE = { mode: 'floating-ip', nodes: 2, moves: { moveMs: 45_000 }, config: { floatingIps } } as const
const count = (c: Cluster, call: string) => c.site.api.calls.filter(({ request }) => request.call === call).length

it('an idle cluster uses half of the limit, and a failover does not wait', { tags: 'long' }, () =>
  inCluster(SITE, async (c) => {
    await c.pass(10_000)
    c.site.api.calls.length = 0
    await c.pass(480_000)
    expect(count(c, 'read')).toBeLessThanOrEqual(6)
    c.powerOff('h1')
    await c.within(3_000, () => count(c, 'assign') > 0)
    await c.pass(47_000)
    expect(await c.request()).toBe('h2')
    expect(await c.warnings()).not.toContain('readsPerHour')
  }),
)

it("retries stay within a node's share, also after a restart, and the move ends", { tags: 'long' }, () =>
  inCluster(SITE, async (c) => {
    const { api } = c.site
    await c.pass(10_000)
    api.rejectionOf = ({ request }) => (request.call === 'assign' ? 'locked' : undefined)
    c.powerOff('h1')
    api.calls.length = 0
    await c.pass(90_000)
    expect(await c.warnings()).toContain('has used its share')
    c.crash('h2')()
    await c.pass(40_000)
    expect(count(c, 'read')).toBeLessThanOrEqual(24)
    api.rejectionOf = () => undefined
    await c.pass(210_000)
    expect(await c.request()).toBe('h2')
  }),
)
