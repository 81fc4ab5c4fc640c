/**
 * The daemon's lifecycle: starts the components in an order that preserves client connections, runs, and exits by
 * restart or stop (../host/process/exits.ts). If a startup step fails, the earlier steps are rolled back. Under a
 * supervisor, the host keeps serving until the next start attempt.
 *
 *   lock ─▶ keys ─▶ probe seeds ─▶ gossip (state: starting) ─▶ repair, sysctls, VIPs ─▶ datapath ─▶ recover local
 *        flows ─▶ steering ─▶ allow RSTs ─▶ accept flows from peers, announce preferred VIPs ─▶ …
 *
 * If the datapath or the control plane fails later, the process exits immediately and the node fails open: the guard
 * process removes the steering filters, and the kernel serves connections locally.
 */
import { createHostSetup, DEVICE_ADDRESS } from '../../datapath/host/host-setup.ts'
import { removeHalfWritten } from '../../system/files/atomic-file.ts'
import { createCommands } from '../../system/linux/command.ts'
import { boottimeMs } from '../../system/linux/libc.ts'
import type { KernelLink, LinkTable } from '../../system/linux/links.ts'
import { checkHost } from '../../system/linux/preflight.ts'
import { releaseProgramPages } from '../../system/linux/program-pages.ts'
import { parseIpv4 } from '../../system/ip/bytes.ts'
import { AnycastBeacons } from '../../datapath/paths/anycast-beacons.ts'
import { generateIdentity, parseIdentity } from '../../gossip/members/identity.ts'
import type { ServiceSource } from '../features/kubernetes/daemon-interface.ts'
import { AttachmentFollower } from '../host/links/attachment-follower.ts'
import { readClusterKeys, type ClusterKeys } from '../features/members/cluster-keys.ts'
import { Cluster } from '../features/members/cluster.ts'
import { serveObservedAddresses, isReachOpen, readReach } from '../features/members/reached-at.ts'
import { resolveSeeds } from '../features/members/seed-names.ts'
import type { EarlyStart } from './early-start.ts'
import { errorLines, exitCodeOf, NodeError } from '../base/errors.ts'
import { EventLog } from '../base/event-log.ts'
import {
  attachmentsAtStart,
  HostTable,
  leftoverAddresses,
  readBootId,
  withIpv6,
  type HostAttachment,
  type LeftoverAddresses,
} from '../host/links/host-facts.ts'
import type { HostFollower } from '../control/host-follower.ts'
import { quarantineUntrustedFiles } from '../host/files/owners.ts'
import { Saver } from '../host/files/saver.ts'
import { loadOrCreateIdentity } from '../features/members/identity-file.ts'
import { createLogger, type Logger } from '../base/log.ts'
import { escapeInvisible } from '../base/text.ts'
import { Programs } from '../../datapath/kernel/programs.ts'
import { initialState } from '../features/ownership/floating-ips/saved-state.ts'
import { advertisedOf, readVerdicts } from '../features/ownership/roles/verdict-file.ts'
import { ownRecord, STARTING } from '../state/own-record.ts'
import { redirectedFlows } from '../state/successors.ts'
import { raisePriority } from '../host/process/priority.ts'
import { ResourceWatch } from './resources.ts'
import { Rounds } from './rounds.ts'
import { acquireSingleInstance } from '../host/process/single-instance.ts'
import { supervisorOf } from '../host/process/supervisor.ts'
import { UndoList } from './undo-list.ts'
import { VERSION } from '../base/version.ts'
import { Warnings } from '../base/warnings.ts'
import { makeMesh, type WireguardMesh } from '../features/tunnels/wireguard/mesh.ts'
import type { Config, ConfigFile } from '../base/config/keys.ts'
import { probeSeeds } from '../../gossip/links/seeds.ts'
import type { Metrics } from '../interfaces/api/metrics.ts'
import { HELLO_INTERVAL_MS, OtherClusters } from '../features/ownership/vips/other-clusters.ts'
import { BringUp } from './bring-up.ts'
import { hasRoutingDaemon, UNANNOUNCED } from '../host/links/routing-daemon.ts'
import { chooseDatapath } from './datapath-choice.ts'
import { DeviceWatch } from './datapath-watch.ts'
import {
  STOPPED_EXIT_CODE,
  type Exit,
  type ExitRequests,
  aborted,
  catchStopSignals,
  onReload,
} from '../host/process/exits.ts'
import { waitUntilDrained, ClientResets, waitForPropagation, PROPAGATION_MS, servedOf } from './graceful-stop.ts'
import { OwnersWatch } from './owners-watch.ts'
import { makeParts, type DaemonParts } from './parts.ts'
import { PublicIpWatch } from './public-ip-watch.ts'
import { Reloader } from './reload.ts'
import { startServers } from './servers.ts'
import { createServiceSource } from './service-source.ts'
import { LOAD_SAMPLE_MS } from '../base/constants.ts'

