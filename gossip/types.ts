/**
 * Membership types: the record that each node gossips about itself, a member as seen by its peers, and the interface
 * between gossip and the daemon. The protocol is SWIM (Das, Gupta, Motivala 2002) with Lifeguard (Dadgar, Phillips,
 * Currey 2017). Records spread by Scuttlebutt anti-entropy (van Renesse et al. 2008).
 */
import type { PeerCounters } from './counters.ts'
import type { CpuAccount, Topic } from './topic.ts'

export type MemberStatus = 'alive' | 'suspect' | 'dead' | 'left'

/**
 * Why a member is `dead`. `daemon-only`: the gossip port refused connections, as when the host is up without its daemon.
 * `silent`: the member did not respond.
 */
export type DeadReason = 'daemon-only' | 'silent'

/** How a dial to a member failed. `no-handshake`: the TCP connection was accepted, but the handshake did not finish. */
export type DialFinding = 'no-answer' | 'refused' | 'no-handshake' | 'handshake-failed'

/** A network interface on an L2 segment. A host has one such interface per segment. */
export interface Attachment {
  /** The segment's name; by default the CIDR of the interface's address. */
  segment: string
  /** IPv4 address, dotted. */
  address: string
  /** MAC address, lowercase and colon-separated. */
  mac: string
  /** Wire MTU of the interface, bytes. */
  mtu: number
  /**
   * The interface's address and prefix length in each subnet that overlaps a VIP range, such as `10.2.0.1/24`. Absent
   * without VIP ranges.
   */
  subnets?: string[]
}

/** Maximum number of `subnets` of an interface. */
export const SUBNETS_MAX = 8

export interface Claim {
  /** The claimed VIP: dotted IPv4, or IPv6 in RFC 5952 form. */
  address: string
  /**
   * Epoch of the claim, ≥ 1. Among alive and suspect members, the claim with the highest epoch determines the VIP
   * owner.
   */
  epoch: number
}

/** A node IP that clients connect to directly (node-IP mode). It cannot fail over to another node. */
export interface OwnAddress {
  /** The address that clients and peers send packets to. */
  address: string
  /** The alias address that represents this node IP inside the cluster. */
  inner: string
}

/** An anycast VIP. Several members announce it at once, and routers spread clients across them. */
export interface Anycast {
  address: string
  /** Whether this member currently announces a route for the VIP. */
  announced: boolean
}

export interface ServiceRecord {
  protocol: 'tcp' | 'udp'
  port: number
  health: 'healthy' | 'failing' | 'refused'
  /** Health for IPv6 clients. If absent, same as `health`. */
  ipv6?: ServiceRecord['health']
}

/** A service that is available on some VIPs but not on others. */
export interface UnservedRecord extends ServiceRecord {
  /** VIPs on which the service refuses connections. `health` and `ipv6` apply to the other VIPs. */
  addresses: string[]
}

/** Like `UnservedRecord`, for the service with this offer id. */
export interface UnservedOffer extends UnservedRecord {
  id: number
}

/**
 * A DNS update task that keeps a record pointed at healthy addresses. One of the members that share the task runs it.
 */
export interface DnsUpdateTask {
  /** Task identifier. Members with the same identifier share the task. */
  task: string
  /** False after the member's updates have failed. Members without failures are preferred. */
  works: boolean
  /** The provider and the first record name, for display. A hook has no record name. */
  provider?: string
  record?: string
  /** The content of the records. Only the member that runs the task reports it. */
  holds?: HeldRecords
}

export interface HeldRecords {
  /** The first `HELD_ADDRESSES_MAX` of `count` addresses. */
  addresses: string[]
  count: number
  /** 0 if unknown. */
  ttlSeconds: number
  /** Whether the provider is still distributing the last change. */
  pending: boolean
}

/** The result of authenticating another member at one of its node IPs. */
export interface WitnessedAddress {
  id: string
  address: string
  ok: boolean
}

