/**
 * `dpr init`: writes a configuration file and, on the first node, generates the cluster key and the operator key. Flags
 * are validated like configuration keys before anything is written. The command is idempotent, so that scripts can
 * repeat it.
 *
 * Without VIP flags or floating IPs, the command configures node-IP mode, which works on any network. If another flag
 * conflicts with node-IP mode, the command configures floating-VIP mode with a placeholder VIP range.
 */
import { existsSync } from 'node:fs'
import { networkInterfaces } from 'node:os'
import { dirname, join, resolve } from 'node:path'
import { Command, Flags } from '@oclif/core'
import { configFileOf, items, loadValidSections, parseConfig, type FlagValues } from '../../node/base/config/config.ts'
import { makeDirectory } from '../../node/host/files/directory.ts'
import { problemsOf } from '../../node/base/errors.ts'
import { gossipPortConflict } from '../../node/base/config/gossip-port.ts'
import { isIn, parseIp, parseIpBlock } from '../../node/base/config/ip.ts'
import { hostAddress } from '../../node/base/config/placeholder.ts'
import { writeFileAtomic } from '../../node/host/files/atomic-file.ts'
import { linuxFiles } from '../../node/host/linux/files.ts'
import { isInstanceAlive } from '../../node/host/process/single-instance.ts'
import { deleteClusterFiles } from '../cluster-files.ts'
import { PLACEHOLDER_RANGES, renderConfig } from '../config-template.ts'
import { floatingIpHostKeys, floatingIpNotes, ownNetwork, wantedFloatingIps } from '../floating-ip-setup.ts'
import { readHostNetwork, remoteSeeds, startCommand, vpnWith, type HostNetwork } from '../host-guesses.ts'
import { hostKeys, sameAnswers } from '../node-config.ts'
import { ensureOperatorKey, operatorKeyFileBeside } from '../operator-key.ts'
import { overrideFlags, overrideValues } from '../override-flags.ts'
import { hasWebCheck, requireSiteHost, routedSiteHost, validateSiteHost, withSiteHost } from '../site-host.ts'
import { isInOwnContainer, START_CONTAINER } from '../own-container.ts'
import { coveringRanges, refuseBroadcastVips, vipRangeNotes } from '../vip-subnets.ts'
import type { ConfigFile } from '../../node/base/config/keys.ts'
import { vip as isVip, splitEndpoint } from '../../node/base/config/values.ts'
import { isHeldUnder, loadDocument, readDocument } from '../../node/features/configuration/document-file.ts'
import { publicKeyOf } from '../../node/features/configuration/operator-key.ts'
import { createClusterKeyFile, readClusterKeyFile, readClusterKeys } from '../../node/features/members/cluster-keys.ts'
import { encryptionOf } from '../../node/base/config/encryption.ts'
import { defaultTunnels } from '../../node/base/config/tunnels.ts'

