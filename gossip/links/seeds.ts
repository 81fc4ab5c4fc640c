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

/** Failed attempts after which a seed counts as unreachable. */
const FAILURES = 3
/** Rejections that prove a key mismatch. A seed that stops during a handshake seems to reject the key once. */
const REJECTIONS = 2
const TRY_TIMEOUT_MS = 1_000

/** Tries all seeds in parallel, in at most 4 s. Opens no listener and uses a temporary identity. */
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
    const check = (seed: string) => network.checkKey(endpointText(parseSeed(seed)), TRY_TIMEOUT_MS)
    return await Promise.all(options.seeds.map(async (seed) => ({ seed, outcome: await tryOften(() => check(seed)) })))
  } finally {
    await network.stop()
  }
}

export async function tryOften(check: () => ReturnType<Libp2pNetwork['checkKey']>): Promise<SeedOutcome['outcome']> {
  const answers = { key: 0, closed: 0 }
  while (answers.closed < FAILURES) {
    const answer = await check()
    if (answer === 'open') return 'joined'
    answers[answer]++
    if (answers.key === REJECTIONS) return 'refused-key'
  }
  return 'unreachable'
}

const ignore = (): void => undefined
export const DEAF = { opened: ignore, frame: ignore, closed: ignore, unknownPeer: ignore }
