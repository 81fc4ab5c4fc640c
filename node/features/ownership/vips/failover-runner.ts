/**
 * The I/O shell around the VIP failover state machine (failover.ts); it makes no decisions itself. It feeds in
 * membership changes and timers, sends ARP probes and requests to peers, starts flow syncs, runs hooks, and passes the
 * resulting claims to the control plane.
 *
 * The next VIP owner sends a `release` request with `address` and `epoch` to the current owner. The current owner
 * responds with `stopped` and an optional `why` once its datapath has stopped announcing the VIP.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { isInteger, isRecord, VERSION_MAX } from '../../../../gossip/checks.ts'
import { lanConfig, wanConfig } from '../../../../gossip/config.ts'
import { packValue, unpackValue } from '../../../../gossip/members/bounded-msgpack.ts'
import { isIpAddress } from '../../../../gossip/members/member-record.ts'
import type { Topic } from '../../../../gossip/topic.ts'
import type { Claim, Membership } from '../../../../gossip/types.ts'
import type { Config } from '../../../base/config/keys.ts'
import type { RunProgram } from '../../../host/host.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { ClaimLink } from '../../../host/links/own-links.ts'
import type { EventLog, EventType } from '../../../base/event-log.ts'
import type { Logger } from '../../../base/log.ts'
import type { ClaimState } from '../../../state/inputs.ts'
import type { Reachability, WatchedAddresses } from '../../reachability/reachability.ts'
import { AddressHooks, type HookPaths, type HookRun } from './address-hooks.ts'
import { floatingVips, isClaimed, withWithheld, type Rendezvous, type PreviousVipOwner } from '../../../state/claims.ts'
import { enforcedServices } from '../../../state/enforcement.ts'
import { Memo } from '../../../base/memo.ts'
import type { Service } from '../../../state/services/service.ts'
import type { ServiceTable } from '../../../state/services/table.ts'
import { NotifyHooks, type Notification, type NotifyPaths } from './notify-hooks.ts'
import { reasonText } from './own-claims.ts'
import type { RestartLeases } from '../../../state/restart-leases.ts'
import type { Ability, FailoverAction, FailoverEvent } from './failover-actions.ts'
import { Failover, type FailoverCounts } from './failover.ts'
import { RELEASE_WAIT_MS } from './vip-transfer.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import type { NeighbourEvidence, NeighbourTest, Prober, Purpose } from '../../reachability/prober.ts'

/** Maximum interval between evaluations, in case a change notification is missed. */
const EVALUATION_INTERVAL_MAX_MS = 1_000
/** Maximum wait for the datapath to stop announcing a released VIP. After that, the release is confirmed anyway. */
const DATAPATH_WAIT_MS = 200
/**
 * A release request that changes nothing triggers an evaluation at most this often, because a peer may send a flood of
 * such requests.
 */
const REQUEST_EVALUATION_GAP_MS = 100
const DATAPATH_POLL_MS = 2
/** Maximum time that a stop waits for `hooks.notifyBackup`, well below the limit of a cleanup step. */
const NOTIFY_STOP_WAIT_MS = 10_000

/** Number of gossip probe intervals without a response from any peer after which this host may be isolated. */
const ISOLATION_PROBES = 5
const ISOLATION_MS_MIN = 1_000

const RECORDED_AS: Record<FailoverEvent['type'], EventType> = {
  claimed: 'claimed',
  lost: 'released',
  released: 'released',
  'given-up': 'released',
  'not-claimed': 'claim-refused',
  unverified: 'claim-doubted',
  lapsed: 'lapsed',
  resumed: 'resumed',
}

/** The parts of the cluster state that VIP failover needs. */
export type ClaimClusterState = Pick<
  ClusterState,
  'version' | 'members' | 'addresses' | 'isStale' | 'lastExchangeAgeMs'
> &
  Partial<Pick<ClusterState, 'mayAnnounce' | 'isUnjoined'>> & {
    links: { claimLinks: readonly ClaimLink[] }
    own: Pick<ClusterState['own'], 'serves' | 'isHeldBack' | 'withheld'>
    stored: { table: Pick<ServiceTable, 'all'> }
  }

