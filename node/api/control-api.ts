/** Answers of the control socket: HTTP over a Unix socket. Scripts may rely on these names (more may be added). */
import type { DeadReason, MemberStatus } from '../../gossip/types.ts'

/** `GET /v1/peers`: an array of these, self included. */
export interface PeerJson {
  name: string
  id: string
  status: MemberStatus
  /** Why the member is dead; absent while it is not. */
  deadReason?: DeadReason
  /** Node address. */
  address: string
  load: number
  /** Present if both this node and the member measure requests. */
  requests?: NodeRequestsJson
  /** Set if the member measures requests, even if this node does not. Its `load` above 1 then means no overload. */
  measuresRequests?: true
  /** Whether the member takes nothing new, since it was told so or stops. */
  draining: boolean
  /** How long the member has drained, as seen from here, ms; null: for as long as it is known. Absent while it does not drain. */
  drainingForMs?: number | null
  /** Set while the member's daemon restarts, or starts: others wait for it. */
  restarting?: true
  /** Whether every service is healthy there that this node has as well. */
  healthy: boolean
  services: ServiceJson[]
  self: boolean
  segments: string[]
  homes: string[]
  /** Claims of the member; of one that is dead or has left, the last ones. */
  announces: { address: string; epoch: number }[]
  /** Anycast addresses whose routes the member announces; absent: none. Of one that is dead or has left, the last ones. */
  anycast?: string[]
  /** The host's own addresses that clients are told; absent: none. */
  ownAddresses?: string[]
  /** How flows get to the member from here; null: it gets none. */
  mode: 'self' | 'mac' | 'ipip' | 'nat' | null
  /** Whether these flows travel in WireGuard. */
  encrypted: boolean
  /** Port to which these flows travel in UDP, in clear; absent: they do not. */
  tunnelPort?: number
  /** Whether the member may receive new flows from here. */
  eligible: boolean
  /** Services for which this node has ejected the member; absent: none. */
  ejections?: EjectionJson[]
  /** How long the member has had its status, as seen from here, ms. Absent from the answers of older daemons, as is `version`. */
  statusForMs?: number
  /** Version of the member's daemon. */
  version?: string
  /** Flows of this node that live at the member. */
  flows: number
  reportAgeMs: number
}

/** Where the packets of failed handshakes were last seen. */
export type EjectionStage = 'not-delivered' | 'no-reply' | 'reply-lost' | 'refused' | 'unknown'

/** A backend node that gets no new flows of one service and address family from this node, because its handshakes fail. */
export interface EjectionJson {
  /** Name and id of the backend node, which may be this node. */
  node: string
  id: string
  /** For example `tcp/80`. */
  service: string
  family: 'ipv4' | 'ipv6'
  stage: EjectionStage
  /** Time since the ejection, ms. */
  forMs: number
}

/** Answer to `POST /v1/peers/forget`. */
export interface ForgetJson {
  forgotten: { name: string; id: string }[]
}

/** Answer to `POST /v1/peers/recall`. */
export interface RecallJson {
  /** Members that are recalled. `name` is null where this node has no record of one: it comes back once another member tells. */
  recalled: { name: string | null; id: string }[]
}

/** `GET /v1/drain`, and the answer to `POST /v1/drain` and `/v1/undrain`. */
export interface DrainJson {
  /** Whether this node takes nothing new. */
  draining: boolean
  /** Time since the operator asked for the drain, ms; null: he did not. */
  forMs: number | null
  /** Whether the daemon ends when nothing is left, or its time is over. */
  stopping: boolean
  /** Whether the daemon has ceased to wait: then this is what was left. */
  ended: boolean
  /** Connections that end on this host: the kernel's sockets, and UDP conversations that go on. */
  local: number
  /** Flows of other members whose packets come by here. */
  redirected: number
  /** Published addresses that this node announces. */
  announces: string[]
  /** Published addresses that this node still claims, and that another member could take over. */
  untaken: string[]
  /** Members that may take new flows from here. */
  takers: string[]
}

