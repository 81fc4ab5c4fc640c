/**
 * The daemon's life: start in the order that keeps clients whole, run, and end by one of two exits (exits.ts).
 * Whatever a start has done is undone when a later step fails, so that nothing is left half configured; where somebody
 * starts the daemon again, the host goes on serving meanwhile.
 *
 *   lock ─▶ keys ─▶ seeds asked ─▶ gossip listens (starting) ─▶ repair, sysctls, addresses ─▶ engine ─▶ the kernel's
 *        sockets ─▶ steering ─▶ resets may pass ─▶ peers may send us flows, home addresses are announced ─▶ …
 *
 * If engine or control plane fail later, the process ends at once: the guard opens the steering and the host's own
 * kernel goes on serving, which is better than anything a wounded daemon could do.
 */
import { createCommands } from '../../datapath/linux/command.ts'
import { createHostSetup, DEVICE_ADDRESS } from '../../datapath/host/host-setup.ts'
import { checkHost } from '../../datapath/linux/preflight.ts'
import { boottimeMs } from '../../datapath/linux/libc.ts'
import { releaseProgramPages } from '../../datapath/linux/program-pages.ts'
import { generateIdentity, parseIdentity } from '../../gossip/members/identity.ts'
import { AttachmentFollower } from '../control/attachment-follower.ts'
import { readClusterKeys, type ClusterKeys } from '../members/cluster-keys.ts'
import { Cluster } from '../members/cluster.ts'
import { answerSightings, isReachOpen, readReach } from '../members/reached-at.ts'
import type { EarlyStart } from './early-start.ts'
import { errorLines, exitCodeOf, NodeError } from '../errors.ts'
import { EventBook } from '../event-book.ts'
import {
  attachmentsAtStart,
  HostTable,
  leftBefore,
  readBootId,
  withIpv6,
  type HostAttachment,
  type Left,
} from '../control/host-facts.ts'
import type { HostFollower } from '../control/host-follower.ts'
import { removeHalfWritten } from '../files/atomic-file.ts'
import { setForeignAside } from '../files/owners.ts'
import { Saver } from '../files/saver.ts'
import { loadOrCreateIdentity } from '../members/identity-file.ts'
import { createLogger, type Logger } from '../log.ts'
import { seen } from '../text.ts'
import { ownRecord, STARTING } from '../control/own-record.ts'
import { passedOn, servedOf } from '../control/successors.ts'
import { raisePriority } from './priority.ts'
import { ResourceWatch } from './resources.ts'
import { Rounds } from './rounds.ts'
import { acquireSingleInstance } from './single-instance.ts'
import { supervisorOf } from './supervisor.ts'
import { UndoList } from './undo-list.ts'
import { VERSION } from '../version.ts'
import { Warnings } from '../warnings.ts'
import { makeMesh, type WireguardMesh } from '../wireguard/mesh.ts'
import type { Config } from '../config/keys.ts'
import type { LinkTable, KernelLink } from '../../datapath/linux/links.ts'
import { probeSeeds } from '../../gossip/links/seeds.ts'
import type { Metrics } from '../api/metrics.ts'
import { GREET_MS, OtherClusters } from '../addresses/other-clusters.ts'
import { Greetings } from '../../datapath/paths/greetings.ts'
import { parseIpv4 } from '../../datapath/packet/bytes.ts'
import { BringUp } from './bring-up.ts'
import { hasRoutingDaemon, UNANNOUNCED } from '../control/routing-daemon.ts'
import { chooseEngine } from './engine-choice.ts'
import { DeviceWatch } from './engine-watch.ts'
import { STOPPED_EXIT_CODE, type Exit, type ExitRequests, aborted, catchStopSignals, onReload } from './exits.ts'
import { waitUntilDrained, ClientResets, letPeersHear, HEARD_MS } from './leave.ts'
import { OwnersWatch } from './owners-watch.ts'
import { makeParts, type DaemonParts } from './parts.ts'
import { ReachWatch } from './reach-watch.ts'
import { Reloader } from './reload.ts'
import { startServers } from './servers.ts'

/** Time for undoing that a supervisor is asked for, however much of its patience the drain has used. */
const UNDO_MS = 30_000
/** Time after the start by which links to the members are up. */
const SETTLED_MS = 10_000
/** Time between looks whether somebody announces this host's anycast addresses. */
const ANNOUNCED_MS = 30_000
/** Time between looks who else can change this daemon's files. */
const OWNERS_MS = 10_000
/** Shortest time between questions to members where they reach this host. */
const REACH_MS = 1_000
/** Time between checks whether what is served here has changed. */
const NOTE_SERVED_MS = 1_000