/** The part of the control plane that VIP failover needs. */
export interface ClaimControl {
  /** Cluster state of the latest control loop round. */
  readonly clusterState: ClaimClusterState
  /** Returns the cluster state. If the membership has changed, runs a control loop round first. */
  latest(): ClaimClusterState
  setClaims(state: ClaimState): void
  /** Whether the datapath has applied the latest set of announced VIPs. */
  isInForce(): boolean
}

/** The flow sync that accompanies a change of a VIP's owner (../../flows/sync/flow-handoff.ts). */
export interface FlowSync {
  begin(address: string, epoch: number, previous?: PreviousVipOwner): void
  isPulled(address: string): boolean
  isPulledFromAll(address: string): boolean
  end(address: string): void
}

export interface FailoverRunnerOptions {
  config: Pick<Config, 'gossip' | 'hooks' | 'name'>
  membership: Pick<Membership, 'ask' | 'id' | 'onAsk' | 'onEvent'>
  control: ClaimControl
  runProgram: RunProgram
  /** Monotonic clock, ms. */
  nowMs: () => number
  /** Rendezvous hash, identical on all nodes. */
  rendezvous: Rendezvous
  leases: RestartLeases
  prober: Pick<Prober, 'neighbour'>
  reachability: Pick<Reachability, 'links' | 'addresses'>
  handoff: FlowSync
  ability: Ability
  /** Whether this node's datapath can enforce `failClosed` and `targetPort`. Assumed if absent. */
  canEnforce?: () => boolean
  eventLog: Pick<EventLog, 'record'>
  log: Logger
}

export class FailoverRunner {
  readonly #options: FailoverRunnerOptions
  readonly #failover: Failover
  readonly #watch: WatchedAddresses
  readonly #hooks: AddressHooks
  readonly #notifyHooks: NotifyHooks
  /** Warnings about the notification hooks whose latest run failed, by hook. */
  readonly #notifyFailures = new Map<string, Condition>()
  readonly #enforced = new Memo<readonly Service[]>()
  #addresses: ClaimClusterState['addresses'] = []
  /** Time without any gossip response after which this host may be isolated. */
  readonly #isolationMs: number
  readonly #ends: (() => void)[] = []
  #links: readonly ClaimLink[] = []
  #timer: NodeJS.Timeout | undefined
  #soon: NodeJS.Immediate | undefined
  #lastEvaluation = { version: -1, failoverVersion: 0, isStale: false, atMs: -Infinity }
  #running = false
  #hasMasterHook: boolean

