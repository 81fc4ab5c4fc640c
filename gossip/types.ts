/**
 * The words of membership: the record each node publishes about itself, how others see it, and the seam between
 * gossip and the node that uses it. Design of the protocol: SWIM (Das, Gupta, Motivala 2002) with Lifeguard (Dadgar,
 * Phillips, Currey 2017); records spread by scuttlebutt reconciliation (van Renesse et al. 2008).
 */
import type { PeerCounters } from './peer.ts'
import type { Bill, Topic } from './topic.ts'

export type MemberStatus = 'alive' | 'suspect' | 'dead' | 'left'

/** Why a member is `dead`: its port refused (the host answers, so only the daemon is gone), or nothing was heard. */
export type DeadReason = 'daemon-only' | 'silent'

/** One interface on one L2 network. A host has one attachment per segment. */
export interface Attachment {
  /** The segment's name; by default the CIDR of the interface's address. */
  segment: string
  /** IPv4 address, dotted. */
  address: string
  /** MAC address in lower case, with colons. */
  mac: string
  /** Wire MTU of the interface, bytes. */
  mtu: number
}

export interface Claim {
  /** A published address: IPv4, dotted, or IPv6 as RFC 5952 writes it. */
  address: string
  /** Epoch of the claim: of all alive and suspect claimants, the one with the highest announces the address. ≥ 1. */
  epoch: number
}

/** A host's own address, which clients are told and nobody else can have. */
export interface OwnAddress {
  /** Address to which clients and members write. */
  address: string
  /** Published address that stands for the host's own within the cluster. */
  inner: string
}

/** A published address that several members have at once: routers spread its clients over them. */
export interface Anycast {
  address: string
  /** Whether this member's routes for the address are out. */
  announced: boolean
}

export interface ServiceRecord {
  protocol: 'tcp' | 'udp'
  port: number
  health: 'healthy' | 'failing' | 'refused'
  /** Health to clients of IPv6; absent: the same. */
  ipv6?: ServiceRecord['health']
}

/** A service that is served at some published addresses and not at others. */
export interface UnservedRecord extends ServiceRecord {
  /** Addresses where the service is refused; `health` and `ipv6` are about the other ones. */
  addresses: string[]
}

/** Task of telling clients by DNS which addresses answer: one of the members that have the same task carries it out. */
export interface NameTask {
  /** Text that identifies the task: the same text is the same task. */
  task: string
  /** Whether the member can do the task; false after failures: members without any come first. */
  works: boolean
}

/** How a member wants redirected packets to travel, and what others need for that. */
export interface Encryption {
  /** Packets that pass through WireGuard: those from and to other segments, or all. */
  scope: 'cross-segment' | 'all'
  /** Public key of the member's WireGuard device, base64. */
  publicKey: string
  /** UDP port of the device, at the node address. */
  port: number
}

/** Record of a member, by its own word: it changes rarely, and is signed by the identity it describes. */
export interface MemberRecord {
  id: string
  name: string
  /** Number that grows whenever the member refutes a suspicion or starts anew. */
  incarnation: number
  /** The host's boot id (/proc/sys/kernel/random/boot_id): another value proves that its sockets are gone. */
  bootId: string
  /** IPv4 address and TCP port where gossip reaches the member. The address is the node address. */
  gossipAddress: string
  gossipPort: number
  /**
   * IPv6 address where gossip and WireGuard reach the member as well, on the same ports. A host without IPv4 has an address
   * of 0.0.0.0/8 as its node address, which no packet between hosts bears in clear. Absent: none, as with older versions.
   */
  gossipIpv6?: string
  attachments: Attachment[]
  /** Published addresses whose home this member is, of both families as everywhere below. */
  homes: string[]
  /** Homes that are announced by routes. Absent: none, as with older versions. */
  anycast?: Anycast[]
  /**
   * Addresses of the host itself that are published, and the inner address by which members know each: that one is among the
   * homes. Absent: none, as with older versions, which do not hear of them.
   */
  own?: OwnAddress[]
  /**
   * Further addresses of the host from which its programs may connect, such as secondary and temporary ones, of both families.
   * Absent: none, as with older versions.
   */
  sourceAddresses?: string[]
  announces: Claim[]
  /** Published addresses that this host accepts and steers; nobody may send it flows of others. */
  accepts: string[]
  /** Services of the member, each as it is at its worst address. */
  services: ServiceRecord[]
  /** Services that are refused at single addresses. Absent from records of older versions, which may not know. */
  unserved?: UnservedRecord[]
  /**
   * Whether the host has a route by which answers reach clients of IPv6. Absent from records of older versions, and where no
   * IPv6 is published: flows of IPv6 stay away from it.
   */
  routesIpv6?: boolean
  /**
   * Whether members may redirect to this one by `nat`: it puts the published address back where a packet names its node
   * address. Absent from records of older versions, which do not.
   */
  restores?: boolean
  /** Encryption of redirected packets. Absent: they travel in clear, as with older versions. */
  encryption?: Encryption
  /**
   * UDP port of the node address at which tunnels in clear reach the member as well; it sends them so to members that say the
   * same. Absent: it knows none but IP in IP, as older versions.
   */
  tunnelPort?: number
  /** Tasks of telling clients by DNS which addresses answer. Absent: none, as with older versions. */
  names?: NameTask[]
  draining: boolean
  /** Time that a restart of the daemon on purpose may take, from when this record is heard, ms. 0 while there is none. */
  restartLeaseMs: number
  /** Relative weight, > 0. */
  capacity: number
  /** Number of flows at which the member is full, > 0. */
  capacityFlows: number
  protocol: { min: number; max: number }
  software: string
  /**
   * Values of the member's configuration where all members should say the same, by key, for people to compare. Absent from
   * records of older versions; others may lack some keys, or have more.
   */
  configured?: Readonly<Record<string, string>>
}

