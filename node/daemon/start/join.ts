/** The first stage of the startup: reads the node's keys and interfaces, and joins the cluster. */
import { generateIdentity, parseIdentity } from '../../../gossip/members/identity.ts'
import type { Config } from '../../base/config/keys.ts'
import { hasPort } from '../../base/config/ports.ts'
import { NodeError } from '../../base/errors.ts'
import type { ClusterFile } from '../../features/configuration/cluster-file.ts'
import { Documents } from '../../features/configuration/documents.ts'
import { type ClusterKeys, readClusterKeys } from '../../features/members/cluster-keys.ts'
import { Cluster } from '../../features/members/cluster.ts'
import { loadOrCreateIdentity, type Identity } from '../../features/members/identity-file.ts'
import { isReachOpen, readReach, serveObservedAddresses } from '../../features/members/reached-at.ts'
import { RestartHistory } from '../../features/members/restart-history.ts'
import { resolveSeeds } from '../../features/members/seed-names.ts'
import { initialState } from '../../features/ownership/floating-ips/saved-state.ts'
import { advertisedOf, readVerdicts } from '../../features/ownership/roles/verdict-file.ts'
import { storedVips } from '../../features/ownership/vips/kept-vips.ts'
import { EncryptionSwitch } from '../../features/tunnels/wireguard/encryption-switch.ts'
import { type WireguardMesh, makeMesh } from '../../features/tunnels/wireguard/mesh.ts'
import { Saver } from '../../host/files/saver.ts'
import type { DatapathChoice } from '../../host/forwarding.ts'
import type { HostGossip } from '../../host/host.ts'
import type { InterfaceTable } from '../../host/interfaces.ts'
import {
  type HostAttachment,
  type LeftoverAddresses,
  attachmentsAtStart,
  leftoverAddresses,
  withIpv6,
} from '../../host/links/host-facts.ts'
import { MemberIndexFile } from '../../state/member-index.ts'
import { ownRecord, STARTING } from '../../state/own-record.ts'
import { restartLoopText } from '../../state/restart-loops.ts'
import type { DaemonContext } from '../context.ts'
import type { OwnersWatch } from '../watches/owners-watch.ts'
import { PublicIpWatch } from '../watches/public-ip-watch.ts'
import { openClusterFile } from './cluster-past.ts'
import { chooseDatapath } from './datapath-settings.ts'
import { interfacesAtStart } from './interface-start.ts'

/** Startup state after the node has joined the cluster. */
export interface Joined {
  table: InterfaceTable
  attachments: HostAttachment[]
  /** VIPs left on the host by a previous daemon. */
  left: LeftoverAddresses
  keys: ClusterKeys
  choice: DatapathChoice
  /** Undefined if encryption is off. */
  mesh: WireguardMesh | undefined
  encryption: EncryptionSwitch
  cluster: Cluster
  reach: PublicIpWatch
  clusterFile: ClusterFile
  documents: Documents
  /** Whether a seed has accepted this node's cluster key. */
  hasSeed: boolean
  isNewId: boolean
  /** Whether a previous daemon has left the host set up. False at the first start, and after a stop or a reboot. */
  isRestart: boolean
  restarts: RestartHistory
  vips: ReturnType<typeof storedVips>
}