/**
 * Whether a member encrypts its redirected packets. `new` and `on` refuse cleartext. `pending` and `ready` use it until
 * WireGuard works between all members; it works from a `ready` member. `off` has no WireGuard.
 */
export const ENCRYPTION_STAGES = ['off', 'new', 'pending', 'ready', 'on'] as const
export type EncryptionStage = (typeof ENCRYPTION_STAGES)[number]

/** A member's WireGuard settings for redirected packets. */
export interface Encryption {
  /** Which packets are encrypted: only those between L2 segments, or all. */
  scope: 'cross-segment' | 'all'
  /** Public key of the member's WireGuard device, base64. */
  publicKey: string
  /** WireGuard UDP port on the node IP. */
  port: number
}

export interface FloatingIpsRecord {
  /** The member's server id at the provider, once it is known. */
  server?: string
  addresses: readonly FloatingIpRecord[]
}

export interface FloatingIpRecord {
  address: string
  /** Epoch of the member's claim; 0 if it has none. */
  epoch: number
  /** Whether the member expects that it could move the address to itself. */
  isReady: boolean
  /** Whether the provider has confirmed the member's claim. */
  isAssigned: boolean
  /** Set if the address's clients cannot reach the member. */
  isCutOff?: boolean
  /** Set by the owner if probes or clients keep arriving, so that silence after a move is a fault. */
  expectsPackets?: boolean
  /** Set while packets arrive at a member that is not the receiver. They may be forged. */
  hasStrayPackets?: boolean
  sighting?: Sighting
  /** Duration of the move that brought the address to the member. */
  lastMoveMs?: number
}

/** Says which member receives a floating IP's packets. The highest sequence number in the cluster wins. */
export interface Sighting {
  /** Member id; absent if no member receives the address. */
  receiver?: string
  sequence: number
  /** Whether packets have shown it, and not only the provider's API. */
  isProven: boolean
}

export const UNFIT_ADDRESSES_MAX = 32
export type AddressSet = 'all' | readonly string[]

/** The addresses that a member could not serve as their entry node or, for `unrouted`, as a backend node. */
export interface Unfit {
  /** The clients' network does not reach the member. */
  cutOff: AddressSet
  /** A service has healthy backend nodes, but the member has no path to any of them. */
  lacksBackend: AddressSet
  /** The member is not cut off, but has no reply from its router either. */
  unconfirmed?: AddressSet
  /** The member's replies would not reach the VIP's subnet. */
  unrouted?: AddressSet
}

/** Identifies a shared document. Without one, the hash is empty. The version is 0 unless peers may fetch it. */
export interface DocumentRecord {
  version: number
  hash: string
}

