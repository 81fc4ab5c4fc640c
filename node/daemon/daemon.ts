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
import type { ServiceSource } from '../features/kubernetes/daemon-interface.ts'
import { AccessFollower, type AccessFollowerOptions } from '../features/access/access-follower.ts'
import type { Host } from '../host/host.ts'
import type { ConfigSource, DaemonContext } from './context.ts'
import type { EarlyStart } from './start/early-start.ts'
import { ConditionLog } from '../base/conditions/condition-log.ts'
import { conditionJson } from '../base/conditions/condition.ts'
import { errnoOf } from '../base/errors.ts'
import { EventLog } from '../base/event-log.ts'
import type { HostFollower } from '../control/host-follower.ts'
import { joinCluster, type Joined } from './start/join.ts'
import { Rounds } from './rounds.ts'
import type { Supervisor } from '../host/process/supervisor.ts'
import { UndoList } from './undo-list.ts'
import { VERSION } from '../base/version.ts'
import { Warnings } from '../base/warnings.ts'
import type { ConfigFile } from '../base/config/keys.ts'
import { BringUp } from './start/bring-up.ts'
import {
  STOPPED_EXIT_CODE,
  type Exit,
  ExitRequests,
  aborted,
  catchStopSignals,
  onReload,
} from '../host/process/exits.ts'
import { waitUntilDrained, ClientResets, waitForPropagation, PROPAGATION_MS } from './graceful-stop.ts'
import { OwnersWatch } from './watches/owners-watch.ts'
import { makeParts, type DaemonParts } from './parts.ts'
import { Reloader } from './reload/reload.ts'
import { startServers } from './servers.ts'
import { createServiceSource } from './start/service-source.ts'
import { startTasks } from './tasks.ts'
import { LOAD_SAMPLE_MS } from '../base/constants.ts'

/** Extra shutdown time requested from the supervisor for cleanup, on top of the time that the drain used. */
const UNDO_MS = 30_000
/**
 * Delay after startup before unused program pages are released from memory. The gossip connections are established by
 * then.
 */
const SETTLED_MS = 10_000
/** Start errors after which the node leaves the cluster, because the next start would fail too. */
const REFUSALS: ReadonlySet<unknown> = new Set(['E_DOCUMENT_UNTRUSTED', 'E_PEER_TOO_OLD'])

/**
 * Runs the daemon until shutdown, and resolves with the exit code. A signal during startup aborts the startup after the
 * current step. Rejects with an error that has an error code.
 * @param supervised whether a supervisor restarts the daemon when it exits
 * @param early the early start, if the datapath is already forwarding packets
 */
export async function runDaemon(
  host: Host,
  config: ConfigFile,
  configSource: ConfigSource,
  supervised: boolean,
  early?: EarlyStart,
): Promise<number> {
  const log = early?.log ?? host.process.createLogger(config.log)
  const exits = new ExitRequests(host.clock.boottimeMs)
  const eventLog = new EventLog({ log, now: host.clock.boottimeMs })
  const conditionLog = new ConditionLog(log, eventLog, host.clock.boottimeMs)
  const context = {
    host,
    reloader: new Reloader(host, config, configSource.read, log),
    configSource,
    early,
    exits,
    undo: new UndoList(log),
    eventLog,
    conditionLog,
    log,
    warnings: new Warnings((condition) => conditionLog.raise(conditionJson(condition, 0, config.name))),
  }
  const daemon = new Daemon(context, supervised)
  catchStopSignals(host.process, exits, supervised, () => daemon.checkUninstalled())
  // The CLI already tried to raise the priority, but before logging was available. Try again so that a failure is
  // logged.
  const refused = host.resources.raisePriority()
  if (refused !== undefined)
    log.info({ event: 'priority', error: refused }, 'failed to raise the process priority; continuing')
  onReload(host.process, () => void daemon.reload())
  host.process.onUncaught((error) => daemon.die('bug', error))
  await daemon.start()
  await aborted(exits.asked)
  const failures = await daemon.end()
  if (failures.length > 0) throw failures[0]
  if (exits.request?.error !== undefined) throw exits.request.error
  return supervised && exits.request?.exit === 'stop' ? STOPPED_EXIT_CODE : 0
}

class Daemon {
  readonly #context: DaemonContext
  readonly #supervised: boolean
  readonly #rounds = new Rounds((event, error) => this.die(event, error))
  readonly #supervisor: Supervisor
  readonly #owners: OwnersWatch
  #parts: DaemonParts | undefined
  #follower: HostFollower | undefined
  #access: AccessFollower | undefined
  #bringUp: BringUp | undefined
  #source: ServiceSource | undefined
  readonly #startedMs: number
  #serving = false
  #ending = false

