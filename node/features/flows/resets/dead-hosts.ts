/**
 * Probes the hosts of peers that appear dead, and reports whether flows to them are forwarded, held or reset
 * (host-watch.ts). A probe takes less than a second and never blocks the control loop. VIP failover is decided
 * separately, in node/features/ownership/vips/failover.ts.
 */
import { MEMBERS_MAX, type SnapshotMember } from '../../../../datapath/snapshot.ts'
import type { Member, Attachment } from '../../../../gossip/types.ts'
import { formatIpv4 } from '../../../../system/ip/ip-text.ts'
import type { HostRoutes } from '../../../host/interfaces.ts'
import { commonSegment } from '../../../state/claims.ts'
import { memberAddress } from '../../../base/config/placeholder.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import type { HostAttachment } from '../../../host/links/host-facts.ts'
import { HostWatch, type HostWatchInput, type HostFinding } from './host-watch.ts'
import { lastPathReplyMs, relaysReplies, type PathConfig } from '../../../state/path-choice.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { witnessesOn, type HostEvidence, type Prober } from '../../reachability/prober.ts'
import { withUnderlay } from '../../../host/links/vpn.ts'

/**
 * Time after a peer's death in which any ARP packet from its host counts as a probe reply. A host that receives nothing
 * keeps sending requests, so its clients would otherwise never be reset. The default `resetAfterMs` makes the wait 30 s.
 */
const ANY_ARP_MS = 25_000

export interface DeadHostsOptions {
  prober: Pick<Prober, 'host'>
  gatewaysOf: HostRoutes['gatewaysOf']
  /** Monotonic clock, ms. */
  nowMs: () => number
}

export class DeadHosts {
  readonly #options: DeadHostsOptions
  readonly #watch: HostWatch
  readonly #events = new DeadFlowEvents()
  readonly #emit: (event: RecordedEvent) => void
  #isListed = (_id: string): boolean => false
  /** Number of TCP probes that each host has not answered. It selects the next port. */
  readonly #timeouts = new Map<string, number>()

  /** @param emit called once per node failure when flows to that node are held, and once when they are reset */
  constructor(options: DeadHostsOptions, resetAfterMs: number, emit: (event: RecordedEvent) => void = () => undefined) {
    this.#options = options
    this.#watch = new HostWatch(resetAfterMs)
    this.#emit = emit
  }

  /** Incremented whenever the result of `existing` changes for any node. */
  get version(): number {
    return this.#watch.version
  }

  /** When `evaluate` must run again. */
  get dueMs(): number {
    return this.#watch.dueMs
  }

  readonly existing = (id: string): SnapshotMember['existing'] => this.#watch.existing(id)

  readonly answers = (id: string): boolean | undefined => this.#watch.answers(id, this.#options.nowMs())

  /** Sets the test whether this node keeps a list of a peer's connections. */
  setListed(isListed: (id: string) => boolean): void {
    this.#isListed = isListed
  }

  /** Whether a dead peer may still have flows that no other node knows about. */
  isAnyUndecided(): boolean {
    return this.#watch.isAnyUndecided(this.#options.nowMs())
  }

