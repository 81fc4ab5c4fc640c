/**
 * Response types of the control API (HTTP over a Unix socket). Field names are stable for scripts; new fields may be
 * added. flow-api.ts has the types for flows and traces, and cluster-api.ts those for cluster queries and the console.
 */
import type { DeadReason, DialFinding, MemberStatus } from '../../../gossip/types.ts'
import type { ConditionJson } from '../conditions/condition.ts'
import type { EvidenceJson } from './evidence-api.ts'

/** One element of the `GET /v1/peers` response. The list includes this node. */
export interface PeerJson {
  name: string
  id: string
  status: MemberStatus
  /** Why the node was declared dead. Absent unless it is dead. */
  deadReason?: DeadReason
  /** What this node has observed of a dead peer: its latest dial, and whether its daemon or its host answers probes. */
  contact?: { dial?: DialFinding | undefined; host?: 'daemon' | 'answers' | 'silent' | undefined }
  /** Set while the peer counts as dead only because this daemon has not met it since its own start. */
  unmet?: true
  /** Node IP. */
  address: string
  /** Labels that the `nodes` of a service can select; absent if none. */
  labels?: Readonly<Record<string, string>>
  load: number
  /** Present if both this node and the peer use load source `requests`. */
  requests?: NodeRequestsJson
  /**
   * Set if the peer uses load source `requests`, even if this node does not. With that load source, a `load` above 1
   * does not mean overload.
   */
  measuresRequests?: true
  /** Whether the node accepts no new flows, because it was drained or is stopping. */
  draining: boolean
  /**
   * Time since this node saw the drain begin, in ms. null if the peer was already draining when discovered; absent if
   * it is not draining.
   */
  drainingForMs?: number | null
  /**
   * Set while the node's daemon is starting or restarting, until it is absent beyond its restart lease. Peers wait for
   * the daemon instead of taking over its VIPs.
   */
  restarting?: true
  /** The number of restarts, while the node's daemon is restarted again and again. */
  restartLoop?: number
  /** Time since this node saw that start or restart begin, in ms. Present until the node has served for a moment. */
  startForMs?: number
  /**
   * Whether the peer reports as healthy every service that is configured on both the peer and this node. A check that
   * fails by design, as on a standby, does not count.
   */
  healthy: boolean
  services: ServiceJson[]
  self: boolean
  segments: string[]
  homes: string[]
  /** VIPs that the node claims to own. For a node that is dead or has left, the VIPs that it last claimed. */
  announces: { address: string; epoch: number }[]
  /**
   * Anycast VIPs that the node announces; absent if none. For a node that is dead or has left, the anycast VIPs that it
   * last announced.
   */
  anycast?: string[]
  /** Node IPs that clients connect to in node-IP mode; absent if none. */
  ownAddresses?: string[]
  /** Forwarding mode from this node to the peer; null if no flows can be forwarded to it. */
  mode: 'self' | 'mac' | 'ipip' | 'nat' | null
  /** Whether traffic to the peer is encrypted with WireGuard. */
  encrypted: boolean
  /** Destination port of the unencrypted UDP tunnel to the peer; absent if no UDP tunnel is used. */
  tunnelPort?: number
  /** Whether this node may redirect new flows to the peer. */
  eligible: boolean
  /**
   * Services for which this node has ejected the peer, which means that it sends the peer no new flows because
   * handshakes fail. Absent if none.
   */
  ejections?: EjectionJson[]
  /** Time since this node saw the peer's status change, in ms. */
  statusForMs: number
  /** DPR version of the node. */
  version: string
  /** Number of flows that this node has redirected to the peer. */
  flows: number
  reportAgeMs: number
}

/** The point at which handshakes with an ejected backend node fail. */
export type EjectionStage = 'not-delivered' | 'no-reply' | 'reply-lost' | 'refused' | 'unknown'

/**
 * An ejected backend node. Because handshakes with that node fail, this node sends it no new flows for one service and
 * address family.
 */
export interface EjectionJson {
  /** Name and id of the backend node, which may be this node. */
  node: string
  id: string
  /** Name of the service. */
  service: string
  family: 'ipv4' | 'ipv6'
  stage: EjectionStage
  /** Time since the ejection, ms. */
  forMs: number
}

/** Response to `POST /v1/peers/forget`. */
export interface ForgetJson {
  forgotten: { name: string; id: string }[]
  /** The VIPs that stay in service although no file lists them, and those that end. */
  kept: { address: string; by: string }[]
  retired: string[]
}