  constructor(context: DaemonContext, supervised: boolean) {
    const { host, warnings } = context
    this.#context = context
    this.#supervised = supervised
    this.#supervisor = host.process.supervisor
    this.#startedMs = host.clock.boottimeMs()
    this.#owners = new OwnersWatch(host.directories, warnings)
  }

  checkUninstalled(): Promise<boolean> | undefined {
    return this.#source?.checkUninstalled()
  }

  /**
   * Starts the daemon. If shutdown is requested during startup, rolls back and returns normally, even if a step failed.
   */
  async start(): Promise<void> {
    try {
      await this.#start()
    } catch (error) {
      const { request } = this.#context.exits
      // Under a supervisor, roll back as for a restart: the host keeps serving, and the next start may succeed.
      const mayReturn = this.#supervised && !REFUSALS.has(errnoOf(error))
      await this.#undoAll(request?.exit ?? (mayReturn ? 'restart' : 'stop'))
      if (request === undefined) throw error
    }
  }

  async #start(): Promise<void> {
    const { exits, reloader, host, eventLog, log } = this.#context
    await this.#lock()
    await this.#openSource()
    const joined = await joinCluster(this.#context, this.#owners, this.#supervised)
    const { bringUp, parts, servers, clients, setup } = await this.#assemble(joined)
    exits.asked.throwIfAborted()
    await parts.awaitDocument()
    await parts.hashKey.start()
    parts.keptVips.tick()
    this.#follower = await bringUp.run()
    parts.noteServing()
    this.#access = this.#createAccessFollower(parts.bans)
    const followers = { setup, follower: this.#follower, access: this.#access, owners: this.#owners }
    const datapathFailed = (error: unknown) => this.die('engine-failed', error)
    startTasks(this.#rounds, { ...this.#context, ...followers, ...servers, joined, parts, clients, datapathFailed })
    this.#followSource(joined, parts)
    const { aliveEveryMs } = this.#supervisor
    if (aliveEveryMs !== undefined) this.#rounds.every(aliveEveryMs, () => this.#supervisor.alive())
    this.#supervisor.ready()
    this.#serving = true
    const policy = joined.cluster.policy.policy.name
    eventLog.note({ type: 'started', why: `version ${VERSION}, policy ${policy}` })
    const { name, published: announces } = reloader.config
    const { id } = joined.cluster.membership
    log.info({ event: 'started', name, id, version: VERSION, announces, policy }, 'serving')
    setTimeout(() => void host.resources.releaseProgramPages().catch(() => undefined), SETTLED_MS).unref()
  }

  async #openSource(): Promise<void> {
    const { reloader, host, log, warnings, undo, exits } = this.#context
    const { config, services } = reloader
    const source = await createServiceSource({
      config,
      services,
      env: host.process.env,
      log,
      warnings,
    })
    if (source === undefined) return
    this.#source = source
    undo.add(
      'service source',
      () => source.close(true),
      () => source.close(false),
    )
    await source.open(exits.asked)
    reloader.useSource(source)
  }

  #followSource({ cluster: { membership } }: Joined, { control, forgetting }: DaemonParts): void {
    const { reloader } = this.#context
    const source = this.#source
    if (source === undefined) return
    const [changed, reload] = [() => reloader.followSource(), () => void reloader.reloadQuietly()]
    source.follow({ membership, control, forgetting, changed, reload })
    this.#rounds.every(LOAD_SAMPLE_MS, () => source.tick())
  }

