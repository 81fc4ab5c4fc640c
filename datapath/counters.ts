/**
 * Datapath counters, stored in one Float64Array in shared memory. The packet thread increments them and the control
 * plane reads them, without message passing. Doubles are exact up to 2^53 packets.
 */
import type { DatapathCounters, DatapathState } from './datapath.ts'
import { MEMBERS_MAX } from './snapshot.ts'

/**
 * Packet drop reasons, explained in docs/reference/metrics.md. Append only: the order defines the memory layout, and
 * the names are metric label values.
 */
export const DROP_REASONS = [
  'frame-short',
  'not-ipv4',
  'ip-truncated',
  'ip-header-length',
  'ip-total-length',
  'ip-checksum',
  'ip-source',
  'ip-ttl',
  'tcp-truncated',
  'tcp-header-length',
  'tcp-flags',
  'tcp-checksum',
  'fragment-early',
  'fragment-overlap',
  'ipip-stranger',
  'ipip-fragment',
  'ipip-inner-destination',
  'ipip-inner-source',
  'ipip-inner-protocol',
  'ipip-ecn',
  'icmp-truncated',
  'destination-gone',
  'mtu-exceeded',
  'send-queue-full',
  'send-failed',
  'local-write-failed',
  'vnet-header',
  'device-queue-full',
  'loop',
  'udp-truncated',
  'udp-length',
  'udp-checksum',
  'fragment-tiny',
  'fragment-flags',
  'fragment-length',
  'fragment-refused',
  'probe-stranger',
  'nat-source',
  'overload',
  'destination-dead',
  'ipip-clear',
  'change-failed',
  'inner-outside',
  'inner-reply',
  'admission',
  'denied',
  'banned',
  'no-backend',
  'not-backend',
] as const
export type DropReason = (typeof DROP_REASONS)[number]

/** Counter names. Append only: the order defines the memory layout. */
export const COUNTER_NAMES = [
  'snapshotVersion',
  'activeFlows',
  'flowEntries',
  'flowsLocal',
  'flowsRedirected',
  'flowsReceived',
  'packetsLocal',
  'packetsMac',
  'packetsIpip',
  'packetsDecapsulated',
  'packetsHeld',
  'orphansLocal',
  'orphansHeld',
  'icmpSent',
  'tablePressure',
  'halfOpenEvicted',
  'leaseExpired',
  'leaseUntilMs',
  'arpAnswers',
  'arpAnnouncements',
  'arpConflicts',
  // The latest address conflict: the VIP, the conflicting host's MAC as a number, and the time.
  'conflictAddress',
  'conflictMac',
  'conflictMs',
  'batches',
  'heartbeatMs',
  'fragmentsWaited',
  'probesReceived',
  'localRemoved',
  'localRestored',
  'localElsewhere',
  'pathProbesSent',
  'pathAnswersReceived',
  'pathAnswersSent',
  'pathProbesRefused',
  'pathHints',
  'pathTooBig',
  'pathChanges',
  'packetsBypassed',
  'packetsNat',
  'packetsRestored',
  'framesRead',
  'packetsOther',
  'sendsLost',
  'bypassRefused',
  'flowCapacity',
  'protectedEntries',
  'unprovenEntries',
  'unprovenMax',
  'earlyFragments',
  'earlyFragmentsMax',
  'endedEvicted',
  'openedEvicted',
  'resetsSent',
  'resetsAnswered',
  'resetsLimited',
  'clientsAsked',
  'flowsGivenUp',
  'toNewAnnouncer',
  'orphansPrevious',
  'orphansAsked',
  'orphansAbsent',
  'orphansUnanswered',
  'orphansUnasked',
  'packetsReplayed',
  'heldPackets',
  'heldPacketsMax',
  'flowsTaken',
  'flowsRefused',
  'lateFlowsMissed',
  'orphansGuessed',
  'passedOptions',
  'passedFragment',
  'passedProtocol',
  'passedUnknown',
  'passedDestination',
  'passedSize',
  'passedNews',
  'passedStale',
  'passedTunnel',
  'passedOdd',
  'passedWatched',
  'groupsMissed',
  'tunnelBytes',
  'flowsFollowed',
  'passedQuic',
  'puntedServices',
] as const
export type CounterName = (typeof COUNTER_NAMES)[number]

