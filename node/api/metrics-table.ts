/**
 * Every metric, as one table: name, type, labels, what the metric says, and how it is read. metrics.ts makes Prometheus' text
 * of it, and `npm run reference` the tables of docs/reference/metrics.md. Base units (seconds, bytes, ratios), `_total` for
 * what only grows, as Prometheus' own conventions have it.
 */
import type { EngineState } from '../../datapath/engine.ts'
import type { Member } from '../../gossip/types.ts'
import type { EncryptionJson } from './control-api.ts'
import type { MdnsCounters } from '../members/mdns.ts'
import type { Health } from '../health/service-groups.ts'
import type { TakeoverCounts } from '../addresses/takeover.ts'
import type { NamesFigures } from '../names/names.ts'
import {
  DROP_REASON_MEANINGS,
  ENGINE_EVENT_MEANINGS,
  GOSSIP_EVENT_MEANINGS,
  HANDOFF_EVENT_MEANINGS,
  SOCKET_LIST_MEANINGS,
} from './metric-values.ts'
import type { NeighbourCounters } from '../../datapath/paths/neighbours.ts'
import { type MemberCounts, countStatuses } from '../members/member-events.ts'
import type { RequestMetrics } from '../control/request-status.ts'
import type { ControlFigures } from '../control/status.ts'

/** Facts that are looked at when somebody scrapes. */
export interface MetricSource {
  version: string
  name: string
  id: string
  policy: string
  isSteering: boolean
  /** Warnings of `dpr status` about this host; `control` has the others. */
  warnings: Record<'host' | 'drain', string[]>
  control: ControlFigures
  /** Counters of the handoff, by name. */
  handoff: Readonly<Record<string, number>>
  members: readonly Member[]
  counts: MemberCounts
  /** Counters and gauges of gossip, by name. */
  gossip: Readonly<Record<string, number>>
  lastExchangeAgeMs: number
  mdns: MdnsCounters | undefined
  neighbours: NeighbourCounters
  claims: TakeoverCounts
  names: NamesFigures
  process: ProcessFigures
  health: {
    /** Health by service that is checked. */
    services: ReadonlyMap<string, Health>
    /** Number of check results by outcome. */
    results: Readonly<Record<string, number>>
  }
  /** State of encryption; null: this node encrypts nothing. */
  encryption: EncryptionJson | null
}

export interface ProcessFigures {
  userSeconds: number
  systemSeconds: number
  residentBytes: number
  heapUsedBytes: number
  heapTotalBytes: number
  externalBytes: number
  startedSeconds: number
}

/** A value with its labels in the order of the row's label names. */
export type Sample = readonly [value: number, ...labels: string[]]

export interface MetricRow {
  name: string
  type: 'counter' | 'gauge'
  help: string
  labels: readonly string[]
  read: (source: MetricSource) => readonly Sample[]
  /** Meanings of the label's values, where there are many of them. */
  values?: Readonly<Record<string, string>>
  /** Set for a gauge without labels that is absent, not 0, while it has no sample. */
  isOptional?: true
}

type Limits = EngineState['limits']
const LIMITS: Readonly<Record<keyof Limits, string>> = {
  flowEntries: 'flow_entries',
  unprovenEntries: 'unproven_entries',
  earlyFragments: 'early_fragments',
  heldPackets: 'held_packets',
}

/** Counters of gossip that have a metric of their own; all others are events by name. */
const GOSSIP_FRAMES = { framesSent: 'out', framesReceived: 'in' } as const
const GOSSIP_BYTES = { bytesSent: 'out', bytesReceived: 'in' } as const
const GOSSIP_GAUGES = { links: 'links', connections: 'connections', addresses: 'addresses' } as const
const GOSSIP_NAMED: ReadonlySet<string> = new Set([
  'dials',
  'dialsFailed',
  'questionsProcessorMs',
  'dearestQuestionMs',
  ...[GOSSIP_FRAMES, GOSSIP_BYTES, GOSSIP_GAUGES].flatMap((names) => Object.keys(names)),
])

