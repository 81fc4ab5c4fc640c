/**
 * Holds the active configuration and puts each change in force: a reload, a shared document, a learned public IP or the
 * end of a withdrawal. All of them go through `#adopt`, which updates the components that can still reject a change
 * (the member record has size limits). A reload is atomic: on any error the old configuration stays active.
 *
 * The services of a shared document replace those of the file (docs/configuration.md).
 */
import { isDeepStrictEqual } from 'node:util'
import { yieldToIo } from '../../../system/event-loop.ts'
import { createTurns } from '../../../system/turns.ts'
import { CheckFiles } from '../../features/configuration/check-files.ts'
import { rereadClusterKeys, type ClusterKeys } from '../../features/members/cluster-keys.ts'
import { NEEDS_RESTART, recordProblems, resolveOnHost } from '../../features/configuration/host-services.ts'
import { editsError, ReplacedServices } from '../../features/configuration/replaced-services.ts'
import type { ServiceSource } from '../../features/kubernetes/daemon-interface.ts'
import { reachOf, withReach } from '../../features/members/reached-at.ts'
import type { ConfigFile, Config } from '../../base/config/keys.ts'
import type { FailoverRunner } from '../../features/ownership/vips/failover-runner.ts'
import { Transition } from '../../features/configuration/transition.ts'
import { stagedServices } from '../../state/services/staged.ts'
import { Memo } from '../../base/memo.ts'
import type { ReloadJson } from '../../base/schema/control-api.ts'
import type { ControlPlane } from '../../control/control-plane.ts'
import type { HostDatapath } from '../../host/forwarding.ts'
import type { Host } from '../../host/host.ts'
import { ServiceStore } from '../../state/services/store.ts'
import { ServiceTable, serviceTableOf } from '../../state/services/table.ts'
import { isAnnouncedElsewhere, isListedElsewhere, retiredVips } from '../../state/successors.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { errorLines, NodeError, problemsOf, sentenceOf, type Problem } from '../../base/errors.ts'
import type { RecordedEvent } from '../../base/event-log.ts'
import type { HealthWatch } from '../../features/health/checks/health-watch.ts'
import type { Logger } from '../../base/log.ts'
import type { Cluster } from '../../features/members/cluster.ts'
import type { DnsUpdates } from '../../features/ownership/dns/dns-updates.ts'
import type { Drain } from '../../features/maintenance/drain/drain.ts'
import type { Supervisor } from '../../host/process/supervisor.ts'
import type { Warnings } from '../../base/warnings.ts'
import { partialText, reloadedTexts, withNotInForce } from './reload-texts.ts'
import { reread, underDocument } from './reread.ts'
import { type Expired, Withdrawals } from './withdrawals.ts'
import { HostDefaults } from '../../features/configuration/host-defaults.ts'

export interface ReloaderParts {
  failover: Pick<FailoverRunner, 'setHooks'>
  names: Pick<DnsUpdates, 'update'>
  cluster: Pick<Cluster, 'adopt' | 'keys'> & { policy: Pick<Cluster['policy'], 'isSet'> }
  control: Pick<ControlPlane, 'adopt'> & { readonly clusterState: Pick<ClusterState, 'addresses' | 'members' | 'own'> }
  drain: Pick<Drain, 'live'>
  /** Resets the connections that have outlasted their withdrawal. */
  endExpired: (expired: () => Expired) => Promise<void>
  datapath: Pick<HostDatapath, 'setProbeKeys'>
  health: Pick<HealthWatch, 'update'>
  record: Pick<ControlPlane['record'], 'setTransitionStep'>
  /** Returns why the datapath cannot enforce a gate, if it cannot. */
  obstacle: () => string | undefined
  /** Returns the firewall rules that a configuration would hide, or undefined if it adds no target port or anchor. */
  checkFirewall?: ((config: ConfigFile) => Promise<Problem[]> | undefined) | undefined
  log: Logger
  note: (event: RecordedEvent) => void
  warnings: Pick<Warnings, 'raise' | 'clear'>
  /** Its status line explains a reload that failed, because `systemctl reload` prints no details. */
  supervisor: Pick<Supervisor, 'status'>
}

