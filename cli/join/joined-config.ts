/** Builds the configuration of a joining node from the issuer's grant, the flags and what `dpr init` detects on this host. */
import { existsSync } from 'node:fs'
import { loadConfig, parseConfig, valueAt, type Environment, type FlagValues } from '../../node/base/config/config.ts'
import type { ConfigFile } from '../../node/base/config/keys.ts'
import { NodeError, problemsOf } from '../../node/base/errors.ts'
import { runsOn } from '../../node/state/services/service.ts'
import { serviceTableOf } from '../../node/state/services/table.ts'
import {
  floatingIpHostKeys,
  ownNetwork,
  refuseProviderFlags,
  refuseUnusedKeyFile,
  type WantedFloatingIps,
} from '../floating-ip-setup.ts'
import { guessLocalAddress, guessRoutedAddress, readHostNetwork } from '../host-guesses.ts'
import { hostKeys } from '../node-config.ts'
import { additionText, sharedSettings } from '../../node/features/members/join/shared-settings.ts'
import type { Grant } from '../../node/features/members/join/messages.ts'

/** @throws NodeError E_CONFIG_INVALID if the cluster's settings do not fit this host, its flags or this version */
export function joinedConfig(
  grant: Grant,
  keyFile: string,
  flags: FlagValues,
  env: Environment,
  host = readHostNetwork(),
): ConfigFile {
  const { publishNodeAddress, publishedRanges } = grant.settings
  const isNodeIpMode = publishNodeAddress === true
  const floating = floatingIpsOf(grant, flags)
  const network = floating === undefined ? host : ownNetwork(floating, host)
  const vips = [isNodeIpMode ? [] : publishedRanges, floating?.addresses ?? []].flat()
  const needsIpv4 = vips.some((range) => !String(range).includes(':'))
  // VIPs move within the subnet of the seeds, which need not be that of the default route.
  const local =
    guessLocalAddress(grant.seeds, network.interfaces) ??
    (floating && guessRoutedAddress(grant.seeds, network.interfaces))
  const onVpn = host.vpns?.find(({ hasSeed }) => hasSeed)?.address
  const nodeAddress = flags['node-address'] ?? (env['DPR_NODE_ADDRESS'] || (isNodeIpMode ? onVpn : local))
  const own = {
    ...hostKeys(nodeAddress, { isNodeIpMode, needsIpv4 }, network),
    clusterKeyFile: keyFile,
  }
  const ranges = [publishedRanges ?? []].flat().map(String)
  const detected = floating && floatingIpHostKeys(floating, { ...own, publishedRanges: ranges }, flags, network)
  const parse = (settings: Record<string, unknown>): ConfigFile => {
    const gossip = { ...(settings['gossip'] as object | undefined), seeds: grant.seeds }
    const floatingIps = detected && { ...(settings['floatingIps'] as object), ...detected.keys.floatingIps }
    const whole = { ...settings, ...own, ...detected?.keys, floatingIps, gossip }
    return parseConfig(JSON.stringify(whole), 'token', env, detected?.flags ?? flags)
  }
  try {
    // An issuer of 0.4.0 omits the source `flows`, which stands in for a load URL that is not shared.
    const load = grant.omitted.includes('load.url') && {
      load: { source: 'flows', ...(grant.settings['load'] as object) },
    }
    return parse(sharedSettings(parse({ ...grant.settings, ...load }), existsSync).settings)
  } catch (error) {
    const problems = problemsOf(error).map(({ message, remedy }) => ({
      message: message.replace(/^token:\S+ /u, `with the settings of ${grant.from}, `),
      remedy: message.endsWith('is not a known key') ? `install the DPR version of ${grant.from}` : remedy,
    }))
    throw new NodeError('E_CONFIG_INVALID', `the settings of ${grant.from} do not fit this host`, { problems })
  }
}

/**
 * Reads the cluster's floating IPs from a grant. The grant has neither the hook nor the URL that receives the
 * credentials, and only the user knows the anchors of a hook.
 * @throws NodeError E_USAGE if the node would lack one of these
 */
function floatingIpsOf({ from, settings, omitted }: Grant, flags: FlagValues): WantedFloatingIps | undefined {
  const [provider, addresses] = ['provider', 'addresses'].map((key) => valueAt(settings, ['floatingIps', key]))
  if (typeof provider !== 'string' || !Array.isArray(addresses)) {
    refuseProviderFlags(flags, `because ${from} has no floating IPs`, 'remove the flag')
    return undefined
  }
  refuseUnusedKeyFile(flags, valueAt(settings, ['floatingIps', 'credentials']))
  const needed = {
    hook: 'provider-hook',
    endpoint: 'provider-endpoint',
    ...(provider === 'hook' && { anchors: 'anchor' }),
  }
  const problems = Object.entries(needed)
    .filter(([key, flag]) => omitted.includes(`floatingIps.${key}`) && flags[flag] === undefined)
    .map(([key, flag]) => ({
      message: `${from} sets floatingIps.${key}, which dpr join does not copy`,
      remedy: `add --${flag} with the value for this host`,
    }))
  if (problems.length > 0) throw new NodeError('E_USAGE', 'flags are missing', { problems })
  return { provider, addresses: addresses.map(String) }
}

/** Applies the flags to the file of an earlier run, so that the two can be compared without the issuer. */
export function withFlags(file: string, present: ConfigFile, flags: FlagValues, env: Environment): ConfigFile {
  const { floatingIps, nodeAddress, clusterKeyFile } = present
  if (floatingIps === undefined) refuseProviderFlags(flags, `because ${file} has no floating IPs`, 'remove the flag')
  if (floatingIps === undefined || flags['anchor'] === undefined) return loadConfig({ file, env, flags })
  const network = ownNetwork(floatingIps, readHostNetwork())
  return loadConfig({
    file,
    env,
    flags: floatingIpHostKeys(floatingIps, { nodeAddress, clusterKeyFile }, flags, network).flags,
  })
}

/** Lists what the user must still add to a node's configuration. */
export function additionsFor(config: ConfigFile, { from, omitted }: Pick<Grant, 'from' | 'omitted'>): string[] {
  const present = sharedSettings(config).omitted
  const isPresent = (key: string): boolean =>
    present.includes(key) ||
    (key === 'load.url' && config.load.url !== undefined) ||
    // With floating IPs, the interfaces are detected.
    (key === 'attachments' && config.floatingIps !== undefined && config.publishedRanges.length === 0)
  const services = serviceTableOf(config).all.flatMap((service) => {
    const { name, nodes = [], check } = service
    return [
      ...(check?.type === 'missing'
        ? [`the check of ${name}: copy it from ${from}, with its program or CA file; until then, it is not served here`]
        : []),
      ...(runsOn(service, config) ? [] : [`labels, if this node should run ${name} (nodes: ${nodes.join(', ')})`]),
    ]
  })
  return [...services, ...omitted.filter((key) => !isPresent(key)).map(additionText)]
}
