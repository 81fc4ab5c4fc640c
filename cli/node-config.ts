/** What `dpr init` and `dpr join` share: the keys that describe this host, and the comparison with an existing file. */
import { loadConfig, valueAt, type Environment, type FlagValues } from '../node/base/config/config.ts'
import { encryptionOf } from '../node/base/config/encryption.ts'
import { KEYS, type ConfigFile } from '../node/base/config/keys.ts'
import { withoutPlaceholder } from '../node/base/config/placeholder.ts'
import { NodeError, errnoOf } from '../node/base/errors.ts'
import { readClusterKeyFile } from '../node/features/members/cluster-keys.ts'
import { linuxFiles } from '../node/host/linux/files.ts'
import {
  guessIpv4Address,
  guessIpv6Address,
  guessName,
  guessNodeAddress,
  vpnWith,
  type HostNetwork,
} from './host-guesses.ts'

/**
 * Detects the name and the node IPs of this host.
 * @param given the node IP, if it is known
 * @throws NodeError E_USAGE if the host has no address
 */
export function hostKeys(
  given: string | undefined,
  { isNodeIpMode, needsIpv4 }: { isNodeIpMode: boolean; needsIpv4: boolean },
  network: HostNetwork,
): Pick<ConfigFile, 'name' | 'nodeAddress' | 'nodeAddressIpv6'> {
  const { interfaces, routed } = network
  const ipv4 = guessIpv4Address(interfaces, routed[0])
  const nodeAddress = given ?? (needsIpv4 ? ipv4 : undefined) ?? guessNodeAddress(interfaces, routed) ?? ipv4
  if (nodeAddress === undefined) {
    throw new NodeError('E_USAGE', 'this host has only loopback addresses', {
      remedy: 'specify the node IP with --node-address',
    })
  }
  const isDualStack = isNodeIpMode && !nodeAddress.includes(':')
  const vpn = vpnWith(nodeAddress, network)
  return {
    name: guessName(),
    nodeAddress,
    ...(isDualStack && { nodeAddressIpv6: vpn ? vpn.ipv6 : guessIpv6Address(interfaces, routed[0]) }),
  }
}

/**
 * Compares an existing configuration with the flags. Only keys that a flag sets are compared, because the operator may
 * have edited the auto-detected values in the file.
 * @returns the existing configuration, if it matches the flags and its cluster key exists
 * @throws NodeError E_FILE_EXISTS that lists the differences
 */
export function sameAnswers(
  file: string,
  answers: FlagValues,
  given: ConfigFile,
  { env = {}, remedy }: { env?: Environment; remedy?: string } = {},
): ConfigFile {
  const present = existingConfig(file, env, remedy)
  const differences = KEYS.flatMap(({ path, flag }) => {
    if (flag === undefined || answers[flag.name] === undefined) return []
    const [there, said] = [present, given].map((config) =>
      inAnyOrder(valueAt(withoutPlaceholder(withoutChecks({ ...config, encryption: encryptionOf(config) })), path)),
    )
    return there === said ? [] : [`${path.join('.')} is ${there} instead of ${said}`]
  })
  if (differences.length > 0) throw refusal(file, `, and ${differences.join(', ')}`, remedy)
  readClusterKeyFile(linuxFiles, present.clusterKeyFile)
  return present
}

/** @throws NodeError E_FILE_EXISTS if the file is invalid */
export function existingConfig(file: string, env: Environment, remedy?: string): ConfigFile {
  try {
    return loadConfig({ file, env, flags: {} })
  } catch (error) {
    if (errnoOf(error) !== 'E_CONFIG_INVALID') throw error
    throw refusal(file, ' and is invalid (see dpr config check)', remedy)
  }
}

function refusal(file: string, why: string, remedy: string | undefined): NodeError {
  return new NodeError('E_FILE_EXISTS', `${file} already exists${why}; nothing was written`, { remedy })
}

/** Removes the health checks before a configuration is compared with `--services`, which cannot state them. */
function withoutChecks(config: ConfigFile): ConfigFile {
  return { ...config, services: config.services.map(({ protocol, port }) => ({ protocol, port })) }
}

function inAnyOrder(value: unknown): string {
  return JSON.stringify(Array.isArray(value) ? value.toSorted(byText) : value)
}

function byText(one: unknown, other: unknown): number {
  return JSON.stringify(one) < JSON.stringify(other) ? -1 : 1
}