/** Extra shutdown time requested from the supervisor for cleanup, on top of the time that the drain used. */
const UNDO_MS = 30_000
/**
 * Delay after startup before unused program pages are released from memory. The gossip connections are established by
 * then.
 */
const SETTLED_MS = 10_000
/** Interval between checks that a routing daemon is running to announce the anycast VIPs. */
const ANNOUNCED_MS = 30_000
/** Interval between ownership and permission checks of the daemon's files. */
const OWNERS_MS = 10_000
/** Minimum interval between queries to peers for this node's public IP. */
const REACH_MS = 1_000
/** Interval between checks for changes in the served ports and VIPs. */
const NOTE_SERVED_MS = 1_000

/**
 * Runs the daemon until shutdown, and resolves with the exit code. A signal during startup aborts the startup after the
 * current step. Rejects with an error that has an error code.
 * @param read rereads the configuration on SIGHUP
 * @param supervised whether a supervisor restarts the daemon when it exits
 * @param early the early start, if the datapath is already forwarding packets
 */
export async function runDaemon(
  config: ConfigFile,
  read: () => ConfigFile,
  supervised: boolean,
  early?: EarlyStart,
): Promise<number> {
  const log = early?.log ?? createLogger(config.log)
  const exits = catchStopSignals(supervised, (): boolean => daemon.isUninstalled)
  // The CLI already tried to raise the priority, but before logging was available. Try again so that a failure is
  // logged.
  const refused = raisePriority()
  if (refused !== undefined)
    log.info({ event: 'priority', error: refused }, 'failed to raise the process priority; continuing')
  const daemon = new Daemon(new Reloader(config, read, log), log, exits, supervised, early)
  onReload(() => daemon.reload())
  process.on('uncaughtException', (error) => daemon.die('bug', error))
  await daemon.start()
  await aborted(exits.asked)
  const failures = await daemon.end()
  if (failures.length > 0) throw failures[0]
  return supervised && exits.request?.exit === 'stop' ? STOPPED_EXIT_CODE : 0
}

/** Startup state after the node has joined the cluster. */
interface Joined {
  table: LinkTable
  attachments: HostAttachment[]
  left: LeftoverAddresses
  keys: ClusterKeys
  mesh: WireguardMesh | undefined
  cluster: Cluster
  reach: PublicIpWatch
}

class Daemon {
  readonly #reloader: Reloader
  readonly #log: Logger
  readonly #exits: ExitRequests
  readonly #supervised: boolean
  readonly #early: EarlyStart | undefined
  readonly #undo: UndoList
  readonly #rounds = new Rounds((event, error) => this.die(event, error))
  readonly #warnings = new Warnings()
  readonly #supervisor = supervisorOf(process.env)
  readonly #eventLog: EventLog
  readonly #owners: OwnersWatch
  #parts: DaemonParts | undefined
  #follower: HostFollower | undefined
  #bringUp: BringUp | undefined
  #source: ServiceSource | undefined
  readonly #startedMs = boottimeMs()
  #serving = false
  #ending = false

  constructor(reloader: Reloader, log: Logger, exits: ExitRequests, supervised: boolean, early?: EarlyStart) {
    this.#early = early
    this.#reloader = reloader
    this.#log = log
    this.#exits = exits
    this.#supervised = supervised
    this.#undo = new UndoList(log)
    this.#eventLog = new EventLog({ log, now: boottimeMs })
    this.#owners = new OwnersWatch(this.#warnings, log)
  }

  get isUninstalled(): boolean {
    return this.#source?.isUninstalled ?? false
  }

  /**
   * Starts the daemon. If shutdown is requested during startup, rolls back and returns normally, even if a step failed.
   */
  async start(): Promise<void> {
    try {
      await this.#start()
    } catch (error) {
      const { request } = this.#exits
      // Under a supervisor, roll back as for a restart: the host keeps serving, and the next start may succeed.
      await this.#undoAll(request?.exit ?? (this.#supervised ? 'restart' : 'stop'))
      if (request === undefined) throw error
    }
  }

