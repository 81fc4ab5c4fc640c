/**
 * Holds the active configuration and reloads it on SIGHUP or `dpr node reload`. A reload first reads and validates the
 * whole configuration. It then updates the components that can still reject it (the member record has size limits), and
 * finally all other components. A reload is atomic: on any error the old configuration stays active. A changed key that
 * needs a restart is reported and keeps its old value. A reloadable key also keeps its old value if its new value
 * depends on a key that needs a restart.
 */
import type { ServiceSource } from '../features/kubernetes/daemon-interface.ts'
import { reachOf, withReach } from '../features/members/reached-at.ts'
import { readClusterKeys, type ClusterKeys } from '../features/members/cluster-keys.ts'
import type { Sections } from '../base/config/rule.ts'
import { checkRules } from '../base/config/rules.ts'
import { KEYS, type ConfigFile, type Config } from '../base/config/keys.ts'
import type { FailoverRunner } from '../features/ownership/vips/failover-runner.ts'
import { Memo } from '../base/memo.ts'
import type { ReloadJson } from '../base/schema/control-api.ts'
import type { ControlPlane } from '../control/control-plane.ts'
import type { Files } from '../host/files.ts'
import type { HostDatapath } from '../host/forwarding.ts'
import type { Host } from '../host/host.ts'
import { ServiceStore } from '../state/services/store.ts'
import { serviceTableOf } from '../state/services/table.ts'
import { isAnnouncedElsewhere, isPublishedElsewhere } from '../state/successors.ts'
import type { ClusterState } from '../state/cluster-state.ts'
import { errorLines, sentenceOf } from '../base/errors.ts'
import type { RecordedEvent } from '../base/event-log.ts'
import type { HealthWatch } from '../features/health/checks/health-watch.ts'
import type { Logger } from '../base/log.ts'
import type { Cluster } from '../features/members/cluster.ts'
import type { DnsUpdates } from '../features/ownership/dns/dns-updates.ts'
import type { Drain } from '../features/maintenance/drain/drain.ts'
import type { Supervisor } from '../host/process/supervisor.ts'
import type { Warnings } from '../base/warnings.ts'
import { type Expired, Withdrawals } from './withdrawals.ts'

export interface ReloaderParts {
  failover: Pick<FailoverRunner, 'setHooks'>
  names: Pick<DnsUpdates, 'update'>
  cluster: Pick<Cluster, 'adopt'> & { policy: Pick<Cluster['policy'], 'isSet'> }
  control: Pick<ControlPlane, 'adopt'> & { readonly clusterState: Pick<ClusterState, 'addresses' | 'members'> }
  drain: Pick<Drain, 'live'>
  /** Resets the connections that have outlasted their withdrawal. */
  endExpired: (expired: () => Expired) => Promise<void>
  datapath: Pick<HostDatapath, 'setProbeKeys'>
  health: Pick<HealthWatch, 'update'>
  log: Logger
  note: (event: RecordedEvent) => void
  warnings: Pick<Warnings, 'raise' | 'clear'>
  /** Its status line explains a reload that failed, because `systemctl reload` prints no details. */
  supervisor: Pick<Supervisor, 'status'>
}

export class Reloader {
  /** The services in force, including those that are being withdrawn. */
  readonly services: ServiceStore
  readonly #host: Pick<Host, 'clock' | 'files'>
  readonly #read: () => ConfigFile
  readonly #log: Logger
  readonly #withdrawals = new Withdrawals()
  #parts: ReloaderParts | undefined
  #config: ConfigFile
  /** `#config` with the VIPs that are being withdrawn. */
  #effective: Config
  readonly #checked = new Memo<void>()
  #source: Pick<ServiceSource, 'over'> | undefined
  /** Public IP learned from peers. It applies if the file does not set `reachedAt`. */
  #reachedAt: string | undefined
  /** Whether a reload was requested before the components were connected. */
  #isPending = false
  #isFinishing = false

  /** @param read rereads the configuration */
  constructor(host: Pick<Host, 'clock' | 'files'>, config: ConfigFile, read: () => ConfigFile, log: Logger) {
    this.#config = config
    this.#effective = this.#withdrawals.over(config)
    this.services = new ServiceStore(serviceTableOf(config).all)
    this.#host = host
    this.#read = read
    this.#log = log
  }

  /** The active configuration, excluding VIPs that are being withdrawn. */
  get config(): Config {
    return this.#source?.over(this.#effective) ?? this.#config
  }

  /** Takes the VIPs from this source, and leaves `services` to it. Call it before `connect`. */
  useSource(source: Pick<ServiceSource, 'over'>): void {
    this.#source = source
  }

  /** Applies a change of the source. @throws GossipError E_GOSSIP_FACTS, in which case the VIPs have not changed */
  followSource(): void {
    this.#apply(this.#parts!, this.config)
  }

  /** Whether `reachedAt` was learned from peers. */
  get isReachLearned(): boolean {
    return this.#reachedAt !== undefined
  }

