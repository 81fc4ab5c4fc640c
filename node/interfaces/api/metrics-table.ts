/**
 * Defines every metric: name, type, labels, help text and how to read its value. metrics.ts renders this table in the
 * Prometheus text format, and `npm run reference` generates docs/reference/metrics.md from it. Names follow the
 * Prometheus conventions: base units (seconds, bytes, ratios) and `_total` for counters.
 */
import type { DatapathState } from '../../../datapath/datapath.ts'
import type { NeighbourCounters } from '../../../datapath/paths/neighbours.ts'
import type { HealthFigures } from '../../features/health/checks/health-watch.ts'
import type { ClusterFigures } from '../../features/members/cluster.ts'
import type { EncryptionJson, MemoryJson } from '../../base/schema/control-api.ts'
import type { ProcessFigures } from '../../host/process.ts'
import type { Health } from '../../state/services/service.ts'
import type { FailoverCounts } from '../../features/ownership/vips/failover.ts'
import type { NamesFigures } from '../../features/ownership/dns/dns-updates.ts'
import {
  DROP_REASON_MEANINGS,
  DATAPATH_EVENT_MEANINGS,
  GOSSIP_EVENT_MEANINGS,
  HANDOFF_EVENT_MEANINGS,
  SOCKET_LIST_MEANINGS,
} from './metric-values.ts'
import { countStatuses } from '../../features/members/member-events.ts'
import type { RequestMetrics } from '../status/request-status.ts'
import type { ControlFigures } from '../status/status.ts'
import { isWarning } from '../../base/conditions/condition.ts'
import { conditionType, WARNING_CATEGORIES } from '../../base/conditions/table.ts'

/** The daemon state that is read on each scrape. */
export interface MetricSource extends ClusterFigures {
  version: string
  name: string
  policy: string
  isSteering: boolean
  documentVersion?: number
  control: ControlFigures
  /** Flow handoff counters by name. */
  handoff: Readonly<Record<string, number>>
  /** Load push counters by name; absent without the eBPF datapath. */
  pushes?: Readonly<Record<string, number>> | undefined
  neighbours: NeighbourCounters
  claims: FailoverCounts
  /** Calls of the floating IP provider, by call and outcome. */
  providerCalls?: Record<string, Record<string, number>> | undefined
  names: NamesFigures
  process: ProcessFigures
  memory?: MemoryJson | undefined
  health: HealthFigures
  /** Encryption state; null if encryption is off. */
  encryption: EncryptionJson | null
}

/** A value followed by its label values, in the order of the metric's label names. */
export type Sample = readonly [value: number, ...labels: string[]]

export interface MetricRow {
  name: string
  type: 'counter' | 'gauge'
  help: string
  labels: readonly string[]
  read: (source: MetricSource) => readonly Sample[]
  /** Descriptions of the label values, for metrics that have many. */
  values?: Readonly<Record<string, string>>
  /** Set for an unlabeled gauge that is omitted, rather than 0, when it has no sample. */
  isOptional?: true
}

type Limits = DatapathState['limits']
const LIMITS: Readonly<Record<keyof Limits, string>> = {
  flowEntries: 'flow_entries',
  protectedEntries: 'protected_entries',
  unprovenEntries: 'unproven_entries',
  earlyFragments: 'early_fragments',
  heldPackets: 'held_packets',
}

const HEALTH_STATES: readonly Health[] = ['healthy', 'failing', 'refused']

/** Gossip counters that have a dedicated metric. All others are reported in `dpr_gossip_events_total`. */
const GOSSIP_FRAMES = { framesSent: 'out', framesReceived: 'in' } as const
const GOSSIP_BYTES = { bytesSent: 'out', bytesReceived: 'in' } as const
const GOSSIP_GAUGES = { links: 'links', connections: 'connections', addresses: 'addresses' } as const
const GOSSIP_NAMED: ReadonlySet<string> = new Set([
  'dials',
  'dialsFailed',
  'questionsProcessorMs',
  'slowestRequestMs',
  ...[GOSSIP_FRAMES, GOSSIP_BYTES, GOSSIP_GAUGES].flatMap((names) => Object.keys(names)),
])

