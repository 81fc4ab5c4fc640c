/** Resolves the seeds that are host names. */
import { endpointText } from '../../../gossip/endpoint.ts'
import { seed as seedSchema, splitNamedEndpoint, withPort } from '../../base/config/values.ts'
import type { HostGossip } from '../../host/host.ts'

/** Maximum addresses per name. The name may be the one that lists all nodes. */
const ADDRESSES_MAX = 8

export interface ResolvedSeeds {
  /** All seeds in `endpointText` format. */
  endpoints: string[]
  /** Names without a usable address. */
  unresolved: string[]
}

export function isNamedSeed(seed: string): boolean {
  return splitNamedEndpoint(seed) !== undefined
}

/** Never rejects. */
export async function resolveSeeds(seeds: readonly string[], resolve: HostGossip['lookup']): Promise<ResolvedSeeds> {
  const unresolved: string[] = []
  const resolving = seeds.map(async (seed) => {
    const { name, port } = splitNamedEndpoint(seed) ?? {}
    if (name === undefined || port === undefined) return [seed]
    // Many hosts map their own name to a loopback address, which is no valid seed.
    const endpoints = (await resolve(name))
      .map((address) => endpointText({ address, port }))
      .filter((endpoint) => seedSchema.safeParse(endpoint).success)
    if (endpoints.length === 0) unresolved.push(name)
    return endpoints.slice(0, ADDRESSES_MAX).map((endpoint) => withPort(endpoint, port))
  })
  return { endpoints: [...new Set((await Promise.all(resolving)).flat())], unresolved }
}
