/**
 * Connects the daemon to gossip: cluster keys, the allow-list, saved members, mDNS discovery, and membership logs,
 * events and metrics. Failure detection itself is in gossip/.
 */
import { wanConfig, type GossipConfig } from '../../../gossip/config.ts'
import { createMembership } from '../../../gossip/shell.ts'
import type { Membership, MembershipEvent, OwnRecord, Member } from '../../../gossip/types.ts'
import type { StatusJson } from '../../base/schema/control-api.ts'
import type { EventLog } from '../../base/event-log.ts'
import { Saver } from '../../host/files/saver.ts'
import type { Host, Discovery } from '../../host/host.ts'
import type { HostAttachment } from '../../host/links/host-facts.ts'
import { hasDetectedInterfaces } from '../../host/links/pool-subnets.ts'
import { someOf } from '../../base/format.ts'
import type { Logger } from '../../base/log.ts'
import { VERSION } from '../../base/version.ts'
import type { Warnings } from '../../base/warnings.ts'
import type { Config } from '../../base/config/keys.ts'
import { hostAddress, isPlaceholder } from '../../base/config/placeholder.ts'
import { PROBE_INTERVAL_MS, SUSPICION_MIN_MS } from '../../base/constants.ts'
import type { ClusterKeys } from './cluster-keys.ts'
import { ClusterPolicy } from './cluster-policy.ts'
import { keepIncarnation, nextIncarnation } from './incarnation-file.ts'
import { TokenIssuer } from './join/issuer.ts'
import { TokenStore } from './join/token-store.ts'
import type { MdnsCounters } from '../../host/mdns/mdns.ts'
import { MemberCounts, MemberLog } from './member-events.ts'
import { MembersFile } from './members-file.ts'
import { isNamedSeed, resolveSeeds } from './seed-names.ts'
import { SettingsFile } from './settings-file.ts'

/**
 * Interval for checking whether the members file needs saving, and maximum time between saves. After a crash, the time of
 * the last save is the estimate for the start of the downtime.
 */
const REMEMBER_MS = 5_000
const REMEMBER_ANYWAY_MS = 600_000
/** Interval between lookups of the seeds' host names while a peer is alive. Otherwise it is `REMEMBER_MS`. */
const RESOLVE_MS = 300_000
/** How long the duplicate node id warning stays active. Gossip repeats the report once per minute. */
const DUPLICATE_ID_WARNING_MS = 150_000

export interface ClusterOptions {
  host: Pick<Host, 'clock' | 'files' | 'gossip'>
  config: Config
  keys: ClusterKeys
  /** The seeds, with host names resolved. */
  seeds?: readonly string[]
  privateKey: Uint8Array
  record: OwnRecord
  attachments: readonly HostAttachment[]
  log: Logger
  eventLog: EventLog
  /** The daemon's shared warning list. */
  warnings: Warnings
}

export interface ClusterFigures {
  id: string
  members: readonly Member[]
  counts: MemberCounts
  /** Gossip counters and gauges by name. */
  gossip: Readonly<Record<string, number>>
  lastExchangeAgeMs: number
  mdns: MdnsCounters | undefined
}

export class Cluster {
  readonly membership: Membership
  /** Ids of the members that were known before this start. */
  readonly knownBefore: readonly string[]
  readonly policy: ClusterPolicy
  readonly tokens: TokenIssuer
  /** The hash key in force. Only hash-key.ts changes it. */
  hashKey: ClusterKeys['hashKey']
  readonly #host: ClusterOptions['host']
  readonly #log: Logger
  readonly #memberLog: MemberLog
  readonly #warnings: Warnings
  readonly #known: MembersFile
  readonly #incarnations: Saver
  readonly #counts = new MemberCounts()
  readonly #mdns: Discovery | undefined
  readonly #keyListeners: (() => unknown)[] = []
  #config: Config
  #keys: ClusterKeys
  #timer: NodeJS.Timeout | undefined
  #seeds: readonly string[]
  #resolvedMs = -Infinity
  #notedVersion = -1
  #notedMs = -Infinity
  #duplicateIdSeenMs = -Infinity

