/** Real daemons with as many checked services as the limit allows. `dpr bench checks` measures their speed. */
import { expect, it, onTestFinished } from 'vitest'
import { SERVICE_PORT } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { SERVICES_MAX } from '../../node/base/config/service-keys.ts'
import { BUDGET_MS, COST_MS } from '../../node/features/health/checks/check-budget.ts'
import { eventually } from '../patience.ts'
import { sh, untilStatus } from './hosts.ts'

const PORTS = Array.from({ length: SERVICES_MAX }, (_, i) => (i === 0 ? SERVICE_PORT : 10_000 + i))
const SERVER = `exec ${process.execPath} -e 'for (const port of [${PORTS.join()}]) net.createServer((s) => s.destroy()).listen(port)'`

it('1,024 services share the budget, and a peer learns of each failure and recovery', { tags: 'long' }, async () => {
  const name = `many${process.pid}`
  onTestFinished(() => labDown(name))
  const keys = { services: PORTS.map((port) => ({ protocol: 'tcp', port, check: { type: 'tcp' } })) }
  const layout = { segments: 1, hostsPerSegment: 2, gossipPreset: 'wan' } as const
  const lab = await labUp({ name, ...layout, server: SERVER, overrides: { h1: keys, h2: keys } })
  const untilUnhealthy = (ports: readonly number[]) => {
    const unhealthy = async (): Promise<string[]> =>
      (await lab.peers('h2'))
        .find((peer) => peer.name === 'h1')!
        .services.flatMap(({ service, health }) => (health === 'healthy' ? [] : service))
    const expected = ports.map((port) => `tcp/${port}`).join()
    return eventually('unhealthy services of h1', unhealthy, (found) => found.join() === expected, { everyMs: 500 })
  }

  const { checks } = await untilStatus(
    lab,
    'h1',
    (status) => status.checks.length === 2 * SERVICES_MAX && status.checks.every(({ tested }) => tested),
  )
  const perSecond = checks.reduce((sum, { stretchedIntervalMs = 1_000 }) => sum + 1_000 / stretchedIntervalMs, 0)
  expect(perSecond * COST_MS.halfOpen).toBeLessThanOrEqual(BUDGET_MS)
  expect(await sh(lab, 'h1', 'dpr status')).toMatch(/check intervals +stretched to [\d.]+ s for 2048 of 2048 checks/u)

  // The socket stays, so only the regular run of the check can find this fault.
  const rule = `type filter hook input priority 0; tcp dport ${PORTS[700]} drop;`
  await sh(lab, 'h1', `nft 'table inet fault { chain input { ${rule} }; }'`)
  await untilUnhealthy([PORTS[700]!])
  await sh(lab, 'h1', 'nft delete table inet fault')
  await lab.killServer('h1')
  await untilUnhealthy(PORTS)
  await lab.startServer('h1')
  await untilUnhealthy([])
})
