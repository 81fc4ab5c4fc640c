/**
 * Kubernetes as the source of this node's services and VIPs. Only daemons with a `kubernetes` section load this folder.
 *
 *     API server ─▶ watches.ts ─┬─▶ store-feed.ts, preferred-owners.ts ────▶ service store and VIPs of the daemon
 *     state-file.ts ────────────╯                 ╰─▶ controller.ts ─▶ statuses and Events
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { exists } from '../../../system/files/reads.ts'
import { boottimeMs } from '../../../system/linux/libc.ts'
import { NODE_VIPS_MAX, type Config } from '../../base/config/keys.ts'
import { Memo } from '../../base/memo.ts'
import { isUnmet } from '../../state/cluster-state.ts'
import { errorLines } from '../../base/errors.ts'
import { Saver } from '../../host/files/saver.ts'
import { rendezvous } from '../../state/name-hashes.ts'
import { announcedByMs } from '../../state/successors.ts'
import { ApiClient, failureText } from './client.ts'
import { Controller } from './controller.ts'
import type { ServiceSource, SourceOptions, SourceParts } from './daemon-interface.ts'
import { HostPorts } from './host-ports.ts'
import { keepClusterKey, syncClusterKey } from './key-secret.ts'
import { familyOf, type KubeObjects } from './objects.ts'
import { PreferredOwners } from './preferred-owners.ts'
import { serveProbes } from './probe-server.ts'
import { nodeIpsOf } from './scope.ts'
import { StoreFeed } from './store-feed.ts'
import { emptyStateDirectory, readState, writeState } from './state-file.ts'
import type { PlanInputs } from './status-plan.ts'
import { Watches, type SliceChange } from './watches.ts'

/** How long a start or exit waits for the API server if it can do without. */
const API_WAIT_MS = 2_000
const POLL_MS = 50
/** Minimum interval between writes of the state file. An exit writes it too. */
const SAVE_MS = 2_000
/** Maximum time that an exiting daemon waits for peers to take over its VIPs. */
const HANDOVER_MS_MAX = 15_000
/** Time for neighbors to learn the new VIP owners. Until then, this node passes their packets on. */
const HANDOVER_SETTLE_MS = 1_000

export class KubernetesSource implements ServiceSource {
  readonly #options: SourceOptions
  readonly #config: PlanInputs['config']
  readonly #client: ApiClient
  readonly #watches: Watches
  readonly #feed: StoreFeed
  readonly #owners: PreferredOwners
  readonly #saver: Saver
  /** The objects of the last full update; undefined until the API server or the state file has provided them. */
  #objects: KubeObjects | undefined
  /** Only in node-IP mode. */
  #hostPorts: HostPorts | undefined
  /** The port guard that has been applied, and the host's ports that the store takes into account. */
  #followed: Partial<Pick<HostPorts, 'guard' | 'used'>> = {}
  #nodeIps: Partial<Pick<Config, 'nodeAddress' | 'nodeAddressIpv6'>> = {}
  readonly #overlay = new Memo<Config>()
  readonly #ranking = new Memo<void>()
  #running: { parts: SourceParts; controller: Controller } | undefined
  #stopProbes: (() => void) | undefined
  /** The changes since the last tick. Any change other than that of an EndpointSlice takes a full update. */
  #changes: SliceChange[] | 'all' = []
  /** Whether the key file has changed since the daemon read it. */
  #isKeyNew = false
  #isApplied = true
  #saveDueMs = Infinity