/** Answer to `POST /v1/stop`. */
export interface StopJson {
  pid: number
  /** How long the daemon waits for connections to finish, at most, ms; if it is stopping already, how long it still does. */
  drainMs: number
}

/** Answer to `POST /v1/reload`. */
export interface ReloadJson {
  /** Keys that have changed and are in force now. */
  changed: string[]
  /** Keys that have changed and count from the next start on. */
  needRestart: string[]
}

/** A member's word about one of its services. */
export interface ServiceJson {
  /** Protocol and port: `tcp/80`. */
  service: string
  /** Health of the service; `refused` also where the member does not have it. */
  health: 'healthy' | 'failing' | 'refused'
  /** Set where the member does not have the service in its configuration. */
  missing?: true
  /** How long the service has had this health, as seen from here, ms; null: for as long as the member is known. */
  sinceMs: number | null
}

/** A service of this node. */
export interface OwnServiceJson extends ServiceJson {
  /** Whether the service has a check; without one it is taken for healthy. */
  checked: boolean
}

/** A health check of this node: one service on one published address. */
export interface CheckJson {
  /** Protocol and port: `tcp/80`. */
  service: string
  address: string
  health: 'healthy' | 'failing' | 'refused'
  /** Whether there was a result; before the first one the service counts as healthy. */
  tested: boolean
  /** How long the check has had this result, ms. */
  sinceMs: number
  /** Reason of the latest result that was not good; null while all is well. */
  why: string | null
  /** Answer of the server to the latest check. Absent before the first, and from older daemons. */
  answer?: string
}

/** Ways by which packets get to a peer from here, found out by probing. */
export interface PathJson {
  name: string
  /** The way in use, also for flows that live there while no way is open; null if there is none. */
  mode: 'mac' | 'ipip' | 'nat' | null
  /** Whether packets go by `ipip`, and through WireGuard. */
  encrypted: boolean
  /** Port to which packets go by `ipip` in UDP, in clear. Absent: they go as IP in IP. */
  tunnelPort?: number
  /** Whether new flows may go there, as far as the way is concerned. */
  open: boolean
  /** Reason in words: what was found, or why nothing is asked. */
  why: string
  mac: WayJson | null
  ipip: WayJson | null
  nat: WayJson | null
  /**
   * Largest packet that a tunnel there may carry, bytes, outer header included; with `nat`, the largest that reaches the peer
   * behind a router. null if not known.
   */
  tunnelMtu: number | null
}

/** One way to a peer; null stands for a way that does not exist, or is not probed. */
export interface WayJson {
  state: 'up' | 'down' | 'unknown'
  /** Time since the last answer, ms; null if there was none. */
  answerAgeMs: number | null
  /** Smoothed round trip from engine to engine, µs; null before the first answer. */
  rttMicros: number | null
}

/** A flow entry of the engine. */
export interface FlowJson {
  protocol: 'tcp' | 'udp'
  /** Client and published address, each as ADDRESS:PORT. */
  client: string
  published: string
  state: 'half-open' | 'established' | 'fin' | 'rst' | 'unconfirmed' | 'confirmed'
  /** Name of the member that serves the flow; null: it has left. */
  to: string | null
  /** Whether that member is this node. */
  here: boolean
  /** How packets get to that member at the moment; null: by no way. */
  mode: 'self' | 'mac' | 'ipip' | 'nat' | null
  /** Whether the flow's destination is silent: packets are dropped silently until it is back. */
  held: boolean
  /** Whether the connection goes on, and its packets come by here. Absent from older members, as are counts in `FlowsJson`. */
  active?: boolean
  /** Time since the engine last saw a sign of life, ms: a packet, or the flow's socket in the kernel's list. */
  seenMs: number
  /** Time since the entry was made, ms. */
  ageMs: number
}

/** `GET /v1/flows`, a line for each flow. */
export interface FlowsJson {
  flows: FlowJson[]
  /** Number of flows that match, and of those that are listed. */
  matched: number
  shown: number
  /** Number of matching flows whose connections go on, by where they are served: here, or by other members. */
  active?: { here: number; elsewhere: number }
  /** Entries of the flow table, and those of them that one forged packet can make. */
  entries: { used: number; max: number }
  unproven: { used: number; max: number }
}