function counter(name: string, help: string, labels: string[], read: MetricRow['read']): MetricRow {
  return { name: `dpr_${name}`, type: 'counter', help, labels, read }
}

/** Defines a counter with one label whose values are described in `values`. */
function countedByName(
  name: string,
  help: string,
  label: string,
  values: Readonly<Record<string, string>>,
  read: (source: MetricSource) => Readonly<Record<string, number>>,
): MetricRow {
  return { ...counter(name, help, [label], (source) => byName(read(source))), values }
}

function gauge(name: string, help: string, labels: string[], read: MetricRow['read']): MetricRow {
  return { name: `dpr_${name}`, type: 'gauge', help, labels, read }
}

/**
 * Defines a gauge that is exported only while this node measures requests. The alert rules rely on the gauge being
 * absent, not 0, at other times.
 */
function requestGauge(name: string, help: string, read: (requests: RequestMetrics) => number): MetricRow {
  return {
    ...gauge(name, help, [], ({ control: { requests } }) => (requests ? [[read(requests)]] : [])),
    isOptional: true,
  }
}

/**
 * Builds a `read` function that returns one sample per gossip counter. `names` maps each counter's name to its label
 * value.
 */
function named(names: Readonly<Record<string, string>>): MetricRow['read'] {
  return ({ gossip }) =>
    Object.entries(names).flatMap(([counted, label]): Sample[] => {
      const value = gossip[counted]
      return value === undefined ? [] : [[value, label]]
    })
}

/** Converts a record to samples, with each key as the label value. `dpr status` and the manual use the same names. */
function byName(values: Readonly<Record<string, number>>): Sample[] {
  return Object.entries(values).map(([name, value]) => [value, name])
}

