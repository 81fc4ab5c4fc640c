/** Compares the node's cluster with the one in which it last served, so that a moved host carries no state along. */
import { join } from 'node:path'
import { hostOf } from '../../../gossip/endpoint.ts'
import type { Config } from '../../base/config/keys.ts'
import { hostAddress } from '../../base/config/placeholder.ts'
import { STORED_FILES } from '../../base/stored-files.ts'
import { ClusterFile } from '../../features/configuration/cluster-file.ts'
import { haveCommonKey } from '../../features/configuration/document-origin.ts'
import type { ClusterKeys } from '../../features/members/cluster-keys.ts'
import { MEMBERS_FILE, MembersFile } from '../../features/members/members-file.ts'
import { resolveSeeds } from '../../features/members/seed-names.ts'
import type { Files } from '../../host/files.ts'
import type { DaemonContext } from '../context.ts'

const PROBED_PEERS_MAX = 8

/** Access lists and encryption must not lapse, and the key files recognize their cluster themselves. */
const KEPT_AFTER_MOVE: readonly string[] = [
  'access.json',
  'cluster.json',
  'document.json',
  'document-copy.json',
  'encryption.json',
  'hash-key.json',
  'key-rotation.json',
  'lost-services.yaml',
]

export async function openClusterFile(context: DaemonContext, keys: ClusterKeys): Promise<ClusterFile> {
  const { host, reloader, undo, log, warnings } = context
  const { files } = host
  const { stateDirectory, kubernetes } = reloader.config
  const file = new ClusterFile({ files, stateDirectory, log, warnings })
  if (kubernetes !== undefined) return file
  undo.add('cluster file', async () => {
    await file.close()
    // A failed first start leaves no trace, because a member list alone means that 0.4.0 has served.
    if (!file.facts.hasServed) await removeFiles(files, stateDirectory, [MEMBERS_FILE, 'cluster.json'])
  })
  const { clusterKeys, hasServed, source } = file.facts
  const outdated = STORED_FILES.cluster.filter((name) => !KEPT_AFTER_MOVE.includes(name))
  const isKeyNew = clusterKeys.length > 0 && !haveCommonKey(clusterKeys, keys.fingerprints)
  // On a node without peers, 0.4.0 has left no trace of its key.
  const isKeyUnknown = clusterKeys.length === 0 && hasServed && files.exists(join(stateDirectory, MEMBERS_FILE))
  const hasMoved = (isKeyNew || isKeyUnknown) && (await hasLeftItsPeers(context, keys, isKeyNew))
  // With a new key, the node may have missed both a rotation and the first document.
  file.update(isKeyNew ? { hasServed: hasServed && !hasMoved, source: source === 'files' ? 'unknown' : source } : {})
  if (hasMoved && (await removeFiles(files, stateDirectory, outdated)))
    log.warn({ event: 'state-file' }, "this node has moved to another cluster; deleted the previous cluster's state")
  return file
}

/** Returns the seeds other than this node itself. */
export function otherSeeds(config: Config, seeds: readonly string[]): string[] {
  const own = [hostAddress(config), config.nodeAddressIpv6, config.reachedAt]
  return seeds.filter((seed) => !own.includes(hostOf(seed)))
}

/** A node that has missed a rotation has a new key too, but it knows a seed, or finds a former peer with that key. */
async function hasLeftItsPeers(context: DaemonContext, keys: ClusterKeys, isKeyNew: boolean): Promise<boolean> {
  const { files, gossip, clock } = context.host
  const { config } = context.reloader
  const seeds = otherSeeds(config, (await resolveSeeds(config.gossip.seeds, gossip.lookup)).endpoints)
  const [members] = await MembersFile.load(files, config.stateDirectory, Date.now, clock.boottimeMs)
  const peers = members.addresses()
  if (seeds.length === 0 || !new Set(peers.map(hostOf)).isDisjointFrom(new Set(seeds.map(hostOf)))) return false
  const accept = async (some: string[]): Promise<boolean> => {
    const outcomes = some.length > 0 ? await gossip.probeSeeds({ seeds: some, clusterKeys: keys.contents }) : []
    return outcomes.some(({ outcome }) => outcome === 'joined')
  }
  const [bySeed, byPeer] = await Promise.all([accept(seeds), accept(peers.slice(0, PROBED_PEERS_MAX))])
  // A former peer may have moved too.
  return isKeyNew ? bySeed || !byPeer : bySeed && !byPeer
}

async function removeFiles(files: Files, stateDirectory: string, names: readonly string[]): Promise<boolean> {
  const paths = await files.load(() => names.map((name) => join(stateDirectory, name)).filter(files.exists))
  for (const path of paths) await files.remove(path, { recursive: true })
  return paths.length > 0
}