  /** Makes sure that the host can run a daemon, and that this daemon is its only one. */
  async #lock(): Promise<void> {
    const { host, reloader, early, exits, undo } = this.#context
    if (early === undefined) await host.process.preflight()
    exits.asked.throwIfAborted()
    const lock = early?.lock ?? (await host.process.lock())
    undo.add('lock', () => lock.release())
    // Quarantining files is safe here, because the single-instance lock guarantees that no other daemon writes to them.
    host.directories.quarantineUntrusted(reloader.config)
  }

  /** Creates and connects all components and starts the API servers. `dpr status` works after this step. */
  async #assemble(joined: Joined) {
    const { host, reloader, early, exits, undo, warnings, log } = this.#context
    const { config } = reloader
    const setup = early?.setup ?? joined.choice.createSetup()
    const wiring = { ...this.#context, ...joined, config, membership: joined.cluster.membership }
    const parts = makeParts(wiring)
    this.#parts = parts
    const datapathFailed = (error: unknown) => this.die('engine-failed', error)
    if (early !== undefined) early.failed = datapathFailed
    const clients = new ClientResets({
      files: host.files,
      bootId: host.bootId,
      end: (sockets) => parts.endConnections({ sockets }),
      localClients: parts.localClients,
      isHostEnding: host.process.isHostShuttingDown,
      runtimeDirectory: config.runtimeDirectory,
      log,
      warnings,
    })
    // This step runs after the host changes have been reverted.
    undo.add('late local clients', () => clients.endLocalClients())
    const isEarly = early !== undefined
    const bringUp = new BringUp({ ...wiring, parts, isEarly, setup, clients, asked: exits.asked, datapathFailed })
    this.#bringUp = bringUp
    const steering = () => bringUp.steering
    const isHostUpdated = () => this.#follower?.isUpdated === true
    const servers = await startServers({ ...wiring, parts, steering, isHostUpdated, startedMs: this.#startedMs })
    return { bringUp, parts, servers, clients, setup }
  }

  #createAccessFollower(bans: AccessFollowerOptions['bans']): AccessFollower | undefined {
    const { host, reloader, warnings, log } = this.#context
    const { config } = reloader
    const lists = config.kubernetes ? undefined : host.forwarding.accessTable?.(config.runtimeDirectory)
    const { stateDirectory } = config
    return lists && new AccessFollower({ table: lists, bans, files: host.files, stateDirectory, log, warnings })
  }

  async reload(): Promise<void> {
    const { host, reloader } = this.#context
    if (this.#ending) return
    // Do not report readiness to the supervisor while startup is still in progress.
    if (this.#serving) this.#supervisor.reloading(host.clock.monotonicMs() * 1_000)
    await reloader.reloadQuietly()
    if (this.#serving) this.#supervisor.ready()
  }

  /** Shuts down as requested (restart or stop). Idempotent. @returns the errors of failed cleanup steps */
  async end(): Promise<unknown[]> {
    const { exits, host, reloader, log } = this.#context
    const { exit, by } = exits.request!
    this.#supervisor.stopping()
    if (this.#serving) await this.#leave(exit, by)
    this.#supervisor.extend(UNDO_MS)
    const failures = await this.#undoAll(exit)
    if (failures.length > 0) return failures
    const lists = await host.forwarding.accessTable?.(reloader.config.runtimeDirectory).state()
    const except = lists === 'installed' ? ', except the access lists, which stay in force' : ''
    const message =
      exit === 'restart'
        ? 'exited for restart; the next daemon takes over'
        : `stopped; all host changes were reverted${except}`
    log.info({ event: exit === 'restart' ? 'ended' : 'stopped', by }, message)
    return []
  }

  /** First phase of shutdown, before any cleanup: notifies peers of a restart, or drains before a stop. */
  async #leave(exit: Exit, by: string): Promise<void> {
    const { eventLog, log } = this.#context
    eventLog.note({ type: exit === 'restart' ? 'restarting' : 'stopping', why: `requested by ${by}` })
    if (exit === 'restart') {
      log.info({ event: 'restarting', by }, 'restarting; the host keeps serving until the next daemon starts')
      this.#parts?.control.record.restart()
      await this.#source?.handOver()
      await Promise.all([
        this.#bringUp?.prepareForRestart(),
        waitForPropagation(this.#parts?.control.clusterState.members ?? []),
      ])
    } else {
      log.info({ event: 'stopping', by }, 'stopping; draining connections, then reverting all host changes')
      await this.#drain()
    }
  }

  async #drain(): Promise<void> {
    const { reloader, exits, host, log } = this.#context
    const supervisor = this.#supervisor
    const { drainTimeoutMs } = reloader.config.exits
    if (this.#parts === undefined) return
    const { drain } = this.#parts
    const { hurried } = exits
    const leftMs = () => exits.leftMs(drainTimeoutMs)
    const moveMs = reloader.config.floatingIps?.moveTimeoutMs
    const nowMs = host.clock.boottimeMs
    const wait = { drain, leftMs, moveMs, heardMs: PROPAGATION_MS, hurried, log, supervisor, nowMs }
    await waitUntilDrained(wait).catch((error: unknown) =>
      log.warn({ event: 'draining', error }, 'failed to count the remaining connections'),
    )
  }

  async #undoAll(exit: Exit): Promise<unknown[]> {
    this.#ending = true
    this.#rounds.stop()
    this.#parts?.documentSync.close()
    await this.#follower?.stop()
    await this.#access?.close(this.#parts!.control.clusterState)
    return this.#context.undo.undoAll(exit)
  }

  /**
   * Exits immediately on a fatal error; the guard process then removes the steering filters. During shutdown the error
   * is only logged, so that the more thorough regular cleanup can finish.
   */
  die(event: string, error: unknown): void {
    const { log, host } = this.#context
    if (this.#ending) {
      log.error({ event, error }, 'fatal error during shutdown; continuing cleanup')
      return
    }
    log.fatal({ event, error }, 'fatal error; exiting, and the guard process will remove the steering filters')
    log.flush()
    host.process.die(error, event === 'engine-hung')
  }
}