/** Verdict about a packet. */
export interface VerdictJson {
  verdict: 'local' | 'mac' | 'ipip' | 'nat' | 'hold' | 'drop' | 'wait' | 'probe' | 'reset'
  /** Reason for the verdict, as a word of flow-trace.ts, for programs. */
  reason: string
  /** Name of the member to which the packet goes; null: to none. */
  to: string | null
}

/** A node's requests, over all its services; with load source `requests`. */
export interface NodeRequestsJson {
  /** Clients that wait for a response, and large transfers; smoothed. */
  inFlight: number
  /** Responses per second. */
  perSecond: number
  /** Recent mean time to the first response byte; null without responses. */
  meanMs: number | null
  /** Learned capacity, times the configured one, relative to the median node. */
  capacity: number
}

export interface RequestsJson extends NodeRequestsJson {
  /** Whether admission control limits new connections. */
  refusing: boolean
  services: ServiceRequestsJson[]
}

export interface ServiceRequestsJson {
  service: string
  inFlight: number
  /** Responses since the daemon started or the services changed. */
  responses: number
  /** Time to the first response byte during the last 10 to 20 s; null without responses. */
  p50Ms: number | null
  p99Ms: number | null
}

/** `GET /v1/trace`: what would become of a packet of a flow now, and why. */
export interface TraceJson {
  protocol: 'tcp' | 'udp'
  client: string
  published: string
  steering: 'on' | 'open'
  isPublished: boolean
  /** Number of the picture of the cluster, as in `status`. */
  picture: number
  /** Name of the member that announces the address; null: nobody does, or several by routes. */
  announcer: string | null
  /** Names of the members whose routes are out, for an anycast address. */
  anycast?: string[]
  /** Inner address that stands for a host's own address within the cluster. Replies of other hosts go through that host. */
  inner?: string
  isService: boolean
  /** Whether the control plane lives, as far as the engine knows. */
  leaseFresh: boolean
  snapshotVersion: number
  /** The highest MSS that this host's server may offer from the published address; null: any. */
  mssClamp: number | null
  entry: (Pick<FlowJson, 'state' | 'to' | 'here' | 'seenMs' | 'ageMs'> & { bypasses: boolean }) | null
  /** Verdict about a client's packet from the middle of a connection; with UDP, about any packet. */
  packet: VerdictJson
  /** Verdicts about SYNs, for TCP: that of a new connection, and that of this one again, while it is half-open. */
  opening: VerdictJson | null
  repeated: VerdictJson | null
  /** Verdict about the same packet if a member sent it here. */
  fromMember: VerdictJson
  table: {
    /**
     * With load source `requests`: a node's score is its requests in flight per unit of learned capacity, plus the cost of its
     * distance. The first score is this node's, the others are the next candidates'. A new flow stays up to `keepUpTo`.
     */
    live?: { keepUpTo: number; scores: { name: string | null; score: number }[] }
    stateless: boolean
    activeFlows: number
    /** Active flows up to which a new one stays here; null: any number. */
    localLimit: number | null
    ringSlots: number
    /** Members whose slots come next, and how many slots each one has. null: a member that has left. */
    nextSlots: (string | null)[]
    shares: { name: string | null; slots: number }[]
    /** Member to which the client's hash leads, with a stateless table. */
    slot: string | null
    /** Member to which the stable table leads, if the flow table is full. */
    stable: string | null
  } | null
  entries: { used: number; max: number }
  /** Peers that are named above. */
  members: TracedMemberJson[]
}

export interface TracedMemberJson {
  name: string
  status: MemberStatus
  deadReason?: DeadReason
  /** Whether the member may receive new flows from here, and if not, why. */
  eligible: boolean
  why: string
  /** Treatment of packets of flows that live there. */
  existing: 'forward' | 'hold' | 'reset'
  path: PathJson | null
  /** Largest packet that gets there as it is, bytes, and the TCP payload of a full one without options. */
  mtu: number | null
  mss: number | null
  flows: number
}