export default class Init extends Command {
  static override summary = 'Create a commented configuration file and a cluster key.'
  static override description =
    'On the first node, this generates the cluster key and the operator key. On every other node, use dpr join ' +
    'instead, or copy cluster.key into the directory first. An existing key is validated and kept, even with ' +
    '--force. If an existing configuration matches the flags, nothing changes. If the local web server answers ' +
    "like a proxy without a route, the command asks for the site's name, or fails without a terminal."
  static override examples = [
    '<%= config.bin %> init --services tcp/80,tcp/443 --host www.example.org',
    '<%= config.bin %> init --services tcp/80,tcp/443 --seeds 203.0.113.7',
    '<%= config.bin %> init --services tcp/80,tcp/443 --floating-ip 203.0.113.10 --provider hetzner',
    '<%= config.bin %> init --published 10.1.0.101 --published-ranges 10.1.0.96/28 --seeds 10.1.0.2:7600',
  ]
  static override flags = {
    dir: Flags.string({ summary: 'directory for config.yaml and cluster.key', helpValue: 'PATH', default: '/etc/dpr' }),
    force: Flags.boolean({ summary: 'overwrite an existing configuration file, but keep the cluster key' }),
    'key-only': Flags.boolean({
      summary: 'generate only the cluster key',
      exclusive: ['force', 'host', ...Object.keys(overrideFlags('init'))],
    }),
    ...overrideFlags('init'),
    host: Flags.string({ summary: "the web site's host name, which the health checks request", helpValue: 'NAME' }),
    'no-probe': Flags.boolean({ summary: 'do not test whether the local web server has a route for the site' }),
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(Init)
    const dir = resolve(flags.dir)
    const configFile = join(dir, 'config.yaml')
    const keyFile = join(dir, 'cluster.key')
    if (flags['key-only']) return this.#reportKey(keyFile, await ensureKey(dir, keyFile))
    const answers = overrideValues('init', flags)
    const { readVpnAddresses, refuseUnsupportedInterface } = await import('../../node/host/links/vpn-setup.ts')
    const network = { ...readHostNetwork(), vpns: readVpnAddresses() }
    const { given, objections } = configFrom(keyFile, answers, network)
    const hasPlaceholder =
      given.publishedRanges.length > 0 && given.published.length === 0 && flags['published-ranges'] === undefined
    const remote = remoteSeeds(given.gossip.seeds)
    const vpn = given.publishNodeAddress === true ? vpnWith(given.nodeAddress, network) : undefined
    const config = flags['encryption'] === undefined ? withEncryption(given, remote) : given
    if (flags.host !== undefined) validateSiteHost(flags.host, config)
    // Validate the text with the daemon's parser before writing it.
    parseConfig(renderConfig(withSiteHost(config, flags.host), hasPlaceholder), configFile)

    if (!flags.force && existsSync(configFile)) {
      const present = sameAnswers(configFile, answers, given)
      if (flags.host !== undefined) requireSiteHost(flags.host, configFile, present)
      return this.log(`nothing to do: ${configFile} already exists, for ${present.name} at ${hostAddress(present)}`)
    }
    refuseUnsupportedInterface(config)
    refuseBroadcastVips(config, networkInterfaces())
    const host = flags['no-probe'] || !hasWebCheck(config) ? flags.host : await routedSiteHost(flags.host, config)
    // The operator key comes first: once the cluster key exists, a repeated run no longer founds a cluster.
    const { operatorKeys, note } = chooseOperatorKeys(configFile, given.operatorKeys, !existsSync(keyFile))
    const stateDirectory = process.env['DPR_STATE_DIRECTORY'] || config.stateDirectory
    const signer = readDocument(linuxFiles, stateDirectory)?.signer
    // Files in another directory may be meant for another host.
    const isNewCluster = !existsSync(keyFile) && configFile === resolve(configFileOf(process.env))
    if (isNewCluster && signer !== undefined && !operatorKeys?.includes(signer) && !(await isInstanceAlive())) {
      deleteClusterFiles(stateDirectory)
      this.log(`deleted the services, members, policy and bans of an earlier cluster from ${stateDirectory}`)
    }
    const isNew = await ensureKey(dir, keyFile)
    const text = renderConfig(withSiteHost({ ...config, operatorKeys }, host), hasPlaceholder)
    writeFileAtomic(configFile, text, { mode: 0o644, exclusive: !flags.force })

    const start = isInOwnContainer() ? START_CONTAINER : `run ${startCommand(configFile)}`
    this.log(`${configFile} written: review it, run dpr doctor, then ${start}`)
    this.#reportKey(keyFile, isNew, given.gossip.seeds.length > 0)
    if (note !== undefined) this.log(note)
    const { stored } = loadDocument(linuxFiles, stateDirectory)
    if (stored?.document.services) {
      const { fingerprints } = readClusterKeys(linuxFiles, { ...config, stateDirectory })
      this.log(
        isHeldUnder(stored, fingerprints)
          ? 'the services in this file are not in force, because this node has a shared document: see dpr config show'
          : "this node's shared document may be of another cluster, and stays in force only until the node meets its peers",
      )
    }
    if (config.publishNodeAddress === true || config.floatingIps !== undefined) {
      const how = vpn ? `through ${vpn.interface}, which must encrypt it,` : 'unencrypted'
      const passedOn =
        encryptionOf(config) === 'none'
          ? `is sent ${how} over ${(config.tunnels ?? defaultTunnels(config)) === 'udp' ? `UDP port ${config.gossip.port}` : 'IP protocol 4'}`
          : `is encrypted with WireGuard, which needs wireguard-tools and UDP port ${config.wireguard.port}`
      const nodeIps = config.publishNodeAddress === true ? [config.reachedAt ?? hostAddress(config)] : []
      const addresses = [...(config.floatingIps?.addresses ?? []), ...nodeIps].join(', ')
      const mode = config.floatingIps === undefined ? 'node-IP mode' : 'floating IPs'
      this.log(`${mode}: clients connect to ${addresses}; traffic between nodes ${passedOn}`)
      for (const note of floatingIpNotes(config)) this.log(note)
    } else if (remote.length > 0) {
      this.log(
        `encryption is set to cross-segment because ${remote.join(', ')} is on another subnet; this needs wireguard-tools`,
      )
    }
    if (host === undefined && hasWebCheck(config))
      this.log('the web checks request an IP address: if the site needs its name, repeat with --force --host NAME')
    if (hasPlaceholder) {
      this.log('publishedRanges is a placeholder: replace it with your VIP range before starting')
    } else if (config.publishedRanges.length > 0 && flags['published-ranges'] === undefined) {
      const ranges = config.publishedRanges.join(', ')
      this.log(`publishedRanges is set to ${ranges}: use the same value on every node, wide enough for all VIPs`)
    }
    if (!hasPlaceholder) for (const note of vipRangeNotes(config, networkInterfaces())) this.log(note)
    if (objections.length > 0) {
      this.logToStderr(
        `warning: the file is for floating-VIP mode, since node-IP mode is not possible: ${objections.join('; ')}`,
      )
    }
    const conflict = gossipPortConflict(config)
    if (conflict !== undefined) this.logToStderr(`warning: ${conflict.found}: ${conflict.remedy}`)
  }