/** How loaded a member is, by its own word: unsigned, several times a second. A lie here only misdirects. */
export interface LoadReport {
  /** Utilisation; 1.0 = full. */
  load: number
  source: string
  /** Age of the sample when it was sent or, in a view, on the receiver's clock, ms. */
  ageMs: number
  /** Present if the member measures requests. `load` is then its flow count, for members that do not. */
  requests?: RequestFigures
}

/** See `RequestLoad` in policy/requests/request-load.ts. */
export interface RequestFigures {
  inFlight: number
  rate: number
  responseMs: number
  precision: number
}

/** A member in this node's view. */
export interface Member {
  record: MemberRecord
  report: LoadReport
  status: MemberStatus
  /** Reason for the death; only while `dead`. */
  deadReason?: DeadReason
  /** Number of members that say that they do not reach this one; only while `suspect`. */
  accusers?: number
  self: boolean
  /** Version of the load report: a new one means a new report has arrived. */
  reportVersion: number
  /** Time on this node's monotonic clock at which the status last changed, ms. */
  statusSinceMs: number
  /**
   * IPv4 address where this node has had a link to the member: proof that it is there, while its record may name any address.
   * The address of the record, if it was ever that one; absent: there was no link.
   */
  metAt?: string
}

/** Why a member is not known any more; `dismissed`: `forget` was called. */
export type ForgetReason = 'long gone' | 'dismissed' | 'not allowed'

/** Last record of a member that was forgotten. */
export interface ForgottenMember {
  record: MemberRecord
  /** The record as it travels, with its signature. */
  signed: { bytes: Uint8Array; signature: Uint8Array }
}

export type MembershipEvent =
  | { type: 'joined'; member: Member }
  | { type: 'status'; member: Member; from: MemberStatus }
  /** A member has another record. Metrics have this event by its name. */
  | { type: 'facts'; member: Member }
  | { type: 'forgotten'; id: string; name: string; reason: ForgetReason }
  /** Somebody spoke with another cluster key, or garbage, or is not on the allow-list; once a minute per address. */
  | { type: 'stranger'; address: string; reason: string }
  /**
   * Another node uses this node's identity, a copied state directory say; once a minute. Neither can be a member while
   * the other lives: the one that is not meant to should end.
   */
  | { type: 'twin'; address: string }

/** Place where this node sees a member. */
export interface Sighting {
  /** IPv4 address at the far end of the link to the member. */
  address: string
  /** Whether the member itself answers there, at its gossip port: then others can reach it. */
  answers: boolean
}

/**
 * @param from the proven peer id of the asker
 * @param signal aborted once nobody waits for the answer any more: then no more work is to go into it
 * @param bill all that one member asks may cost a twentieth of a core
 */
export type AskHandler<Question> = (
  from: string,
  question: Question,
  signal: AbortSignal,
  bill: Bill,
) => Uint8Array | Promise<Uint8Array>

/** A setting of the whole cluster as it travels: the bytes that its writer signed (settings.ts). */
export interface SignedSetting {
  bytes: Uint8Array
  signature: Uint8Array
}

export interface Setting {
  name: string
  /** Number that grows with every change. ≥ 1: what a configuration says has version 0. */
  version: number
  /** Peer id of the member that wrote the setting. */
  writer: string
  /** The writer's time of day, ms since 1970: for people. */
  wallMs: number
  /** Value of the setting. Its meaning is the owner's, who must check it: any member may write it. */
  value: Uint8Array
  /** Time at which this node learnt of the setting, by its monotonic clock, ms. */
  heardAtMs: number
  signed: SignedSetting
}

/** Record as its owner may write it; gossip adds id, incarnation, protocol and software. */
export type OwnRecord = Omit<MemberRecord, 'id' | 'incarnation' | 'protocol' | 'software'>

/**
 * The seam used by node/. Implemented over libp2p (shell.ts); a plain in-memory fake serves the node's tests.
 * All methods may be called at any time between start and stop.
 */