/** `GET /v1/trace?follow=SECONDS`: one of these a line. */
export interface SightingJson {
  /** Time of the packet, ms since 1970. */
  at: number
  verdict: VerdictJson['verdict']
  to: string | null
  /** Why the packet was dropped; null: it was not. */
  reason: string | null
  /** TCP flags of the packet, letters of S, A, F, R, P, U; empty for UDP. */
  flags: string
  bytes: number
  fromMember: boolean
  tunnelled: boolean
  /** Packets after this one for which there was no room. */
  missed: number
}

/** `GET /v1/policy`, and the answer to `POST /v1/policy {change, force}`: the policy of the running cluster. */
export interface PolicyJson {
  policy: { name: string; tolerance: number; z: number; minLoad: number; slowStartMs: number }
  /** Version of the setting; 0: nobody has set one, and the configuration counts. */
  version: number
  /** The member that set the policy; its name while it is known. */
  setBy: { id: string; name: string | null } | null
  /** When the policy was set, by that member's clock, ms since 1970. */
  setAt: number | null
  heardAgeMs: number | null
  /** Living members, and whether this policy is in force in their engines. null: one was not asked, or does not say. */
  members: { name: string; inStep: boolean | null }[]
}

/** `GET /v1/events`: an array of these, oldest first; with `follow`, one a line. `within`: no older than so many ms. */
export interface EventJson {
  /** Number that grows by one with each event of this daemon's life; a gap means that some events are no longer kept. */
  seq: number
  /** Time of the event by the host's clock, ms since 1970. */
  at: number
  /** Age of the event by a clock that is never set, ms. */
  ageMs: number
  /** Type of the event, a word of docs/troubleshooting.md, "Events". */
  type: string
  /** Name of the member, published address and epoch that the event is about; null where it is about none. */
  member: string | null
  address: string | null
  epoch: number | null
  /** Reason, for people. */
  why: string
}

/** One cluster key, by the first 8 hexadecimal digits of the SHA-256 of its 32 bytes. */
export interface KeyJson {
  fingerprint: string
  /** Number of connections that use the key. */
  links: number
}

/** A published address, as this node sees it. */
export interface AddressJson {
  address: string
  /** Inner address that stands for a host's own address within the cluster. Other hosts' servers see it, and logs of packets. */
  inner?: string
  /** Names of the members that list the address. */
  homes: string[]
  /** Name of the member that announces the address; null: nobody does, or several by routes. */
  announcer: string | null
  /** Names of the members whose routes are out, for an anycast address. */
  anycast?: string[]
  /** Whether the announcer is this node. */
  here: boolean
  /** Epoch of the claim that counts; 0: there is none. */
  epoch: number
  /** How long this node has seen the address announced like this, ms. */
  forMs: number
  /** Why the address is announced like this, in words. */
  why: string
}

/** How this node takes part in the WireGuard mesh. */
export interface EncryptionJson {
  scope: 'cross-segment' | 'all'
  /** Part that encrypts, the kernel or a program; null: none at the moment, and nothing is sent then. */
  by: 'kernel' | 'wireguard-go' | null
  device: string
  port: number
  publicKey: string
  /** Living members that encrypt. */
  peers: number
}

/** The answer to `POST /v1/wireguard/rotate-key`: public keys, base64. */
export interface RotateKeyJson {
  before: string
  publicKey: string
}