  #reportKey(keyFile: string, isNew: boolean, hasSeeds = false): void {
    const written = `${keyFile} written: add other nodes with dpr token and dpr join, or copy it to them with mode 0600`
    const remark = hasSeeds
      ? '. If the seed nodes are already running, copy their key here instead, or they will reject this node'
      : ''
    this.log(isNew ? written + remark : `${keyFile} kept`)
  }
}

/** Generates the cluster key if it is missing, or validates the existing one. Returns whether the key is new. */
async function ensureKey(dir: string, keyFile: string): Promise<boolean> {
  const isNew = !existsSync(keyFile)
  if (!isNew) readClusterKeyFile(linuxFiles, keyFile)
  makeDirectory(dir, 0o755)
  if (isNew) await createClusterKeyFile(linuxFiles, keyFile)
  return isNew
}

/** Takes the keys of the flag, of the file that is overwritten, or of operator.key, which only a founder generates. */
function chooseOperatorKeys(
  configFile: string,
  given: ConfigFile['operatorKeys'],
  isFounder: boolean,
): Pick<ConfigFile, 'operatorKeys'> & { note?: string } {
  const listed = given ?? loadValidSections(configFile, {}).operatorKeys
  if (listed !== undefined) return { operatorKeys: listed }
  const file = operatorKeyFileBeside(configFile)
  if (!isFounder && !existsSync(file)) {
    return {
      note: 'no operator key is trusted: if the cluster uses dpr config apply, this node starts only after dpr join',
    }
  }
  makeDirectory(dirname(file), 0o755)
  const { key, isNew } = ensureOperatorKey(file)
  const written = 'written: it authorizes dpr config apply on all nodes, so keep it secret and back it up'
  return { operatorKeys: [publicKeyOf(key)], note: `${file} ${isNew ? written : 'kept'}` }
}

/**
 * Builds the configuration from flags and auto-detected values. Node-IP mode is only a default, so a flag that
 * conflicts with it (such as a service on the SSH port) selects floating-VIP mode instead of failing.
 * @returns the configuration, and in `objections` the reasons why node-IP mode was not possible
 * @throws NodeError E_CONFIG_INVALID that names the invalid flag or detected value
 */
