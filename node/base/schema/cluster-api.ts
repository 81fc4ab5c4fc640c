/** Response types of the control API for cluster queries and the console. Field names are stable. */
import type {
  AddressJson,
  DnsJson,
  EventJson,
  PeerJson,
  RequestsJson,
  ServiceHealth,
  ServiceJson,
  ServiceRole,
  ServiceSettingsJson,
  StatusJson,
} from './control-api.ts'
import type { FlowJson } from './flow-api.ts'
import type { ConditionJson } from '../conditions/condition.ts'
import type { EvidenceJson, PackedEvidenceJson } from './evidence-api.ts'

/** A node's self-reported status. The counters are the same as in `StatusJson`. */
export interface HostJson {
  version: string
  uptimeMs: number
  policy: string
  datapath: string
  /** See `StatusJson`. */
  datapathReason: string | null
  steering: string
  /**
   * Whether the node's cluster state may be stale after a process stall. While true, it announces no VIPs and keeps new
   * flows local.
   */
  unsure: boolean
  /** VIPs that the node announces. */
  announces: string[]
  loadSource: string
  /** Present while `loadSource` is `requests`. */
  requests?: RequestsJson | undefined
  /** Number of active flows that the node serves. */
  activeFlows: number
  localLimit: number | null
  /** Number of flows that the node has redirected, per backend node, largest first. */
  sent: { to: string; flows: number }[]
  /**
   * The services that the node runs: at most 64, with preference for those that need attention.
   * `answer` is the server's response to the latest health check. `isDoubted` means that the
   * latest check failed, but too few checks have failed to mark the service as unhealthy.
   */
  services: {
    service: string
    health: string
    sinceMs: number | null
    checked: boolean
    answer?: string | undefined
    isDoubted?: boolean | undefined
    /** See `CheckJson`. */
    unverified?: true | undefined
  }[]
  /** The dead peers to which the node still sends a service's new connections: at most 64 pairs. Absent if empty. */
  selectedDead?: { service: string; node: string }[] | undefined
  /** See `StatusJson`. */
  clientsAt?: string[] | undefined
  counters: StatusJson['counters']
  /** Total packets seen by the datapath, regardless of verdict. */
  packets: number
  conditions: ConditionJson[]
  evidence?: PackedEvidenceJson | undefined
  warnings: string[]
  warningsForMs: number[]
  overloadedForMs: number | null
  /** Sequence number of the node's latest event. */
  lastEvent: number
}

/** Recent per-second rates: new flows (as counted in `StatusJson`), packets seen and packets dropped. */
export interface RatesJson {
  local: number
  redirected: number
  received: number
  packets: number
  dropped: number
}

export interface ClusterHostJson extends PeerJson {
  /** The node's self-reported status; null if it did not respond. */
  own: HostJson | null
  /** Why the node did not respond; null if it did. */
  silent: string | null
  /** The node's rates; null if not yet known. Only in `GET /v1/cluster/live`. */
  perSecond?: RatesJson | null
  /** Only in `GET /v1/cluster/live` with more than 64 services. `services` is then empty. */
  packedServices?: PackedServicesJson
}

/** A node's distinct service states, and for each service in `ClusterJson.services` the index of its state. */
export interface PackedServicesJson {
  states: Omit<ServiceJson, 'service'>[]
  indices: number[]
}

/**
 * Response to `GET /v1/cluster/status`. For each node, it has the node's self-reported status and what the queried node
 * knows about that node.
 */
export interface ClusterJson {
  /** Name of the node that received the request and queried its peers. */
  by: string
  /** Time of the response, in ms since the Unix epoch, by the queried node's clock. */
  at: number
  policy: string
  /** Mean load of the serving nodes, weighted by capacity. */
  clusterLoad: number
  addresses: AddressJson[]
  /** See `StatusJson`. */
  dns?: DnsJson[]
  /** Settings of the queried node's services. */
  services: ServiceSettingsJson[]
  hosts: ClusterHostJson[]
  /** The conditions of all nodes, VIPs and services. */
  conditions?: ConditionJson[]
  /** The merged evidence of all nodes. Absent in the live stream. */
  evidence?: EvidenceJson
}

/** A service's status in the whole cluster, as printed by `dpr services --json`. Derived from `ClusterJson`. */
export interface ServiceStatusJson extends ServiceSettingsJson {
  /**
   * `down`: no reachable node can serve the service, or one of its `vips`. `degraded`: some of its nodes get no new
   * connections, other than by their role, or it has several `primaries`.
   */
  state: 'up' | 'degraded' | 'down'
  /** Set if the outage is unknown from here: a dead node may serve, and no clients arrive at a reachable node. */
  unknown?: true
  /** The VIPs without a healthy node, if other VIPs have one. */
  downAt?: string[]
  /** For a Kubernetes Service: the VIPs that no node announces. The service is down at them. */
  unannounced?: string[]
  /** Set if a node reports that clients get no answers, whatever `state` is. `at` is absent if all VIPs may be affected. */
  unanswered?: { confirmed: boolean; at?: string[] }
  /** Set if a node counts as healthy by a check that proves nothing, whatever `state` is. */
  unverified?: true
  /** Number of nodes that are alive, healthy, not draining and not ejected, at the VIP that has the fewest. */
  healthy: number
  /** For a single-primary service: the nodes whose daemon runs and whose check passes. */
  primaries?: string[]
  /** The nodes that run the service, including dead ones. */
  nodes: ServiceNodeJson[]
}

