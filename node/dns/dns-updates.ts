/**
 * Health-based DNS updates. When the set of healthy addresses changes (dns-addresses.ts), one node updates a name
 * server or runs the operator's hook.
 *
 *     cluster state ─▶ addresses ─▶ elect the updater ─▶ update the records in `names` (dns-server.ts)
 *                                   (dns-updater.ts)       ╰▶ run the `hooks.names` program
 *
 * The name server and the hook can be slow or fail, so the rest of the daemon never waits for them.
 */
import { createHash } from 'node:crypto'
import { isIpv6Text } from '../../datapath/packet/ip-text.ts'
import type { DnsUpdateTask } from '../../gossip/types.ts'
import { parseNameServer } from '../config/values.ts'
import type { Config } from '../config/keys.ts'
import type { ClusterState } from '../control/cluster-state.ts'
import { sentenceOf } from '../errors.ts'
import type { EventLog } from '../event-log.ts'
import { runHookProgram } from '../hook-program.ts'
import { someOf, type Warnings } from '../warnings.ts'
import type { AddressSet } from './dns-messages.ts'
import { putAddresses, type Replaced, type ZoneAccess } from './dns-server.ts'
import { RunningTask, type NameTaskCounts, type NameRound } from './update-task.ts'
import { dnsAddresses } from './dns-addresses.ts'
import { dnsUpdaterOf } from './dns-updater.ts'
import { readTsigKeyFile } from './tsig-key.ts'

/** Delay before a new address is published, to batch changes and damp flapping. Removals are published immediately. */
const SETTLED_MS = 500
/**
 * Delay after startup before the first update, so that this node has learned the cluster state and peers have learned
 * its addresses.
 */
const LEARNT_MS = 3_000
/** Interval between checks that the name server still has the correct records. */
const CHECK_MS = 60_000
/**
 * Delay before the records are checked again after an update. It is short because a peer may have written outdated
 * records at the same time.
 */
const CHECK_SOON_MS = 5_000
/** Hook timeout. The hook may need several API calls. */
const HOOK_TIMEOUT_MS = 30_000
const TASK_DIGITS = 16

type Settings = Pick<Config, 'name' | 'names' | 'hooks'>
type ZoneSettings = NonNullable<Config['names']>

export interface DnsUpdatesOptions {
  config: Settings
  control: { setNames: (names: readonly DnsUpdateTask[]) => void }
  warnings: Pick<Warnings, 'raise' | 'clear'>
  book: Pick<EventLog, 'record'>
  /** Monotonic clock, ms. */
  now: () => number
}

export interface NamesFigures {
  /** Number of addresses to publish in DNS; undefined if this node has no DNS updates configured. */
  addresses: number | undefined
  /** Whether this node is the DNS updater, by target (`server` or `hook`). */
  tells: Readonly<Record<string, boolean>>
  results: Readonly<Record<string, NameTaskCounts>>
}

type About = 'server' | 'hook'

export class DnsUpdates {
  readonly #options: DnsUpdatesOptions
  readonly #ended = new AbortController()
  #config: Settings
  #tasks: ReadonlyMap<About, RunningTask>
  #ours: ReadonlySet<About> = new Set()
  #firstMs: number | undefined
  #seen: ClusterState | undefined
  /** The currently healthy addresses, each with the time since which it has been healthy, ms. */
  #sinceMs: ReadonlyMap<string, number> = new Map()

  constructor(options: DnsUpdatesOptions) {
    this.#options = options
    this.#config = options.config
    this.#tasks = this.#tasksOf(options.config)
  }