/** Response to `POST /v1/peers/recall`. */
export interface RecallJson {
  /**
   * Peers whose removal by `dpr peers forget` was undone. `name` is null if this node has no member record of the peer
   * yet; the record arrives later through gossip.
   */
  recalled: { name: string | null; id: string }[]
}

/** Response to `POST /v1/stop`. */
export interface StopJson {
  pid: number
  /** Drain timeout in ms, or the remaining time if the daemon is already stopping. */
  drainMs: number
}

/** Response to `POST /v1/reload`. */
export interface ReloadJson {
  /** Changed keys that were applied. */
  changed: string[]
  /** Changed keys that take effect only after a restart. */
  needRestart: string[]
  /** Changed keys that take effect only after `dpr policy reset`. Absent if there are none. */
  overridden?: string[]
  /** Removed VIPs that no other node lists. Absent if there are none. */
  retired?: string[]
  /** Keys of the file that differ from the shared document: `services`. Absent if there are none. */
  notInForce?: string[]
}

export type ServiceHealth = 'healthy' | 'failing' | 'refused'

/** The settings of a service, from this node's configuration. */
export interface ServiceSettingsJson {
  /** Name of the service. */
  service: string
  protocol: 'tcp' | 'udp'
  /** Ports and port ranges: `21`, `30000-30100`. */
  ports: string[]
  /** Absent if the service is offered at all service addresses except `exceptVips`. */
  vips?: string[]
  /** VIPs at which the service's first port belongs to another service. */
  exceptVips?: string[]
  /** The node names and labels in the `nodes` key. Absent if all nodes run the service. */
  selectors?: string[]
  /** Set for a Kubernetes Service. Its pods determine its nodes and their health, and it has no health check. */
  kubernetes?: true
  /** Absent if the cluster's policy applies. */
  policy?: string
  affinity?: string
  /** Sizes of the access lists; absent without such a list. */
  allowEntries?: number
  denyEntries?: number
  /** The labels of the service's containers on the responding node. */
  containers?: string[]
  mode?: 'single-primary' | 'active-passive'
  /** The node names and labels in the `backups` key. */
  backups?: string[]
  failback?: boolean
  /** The next two fields are also set if `mode` implies them. */
  failClosed?: true
  onMarkedDown?: 'shutdown-sessions'
  targetPort?: number
}

/**
 * A node's role in a service. `primary` and `active` nodes get the new connections. A `standby` or `backup` could take
 * over. `idle`: the check fails by design because the node is the primary, as in a service for a database's replicas.
 */
export type ServiceRole = 'primary' | 'active' | 'standby' | 'backup' | 'idle'

/** Service health as reported by the node that runs the service. */
export interface ServiceJson {
  /** Name of the service. The default name is the protocol and port: `tcp/80`. */
  service: string
  /** Health of the service. A service that is not configured on the node is reported as `refused`. */
  health: ServiceHealth
  /** Set if the health depends on the VIP: the VIPs that refuse connections, and the health at the other VIPs. */
  byVip?: { refusedAt: string[]; ipv4: ServiceHealth; ipv6: ServiceHealth }
  /** Set if the service is not configured on the node. */
  missing?: true
  /** Set if the node does not run the service. `health` is then `refused`, which is not a fault. */
  excluded?: true
  /** The node's fixed share of new connections, 0 to 1. Absent if the policy determines its share. */
  share?: number
  /** Number of pods on the node, for a Kubernetes Service with `externalTrafficPolicy: Local`. */
  endpoints?: number
  /**
   * Absent without `mode` and `backups`, except for `idle`. Also absent on a node that is down or has a fault, unless
   * the node is `selected`.
   */
  role?: ServiceRole
  /**
   * Set if the node gets the new connections of a service with `mode`, `backups`, `failClosed` or `targetPort`, or is
   * dead and gets them as the last resort.
   */
  selected?: true
  /** Set if the node is one of the service's `backups`. */
  backup?: true
  /** Time since this node saw the health change, in ms; null if it has not changed since the peer was discovered. */
  sinceMs: number | null
}

/** A service of this node. */
export interface OwnServiceJson extends ServiceJson {
  /** Whether the service has a health check whose results count. Otherwise it is healthy while its server listens. */
  checked: boolean
  /** See `CheckJson`. */
  unverified?: true
  /** The `selected` nodes of the cluster. Absent if the service does not select among its nodes. */
  activeNodes?: ActiveNodeJson[]
  /** Set if `activeNodes` is empty, but a dead peer runs the service. */
  unknown?: true
}

export interface ActiveNodeJson {
  name: string
  backup?: true
}