/** Index of each counter in the shared array. */
export const COUNTER: Readonly<Record<CounterName, number>> = Object.freeze(
  Object.fromEntries(COUNTER_NAMES.map((name, index) => [name, index])) as Record<CounterName, number>,
)
/** Index of a drop reason in the shared array. */
export const DROP: Readonly<Record<DropReason, number>> = Object.freeze(
  Object.fromEntries(DROP_REASONS.map((name, index) => [name, COUNTER_NAMES.length + index])) as Record<
    DropReason,
    number
  >,
)

/** Shared memory that holds the datapath's counters. */
export interface SharedCounters {
  values: Float64Array
  flowsByMember: Uint32Array
  movedByMember: Int32Array
}

const VALUES_BYTES = (COUNTER_NAMES.length + DROP_REASONS.length) * 8

export function sharedCountersBuffer(): SharedArrayBuffer {
  return new SharedArrayBuffer(VALUES_BYTES + MEMBERS_MAX * 8)
}

export function sharedCounters(buffer: SharedArrayBuffer): SharedCounters {
  return {
    values: new Float64Array(buffer, 0, VALUES_BYTES / 8),
    flowsByMember: new Uint32Array(buffer, VALUES_BYTES, MEMBERS_MAX),
    movedByMember: new Int32Array(buffer, VALUES_BYTES + MEMBERS_MAX * 4, MEMBERS_MAX),
  }
}

/**
 * Reads the datapath state from the shared counters. It is called ten times a second, mostly for the first few fields,
 * so `limits` and `counters` are computed lazily.
 */
export function readDatapathState(shared: SharedCounters): DatapathState {
  const values = shared.values.slice()
  const flowsByMember = shared.flowsByMember.slice()
  const movedByMember = shared.movedByMember.slice()
  return {
    snapshotVersion: values[COUNTER.snapshotVersion]!,
    activeFlows: values[COUNTER.activeFlows]!,
    flowEntries: values[COUNTER.flowEntries]!,
    puntedServices: values[COUNTER.puntedServices]!,
    flowsByMember,
    movedByMember,
    heartbeatMs: values[COUNTER.heartbeatMs]!,
    conflict: readConflict(values),
    get limits() {
      return readLimits(values)
    },
    get counters() {
      return readDatapathCounters(values)
    },
  }
}

function readConflict(values: Float64Array): DatapathState['conflict'] {
  const atMs = values[COUNTER.conflictMs]!
  if (atMs === 0) return undefined
  const mac = values[COUNTER.conflictMac]!.toString(16)
    .padStart(12, '0')
    .replaceAll(/(..)(?=.)/gu, '$1:')
  return { address: values[COUNTER.conflictAddress]!, mac, atMs }
}

function readLimits(values: Float64Array): DatapathState['limits'] {
  const limit = (used: CounterName, max: CounterName) => ({ used: values[COUNTER[used]]!, max: values[COUNTER[max]]! })
  return {
    flowEntries: limit('flowEntries', 'flowCapacity'),
    protectedEntries: limit('protectedEntries', 'flowCapacity'),
    unprovenEntries: limit('unprovenEntries', 'unprovenMax'),
    earlyFragments: limit('earlyFragments', 'earlyFragmentsMax'),
    heldPackets: limit('heldPackets', 'heldPacketsMax'),
  }
}