  /** @throws NodeError E_CONFIG_INVALID if this is not a pod */
  constructor(options: SourceOptions) {
    const { config, env, log, warnings } = options
    const { name, stateDirectory } = config
    const kubernetes = config.kubernetes!
    this.#options = options
    this.#config = { ...config, kubernetes }
    this.#client = new ApiClient(kubernetes, env)
    this.#watches = new Watches({
      client: this.#client,
      node: name,
      resourceName: kubernetes.resourceName,
      changed: (kind, slice) => {
        if (slice === undefined) this.#changes = 'all'
        else if (this.#changes !== 'all') this.#changes.push(slice)
        if (kind !== 'endpointslices') this.#running?.controller.invalidate()
      },
      failed: (kind, reason) => this.#report(kind, reason && `cannot watch ${kind}; keeping the last state: ${reason}`),
    })
    const { value: saved, problem } = readState(stateDirectory)
    if (problem !== undefined) log.warn({ event: 'kubernetes', reason: problem }, 'cannot load the saved state')
    this.#feed = new StoreFeed(this.#config, options.services)
    this.#owners = new PreferredOwners(kubernetes, rendezvous, saved?.published)
    if (saved !== undefined) this.#adopt(saved)
    this.#saver = new Saver({
      write: () => writeState(stateDirectory, { ...this.#currentObjects(), published: [...this.#owners.own] }),
      about: 'kubernetes-file',
      harm: 'cannot save the Services for a start without the API server',
      log,
      warnings,
    })
  }

  /** The first start on a node waits for the API server, however long that takes. */
  async open(aborted: AbortSignal): Promise<void> {
    const { name, clusterKeyFile, kubernetes, publishNodeAddress } = this.#config
    this.#stopProbes = await serveProbes(kubernetes.probePort, () => this.#whyNotReady())
    this.#watches.start()
    let hasKey = false
    void this.#syncKey().then(() => {
      hasKey = true
      return keepClusterKey(this.#client, kubernetes.resourceName, clusterKeyFile, (reason) =>
        this.#report('secret', reason),
      )
    })
    const endMs = boottimeMs() + API_WAIT_MS
    const canDoWithout = () => boottimeMs() >= endMs && this.#objects !== undefined && exists(clusterKeyFile)
    const isOpen = () => (hasKey && this.#watches.isSynced) || canDoWithout()
    while (!isOpen()) await sleep(POLL_MS, undefined, { signal: aborted })
    this.#isKeyNew = false
    this.#readWatches()
    if (publishNodeAddress === true) await this.#observePorts()
    const self = this.#objects!.nodes.find((node) => node.name === name)
    const ips = self === undefined ? [] : nodeIpsOf(self, kubernetes)
    const [ipv4, ipv6] = ['IPv4', 'IPv6'].map((family) => ips.find((ip) => familyOf(ip) === family))
    if (ipv4 === undefined) return
    this.#nodeIps = {
      ...(kubernetes.nodeAddressType === 'ExternalIP' && { nodeAddress: ipv4 }),
      ...(publishNodeAddress === true && ipv6 !== undefined && { nodeAddressIpv6: ipv6 }),
    }
  }

  over(configured: Config): Config {
    const published = this.#owners.own
    const portGuard = this.#followed.guard
    return this.#overlay.get([configured, published, portGuard], () => ({
      ...configured,
      ...this.#nodeIps,
      published,
      ...(portGuard !== undefined && { portGuard }),
    }))
  }

  follow(parts: SourceParts): void {
    const { log } = this.#options
    const failed = (task: string, reason: string | undefined) => this.#report(task, reason)
    const [config, client, watches] = [this.#config, this.#client, this.#watches]
    this.#running = {
      parts,
      controller: new Controller({ ...parts, config, client, watches, hostPorts: this.#hostPorts, log, failed }),
    }
    this.tick()
  }

  tick(): void {
    const { parts, controller } = this.#running!
    if (this.#isKeyNew) parts.reload()
    this.#isKeyNew = false
    const { services } = this.#options
    const [stored, published] = [services.current, this.#owners.own]
    this.#readWatches()
    this.#followPorts()
    const [{ table }, { nodes }] = [services.current, this.#objects!]
    const staleAtMs = this.#watches.areNodesCurrent ? undefined : Math.floor(boottimeMs() / 1_000) * 1_000
    this.#ranking.get([table, nodes, parts.membership.version(), staleAtMs], () => {
      const vips = [...new Set(table.all.flatMap(({ vips: own = [] }) => own))].slice(0, NODE_VIPS_MAX)
      this.#owners.update(vips, parts.membership.members(), nodes, staleAtMs)
    })
    if (stored !== services.current || published !== this.#owners.own) {
      this.#isApplied = false
      this.#saveSoon()
    }
    if (!this.#isApplied) this.#apply(parts)
    controller.tick(this.#objects!)
    if (boottimeMs() < this.#saveDueMs) return
    this.#saveDueMs = Infinity
    void this.#saver.save()
  }

  checkUninstalled(): Promise<boolean> {
    return this.#watches.checkUninstalled(boottimeMs)
  }

  async handOver(): Promise<void> {
    const { parts, controller } = this.#running!
    void controller.stop()
    const endMs = boottimeMs() + HANDOVER_MS_MAX
    const isOwner = (): boolean => this.#owners.hasSuccessor && parts.control.clusterState.announced.length > 0
    if (!isOwner()) return
    while (isOwner() && boottimeMs() < endMs) await sleep(POLL_MS)
    await sleep(Math.max(HANDOVER_SETTLE_MS, announcedByMs(parts.control.clusterState) - boottimeMs()))
  }

  async close(isStop: boolean): Promise<void> {
    this.#stopProbes?.()
    await Promise.race([this.#running?.controller.stop(), sleep(API_WAIT_MS, undefined, { ref: false })])
    this.#client.close()
    await this.#hostPorts?.close()
    if (this.#saveDueMs < Infinity) void this.#saver.save()
    await this.#saver.stop({ once: true })
    if (isStop && this.#watches.isUninstalled) await emptyStateDirectory(this.#config.stateDirectory)
  }

  #readWatches(): void {
    const changes = this.#changes
    if (!this.#watches.isSynced || changes.length === 0) return
    this.#changes = []
    if (this.#running === undefined) this.#saveSoon()
    if (changes === 'all') this.#adopt(this.#watches.objects())
    else this.#feed.changeSlice(...changes)
  }

  #adopt(objects: KubeObjects): void {
    this.#objects = objects
    const services = objects.services.filter((service) => this.#hostPorts?.excludes(service) !== true)
    this.#feed.replace({ ...objects, services })
  }

  /** The first host plan needs the guard, or it would replace the previous daemon's table with one that has none. */
  async #observePorts(): Promise<void> {
    this.#hostPorts = new HostPorts({
      config: this.#config,
      client: this.#client,
      objects: () => this.#objects!,
      failed: (task, reason) => this.#report(task, reason),
      nowMs: boottimeMs,
    })
    await this.#hostPorts.current()
    this.#followPorts()
  }

  #followPorts(): void {
    if (this.#hostPorts === undefined) return
    this.#hostPorts.tick()
    const [{ guard, used }, before] = [this.#hostPorts, this.#followed]
    this.#followed = { guard, used }
    if (guard !== before.guard) this.#isApplied = false
    if (used !== before.used) this.#adopt(this.#currentObjects())
  }

  #currentObjects(): KubeObjects {
    return this.#watches.isSynced ? this.#watches.objects() : this.#objects!
  }

  #saveSoon(): void {
    this.#saveDueMs = Math.min(this.#saveDueMs, boottimeMs() + SAVE_MS)
  }

  /** A change that the member record has no space for is tried again in every tick. */
  #apply({ changed }: SourceParts): void {
    try {
      changed()
      this.#isApplied = true
      this.#report('apply', undefined)
    } catch (error) {
      this.#report('apply', `cannot apply the Services: ${errorLines(error)[0]}`)
    }
  }

  /** Resolves when the key file matches the Secret, or the client is closed. */
  async #syncKey(): Promise<void> {
    const { kubernetes, clusterKeyFile } = this.#config
    while (!this.#client.closed.aborted) {
      try {
        this.#isKeyNew = await syncClusterKey(this.#client, kubernetes.resourceName, clusterKeyFile)
        return this.#report('secret', undefined)
      } catch (error) {
        this.#report(
          'secret',
          `cannot get the cluster key from Secret ${kubernetes.resourceName}: ${failureText(error)}`,
        )
        await sleep(API_WAIT_MS, undefined, { ref: false })
      }
    }
  }

  /** A rolling update must not go on to the next node before this one can take over from it. */
  #whyNotReady(): string | undefined {
    if (this.#running === undefined) return this.#options.warnings.texts[0] ?? 'starting'
    const { self, known } = this.#running.parts.control.clusterState
    if (self.member.record.accepts.length === 0 && self.member.record.draining) return 'not serving'
    const unmet = known.find(({ status, path }) => isUnmet(status, path))
    return unmet && `probing the path to ${unmet.member.record.name}`
  }

  /** Shows a task's failure in `dpr status`, and logs when it begins, changes or ends. */
  #report(task: string, failure: string | undefined): void {
    const { log, warnings } = this.#options
    if (this.#client.closed.aborted) return
    if (failure === undefined) {
      if (warnings.clear('kubernetes-failed', { key: task })) log.info({ event: 'kubernetes', task }, 'recovered')
    } else if (warnings.raise('kubernetes-failed', `Kubernetes: ${failure}`, { key: task })) {
      log.warn({ event: 'kubernetes', task }, failure)
    }
  }
}