/** Joins without serving traffic yet. Needs the lock, and does not change the host's network configuration. */
export async function joinCluster(context: DaemonContext, owners: OwnersWatch, supervised: boolean): Promise<Joined> {
  const { host, reloader, undo, eventLog, warnings, log } = context
  const { files, bootId } = host
  const { asked } = context.exits
  const reachedBefore = isReachOpen(reloader.config) ? readReach(files, reloader.config) : undefined
  if (reachedBefore !== undefined) reloader.learnReach(reachedBefore)
  const keys = readClusterKeys(files, reloader.config)
  for (const directory of [reloader.config.stateDirectory, reloader.config.runtimeDirectory])
    await host.directories.removeHalfWritten(directory).catch(() => undefined)
  const restarts = countRestart(context)
  const clusterFile = await openClusterFile(context, keys)
  undo.add('kept defaults', reloader.defaults.save({ files, log, warnings }))
  const documents = new Documents({ files, keys: keys.fingerprints, clusterFile, reloader, eventLog, log, warnings })
  undo.add('document file', () => documents.close())
  const vips = storedVips({ files, stateDirectory: reloader.config.stateDirectory, log, warnings })
  undo.add('kept VIPs', () => vips.close())
  if (vips.value?.length) reloader.keepVips(vips.value)
  const { config } = reloader
  const table = host.interfaces.table(config)
  table.open()
  undo.add('link table', () => table.close())
  const interfaces = await interfacesAtStart(context, table, supervised)
  const attachments = attachmentsAtStart(config, interfaces)
  const left = leftoverAddresses(config, withIpv6(interfaces, host.interfaces.addresses()))
  const { endpoints: seeds } = await resolveSeeds(config.gossip.seeds, host.gossip.lookup)
  const isAnybodyThere = await checkSeeds(host.gossip, seeds, config, keys.contents)
  asked.throwIfAborted()
  const identity = await openIdentity(context, config)
  const note = eventLog.note.bind(eventLog)
  const encryption = new EncryptionSwitch({ config, files, log, warnings, note })
  undo.add('encryption file', () => encryption.close())
  const isPortServed =
    encryption.stage !== 'on' &&
    reloader.services.current.table.all.some(
      (one) => one.protocol === 'udp' && hasPort(one.ports, config.wireguard.port),
    )
  const mesh = await makeMesh({ config, isNewNode: identity.created, isPortServed, log, warnings, note })
  // Untrusted files have been quarantined by now, so the check can report them.
  owners.check(config)
  // Only a new node waits to learn its public IP, because the node IP is not advertised during the wait. A node that
  // was already in the cluster must keep advertising its node IP, because peers are still serving connections to that
  // address.
  const isReachAsked = identity.created && isAnybodyThere && isReachOpen(config) && !reloader.isReachLearned
  const isRestart = new MemberIndexFile(files, config.runtimeDirectory, bootId).read().length > 0
  // Only a TUN datapath starts early.
  const hasPrograms = !context.early && isRestart
  const recordBy = (by: Config) =>
    ownRecord(by, reloader.services.current.table, attachments, bootId, {
      ...STARTING,
      hasPrograms,
      isJoining: !isRestart,
      restartLoop: restarts.loop,
      document: documents.record,
      ...advertisedOf(readVerdicts(files, config.runtimeDirectory, bootId)),
      wireguardKey: mesh?.publicKeyBefore,
      encryptionStage: encryption.stage,
      floatingIps: initialState(files, config, bootId)?.record,
    })
  // Hosts at different providers may have the same private IP, so do not publish the node IP until the public IP is
  // known.
  const record = recordBy(isReachAsked ? { ...config, publishNodeAddress: false } : config)
  // Loading the eBPF programs blocks for up to seconds, in which peers would declare a member dead.
  const choice = context.early?.choice ?? chooseDatapath(host.forwarding, config, attachments, log)
  const closeClassifier = (): void => choice.close()
  undo.add('classifier', closeClassifier, closeClassifier, true)
  const { key: privateKey } = identity
  const cluster = await Cluster.create({
    host,
    config,
    keys,
    seeds,
    privateKey,
    record,
    attachments,
    log,
    eventLog,
    warnings,
  })
  await cluster.start()
  undo.add(
    'membership',
    () => cluster.stop(true),
    () => cluster.stop(false),
  )
  const reach = watchPublicIp(context, cluster)
  if (isReachAsked) {
    await reach.first(asked)
    cluster.membership.setRecord(recordBy(reloader.config))
    asked.throwIfAborted()
  }
  return {
    table,
    attachments,
    left,
    keys,
    choice,
    mesh,
    encryption,
    cluster,
    reach,
    clusterFile,
    documents,
    hasSeed: isAnybodyThere,
    isNewId: identity.created,
    isRestart,
    restarts,
    vips,
  }
}

function countRestart({ host, reloader: { config }, exits, undo, warnings }: DaemonContext): RestartHistory {
  const restarts = new RestartHistory(host.files, config.runtimeDirectory, host.bootId)
  undo.add(
    'restart history',
    () => restarts.remove(),
    () => restarts.leave(exits.request !== undefined && exits.request.error === undefined),
  )
  if (restarts.loop !== undefined) warnings.raise('restart-loop', restartLoopText(config.name, restarts.loop))
  return restarts
}

async function openIdentity(
  { host: { files }, undo, log, warnings }: DaemonContext,
  config: Config,
): Promise<Identity> {
  const isAllowed = (key: Uint8Array): boolean => config.gossip.allow?.includes(idOf(key)) ?? false
  const identity = await loadOrCreateIdentity(files, config.stateDirectory, generateIdentity, isAllowed)
  if (identity.save !== undefined) {
    const harm = 'the node identity is not saved and will change at the next start'
    const saver = new Saver({ write: identity.save, about: 'identity-file', harm, log, warnings })
    void saver.save()
    undo.add('identity file', () => saver.stop({ once: true }))
  }
  return identity
}

function watchPublicIp(context: DaemonContext, cluster: Cluster): PublicIpWatch {
  const { host, reloader, undo, eventLog, log, warnings } = context
  const { membership } = cluster
  const endAnswers = serveObservedAddresses(membership, host.clock.boottimeMs)
  const reach = new PublicIpWatch({
    files: host.files,
    membership,
    seeds: () => cluster.seeds,
    reloader,
    eventLog,
    log,
    warnings,
    now: host.clock.boottimeMs,
  })
  undo.add('address that others reach', async () => {
    endAnswers()
    await reach.close()
  })
  return reach
}

/** Returns the node id for an identity key, or an empty string if the key is invalid. */
function idOf(key: Uint8Array): string {
  try {
    return parseIdentity(key).id
  } catch {
    return ''
  }
}

/**
 * Probes the seeds before changing the host, so that a node with the wrong cluster key leaves no partial configuration.
 * @returns whether at least one seed accepts this node
 * @throws NodeError E_CLUSTER_KEY_REFUSED if seeds respond but none accepts the cluster key
 */
export async function checkSeeds(
  { probeSeeds }: Pick<HostGossip, 'probeSeeds'>,
  seeds: readonly string[],
  config: Config,
  clusterKeys: readonly Uint8Array[],
): Promise<boolean> {
  if (seeds.length === 0) return false
  const outcomes = await probeSeeds({ seeds, clusterKeys })
  const refusing = outcomes.filter(({ outcome }) => outcome === 'refused-key').map(({ seed }) => seed)
  const isAnybodyThere = outcomes.some(({ outcome }) => outcome === 'joined')
  if (refusing.length === 0 || isAnybodyThere) return isAnybodyThere
  throw new NodeError(
    'E_CLUSTER_KEY_REFUSED',
    `all reachable seeds (${refusing.join(', ')}) rejected the cluster key in ${config.clusterKeyFile}`,
  )
}