/**
 * Runs the daemon until it is asked to end; resolves when it has ended, with the exit code. A signal during the start ends
 * the start after its present step. Rejects with a coded error.
 * @param read reads the configuration anew, at SIGHUP
 * @param supervised whether somebody starts the daemon again when it ends
 * @param early the early start whose engine passes packets already, if there was one
 */
export async function runDaemon(
  config: Config,
  read: () => Config,
  supervised: boolean,
  early?: EarlyStart,
): Promise<number> {
  const log = early?.log ?? createLogger(config.log)
  const exits = catchStopSignals(supervised)
  // The command has raised the priority already, before there was a log to say why not.
  const refused = raisePriority()
  if (refused !== undefined) log.info({ event: 'priority', error: refused }, 'the priority stays as it is')
  const daemon = new Daemon(new Reloader(config, read, log), log, exits, supervised, early)
  onReload(() => daemon.reload())
  process.on('uncaughtException', (error) => daemon.die('bug', error))
  await daemon.start()
  await aborted(exits.asked)
  const failures = await daemon.end()
  if (failures.length > 0) throw failures[0]
  return supervised && exits.request?.exit === 'stop' ? STOPPED_EXIT_CODE : 0
}

/** State of a start once the node is a member of its cluster. */
interface Joined {
  table: LinkTable
  attachments: HostAttachment[]
  left: Left
  keys: ClusterKeys
  mesh: WireguardMesh | undefined
  cluster: Cluster
  reach: ReachWatch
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
  readonly #book: EventBook
  readonly #owners: OwnersWatch
  #parts: DaemonParts | undefined
  #follower: HostFollower | undefined
  #bringUp: BringUp | undefined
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
    this.#book = new EventBook({ log, now: boottimeMs })
    this.#owners = new OwnersWatch(this.#warnings, log)
  }

  /** Starts the daemon. Returns with everything undone if an end was asked for meanwhile, whatever the start ended with. */
  async start(): Promise<void> {
    try {
      await this.#start()
    } catch (error) {
      const { request } = this.#exits
      // The next start of a supervisor may succeed, and what the host serves must not be lost until then.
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
    this.#rounds.every(NOTE_SERVED_MS, () => clients.note(servedOf(parts.control.picture)))
    this.#rounds.every(ANNOUNCED_MS, () => {
      if (this.#reloader.config.anycast.length === 0 || hasRoutingDaemon()) this.#warnings.clear('anycast')
      else this.#warnings.raise('anycast', UNANNOUNCED)
    })
    this.#rounds.every(OWNERS_MS, () => this.#owners.look(this.#reloader.config))
    this.#rounds.every(REACH_MS, () => joined.reach.look(() => passedOn(parts.control.picture)))
    this.#greet(joined)
    const { aliveEveryMs } = this.#supervisor
    if (aliveEveryMs !== undefined) this.#rounds.every(aliveEveryMs, () => this.#supervisor.alive())
    this.#supervisor.ready()
    this.#serving = true
    const policy = joined.cluster.policy.policy.name
    this.#book.note({ type: 'started', why: `version ${VERSION}, policy ${policy}` })
    const { name, published: announces } = this.#reloader.config
    const { id } = joined.cluster.membership
    this.#log.info({ event: 'started', name, id, version: VERSION, announces, policy }, 'serving')
    setTimeout(() => void releaseProgramPages().catch(() => undefined), SETTLED_MS).unref()
  }

  /** Greets anycast addresses, so that two clusters with the same ones hear of each other. */
  #greet({ cluster }: Joined): void {
    const greetings = new Greetings(parseIpv4(this.#reloader.config.nodeAddress))
    const close = (): void => greetings.close()
    this.#undo.add('greetings', close, close)
    const others = new OtherClusters({
      greetings,
      anycast: () => this.#reloader.config.anycast,
      keys: () => cluster.keys.probeKeys,
      warnings: this.#warnings,
      log: this.#log,
    })
    this.#rounds.every(GREET_MS, () => others.tick(boottimeMs()))
  }

  /** Makes this node a member of its cluster that serves nothing yet. Nothing on the host has been changed by then. */
  async #join(): Promise<Joined> {
    const [undo, book, warnings, log] = [this.#undo, this.#book, this.#warnings, this.#log]
    const { asked } = this.#exits
    const reloader = this.#reloader
    if (this.#early === undefined) await checkHost(createCommands())
    asked.throwIfAborted()
    const lock = this.#early?.lock ?? (await acquireSingleInstance())
    undo.add('lock', () => lock.release())
    // With the lock, no other daemon writes to these files.
    setForeignAside(reloader.config)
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
    const left = leftBefore(config, withIpv6(interfaces))
    const isAnybodyThere = await checkSeeds(config, keys.contents)
    asked.throwIfAborted()
    const isAllowed = (key: Uint8Array): boolean => config.gossip.allow?.includes(idOf(key)) ?? false
    const identity = await loadOrCreateIdentity(config.stateDirectory, generateIdentity, isAllowed)
    if (identity.save !== undefined) {
      const harm = 'the next start has another identity'
      const saver = new Saver({ write: identity.save, about: 'identity-file', harm, log, warnings })
      void saver.save()
      undo.add('identity file', () => saver.stop({ once: true }))
    }
    const mesh = makeMesh({ config, isNewNode: identity.created, log, warnings, note: (event) => book.note(event) })
    // Files that are not taken have been set aside by now.
    this.#owners.look(config)
    // Members go on serving clients of a host that they know: it must not take its address back just to ask about it.
    const isReachAsked = identity.created && isAnybodyThere && isReachOpen(config) && !reloader.isReachLearned
    const recordBy = (by: Config) =>
      ownRecord(by, attachments, readBootId(), { ...STARTING, wireguardKey: mesh?.publicKeyBefore })
    // Hosts of several providers may have the same private address: until this host knows better, it tells nobody its own.
    const record = recordBy(isReachAsked ? { ...config, publishNodeAddress: false } : config)
    const { key: privateKey } = identity
    const cluster = await Cluster.create({ config, keys, privateKey, record, attachments, log, book, warnings })
    await cluster.start()
    undo.add(
      'membership',
      () => cluster.stop(true),
      () => cluster.stop(false),
    )
    const { membership } = cluster
    const endAnswers = answerSightings(membership, boottimeMs)
    const reach = new ReachWatch({ membership, reloader, book, log, warnings, now: boottimeMs })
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

  /** Makes and wires all parts, and the servers that answer about them: `dpr status` works from here on. */
  async #assemble({ attachments, left, keys, mesh, cluster }: Joined) {
    const [reloader, undo, book, warnings, exits, log] = [
      this.#reloader,
      this.#undo,
      this.#book,
      this.#warnings,
      this.#exits,
      this.#log,
    ]
    const { config } = reloader
    const { runtimeDirectory } = config
    const early = this.#early
    const indices = attachments.map(({ ifindex }) => ifindex)
    const choice = early?.choice ?? chooseEngine(config, indices, log)
    const { classifier, delivery } = choice
    const closeClassifier = (): void => {
      classifier.close()
      delivery?.close()
    }
    undo.add('classifier', closeClassifier, closeClassifier, true)
    const host =
      early?.host ?? createHostSetup({ runtimeDirectory, device: config.datapath.device, log, classifier, delivery })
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
      book,
      log,
      warnings,
    })
    this.#parts = parts
    const engineFailed = (error: unknown) => this.die('engine-failed', error)
    if (early !== undefined) early.failed = engineFailed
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
      engineFailed,
    })
    this.#bringUp = bringUp
    const steering = () => bringUp.steering
    const metrics = await startServers({
      parts,
      reloader,
      cluster,
      choice,
      exits,
      book,
      warnings,
      undo,
      steering,
      startedMs: this.#startedMs,
    })
    return { bringUp, parts, metrics, clients }
  }

  /** Begins to follow what changes: the cluster, the host, the configuration. */
  #follow({ table, attachments, mesh, cluster }: Joined, parts: DaemonParts, metrics: Metrics, follower: HostFollower) {
    const [reloader, book, warnings, log] = [this.#reloader, this.#book, this.#warnings, this.#log]
    const { config } = reloader
    const made = { name: config.datapath.device, mac: () => parts.engine.deviceMac(), address: DEVICE_ADDRESS }
    const device = new DeviceWatch(made, (error) => this.die('engine-failed', error))
    const known = (interfaces: KernelLink[]) => mesh?.see(interfaces) ?? interfaces
    const watched = { changed: () => table.changed(), read: () => known(device.check(table.read())) }
    const interfaces = new AttachmentFollower({ config, table: watched, attachments, log, warnings })
    const resources = new ResourceWatch([config.stateDirectory, config.runtimeDirectory], warnings, book)
    const rest = { reloader, resources, warnings, book, log }
    this.#rounds.start({ ...parts, cluster, metrics, follower, interfaces, ...rest })
  }

  reload(): void {
    if (this.#ending) return
    // A start that is not over must not look as if it were.
    if (this.#serving) this.#supervisor.reloading(Number(process.hrtime.bigint() / 1_000n))
    this.#reloader.reloadQuietly()
    if (this.#serving) this.#supervisor.ready()
  }

  /** Ends the daemon by the exit that was asked for. Idempotent. @returns what could not be undone */
  async end(): Promise<unknown[]> {
    const { exit, by } = this.#exits.request!
    this.#supervisor.stopping()
    if (this.#serving) await this.#leave(exit, by)
    this.#supervisor.extend(UNDO_MS)
    const failures = await this.#undoAll(exit)
    if (failures.length > 0) return failures
    const told = exit === 'restart' ? 'another daemon takes it from here' : 'the host is as it was found'
    this.#log.info({ event: exit === 'restart' ? 'ended' : 'stopped', by }, told)
    return []
  }

  /** Does what comes before anything is undone. */
  async #leave(exit: Exit, by: string): Promise<void> {
    this.#book.note({ type: exit === 'restart' ? 'restarting' : 'stopping', why: `asked by ${by}` })
    if (exit === 'restart') {
      this.#log.info({ event: 'restarting', by }, 'the host goes on serving until the next daemon is there')
      this.#parts?.control.restart()
      await Promise.all([this.#bringUp?.goOnAlone(), letPeersHear(this.#parts?.control.picture.members ?? [])])
    } else {
      this.#log.info({ event: 'stopping', by }, 'finishing what is here, then undoing all changes to the host')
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
    const wait = { drain, leftMs, heardMs: HEARD_MS, hurried, log, supervisor, nowMs: boottimeMs }
    await waitUntilDrained(wait).catch((error: unknown) =>
      log.warn({ event: 'draining', error }, 'what is left cannot be counted'),
    )
  }

  async #undoAll(exit: Exit): Promise<unknown[]> {
    this.#ending = true
    this.#rounds.stop()
    await this.#follower?.stop()
    return this.#undo.undoAll(exit)
  }

  /**
   * Ends the process at once; the guard does the rest. While everything is being undone, that goes on instead: it knows what
   * else there is to undo.
   */
  die(event: string, error: unknown): void {
    if (this.#ending) {
      this.#log.error({ event, error }, 'while ending: what can be undone still is')
      return
    }
    this.#log.fatal({ event, error }, 'ending at once; the guard opens the steering')
    this.#log.flush()
    for (const line of errorLines(error)) console.error(seen(line))
    // `exit` waits for the engine's thread, and a thread that hangs in the kernel would keep the guard waiting too.
    if (event === 'engine-hung') process.kill(process.pid, 'SIGKILL')
    process.exit(exitCodeOf(error))
  }
}

/** Id of the identity in these bytes; empty: there is none. */
function idOf(key: Uint8Array): string {
  try {
    return parseIdentity(key).id
  } catch {
    return ''
  }
}

/**
 * Asks the seeds before anything is touched: a node with the wrong key must not half-configure its host.
 * @returns whether one of them can be joined
 * @throws NodeError E_CLUSTER_KEY_REFUSED if seeds answer and none of them speaks with our key
 */
async function checkSeeds(config: Config, clusterKeys: readonly Uint8Array[]): Promise<boolean> {
  const { seeds } = config.gossip
  if (seeds.length === 0) return false
  const outcomes = await probeSeeds({ seeds, clusterKeys })
  const refusing = outcomes.filter(({ outcome }) => outcome === 'refused-key').map(({ seed }) => seed)
  const isAnybodyThere = outcomes.some(({ outcome }) => outcome === 'joined')
  if (refusing.length === 0 || isAnybodyThere) return isAnybodyThere
  throw new NodeError(
    'E_CLUSTER_KEY_REFUSED',
    `every seed that answers (${refusing.join(', ')}) refuses the cluster key of ${config.clusterKeyFile}`,
  )
}
