/** The parts of `dpr join` that need gossip's formats: the token exchange, the key file, a probe of the seeds, the node id. */
import { existsSync } from 'node:fs'
import { basename, dirname } from 'node:path'
import { readEndpoint } from '../../../gossip/endpoint.ts'
import { presentToken, type JoinOutcome } from '../../../gossip/links/join-exchange.ts'
import { clusterKeyText, parseClusterKey } from '../../../gossip/links/cluster-key.ts'
import { probeSeeds, type SeedOutcome } from '../../../gossip/links/seeds.ts'
import { generateIdentity, parseIdentity } from '../../../gossip/members/identity.ts'
import { removeHalfWritten } from '../../../system/files/atomic-file.ts'
import type { Config } from '../../base/config/keys.ts'
import { NodeError } from '../../base/errors.ts'
import { writeFileAtomic } from '../../host/files/atomic-file.ts'
import { makeDirectory } from '../../host/files/directory.ts'
import { linuxFiles } from '../../host/linux/files.ts'
import { lookupName } from '../../host/linux/name-lookup.ts'
import { digestOf } from './cluster-keys.ts'
import { loadOrCreateIdentity } from './identity-file.ts'
import { readGrant, type Grant } from './join/messages.ts'
import type { Token } from './join/token.ts'
import { resolveSeeds } from './seed-names.ts'

export interface Offers {
  grant: Grant | undefined
  /** Without a grant, the outcome at each address. */
  failures: { address: string; outcome: Exclude<JoinOutcome['outcome'], 'granted'> }[]
}

/**
 * Presents a token to all addresses at once, and returns as soon as the issuer has decided.
 * @throws NodeError E_TOKEN_INVALID if the issuer's grant is unusable
 */
export async function offerToken(token: Token, addresses: readonly string[]): Promise<Offers> {
  const keys = { holderSeed: Buffer.from(token.holderSeed, 'hex'), issuerKey: Buffer.from(token.issuerKey, 'hex') }
  const { endpoints, unresolved } = await resolveSeeds(addresses, lookupName)
  const failures: Offers['failures'] = unresolved.map((address) => ({ address, outcome: 'unreachable' }))
  const decided = new AbortController()
  let granted: Uint8Array | undefined
  const present = async (address: string): Promise<void> => {
    const result = await presentToken(readEndpoint(address)!, keys, decided.signal)
    if (result.outcome === 'granted') granted = result.grant
    else failures.push({ address, outcome: result.outcome })
    if (result.outcome !== 'unknown' && result.outcome !== 'unreachable') decided.abort()
  }
  await Promise.all(endpoints.map(present))
  if (granted === undefined) return { grant: undefined, failures }
  const grant = readGrant(granted)
  if (grant !== undefined && digestOf(Buffer.from(grant.key, 'hex')) === token.cluster) return { grant, failures: [] }
  throw new NodeError('E_TOKEN_INVALID', `${token.from} did not send the key of the cluster that the token names`, {
    remedy: `install the DPR version of ${token.from}, and create a new token`,
  })
}

/**
 * Writes the key, unless it exists, and then the configuration: once that exists, the next boot starts the daemon.
 * @throws NodeError E_FILE_EXISTS, E_FILE_UNWRITABLE
 */
export async function writeNodeFiles(
  key: { path: string; secret: Uint8Array },
  config: { path: string; text: string },
): Promise<void> {
  for (const { path } of [key, config]) {
    makeDirectory(dirname(path), 0o755)
    await removeHalfWritten(dirname(path), basename(path)).catch(() => undefined)
  }
  if (!existsSync(key.path)) writeFileAtomic(key.path, clusterKeyText(key.secret), { mode: 0o600, exclusive: true })
  writeFileAtomic(config.path, config.text, { mode: 0o644, exclusive: true })
}

/** Offers a cluster key to seeds, without joining. A host name gets the best outcome of its addresses. */
export async function offerKey(secret: Uint8Array, seeds: readonly string[]): Promise<SeedOutcome[]> {
  const endpoints = await Promise.all(seeds.map(async (seed) => (await resolveSeeds([seed], lookupName)).endpoints))
  const clusterKey = parseClusterKey(clusterKeyText(secret))
  const outcomes = await probeSeeds({ clusterKey, seeds: [...new Set(endpoints.flat())] })
  return seeds.map((seed, index) => {
    const found = outcomes.filter((one) => endpoints[index]!.includes(one.seed)).map(({ outcome }) => outcome)
    return { seed, outcome: (['joined', 'refused-key'] as const).find((one) => found.includes(one)) ?? 'unreachable' }
  })
}

/** Returns this node's id, and creates its identity if it has none. @throws NodeError as `loadOrCreateIdentity` */
export async function ensureNodeId({ stateDirectory, gossip }: Config): Promise<string> {
  const isAllowed = (key: Uint8Array): boolean => {
    try {
      return gossip.allow?.includes(parseIdentity(key).id) ?? false
    } catch {
      return false
    }
  }
  const identity = await loadOrCreateIdentity(linuxFiles, stateDirectory, generateIdentity, isAllowed)
  await identity.save?.()
  return parseIdentity(identity.key).id
}
