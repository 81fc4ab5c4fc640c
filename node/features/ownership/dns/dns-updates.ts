/**
 * DNS failover: connects its parts to the daemon. Every node is a witness if any node has DNS failover configured. One
 * of the configured nodes is the DNS updater. Providers can be slow or fail, so the daemon never waits for them.
 *
 *     cluster state ─▶ address states ─▶ plan ─▶ reconciler ─▶ provider in `names`, or the `hooks.names` program
 *          ▲           address-states.ts  record-plan.ts       host/dns/
 *          ╰── witness.ts
 */
import { createHash } from 'node:crypto'
import { HELD_ADDRESSES_MAX, type DnsUpdateTask, type Membership } from '../../../../gossip/types.ts'
import type { Config } from '../../../base/config/keys.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { AdvertisedDns } from '../../../state/own-record.ts'
import { sentenceOf } from '../../../base/errors.ts'
import type { EventLog } from '../../../base/event-log.ts'
import { someOf } from '../../../base/format.ts'
import type { Warnings } from '../../../base/warnings.ts'
import { AddressStates } from './address-states.ts'
import type { DnsInput } from './dns-addresses.ts'
import { addressConditions, heldAddresses } from './dns-status.ts'
import { dnsUpdaterOf } from './dns-updater.ts'
import type { DnsProvider, RecordChange } from '../../../host/dns/provider.ts'
import type { NamesSettings } from '../../../host/dns/open.ts'
import { Reconciler, type Outcome, type ReconcilerCounts } from './reconciler.ts'
import { Witness } from './witness.ts'
import { withCode, type Condition } from '../../../base/conditions/condition.ts'
import type { Reachability } from '../../reachability/reachability.ts'

/**
 * Delay after startup before the first update, so that this node has learned the cluster state and peers have learned
 * its addresses.
 */
const LEARNT_MS = 3_000
/** Interval between updates of the member record. */
const ADVERTISE_MS = 250
/** Duration of the warning about a manual change. */
const EDIT_WARNING_MS = 600_000
const TASK_DIGITS = 16

type Settings = Pick<Config, 'name' | 'nodeAddress' | 'names' | 'hooks'>
export type DnsClusterState = DnsInput & Pick<ClusterState, 'isStale' | 'isAwaiting' | 'mayAnnounce'>

/** The I/O of DNS failover. */
export interface DnsNetwork {
  openProvider: (names: NamesSettings) => Promise<DnsProvider>
  hookProvider: (path: string, nodeName: () => string) => DnsProvider
  reachability: Pick<Reachability, 'isOffline' | 'ports'>
}

export interface DnsUpdatesOptions {
  config: Settings
  record: { setDns: (dns: AdvertisedDns) => void }
  membership: Pick<Membership, 'identify'>
  warnings: Pick<Warnings, 'raise' | 'clear'>
  eventLog: Pick<EventLog, 'note' | 'record'>
  /** Monotonic clock, ms. */
  now: () => number
  network: DnsNetwork
}

export interface NamesFigures {
  /** Number of addresses to publish in DNS; undefined if this node has no DNS updates configured. */
  addresses: number | undefined
  /** Whether this node is the DNS updater, by target (`server` or `hook`). */
  tells: Readonly<Record<string, boolean>>
  results: Readonly<Record<string, ReconcilerCounts>>
}

/** `server` stands for the `names` section, with any provider. */
type Target = 'server' | 'hook'

interface Task {
  readonly target: Target
  readonly advertised: Pick<DnsUpdateTask, 'task' | 'provider' | 'record'>
  /** Absent while the provider's library is loading. */
  running?: { reconciler: Reconciler; ttlSeconds: number }
  isUpdater: boolean
  edit?: { text: string; atMs: number }
}

export class DnsUpdates {
  readonly #options: DnsUpdatesOptions
  readonly #network: DnsNetwork
  readonly #states = new AddressStates()
  readonly #witness: Witness
  #config: Settings
  #tasks: readonly Task[]
  #firstMs: number | undefined
  #advertisedMs = -Infinity
  #seen: DnsClusterState | undefined
  /** Whether any node has had DNS failover configured since this daemon started. */
  #isUsed = false

  constructor(options: DnsUpdatesOptions) {
    const { membership, now } = options
    this.#options = options
    this.#network = options.network
    this.#witness = new Witness((endpoint, timeoutMs) => membership.identify(endpoint, timeoutMs), now)
    this.#config = options.config
    this.#tasks = this.#tasksOf(options.config)
  }

