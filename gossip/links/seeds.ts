/**
 * Seeds: configured addresses for joining the cluster. `probeSeeds` checks, without joining, whether the seeds accept
 * this node's cluster key. The daemon calls it before it changes anything on the host.
 */
import { lanConfig } from '../config.ts'
import { GossipError } from '../errors.ts'
import { type Endpoint, endpointText, readEndpoint } from '../endpoint.ts'
import { Libp2pNetwork } from './libp2p-network.ts'

/** Parses a seed address. Throws GossipError E_GOSSIP_SEED. */
export function parseSeed(text: string): Endpoint {
  const seed = readEndpoint(text)
  if (seed !== undefined) return seed
  throw new GossipError(
    'E_GOSSIP_SEED',
    `the seed "${text}" is not a valid address and port`,
    'Write it as 10.1.0.2:7600, or [2001:db8::2]:7600.',
  )
}

export interface SeedOutcome {
  seed: string
  /** Result for this seed. `joined` means that the seed accepts the cluster key, so the node can join through it. */
  outcome: 'joined' | 'refused-key' | 'unreachable'
}

/**
 * Attempts per seed. A key mismatch and a crashing peer both look like a failed handshake, and only retries distinguish
 * them.
 */
const TRIES = 3
const TRY_TIMEOUT_MS = 1_000

/**
 * Tries all seeds in parallel, up to three times each, in at most 3 s. Opens no listener and uses a temporary identity.
 */
export async function probeSeeds(options: {
  /** Content of the cluster key file. */
  clusterKey?: Uint8Array
  /** Contents of several key files, instead of `clusterKey`. One matching key is enough. */
  clusterKeys?: readonly Uint8Array[]
  seeds: readonly string[]
}): Promise<SeedOutcome[]> {
  const network = await Libp2pNetwork.create({
    clusterKeys: options.clusterKeys ?? (options.clusterKey === undefined ? [] : [options.clusterKey]),
    connectionsMax: Math.max(1, options.seeds.length),
    handshakeMs: TRY_TIMEOUT_MS,
    frameBytesMax: lanConfig().frameBytesMax,
  })
  try {
    await network.start(DEAF)
    return await Promise.all(options.seeds.map(async (seed) => ({ seed, outcome: await tryOften(network, seed) })))
  } finally {
    await network.stop()
  }
}

async function tryOften(network: Libp2pNetwork, seed: string): Promise<SeedOutcome['outcome']> {
  const address = endpointText(parseSeed(seed))
  let refused = false
  for (let i = 0; i < TRIES; i++) {
    const answer = await network.checkKey(address, TRY_TIMEOUT_MS)
    if (answer === 'open') return 'joined'
    // Report a key mismatch if any attempt had its key rejected, even if later attempts time out.
    refused ||= answer === 'key'
  }
  return refused ? 'refused-key' : 'unreachable'
}

const ignore = (): void => undefined
export const DEAF = { opened: ignore, frame: ignore, closed: ignore, unsupported: ignore, unknownPeer: ignore }
