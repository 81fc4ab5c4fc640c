/**
 * Failover of the floating IPs (docs/design/floating-ips.md). Connects each address's decisions (claim.ts, receiver.ts)
 * to the provider's API, the tc filter, the flow sync and the member record.
 */
import { isDeepStrictEqual } from 'node:util'
import type { FloatingFilter } from '../../../../datapath/kernel/floating-filter.ts'
import type { FloatingIpRecord } from '../../../../gossip/types.ts'
import { isPublicIpv4 } from '../../../base/config/ip.ts'
import type { FlowSync } from '../vips/failover-runner.ts'
import type { FloatingIpSettings } from '../../../base/config/keys.ts'
import { NodeError, sentenceOf } from '../../../base/errors.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import { duration, someOf } from '../../../base/format.ts'
import { ClaimIndex, present, type Claimants } from '../../../state/claims.ts'
import { relieves } from '../../../state/candidates.ts'
import { isDraining } from '../../../state/cluster-state.ts'
import { FITNESS, fitnessOf, isFitter } from '../../../state/fitness.ts'
import { floatingIpOf } from '../../../state/floating-ips.ts'
import { rendezvous } from '../../../state/name-hashes.ts'
import type { Reachability, WatchedAddresses } from '../../reachability/reachability.ts'
import { FloatingIpClaim } from './claim.ts'
import { FloatingUplink, type PathInput } from '../../reachability/floating-uplink.ts'
import { MoveRetries, type RetryInput } from './move-retries.ts'
import { MoveTimer } from './move-timer.ts'
import { ProviderCalls, type ProviderCallsOptions } from './provider-calls.ts'
import { Receiver } from './receiver.ts'
import type { SavedState } from './saved-state.ts'
import { Takeovers, type ClusterView } from './takeover.ts'
import { withCode, type Condition } from '../../../base/conditions/condition.ts'

/**
 * Intervals between the reads of an owner and of another node: the minimum, and the time per such node. A cluster of
 * any size thus makes at most 540 requests per hour, 15 % of Hetzner's limit.
 */
const OWNER_READS = { minMs: 15_000, eachMs: 10_000 }
const STANDBY_READS = { minMs: 60_000, eachMs: 20_000 }
/** Longest pause after a failed read, for each place among the candidates, while an address needs a new owner. */
const URGENT_RETRY_MS = 5_000
/** Interval of the flow syncs until a move's first packet, because the old receiver keeps placing new flows. */
const SYNC_MS = 5_000
/** A longer pause between two ticks is a stall of this process, during which it has sent no probes. */
const TICK_MAX_MS = 500
/** How long reads may fail or hang before stray packets replace them, and before the API counts as lost. */
const API_MS = { slow: 500, lost: 2_000 }

export interface FloatingIpsOptions extends Pick<ProviderCallsOptions, 'open' | 'identity' | 'nowMs'> {
  settings: FloatingIpSettings
  nodeAddress: string
  self: string
  initial: SavedState
  view: () => ClusterView
  filter: Pick<FloatingFilter, 'set' | 'takeArrivals'>
  reachability: Pick<Reachability, 'addresses' | 'probeArrival' | 'publicPeers'>
  handoff: Pick<FlowSync, 'begin' | 'end' | 'isPulledFromAll'> & { repeat(address: string): void }
  /** Advertises and saves the state. */
  publish: (state: SavedState) => void
  record: (event: RecordedEvent, level?: 'warn') => void
}

interface Tracked {
  address: string
  anchor: string | undefined
  /** Whether the anchor also has clients of its own from the internet, as on a Droplet with a custom image. */
  isAnchorPublic: boolean
  claim: FloatingIpClaim
  receiver: Receiver
  takeovers: Takeovers
  timer: MoveTimer
  path: FloatingUplink
  retries: MoveRetries
  /** Time of the latest flow sync, while this node needs the flows. -Infinity if another is due. */
  syncedMs: number | undefined
}

/** What all addresses share in one tick. */
interface Tick extends Pick<PathInput, 'elapsedMs' | 'api' | 'arePeersLost'> {
  view: ClusterView
  nowMs: number
}