  /**
   * Applies a public IP learned from peers. Use it only if the file does not set `reachedAt`.
   * @returns false, without changing anything, if the address is incompatible with the rest of the configuration
   * @throws GossipError E_GOSSIP_FACTS, also without changing anything
   */
  learnReach(reachedAt: string): boolean {
    const before = this.#config
    const configured = this.isReachLearned ? { ...before, reachedAt: undefined } : before
    const config = withReach(configured, reachedAt)
    if (config === undefined) return false
    if (this.#parts === undefined) this.#effective = this.#withdrawals.over(config)
    else if (reachOf(config) !== reachOf(before)) this.#adopt(this.#parts, config, this.#withdrawals)
    this.#config = config
    this.#reachedAt = reachedAt
    return true
  }

  /** Connects the components that a reload updates, and runs a reload that was requested earlier. */
  connect(parts: ReloaderParts): void {
    this.#parts = parts
    if (this.#isPending) this.reloadQuietly()
  }

  /** Rereads and applies the configuration file. @throws if it is invalid; the old configuration then stays active */
  reload(): ReloadJson {
    const parts = this.#parts
    this.#isPending = parts === undefined
    if (parts === undefined) return { changed: [], needRestart: [] }
    try {
      const result = this.#reload(parts)
      const partial = result.needRestart.length === 0 ? undefined : partialText(result)
      if (partial === undefined) parts.warnings.clear('restart-needed')
      else parts.warnings.raise('restart-needed', partial)
      parts.supervisor.status(partial ?? '')
      return result
    } catch (error) {
      parts.supervisor.status(`reload failed, and nothing was applied: ${sentenceOf(error)}`)
      throw error
    }
  }

  #reload(parts: ReloaderParts): ReloadJson {
    let isReachConfigured = false
    const {
      config,
      keys,
      changed: reloaded,
      needRestart,
    } = reread(this.#host.files, this.#config, () => {
      const next = this.#read()
      isReachConfigured = next.reachedAt !== undefined
      return withReach(next, this.#reachedAt) ?? next
    })
    const withdrawals = this.#withdrawals.copy()
    withdrawals.note(this.#config, config, this.#host.clock.boottimeMs())
    this.#adopt(parts, config, withdrawals)
    parts.cluster.adopt(config, keys)
    parts.datapath.setProbeKeys(keys.probeKeys)
    parts.failover.setHooks(config.hooks)
    parts.names.update(config)
    parts.log.level = config.log.level
    this.#config = config
    if (isReachConfigured) this.#reachedAt = undefined
    this.#withdrawals.become(withdrawals)
    const overridden = parts.cluster.policy.isSet ? reloaded.filter((key) => key.startsWith('policy.')) : []
    const changed = reloaded.filter((key) => !overridden.includes(key))
    const result = { changed, needRestart, ...(overridden.length > 0 && { overridden }) }
    const withdrawn = this.#withdrawals.names()
    const allowed = config.gossip.allow?.length ?? null
    const facts = { keys: keys.fingerprints, allowed, ...result, ...(withdrawn.length > 0 && { withdrawn }) }
    const message =
      needRestart.length === 0 ? 'configuration reloaded' : 'configuration reloaded, but some keys need a restart'
    this.#log.info({ event: 'reloaded', ...facts }, message)
    const whole = changed.length === 0 ? message : `${message}: ${changed.join(', ')}`
    parts.note({ type: 'reloaded', why: needRestart.length === 0 ? whole : partialText(result) })
    return result
  }

  /** Reloads in response to a signal. Errors are logged, because there is no caller to return them to. */
  reloadQuietly(): void {
    try {
      this.reload()
    } catch (error) {
      for (const line of errorLines(error))
        this.#log.error({ event: 'reload-failed', reason: line }, 'reload failed; keeping the previous configuration')
    }
  }

  /** Removes withdrawn VIPs and services once their connections have finished. Call it every second. */
  async finishWithdrawals(): Promise<void> {
    const parts = this.#parts
    if (parts === undefined || this.#isFinishing || this.#withdrawals.isEmpty) return
    this.#isFinishing = true
    try {
      const here = await parts.drain.live()
      const at = (address: string): number =>
        isAnnouncedElsewhere(parts.control.clusterState, address) ? Infinity : here.at(address)
      const live = { ...here, at }
      const elsewhere = (address: string): boolean => isPublishedElsewhere(parts.control.clusterState, address)
      const nowMs = this.#host.clock.boottimeMs()
      await parts
        .endExpired(() => this.#withdrawals.expired(elsewhere, nowMs))
        .catch((error: unknown) =>
          this.#log.warn({ event: 'withdrawn', error }, 'failed to reset the remaining connections'),
        )
      const before = this.#withdrawals.names()
      if (!this.#withdrawals.finish(live, elsewhere, nowMs)) return
      this.#adopt(parts, this.#config, this.#withdrawals)
      const still = new Set(this.#withdrawals.names())
      const gone = before.filter((name) => !still.has(name))
      this.#log.info(
        { event: 'withdrawn', gone },
        'removed withdrawn VIPs or services: their connections finished or the drain timed out',
      )
    } finally {
      this.#isFinishing = false
    }
  }

  /**
   * Updates the components that may reject a configuration, and rolls back on failure. Runs before all other updates.
   */
  #adopt(parts: ReloaderParts, file: ConfigFile, withdrawals: Withdrawals): void {
    const before = {
      config: this.#source?.over(this.#effective) ?? this.#effective,
      table: this.services.current.table,
    }
    const effective = withdrawals.over(file)
    if (this.#source === undefined) this.services.replace(withdrawals.servicesOver(file))
    try {
      this.#apply(parts, this.#source?.over(effective) ?? effective)
    } catch (error) {
      if (this.#source === undefined) this.services.replace(before.table.all)
      this.#checkHealth(parts, before.config)
      throw error
    }
    this.#effective = effective
  }

  #apply(parts: ReloaderParts, config: Config): void {
    this.#checkHealth(parts, config)
    parts.control.adopt(config)
  }

  /** A change of backend nodes alone does not concern the health checks. */
  #checkHealth({ health }: ReloaderParts, config: Config): void {
    const { table } = this.services.current
    this.#checked.get([config, table], () => health.update(config, table))
  }
}

function partialText({ changed, needRestart }: ReloadJson): string {
  const applied = changed.length === 0 ? '' : ` (applied: ${changed.join(', ')})`
  return `configuration only partly reloaded${applied}; restart the daemon to apply ${needRestart.join(', ')}`
}

export interface Reloaded {
  /** The configuration to apply: new values for reloadable keys, old values for all other keys. */
  config: ConfigFile
  keys: ClusterKeys
  /** Changed keys that take effect now, such as `services` or `log.level`. */
  changed: string[]
  /** Changed keys that take effect only after a restart. */
  needRestart: string[]
}

/** Reloadable keys by dotted path. */
const RELOADED = new Map(KEYS.flatMap(({ path, reload }) => (reload === undefined ? [] : [[path.join('.'), reload]])))

/** Whether adding or removing a whole section is reloadable, which requires all of its keys to be reloadable. */
function isReloadedWhole(section: string): boolean {
  const keys = KEYS.filter(({ path }) => path.length > 1 && path[0] === section)
  return keys.length > 0 && keys.every(({ reload }) => reload === true)
}

type Tree = Readonly<Record<string, unknown>>

/**
 * Rereads the configuration and merges it into the active one.
 * @param read reads the new configuration
 * @throws NodeError if the configuration or a key file is invalid
 */
export function reread(files: Files, current: ConfigFile, read: () => ConfigFile): Reloaded {
  const next = read()
  const keys = readClusterKeys(files, next)
  const waiting = new Set<string>()
  for (;;) {
    const merged = mergedOf(current, next, waiting)
    // Mixing old and new values can give an invalid configuration. For example, a new VIP may lie in a new address
    // range, and the range takes effect only after a restart.
    const broken = checkRules(merged.config as Sections).flatMap(({ path }) => [
      String(path[0]),
      path.slice(0, 2).map(String).join('.'),
    ])
    const offenders = merged.changed.filter((key) => broken.includes(key))
    if (offenders.length === 0) return { ...merged, keys }
    for (const key of offenders) waiting.add(key)
  }
}

/** Merges two configurations key by key. @param waiting reloadable keys that must keep their old value */
function mergedOf(current: ConfigFile, next: ConfigFile, waiting: ReadonlySet<string>): Omit<Reloaded, 'keys'> {
  const changed: string[] = []
  const needRestart: string[] = []
  const isLive = (key: string) => {
    const reload = RELOADED.get(key)
    if (reload === undefined && isReloadedWhole(key)) return !waiting.has(key)
    // In NAT mode, some keys are not reloadable, because the fallback eBPF program is loaded with the services that
    // were configured at startup.
    return !waiting.has(key) && (reload === true || (reload === 'not with nat' && current.addressing !== 'nat'))
  }
  /** Returns the new value if `key` is reloadable, otherwise the old value. */
  const choose = (key: string, before: unknown, after: unknown): unknown => {
    if (JSON.stringify(before) === JSON.stringify(after)) return before
    if (key !== '' && !key.includes('.') && !RELOADED.has(key) && isSection(before) && isSection(after))
      return merge(`${key}.`, before, after)
    ;(isLive(key) ? changed : needRestart).push(key)
    return isLive(key) ? after : before
  }
  const merge = (prefix: string, before: Tree, after: Tree): Tree => {
    const names = new Set([...Object.keys(before), ...Object.keys(after)])
    const chosen = [...names].map((name) => [name, choose(`${prefix}${name}`, before[name], after[name])] as const)
    return Object.fromEntries(chosen.filter(([, value]) => value !== undefined))
  }
  // The cast is safe, because every key comes from one of two configurations with the same shape.
  const config = merge('', current, next) as ConfigFile
  return { config, changed, needRestart }
}

function isSection(value: unknown): value is Tree {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}