function readDatapathCounters(values: Float64Array): DatapathCounters {
  const at = (name: CounterName): number => values[COUNTER[name]]!
  const drops: Record<string, number> = Object.fromEntries(
    DROP_REASONS.map((reason) => [reason, values[DROP[reason]]!]),
  )
  return {
    flowsLocal: at('flowsLocal'),
    flowsRedirected: at('flowsRedirected'),
    flowsReceived: at('flowsReceived'),
    packetsLocal: at('packetsLocal'),
    packetsMac: at('packetsMac'),
    packetsIpip: at('packetsIpip'),
    packetsDecapsulated: at('packetsDecapsulated'),
    tunnelBytes: at('tunnelBytes'),
    packetsNat: at('packetsNat'),
    packetsRestored: at('packetsRestored'),
    packetsDropped: Object.values(drops).reduce((sum, count) => sum + count, 0),
    packetsHeld: at('packetsHeld'),
    packetsProbe: at('probesReceived'),
    packetsOther: at('packetsOther'),
    packetsIn: at('framesRead') + at('packetsBypassed') + drops['device-queue-full']!,
    drops,
    events: {
      orphansLocal: at('orphansLocal'),
      orphansHeld: at('orphansHeld'),
      icmpSent: at('icmpSent'),
      tablePressure: at('tablePressure'),
      halfOpenEvicted: at('halfOpenEvicted'),
      leaseExpired: at('leaseExpired'),
      arpAnswers: at('arpAnswers'),
      arpAnnouncements: at('arpAnnouncements'),
      arpConflicts: at('arpConflicts'),
      groupsMissed: at('groupsMissed'),
      fragmentsWaited: at('fragmentsWaited'),
      probesReceived: at('probesReceived'),
      localRemoved: at('localRemoved'),
      localRestored: at('localRestored'),
      localElsewhere: at('localElsewhere'),
      pathProbesSent: at('pathProbesSent'),
      pathAnswersReceived: at('pathAnswersReceived'),
      pathAnswersSent: at('pathAnswersSent'),
      pathProbesRefused: at('pathProbesRefused'),
      pathHints: at('pathHints'),
      pathTooBig: at('pathTooBig'),
      pathChanges: at('pathChanges'),
      packetsBypassed: at('packetsBypassed'),
      sendsLost: at('sendsLost'),
      bypassRefused: at('bypassRefused'),
      endedEvicted: at('endedEvicted'),
      openedEvicted: at('openedEvicted'),
      resetsSent: at('resetsSent'),
      resetsAnswered: at('resetsAnswered'),
      resetsLimited: at('resetsLimited'),
      clientsAsked: at('clientsAsked'),
      flowsGivenUp: at('flowsGivenUp'),
      toNewAnnouncer: at('toNewAnnouncer'),
      orphansPrevious: at('orphansPrevious'),
      orphansGuessed: at('orphansGuessed'),
      orphansAsked: at('orphansAsked'),
      orphansAbsent: at('orphansAbsent'),
      orphansUnanswered: at('orphansUnanswered'),
      orphansUnasked: at('orphansUnasked'),
      packetsReplayed: at('packetsReplayed'),
      flowsTaken: at('flowsTaken'),
      flowsRefused: at('flowsRefused'),
      lateFlowsMissed: at('lateFlowsMissed'),
      flowsFollowed: at('flowsFollowed'),
      passedOptions: at('passedOptions'),
      passedFragment: at('passedFragment'),
      passedProtocol: at('passedProtocol'),
      passedUnknown: at('passedUnknown'),
      passedDestination: at('passedDestination'),
      passedSize: at('passedSize'),
      passedNews: at('passedNews'),
      passedStale: at('passedStale'),
      passedTunnel: at('passedTunnel'),
      passedOdd: at('passedOdd'),
      passedWatched: at('passedWatched'),
      passedQuic: at('passedQuic'),
    },
  }
}

/** The counters whose sum is the number of flows that have started at or through this node. */
export const FLOW_STARTS = [COUNTER.flowsLocal, COUNTER.flowsRedirected, COUNTER.flowsReceived] as const
/** Up to this rate of new flows, a few wake-ups a second are enough to keep up with them. */
export const LIGHT_FLOWS_PER_SECOND = 200