/** A health check on this node, for one service on one service address. */
export interface CheckJson {
  /** Name of the service. The default name is the protocol and port: `tcp/80`. */
  service: string
  address: string
  health: ServiceHealth
  /** Whether the check has run yet. The service is reported as healthy until the first result. */
  tested: boolean
  /** Time since the check's health state changed, in ms. */
  sinceMs: number
  /** Reason for the most recent failure; null while the check passes. */
  why: string | null
  /** The server's response to the latest check. Absent before the first check. */
  answer?: string
  /** The interval in force, if the node's budget for checks has made it longer than `intervalMs`. */
  stretchedIntervalMs?: number
  /** The normal response of a `web` check, such as `status 200`. Absent until it is learned. */
  normal?: string
  /** Set if the service's `web` check passes, but has only seen the response of a proxy without a route. */
  unverified?: true
}

/** An implied check whose latest result does not count, so that only the listener test applies at its address. */
export interface IgnoredCheckJson extends Pick<CheckJson, 'stretchedIntervalMs'> {
  service: string
  address: string
  /** The latest result, such as `status 503`. */
  answer: string
}

/** Forwarding paths from this node to a peer, as determined by path probes. */
export interface PathJson {
  name: string
  /**
   * Forwarding mode in use; null if there is none. If all paths to the peer are down, existing flows keep using this
   * mode.
   */
  mode: 'mac' | 'ipip' | 'nat' | null
  /** Whether the `ipip` tunnel runs over WireGuard. */
  encrypted: boolean
  /** Destination port if the `ipip` tunnel uses unencrypted UDP encapsulation. Absent for plain IPIP. */
  tunnelPort?: number
  /** Whether a path works well enough to redirect new flows to the peer. */
  open: boolean
  /** Human-readable probe result, or the reason why the peer is not probed. */
  why: string
  mac: PathModeJson | null
  ipip: PathModeJson | null
  nat: PathModeJson | null
  /**
   * Path MTU of the tunnel in bytes, including the outer header. In NAT mode, the path MTU to a peer behind a router.
   * null if unknown.
   */
  tunnelMtu: number | null
}

/**
 * Probed state of the path to a peer in one forwarding mode. In `PathJson`, a mode that is unavailable or not probed is
 * null.
 */
export interface PathModeJson {
  state: 'up' | 'down' | 'unknown'
  /** Present if the path is down because it drops the packets of this family's clients, but passes the node's own. */
  filtered?: 'IPv4' | 'IPv6'
  /** Time since the last probe response, in ms; null if there was none. */
  answerAgeMs: number | null
  /** Smoothed round-trip time between the two datapaths, in µs; null before the first response. */
  rttMicros: number | null
}

/** Request statistics of a node, summed over its services. Only with load source `requests`. */
export interface NodeRequestsJson {
  /** Smoothed number of requests in flight: clients waiting for a response, plus large transfers. */
  inFlight: number
  /** Responses per second. */
  perSecond: number
  /** Recent mean time to the first response byte; null without responses, or if a service is multiplexed. */
  meanMs: number | null
  /**
   * Relative capacity of the node: the capacity learned from its response times, multiplied by the configured
   * `capacity`. The median node has 1.
   */
  capacity: number
}

export interface RequestsJson extends NodeRequestsJson {
  /** Whether admission control limits new connections. */
  refusing: boolean
  services: ServiceRequestsJson[]
}

/**
 * The signal by which a service is balanced. Response times are known only for `requests`. The other two mean that
 * connections carry several requests at once. `wait-time`: the time until a client has its responses, as for a web page
 * over HTTP/2. `busy-connections`: the number of connections with recent requests, as for gRPC.
 */
export type BalancedBy = 'requests' | 'wait-time' | 'busy-connections'

export interface ServiceRequestsJson {
  service: string
  inFlight: number
  /** Responses since the daemon started or the services changed. */
  responses: number
  /** Absent if a peer reports a value that this version does not know. */
  balancedBy?: BalancedBy | undefined
  /** Time to the first response byte during the last 10 to 20 s; null without responses, or if multiplexed. */
  p50Ms: number | null
  p99Ms: number | null
}

/** Response to `GET /v1/policy` and `POST /v1/policy {change, force}`: the cluster-wide load balancing policy. */
export interface PolicyJson {
  policy: { name: string; tolerance: number; z: number; minLoad: number; slowStartMs: number }
  /** Version of the setting. 0 means that no policy is set at run time, so the configuration file applies. */
  version: number
  /** The node that set the policy. `name` is null if the node is no longer known. */
  setBy: { id: string; name: string | null } | null
  /** When the policy was set, in ms since the Unix epoch, by the clock of the node that set it. */
  setAt: number | null
  heardAgeMs: number | null
  /**
   * Live nodes. `inStep` is whether the node's datapath has applied this policy, or null if the node was not queried or
   * did not report its policy.
   */
  members: { name: string; inStep: boolean | null }[]
}