  /**
   * Decides which hosts are down, and probes the hosts whose state is still unknown.
   * @param attachments local interfaces that are up
   * @returns whether the result of `existing` has changed for any node
   */
  evaluate(
    clusterState: Pick<ClusterState, 'known' | 'engine' | 'isStale' | 'nowMs' | 'config' | 'addresses' | 'services'>,
    waiting: Pick<HostWatchInput, 'flowMissesWait' | 'hasLocalClients' | 'hasStickyClients' | 'isRestarting'>,
    attachments: readonly HostAttachment[],
  ): boolean {
    const { known, engine: datapath, isStale, nowMs, config, addresses, services } = clusterState
    const members = known.map(({ member }) => member)
    const knownOf = (id: string) => known.find((one) => one.id === id)
    const flowsAt = (id: string): number => datapath.flowsByMember[knownOf(id)?.index ?? MEMBERS_MAX] ?? 0
    const pathReplyMs = (id: string): number => lastPathReplyMs(knownOf(id)?.path)
    const { version } = this
    const interestIn = (id: string) => entryNodeInterest(id, addresses) ?? (this.#isListed(id) ? 'verdict' : undefined)
    for (const id of this.#timeouts.keys()) if ((knownOf(id)?.status ?? 'alive') === 'alive') this.#timeouts.delete(id)
    const failoverMs = (id: string): number => floatingIpFailoverMs(id, addresses)
    const seen = { ...waiting, interestIn, failoverMs, isStale, nowMs, members, flowsAt, pathReplyMs }
    for (const id of this.#watch.update(seen)) {
      const member = members.find(({ record }) => record.id === id)!
      void this.#ask(member, seen, withUnderlay(attachments), config, services.table.ports('tcp')[0]?.first)
    }
    for (const event of this.#events.update(members, { existing: this.existing, flowsAt }, version !== this.version))
      this.#emit(event)
    return version !== this.version
  }

  /** Probes a peer's host and records the result. Never rejects. */
  async #ask(
    member: Member,
    { members, nowMs }: HostWatchInput,
    attachments: readonly HostAttachment[],
    terms: OwnTerms,
    servicePort: number | undefined,
  ): Promise<void> {
    const linkAt = (address: string): HostAttachment => attachments.find((own) => own.address === address)!
    const routers = (address: string): string[] => this.#options.gatewaysOf(linkAt(address).interface).map(formatIpv4)
    const probe = planHostProbe(member, members, attachments, routers, terms)
    const arp = probe.link && { ...probe.link, link: linkAt(probe.link.ours.address) }
    // A firewall that blocks ping and gossip still admits clients, so try a service port too, and stay with what works.
    const timeouts = this.#timeouts.get(probe.id) ?? 0
    const port = arp?.target === undefined && timeouts % 2 === 1 ? servicePort : undefined
    const across = probe.across && { ...probe.across, port: port ?? probe.across.port }
    const test = nowMs - member.statusSinceMs < ANY_ARP_MS ? 'is-up' : 'two-way'
    const { onLink, witnessed, routed } = await this.#options.prober.host(arp, across, test)
    this.#timeouts.set(probe.id, timeouts + Number(routed === 'silent'))
    this.#watch.found(
      probe.id,
      findingOf(probe, onLink, witnessed, routed),
      nowMs,
      this.#options.nowMs(),
      onLink !== undefined,
    )
  }
}

/** An entry node resets the unknown flows of another entry node only when that host is confirmed down. */
function entryNodeInterest(id: string, addresses: ClusterState['addresses']): 'verdict' | 'return' | undefined {
  const own = addresses.filter(({ vipOwners }) => vipOwners.some(({ self }) => self))
  if (own.some(({ isAnycast, preferredOwners }) => isAnycast && preferredOwners.some(({ record }) => record.id === id)))
    return 'return'
  return own.some(({ gone }) => gone?.record.id === id) ? 'verdict' : undefined
}

function floatingIpFailoverMs(id: string, addresses: ClusterState['addresses']): number {
  const taken = addresses.filter(
    ({ receiver, vipOwners, gone }) => receiver?.self && vipOwners[0]?.self && gone?.record.id === id,
  )
  return Math.max(...taken.map(({ sinceMs }) => sinceMs))
}

/** Maximum age of a peer's load report that still proves that the peer can reach this node. */
const WITNESS_REPORT_MS = 2_000

type OwnTerms = Pick<PathConfig, 'publishNodeAddress' | 'floatingIps'>

export interface HostProbePlan {
  id: string
  /**
   * ARP probe: the local interface, the target address, and the reference hosts (witnesses) to probe at the same time.
   * If there is no target, only routers are probed, to show that this host is not isolated.
   */
  link: { ours: Attachment; target: string | undefined; witnesses: readonly string[] } | undefined
  /**
   * ICMP and TCP probe of the peer's node IP (IPv6 for an IPv6-only host) and gossip port. Undefined if the ARP probe
   * is sufficient.
   */
  across: { address: string; port: number } | undefined
  /**
   * Whether other peers have recently sent load reports. Their arrival shows that a reply to the ICMP and TCP probe
   * could reach this node.
   */
  isVouched: boolean
}

/**
 * Plans the liveness probe for a peer's host. A timeout is evidence that the host is down only if a witness, another
 * host on the same path, is reachable. Otherwise the path itself may have failed.
 *
 *   same L2 segment ──▶ ARP for the peer's address. Witnesses: routers and live peers on that segment, probed at the
 *                       same time. A host with several interfaces is also probed by ICMP and TCP.
 *   other segment ────▶ ICMP and TCP to the node IP. Witnesses: live peers on the target's segments with a recent load
 *                       report, because the whole segment may be unreachable while the host is up. If the target
 *                       is alone on its segments, any live peer is a witness.
 *   node-IP mode ─────▶ ICMP and TCP. Any live peer is a witness, since equal segment names may be different networks.
 *
 * Two nodes without a common segment have no other peer, so a local router is used. That is weak evidence, but
 * acceptable, because the flows cannot continue while the tunnel is down.
 * @param routers returns the routers on a local interface, given this host's address on that interface
 */
export function planHostProbe(
  { record }: Member,
  members: readonly Member[],
  ours: readonly Attachment[],
  routers: (address: string) => readonly string[],
  terms: OwnTerms,
): HostProbePlan {
  const isTunnelled = relaysReplies(terms, record)
  const known = isTunnelled ? [] : record.attachments
  const common = commonSegment(ours, known)
  const others = members.filter(({ self, status, record: { id } }) => !self && status === 'alive' && id !== record.id)
  // A local router is accepted as a witness only in a two-node cluster. In a larger cluster in which no peer responds,
  // this host's uplink has more likely failed.
  const isPair = !members.some(({ self, status, record: { id } }) => !self && status !== 'left' && id !== record.id)
  const link = common && {
    ours: common.ours,
    target: common.theirs.address,
    witnesses: [
      ...routers(common.ours.address),
      ...witnessesOn(common.ours.segment, others).map(({ address }) => address),
    ],
  }
  return {
    id: record.id,
    link: common === undefined && isPair ? uplinkOf(ours, routers) : link,
    across:
      common !== undefined && record.attachments.length <= 1
        ? undefined
        : { address: memberAddress(record), port: record.gossipPort },
    isVouched: common === undefined && isVouched(record.id, known, members, others),
  }
}

/**
 * Combines the probe results into a verdict on the host.
 * @param witnessed whether a witness on the L2 segment replied
 */
export function findingOf(
  probe: HostProbePlan,
  link: HostEvidence['onLink'],
  witnessed: boolean,
  across: HostEvidence['routed'],
): HostFinding {
  if (across === 'refuses') return 'refuses'
  if (link === 'answers' || across === 'answers') return 'answers'
  if (probe.link?.target !== undefined) return link === 'silent' && witnessed ? 'silent' : 'unknown'
  if (across !== 'silent') return 'unknown'
  return probe.isVouched ? 'silent' : witnessed ? 'unvouched' : 'unknown'
}

/**
 * Plans an ARP probe that tests only this host's uplink. It targets the routers of the first interface that has a
 * router.
 */
function uplinkOf(ours: readonly Attachment[], routers: (address: string) => readonly string[]): HostProbePlan['link'] {
  for (const one of ours) {
    const witnesses = routers(one.address)
    if (witnesses.length > 0) return { ours: one, target: undefined, witnesses }
  }
  return undefined
}

function isVouched(
  id: string,
  attachments: readonly Attachment[],
  members: readonly Member[],
  others: readonly Member[],
): boolean {
  const isBeside = ({ record, self, status }: Member): boolean =>
    !self &&
    status !== 'left' &&
    record.id !== id &&
    record.attachments.some(({ segment }) => attachments.some((own) => own.segment === segment))
  const hasReported = ({ report }: Member): boolean => report.ageMs <= WITNESS_REPORT_MS
  const beside = members.filter(isBeside)
  return beside.length === 0 ? others.some(hasReported) : others.some((other) => isBeside(other) && hasReported(other))
}

type DeadFlowEventType = 'flows-held' | 'flows-reset'

interface Known {
  bootId: string
  /** Event types already recorded for the current failure. */
  told: Set<DeadFlowEventType>
}

export interface PeerFlows {
  existing: (id: string) => SnapshotMember['existing']
  /** Number of flows that this node redirects to a peer. */
  flowsAt: (id: string) => number
}

/**
 * Produces the `flows-held` and `flows-reset` events for the event log: at most one of each per node failure, with the
 * reason.
 */
export class DeadFlowEvents {
  readonly #byId = new Map<string, Known>()

