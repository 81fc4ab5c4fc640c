/** Records the capacities by which the connections of each service should be spread. */
import type { Site } from './site.ts'

const POLL_MS = 5_000

export async function watchSpread(site: Site): Promise<never> {
  const { history, scheduler, spec } = site.world
  // The other load sources keep connections local while the servers are idle, as the simulated ones are.
  const countsFlows = spec.policy === 'ring' || spec.load === 'flows'
  const services = spec.services.filter((name) => name === 'ftp' || (countsFlows && name !== 'db'))
  for (;;) {
    await site.pass(POLL_MS)
    const capacities = new Map(site.nodes.map(({ name, config }) => [name, Number(config['capacity'] ?? 1)]))
    history.spreads.push(...services.map((service) => ({ atMs: scheduler.now(), service, capacities })))
  }
}
