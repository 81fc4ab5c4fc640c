/**
 * `dpr init`: writes a configuration file and, on the cluster's first host, a cluster key. Flags are checked as the
 * configuration's own keys before anything is written. Said twice it does nothing the second time, as scripts want it.
 *
 * Where no published address is named, clients are told the host's own one: that works on every network. Where the flags
 * rule that out, the file is for floating-VIP mode, with a placeholder for the VIP range.
 */
import { existsSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { Command, Flags } from '@oclif/core'
import { items, loadConfig, parseConfig, valueAt, type FlagValues } from '../../node/config/config.ts'
import { makeDirectory } from '../../node/files/directory.ts'
import { NodeError, errnoOf, problemsOf } from '../../node/errors.ts'
import { coveringBlocks, formatIpBlock, isIn, parseIp, parseIpBlock } from '../../node/config/ip.ts'
import { hostAddress, isStandIn, withoutStandIn } from '../../node/config/stand-in.ts'
import { writeFileAtomic } from '../../node/files/atomic-file.ts'
import { PLACEHOLDER_RANGES, renderConfig } from '../config-template.ts'
import {
  elsewhere,
  guessIpv4Address,
  guessIpv6Address,
  guessName,
  guessNodeAddress,
  startCommand,
} from '../host-guesses.ts'
import { overrideFlags, overrideValues } from '../override-flags.ts'
import { KEYS, type Config } from '../../node/config/keys.ts'
import { published as isPublished } from '../../node/config/values.ts'
import { generateClusterKey, readClusterKeyFile } from '../../node/members/cluster-keys.ts'

export default class Init extends Command {
  static override summary = 'Write a commented configuration file and a cluster key.'
  static override description =
    'On the first host of a cluster this makes the cluster key. On every other host, copy cluster.key into the ' +
    'directory first: an existing key is checked and kept, even with --force. If an existing configuration agrees with ' +
    'the flags, nothing changes.'
  static override examples = [
    '<%= config.bin %> init --services tcp/80,tcp/443 --seeds 203.0.113.7',
    '<%= config.bin %> init --published 10.1.0.101 --published-ranges 10.1.0.96/28 --seeds 10.1.0.2:7600',
  ]
  static override flags = {
    dir: Flags.string({ summary: 'directory of the two files', helpValue: 'PATH', default: '/etc/dpr' }),
    force: Flags.boolean({ summary: 'replace an existing configuration file; the cluster key stays' }),
    'key-only': Flags.boolean({
      summary: 'make a cluster key and no configuration',
      exclusive: ['force', ...Object.keys(overrideFlags('init'))],
    }),
    ...overrideFlags('init'),
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(Init)
    const dir = resolve(flags.dir)
    const configFile = join(dir, 'config.yaml')
    const keyFile = join(dir, 'cluster.key')
    if (flags['key-only']) return this.#tellKey(keyFile, ensureKey(dir, keyFile))
    const answers = overrideValues('init', flags)
    const { given, objections } = configFrom(keyFile, answers)
    const hasPlaceholder =
      given.publishNodeAddress !== true && given.published.length === 0 && flags['published-ranges'] === undefined
    const remote = elsewhere(given.gossip.seeds)
    const isAsked = flags['encryption'] !== undefined
    const encryption = isAsked ? given.encryption : encryptionFor(given, remote)
    const config: Config = { ...given, encryption, load: { ...given.load, source: 'requests' } }
    const text = renderConfig(config, hasPlaceholder)
    // The text is parsed as the daemon will parse it, before it is written.
    parseConfig(text, configFile)

    if (!flags.force && existsSync(configFile)) {
      const present = sameAnswers(configFile, answers, given)
      return this.log(`nothing to do: ${configFile} is there already, for ${present.name} at ${hostAddress(present)}`)
    }
    const isNew = ensureKey(dir, keyFile)
    writeFileAtomic(configFile, text, { mode: 0o644, exclusive: !flags.force })

    this.log(`${configFile} written: look through it, then ${startCommand(configFile)}`)
    this.#tellKey(keyFile, isNew, given.gossip.seeds.length > 0)
    if (config.publishNodeAddress === true) {
      const passedOn =
        config.encryption === 'none'
          ? `travels in clear, to ${config.tunnels === 'udp' ? `UDP port ${config.gossip.port}` : 'protocol 4'}`
          : 'is encrypted: it needs wg'
      this.log(
        `clients are told ${config.reachedAt ?? hostAddress(config)}, this host's own address; what hosts pass on ${passedOn}`,
      )
    } else if (remote.length > 0) {
      this.log(
        `encryption is cross-segment, since ${remote.join(', ')} is on another network: it needs wg, see the file`,
      )
    }
    if (hasPlaceholder) {
      this.log('publishedRanges holds a placeholder: put your own block there first')
    } else if (config.publishedRanges.length > 0 && flags['published-ranges'] === undefined) {
      const ranges = config.publishedRanges.join(', ')
      this.log(
        `publishedRanges is ${ranges}, for this node's addresses: every node needs the same, wide enough for all`,
      )
    }
    if (objections.length > 0) {
      this.logToStderr(
        `warning: the file is for floating-VIP mode, since node-IP mode is not possible: ${objections.join('; ')}`,
      )
    }
  }

  #tellKey(keyFile: string, isNew: boolean, hasSeeds = false): void {
    const written = `${keyFile} written: copy it to every other host, mode 0600`
    const remark = hasSeeds
      ? '. If the seeds run already, copy theirs here instead: with another key they refuse this host'
      : ''
    this.log(isNew ? written + remark : `${keyFile} kept`)
  }
}