  /** Creates the membership without opening sockets. @throws GossipError */
  static async create(options: ClusterOptions): Promise<Cluster> {
    const { config, keys, log, warnings } = options
    const { clock, files, gossip } = options.host
    const [known, ignored] = await MembersFile.load(files, config.stateDirectory, Date.now, clock.boottimeMs)
    if (ignored !== undefined) log.warn({ event: 'members-file', reason: ignored }, 'cannot load the saved member list')
    const { incarnation, problem } = nextIncarnation(files, config.stateDirectory, Date.now())
    if (problem !== undefined)
      log.warn(
        { event: 'incarnation-file', reason: problem },
        'cannot load the saved incarnation number; using the wall clock',
      )
    const incarnations = new Saver({
      write: () => keepIncarnation(files, config.stateDirectory, incarnation),
      about: 'incarnation-file',
      harm: 'cannot save the incarnation number for the next start',
      log,
      warnings,
    })
    await incarnations.save().catch(() => undefined)
    const file = new SettingsFile(files, config.stateDirectory)
    const [settings, unread] = await file.load()
    if (unread !== undefined)
      log.warn({ event: 'settings-file', reason: unread }, 'cannot load the saved cluster settings')
    const saved = known.records(keys.fingerprints)
    const store = new TokenStore({
      files,
      stateDirectory: config.stateDirectory,
      secret: () => cluster.keys.secret,
      onProblem: (reason) => log.warn({ event: 'tokens-file', reason }, 'cannot load the saved join tokens'),
    })
    const tokens = new TokenIssuer(store, log)
    const membership = await createMembership(gossip.network, {
      incarnation,
      issuer: tokens,
      privateKey: options.privateKey,
      clusterKeys: keys.contents,
      ...(config.gossip.allow === undefined ? {} : { allowList: config.gossip.allow }),
      listen: { address: hostAddress(config), port: config.gossip.port },
      ...(!isPlaceholder(config.nodeAddress) && { listenIpv6: config.nodeAddressIpv6 }),
      seeds: config.gossip.seeds.filter((seed) => !isNamedSeed(seed)),
      known: known.addresses(),
      ...(saved && { saved }),
      forgotten: known.forgotten(keys.fingerprints),
      record: options.record,
      settings,
      software: VERSION,
      config: gossipConfig(config),
      // This clock keeps running during suspend, so a suspend is detected as a stall.
      now: clock.boottimeMs,
      processorMs: clock.threadCpuMs,
    })
    const cluster: Cluster = new Cluster(options, known, membership, file, incarnations, tokens)
    return cluster
  }