function configFrom(
  clusterKeyFile: string,
  flags: FlagValues,
  network: HostNetwork,
): { given: ConfigFile; objections: string[] } {
  const hasVips = flags['published'] !== undefined || flags['published-ranges'] !== undefined
  if (wantedFloatingIps(flags) !== undefined) {
    return {
      given: guessConfig(clusterKeyFile, flags, network, flags['node-address-ipv6'] !== undefined),
      objections: [],
    }
  }
  try {
    return { given: guessConfig(clusterKeyFile, flags, network, !hasVips), objections: [] }
  } catch (error) {
    // Do not fall back to floating-VIP mode if `--node-address-ipv6` is given, because that flag requires node-IP mode.
    if (hasVips || flags['node-address-ipv6'] !== undefined) throw error
    const objections = problemsOf(error).map(({ message }) => message.replace(/^guess:\S+ /u, ''))
    return { given: guessConfig(clusterKeyFile, flags, network, false), objections }
  }
}

/** @param isOwn whether to use node-IP mode */
function guessConfig(clusterKeyFile: string, flags: FlagValues, whole: HostNetwork, isOwn: boolean): ConfigFile {
  const floating = wantedFloatingIps(flags)
  const vips = (flags['published'] ?? flags['published-ranges'])?.split(',')
  const hasRanges = vips !== undefined || (!isOwn && floating === undefined)
  const isIpv4 = (text: string): boolean => !text.includes(':')
  // IPv4 VIPs need an IPv4 node IP, even if the host has a default route only for IPv6.
  const needsIpv4 = (hasRanges && (vips?.some(isIpv4) ?? true)) || floating?.addresses.some(isIpv4) === true
  const network = floating === undefined ? whole : ownNetwork(floating, whole)
  const host = hostKeys(flags['node-address'], { isNodeIpMode: isOwn, needsIpv4 }, network)
  const { nodeAddress } = host
  // Use a UDP-based tunnel (WireGuard or plain UDP) in node-IP mode and with floating IPs, because most providers block
  // IP protocols 4 and 41, and for a node behind NAT, where IPIP does not work.
  const needsUdp = isOwn || floating !== undefined || flags['reached-at'] !== undefined
  const isIpv6Alone = nodeAddress.includes(':')
  // A VPN encrypts already, has few bytes to spare, and often uses WireGuard's port.
  const { encryption = isOwn && vpnWith(nodeAddress, whole) ? 'none' : 'all' } = flags
  const guessedRanges = hasRanges ? rangesOf(flags['published'], nodeAddress, items(flags['seeds'] ?? '')) : []
  const publishedRanges = [...guessedRanges, ...items(flags['published-ranges'] ?? '')]
  const own = floating && floatingIpHostKeys(floating, { nodeAddress, clusterKeyFile, publishedRanges }, flags, network)
  const guesses = {
    ...host,
    ...own?.keys,
    clusterKeyFile,
    publishedRanges: guessedRanges,
    services: [{ protocol: 'tcp', port: 80 }],
    ...(isOwn && { publishNodeAddress: true }),
    ...((needsUdp || isIpv6Alone) && { encryption: encryption === 'all' ? 'all' : 'none' }),
  }
  return parseConfig(JSON.stringify(guesses), 'guess', {}, own?.flags ?? flags)
}

/** Returns ranges that cover this node's VIPs. The operator may have to widen them to cover the other nodes' VIPs. */
function rangesOf(published: string | undefined, nodeAddress: string, seeds: readonly string[]): string[] {
  const right = items(published ?? '').filter((text) => isVip.safeParse(text).success)
  const nodes = [parseIp(nodeAddress), ...seeds.map((seed) => parseIp(seed) ?? splitEndpoint(seed)?.ip)]
  if (right.length > 0)
    return coveringRanges(
      right,
      nodes.filter((node) => node !== undefined),
      networkInterfaces(),
    )
  const own = parseIp(nodeAddress)
  return [PLACEHOLDER_RANGES.find((range) => own === undefined || !isIn(parseIpBlock(range)!, own))!]
}

/** Sets `encryption` if the host's network calls for another value than the default. */
function withEncryption(config: ConfigFile, remote: readonly string[]): ConfigFile {
  const { encryption: guessed, ...others } = config
  const encryption = guessed ?? (remote.length === 0 ? 'none' : 'cross-segment')
  return encryption === encryptionOf(others) ? others : { ...others, encryption }
}