  async #start(): Promise<void> {
    const joined = await this.#join()
    const { bringUp, parts, metrics, clients } = await this.#assemble(joined)
    this.#exits.asked.throwIfAborted()
    this.#follower = await bringUp.run()
    this.#follow(joined, parts, metrics, this.#follower)
    this.#rounds.every(NOTE_SERVED_MS, () => clients.note(servedOf(parts.control.clusterState)))
    this.#rounds.every(ANNOUNCED_MS, () => {
      if (this.#reloader.config.anycast.length === 0 || hasRoutingDaemon()) this.#warnings.clear('anycast')
      else this.#warnings.raise('anycast', UNANNOUNCED)
    })
    this.#rounds.every(OWNERS_MS, () => this.#owners.check(this.#reloader.config))
    this.#rounds.every(REACH_MS, () => joined.reach.poll(() => redirectedFlows(parts.control.clusterState)))
    this.#detectOtherClusters(joined)
    this.#followSource(joined, parts)
    const { aliveEveryMs } = this.#supervisor
    if (aliveEveryMs !== undefined) this.#rounds.every(aliveEveryMs, () => this.#supervisor.alive())
    this.#supervisor.ready()
    this.#serving = true
    const policy = joined.cluster.policy.policy.name
    this.#eventLog.note({ type: 'started', why: `version ${VERSION}, policy ${policy}` })
    const { name, published: announces } = this.#reloader.config
    const { id } = joined.cluster.membership
    this.#log.info({ event: 'started', name, id, version: VERSION, announces, policy }, 'serving')
    setTimeout(() => void releaseProgramPages().catch(() => undefined), SETTLED_MS).unref()
  }

  async #openSource(): Promise<void> {
    const { config, services } = this.#reloader
    const source = await createServiceSource({
      config,
      services,
      env: process.env,
      log: this.#log,
      warnings: this.#warnings,
    })
    if (source === undefined) return
    this.#source = source
    this.#undo.add(
      'service source',
      () => source.close(true),
      () => source.close(false),
    )
    await source.open(this.#exits.asked)
    this.#reloader.useSource(source)
  }

  #followSource({ cluster: { membership } }: Joined, { control, forgetting }: DaemonParts): void {
    const source = this.#source
    if (source === undefined) return
    const [changed, reload] = [() => this.#reloader.followSource(), () => this.#reloader.reloadQuietly()]
    source.follow({ membership, control, forgetting, changed, reload })
    this.#rounds.every(LOAD_SAMPLE_MS, () => source.tick())
  }

  /** Periodically probes the anycast VIPs, to detect another cluster that uses the same addresses. */
  #detectOtherClusters({ cluster }: Joined): void {
    const beacons = new AnycastBeacons(parseIpv4(this.#reloader.config.nodeAddress))
    const close = (): void => beacons.close()
    this.#undo.add('greetings', close, close)
    const others = new OtherClusters({
      greetings: beacons,
      anycast: () => this.#reloader.config.anycast,
      keys: () => cluster.keys.probeKeys,
      warnings: this.#warnings,
      log: this.#log,
    })
    this.#rounds.every(HELLO_INTERVAL_MS, () => others.tick(boottimeMs()))
  }

  /** Joins the cluster without serving traffic yet. Does not change the host's network configuration. */
  async #join(): Promise<Joined> {
    const [undo, eventLog, warnings, log] = [this.#undo, this.#eventLog, this.#warnings, this.#log]
    const { asked } = this.#exits
    const reloader = this.#reloader
    if (this.#early === undefined) await checkHost(createCommands())
    asked.throwIfAborted()
    const lock = this.#early?.lock ?? (await acquireSingleInstance())
    undo.add('lock', () => lock.release())
    // Quarantining files is safe here, because the single-instance lock guarantees that no other daemon writes to them.
    quarantineUntrustedFiles(reloader.config)
    await this.#openSource()
    const reachedBefore = isReachOpen(reloader.config) ? readReach(reloader.config) : undefined
    if (reachedBefore !== undefined) reloader.learnReach(reachedBefore)
    const { config } = reloader
    for (const directory of [config.stateDirectory, config.runtimeDirectory])
      await removeHalfWritten(directory).catch(() => undefined)
    const keys = readClusterKeys(config)
    const table = new HostTable(config)
    table.open()
    undo.add('link table', () => table.close())
    const interfaces = table.read()
    const attachments = attachmentsAtStart(config, interfaces)
    const left = leftoverAddresses(config, withIpv6(interfaces))
    const { endpoints: seeds } = await resolveSeeds(config.gossip.seeds)
    const isAnybodyThere = await checkSeeds(seeds, config, keys.contents)
    asked.throwIfAborted()
    const isAllowed = (key: Uint8Array): boolean => config.gossip.allow?.includes(idOf(key)) ?? false
    const identity = await loadOrCreateIdentity(config.stateDirectory, generateIdentity, isAllowed)
    if (identity.save !== undefined) {
      const harm = 'the node identity is not saved and will change at the next start'
      const saver = new Saver({ write: identity.save, about: 'identity-file', harm, log, warnings })
      void saver.save()
      undo.add('identity file', () => saver.stop({ once: true }))
    }
    const mesh = makeMesh({ config, isNewNode: identity.created, log, warnings, note: (event) => eventLog.note(event) })
    // Untrusted files have been quarantined by now, so the check can report them.
    this.#owners.check(config)
    // Only a new node waits to learn its public IP, because the node IP is not advertised during the wait. A node that
    // was already in the cluster must keep advertising its node IP, because peers are still serving connections to that
    // address.
    const isReachAsked = identity.created && isAnybodyThere && isReachOpen(config) && !reloader.isReachLearned
    const recordBy = (by: Config) =>
      ownRecord(by, reloader.services.current.table, attachments, readBootId(), {
        ...STARTING,
        ...advertisedOf(readVerdicts(config.runtimeDirectory, readBootId())),
        wireguardKey: mesh?.publicKeyBefore,
        floatingIps: initialState(config, readBootId())?.record,
      })
    // Hosts at different providers may have the same private IP, so do not publish the node IP until the public IP is
    // known.
    const record = recordBy(isReachAsked ? { ...config, publishNodeAddress: false } : config)
    const { key: privateKey } = identity
    const cluster = await Cluster.create({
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
    const { membership } = cluster
    const endAnswers = serveObservedAddresses(membership, boottimeMs)
    const reach = new PublicIpWatch({
      membership,
      seeds: () => cluster.seeds,
      reloader,
      eventLog,
      log,
      warnings,
      now: boottimeMs,
    })
    undo.add('address that others reach', async () => {
      endAnswers()
      await reach.close()
    })
    if (isReachAsked) {
      await reach.first(asked)
      membership.setRecord(recordBy(reloader.config))
      asked.throwIfAborted()
    }
    return { table, attachments, left, keys, mesh, cluster, reach }
  }

  /** Creates and connects all components and starts the API servers. `dpr status` works after this step. */
  async #assemble({ attachments, left, keys, mesh, cluster }: Joined) {
    const [reloader, undo, eventLog, warnings, exits, log] = [
      this.#reloader,
      this.#undo,
      this.#eventLog,
      this.#warnings,
      this.#exits,
      this.#log,
    ]
    const { config } = reloader
    const { runtimeDirectory } = config
    const early = this.#early
    const indices = attachments.map(({ ifindex }) => ifindex)
    const choice = early?.choice ?? chooseDatapath(config, indices, log)
    const { classifier, delivery } = choice
    const closeClassifier = (): void => {
      classifier.close()
      delivery?.close()
    }
    undo.add('classifier', closeClassifier, closeClassifier, true)
    const loopbackProgram = classifier instanceof Programs && delivery ? classifier.fd('dpr_loopback') : undefined
    const { device } = config.datapath
    const host =
      early?.host ?? createHostSetup({ runtimeDirectory, device, log, classifier, delivery, loopbackProgram })
    const parts = makeParts({
      reloader,
      attachments,
      left,
      keys,
      cluster,
      mesh,
      choice,
      early,
      exits,
      undo,
      eventLog,
      log,
      warnings,
      supervisor: this.#supervisor,
    })
    this.#parts = parts
    const datapathFailed = (error: unknown) => this.die('engine-failed', error)
    if (early !== undefined) early.failed = datapathFailed
    const clients = new ClientResets({ runtimeDirectory, log, warnings })
    const bringUp = new BringUp({
      parts,
      attachments,
      isEarly: early !== undefined,
      host,
      membership: cluster.membership,
      reloader,
      left,
      undo,
      warnings,
      log,
      clients,
      asked: exits.asked,
      datapathFailed,
    })
    this.#bringUp = bringUp
    const steering = () => bringUp.steering
    const metrics = await startServers({
      parts,
      reloader,
      cluster,
      choice,
      exits,
      eventLog,
      warnings,
      undo,
      steering,
      startedMs: this.#startedMs,
    })
    return { bringUp, parts, metrics, clients }
  }

  /** Starts the periodic tasks that track changes in the cluster, the host and the configuration. */
  #follow({ table, attachments, mesh, cluster }: Joined, parts: DaemonParts, metrics: Metrics, follower: HostFollower) {
    const [reloader, eventLog, warnings, log] = [this.#reloader, this.#eventLog, this.#warnings, this.#log]
    const { config } = reloader
    const made = { name: config.datapath.device, mac: () => parts.datapath.deviceMac(), address: DEVICE_ADDRESS }
    const device = new DeviceWatch(made, (error) => this.die('engine-failed', error))
    const known = (interfaces: KernelLink[]) => mesh?.checkDevices(interfaces) ?? interfaces
    const watched = { changed: () => table.changed(), read: () => known(device.check(table.read())) }
    const interfaces = new AttachmentFollower({ config, table: watched, attachments, log, warnings })
    const resources = new ResourceWatch([config.stateDirectory, config.runtimeDirectory], warnings, eventLog)
    const rest = { reloader, resources, warnings, eventLog, log }
    this.#rounds.start({ ...parts, cluster, metrics, follower, interfaces, ...rest })
  }

  reload(): void {
    if (this.#ending) return
    // Do not report readiness to the supervisor while startup is still in progress.
    if (this.#serving) this.#supervisor.reloading(Number(process.hrtime.bigint() / 1_000n))
    this.#reloader.reloadQuietly()
    if (this.#serving) this.#supervisor.ready()
  }

  /** Shuts down as requested (restart or stop). Idempotent. @returns the errors of failed cleanup steps */
  async end(): Promise<unknown[]> {
    const { exit, by } = this.#exits.request!
    this.#supervisor.stopping()
    if (this.#serving) await this.#leave(exit, by)
    this.#supervisor.extend(UNDO_MS)
    const failures = await this.#undoAll(exit)
    if (failures.length > 0) return failures
    const message =
      exit === 'restart' ? 'exited for restart; the next daemon takes over' : 'stopped; all host changes were reverted'
    this.#log.info({ event: exit === 'restart' ? 'ended' : 'stopped', by }, message)
    return []
  }

  /** First phase of shutdown, before any cleanup: notifies peers of a restart, or drains before a stop. */
  async #leave(exit: Exit, by: string): Promise<void> {
    this.#eventLog.note({ type: exit === 'restart' ? 'restarting' : 'stopping', why: `requested by ${by}` })
    if (exit === 'restart') {
      this.#log.info({ event: 'restarting', by }, 'restarting; the host keeps serving until the next daemon starts')
      this.#parts?.control.record.restart()
      await this.#source?.handOver()
      await Promise.all([
        this.#bringUp?.prepareForRestart(),
        waitForPropagation(this.#parts?.control.clusterState.members ?? []),
      ])
    } else {
      this.#log.info({ event: 'stopping', by }, 'stopping; draining connections, then reverting all host changes')
      await this.#drain()
    }
  }

  async #drain(): Promise<void> {
    const [log, supervisor] = [this.#log, this.#supervisor]
    const { drainTimeoutMs } = this.#reloader.config.exits
    if (this.#parts === undefined) return
    const { drain } = this.#parts
    const { hurried } = this.#exits
    const leftMs = () => this.#exits.leftMs(drainTimeoutMs)
    const moveMs = this.#reloader.config.floatingIps?.moveTimeoutMs
    const wait = { drain, leftMs, moveMs, heardMs: PROPAGATION_MS, hurried, log, supervisor, nowMs: boottimeMs }
    await waitUntilDrained(wait).catch((error: unknown) =>
      log.warn({ event: 'draining', error }, 'failed to count the remaining connections'),
    )
  }

  async #undoAll(exit: Exit): Promise<unknown[]> {
    this.#ending = true
    this.#rounds.stop()
    await this.#follower?.stop()
    return this.#undo.undoAll(exit)
  }

  /**
   * Exits immediately on a fatal error; the guard process then removes the steering filters. During shutdown the error
   * is only logged, so that the more thorough regular cleanup can finish.
   */
  die(event: string, error: unknown): void {
    if (this.#ending) {
      this.#log.error({ event, error }, 'fatal error during shutdown; continuing cleanup')
      return
    }
    this.#log.fatal({ event, error }, 'fatal error; exiting, and the guard process will remove the steering filters')
    this.#log.flush()
    for (const line of errorLines(error)) console.error(escapeInvisible(line))
    // If the datapath hangs, use SIGKILL. `process.exit` waits for the packet thread, so the process would never exit
    // and the guard process would never remove the steering filters.
    if (event === 'engine-hung') process.kill(process.pid, 'SIGKILL')
    process.exit(exitCodeOf(error))
  }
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
async function checkSeeds(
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
