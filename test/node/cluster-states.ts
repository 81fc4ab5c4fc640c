/** Test fixture: the cluster state of a serving node, with overridable fields. */
import { readDatapathState, sharedCounters, sharedCountersBuffer } from '../../datapath/counters.ts'
import { MEMBERS_MAX } from '../../datapath/snapshot.ts'
import type { DatapathPaths, PathState } from '../../datapath/paths/path-states.ts'
import type { Attachment, Member } from '../../gossip/types.ts'
import { ServiceStore, type StoredServices } from '../../node/state/services/store.ts'
import { serviceTableOf } from '../../node/state/services/table.ts'
import { ServiceStateTracker } from '../../node/state/service-states.ts'
import { VipOwners } from '../../node/state/vip-owners.ts'
import type { IgnoredClaims } from '../../node/state/claims.ts'
import { parseConfig } from '../../node/base/config/config.ts'
import { parseIpBlock } from '../../node/base/config/ip.ts'
import type { ConfigFile } from '../../node/base/config/keys.ts'
import { hostPlan } from '../../node/state/host-plan.ts'
import { MemberHistory } from '../../node/state/member-history.ts'
import { MemberIndex } from '../../node/state/member-index.ts'
import {
  concludeMembers,
  makeMembershipState,
  type RoundFacts,
  type Memory,
  type ClusterState,
} from '../../node/state/cluster-state.ts'
import { NO_EJECTIONS } from '../../node/state/inputs.ts'
import { HOST_ATTACHMENT } from './members.ts'

const CONFIG = parseConfig(
  `{ name: h1, nodeAddress: 10.1.0.1, publishedRanges: [10.1.0.96/28], services: [{ protocol: tcp, port: 80 }] }`,
  'c.yaml',
)
export const RANGES = ['10.1.0.96/28', '2001:db8::/64'].map((text) => parseIpBlock(text)!)

/** Memory that is kept from one picture to the next. */
export function memoryOf(changes: Partial<Memory> = {}): Memory {
  const byName = (_address: string, id: string): number => id.charCodeAt(id.length - 1)
  return {
    index: new MemberIndex(MEMBERS_MAX),
    history: new MemberHistory(-1_000_000, 10_000),
    vipOwners: new VipOwners(byName),
    leases: { isReturning: () => false },
    hashes: (id) => [id.length, id.charCodeAt(id.length - 1)],
    rendezvous: byName,
    ...changes,
  }
}

/** Findings of probes about the ways to a member. */
export function found(
  mac: PathState,
  ipip: PathState,
  generation = 1,
  nat: PathState = 'unknown',
  tunnelMtu = 1_400,
): DatapathPaths {
  const figures = (state: PathState) => ({
    state,
    lastAnswerMs: { unknown: 0, down: 5_000, up: 7_000 }[state],
    answeringSinceMs: state === 'unknown' ? 0 : 1_000,
    rttMicros: 0,
    leastRttMicros: 0,
  })
  return {
    version: 1,
    member: (_index, wanted) =>
      wanted === generation ? { mac: figures(mac), ipip: figures(ipip), nat: figures(nat), tunnelMtu } : undefined,
  }
}

export interface Chosen
  extends
    Partial<
      Pick<
        RoundFacts,
        'engine' | 'ranges' | 'routers' | 'absent' | 'existing' | 'ejections' | 'nowMs' | 'wireguard' | 'wireguardPeers'
      >
    >,
    Partial<Pick<ConfigFile, 'addressing' | 'encryption' | 'services' | 'anycast' | 'labels'>> {
  /** Replaces `services`. */
  stored?: StoredServices
  members: readonly Member[]
  /** Attachments of this host that can be used. */
  attachments?: readonly Attachment[]
  /** VIPs that this node claims and announces. */
  announced?: ReadonlySet<string>
  ignoredClaims?: IgnoredClaims
}

/** Facts that there are to see in a round. */
export function factsOf(chosen: Chosen): RoundFacts {
  const { addressing = 'auto', encryption = 'none', services = CONFIG.services, anycast = [], members } = chosen
  return {
    nowMs: chosen.nowMs ?? 0,
    members,
    version: 1,
    isStale: false,
    lastExchangeAgeMs: 0,
    engine: chosen.engine ?? readDatapathState(sharedCounters(sharedCountersBuffer())),
    config: { ...CONFIG, addressing, encryption, anycast, labels: chosen.labels },
    stored: chosen.stored ?? new ServiceStore(serviceTableOf({ services }).all).current,
    slowStartMs: 10_000,
    ranges: chosen.ranges ?? RANGES,
    own: { accepts: [], drained: false, announces: true, serves: true, isHeldBack: false, withheld: new Set() },
    wanted: [HOST_ATTACHMENT],
    links: {
      usable: chosen.attachments ?? [HOST_ATTACHMENT],
      ifindexOf: new Map([['10.1.0.1', 7]]),
      mtu: 1_500,
      claimLinks: [],
    },
    routers: chosen.routers ?? { addresses: new Set(), macs: new Set() },
    claims: {
      claims: [],
      reasons: new Map(),
      announced: chosen.announced ?? new Set(['10.1.0.101']),
      isPassive: false,
      formers: new Map(),
      lost: 0,
      withheld: new Set(),
      ignoredClaims: chosen.ignoredClaims ?? new Map(),
    },
    absent: chosen.absent ?? new Set(),
    existing: chosen.existing ?? (() => 'forward'),
    ejections: chosen.ejections ?? NO_EJECTIONS,
    isAwaiting: false,
    mayAnnounce: true,
    isUnjoined: false,
    guessesUntilMs: 0,
    wgIngress: undefined,
    wireguard: chosen.wireguard,
    wireguardPeers: chosen.wireguardPeers,
  }
}

const trackers = new WeakMap<Memory, ServiceStateTracker>()

export function clusterStateOf(chosen: Chosen, memory = memoryOf()): ClusterState {
  const facts = factsOf(chosen)
  const { membershipState } = makeMembershipState(facts, memory)
  const plan = hostPlan(membershipState, facts.wanted, facts.config, facts.stored.table)
  if (!trackers.has(memory)) trackers.set(memory, new ServiceStateTracker())
  const services = trackers.get(memory)!.update(facts.stored, membershipState.serviceContext, facts.nowMs)
  return {
    number: 1,
    ...facts,
    ...membershipState,
    ...concludeMembers(facts, membershipState, services, memory),
    services,
    plan,
    membershipState,
  }
}
