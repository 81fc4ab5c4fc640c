/** A service whose check interval is stretched by many other checks, with whole daemons. */
import { expect, it } from 'vitest'
import { renderStatus } from '../../cli/commands/status.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'
import { respond } from './web-responses.ts'

/** A range needs no listener. */
const OTHERS = Array.from({ length: 20 }, (_, i) => ({
  protocol: 'tcp',
  ports: [`${9_000 + 2 * i}-${9_001 + 2 * i}`],
  check: { type: 'https', port: 80, intervalMs: 100 },
}))
const SITE: Setup = {
  nodes: 2,
  config: { services: [{ name: 'web', protocol: 'tcp', port: 80, check: { type: 'https' } }, ...OTHERS] },
  prepare: (c) => respond(c, 200, ...c.names),
}

const healthOf = async (c: Cluster) => (await c.status('h1')).services[0]!.health

it('the status has the interval, and a stopped server is noticed as soon as without stretching', () =>
  inCluster(SITE, async (c) => {
    const status = await c.status('h1')
    expect(status.checks[0]!.stretchedIntervalMs).toBeGreaterThan(8_000)
    expect(renderStatus(status, (_, text) => text)).toMatch(/check intervals +stretched to .+ to [\d.]+ s for/u)
    for (let times = 0; times < 3; times++) {
      const start = c.node('h1').kill('server')
      await c.within(3_000, async () => (await healthOf(c)) === 'refused')
      start()
      await c.within(3_000, async () => (await healthOf(c)) === 'healthy')
    }
  }))