  constructor(options: FailoverRunnerOptions) {
    const { config, membership, rendezvous, leases, runProgram } = options
    const { probeIntervalMs } = config.gossip.preset === 'wan' ? wanConfig() : lanConfig()
    this.#options = options
    this.#isolationMs = Math.max(ISOLATION_MS_MIN, ISOLATION_PROBES * probeIntervalMs)
    this.#failover = new Failover({
      self: membership.id,
      rendezvous,
      leases,
      links: options.reachability.links,
      onAnswer: () => this.#evaluateSoon(),
      silentMs: this.#isolationMs,
      fastFailover: config.gossip.preset === 'lan' ? lanConfig() : undefined,
    })
    this.#watch = options.reachability.addresses(() => {
      this.#failover.viewChanged()
      this.evaluate()
    })
    this.#hasMasterHook = config.hooks.notifyMaster !== undefined
    this.#hooks = new AddressHooks(runProgram, config.hooks, config.name)
    this.#notifyHooks = new NotifyHooks(runProgram, config.hooks, config.name, (run, failure) =>
      this.#notified(run, failure),
    )
  }

  start(): void {
    const { membership } = this.#options
    this.#running = true
    this.#ends.push(membership.onEvent(() => this.#evaluateSoon()))
    this.#ends.push(membership.onAsk(TOPIC_RELEASE, (from, asked, signal) => this.#release(from, asked, signal)))
    this.evaluate()
  }

  /**
   * Stops the state machine. Idempotent.
   * @param release whether to release the claimed VIPs; false on a restart, where the next daemon keeps them
   */
  async stop(release: boolean): Promise<void> {
    if (!this.#running) return
    this.#running = false
    clearTimeout(this.#timer)
    clearImmediate(this.#soon)
    this.#watch.follow([])
    for (const end of this.#ends.splice(0)) end()
    if (!release) return
    const { handoff } = this.#options
    const released = this.#failover.claims.map(({ address, epoch }) => {
      handoff.end(address)
      return this.#hook({ hook: 'release', address, epoch, reason: 'stopped' })
    })
    for (const claim of this.#failover.claims)
      void this.#notifyHooks.notify({ hook: 'notifyBackup', ...claim, reason: 'stopped' })
    const deadline = sleep(NOTIFY_STOP_WAIT_MS, undefined, { ref: false })
    await Promise.all([...released, Promise.race([this.#notifyHooks.finished(), deadline])])
  }

  /** Applies the hook paths of a reloaded configuration. They take effect for the next VIP change. */
  setHooks(paths: HookPaths & NotifyPaths): void {
    this.#hooks.update(paths)
    this.#notifyHooks.update(paths)
    this.#hasMasterHook = paths.notifyMaster !== undefined
    this.#notifyFailures.clear()
    this.#failover.forgetFailures()
    this.#evaluateSoon()
  }

  /** Records that the operator has permanently removed a preferred owner. */
  retire(preferredOwner: string): void {
    this.#failover.retire(preferredOwner)
    this.#evaluateSoon()
  }

  get counts(): FailoverCounts {
    return this.#failover.counts
  }

  /** The VIPs that this node is claiming or releasing, including those whose hook still runs. */
  get unsettled(): string[] {
    return [...this.#failover.unsettled, ...this.#hooks.running]
  }

  get conditions(): Condition[] {
    return [...this.#failover.conditions, ...this.#notifyFailures.values()]
  }

  /** Runs an evaluation if anything may have changed. Call it every control loop round. */
  tick(): void {
    const { clusterState } = this.#options.control
    const nowMs = this.#options.nowMs()
    const { version, isStale, atMs } = this.#lastEvaluation
    const isSame =
      clusterState.version === version &&
      clusterState.isStale === isStale &&
      clusterState.links.claimLinks === this.#links
    const isGossipOverdue = clusterState.lastExchangeAgeMs > this.#isolationMs / 2
    if (isSame && !isGossipOverdue && nowMs < this.#failover.wakeMs && nowMs - atMs < EVALUATION_INTERVAL_MAX_MS) return
    this.evaluate()
  }

  evaluate(): void {
    if (!this.#running) return
    const { control, handoff } = this.#options
    const clusterState = control.latest()
    const nowMs = this.#options.nowMs()
    const { members, addresses, own, links, stored, version, isStale, lastExchangeAgeMs } = clusterState
    const { mayAnnounce = true, isUnjoined = false } = clusterState
    this.#links = links.claimLinks
    const input = {
      ...this.#options.ability,
      members,
      vips: withWithheld(floatingVips(addresses), own.withheld, members),
      links: links.claimLinks,
      enforced: this.#enforced.get([stored.table], () => enforcedServices(stored.table)),
      canEnforce: this.#options.canEnforce?.() ?? true,
      serving: own.serves,
      drained: own.isHeldBack,
      isStale,
      mayAnnounce,
      isUnjoined,
      lastExchangeAgeMs,
      isHooked: this.#hooks.movesAddresses,
      hasMasterHook: this.#hasMasterHook,
      watch: this.#watch,
      isPulled: (address: string) => handoff.isPulled(address),
      isPulledFromAll: (address: string) => handoff.isPulledFromAll(address),
    }
    const actions = this.#failover.evaluate(input, nowMs)
    this.#watch.follow(this.#failover.watched(false), this.#failover.watched(true))
    const isChanged = this.#failover.version !== this.#lastEvaluation.failoverVersion
    this.#lastEvaluation = { version, failoverVersion: this.#failover.version, isStale, atMs: nowMs }
    // Start flow syncs first, so that flow misses for a VIP are already being held when the VIP is announced.
    for (const action of actions) if (action.do === 'pull' || action.do === 'end-pull') this.#do(action)
    if (isChanged) {
      const { claims, announced, isPassive, quiet, formers, withheld, ignoredClaims } = this.#failover
      control.setClaims({
        claims,
        reasons: new Map(claims.map(({ address }) => [address, this.#reasonOf(address)])),
        announced,
        isPassive,
        quiet,
        formers: new Map(formers),
        lost: this.#failover.counts.lost,
        withheld: new Set(withheld),
        ignoredClaims: new Map([...ignoredClaims].map(([address, ids]) => [address, new Set(ids)])),
      })
    }
    for (const action of actions) if (action.do !== 'pull' && action.do !== 'end-pull') this.#do(action)
    this.#followOwners(addresses)
    this.#appoint(nowMs)
  }

  /**
   * Runs `notifyBackup` for a VIP that is first seen on a peer. The VIP may have moved while no daemon ran here. Also
   * runs both notification hooks for floating IPs.
   */
  #followOwners(addresses: ClaimClusterState['addresses']): void {
    if (addresses === this.#addresses) return
    this.#addresses = addresses
    const floating = addresses.filter((row) => isClaimed(row) || row.isFloatingIp)
    const known = new Set(floating.map(({ address }) => address))
    this.#notifyHooks.keepOnly((address) => known.has(address) || this.#failover.ownClaim(address) !== undefined)
    for (const {
      address,
      epoch,
      vipOwners: [owner],
      isFloatingIp,
    } of floating) {
      const isKnown = this.#notifyHooks.knows(address)
      if (isFloatingIp === true && owner?.self === true)
        void this.#notifyHooks.notify({ hook: 'notifyMaster', address, epoch, reason: 'took-over' })
      else if (isKnown ? isFloatingIp : owner?.self === false)
        void this.#notifyHooks.notify({ hook: 'notifyBackup', address, epoch, reason: isKnown ? 'lost' : 'started' })
    }
  }

  #notified({ hook, address, epoch }: Notification, failure: string | undefined): void {
    if (failure === undefined) {
      this.#notifyFailures.delete(hook)
      return
    }
    this.#options.log.warn({ event: 'hook-failed', hook, address, epoch, error: failure }, `the ${hook} hook failed`)
    const text = `hooks.${hook} failed for VIP ${address}, which is not affected: ${failure}`
    this.#notifyFailures.set(hook, { code: 'notify-hook-failed', key: hook, text })
  }

  #reasonOf(address: string): string {
    const { reason, previous } = this.#failover.ownClaim(address)!
    return reasonText(reason, previous)
  }

  #appoint(nowMs: number): void {
    clearTimeout(this.#timer)
    const { urgentMs } = this.#failover
    if (urgentMs === Infinity) return
    this.#timer = setTimeout(() => this.evaluate(), Math.max(1, urgentMs - nowMs))
  }

  #evaluateSoon(): void {
    if (!this.#running) return
    this.#soon ??= setImmediate(() => {
      this.#soon = undefined
      this.evaluate()
    })
  }

  #do(action: FailoverAction): void {
    const { handoff } = this.#options
    switch (action.do) {
      case 'probe':
        void this.#probe(action)
        return
      case 'question':
        void this.#arpProbe(action)
        return
      case 'pull':
        handoff.begin(action.address, action.epoch, action.previous)
        return
      case 'end-pull':
        handoff.end(action.address)
        return
      case 'release':
        void this.#askRelease(action)
        return
      case 'hook':
        void this.#hook(action)
        void this.#notifyHooks.notify({ ...action, hook: action.hook === 'announce' ? 'notifyMaster' : 'notifyBackup' })
        return
      case 'tell':
        this.#report(action.event)
    }
  }

  #report({ type, ...event }: FailoverEvent): void {
    const isBad = type === 'given-up' || type === 'not-claimed' || type === 'unverified' || type === 'lapsed'
    this.#options.eventLog.record({ type: RECORDED_AS[type], ...event }, isBad ? 'warn' : 'info')
  }

  async #probe({ address, segment, waitMs }: FailoverAction & { do: 'probe' }): Promise<void> {
    const result = await this.#ask('vip-in-use', segment, address, waitMs, 'in-use')
    this.#failover.probed(address, result, this.#options.nowMs())
    this.#evaluateSoon()
  }

  async #arpProbe(arpProbe: FailoverAction & { do: 'question' }): Promise<void> {
    const { segment, address, target, waitMs } = arpProbe
    // The request for the claimant's own address tests the path to its host, in both directions.
    const result = await this.#ask('vip-claim', segment, target, waitMs, target === address ? 'in-use' : 'two-way')
    if (this.#failover.claimProbed(arpProbe, result, this.#options.nowMs())) this.#evaluateSoon()
  }

  async #ask(
    purpose: Purpose,
    segment: string,
    target: string,
    waitMs: number,
    test: NeighbourTest,
  ): Promise<NeighbourEvidence> {
    const link = this.#links.find((candidate) => candidate.segment === segment)
    return link === undefined ? { is: 'failed' } : this.#options.prober.neighbour(purpose, link, target, waitMs, test)
  }

  async #askRelease({ address, epoch, from }: FailoverAction & { do: 'release' }): Promise<void> {
    const { membership, log } = this.#options
    try {
      const { stopped, why } = readReleased(
        await membership.ask(from, TOPIC_RELEASE, packValue({ address, epoch }), RELEASE_WAIT_MS),
      )
      if (!stopped)
        log.warn(
          { event: 'release-refused', address, epoch, member: from, why },
          'the VIP owner refused to release the VIP',
        )
      this.#failover.releaseAnswered(address, epoch, stopped)
    } catch (error) {
      log.warn(
        { event: 'release-unanswered', address, epoch, member: from, error },
        'the VIP owner did not respond to the release request',
      )
    }
    this.#evaluateSoon()
  }

  /** Handles a peer's release request. The VIP is released only after checking that the peer is entitled to it. */
  async #release(from: string, { address, epoch }: Claim, signal: AbortSignal): Promise<Uint8Array> {
    const { control } = this.#options
    const { version } = this.#failover
    const why = this.#failover.release(address, epoch, from)
    const isOld = this.#options.nowMs() - this.#lastEvaluation.atMs >= REQUEST_EVALUATION_GAP_MS
    if (isOld || this.#failover.version !== version) this.#evaluateSoon()
    if (why !== undefined) return packValue({ stopped: false, why })
    // Requests that arrive together share that evaluation, because it rebuilds the member record and the snapshot.
    await new Promise(setImmediate)
    const untilMs = this.#options.nowMs() + DATAPATH_WAIT_MS
    while (!control.isInForce() && this.#options.nowMs() < untilMs && !signal.aborted) {
      await new Promise((resolve) => setTimeout(resolve, DATAPATH_POLL_MS))
    }
    return packValue({ stopped: true })
  }

  async #hook(run: HookRun): Promise<void> {
    const { log } = this.#options
    const failure = await this.#hooks.run(run)
    if (failure !== undefined) {
      const { hook, address, epoch } = run
      log.warn({ event: 'hook-failed', hook, address, epoch, error: failure }, `the ${hook} hook failed`)
    }
    if (run.hook !== 'announce') return
    this.#failover.hookDone(run.address, run.epoch, failure === undefined, this.#options.nowMs())
    if (failure !== undefined) this.#evaluateSoon()
  }
}

const WHY_CHARACTERS_MAX = 200

/** Request from the next owner of a VIP to the current owner to release the VIP. */
export const TOPIC_RELEASE: Topic<Claim> = {
  name: 'release',
  requestBytes: 256,
  responseBytes: 4_096,
  read: readRelease,
}

/** Decodes the response to `TOPIC_RELEASE`. */
export function readReleased(bytes: Uint8Array): { stopped: boolean; why: string | undefined } {
  const answer = unpackValue(bytes)
  if (!isRecord(answer)) return { stopped: false, why: undefined }
  const { stopped, why } = answer
  return { stopped: stopped === true, why: typeof why === 'string' ? why.slice(0, WHY_CHARACTERS_MAX) : undefined }
}

function readRelease(bytes: Uint8Array): Claim | undefined {
  const asked = unpackValue(bytes)
  if (!isRecord(asked)) return undefined
  const { address, epoch } = asked
  return isIpAddress(address) && isInteger(epoch, 1, VERSION_MAX) ? { address, epoch } : undefined
}