function counter(name: string, help: string, labels: string[], read: MetricRow['read']): MetricRow {
  return { name: `dpr_${name}`, type: 'counter', help, labels, read }
}

/** A counter of many things by name, each with its meaning. */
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

/** A gauge that exists only while this node measures requests. The alert rules rely on its absence. */
function requestGauge(name: string, help: string, read: (requests: RequestMetrics) => number): MetricRow {
  return {
    ...gauge(name, help, [], ({ control: { requests } }) => (requests ? [[read(requests)]] : [])),
    isOptional: true,
  }
}

/** One sample for each name that gossip counts. */
function named(names: Readonly<Record<string, string>>): MetricRow['read'] {
  return ({ gossip }) =>
    Object.entries(names).flatMap(([counted, label]): Sample[] => {
      const value = gossip[counted]
      return value === undefined ? [] : [[value, label]]
    })
}

/** One sample for each name; the names are those that `dpr status` and the operating guide use. */
function byName(values: Readonly<Record<string, number>>): Sample[] {
  return Object.entries(values).map(([name, value]) => [value, name])
}

/** All metrics, in the groups of the manual. */
export const METRIC_GROUPS = {
  node: [
    gauge('build_info', 'Always 1; the labels say what runs.', ['version', 'name', 'id', 'policy'], (s) => [
      [1, s.version, s.name, s.id, s.policy],
    ]),
    gauge('uptime_seconds', 'Time since the daemon started.', [], (s) => [[s.control.uptimeMs / 1_000]]),
    gauge('start_time_seconds', 'When the process started, in seconds since 1970.', [], (s) => [
      [s.process.startedSeconds],
    ]),
    counter('process_cpu_seconds_total', 'CPU time of the whole process.', ['mode'], (s) => [
      [s.process.userSeconds, 'user'],
      [s.process.systemSeconds, 'system'],
    ]),
    gauge('process_resident_memory_bytes', 'Resident memory of the whole process.', [], (s) => [
      [s.process.residentBytes],
    ]),
    gauge(
      'process_heap_bytes',
      'Heap of the main thread; external: memory that it holds outside the heap.',
      ['part'],
      (s) => [
        [s.process.heapUsedBytes, 'used'],
        [s.process.heapTotalBytes, 'total'],
        [s.process.externalBytes, 'external'],
      ],
    ),
    gauge('unsure', '1 while this node doubts what it believes: it announces nothing and keeps new flows.', [], (s) => [
      [s.control.unsure ? 1 : 0],
    ]),
    gauge(
      'draining',
      '1 while this node drains: it takes nothing new, because it was told to drain or to stop.',
      [],
      (s) => [[s.control.draining ? 1 : 0]],
    ),
    gauge('steering', '1 while packets for published addresses pass the engine, 0 while they do not.', [], (s) => [
      [s.isSteering ? 1 : 0],
    ]),
    gauge('warnings', 'Number of warnings in `dpr status`, by subject.', ['about'], (s) =>
      Object.entries({ ...s.warnings, ...s.control.warnings }).map(([about, texts]) => [texts.length, about]),
    ),
  ],
  requests: [
    gauge(
      'requests_in_flight',
      'Clients that wait for a response from this node, and running large transfers; smoothed.',
      ['service'],
      (s) => s.control.requests?.services.map(({ inFlight, service }) => [inFlight, service]) ?? [],
    ),
    counter(
      'responses_total',
      'Responses that this node’s servers have sent.',
      ['service'],
      (s) => s.control.requests?.services.map(({ responses, service }) => [responses, service]) ?? [],
    ),
    requestGauge(
      'learned_capacity_ratio',
      'Capacity of this node, learned from its response time and multiplied by `capacity`; the median node has 1.',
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
      '1 for each backend node that this node has ejected; `stage` is where its packets were last seen.',
      ['backend', 'service', 'family', 'stage'],
      (s) => s.control.ejections.ejected.map(({ node, service, family, stage }) => [1, node, service, family, stage]),
    ),
    counter('ejections_total', 'Times that this node ejected a backend node.', [], (s) => [
      [s.control.ejections.total],
    ]),
    gauge(
      'service_health',
      '1 for the state in which the checks of a service here have found it, 0 for the other states.',
      ['service', 'health'],
      (s) =>
        [...s.health.services].flatMap(([service, found]) =>
          (['healthy', 'failing', 'refused'] as const).map((one): Sample => [found === one ? 1 : 0, service, one]),
        ),
    ),
    gauge(
      'wireguard_up',
      '1 while encrypted packets can pass; absent where nothing is encrypted.',
      [],
      ({ encryption }) => (encryption === null ? [] : [[encryption.by === null ? 0 : 1]]),
    ),
    counter('health_checks_total', 'Checks of servers here, by outcome.', ['outcome'], (s) => byName(s.health.results)),
    gauge(
      'load_ratio',
      'Load of this node; 1 is full, but only a display scale with load source `requests`.',
      [],
      (s) => [[s.control.load]],
    ),
    gauge(
      'cluster_load_ratio',
      'Mean load of the members that take new flows, weighted by capacity, as this node sees it.',
      [],
      (s) => [[s.control.clusterLoad]],
    ),
    gauge(
      'local_limit_flows',
      'Number of active flows below which a new flow stays here (requests in flight with load source `requests`); +Inf: all stay.',
      [],
      (s) => [[s.control.localLimit]],
    ),
    gauge('active_flows', 'Flows that end here and count as active.', [], (s) => [[s.control.engine.activeFlows]]),
    gauge('active_flows_elsewhere', 'Active flows that this node passes on to other members.', [], (s) => [
      [s.control.engine.flowsByMember.reduce((sum, flows) => sum + flows, 0)],
    ]),
    gauge('flow_entries', 'Entries of the flow table.', [], (s) => [[s.control.engine.flowEntries]]),
    gauge('engine_limit_used', 'How much of a limited resource the engine uses.', ['of'], (s) =>
      Object.entries(s.control.engine.limits).map(([of, { used }]): Sample => [used, LIMITS[of as keyof Limits]]),
    ),
    gauge('engine_limit_max', 'How much of it there is.', ['of'], (s) =>
      Object.entries(s.control.engine.limits).map(([of, { max }]): Sample => [max, LIMITS[of as keyof Limits]]),
    ),
    counter('flows_total', 'New flows of clients, by where they went.', ['placement'], (s) => {
      const { flowsLocal, flowsRedirected, flowsReceived } = s.control.engine.counters
      return [
        [flowsLocal, 'local'],
        [flowsRedirected, 'redirected'],
        [flowsReceived, 'received'],
      ]
    }),
    counter(
      'packets_in_total',
      'Packets that were steered to the engine, those included that bypass its worker.',
      [],
      (s) => [[s.control.engine.counters.packetsIn]],
    ),
    counter('packets_total', 'These packets, by verdict.', ['verdict'], (s) => {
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
    counter('packets_decapsulated_total', 'Packets taken out of tunnels.', [], (s) => [
      [s.control.engine.counters.packetsDecapsulated],
    ]),
    counter(
      'tunnel_bytes_total',
      'Bytes sent to other hosts through tunnels, with IP headers, without what UDP or encryption adds.',
      [],
      (s) => [[s.control.engine.counters.tunnelBytes]],
    ),
    counter(
      'packets_restored_total',
      'Packets to a node address in which the published address was put back (`addressing: nat`).',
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
      'Other events in the engine, by name.',
      'event',
      ENGINE_EVENT_MEANINGS,
      (s) => s.control.engine.counters.events,
    ),
    countedByName(
      'socket_lists_total',
      'Lists made of the kernel’s sockets, and what was odd about them.',
      'event',
      SOCKET_LIST_MEANINGS,
      (s) => ({ ...s.control.sockets }),
    ),
    countedByName(
      'handoff_events_total',
      'Flows that hosts handed over to each other or asked about, by event.',
      'event',
      HANDOFF_EVENT_MEANINGS,
      (s) => s.handoff,
    ),
    gauge('snapshot_version', 'Version of the snapshot that the engine follows.', [], (s) => [
      [s.control.engine.snapshotVersion],
    ]),
  ],
  addresses: [
    counter('claims_total', 'Published addresses that this node began to announce, by reason.', ['reason'], (s) =>
      Object.entries(s.claims.claims).map(([reason, count]) => [count, reason]),
    ),
    counter('claims_ended_total', 'Published addresses that this node ceased to announce, by cause.', ['how'], (s) => [
      [s.claims.lost, 'lost'],
      [s.claims.released, 'released'],
      [s.claims.givenUp, 'given-up'],
    ]),
    counter(
      'claim_probes_total',
      'Probes for published addresses: all that were sent, and answers to those for claims of this node.',
      ['outcome'],
      (s) => [
        [s.claims.probesSent, 'sent'],
        [s.claims.probesAnswered, 'answered'],
      ],
    ),
    counter(
      'neighbour_questions_total',
      'Questions to neighbours by ARP or neighbour discovery, and their outcomes; ignored: frames that answered none.',
      ['event'],
      (s) => byName({ ...s.neighbours }),
    ),
    counter('lapses_total', 'Times that this host took itself for cut off and announced nothing.', [], (s) => [
      [s.claims.lapses],
    ]),
    gauge('published_addresses', 'Published addresses, by role.', ['role'], (s) => [
      [s.control.published, 'accepted'],
      [s.control.announced, 'announced'],
      [s.control.anycast, 'anycast'],
      [s.control.unannounced, 'unannounced'],
    ]),
    gauge(
      'named_addresses',
      'Published addresses that DNS is to give to clients; absent if neither `names` nor `hooks.names` is set.',
      [],
      ({ names }) => (names.addresses === undefined ? [] : [[names.addresses]]),
    ),
    gauge(
      'names_teller',
      '1 while this node is the one that tells the name server, or the hook.',
      ['to'],
      ({ names }) => Object.entries(names.tells).map(([to, isOurs]) => [isOurs ? 1 : 0, to]),
    ),
    counter(
      'names_told_total',
      'Times that this node told the name server, or the hook, by outcome.',
      ['to', 'outcome'],
      ({ names }) =>
        Object.entries(names.results).flatMap(([to, counts]) =>
          Object.entries(counts).map(([outcome, count]): Sample => [count, to, outcome]),
        ),
    ),
  ],
  paths: [
    gauge('path_ways', 'Ways to living peers, by what the engine’s probes found.', ['way', 'state'], (s) =>
      Object.entries(s.control.paths.ways).flatMap(([way, states]) =>
        Object.entries(states).map(([state, count]): Sample => [count, way, state]),
      ),
    ),
    gauge('path_peers', 'Living peers, by the way that new flows take to them; closed: none.', ['way'], (s) =>
      byName(s.control.paths.peers),
    ),
    gauge('path_rtt_seconds', 'Round trip from engine to engine on the ways in use.', ['of'], (s) => {
      const { rttMicros } = s.control.paths
      if (rttMicros.length === 0) return []
      return [
        [rttMicros.reduce((a, b) => Math.max(a, b)) / 1e6, 'longest'],
        [rttMicros.reduce((a, b) => a + b) / rttMicros.length / 1e6, 'mean'],
      ]
    }),
  ],
  members: [
    gauge('members', 'Members in this node’s view, itself included, by status.', ['status'], (s) =>
      byName(countStatuses(s.members.map(({ status }) => status))),
    ),
    gauge(
      'report_age_seconds',
      'Age of the other living members’ load reports: the oldest, and the mean.',
      ['of'],
      (s) => {
        const ages = s.members.filter((m) => !m.self && m.status === 'alive').map(({ report }) => report.ageMs / 1_000)
        if (ages.length === 0) return []
        return [
          [ages.reduce((a, b) => Math.max(a, b)), 'oldest'],
          [ages.reduce((a, b) => a + b) / ages.length, 'mean'],
        ]
      },
    ),
    gauge('last_exchange_age_seconds', 'Time since a member last answered; +Inf before the first answer.', [], (s) => [
      [s.lastExchangeAgeMs / 1_000],
    ]),
    counter('member_changes_total', 'Changes of members in this node’s view, by kind.', ['change'], (s) =>
      byName(s.counts.changes),
    ),
    counter('member_deaths_total', 'Members declared dead, by reason.', ['reason'], (s) => byName(s.counts.deaths)),
    counter('strangers_total', 'Connections refused by gossip, as far as they were logged.', [], (s) => [
      [s.counts.strangers],
    ]),
    counter('twins_total', 'Times that another node was found to use this node’s identity.', [], (s) => [
      [s.counts.twins],
    ]),
    counter('gossip_frames_total', 'Messages exchanged with peers.', ['direction'], named(GOSSIP_FRAMES)),
    counter(
      'gossip_bytes_total',
      'Bytes of these messages, without what the transport adds.',
      ['direction'],
      named(GOSSIP_BYTES),
    ),
    counter('gossip_dials_total', 'Attempts to connect to a peer.', [], ({ gossip }) => [[gossip['dials'] ?? 0]]),
    counter('gossip_dials_failed_total', 'Attempts to connect that failed.', [], ({ gossip }) => [
      [gossip['dialsFailed'] ?? 0],
    ]),
    counter(
      'gossip_questions_seconds_total',
      'Processor time spent on questions of other members.',
      [],
      ({ gossip }) => [[(gossip['questionsProcessorMs'] ?? 0) / 1_000]],
    ),
    gauge(
      'gossip_question_max_seconds',
      'Processor time spent on the most expensive question of a member.',
      [],
      ({ gossip }) => [[(gossip['dearestQuestionMs'] ?? 0) / 1_000]],
    ),
    gauge(
      'gossip_connections',
      'Peers with a link, open connections, and known addresses of peers.',
      ['of'],
      named(GOSSIP_GAUGES),
    ),
    countedByName(
      'gossip_events_total',
      'Other events in gossip, by name.',
      'event',
      GOSSIP_EVENT_MEANINGS,
      ({ gossip }) => Object.fromEntries(Object.entries(gossip).filter(([name]) => !GOSSIP_NAMED.has(name))),
    ),
    counter(
      'mdns_events_total',
      'Multicast DNS: questions and answers sent, hints taken, datagrams refused, errors.',
      ['event'],
      ({ mdns }) => (mdns === undefined ? [] : byName({ ...mdns })),
    ),
  ],
} satisfies Record<string, readonly MetricRow[]>

export const METRICS: readonly MetricRow[] = Object.values(METRIC_GROUPS).flat()

/** A histogram whose buckets the request meter has counted already, so metrics.ts writes its text directly. */
export const RESPONSE_TIME = {
  name: 'dpr_response_time_seconds',
  type: 'histogram',
  labels: ['service'],
  help: 'Time from the last byte of a request to the first byte of its response, without network time.',
} as const

/** Lateness of the control loop, by which a starved or stalled process shows; a histogram, so it is kept, not read. */
export const LOOP_LATE = {
  name: 'dpr_control_loop_late_seconds',
  help: 'How late the rounds of the control loop began, which are due every 0.1 s: shows a starved or stalled process.',
  buckets: [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 5],
} as const