/** `GET /v1/status`. Counters are new flows, except `dropped`, which is packets. */
export interface StatusJson {
  /** Number of the picture of the cluster: answers with one number are of one moment. */
  picture: number
  name: string
  id: string
  policy: string
  /** The engine that runs. */
  datapath: 'tun' | 'bpf'
  /** Why the tun engine runs though nobody has asked for it, and what to do about that; else null. */
  datapathReason: string | null
  /** Where packets meet the programs of the bpf engine; null with the tun engine. */
  hook: 'tc' | 'xdp' | null
  /** Published addresses announced here. */
  announces: string[]
  homes: string[]
  /** Address at which others reach this host, if that is not its own; `learned`: members have said so, not the configuration. */
  reachedAt?: { address: string; nodeAddress: string; learned: boolean }
  /** Every published address. */
  addresses: AddressJson[]
  load: number
  /** Source by which the load is measured at the moment. */
  loadSource: string
  /** Present while `loadSource` is `requests`. */
  requests?: RequestsJson
  clusterLoad: number
  activeFlows: number
  /** Active flows at which redirecting starts, or requests in flight while `requests` is present; null: all new flows stay. */
  localLimit: number | null
  snapshotVersion: number
  steering: 'on' | 'open'
  /** Whether packets of flows that end here may bypass the engine, on every interface, and if not, why. */
  bypass: { active: boolean; reason?: string }
  /** Threads of the engine that handle packets; why not as many as the configuration asks for, where that is so. */
  workers: { count: number; reason?: string }
  /** State of encryption; null: this node encrypts nothing. */
  encryption: EncryptionJson | null
  /** Whether this node was stalled and doubts what it believes: then nothing is announced, and new flows stay here. */
  unsure: boolean
  /** Time since the last exchange with any member, ms; null if there was none. */
  lastExchangeAgeMs: number | null
  /** Paths to all peers that are alive or suspect. */
  paths: PathJson[]
  /** Number of members by status, this node included. */
  members: Record<MemberStatus, number>
  /** The cluster keys that are accepted, the one that is dialled with first. */
  keys: KeyJson[]
  /** Fingerprint of the cluster key from which this process derived the key of its hashes, at its start. */
  hashKey: string
  /** Number of ids that may join; null: whoever has a key may. */
  allowed: number | null
  /** Services in the order of the configuration. Absent from the answers of older daemons. */
  services?: OwnServiceJson[]
  /** Backend nodes that this node has ejected. Absent from the answers of older daemons. */
  ejections?: EjectionJson[]
  /** Checks of the services that have one. */
  checks: CheckJson[]
  uptimeMs: number
  pid: number
  version: string
  counters: { local: number; redirected: number; received: number; dropped: number }
  packets: {
    local: number
    mac: number
    ipip: number
    nat: number
    decapsulated: number
    /** Bytes sent to other hosts through tunnels. Absent from daemons of older versions. */
    tunnelBytes?: number
    restored: number
    held: number
  }
  /** Dropped packets by reason. */
  drops: Record<string, number>
  /** Other things that the engine did, by name: orphans, ICMP sent, table pressure, ARP. */
  events: Record<string, number>
  warnings: string[]
  /** How long each warning has held, ms. Absent from the answers of older daemons, as is `overloadedForMs`. */
  warningsForMs?: number[]
  /** How long the load has been above 1, or with `requests` admission control has been active, ms; null: it is not. */
  overloadedForMs?: number | null
}

// -- the whole cluster ------------------------------------------------------------------------------------------------

/** A member's word about itself. Counters are those of `StatusJson`. */
export interface HostJson {
  version: string
  uptimeMs: number
  policy: string
  datapath: string
  /** Reason for the engine, as in `StatusJson`. Absent from members of older versions, as are the other optional fields. */
  datapathReason?: string | null | undefined
  steering: string
  /** Whether the member was stalled and doubts what it believes: then it announces nothing, and new flows stay there. */
  unsure: boolean
  /** Published addresses that the member announces. */
  announces: string[]
  loadSource: string
  /** Present while `loadSource` is `requests`. */
  requests?: RequestsJson | undefined
  /** Flows that are served there. */
  activeFlows: number
  localLimit: number | null
  /** Flows whose packets come by there and that others serve, by the name of the member that serves them; the most first. */
  sent: { to: string; flows: number }[]
  /**
   * Services of the member. `answer`: what the server said to its latest check; `isDoubted`: that was not right, though the
   * service still counts as healthy.
   */
  services: {
    service: string
    health: string
    sinceMs: number | null
    checked: boolean
    answer?: string | undefined
    isDoubted?: boolean | undefined
  }[]
  counters: StatusJson['counters']
  /** Packets that the engine has seen, whatever became of them. */
  packets: number
  warnings: string[]
  warningsForMs?: number[] | undefined
  overloadedForMs?: number | null | undefined
  /** Number of the member's latest event. */
  lastEvent: number
}