/** A service on one of the nodes that run it. */
export interface ServiceNodeJson {
  name: string
  status: PeerJson['status'] | 'restarting'
  /** Worst health at the service's VIPs. For a dead node, the last reported health. */
  health: ServiceHealth
  /** The affected VIPs, if the service is healthy at others. */
  unhealthyAt?: string[]
  /** See `ServiceJson` for the next seven fields. */
  sinceMs: number | null
  missing?: true
  share?: number
  endpoints?: number
  role?: ServiceRole
  selected?: true
  backup?: true
  draining: boolean
  /** Whether the queried node has ejected the node for this service. */
  ejected: boolean
  /** Whether the service has a health check, and the latest result or fault. Absent if the node did not report them. */
  checked?: boolean
  reason?: string
  /** See `CheckJson`. */
  unverified?: true
}

/** A node that did not respond to a cluster query, and why. */
export interface UnresponsiveNodeJson {
  name: string
  why: string
}

/**
 * An event and the node that reported it. `at` is converted to the queried node's clock, so that the times of events
 * from different nodes can be compared.
 */
export interface ClusterEventJson extends EventJson {
  host: string
}

/** Response to `GET /v1/cluster/events`, oldest first. With `follow`, one event per line. */
export interface ClusterEventsJson {
  events: ClusterEventJson[]
  silent: UnresponsiveNodeJson[]
}

/**
 * Response to `GET /v1/cluster/flows`: entries from all flow tables. A redirected flow has one entry on the entry node
 * and one on the backend node.
 */
export interface ClusterFlowsJson {
  flows: (FlowJson & { host: string })[]
  /** Matching entries in all flow tables. Includes closed connections, and counts a redirected flow twice. */
  matched: number
  shown: number
  /** Number of active connections. Each connection is counted once, on its backend node. */
  active: number
  silent: UnresponsiveNodeJson[]
}

/** An event merged from matching reports of several nodes. */
export interface MergedEventJson extends ClusterEventJson {
  /** Names of the other nodes that reported the same event. */
  also: string[]
}

/** One line of the `GET /v1/cluster/live` stream, sent once per second. */
export interface LiveJson {
  cluster: ClusterJson
  /** The latest events, oldest first; absent if unchanged since the previous line. */
  events?: MergedEventJson[]
}

/**
 * Response to `GET /v1/cluster/history?host=NAME`: a node's own time series for the last few hours, with one value per
 * `stepMs`, newest last.
 */
export interface HistoryJson {
  host: string
  stepMs: number
  /** Age of the newest value, in ms. */
  ageMs: number
  /** Mean load per step; null if the daemon was not running or missed the sample. */
  load: (number | null)[]
  clusterLoad: (number | null)[]
  activeFlows: (number | null)[]
  /** Rates per second. */
  rates: Record<keyof RatesJson, (number | null)[]>
}

/** Response to `GET /v1/cluster/history?of=all`. Loads are averaged over all nodes; the other values are summed. */
export interface ClusterHistoryJson extends Omit<HistoryJson, 'host'> {
  /** Nodes that did not respond and are missing from the totals. */
  silent: UnresponsiveNodeJson[]
}

/**
 * Response to `GET /v1/cluster/trace?host=NAME&…`: how that node would handle the flow. `host` defaults to the VIP
 * owner.
 */
export interface ClusterTraceJson {
  host: string
  /** Human-readable result as pairs of label and text. */
  facts: [name: string, text: string][]
}

/** Information about the daemon that serves the console. */
export interface ConsoleJson {
  name: string
  version: string
  /** Whether the console may drain this node. */
  control: boolean
}

/** Response to `GET /v1/console`: how to reach this node's console. */
export interface ConsoleAddressJson {
  /** Console URL, including the token if one is required. */
  url: string
  /** Address and port on which the console listens: `a.b.c.d:port`. */
  listen: string
  /**
   * File to include in the reverse proxy's configuration. The file makes the proxy send a secret, which the console
   * requires for actions such as draining. Absent if no secret is required.
   */
  proxyFile?: string
}

/** Timeout of `POST /v1/cluster/doctor`. It exceeds the sum of the timeouts of the test's three steps. */
export const PATH_TEST_MS_MAX = 30_000