  /** Applies a reloaded configuration. The update tasks restart if the DNS settings have changed. */
  update(config: Settings): void {
    const before = this.#config
    this.#config = config
    const isSame =
      JSON.stringify([before.names, before.hooks.names]) === JSON.stringify([config.names, config.hooks.names])
    if (isSame) return
    for (const about of this.#tasks.keys()) this.#options.warnings.clear(warningOf(about))
    this.#tasks = this.#tasksOf(config)
    // Withdraw the old tasks, so that peers do not rely on this node for updates that it no longer performs.
    this.#options.control.setNames([])
  }

  /** Starts any update that is due. Call it every control loop round. */
  tick(clusterState: ClusterState): void {
    if (this.#ended.signal.aborted) return
    const nowMs = this.#options.now()
    this.#firstMs ??= nowMs
    if (this.#tasks.size === 0 || clusterState.unsure) return
    this.#see(clusterState, nowMs)
    if (nowMs - this.#firstMs < LEARNT_MS || clusterState.isAwaiting) return
    const list = [...this.#sinceMs].flatMap(([address, sinceMs]) => (nowMs - sinceMs >= SETTLED_MS ? [address] : []))
    this.#options.control.setNames([...this.#tasks.values()].map(({ state }) => state))
    const ours = new Set<About>()
    for (const [about, task] of this.#tasks) {
      const isOurs = dnsUpdaterOf(task.state.task, clusterState)?.self === true
      if (isOurs) ours.add(about)
      if (list.length > 0) task.tick(list, isOurs)
    }
    this.#ours = ours
  }

  #see(clusterState: ClusterState, nowMs: number): void {
    if (clusterState === this.#seen) return
    this.#seen = clusterState
    const before = this.#sinceMs
    const named = dnsAddresses(clusterState, new Set(before.keys()))
    this.#sinceMs = new Map(named.map((address) => [address, before.get(address) ?? nowMs]))
  }

  get figures(): NamesFigures {
    const tasks = [...this.#tasks]
    return {
      addresses: tasks.length === 0 ? undefined : this.#sinceMs.size,
      tells: Object.fromEntries(tasks.map(([about]) => [about, this.#ours.has(about)])),
      results: Object.fromEntries(tasks.map(([about, { counts }]) => [about, counts])),
    }
  }

  /** Aborts a running hook. Another node takes over the updates. */
  close(): void {
    this.#ended.abort()
  }

  #tasksOf({ names, hooks }: Settings): ReadonlyMap<About, RunningTask> {
    const tasks = new Map<About, RunningTask>()
    if (names !== undefined)
      tasks.set(
        'server',
        this.#taskOf('server', zoneTask(names), (list) => updateServer(names, list)),
      )
    const { names: path } = hooks
    if (path !== undefined)
      tasks.set(
        'hook',
        this.#taskOf('hook', 'hook', (list) => this.#runHook(path, list)),
      )
    return tasks
  }

  #taskOf(
    about: About,
    task: string,
    publishAddresses: (addresses: readonly string[]) => Promise<NameRound>,
  ): RunningTask {
    const { warnings, book, now } = this.#options
    const isCurrent = (): boolean => this.#tasks.get(about) === running && !this.#ended.signal.aborted
    const running: RunningTask = new RunningTask({
      task,
      publish: publishAddresses,
      now,
      succeeded({ changes }, wasFailing) {
        if (!isCurrent()) return
        warnings.clear(warningOf(about))
        if (wasFailing) book.record({ type: 'names', why: `${SUBJECTS[about]} works again` })
        for (const why of changes) book.record({ type: 'names', why })
      },
      failed(error, isFirst) {
        if (!isCurrent()) return
        const text = `DNS update failed, so records may point to dead nodes: ${sentenceOf(error)}`
        if (warnings.raise(warningOf(about), text) || isFirst) book.record({ type: 'names', why: text }, 'warn')
      },
    })
    return running
  }

  async #runHook(path: string, addresses: readonly string[]): Promise<NameRound> {
    const env = { DPR_HOOK: 'names', DPR_ADDRESSES: addresses.join(' '), DPR_NODE: this.#config.name }
    const run = { path, args: addresses, env, timeoutMs: HOOK_TIMEOUT_MS, signal: this.#ended.signal }
    const failure = await runHookProgram(run)
    if (failure !== undefined) throw new Error(`the hook ${path} failed: ${failure}`)
    return { changes: [`ran the hook ${path} with ${someOf(addresses)}`], againMs: Infinity }
  }
}

const SUBJECTS: Readonly<Record<About, string>> = { server: 'the name server', hook: 'the names hook' }

function warningOf(about: About): string {
  return `names ${about}`
}

/**
 * Returns the name of the DNS update task. It depends only on the zone and the records, so that nodes can take over
 * from each other even if they reach the name server at different addresses.
 */
function zoneTask({ zone, records }: ZoneSettings): string {
  return createHash('sha256')
    .update(JSON.stringify([zone, records.toSorted()]))
    .digest('hex')
    .slice(0, TASK_DIGITS)
}

async function updateServer(names: ZoneSettings, addresses: readonly string[]): Promise<NameRound> {
  const replaced = await putAddresses(accessOf(names), setsOf(names, addresses))
  return { changes: replaced.map(changeText), againMs: replaced.length > 0 ? CHECK_SOON_MS : CHECK_MS }
}

/**
 * Returns the zone's server and key. The key file is read on every call, so that a changed key takes effect
 * immediately.
 * @throws NodeError E_NAMES_KEY
 */
export function accessOf({ server, zone, keyFile }: ZoneSettings): ZoneAccess {
  return { ...parseNameServer(server)!, zone, key: readTsigKeyFile(keyFile) }
}

/** Builds the RRsets. An address family without addresses is skipped, because its records may be managed elsewhere. */
function setsOf({ records, ttlSeconds }: ZoneSettings, addresses: readonly string[]): AddressSet[] {
  const families = [
    { type: 'A' as const, own: addresses.filter((address) => !isIpv6Text(address)) },
    { type: 'AAAA' as const, own: addresses.filter(isIpv6Text) },
  ].filter(({ own }) => own.length > 0)
  return records.flatMap((name) => families.map(({ type, own }) => ({ name, type, ttlSeconds, addresses: own })))
}

/** Describes a change: `www.example.org A: removed 10.1.0.103; 2 in total` */
function changeText({ set: { name, type, addresses }, before }: Replaced): string {
  const gone = before.filter((address) => !addresses.includes(address))
  const added = addresses.filter((address) => !before.includes(address))
  const changes = [
    ...(gone.length > 0 ? [`removed ${someOf(gone)}`] : []),
    ...(added.length > 0 ? [`added ${someOf(added)}`] : []),
  ]
  return `${name} ${type}: ${changes.length === 0 ? 'TTL changed' : changes.join(', ')}; ${addresses.length} in total`
}