/** Rates per second lately: new flows as `StatusJson` counts them, packets seen and dropped. */
export interface RatesJson {
  local: number
  redirected: number
  received: number
  packets: number
  dropped: number
}

export interface ClusterHostJson extends PeerJson {
  /** The member's word about itself; null: it did not answer. */
  own: HostJson | null
  /** Why the member did not answer; null: it did. */
  silent: string | null
  /** The member's rates; null: not known yet. Only in `GET /v1/cluster/live`. */
  perSecond?: RatesJson | null
}

/** `GET /v1/cluster/status`: every member, by its own word, and as the node sees it that was asked. */
export interface ClusterJson {
  /** Name of the node that was asked, and asked the others. */
  by: string
  /** Time of the answer by that node's clock, ms since 1970. */
  at: number
  policy: string
  /** Mean load of the members that serve, weighted by capacity. */
  clusterLoad: number
  addresses: AddressJson[]
  hosts: ClusterHostJson[]
}

/** A member that did not answer, and why. */
export interface SilentJson {
  name: string
  why: string
}

/** An event with the member that tells of it. `at` is by the clock of the node that was asked, so that events can be compared. */
export interface ClusterEventJson extends EventJson {
  host: string
}

/** `GET /v1/cluster/events`: oldest first; with `follow`, a line each. */
export interface ClusterEventsJson {
  events: ClusterEventJson[]
  silent: SilentJson[]
}

/** `GET /v1/cluster/flows`: entries of all flow tables. A flow has one where its packets arrive, and where it is served. */
export interface ClusterFlowsJson {
  flows: (FlowJson & { host: string })[]
  /** Entries that match in all tables: also those of connections that are over, and two for one that was sent on. */
  matched: number
  shown: number
  /** Connections that go on, each counted by the member that serves it; null: a member is too old to tell. */
  active?: number | null
  silent: SilentJson[]
}

/** One thing that happened, as several members tell it. */
export interface HappeningJson extends ClusterEventJson {
  /** Names of the other members that tell the same. */
  also: string[]
}

/** `GET /v1/cluster/live`: one of these a line, once a second. */
export interface LiveJson {
  cluster: ClusterJson
  /** The latest events, oldest first; absent if there are no others than before. */
  events?: HappeningJson[]
}

/** `GET /v1/cluster/history?host=NAME`: a host's last hours, by its own records. A value each `stepMs`, the latest last. */
export interface HistoryJson {
  host: string
  stepMs: number
  /** Time since the latest value, ms. */
  ageMs: number
  /** Mean loads; null: the daemon did not run, or did not get to it. */
  load: (number | null)[]
  clusterLoad: (number | null)[]
  activeFlows: (number | null)[]
  /** Rates per second. */
  rates: Record<keyof RatesJson, (number | null)[]>
}

/** `GET /v1/cluster/history?of=all`: sums over all members, and means of their loads. */
export interface ClusterHistoryJson extends Omit<HistoryJson, 'host'> {
  /** Members whose records are missing from the sums. */
  silent: SilentJson[]
}

/** `GET /v1/cluster/trace?host=NAME&…`: what that host would do; without `host`, the one that announces the address. */
export interface ClusterTraceJson {
  host: string
  /** Facts in words: what each is about, and what there is to say. */
  facts: [name: string, text: string][]
}

// -- the console ------------------------------------------------------------------------------------------------------

/** Facts about a daemon for the console's page that it serves. */
export interface ConsoleJson {
  name: string
  version: string
  /** Whether the page may drain this node. */
  control: boolean
}

/** `GET /v1/console`: how to get to this node's console. */
export interface ConsoleAddressJson {
  /** Address of the console, with the token if one is needed. */
  url: string
  /** Address and port on which the console listens: `a.b.c.d:port`. */
  listen: string
  /**
   * File to include in the configuration of the operator's proxy: it sends what the console wants before it does anything.
   * Absent where nothing need be sent.
   */
  proxyFile?: string
}