export interface Membership {
  /** This node's identity (libp2p peer id, base58). */
  readonly id: string
  /** Listens and starts to dial the seeds. Rejects with GossipError `E_GOSSIP_PORT_IN_USE` and the like. */
  start(): Promise<void>
  /** Stops. `leave` tells the others first (bounded, 1 s), so that they see `left` instead of `dead`. */
  stop(leave: boolean): Promise<void>
  /** This node's view, self included, ordered by name then id. Fresh objects: the caller may keep them. */
  members(): Member[]
  /** Replaces what this node says about itself; a new version is gossiped with the next round. */
  setRecord(record: OwnRecord): void
  /** Replaces this node's load report. */
  setLoad(report: LoadReport): void
  /** Calls back on every event; returns a function that ends it. Listeners must not throw. */
  onEvent(listener: (event: MembershipEvent) => void): () => void
  /** Time since the last successful exchange with any peer, ms; Infinity if none yet. */
  lastExchangeAgeMs(): number
  /**
   * Whether this node doubts its view, which is old: from a stall of its own (scheduler, suspend) of more than half the
   * minimum suspicion until an exchange has succeeded or 2 s found nobody. No ARP, claim, RST or accusation meanwhile; new
   * flows stay.
   */
  isUnsure(): boolean
  /** Number that grows with every change of who is a member, of any status and of any record; load reports do not count. */
  version(): number
  /**
   * Sets the contents of the cluster key files that count from now on; the first is dialled with, all are accepted. Links
   * made with a key that is gone are replaced and then ended, within 4 s. Throws GossipError E_GOSSIP_CLUSTER_KEY.
   */
  setKeys(keys: readonly Uint8Array[]): void
  /**
   * Sets the peer ids that may be members, this node's own apart; undefined: whoever has the key. Links to others end at
   * once, and what is said about others is not believed.
   */
  setAllowList(ids: readonly string[] | undefined): void
  /** Open connections by the key they were made with, in the order of the keys: how far a change of keys has come. */
  linksByKey(): number[]
  /** Notes that somebody may be at `a.b.c.d:port`: mDNS said so. The address is dialled until it has proved useless. */
  discovered(address: string): void
  /** Addresses of the other members, dead ones included, but not those that left: to be kept for the next start. */
  addresses(): { id: string; address: string }[]
  /**
   * Forgets a member that is dead or has left with this incarnation or an earlier one, and ignores what others tell of it
   * until it begins another life; only this node does. Returns false, and does nothing, if it lives or is not known.
   */
  forget(id: string, incarnation: number): boolean
  /**
   * Takes back that `forget` has made this member forgotten: it is dead again, or has left, with its last record. Returns
   * false, and does nothing, if it is known or nothing is kept of it.
   */
  recall(id: string): boolean
  /**
   * The last records of members that `forget` has made forgotten, also before a restart, and that are unknown since; the
   * latest is the last. To be kept for the next start, or nobody can recall them.
   */
  forgotten(): ForgottenMember[]
  /** Begins an incarnation above this one, for this node lives, unless it is there already. */
  outlive(incarnation: number): void
  /**
   * Records of the dead and departed members that published addresses, to be kept for the next start: perhaps nobody else can
   * tell then that clients still use these, and where. Undefined: there are none.
   */
  absent(): Uint8Array | undefined
  /** Settings of the whole cluster that have been written, as far as this node has heard. */
  settings(): Setting[]
  /**
   * Writes a setting of the whole cluster, in place of what this node knows of it; told to everybody at once.
   * @throws GossipError E_GOSSIP_SETTING
   */
  writeSetting(name: string, value: Uint8Array): Setting
  /** Calls back when a setting is written, here or elsewhere. Returns a function that ends that. Listeners must not throw. */
  onSetting(listener: (setting: Setting) => void): () => void
  /**
   * Asks one member, this node included, and resolves with its answer; at most 64 KiB each way, delivered at most once.
   * It need not be a neighbour: then a link is made. Rejects with GossipError `E_ASK_UNREACHABLE` (no link can be made,
   * or it ended), `E_ASK_NO_HANDLER` (nothing there answers this topic, or its version knows no questions),
   * `E_ASK_TOO_LATE`, `E_ASK_REFUSED` (too many questions, here or there, or too long a one) or `E_ASK_FAILED` (the
   * handler threw, or its answer was too long). `timeoutMs` counts up to 10 s. Do not change the question before it is
   * answered. What the answer says is as good as the member: to be checked like any input.
   */
  ask(id: string, topic: Topic<unknown>, question: Uint8Array, timeoutMs: number): Promise<Uint8Array>
  /**
   * Has questions about this topic answered by the handler from now on; returns a function that ends that. Each question is
   * read first, and bytes that are none never get to the handler; it may trust the form of the rest. One handler a topic: a
   * second one throws. A handler that throws or takes longer than its asker waits costs the asker its answer, no more.
   */
  onAsk<Question>(topic: Topic<Question>, handler: AskHandler<Question>): () => void
  /**
   * Where this node sees a member now; undefined: there is no link. If the member has made that link, this node tries whether it
   * answers there, for 2 s at most; no other address is ever tried.
   */
  sight(id: string): Promise<Sighting | undefined>
  /** Counters since the start and gauges, by name, for metrics. */
  counters(): PeerCounters
}

/** Most `sourceAddresses` of a member: a /27 of secondary addresses, at 1.3 KiB of its record at worst. */
export const SOURCE_ADDRESSES_MAX = 32