/**
 * One event from `GET /v1/events`. The response is an array, oldest first, or one event per line with `follow`.
 * `within` sets the maximum age in ms.
 */
export interface EventJson {
  /** Sequence number since the daemon started. A gap means that events were discarded. */
  seq: number
  /** Wall clock time of the event, in ms since the Unix epoch. */
  at: number
  /** Age of the event in ms, by a monotonic clock. */
  ageMs: number
  /** Event type, as listed in docs/troubleshooting.md, "Events". */
  type: string
  /** The node, the VIP and the epoch of the VIP claim that the event refers to. Each is null if not applicable. */
  member: string | null
  address: string | null
  epoch: number | null
  /** Human-readable description. */
  why: string
}

/** A cluster key. The fingerprint is the first 8 hex digits of the SHA-256 of the 32-byte key. */
export interface KeyJson {
  fingerprint: string
  /** Number of gossip connections that use the key. */
  links: number
}

/** A service address (VIP or node IP), as seen by this node. */
export interface AddressJson {
  address: string
  /**
   * In node-IP mode: the alias address, which replaces the node IP in packets that are tunneled between nodes. The
   * alias address can appear in packet logs, and the servers on backend nodes may see it.
   */
  inner?: string
  /** Names of the preferred owners: the nodes that have the address in their configuration file. */
  homes: string[]
  /** Name of the VIP owner; null if the VIP has no owner or is an anycast VIP. */
  announcer: string | null
  /** For an anycast VIP: names of the nodes that announce a route to it. */
  anycast?: string[]
  /** Set if a provider's API moves the VIP. Such a VIP has no preferred owner. */
  floatingIp?: FloatingIpJson
  /** Set if no reachable node announces the address, but a dead peer may. */
  unknown?: true
  /** Set if such an address answers probes through the gateway. */
  answers?: true
  /** Whether this node is the VIP owner. */
  here: boolean
  /** Epoch of the current owner's claim to the VIP; 0 if no node claims the VIP. */
  epoch: number
  /** Time since this node saw the ownership change, in ms. */
  forMs: number
  /** Human-readable reason for the current ownership. */
  why: string
}

export interface FloatingIpJson {
  /** `hetzner`, `digitalocean`, `aws` or `hook`. */
  provider: string
  /** Name of the live node at which the packets arrive; null if there is none. */
  receiver: string | null
  /** Whether packets have arrived at the receiver. Otherwise only the provider's API has named it. */
  observed: boolean
  /** Time since the owner's claim, in ms, while the owner is not the receiver; otherwise null. */
  movingMs: number | null
  /** Duration of the move to the current owner, in ms; null if it has not moved the address. */
  lastMoveMs: number | null
}

/** A DNS record that the cluster updates. The content is null until the DNS updater has read or written it. */
export interface DnsJson {
  /** `rfc2136`, `cloudflare`, `route53` or `hook`. */
  provider: string
  /** The first of the configured names; null for a hook. */
  record: string | null
  /** Name of the DNS updater; null if no reachable node can update the record. */
  updater: string | null
  /** False if the updater's attempts are failing. */
  works: boolean
  /** Up to 64 of the `count` addresses in the records. For a hook, the addresses of its last successful run. */
  addresses: string[] | null
  count: number | null
  ttlSeconds: number | null
  /** Whether the provider is still distributing the last change to its name servers. */
  pending: boolean
}

/** This node's WireGuard state. */
export interface EncryptionJson {
  scope: 'cross-segment' | 'all'
  /**
   * WireGuard implementation in use. null if WireGuard is down, in which case traffic that must be encrypted is not
   * sent.
   */
  by: 'kernel' | 'wireguard-go' | null
  device: string
  port: number
  publicKey: string
  /** Number of live peers with encryption enabled. */
  peers: number
}

/** Response to `POST /v1/wireguard/rotate-key`: the old and new public keys in base64. */
export interface RotateKeyJson {
  before: string
  publicKey: string
}