/** All metrics, grouped as in the manual. */
export const METRIC_GROUPS = {
  node: [
    gauge(
      'build_info',
      'Always 1. The labels give the DPR version, node name, node id and policy.',
      ['version', 'name', 'id', 'policy'],
      (s) => [[1, s.version, s.name, s.id, s.policy]],
    ),
    gauge('uptime_seconds', 'Time since the daemon started.', [], (s) => [[s.control.uptimeMs / 1_000]]),
    gauge('start_time_seconds', 'Start time of the process in seconds since the Unix epoch.', [], (s) => [
      [s.process.startedSeconds],
    ]),
    counter('process_cpu_seconds_total', 'CPU time used by the daemon process.', ['mode'], (s) => [
      [s.process.userSeconds, 'user'],
      [s.process.systemSeconds, 'system'],
    ]),
    gauge('process_resident_memory_bytes', 'Resident memory of the daemon process.', [], (s) => [
      [s.process.residentBytes],
    ]),
    gauge(
      'memory_bytes',
      'Memory of the `daemon`, its eBPF `maps` and its `helpers`. The sum is the total.',
      ['part'],
      ({ memory }) =>
        memory ? (['daemon', 'maps', 'helpers'] as const).map((part) => [memory[`${part}Bytes`], part]) : [],
    ),
    gauge(
      'process_heap_bytes',
      'JavaScript heap size of the main thread. `external` is memory that the thread holds outside the heap.',
      ['part'],
      (s) => [
        [s.process.heapUsedBytes, 'used'],
        [s.process.heapTotalBytes, 'total'],
        [s.process.externalBytes, 'external'],
      ],
    ),
    gauge(
      'unsure',
      '1 while the cluster state may be stale after a process stall. The node then announces no VIPs and keeps new ' +
        'flows local.',
      [],
      (s) => [[s.control.isStale ? 1 : 0]],
    ),
    gauge('draining', '1 while this node is draining or stopping and accepts no new flows.', [], (s) => [
      [s.control.draining ? 1 : 0],
    ]),
    gauge(
      'steering',
      '1 while the tc steering filters send service traffic through the datapath, 0 while they are removed.',
      [],
      (s) => [[s.isSteering ? 1 : 0]],
    ),
    gauge('document_version', "Version of the node's shared document; 0 if it has none.", [], (s) => [
      [s.documentVersion ?? 0],
    ]),
    gauge('warnings', 'Number of warnings in `dpr status`, by category.', ['about'], (s) => {
      const warnings = s.control.conditions.filter((one) => one.reportedBy !== undefined && isWarning(one))
      const groups = Map.groupBy(warnings, ({ code }) => conditionType(code)!.category)
      return WARNING_CATEGORIES.map((about) => [groups.get(about)?.length ?? 0, about])
    }),
    gauge(
      'conditions',
      'Number of active conditions that no other condition explains, by code. Inactive codes have no series.',
      ['code', 'severity', 'about'],
      (s) => {
        const shown = s.control.conditions.filter(({ explainedBy }) => explainedBy === undefined)
        return [...Map.groupBy(shown, ({ code }) => code)].map(([code, some]) => [
          some.length,
          code,
          some[0]!.severity,
          some[0]!.about,
        ])
      },
    ),
  ],
  requests: [
    gauge(
      'requests_in_flight',
      'Smoothed number of requests in flight on this node: clients waiting for a response, plus large transfers.',
      ['service'],
      (s) => s.control.requests?.services.map(({ inFlight, service }) => [inFlight, service]) ?? [],
    ),
    counter(
      'responses_total',
      'Responses sent by the local servers.',
      ['service'],
      (s) => s.control.requests?.services.map(({ responses, service }) => [responses, service]) ?? [],
    ),
    counter(
      'load_pushes_total',
      'Load push packets: `sent`, `received`, or `rejected` as unauthenticated, reordered or late.',
      ['event'],
      (s) => byName({ sent: 0, received: 0, rejected: 0, ...s.pushes }),
    ),
    requestGauge(
      'learned_capacity_ratio',
      'Capacity of this node, learned from its response time and multiplied by `capacity`. The median node has 1.',
      ({ capacity }) => capacity,
    ),
    requestGauge(
      'admission_active',
      '1 while admission control (`load.refuseAboveMs`) limits new connections.',
      ({ isRefusing }) => Number(isRefusing),
    ),
  ],
  flows: [
    gauge(
      'backend_ejected',
      '1 for each backend node that this node has ejected. `stage` is where the failed handshakes were last seen.',
      ['backend', 'service', 'family', 'stage'],
      (s) => s.control.ejections.ejected.map(({ node, service, family, stage }) => [1, node, service, family, stage]),
    ),
    counter('ejections_total', 'Backend node ejections by this node.', [], (s) => [[s.control.ejections.total]]),
    gauge(
      'service_health',
      'Health check state of each local service: 1 for the current state, 0 for the other states.',
      ['service', 'health'],
      (s) =>
        s.control.ownServices.flatMap(({ service, excluded }) => {
          const found = excluded === true ? undefined : s.health.services.get(service)
          return found === undefined ? [] : HEALTH_STATES.map((one): Sample => [found === one ? 1 : 0, service, one])
        }),
    ),
    gauge(
      'service_up',
      '0 while no reachable node can serve the service, or one of the VIPs in its `vips`. Otherwise 1.',
      ['service'],
      (s) => s.control.services.map(({ state, service }) => [state === 'down' ? 0 : 1, service]),
    ),
    gauge('service_nodes', 'Number of nodes that run the service, including dead nodes.', ['service'], (s) =>
      s.control.services.map(({ nodes, service }) => [nodes.length, service]),
    ),
    gauge(
      'service_healthy_nodes',
      "Number of the service's nodes that are alive, healthy, not draining and not ejected, at the VIP with the fewest.",
      ['service'],
      (s) => s.control.services.map(({ healthy, service }) => [healthy, service]),
    ),
    gauge(
      'service_role',
      "1 for this node's role in the service: `primary`, `active`, `standby`, `backup` or `idle`. Absent without a role.",
      ['service', 'role'],
      (s) => s.control.ownServices.flatMap(({ role, service }): Sample[] => (role ? [[1, service, role]] : [])),
    ),
    gauge(
      'service_primaries',
      'Number of live nodes that pass the check of a single-primary service. Above 1 during a switchover or split brain.',
      ['service'],
      (s) =>
        s.control.services.flatMap(({ primaries, service }): Sample[] =>
          primaries ? [[primaries.length, service]] : [],
        ),
    ),
    gauge(
      'service_on_backups',
      '1 while backups get the new connections. Absent without `backups`.',
      ['service'],
      (s) =>
        s.control.services.flatMap(({ backups, nodes, service }): Sample[] =>
          backups ? [[Number(nodes.some((node) => node.selected && node.backup)), service]] : [],
        ),
    ),
    gauge(
      'service_fixed_share_ratio',
      "This node's fixed share of the service's new connections, 0 to 1. Absent if the policy determines the share.",
      ['service'],
      (s) =>
        s.control.ownServices.flatMap(({ share, service }): Sample[] =>
          share === undefined ? [] : [[share, service]],
        ),
    ),
    gauge(
      'service_endpoints',
      "Number of the service's pods on this node, for a Kubernetes Service with `externalTrafficPolicy: Local`. Absent without pods.",
      ['service'],
      (s) =>
        s.control.ownServices.flatMap(({ endpoints, service }): Sample[] =>
          endpoints === undefined ? [] : [[endpoints, service]],
        ),
    ),
    gauge('wireguard_up', '1 while WireGuard is up. Absent if encryption is off.', [], ({ encryption }) =>
      encryption === null ? [] : [[encryption.by === null ? 0 : 1]],
    ),
    gauge(
      'certificate_expiry_timestamp_seconds',
      "Unix time at which the local server's TLS certificate or its issuer expires. Absent unless a `web` or `https` check sees one.",
      ['service'],
      (s) => [...(s.health.certificateExpiries ?? [])].map(([service, atMs]): Sample => [atMs / 1_000, service]),
    ),
    counter('health_checks_total', 'Health checks of local servers, by outcome.', ['outcome'], (s) =>
      byName(s.health.results),
    ),
    gauge(
      'load_ratio',
      'Load of this node divided by `load.fullAt`. Above 1 the node is overloaded, except with load source `requests`.',
      [],
      (s) => [[s.control.load]],
    ),
    gauge(
      'cluster_load_ratio',
      'Capacity-weighted mean load of the nodes that accept new flows, as seen by this node.',
      [],
      (s) => [[s.control.clusterLoad]],
    ),
    gauge(
      'local_limit_flows',
      'Number of active flows (requests in flight with load source `requests`) at which this node starts ' +
        'redirecting. +Inf if all new flows stay local.',
      [],
      (s) => [[s.control.localLimit]],
    ),
    gauge('active_flows', 'Active flows served by this node.', [], (s) => [[s.control.engine.activeFlows]]),
    gauge('active_flows_elsewhere', 'Active flows that this node has redirected to peers.', [], (s) => [
      [s.control.engine.flowsByMember.reduce((sum, flows) => sum + flows, 0)],
    ]),
    gauge('flow_entries', 'Number of entries in the flow table.', [], (s) => [[s.control.engine.flowEntries]]),
    gauge('engine_limit_used', 'Current usage of a limited datapath resource.', ['of'], (s) =>
      Object.entries(s.control.engine.limits).map(([of, { used }]): Sample => [used, LIMITS[of as keyof Limits]]),
    ),
    gauge(
      'engine_limit_max',
      'Limit of the datapath resource whose usage `dpr_engine_limit_used` reports.',
      ['of'],
      (s) => Object.entries(s.control.engine.limits).map(([of, { max }]): Sample => [max, LIMITS[of as keyof Limits]]),
    ),
    counter(
      'flows_total',
      'New client flows, by placement: served locally, redirected to a peer, or received from a peer.',
      ['placement'],
      (s) => {
        const { flowsLocal, flowsRedirected, flowsReceived } = s.control.engine.counters
        return [
          [flowsLocal, 'local'],
          [flowsRedirected, 'redirected'],
          [flowsReceived, 'received'],
        ]
      },
    ),
    counter(
      'packets_in_total',
      'Packets received by the datapath, including packets handled entirely in the kernel.',
      [],
      (s) => [[s.control.engine.counters.packetsIn]],
    ),
    counter('packets_total', 'Packets received by the datapath, by verdict.', ['verdict'], (s) => {
      const { packetsLocal, packetsMac, packetsIpip, packetsNat, packetsHeld, packetsDropped } =
        s.control.engine.counters
      const { packetsProbe, packetsOther } = s.control.engine.counters
      return [
        [packetsLocal, 'local'],
        [packetsMac, 'mac'],
        [packetsIpip, 'ipip'],
        [packetsNat, 'nat'],
        [packetsHeld, 'held'],
        [packetsDropped, 'dropped'],
        [packetsProbe, 'probe'],
        [packetsOther, 'other'],
      ]
    }),
    counter('packets_decapsulated_total', 'Tunneled packets that were decapsulated.', [], (s) => [
      [s.control.engine.counters.packetsDecapsulated],
    ]),
    counter(
      'tunnel_bytes_total',
      'Bytes sent to peers through tunnels, including IP headers but excluding UDP and WireGuard overhead.',
      [],
      (s) => [[s.control.engine.counters.tunnelBytes]],
    ),
    counter(
      'packets_restored_total',
      'Packets whose destination was translated from the node IP back to the VIP (`addressing: nat`).',
      [],
      (s) => [[s.control.engine.counters.packetsRestored]],
    ),
    countedByName(
      'packets_dropped_total',
      'Dropped packets, by reason.',
      'reason',
      DROP_REASON_MEANINGS,
      (s) => s.control.engine.counters.drops,
    ),
    countedByName(
      'engine_events_total',
      'Other datapath events, by name.',
      'event',
      DATAPATH_EVENT_MEANINGS,
      (s) => s.control.engine.counters.events,
    ),
    countedByName(
      'socket_lists_total',
      'Scans of the kernel socket table, and anomalies during the scans.',
      'event',
      SOCKET_LIST_MEANINGS,
      (s) => ({ ...s.control.sockets }),
    ),
    countedByName(
      'handoff_events_total',
      'Flow sync, flow handoff and flow lookup events, by name.',
      'event',
      HANDOFF_EVENT_MEANINGS,
      (s) => s.handoff,
    ),
    gauge('snapshot_version', 'Version of the configuration snapshot that the datapath is using.', [], (s) => [
      [s.control.engine.snapshotVersion],
    ]),
  ],
  addresses: [
    counter('claims_total', 'VIPs claimed by this node, by reason.', ['reason'], (s) =>
      Object.entries(s.claims.claims).map(([reason, count]) => [count, reason]),
    ),
    counter('claims_ended_total', 'VIP claims of this node that ended, by cause.', ['how'], (s) => [
      [s.claims.lost, 'lost'],
      [s.claims.released, 'released'],
      [s.claims.givenUp, 'given-up'],
    ]),
    counter(
      'claim_probes_total',
      'Address probes (ARP or NDP) sent for VIPs, and replies to the probes for VIPs that this node tried to claim.',
      ['outcome'],
      (s) => [
        [s.claims.probesSent, 'sent'],
        [s.claims.probesAnswered, 'answered'],
      ],
    ),
    counter(
      'neighbour_questions_total',
      'ARP and NDP requests to neighbors, and their outcomes. `ignored` counts frames that matched no request.',
      ['event'],
      (s) => byName({ ...s.neighbours }),
    ),
    counter('lapses_total', 'Times that this node considered itself isolated and stopped announcing VIPs.', [], (s) => [
      [s.claims.lapses],
    ]),
    gauge(
      'published_addresses',
      'Number of service addresses (VIPs and published node IPs), by role.',
      ['role'],
      (s) => [
        [s.control.vipCount, 'accepted'],
        [s.control.announced, 'announced'],
        [s.control.anycast, 'anycast'],
        [s.control.unannounced, 'unannounced'],
      ],
    ),
    gauge(
      'floating_ip',
      '1 while this node is the `owner` or the `receiver` of a floating IP.',
      ['address', 'role'],
      (s) =>
        s.control.floatingIps.flatMap(({ address, isOwner, isReceiver }): Sample[] => [
          [Number(isOwner), address, 'owner'],
          [Number(isReceiver), address, 'receiver'],
        ]),
    ),
    gauge('floating_ip_move_seconds', 'Duration of the move of a floating IP to its current owner.', ['address'], (s) =>
      s.control.floatingIps.flatMap(({ address, lastMoveMs }): Sample[] =>
        lastMoveMs === null ? [] : [[lastMoveMs / 1_000, address]],
      ),
    ),
    counter(
      'floating_ip_calls_total',
      "Reads and assignments at the floating IPs' provider, by outcome.",
      ['call', 'outcome'],
      ({ providerCalls = {} }) =>
        Object.entries(providerCalls).flatMap(([call, counts]) =>
          Object.entries(counts).map(([outcome, count]): Sample => [count, call, outcome]),
        ),
    ),
    gauge(
      'named_addresses',
      'Number of service addresses that DNS should return. Absent if neither `names` nor `hooks.names` is set.',
      [],
      ({ names }) => (names.addresses === undefined ? [] : [[names.addresses]]),
    ),
    gauge(
      'names_teller',
      '1 while this node is the DNS updater, which updates the DNS server or runs `hooks.names`.',
      ['to'],
      ({ names }) => Object.entries(names.tells).map(([to, isOurs]) => [isOurs ? 1 : 0, to]),
    ),
    counter(
      'names_told_total',
      'DNS updates and `hooks.names` runs by this node, by outcome.',
      ['to', 'outcome'],
      ({ names }) =>
        Object.entries(names.results).flatMap(([to, counts]) =>
          Object.entries(counts).map(([outcome, count]): Sample => [count, to, outcome]),
        ),
    ),
  ],
  paths: [
    gauge('path_ways', 'Paths to live peers, by forwarding mode and probed state.', ['way', 'state'], (s) =>
      Object.entries(s.control.paths.ways).flatMap(([way, states]) =>
        Object.entries(states).map(([state, count]): Sample => [count, way, state]),
      ),
    ),
    gauge(
      'path_peers',
      'Live peers, by the forwarding mode that new flows use. `closed` means that no path is usable.',
      ['way'],
      (s) => byName(s.control.paths.peers),
    ),
    gauge(
      'path_rtt_seconds',
      'Round-trip time between datapaths on the paths in use: longest and mean.',
      ['of'],
      (s) => {
        const { rttMicros } = s.control.paths
        if (rttMicros.length === 0) return []
        return [
          [rttMicros.reduce((a, b) => Math.max(a, b)) / 1e6, 'longest'],
          [rttMicros.reduce((a, b) => a + b) / rttMicros.length / 1e6, 'mean'],
        ]
      },
    ),
  ],
  members: [
    gauge('members', 'Cluster nodes known to this node, including itself, by membership status.', ['status'], (s) =>
      byName(countStatuses(s.members.map(({ status }) => status))),
    ),
    gauge('report_age_seconds', 'Age of the load reports from live peers: oldest and mean.', ['of'], (s) => {
      const ages = s.members.filter((m) => !m.self && m.status === 'alive').map(({ report }) => report.ageMs / 1_000)
      if (ages.length === 0) return []
      return [
        [ages.reduce((a, b) => Math.max(a, b)), 'oldest'],
        [ages.reduce((a, b) => a + b) / ages.length, 'mean'],
      ]
    }),
    gauge('last_exchange_age_seconds', 'Time since a peer last responded. +Inf before the first response.', [], (s) => [
      [s.lastExchangeAgeMs / 1_000],
    ]),
    counter('member_changes_total', 'Membership changes seen by this node, by type.', ['change'], (s) =>
      byName(s.counts.changes),
    ),
    counter('member_deaths_total', 'Peers declared dead, by reason.', ['reason'], (s) => byName(s.counts.deaths)),
    counter(
      'strangers_total',
      'Gossip connections rejected from unauthorized peers. Counts only the rejections that were logged.',
      [],
      (s) => [[s.counts.unknownPeers]],
    ),
    counter('twins_total', "Times that another node was detected using this node's id.", [], (s) => [
      [s.counts.duplicateIds],
    ]),
    counter('gossip_frames_total', 'Gossip messages exchanged with peers.', ['direction'], named(GOSSIP_FRAMES)),
    counter(
      'gossip_bytes_total',
      'Bytes of gossip messages exchanged with peers, excluding transport overhead.',
      ['direction'],
      named(GOSSIP_BYTES),
    ),
    counter('gossip_dials_total', 'Gossip connection attempts.', [], ({ gossip }) => [[gossip['dials'] ?? 0]]),
    counter('gossip_dials_failed_total', 'Failed gossip connection attempts.', [], ({ gossip }) => [
      [gossip['dialsFailed'] ?? 0],
    ]),
    counter('gossip_questions_seconds_total', 'CPU time spent handling RPC requests from peers.', [], ({ gossip }) => [
      [(gossip['questionsProcessorMs'] ?? 0) / 1_000],
    ]),
    gauge(
      'gossip_question_max_seconds',
      'CPU time spent on the most expensive RPC request from a peer.',
      [],
      ({ gossip }) => [[(gossip['slowestRequestMs'] ?? 0) / 1_000]],
    ),
    gauge(
      'gossip_connections',
      'Number of connected peers (`links`), open gossip connections and known peer addresses.',
      ['of'],
      named(GOSSIP_GAUGES),
    ),
    countedByName(
      'gossip_events_total',
      'Other gossip events, by name.',
      'event',
      GOSSIP_EVENT_MEANINGS,
      ({ gossip }) => Object.fromEntries(Object.entries(gossip).filter(([name]) => !GOSSIP_NAMED.has(name))),
    ),
    counter(
      'mdns_events_total',
      'Multicast DNS discovery events: queries and responses sent, peer addresses learned (`hints`), datagrams ' +
        'rejected, and errors.',
      ['event'],
      ({ mdns }) => (mdns === undefined ? [] : byName({ ...mdns })),
    ),
  ],
} satisfies Record<string, readonly MetricRow[]>

export const METRICS: readonly MetricRow[] = Object.values(METRIC_GROUPS).flat()

/**
 * Response time histogram. It is not in `METRICS`: the request meter already counts the buckets, so metrics.ts renders
 * them directly.
 */
export const RESPONSE_TIME = {
  name: 'dpr_response_time_seconds',
  type: 'histogram',
  labels: ['service'],
  help: 'Time from the last byte of a request to the first byte of its response, without network time. Not updated while the service is multiplexed.',
} as const

/**
 * Histogram of how late control loop iterations start, which reveals a CPU-starved or stalled process. Unlike the other
 * metrics, it is recorded continuously instead of being read at scrape time.
 */
export const LOOP_LATE = {
  name: 'dpr_control_loop_late_seconds',
  help:
    'Delay of control loop iterations, which are due every 0.1 or 0.2 s. High values mean a CPU-starved or stalled ' +
    'process.',
  buckets: [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 5],
} as const