/** The metadata that a member gossips about itself. It changes rarely and is signed with the member's identity key. */
export interface MemberRecord {
  id: string
  name: string
  /** SWIM incarnation number. Increases when the member refutes a suspicion or restarts. */
  incarnation: number
  /**
   * The host's boot id (/proc/sys/kernel/random/boot_id). A new value proves that the host rebooted and lost its
   * sockets.
   */
  bootId: string
  /** The member's node IP (IPv4) and gossip TCP port. */
  gossipAddress: string
  gossipPort: number
  /**
   * Additional IPv6 address for gossip and WireGuard, with the same ports. An IPv6-only host uses a placeholder from
   * 0.0.0.0/8 as its node IP, which never appears unencrypted on the wire. Absent if there is none.
   */
  gossipIpv6?: string
  attachments: Attachment[]
  /** VIPs for which this member is the preferred owner. This list and those below contain both IPv4 and IPv6. */
  homes: string[]
  /** The floating VIPs among `homes` that the node's file does not list. Absent if there are none. */
  keptVips?: string[]
  /** The anycast VIPs among `homes`. Absent if there are none. */
  anycast?: Anycast[]
  /**
   * Node IPs that clients connect to, each with its alias address. The alias addresses are also listed in `homes`.
   * Absent if there are none.
   */
  own?: OwnAddress[]
  /**
   * Other IPv4 and IPv6 source addresses that local programs may use, such as secondary and temporary addresses. Absent
   * if there are none.
   */
  sourceAddresses?: string[]
  announces: Claim[]
  /** VIPs that this node accepts and steers. Peers must not redirect flows for other VIPs to it. */
  accepts: string[]
  /** Labels that services select nodes by. Absent if there are none. */
  labels?: Readonly<Record<string, string>>
  /** The state of each of the member's services, packed as in offers.ts. */
  offers: Uint8Array
  /** Offers that refuse connections on only some VIPs. Absent if there are none. */
  unservedOffers?: UnservedOffer[]
  /**
   * The services whose primary, backup and target port settings the member applies, as [offer id, term]. The term is 0
   * unless the member claims to be the service's active node; the highest term wins. Absent if there are none.
   */
  roles?: (readonly [id: number, term: number])[]
  /** The member's progress in putting its document in force. Absent when it has finished. */
  transitionStep?: number
  /** The single ports that the member's services have on all VIPs, each with its worst health across the VIPs. */
  services: ServiceRecord[]
  /** Ports that refuse connections on only some VIPs. */
  unserved: UnservedRecord[]
  /**
   * Whether the host has a return route to IPv6 clients. Absent if there is no IPv6 VIP. IPv6
   * flows are redirected to the member only if this is true.
   */
  routesIpv6?: boolean
  /**
   * Whether the network drops the frames that the member sends for clients, so that it uses tunnels within its L2
   * segment. Absent if the member does not answer path probes that imitate a client, or IPv6 path probes.
   */
  hasSourceFilter?: boolean
  /** Whether the member accepts tunneled packets of its own local clients. */
  localClients?: boolean
  /**
   * Whether the member supports the `nat` forwarding mode: it restores the VIP in packets addressed to its node IP.
   */
  restores?: boolean
  /** Encryption of redirected packets. Absent if they are unencrypted. */
  encryption?: Encryption
  /** Absent in 0.4.0, and if the member's file has no `encryption` key and its default is `none`. */
  encryptionStage?: EncryptionStage
  /** Replaces `encryption` in the stages `pending` and `ready`, because 0.4.0 would encrypt at once. */
  wireguardOffer?: Encryption
  /**
   * UDP port on the node IP for unencrypted UDP-encapsulated tunnels. A member that sets this field also uses UDP
   * encapsulation toward other members that set it. Absent if the member supports only IPIP.
   */
  tunnelPort?: number
  /** The member's DNS update tasks. Absent if there are none. */
  names?: DnsUpdateTask[]
  /** The peers' node IPs that this member has tested. Always present in node-IP mode. */
  witnessed?: WitnessedAddress[]
  /**
   * Set if the node IP is private and should not be published in DNS: never (`withhold`), or not if the cluster is on a
   * public network (`auto`).
   */
  privateAddress?: 'auto' | 'withhold'
  /** The VIPs that a provider's API moves. Absent if there are none. */
  floatingIps?: FloatingIpsRecord
  /** Absent if no address can move. */
  unfit?: Unfit
  /** The shared document that the member holds. Absent only in the records of 0.3.0 and older (node/state/old-peers.ts). */
  document?: DocumentRecord
  /** Id of the member's hash key, 24 hex digits. Absent during its startup. */
  hashKey?: string
  /** Present if the member sends and accepts load pushes: 16 hex digits that are random for each daemon. */
  pushNonce?: string
  /** Present while the member's daemon is restarted again and again: the number of restarts. */
  restartLoop?: number
  draining: boolean
  /** Time allowed for a planned daemon restart, in ms from receipt of this record. 0 if no restart is in progress. */
  restartLeaseMs: number
  /** Relative weight, > 0. */
  capacity: number
  /** Number of flows at which the member is at full load, > 0. */
  capacityFlows: number
  protocol: { min: number; max: number }
  software: string
  /**
   * Configuration values that should match on all members, by key, so that operators can compare them. The set of keys may differ between versions.
   */
  configured: Readonly<Record<string, string>>
}