/** Makes the cluster key if there is none, and tells whether it did; a file that is there must be a key. */
function ensureKey(dir: string, keyFile: string): boolean {
  const isNew = !existsSync(keyFile)
  if (!isNew) readClusterKeyFile(keyFile)
  makeDirectory(dir, 0o755)
  if (isNew) writeFileAtomic(keyFile, generateClusterKey(), { mode: 0o600, exclusive: true })
  return isNew
}

/**
 * Compares a configuration that is there with the flags. Guesses do not count: the file may have been edited since.
 * @returns the configuration that is there, if it says what the flags say and its key is there, too
 * @throws NodeError E_FILE_EXISTS with what differs
 */
function sameAnswers(file: string, answers: FlagValues, given: Config): Config {
  const refuse = (why: string): NodeError =>
    new NodeError('E_FILE_EXISTS', `${file} is there already${why}; nothing was written`)
  let present: Config
  try {
    present = loadConfig({ file, env: {}, flags: {} })
  } catch (error) {
    throw errnoOf(error) === 'E_CONFIG_INVALID' ? refuse(', and wrong (dpr config check says where)') : error
  }
  const differences = KEYS.flatMap(({ path, flag }) => {
    if (flag === undefined || answers[flag.name] === undefined) return []
    const [there, said] = [present, given].map((config) =>
      inAnyOrder(valueAt(withoutStandIn(withoutChecks(config)), path)),
    )
    return there === said ? [] : [`${path.join('.')} is ${there} there, not ${said}`]
  })
  if (differences.length > 0) throw refuse(`, and ${differences.join(', ')}`)
  readClusterKeyFile(present.clusterKeyFile)
  return present
}

/** Leaves checks out: no flag says how servers are checked, and earlier versions wrote no checks. */
function withoutChecks(config: Config): Config {
  return { ...config, services: config.services.map(({ protocol, port }) => ({ protocol, port })) }
}

function inAnyOrder(value: unknown): string {
  return JSON.stringify(Array.isArray(value) ? value.toSorted(byText) : value)
}

function byText(one: unknown, other: unknown): number {
  return JSON.stringify(one) < JSON.stringify(other) ? -1 : 1
}

/**
 * Makes the configuration from flags and guesses. Node-IP mode is only a guess, so flags that conflict with it, such as a service
 * on the SSH port, are no error.
 * @returns with `objections`, the reasons against node-IP mode, if `publishedRanges` is a placeholder for that reason
 * @throws NodeError E_CONFIG_INVALID that names the flag, or the guess, that is wrong
 */
function configFrom(clusterKeyFile: string, flags: FlagValues): { given: Config; objections: string[] } {
  const hasVips = flags['published'] !== undefined || flags['published-ranges'] !== undefined
  try {
    return { given: guessConfig(clusterKeyFile, flags, !hasVips), objections: [] }
  } catch (error) {
    // Only node-IP mode has a use for --node-address-ipv6.
    if (hasVips || flags['node-address-ipv6'] !== undefined) throw error
    const objections = problemsOf(error).map(({ message }) => message.replace(/^guess:\S+ /u, ''))
    return { given: guessConfig(clusterKeyFile, flags, false), objections }
  }
}

/** @param isOwn whether to use node-IP mode */
function guessConfig(clusterKeyFile: string, flags: FlagValues, isOwn: boolean): Config {
  // IPv4 VIPs need an IPv4 node address, even where only IPv6 has a default route.
  const needsIpv4 =
    !isOwn && !(flags['published'] ?? flags['published-ranges'] ?? '').split(',').every((text) => text.includes(':'))
  const nodeAddress =
    flags['node-address'] ?? (needsIpv4 ? guessIpv4Address() : undefined) ?? guessNodeAddress() ?? guessIpv4Address()
  if (nodeAddress === undefined) {
    throw new NodeError('E_USAGE', 'this host has no address but loopback', { remedy: 'name one: --node-address' })
  }
  // Most networks let neither protocol 4 nor 41 pass, and an address that is translated needs a tunnel that knows it.
  const needsUdp = isOwn || flags['reached-at'] !== undefined
  const isIpv6Alone = nodeAddress.includes(':')
  const { encryption = 'all' } = flags
  const guesses = {
    name: guessName(),
    nodeAddress,
    clusterKeyFile,
    publishedRanges: isOwn ? [] : rangesOf(flags['published'], nodeAddress),
    services: [{ protocol: 'tcp', port: 80 }],
    ...(isOwn && { publishNodeAddress: true }),
    ...(isOwn && !isIpv6Alone && { nodeAddressIpv6: guessIpv6Address() }),
    ...((needsUdp || isIpv6Alone) && (encryption === 'all' ? { encryption } : { tunnels: 'udp' })),
  }
  return parseConfig(JSON.stringify(guesses), 'guess', {}, flags)
}

/** The smallest block of each family that holds the node's own published addresses; other nodes' may need larger ones. */
function rangesOf(published: string | undefined, nodeAddress: string): string[] {
  const right = items(published ?? '').filter((text) => isPublished.safeParse(text).success)
  if (right.length > 0) return coveringBlocks(right.map((text) => parseIp(text)!)).map(formatIpBlock)
  const own = parseIp(nodeAddress)
  return [PLACEHOLDER_RANGES.find((range) => own === undefined || !isIn(parseIpBlock(range)!, own))!]
}

/**
 * Encryption where nobody said it. Replies from an own address go back through a tunnel, across networks that are not the
 * cluster's.
 */
function encryptionFor(config: Config, remote: readonly string[]): Config['encryption'] {
  if (config.publishNodeAddress === true || config.reachedAt !== undefined || isStandIn(config.nodeAddress))
    return 'all'
  return remote.length > 0 ? 'cross-segment' : config.encryption
}
