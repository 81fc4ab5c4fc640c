/**
 * Checks the configuration as `dpr node start` would load it, including the cluster key and the interfaces that it
 * refers to.
 */
import { withStoredDocument } from '../../features/configuration/document-file.ts'
import { rereadClusterKeys } from '../../features/members/cluster-keys.ts'
import { isReachOpen, readReach, withReach } from '../../features/members/reached-at.ts'
import { CONFIG_FILE_DEFAULT, type ConfigFile } from '../../base/config/keys.ts'
import { loadConfig } from '../../base/config/config.ts'
import { isPlaceholder } from '../../base/config/placeholder.ts'
import { errnoOf } from '../../base/errors.ts'
import { checkOwnership, checkParentDirectories, othersCanWrite, ownersOf } from '../../host/files/owners.ts'
import type { HostAttachment } from '../../host/links/host-facts.ts'
import { localServices } from '../../features/health/checks/service-addresses.ts'
import { linuxFiles } from '../../host/linux/files.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { resultsOfError, ok, warning, type CheckResult } from './check.ts'
import { HostDefaults } from '../../features/configuration/host-defaults.ts'
import { linuxFacts } from '../../host/linux/facts.ts'

/** @param file the path given on the command line, if any */
export function readConfiguration(
  file: string | undefined,
  env: NodeJS.ProcessEnv,
): { config?: ConfigFile; judgements: readonly CheckResult[] } {
  const path = file ?? (env['DPR_CONFIG'] || CONFIG_FILE_DEFAULT)
  try {
    const written = withStoredDocument(linuxFiles, loadConfig({ file, env, flags: {} }))
    const config = new HostDefaults({ files: linuxFiles, facts: linuxFacts }, written).fill(written)
    return {
      config,
      judgements: [
        ok(`${path}: node ${config.name}, datapath.engine ${config.datapath.engine}`),
        ...evaluateWriteAccess(path, config),
      ],
    }
  } catch (error) {
    // A missing default configuration is only a warning: the host may not have been set up yet.
    if (path !== CONFIG_FILE_DEFAULT || errnoOf(error) !== 'E_CONFIG_MISSING')
      return { judgements: resultsOfError(error) }
    const found = `${path} does not exist, so checks that need a configuration are skipped`
    return { judgements: [warning(found, 'create the file with dpr init, or pass another path with --config')] }
  }
}

/**
 * Warns if other users can modify the daemon's configuration, hooks, check programs, keys or directories. The check
 * works even if `dpr doctor` and the daemon run as different users.
 */
function evaluateWriteAccess(path: string, config: ConfigFile): readonly CheckResult[] {
  const owners = ownersOf(config)
  const { announce, release, notifyMaster, notifyBackup, names: dnsHook } = config.hooks
  const programs = new Set(localServices(config, serviceTableOf(config)).map(({ check }) => check?.command))
  // A ConfigMap's directory has mode 0777, but is mounted read-only.
  const own = config.kubernetes === undefined ? path : undefined
  const obeyed = [
    own,
    announce,
    release,
    notifyMaster,
    notifyBackup,
    dnsHook,
    config.floatingIps?.hook,
    ...programs,
  ].filter((file) => file !== undefined)
  const { clusterKeyFile, gossip, names, floatingIps, stateDirectory, runtimeDirectory } = config
  const keys = [
    clusterKeyFile,
    ...gossip.otherClusterKeyFiles,
    ...[names, floatingIps].flatMap((section) => section?.keyFile ?? []),
  ]
  return [
    ...obeyed
      .flatMap((each) => othersCanWrite(each, owners) ?? [])
      .map(({ found, remedy }) => ({
        found: `${found}: a user who can modify it can run any command with the daemon's privileges`,
        remedy,
      })),
    ...checkOwnership(config, owners),
    ...checkParentDirectories([...obeyed, ...keys, stateDirectory, runtimeDirectory], owners),
  ].map(({ found, remedy }) => warning(found, remedy))
}

export function evaluateClusterKey(config: ConfigFile): readonly CheckResult[] {
  try {
    const { fingerprints } = rereadClusterKeys(linuxFiles, config)
    const { length } = config.gossip.allow ?? []
    const whose =
      length > 0
        ? `${length} nodes on the allow list`
        : 'any node with this key can join; `dpr peers --allow-list` prints a list for gossip.allow'
    return [ok(`${config.clusterKeyFile}: ${fingerprints.join(', ')}, ${whose}`)]
  } catch (error) {
    return resultsOfError(error)
  }
}

/** If `reachedAt` is not configured, checks the public address that peers have reported for this host. */
export function evaluatePublicIp(config: ConfigFile): readonly CheckResult[] {
  const reachedAt = isReachOpen(config) ? readReach(linuxFiles, config) : undefined
  if (reachedAt === undefined || reachedAt === config.nodeAddress) return []
  if (withReach(config, reachedAt) !== undefined) return [ok(`peers reach this host at ${reachedAt}`)]
  const found = `peers reach this host through NAT at ${reachedAt}, where IPIP tunnels do not work`
  return [warning(found, 'set encryption: all or tunnels: udp on every node')]
}

/** @param mayMove whether this node may have VIPs that can fail over to other nodes */
export function evaluateInterfaces(
  attachments: readonly HostAttachment[],
  mayMove: boolean,
  ipv6?: string,
): readonly CheckResult[] {
  if (attachments.length === 0) return []
  const names = attachments.map(({ interface: name, address, segment, subnets }) =>
    isPlaceholder(address) ? `${name} ${subnets?.[0] ?? ipv6}` : `${name} ${address} (${segment})`,
  )
  // Some clouds assign /32 addresses. The segment name defaults to the subnet, so each such host appears to be alone on
  // its L2 segment.
  const alone = attachments.filter(
    ({ address, segment }) => mayMove && segment === `${address}/32` && !isPlaceholder(address),
  )
  const warnings = alone.map(({ interface: name, address }) =>
    warning(
      `${name} has ${address}/32, so no peer appears to share its L2 segment and its VIPs cannot fail over`,
      `set the same segment name on all hosts of the network: attachments: [{ interface: ${name}, segment: lan }]`,
    ),
  )
  return [ok(names.join(', ')), ...warnings]
}