/**
 * A member's self-reported load, sent several times per second. It is unsigned, because a false report can only skew
 * load balancing.
 */
export interface LoadReport {
  /** Utilization; 1.0 = full load. */
  load: number
  source: string
  /**
   * Age of the load sample, ms. In a message, this is the age when the message was sent. In the member list, it is the
   * current age, measured with this node's clock.
   */
  ageMs: number
  /**
   * Request metrics, present if the member measures requests. In that case `load` is based on the member's flow count,
   * so that peers that do not measure requests can use it.
   */
  requests?: RequestFigures
}

/** See `RequestLoad` in policy/requests/request-load.ts. */
export interface RequestCounts {
  inFlight: number
  rate: number
  responseMs: number
  precision: number
}

export interface RequestFigures extends RequestCounts {
  /** Absent if the report is truncated. */
  detail?: RequestDetail
}

export interface RequestDetail {
  /** The member's busiest services. */
  services: readonly ServiceCounts[]
  /** Whether all other services are idle. */
  isComplete: boolean
  /**
   * The mean response time for display; 0 if there is none, or a service is multiplexed. Unlike `responseMs`, it counts
   * the slowest requests in full.
   */
  meanMs: number
}

/** See `ServiceLoad` in policy/requests/service-load.ts. */
export interface ServiceCounts extends RequestCounts {
  /** A 16-bit hash of the service's name. */
  key: number
  connections: number
  stalled: number
  persistence: number
}

/** A member in this node's view. */
export interface Member {
  record: MemberRecord
  report: LoadReport
  status: MemberStatus
  /** Set only while the member is `dead`. */
  deadReason?: DeadReason
  /** The result of this node's latest failed dial, unless the member has sent a message since. */
  dial?: DialFinding
  /** Set while the member is known only from the previous run of this node, and counts as gone for that reason. */
  isRestored?: true
  /** Number of members that report this member as unreachable. Set only while it is `suspect`. */
  accusers?: number
  self: boolean
  /** Version of the load report. Changes when a new report arrives. */
  reportVersion: number
  /** Time on this node's monotonic clock at which the status last changed, ms. */
  statusSinceMs: number
  /**
   * IPv4 address at which this node has had a connection to the member. This address is verified, whereas a record can
   * advertise any address. Equals the advertised address if a connection ever used it. Absent if there was no
   * connection.
   */
  metAt?: string
}

/** Why a member was removed from the member list. `dismissed` means that `forget` was called. */
export type ForgetReason = 'long gone' | 'dismissed' | 'not allowed'

/** The last record of a forgotten member. */
export interface ForgottenMember {
  record: MemberRecord
  /** The record in wire format, with its signature. */
  signed: { bytes: Uint8Array; signature: Uint8Array }
}

export type MembershipEvent =
  | { type: 'joined'; member: Member }
  | { type: 'status'; member: Member; from: MemberStatus }
  /** A member's record changed. The event name is also used in metrics. */
  | { type: 'facts'; member: Member }
  | { type: 'forgotten'; id: string; name: string; reason: ForgetReason }
  /**
   * A peer was rejected for a wrong cluster key, invalid data or not being on the allow-list. At most once per minute
   * and address.
   */
  | { type: 'stranger'; address: string; reason: string }
  /**
   * Duplicate node id: another node uses this node's identity, for example from a copied state directory. At most once
   * per minute. Neither node can be a stable member until the duplicate is stopped.
   */
  | { type: 'twin'; address: string }

/** A member's address as observed by this node. */
export interface ObservedAddress {
  /** Remote IPv4 address of the connection to the member. */
  address: string
  /** Whether the member's gossip port is reachable at that address. */
  answers: boolean
}

/**
 * Handler for RPC requests.
 * @param from the caller's authenticated peer id
 * @param signal aborted when the caller stops waiting; the handler should then stop working
 * @param cpuAccount CPU accounting; each member's requests may use 5 % of a core
 */