  /** Applies a reloaded configuration. The update tasks restart if the DNS settings have changed. */
  update(config: Settings): void {
    const textOf = ({ names, hooks }: Settings): string => JSON.stringify([names, hooks.names])
    const isSame = textOf(config) === textOf(this.#config)
    this.#config = config
    if (isSame) return
    for (const { target } of this.#tasks) this.#options.warnings.clear('dns-update-failed', { key: target })
    this.close()
    this.#tasks = this.#tasksOf(config)
  }

  /** Starts any update or verification that is due. Call it every control loop round. */
  tick(clusterState: DnsClusterState): void {
    const nowMs = this.#options.now()
    this.#firstMs ??= nowMs
    if (clusterState.isStale) return
    if (clusterState !== this.#seen) this.#see(clusterState)
    if (!this.#isUsed) return
    if (this.#tasks.length > 0 || hasTasks(clusterState)) this.#verify(clusterState)
    // Peers that are still starting would lose their records, and could not verify this node's address.
    const isReady = nowMs - this.#firstMs >= LEARNT_MS && clusterState.mayAnnounce && !clusterState.isAwaiting
    for (const task of isReady ? this.#tasks : []) {
      task.isUpdater = dnsUpdaterOf(task.advertised.task, clusterState)?.self === true
      task.running?.reconciler.tick(task.isUpdater)
    }
    if (nowMs - this.#advertisedMs < ADVERTISE_MS) return
    this.#advertisedMs = nowMs
    const names = isReady ? this.#tasks.flatMap((task) => this.#advertisementOf(task) ?? []) : []
    this.#options.record.setDns({ names, witnessed: this.#witness.results })
  }

  get figures(): NamesFigures {
    const working = [...this.#states.addresses.values()].filter(({ state, privacy }) => {
      return privacy !== 'withhold' && (state === 'serving' || state === 'waiting' || state === 'changing')
    })
    const none = { changed: 0, unchanged: 0, failed: 0 }
    return {
      addresses: this.#tasks.length === 0 ? undefined : working.length,
      tells: Object.fromEntries(this.#tasks.map(({ target, isUpdater }) => [target, isUpdater])),
      results: Object.fromEntries(
        this.#tasks.map(({ target, running }) => [target, running?.reconciler.counts ?? none]),
      ),
    }
  }

  /** Warnings for `dpr status`, except for failed updates. */
  get conditions(): Condition[] {
    if (this.#seen === undefined || !hasTasks(this.#seen)) return []
    const nowMs = this.#options.now()
    const own = this.#tasks.filter(({ isUpdater }) => isUpdater)
    if (this.#states.share === 'alone') {
      return own.length === 0
        ? []
        : [
            {
              code: 'dns-awaits-peer',
              text: 'DNS failover removes no addresses and runs no hook until this node has met a peer',
            },
          ]
    }
    const restored = own.flatMap(({ running }) => running?.reconciler.restored ?? [])
    const edits = own.flatMap(({ edit }) =>
      edit !== undefined && nowMs - edit.atMs < EDIT_WARNING_MS ? edit.text : [],
    )
    const disputed = `${someOf(restored)} was restored in DNS by another writer, although this node cannot reach its node`
    return [
      ...addressConditions(this.#states.addresses.values(), heldAddresses(this.#seen), own.length > 0, nowMs),
      ...withCode('dns-record-edited', edits),
      ...withCode(
        'dns-record-disputed',
        restored.length === 0 ? [] : [`${disputed}; check the network between the nodes`],
      ),
    ]
  }

  /** Cancels running updates. Another node takes over. */
  close(): void {
    for (const { running } of this.#tasks) running?.reconciler.close()
    this.#tasks = []
  }

  #see(clusterState: DnsClusterState): void {
    const isChanged = clusterState.membershipState !== this.#seen?.membershipState
    const wasUsed = this.#isUsed
    this.#seen = clusterState
    this.#isUsed ||= this.#tasks.length > 0 || (isChanged && hasTasks(clusterState))
    if (!this.#isUsed) return
    this.#states.update(clusterState)
    if (isChanged || !wasUsed) this.#witness.assign(clusterState.members)
  }

  #verify({ members }: DnsClusterState): void {
    const { id, own = [] } = members.find(({ self }) => self)!.record
    const nodeIps = own.map(({ address }) => address)
    // Witnesses need up to a minute to notice this. Behind 1:1 NAT, the host's own IPv4 address differs from the node IP.
    const isOffline = (address: string) =>
      this.#network.reachability.isOffline(isIpv6Text(address) ? address : this.#config.nodeAddress)
    this.#witness.setOffline(id, nodeIps.filter(isOffline))
    this.#witness.tick()
  }

  #advertisementOf({ advertised, running }: Task): DnsUpdateTask | undefined {
    if (running === undefined) return undefined
    const { reconciler, ttlSeconds } = running
    const { works, records } = reconciler
    if (records === undefined) return { ...advertised, works }
    // Addresses that are being removed come first, because `dpr node stop` waits for them to disappear.
    const isLeaving = (address: string): number => Number(this.#states.addresses.get(address)?.state === 'down')
    const addresses = records.addresses.toSorted().toSorted((a, b) => isLeaving(b) - isLeaving(a))
    const holds = { addresses: addresses.slice(0, HELD_ADDRESSES_MAX), count: addresses.length }
    return { ...advertised, works, holds: { ...holds, ttlSeconds, pending: records.isPending } }
  }

  #tasksOf({ names, hooks: { names: hook } }: Settings): Task[] {
    const tasks: Task[] = []
    if (names !== undefined) {
      const advertised = { task: zoneTask(names), provider: names.provider, record: names.records[0]! }
      const task: Task = { target: 'server', advertised, isUpdater: false }
      tasks.push(task)
      this.#network.openProvider(names).then(
        (provider) => this.#start(task, provider),
        (error: unknown) => this.#reportFailure(task, error, true),
      )
    }
    if (hook !== undefined) {
      const task: Task = { target: 'hook', advertised: { task: 'hook', provider: 'hook' }, isUpdater: false }
      tasks.push(task)
      this.#start(
        task,
        this.#network.hookProvider(hook, () => this.#config.name),
      )
    }
    return tasks
  }

  #start(task: Task, provider: DnsProvider): void {
    const reconciler = new Reconciler({
      provider,
      states: this.#states,
      silentMs: (hosts) => this.#network.reachability.ports.silentMs(hosts),
      now: this.#options.now,
      succeeded: (outcome) => this.#reportSuccess(task, outcome),
      failed: (error, isFirst) => this.#reportFailure(task, error, isFirst),
    })
    task.running = { reconciler, ttlSeconds: provider.ttlSeconds }
  }

  #reportSuccess(task: Task, { changes, revertsEdit, wasFailing }: Outcome): void {
    const { warnings, eventLog, now } = this.#options
    if (!this.#tasks.includes(task)) return
    warnings.clear('dns-update-failed', { key: task.target })
    if (wasFailing) eventLog.record({ type: 'names', why: `${SUBJECTS[task.target]} works again` })
    if (changes.length === 0) return
    const addresses = changes.flatMap((change) => change.addresses)
    const texts =
      task.target === 'hook'
        ? [`ran the hook ${this.#config.hooks.names} with ${someOf(addresses)}`]
        : changes.map(changeText)
    for (const why of texts) eventLog.record({ type: 'names', why })
    if (!revertsEdit) return
    const text = `a DNS record was changed outside DPR, and DPR has reverted the change (${texts[0]}); drain a node to remove its address`
    task.edit = { text, atMs: now() }
    eventLog.record({ type: 'names', why: text }, 'warn')
  }

  #reportFailure(task: Task, error: unknown, isFirst: boolean): void {
    const { warnings, eventLog } = this.#options
    if (!this.#tasks.includes(task)) return
    const text = `DNS update failed, so records may point to nodes that do not serve: ${sentenceOf(error)}`
    if (warnings.raise('dns-update-failed', text, { key: task.target, event: 'names' }) || isFirst)
      eventLog.note({ type: 'names', why: text })
  }
}

const SUBJECTS: Readonly<Record<Target, string>> = { server: 'the DNS provider', hook: 'the names hook' }

function hasTasks({ members }: DnsInput): boolean {
  return members.some(({ status, record }) => status !== 'left' && record.names !== undefined)
}

/**
 * Returns the name of the DNS update task. It depends only on the zone and the records, so that nodes can take over
 * from each other even if they reach the name server at different addresses. The other providers find the zone
 * themselves.
 */
function zoneTask({ provider, zone, records }: NamesSettings): string {
  return createHash('sha256')
    .update(JSON.stringify([provider === 'rfc2136' ? zone : provider, records.toSorted()]))
    .digest('hex')
    .slice(0, TASK_DIGITS)
}

/** Describes a change: `www.example.org A: removed 10.1.0.103; 2 in total` */
function changeText({ before: { name, type, addresses: before }, addresses }: RecordChange): string {
  const gone = before.filter((address) => !addresses.includes(address))
  const added = addresses.filter((address) => !before.includes(address))
  const changes = [
    ...(gone.length > 0 ? [`removed ${someOf(gone)}`] : []),
    ...(added.length > 0 ? [`added ${someOf(added)}`] : []),
  ]
  return `${name} ${type}: ${changes.length === 0 ? 'TTL changed' : changes.join(', ')}; ${addresses.length} in total`
}