type ReloaderHost = Pick<Host, 'clock' | 'files' | 'facts'>

export class Reloader {
  /** The services in force, including those that are being withdrawn. */
  readonly services: ServiceStore
  readonly defaults: HostDefaults
  readonly checkFiles: CheckFiles
  readonly #inTurn = createTurns()
  readonly #host: ReloaderHost
  readonly #read: () => ConfigFile
  readonly #log: Logger
  readonly #withdrawals = new Withdrawals()
  #parts: ReloaderParts | undefined
  readonly #listeners: ((error?: unknown) => unknown)[] = []
  /** Has the services in force. */
  #config: ConfigFile
  #fileServices: ConfigFile['services']
  /** The services of the shared document. */
  #shared: readonly unknown[] | undefined
  readonly #replaced: ReplacedServices
  #problems: Problem[] = []
  #transition: Transition | undefined
  /** `#config` with the VIPs that are being withdrawn. */
  #effective: Config
  readonly #checked = new Memo<void>()
  #source: Pick<ServiceSource, 'over'> | undefined
  /** Public IP learned from peers. It applies if the file does not set `reachedAt`. */
  #reachedAt: string | undefined
  /** Whether a reload was requested before the components were connected. */
  #isPending = false
  #isFinishing = false
  /** The supervisor's status line once a new document has outdated `SERVICES_NOT_IN_FORCE`. */
  #laterStatus: string | undefined

  /** @param read rereads the configuration */
  constructor(host: ReloaderHost, file: ConfigFile, read: () => ConfigFile, log: Logger) {
    this.defaults = new HostDefaults(host, file)
    const config = withFallback(host, this.defaults.fill(file))
    this.checkFiles = new CheckFiles(host.files, config)
    this.#config = config
    this.#fileServices = config.services
    this.#effective = this.#withdrawals.over(config)
    this.services = new ServiceStore(serviceTableOf(config).all)
    this.#replaced = new ReplacedServices(host.files, config.stateDirectory, log)
    this.#host = host
    this.#read = read
    this.#log = log
  }

  /** The active configuration, excluding VIPs that are being withdrawn. */
  get config(): Config {
    return this.#source?.over(this.#effective) ?? this.#config
  }

  /** The active configuration with the services in force. */
  get active(): ConfigFile {
    return this.#config
  }