  /**
   * Returns the new events for the current membership.
   * @param isChanged whether the result of `existing` may have changed for any node since the last call
   */
  update(members: readonly Member[], there: PeerFlows, isChanged: boolean): RecordedEvent[] {
    const events: RecordedEvent[] = []
    for (const { record, self, status } of members) {
      if (self) continue
      const { id, name, bootId } = record
      const known = this.#byId.get(id)
      if (known === undefined || known.bootId !== bootId) {
        const flows = known === undefined ? 0 : there.flowsAt(id)
        // If the flows were already reported as reset, do not report them again.
        if (flows > 0 && !known!.told.has('flows-reset')) {
          events.push({ type: 'flows-reset', member: name, why: `the host has rebooted: ${reset(flows)}` })
        }
        this.#byId.set(id, { bootId, told: new Set() })
      } else if (status === 'alive') known.told.clear()
      else if (isChanged && status === 'dead') events.push(...this.#eventsOf(id, name, known, there))
    }
    if (this.#byId.size >= members.length) this.#keepOnly(members)
    return events
  }

  #eventsOf(id: string, member: string, { told }: Known, { existing, flowsAt }: PeerFlows): RecordedEvent[] {
    const now = existing(id)
    if (now === 'forward') return []
    const type: DeadFlowEventType = now === 'hold' ? 'flows-held' : 'flows-reset'
    if (told.has(type)) return []
    const flows = flowsAt(id)
    if (flows === 0) return []
    told.add(type)
    const why =
      type === 'flows-reset'
        ? `its host answers no probe: ${reset(flows)}`
        : `no gossip, and no answer from its host so far: ${flows} flows to it are held`
    return [{ type, member, why }]
  }

  #keepOnly(members: readonly Member[]): void {
    const ids = new Set(members.map(({ record }) => record.id))
    for (const id of this.#byId.keys()) if (!ids.has(id)) this.#byId.delete(id)
  }
}

function reset(flows: number): string {
  return `${flows} ${flows === 1 ? 'flow' : 'flows'} to it ${flows === 1 ? 'is' : 'are'} reset`
}
