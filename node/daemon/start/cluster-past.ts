/** Compares the node's cluster with the one in which it last served, so that a moved host carries no state along. */
import { join } from 'node:path'
import { hostOf } from '../../../gossip/endpoint.ts'
import type { Config } from '../../base/config/keys.ts'
import { hostAddress } from '../../base/config/placeholder.ts'
import { STORED_FILES } from '../../base/stored-files.ts'
import { ClusterFile } from '../../features/configuration/cluster-file.ts'
import { haveCommonKey } from '../../features/configuration/document-origin.ts'
import { MEMBERS_FILE, MembersFile } from '../../features/members/members-file.ts'
import { resolveSeeds } from '../../features/members/seed-names.ts'
import type { Files } from '../../host/files.ts'
import type { DaemonContext } from '../context.ts'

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

/** @param keys fingerprints of the cluster keys */
export async function openClusterFile(context: DaemonContext, keys: readonly string[]): Promise<ClusterFile> {
  const { host, reloader, undo, log, warnings } = context
  const { files } = host
  const { stateDirectory, kubernetes } = reloader.config
  const file = new ClusterFile({ files, stateDirectory, log, warnings })
  if (kubernetes !== undefined) return file
  undo.add('cluster file', async () => {
    await file.close()
    // A failed first start leaves no trace, because a member list alone means that 0.4.0 has served.
    if (!file.facts.hasServed) removeFiles(files, stateDirectory, [MEMBERS_FILE, 'cluster.json'])
  })
  const { clusterKeys, hasServed, source } = file.facts
  if (clusterKeys.length === 0 || haveCommonKey(clusterKeys, keys)) {
    file.update({})
    return file
  }
  const hasMoved = await hasOnlyNewSeeds(context)
  // The node may have missed both a rotation and the first document.
  file.update({ hasServed: hasServed && !hasMoved, source: source === 'files' ? 'unknown' : source })
  const outdated = STORED_FILES.cluster.filter((name) => !KEPT_AFTER_MOVE.includes(name))
  if (hasMoved && removeFiles(files, stateDirectory, outdated))
    log.warn({ event: 'state-file' }, "the cluster key and all seeds are new; deleted the previous cluster's state")
  return file
}

/** Returns the seeds other than this node itself. */
export function otherSeeds(config: Config, seeds: readonly string[]): string[] {
  const own = [hostAddress(config), config.nodeAddressIpv6, config.reachedAt]
  return seeds.filter((seed) => !own.includes(hostOf(seed)))
}

/** A node that has missed a rotation has a new key too, but it knows its seeds. */
async function hasOnlyNewSeeds({ host, reloader: { config } }: DaemonContext): Promise<boolean> {
  const { endpoints } = await resolveSeeds(config.gossip.seeds, host.gossip.lookup)
  const [members] = await MembersFile.load(host.files, config.stateDirectory, Date.now, host.clock.boottimeMs)
  const known = new Set(members.addresses().map(hostOf))
  const seeds = otherSeeds(config, endpoints)
  return seeds.length > 0 && !seeds.some((seed) => known.has(hostOf(seed)))
}

function removeFiles(files: Files, stateDirectory: string, names: readonly string[]): boolean {
  const paths = names.map((name) => join(stateDirectory, name)).filter((path) => files.exists(path))
  for (const path of paths) files.remove(path, { recursive: true })
  return paths.length > 0
}