  /** The active configuration with the services of the file. */
  get file(): ConfigFile {
    return { ...this.#config, services: this.#fileServices }
  }

  get isShared(): boolean {
    return this.#shared !== undefined
  }

  /** What this node cannot honor of the shared document. */
  get sharedProblems(): Problem[] {
    return this.#problems
  }

  /** Whether `useShared` has taken full effect. */
  get isInForce(): boolean {
    return this.#transition === undefined
  }

  /** Returns why this node would not honor these services, or with `null` those of its file. Changes nothing. */
  checkShared(shared: readonly unknown[] | null): Problem[] {
    const { services, problems } = this.#resolve(shared, this.file)
    const record = this.#parts?.control.clusterState.members.find(({ self }) => self)?.record
    return record === undefined ? problems : [...problems, ...recordProblems(record, services)]
  }

  /** Like `checkShared`, for the host's firewall rules. */
  checkSharedFirewall(shared: readonly unknown[] | null): Promise<Problem[]> | undefined {
    return this.#parts?.checkFirewall?.({ ...this.#config, services: this.#resolve(shared, this.file).services })
  }

  /** Puts a document's services in force as far as possible, or with `null` those of the file. Never throws. */
  useShared(shared: readonly unknown[] | null): void {
    const parts = this.#parts
    const { services, problems } = this.#resolve(shared, this.file)
    const config = { ...this.#config, services }
    if (shared === null) this.#replaced.end()
    else this.#replaced.begin(this.file)
    this.#shared = shared ?? undefined
    this.#problems = problems
    if (this.#laterStatus !== undefined) parts?.supervisor.status(this.#laterStatus)
    if (problems.includes(NEEDS_RESTART)) return
    try {
      const withdrawals = this.#withdrawals.copy()
      if (this.#isServing) withdrawals.note(this.#config, config, this.#host.clock.boottimeMs())
      if (parts === undefined) this.services.replace(serviceTableOf(config).all)
      else this.#adoptStage(parts, config, withdrawals, this.#transitionTo(config, withdrawals))
      this.#withdrawals.become(withdrawals)
      this.#config = config
    } catch (error) {
      this.#problems = [...problems, ...problemsOf(error)]
    }
  }

  /** Returns undefined if the order of the nodes does not matter. */
  #transitionTo(config: ConfigFile, withdrawals: Withdrawals): Transition | undefined {
    if (!this.#isServing) return undefined
    const current = new ServiceTable(this.#withdrawals.servicesOver(this.#config))
    const transition = new Transition(current, this.#transition, this.#host.clock.boottimeMs())
    return servicesAt(transition, config, withdrawals).some((one) => one.transition) ? transition : undefined
  }

  /** Takes the next step of a transition, if it is due. Call it several times a second. */
  advance(isReady: () => boolean): void {
    const [parts, transition] = [this.#parts!, this.#transition]
    if (transition === undefined) return
    const action = transition.advance(parts.control.clusterState.members, isReady, this.#host.clock.boottimeMs())
    try {
      if (action === undefined) parts.record.setTransitionStep(transition.step)
      else this.#adoptStage(parts, this.#config, this.#withdrawals, action === 'switch' ? transition : undefined)
    } catch (error) {
      // A CA file has disappeared, for example. The node stays a backend for both definitions until a reload.
      this.#problems = [...this.#problems, ...problemsOf(error)]
    }
  }

  #adoptStage(parts: ReloaderParts, config: ConfigFile, withdrawals: Withdrawals, transition?: Transition): void {
    this.#transition = transition
    try {
      if (transition) parts.record.setTransitionStep(transition.step)
      this.#adopt(parts, config, withdrawals)
      if (!transition) this.#log.info({ event: 'services-in-force' }, 'the changed services are in force')
    } catch (error) {
      if (transition === undefined) throw error
      this.#log.warn({ event: 'reloaded', error }, 'cannot serve the old and the new services together; switching now')
      this.#adoptStage(parts, config, withdrawals)
    } finally {
      parts.record.setTransitionStep(this.#transition?.step)
    }
  }

  get #isServing(): boolean {
    return this.#parts?.control.clusterState.own.announces === true
  }

  #resolve(shared: readonly unknown[] | null, file: ConfigFile) {
    const fixed = this.#config.addressing === 'nat' && this.#isServing ? this.#config.services : undefined
    return resolveOnHost(shared, file, { files: this.checkFiles, obstacle: this.#parts?.obstacle(), fixed })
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
    const configured = this.isReachLearned ? { ...this.file, reachedAt: undefined } : this.file
    const file = withReach(configured, reachedAt)
    if (file === undefined) return false
    const config = { ...file, services: before.services }
    if (this.#parts === undefined) this.#effective = this.#withdrawals.over(config)
    else if (reachOf(config) !== reachOf(before)) this.#adopt(this.#parts, config, this.#withdrawals)
    this.#config = config
    this.#reachedAt = reachedAt
    return true
  }

  /** Advertises VIPs that the file does not list. @throws GossipError E_GOSSIP_FACTS, without changing anything */
  keepVips(keptVips: readonly string[]): void {
    const config = { ...this.#config, keptVips }
    if (this.#parts === undefined) this.#effective = this.#withdrawals.over(config)
    else this.#adopt(this.#parts, config, this.#withdrawals)
    this.#config = config
  }

  /** Connects the components that a reload updates, and runs a reload that was requested earlier. */
  connect(parts: ReloaderParts): void {
    this.#parts = parts
    // The datapath is known only now.
    if (this.#shared) this.#problems = this.#resolve(this.#shared, this.file).problems
    else this.#replaced.end()
    if (this.#isPending) void this.reloadQuietly()
  }

  /** Rereads and applies the configuration file. @throws if it is refused; the old configuration then stays active */
  async reload(): Promise<ReloadJson> {
    const parts = this.#parts
    this.#isPending = parts === undefined
    if (parts === undefined) return { changed: [], needRestart: [] }
    let result: ReloadJson
    try {
      result = await this.#inTurn(() => this.#readAndApply(parts))
    } catch (error) {
      this.#laterStatus = undefined
      parts.supervisor.status(`reload failed, and nothing was applied: ${sentenceOf(error)}`)
      for (const listener of this.#listeners) await listener(error)
      throw error
    }
    const partial = partialText(result)
    if (partial === undefined) parts.warnings.clear('restart-needed')
    else parts.warnings.raise('restart-needed', partial)
    parts.supervisor.status(withNotInForce(partial, result))
    this.#laterStatus = result.notInForce && (partial ?? '')
    for (const listener of this.#listeners) await listener()
    return result
  }

  /** Refuses a target port or an anchor that would hide a firewall rule (docs/bound-servers.md). */
  async #readAndApply(parts: ReloaderParts): Promise<ReloadJson> {
    for (let checked: ConfigFile | undefined; ;) {
      const inUse = parts.cluster.keys
      const { next, keys } = await this.#load()
      const pending = isDeepStrictEqual(next, checked) ? undefined : parts.checkFirewall?.(this.#reread(next).config)
      if (pending === undefined) {
        await yieldToIo()
        // A step of a key rotation has outdated the keys that were read.
        if (inUse !== parts.cluster.keys) continue
        return this.#reload(parts, next, keys)
      }
      const problems = await pending
      if (problems.length > 0) throw new NodeError('E_CONFIG_INVALID', problems[0]!.message, { problems })
      // The file may have been edited in the meantime.
      checked = next
    }
  }

  /** Reads all that a reload needs from the disk. @throws NodeError if the file or a key file is invalid */
  async #load(parsed?: ConfigFile): Promise<{ next: ConfigFile; keys: ClusterKeys }> {
    const { files } = this.#host
    const next = parsed ?? (await files.load(this.#read))
    await this.checkFiles.refresh(next)
    return { next, keys: await files.load(() => rereadClusterKeys(files, next)) }
  }

  /** Calls and awaits the listener after every reload, with the error of one that failed. */
  onReload(listener: (error?: unknown) => unknown): void {
    this.#listeners.push(listener)
  }

  /**
   * Returns what a reload would change, without changing anything.
   * @returns also the configuration after the reload, and the edits of `services` for which a reload would fail
   * @throws if the file is invalid
   */
  async preview(parsed?: ConfigFile): Promise<ReloadJson & { config: ConfigFile; edits: string[] }> {
    const { result, config, edits } = this.#reread((await this.#load(parsed)).next)
    return { ...result, config, edits }
  }

  #reread(written: ConfigFile) {
    const next = this.defaults.fill(written)
    const { keptVips, localClientsFallback } = this.config
    const file = { ...(withReach(next, this.#reachedAt) ?? next), ...(keptVips && { keptVips }), localClientsFallback }
    const shared = this.#shared
    const { config, ...result } = reread(this.file, file)
    if (shared === undefined) return { config, problems: [], result, edits: [] }
    const resolve = (on: ConfigFile) => this.#resolve(shared, on)
    const document = { resolve, services: this.#config.services, problems: this.#problems }
    const { services, ...under } = underDocument({ config, ...result }, file, document)
    return { ...under, edits: this.#replaced.editsOf(file, services) }
  }

  #reload(parts: ReloaderParts, next: ConfigFile, keys: ClusterKeys): ReloadJson {
    const { config: written, problems, result: merged, edits } = this.#reread(next)
    const config = withFallback(this.#host, written)
    if (edits.length > 0) throw editsError(edits)
    const reloaded = merged.changed
    const retired = retiredVips(parts.control.clusterState, this.#config, config)
    const withdrawals = this.#withdrawals.copy()
    withdrawals.note(this.#config, config, this.#host.clock.boottimeMs())
    this.#adopt(parts, config, withdrawals)
    parts.cluster.adopt(config, keys)
    parts.datapath.setProbeKeys(keys.probeKeys)
    parts.failover.setHooks(config.hooks)
    parts.names.update(config)
    parts.log.level = config.log.level
    this.#config = config
    this.#fileServices = this.isShared ? next.services : config.services
    if (this.isShared) this.#replaced.accept(next)
    this.#problems = problems
    if (next.reachedAt !== undefined) this.#reachedAt = undefined
    this.#withdrawals.become(withdrawals)
    const overridden = parts.cluster.policy.isSet ? reloaded.filter((key) => key.startsWith('policy.')) : []
    const changed = reloaded.filter((key) => !overridden.includes(key))
    const result = {
      ...merged,
      changed,
      ...(overridden.length > 0 && { overridden }),
      ...(retired.length > 0 && { retired }),
    }
    const withdrawn = this.#withdrawals.names()
    const allowed = config.gossip.allow?.length ?? null
    const facts = { keys: keys.fingerprints, allowed, ...result, ...(withdrawn.length > 0 && { withdrawn }) }
    const { message, why } = reloadedTexts(result)
    this.#log.info({ event: 'reloaded', ...facts }, message)
    parts.note({ type: 'reloaded', why })
    return result
  }

  /** Reloads in response to a signal. Errors are logged, because there is no caller to return them to. */
  async reloadQuietly(): Promise<void> {
    try {
      await this.reload()
    } catch (error) {
      for (const line of errorLines(error))
        this.#log.error({ event: 'reload-failed', reason: line }, 'reload failed; keeping the previous configuration')
    }
  }

  /** Removes withdrawn VIPs and services once their connections have finished. Call it every second. */
  async finishWithdrawals(): Promise<void> {
    const parts = this.#parts
    if (parts === undefined || this.#isFinishing || this.#withdrawals.isEmpty || !this.isInForce) return
    this.#isFinishing = true
    try {
      const here = await parts.drain.live()
      const at = (address: string): number =>
        isAnnouncedElsewhere(parts.control.clusterState, address) ? Infinity : here.at(address)
      const live = { ...here, at }
      const elsewhere = (address: string): boolean => isListedElsewhere(parts.control.clusterState, address)
      const nowMs = this.#host.clock.boottimeMs()
      await parts
        .endExpired(() => this.#withdrawals.expired(elsewhere, nowMs))
        .catch((error: unknown) =>
          this.#log.warn({ event: 'withdrawn', error }, 'failed to reset the remaining connections'),
        )
      const before = this.#withdrawals.names()
      if (this.#transition !== undefined || !this.#withdrawals.finish(live, elsewhere, nowMs)) return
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
    if (this.#source === undefined) this.services.replace(servicesAt(this.#transition, file, withdrawals))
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

function withFallback({ facts }: ReloaderHost, file: ConfigFile): ConfigFile & Config {
  return facts === undefined ? file : { ...file, localClientsFallback: facts.localClientsFallback(file) }
}

function servicesAt(transition: Transition | undefined, config: ConfigFile, withdrawals: Withdrawals) {
  const services = withdrawals.servicesOver(config)
  return transition === undefined ? services : stagedServices(transition, new ServiceTable(services), config)
}