export type RpcHandler<Request> = (
  from: string,
  request: Request,
  signal: AbortSignal,
  cpuAccount: CpuAccount,
) => Uint8Array | Promise<Uint8Array>

/** A cluster-wide setting in wire format, signed by its writer (settings.ts). */
export interface SignedSetting {
  bytes: Uint8Array
  signature: Uint8Array
}

export interface Setting {
  name: string
  /** Increases with every change, starting at 1. Version 0 stands for the value in the configuration file. */
  version: number
  /** Peer id of the member that wrote the setting. */
  writer: string
  /** The writer's wall clock time, ms since 1970. For display only. */
  wallMs: number
  /** Opaque value. The consumer must validate it, because any member can write it. */
  value: Uint8Array
  /** Time at which this node received the setting, on its monotonic clock, ms. */
  heardAtMs: number
  signed: SignedSetting
}

/** The record fields that the node sets. Gossip adds id, incarnation, protocol and software. */
export type OwnRecord = Omit<MemberRecord, 'id' | 'incarnation' | 'protocol' | 'software'>

/**
 * The membership interface used by node/. shell.ts implements it over libp2p, and the node's tests use an in-memory
 * fake. All methods may be called at any time between `start` and `stop`.
 */
export interface Membership {
  /** This node's identity (libp2p peer id, base58). */
  readonly id: string
  /** Starts listening and dialing the seeds. Rejects with a GossipError such as `E_GOSSIP_PORT_IN_USE`. */
  start(): Promise<void>
  /**
   * Stops gossip. With `leave`, first notifies the peers (for up to 1 s), so that they mark this node `left` instead of
   * `dead`.
   */
  stop(leave: boolean): Promise<void>
  /** The member list including this node, sorted by name and then id. Returns new objects that the caller may keep. */
  members(): Member[]
  /** Replaces this node's record. The new version is gossiped in the next round. */
  setRecord(record: OwnRecord): void
  /** Replaces this node's load report. */
  setLoad(report: LoadReport): void
  /** Registers an event listener and returns a function that removes it. Listeners must not throw. */
  onEvent(listener: (event: MembershipEvent) => void): () => void
  /** Like `onEvent`, but called before each timer of gossip, so that periodic work can share the wake-up. */
  onTick(listener: () => void): () => void
  /** Time since the last successful exchange with any peer, ms; Infinity if none yet. */
  lastExchangeAgeMs(): number
  /**
   * Whether the member list may be stale because this process stalled (scheduling, suspend) for more than half the
   * minimum suspicion timeout. True until an exchange succeeds or 2 s pass. During that time the node sends no ARP
   * replies, VIP claims, TCP RSTs or accusations, and keeps new flows local.
   */
  isStale(): boolean
  /** Increases whenever the member list, a status or a record changes. Load reports do not affect it. */
  version(): number
  /**
   * Replaces the cluster keys with the given key file contents. All keys are accepted, and the first is used for
   * dialing. Connections that use a removed key are replaced and closed within 4 s. Throws GossipError
   * E_GOSSIP_CLUSTER_KEY.
   */
  setKeys(keys: readonly Uint8Array[]): void
  /**
   * Sets the peer ids allowed in the cluster. This node is always allowed, and undefined allows any peer with the key.
   * Other peers are disconnected immediately, and gossip about them is ignored.
   */
  setAllowList(ids: readonly string[] | undefined): void
  /** Number of open connections per cluster key, in key order. Shows the progress of a key rotation. */
  linksByKey(): number[]
  /** Adds an endpoint from mDNS or from a seed's host name. It is dialed until it has failed repeatedly. */
  discovered(address: string): void
  /** Addresses of the other members, to be saved for the next start. Includes dead members but not those that left. */
  addresses(): { id: string; address: string }[]
  /**
   * Removes a dead or departed member with this or an earlier incarnation, on this node only. Gossip about the member
   * is ignored until it has a new incarnation. Returns false and does nothing if the member is live or unknown.
   */
  forget(id: string, incarnation: number): boolean
  /**
   * Undoes `forget`: restores the member's last record, with status `dead` or `left`. Returns false and does nothing if
   * the member is already known or no record was kept.
   */
  recall(id: string): boolean
  /**
   * The last records of members that `forget` removed, in this or an earlier run, and that have not rejoined. Oldest
   * first. Save them for the next start, or `recall` cannot restore them.
   */
  forgotten(): ForgottenMember[]
  /**
   * Raises this node's incarnation above the given one, to refute a claim that the node is gone. Does nothing if it is
   * already higher.
   */
  outlive(incarnation: number): void
  /**
   * Returns the encoded records of the other members, in pages. Save them for the next start, because by then no running
   * node may know these members, although clients still use their VIPs and connections.
   */
  saved(): Uint8Array[]
  /** All cluster-wide settings known to this node. */
  settings(): Setting[]
  /**
   * Writes a cluster-wide setting, replacing the known value, and broadcasts it immediately.
   * @throws GossipError E_GOSSIP_SETTING
   */
  writeSetting(name: string, value: Uint8Array): Setting
  /**
   * Registers a listener for settings written on any node. Returns a function that removes it. Listeners must not
   * throw.
   */
  onSetting(listener: (setting: Setting) => void): () => void
  /**
   * Sends an RPC request to a member, which may be this node, and resolves with the response. The limit is 64 KiB each
   * way, and delivery is at most once. A connection is opened if needed. `timeoutMs` is capped at 10 s. Do not modify
   * the request buffer while the call is pending. Validate the response like any untrusted input.
   *
   * Rejects with a GossipError:
   * - `E_ASK_UNREACHABLE`: no connection could be made, or it closed.
   * - `E_ASK_NO_HANDLER`: the member has no handler for the topic.
   * - `E_ASK_TOO_LATE`: the request timed out.
   * - `E_ASK_REFUSED`: too many requests at either end, or the request is too large.
   * - `E_ASK_FAILED`: the handler threw, or its response was too large.
   */
  ask(id: string, topic: Topic<unknown>, request: Uint8Array, timeoutMs: number): Promise<Uint8Array>
  /**
   * Registers the RPC handler for a topic and returns a function that removes it. Requests are parsed first, so the
   * handler sees only well-formed requests. Throws if the topic already has a handler. If a handler throws or exceeds
   * the caller's timeout, only that request fails.
   */
  onAsk<Request>(topic: Topic<Request>, handler: RpcHandler<Request>): () => void
  /**
   * Returns the member's observed address, or undefined if it is not connected. For an inbound connection, this node
   * dials back for up to 2 s to test whether the member is reachable there. Only addresses from which the member has
   * connected are dialed.
   * @param isPreferred selects addresses of the member's earlier connections to try before the current one
   */
  observeAddress(id: string, isPreferred?: (address: string) => boolean): Promise<ObservedAddress | undefined>
  /**
   * Opens a test connection to an endpoint, and returns the id that authenticates there. Returns undefined if no
   * handshake succeeds in time.
   */
  identify(endpoint: string, timeoutMs: number): Promise<string | undefined>
  /** Counters since startup and gauges, by name, for metrics. */
  counters(): PeerCounters
}

/** Maximum floating IPs of a node. A filter compares every packet with each of them. */
export const FLOATING_IPS_MAX = 16
/** Maximum length of a server's id at its provider. */
export const SERVER_ID_MAX = 64

/** Maximum `sourceAddresses` per member: a /27 of secondary addresses, which takes at most 1.3 KiB of the record. */
export const SOURCE_ADDRESSES_MAX = 32
/** Maximum entries in `witnessed` and in `HeldRecords.addresses`. */
export const WITNESSED_MAX = 32
export const HELD_ADDRESSES_MAX = 64