export class FloatingIps {
  readonly #options: FloatingIpsOptions
  readonly #calls: ProviderCalls
  readonly #tracked: Tracked[]
  readonly #watch: WatchedAddresses
  #tickedMs = -Infinity
  #published: SavedState | undefined
  #isClosed = false

  constructor(options: FloatingIpsOptions) {
    const { settings, self, initial, reachability, record, nowMs } = options
    const { moveTimeoutMs } = settings
    const changed = (): void => this.tick()
    this.#options = options
    this.#calls = new ProviderCalls({ ...options, server: initial.record.server, moveTimeoutMs, changed })
    this.#watch = reachability.addresses(changed)
    this.#tracked = initial.record.addresses.map(({ address, epoch, sighting, lastMoveMs, expectsPackets = false }) => {
      const receiver = new Receiver(address, self, moveTimeoutMs, sighting, nowMs())
      const takeovers = new Takeovers(address, initial.takeovers[address])
      const timer = new MoveTimer(moveTimeoutMs, lastMoveMs)
      const assign = (signal: AbortSignal, isRepair?: boolean) => this.#calls.assign(address, signal, isRepair)
      const [path, retries] = [new FloatingUplink(expectsPackets), new MoveRetries(moveTimeoutMs)]
      const parts = { address, receiver, takeovers, timer, path, retries }
      const claim = new FloatingIpClaim({ ...parts, assign, record, changed, nowMs }, epoch)
      const anchor = settings.anchors?.[address]
      const isAnchorPublic = anchor !== undefined && isPublicIpv4(anchor)
      return { ...parts, anchor, isAnchorPublic, claim, syncedMs: undefined }
    })
  }

  /** Call it ten times per second, and whenever the membership has changed. */
  tick(): void {
    if (this.#isClosed) return
    const { filter, publish, nodeAddress, self } = this.#options
    const view = this.#options.view()
    const nowMs = this.#options.nowMs()
    const index = new ClaimIndex(view.members, rendezvous)
    const elapsedMs = view.isActive ? Math.min(TICK_MAX_MS, nowMs - this.#tickedMs) : 0
    const tick = {
      view,
      nowMs,
      elapsedMs,
      api: this.#apiState(nowMs),
      arePeersLost: this.#options.reachability.publicPeers.areLost,
    }
    this.#tickedMs = nowMs
    for (const [position, one] of this.#tracked.entries()) {
      const wasHere = one.receiver.isHere
      this.#update(one, position, index.of(one.address), tick)
      this.#sync(one, wasHere, tick)
    }
    filter.set(
      this.#tracked.map((one) => {
        const { address, anchor, receiver } = one
        const id = receiver.sighting?.receiver
        const isRemote = id !== self && view.members.some(({ record, status }) => record.id === id && status !== 'left')
        const isAnchorNodeIp = anchor === nodeAddress || one.isAnchorPublic
        const dropsResets = one.isAnchorPublic && view.self.record.draining && one.claim.held === undefined
        const rewritten = this.#rewrites(one, nowMs) ? anchor : undefined
        return { address, anchor: rewritten, isAnchorNodeIp, isRemote, dropsResets }
      }),
    )
    this.#probe(index, tick)
    const state = this.#state(nowMs)
    if (!isDeepStrictEqual(state, this.#published)) publish((this.#published = state))
    this.#read(view)
  }

  #update(one: Tracked, position: number, claimants: Claimants, tick: Tick): void {
    const { filter, record, self } = this.#options
    const { address, claim, receiver, timer, path, retries } = one
    const { view, nowMs, elapsedMs, api } = tick
    const { members, probedPort } = view
    const { hasArrived: hasAnyArrived, hasProbeArrived } = filter.takeArrivals(position)
    // The clients of a public anchor arrive before the address does.
    const isAmbiguous = one.isAnchorPublic && !receiver.isHere && claim.held?.isAssigned !== true
    const hasArrived = isAmbiguous ? hasProbeArrived : hasAnyArrived
    const peer = claimants.first?.member.record
    const isAssigned = claim.held?.isAssigned ?? (peer && floatingIpOf(peer, address)?.isAssigned)
    const assignee = isAssigned !== true ? undefined : claim.held === undefined ? peer!.id : self
    const isClaimant = claim.held !== undefined
    const trustsStrayPackets = this.#trustsStrayPackets(one, claimants, tick)
    receiver.update(
      { members, assignee, isClaimant, hasArrived, hasHairpin: path.hasHairpin, trustsStrayPackets },
      nowMs,
    )
    const last = peer ?? claimants.gone?.member.record
    const peerExpects = last && floatingIpOf(last, address)?.expectsPackets === true
    const { isHere } = receiver
    path.update(
      { ...tick, isEntry: isEntry(one, claimants), isHere, hasArrived, hasProbeArrived, probedPort, peerExpects },
      nowMs,
    )
    retries.update({ elapsedMs, packets: packetsOf(one, hasArrived, claimants), missesClients: path.missesClients })
    const hasFreeAnchor = this.#rivals(one, nowMs).length === 0
    const evidence = {
      reading: this.#calls.reading,
      isApiLost: api !== 'answers',
      addressView: this.#watch.viewOf(address),
    }
    claim.update({ ...view, ...evidence, claimants, hasFreeAnchor, nowMs })
    if (timer.update(receiver.isHere ? receiver.sighting : undefined, hasProbeArrived, nowMs)) {
      const how = receiver.sighting!.isProven ? 'packets arrive at this node' : 'the provider has confirmed the move'
      record({ type: 'moved', address, why: `${how} after ${duration(timer.lastMs!)}` })
    }
  }

  #apiState(nowMs: number): Tick['api'] {
    const { reading, readFailure, unansweredSinceMs = nowMs } = this.#calls
    const usualMs = reading === undefined ? 0 : reading.endedMs - reading.startedMs
    if (nowMs - unansweredSinceMs < API_MS.lost + Math.min(usualMs, 2 * API_MS.lost)) return 'answers'
    return readFailure === undefined ? 'hangs' : 'fails'
  }

  /** Whether no unreachable receiver is known to serve, and a read would not bring the address here either. */
  #trustsStrayPackets({ address, receiver }: Tracked, { first }: Claimants, { view, nowMs }: Tick): boolean {
    const { unansweredSinceMs = nowMs } = this.#calls
    const last = view.members.find(({ record }) => record.id === receiver.sighting?.receiver)
    const maySend = last?.status === 'dead' && (this.#watch.viewOf(address).is === 'serves' || view.isRestarting(last))
    return view.isActive && !maySend && (first !== undefined || nowMs - unansweredSinceMs >= API_MS.slow)
  }

  #probe(index: ClaimIndex, { view, nowMs }: Tick): void {
    const watched: string[] = []
    for (const one of this.#tracked) {
      const { address, receiver, timer, path } = one
      const claimants = index.of(address)
      const ids = [claimants.first?.member.record.id, receiver.sighting?.receiver]
      const hasLiveHolder = view.members.some(({ status, record }) => status === 'alive' && ids.includes(record.id))
      if (view.isActive && !hasLiveHolder) watched.push(address)
      if (isEntry(one, claimants) && timer.takeProbe(receiver.isContested || path.isCutOff, nowMs))
        this.#options.reachability.probeArrival(address)
    }
    this.#watch.follow(watched)
    const paths = this.#tracked.flatMap(({ claim, path }) => (claim.held !== undefined || path.isCutOff ? path : []))
    void this.#options.reachability.publicPeers.ask(paths, view.members, nowMs)
  }

  #sync(one: Tracked, wasHere: boolean, { view, nowMs }: Tick): void {
    const { handoff } = this.#options
    const { address, claim, receiver, timer } = one
    const { held } = claim
    if (held === undefined && !receiver.mayReceive(nowMs)) {
      if (one.syncedMs !== undefined) handoff.end(address)
      one.syncedMs = undefined
    } else if (one.syncedMs === undefined) {
      if (!view.isActive) return
      handoff.begin(address, held?.epoch ?? 0, held?.previous)
      one.syncedMs = nowMs
    } else {
      if (receiver.isHere && !wasHere) one.syncedMs = -Infinity
      const isDue = one.syncedMs === -Infinity || (timer.isUnproven && nowMs - one.syncedMs >= SYNC_MS)
      if (!isDue || !handoff.isPulledFromAll(address)) return
      handoff.repeat(address)
      one.syncedMs = nowMs
    }
  }

  /** Returns the other addresses that occupy this address's anchor. */
  #rivals(one: Tracked, nowMs: number): Tracked[] {
    return this.#sharing(one).filter((other) => isInUse(other, nowMs))
  }

  #sharing(one: Tracked): Tracked[] {
    return this.#tracked.filter((other) => other !== one && one.anchor !== undefined && other.anchor === one.anchor)
  }

  /** An anchor that has another use is rewritten only while the address is, or is about to be, on this node. */
  #rewrites(one: Tracked, nowMs: number): boolean {
    if (one.anchor !== this.#options.nodeAddress && !one.isAnchorPublic && this.#sharing(one).length === 0) return true
    const isDisplaced = this.#rivals(one, nowMs).some(({ claim }) => claim.held?.isAssigned)
    return isInUse(one, nowMs) && (one.claim.held?.isAssigned === true || !isDisplaced)
  }

  #state(nowMs: number): SavedState {
    const { server, reading, readFailure } = this.#calls
    const addresses = this.#tracked.map((one): FloatingIpRecord => {
      const { address, claim, receiver, timer, path, retries } = one
      const { held } = claim
      const isRead = reading !== undefined && readFailure === undefined && this.#readError(address) === undefined
      return {
        address,
        epoch: held?.epoch ?? 0,
        isReady: isRead && !claim.hasGivenUp(nowMs) && this.#rivals(one, nowMs).length === 0,
        isAssigned: held?.isAssigned ?? false,
        ...((path.isCutOff || retries.hasFailed) && { isCutOff: true }),
        ...(held !== undefined && path.expectsPackets && { expectsPackets: true }),
        ...(receiver.hasStrayPackets(nowMs) && { hasStrayPackets: true }),
        ...((held !== undefined || receiver.isReporter) && receiver.sighting && { sighting: receiver.sighting }),
        ...(held !== undefined && timer.lastMs !== undefined && { lastMoveMs: timer.lastMs }),
      }
    })
    const takeovers = Object.fromEntries(this.#tracked.map((one) => [one.address, one.takeovers.saved]))
    return {
      record: { ...(server !== undefined && { server }), addresses },
      takeovers,
      spentReads: this.#calls.spentReads,
    }
  }

  #read({ members }: ClusterView): void {
    const { reading } = this.#calls
    const claims = this.#tracked.map(({ claim }) => claim)
    const nodes = members.filter(present).flatMap(({ record }) => record.floatingIps ?? [])
    const isOwner = claims.some(({ held, place }) => held !== undefined || place === 0)
    const { minMs, eachMs } = isOwner ? OWNER_READS : STANDBY_READS
    const readers = isOwner ? nodes.filter(({ addresses }) => addresses.some(({ epoch }) => epoch > 0)) : nodes
    const intervalMs = Math.max(minMs, eachMs * readers.length) * Math.max(1, reading?.requests ?? 1)
    this.#calls.shareAmong(members.filter(({ status, record }) => status !== 'left' && record.floatingIps).length)
    for (const { readDueMs, held, place } of claims) {
      const purpose = held === undefined && place === undefined ? 'check' : 'move'
      this.#calls.readIfDue(readDueMs, URGENT_RETRY_MS * ((place ?? 0) + 1), purpose)
    }
    for (const { path } of this.#tracked) {
      const retestMs = path.isCutOff ? this.#calls.unansweredSinceMs : undefined
      this.#calls.readIfDue(retestMs ?? path.checkDueMs, path.isCutOff ? URGENT_RETRY_MS : intervalMs, 'check')
    }
    this.#calls.readIfDue(reading === undefined ? 0 : reading.startedMs + intervalMs, intervalMs, 'periodic')
  }

  #readError(address: string): NodeError | undefined {
    const assignment = this.#calls.reading?.byAddress.get(address)
    return assignment instanceof NodeError ? assignment : undefined
  }

  /** The addresses that a stop would cut off, although a peer could take them, now or after its restart. */
  untaken(): string[] {
    const { members, self, isRestarting } = this.#options.view()
    const isWilling = ({ record }: typeof self): boolean => !isDraining(record) || relieves(record, self.record)
    const heirs = members.filter((one) => !one.self && (present(one) ? isWilling(one) : isRestarting(one)))
    const nowMs = this.#options.nowMs()
    return this.#tracked
      .filter(
        (one) =>
          isInUse(one, nowMs) &&
          heirs.some(({ record }) => floatingIpOf(record, one.address) && !isFitter(self.record, record, one.address)),
      )
      .map(({ address }) => address)
  }

  /** The addresses that this node has yet to read, may claim, or is moving. */
  get unsettled(): string[] {
    const isUnread = this.#calls.reading === undefined && this.#calls.readFailure === undefined
    const isChanging = ({ claim: { held, place }, receiver, timer }: Tracked): boolean =>
      held === undefined ? place !== undefined : !held.isAssigned || !receiver.isHere || timer.isMoving
    return this.#tracked.filter((one) => isUnread || isChanging(one)).map(({ address }) => address)
  }

  get counts(): ProviderCalls['counts'] {
    return this.#calls.counts
  }

  get conditions(): Condition[] {
    const { problem } = this.#calls
    const { members } = this.#options.view()
    const nowMs = this.#options.nowMs()
    const found = withCode('provider-unusable', problem === undefined ? [] : [problem])
    for (const { address, anchor, claim, receiver, timer, path, retries } of this.#tracked) {
      const error = this.#readError(address)
      const lacking = members.filter((one) => present(one) && floatingIpOf(one.record, address) === undefined)
      const isUnseen =
        receiver.isHere && !receiver.sighting!.isProven && nowMs - (claim.held?.sinceMs ?? nowMs) >= timer.timeoutMs
      const add = (code: Condition['code'], key: string, why: string) =>
        found.push({ code, subject: address, key, text: `floating IP ${address}: ${why}` })
      if (anchor !== undefined && isUnseen)
        add(
          'floating-ip-not-received',
          'anchor',
          `no packet has arrived at ${anchor}; check that this is the provider's anchor`,
        )
      if (path.isCutOff)
        add('floating-ip-not-received', 'cut-off', "clients cannot reach this node; check the node's public network")
      else if (retries.hasFailed)
        add(
          'floating-ip-not-received',
          'retries',
          'repeated assignments to this node brought no packets; check the address and the firewall at the provider',
        )
      if (error) add('floating-ip-failed', 'read', sentenceOf(error))
      if (claim.problem !== undefined) add('floating-ip-failed', 'move', claim.problem)
      if (claim.held?.isAssigned === true && timer.isOverdue(nowMs))
        add(
          'floating-ip-not-received',
          'elsewhere',
          'the provider has assigned it to this node, but its packets still arrive at another node',
        )
      const names = someOf(lacking.map(({ record }) => record.name))
      if (lacking.length > 0) add('floating-ip-unlisted', '', `it is not configured on ${names}; list it on every node`)
    }
    return found
  }

  /** Aborts the running API calls. Idempotent. */
  close(): void {
    this.#isClosed = true
    this.#watch.follow([])
    this.#calls.close()
  }
}

function packetsOf(
  { address, claim, receiver, path }: Tracked,
  hasArrived: boolean,
  { first }: Claimants,
): RetryInput['packets'] {
  if (hasArrived && receiver.isHere) return 'here'
  if (claim.held !== undefined) return claim.held.isAssigned && path.expectsPackets ? 'missing' : 'unknown'
  const { receiver: id, isProven = false } = receiver.sighting ?? {}
  const owner = first?.member.record
  return owner !== undefined && isProven && owner.id === id && fitnessOf(owner, address) !== FITNESS.cutOff
    ? 'at-peer'
    : 'unknown'
}

/** Whether this node is the owner, or the receiver of an address without an owner. */
function isEntry({ claim, receiver }: Tracked, { first }: Claimants): boolean {
  return claim.held !== undefined || (receiver.isHere && first === undefined)
}

function isInUse({ claim, receiver }: Tracked, nowMs: number): boolean {
  return claim.held !== undefined || receiver.mayReceive(nowMs)
}