/** Response to `GET /v1/status`. `counters` counts new flows, except for `dropped`, which counts packets. */
export interface StatusJson {
  /** Version of the cluster state. Two responses with the same version were built from the same cluster state. */
  picture: number
  name: string
  id: string
  policy: string
  /** Present while `dpr policy set` overrides the policy in the configuration file. */
  isPolicySet?: true
  /** The datapath in use. */
  datapath: 'tun' | 'bpf'
  /** Why `datapath.engine: auto` selected the TUN datapath, and what to do about it; otherwise null. */
  datapathReason: string | null
  /** Attach point of the eBPF datapath; null with the TUN datapath. */
  hook: 'tc' | 'xdp' | null
  /** VIPs that this node announces. */
  announces: string[]
  homes: string[]
  /**
   * Public IP of this node, if it differs from the node IP. `learned` is true if peers reported it, false if it is
   * configured.
   */
  reachedAt?: { address: string; nodeAddress: string; learned: boolean }
  /** All service addresses of the cluster. */
  addresses: AddressJson[]
  /** The cluster's DNS update tasks. Omitted on Kubernetes if there are none. */
  dns?: DnsJson[]
  load: number
  /** The load source currently in use. */
  loadSource: string
  /** Why the node counts flows although `load.source` is `requests`. */
  loadSourceReason?: string | undefined
  /** Present while `loadSource` is `requests`. */
  requests?: RequestsJson
  clusterLoad: number
  activeFlows: number
  /**
   * Number of active flows at which this node starts redirecting new flows. If `requests` is present, the unit is
   * requests in flight instead. null if all new flows stay local.
   */
  localLimit: number | null
  snapshotVersion: number
  steering: 'on' | 'open'
  /** Whether packets of local flows bypass user space on all interfaces. If not, `reason` says why. */
  bypass: { active: boolean; reason?: string }
  /** Number of packet threads. `reason` is set if there are fewer than configured. */
  workers: { count: number; reason?: string }
  /** Encryption state; null if encryption is off. */
  encryption: EncryptionJson | null
  /**
   * Whether the cluster state may be stale after a process stall. While true, the node announces no VIPs and keeps new
   * flows local.
   */
  unsure: boolean
  /** Time since the last gossip exchange with any peer, in ms; null if there was none. */
  lastExchangeAgeMs: number | null
  /** Paths to all peers that are alive or suspect. */
  paths: PathJson[]
  /** Number of nodes by membership status, including this node. */
  members: Record<MemberStatus, number>
  /** How many of the dead members are restarting or unmet; absent if none. */
  awaitedMembers?: number
  /** While a peer is dead: the addresses at which clients still arrive at this node. Absent if there are none. */
  clientsAt?: string[]
  /** Accepted cluster keys. The first is used for outgoing connections. */
  keys: KeyJson[]
  /** Fingerprint of the cluster key from which the flow hash key was derived. A key rotation does not change it. */
  hashKey: string
  /** Number of node ids on the allow list; null if any node with the cluster key may join. */
  allowed: number | null
  /** Services in configuration order. */
  services: OwnServiceJson[]
  /** Settings of the services, in the same order. */
  serviceSettings: ServiceSettingsJson[]
  /** Backend nodes that this node has ejected. */
  ejections: EjectionJson[]
  /** State of the configured health checks. */
  checks: CheckJson[]
  /** Absent if there are none. */
  ignoredChecks?: IgnoredCheckJson[]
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
    /** Bytes sent to peers through tunnels. */
    tunnelBytes: number
    restored: number
    held: number
  }
  /** Dropped packets by reason. */
  drops: Record<string, number>
  /** Other datapath counters by name, such as flow misses, ICMP errors sent, flow table pressure and ARP. */
  events: Record<string, number>
  /** The conditions that this node has raised. */
  conditions: ConditionJson[]
  /** Whether clients get answers, as far as this node has observed. */
  evidence: EvidenceJson
  warnings: string[]
  /** Age of each warning in ms. */
  warningsForMs: number[]
  /**
   * Duration of the current overload in ms; null if not overloaded. A node is overloaded if its load is above 1. With
   * load source `requests`, it is overloaded only while admission control refuses connections.
   */
  overloadedForMs: number | null
  configuration: ConfigurationJson
  /** Up to 10 s old. */
  memory?: MemoryJson | undefined
  /** Size of the flow table. */
  flowTableEntries?: number | undefined
}

export interface MemoryJson {
  /** The sum of the other fields. */
  totalBytes: number
  /** Resident memory of the daemon, without eBPF maps. */
  daemonBytes: number
  mapsBytes: number
  /** The guard, the route watchdog and `wireguard-go`. */
  helpersBytes: number
}

export interface ConfigurationJson {
  /** Where the node's services come from. */
  source: 'files' | 'document' | 'kubernetes'
  /** The node's shared document. After `dpr config reset`, there is one although the source is `files`. */
  document: { version: number; hash: string; by: string; signedAtMs: number; inForce: boolean; saved: boolean } | null
}
