/** Resolves the seeds that are host names. */
import { lookup } from 'node:dns/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { endpointText } from '../../../gossip/endpoint.ts'
import { seed as seedSchema, splitNamedEndpoint, withPort } from '../../base/config/values.ts'

/** Startup continues after this time, because a slow resolver must not delay a restart. */
const LOOKUP_MS = 2_000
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
export async function resolveSeeds(seeds: readonly string[], resolve = addressesOf): Promise<ResolvedSeeds> {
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

async function addressesOf(name: string): Promise<string[]> {
  const found = lookup(name, { all: true, order: 'ipv4first' }).catch(() => [])
  return (await Promise.race([found, sleep(LOOKUP_MS, [], { ref: false })])).map(({ address }) => address)
}