  private constructor(
    options: ClusterOptions,
    known: MembersFile,
    membership: Membership,
    file: SettingsFile,
    incarnations: Saver,
    tokens: TokenIssuer,
  ) {
    this.tokens = tokens
    this.#incarnations = incarnations
    const { host, config, keys } = options
    this.#host = host
    this.membership = membership
    const { log, eventLog, warnings } = options
    const nowMs = host.clock.boottimeMs
    this.policy = new ClusterPolicy({ initial: config.policy, membership, file, eventLog, log, warnings, nowMs })
    this.#config = config
    this.#keys = keys
    this.#seeds = options.seeds ?? []
    this.hashKey = keys.hashKey
    this.#log = options.log
    this.#memberLog = new MemberLog(log, eventLog)
    this.#warnings = options.warnings
    this.#known = known
    this.knownBefore = known.ids()
    const { gossip, nodeAddress } = config
    if (!isPlaceholder(nodeAddress) && (gossip.mdns ?? gossip.seeds.length === 0)) {
      this.#mdns = host.gossip.mdns({
        self: { id: membership.id, address: nodeAddress, port: gossip.port },
        tags: keys.tags,
        interfaces: this.#facingPeers(options.attachments),
        discovered: (address) => membership.discovered(address),
        log: options.log,
      })
    }
    membership.onEvent((event) => this.#onEvent(event))
    this.#checkForSelf()
  }

  async start(): Promise<void> {
    await this.membership.start()
    this.#mdns?.start()
    this.#dialNamedSeeds()
    this.#timer = setInterval(() => void Promise.all([this.#remember(), this.#resolveSeeds()]), REMEMBER_MS)
  }

  /**
   * Saves the member list, then stops gossip. The list is saved first, while the peers' status is still `alive`.
   * @param leave whether to announce a graceful leave
   */
  async stop(leave: boolean): Promise<void> {
    clearInterval(this.#timer)
    await Promise.all([this.#remember(), this.policy.stop(), this.#incarnations.stop({ once: true })])
    await this.#mdns?.stop()
    await this.membership.stop(leave)
    this.#memberLog.stop()
  }

  /** The seeds, with host names resolved. */
  get seeds(): readonly string[] {
    return this.#seeds
  }

  /** The active cluster keys. */
  get keys(): ClusterKeys {
    return this.#keys
  }

  /** Applies the keys at once, and resolves when the files that name them are saved, or have failed. */
  setKeys(keys: ClusterKeys): Promise<unknown> {
    this.membership.setKeys(keys.contents)
    this.#mdns?.setTags(keys.tags)
    const isSame = keys.fingerprints.join() === this.#keys.fingerprints.join()
    this.#keys = keys
    if (isSame) return Promise.resolve()
    this.#notedVersion = -1
    return Promise.allSettled([this.#remember(), ...this.#keyListeners.map((listener) => listener())])
  }

  onKeys(listener: () => unknown): void {
    this.#keyListeners.push(listener)
  }

  /** The nodes that have been away for so long that gossip has dropped them, but that may return. */
  expiredMembers(): { id: string; address: string }[] {
    const { membership } = this
    const listed = new Set([...membership.members(), ...membership.forgotten()].map(({ record }) => record.id))
    return this.#known
      .entries()
      .filter(({ id }) => !listed.has(id) && this.#config.gossip.allow?.includes(id) !== false)
  }

  /** Applies the cluster keys and allow-list of a reloaded configuration. */
  adopt(config: Config, keys: ClusterKeys): void {
    void this.setKeys(keys)
    this.membership.setAllowList(config.gossip.allow)
    this.#config = config
    this.policy.setInitial(config.policy)
    this.#checkForSelf()
  }

  /** Updates the interfaces used for mDNS. */
  setAttachments(attachments: readonly HostAttachment[]): void {
    this.#mdns?.setInterfaces(this.#facingPeers(attachments))
  }

  #facingPeers(attachments: readonly HostAttachment[]): readonly HostAttachment[] {
    return hasDetectedInterfaces(this.#config) ? attachments.slice(0, 1) : attachments
  }

  /** Cluster keys and number of allowed nodes, for `dpr status`. */
  status(): Pick<StatusJson, 'keys' | 'hashKey' | 'allowed'> {
    if (this.#host.clock.boottimeMs() - this.#duplicateIdSeenMs > DUPLICATE_ID_WARNING_MS)
      this.#warnings.clear('duplicate-node-id')
    const links = this.membership.linksByKey()
    return {
      keys: this.#keys.fingerprints.map((fingerprint, index) => ({ fingerprint, links: links[index] ?? 0 })),
      hashKey: this.hashKey.origin,
      allowed: this.#config.gossip.allow?.length ?? null,
    }
  }

  /** Values for metrics. */
  figures(): ClusterFigures {
    return {
      id: this.membership.id,
      members: this.membership.members(),
      counts: this.#counts,
      gossip: { ...this.membership.counters() },
      lastExchangeAgeMs: this.membership.lastExchangeAgeMs(),
      mdns: this.#mdns?.counters,
    }
  }

  /** Looks up the seeds' host names again. A name may get its address late, or move to another node. */
  async #resolveSeeds(): Promise<void> {
    const { seeds } = this.#config.gossip
    if (!seeds.some(isNamedSeed)) return
    const isAlone = this.membership.members().every(({ self, status }) => self || status !== 'alive')
    if (!isAlone) this.#warnings.clear('seed-unresolved')
    if (!isAlone && this.#host.clock.boottimeMs() - this.#resolvedMs < RESOLVE_MS) return
    this.#resolvedMs = this.#host.clock.boottimeMs()
    const { endpoints, unresolved } = await resolveSeeds(seeds, this.#host.gossip.lookup)
    this.#seeds = endpoints
    this.#dialNamedSeeds()
    if (!isAlone || unresolved.length === 0) this.#warnings.clear('seed-unresolved')
    else this.#warnings.raise('seed-unresolved', `cannot resolve the seed ${someOf(unresolved)}: check gossip.seeds`)
  }

  #dialNamedSeeds(): void {
    for (const seed of this.#seeds) if (!this.#config.gossip.seeds.includes(seed)) this.membership.discovered(seed)
  }

  #checkForSelf(): void {
    const missing = missingSelf(this.#config.gossip.allow, this.membership.id)
    if (missing === undefined) this.#warnings.clear('node-not-allowed')
    else this.#warnings.raise('node-not-allowed', missing, { event: 'not-listed' })
  }

  #onEvent(event: MembershipEvent): void {
    this.#memberLog.note(event)
    this.#counts.note(event)
    if (event.type !== 'twin') return
    this.#duplicateIdSeenMs = this.#host.clock.boottimeMs()
    const text = `another node (${event.address}) uses this node's identity: check whether the state directory was copied`
    this.#warnings.raise('duplicate-node-id', text)
  }

  async #remember(): Promise<void> {
    const version = this.membership.version()
    const nowMs = this.#host.clock.boottimeMs()
    if (version === this.#notedVersion && nowMs - this.#notedMs < REMEMBER_ANYWAY_MS) return
    try {
      this.#known.note(this.membership.members())
      const key = this.#keys.fingerprints[0]!
      this.#known.noteRecords(this.membership.saved(), key)
      const forgotten = this.membership.forgotten().map(({ signed }) => signed)
      this.#known.noteForgotten(forgotten, key)
      await this.#known.save()
      this.#notedVersion = version
      this.#notedMs = nowMs
      this.#warnings.clear('file-unsaved', { key: 'members-file' })
    } catch (error) {
      if (!this.#warnings.raise('file-unsaved', error, { key: 'members-file' })) return
      this.#log.warn({ event: 'members-file', error }, 'cannot save the member list for the next start')
    }
  }
}

/** Returns the gossip options for the configured preset. The defaults are those for a LAN. */
function gossipConfig({ gossip }: Config): Partial<GossipConfig> {
  if (gossip.preset === 'wan') return wanConfig()
  return { probeIntervalMs: PROBE_INTERVAL_MS, suspicionMinMs: SUSPICION_MIN_MS }
}

/**
 * Checks that this node is on its own allow-list. The list should be identical on all nodes, so a node that is missing
 * from its own list is probably rejected by its peers. This is a warning and not an error: when this node is being
 * replaced, it may load the new list before its peers do.
 * @returns the warning, or undefined if the node is listed or there is no list
 */
export function missingSelf(allow: readonly string[] | undefined, id: string): string | undefined {
  if (allow === undefined || allow.includes(id)) return undefined
  return `gossip.allow does not include this node (${id}): peers with the same list will reject it`
}
