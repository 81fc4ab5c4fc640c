/** Monotonic gossip counters, exported as metrics. */

/** Protocol counters. */
const CORE = {
  /** Stalls of this process, detected by timers that fire late. */
  stalls: 0,
  probesSent: 0,
  probesAnswered: 0,
  /** Probes that were acked through an intermediary. */
  probesAnsweredIndirectly: 0,
  probesFailed: 0,
  /** Indirect probe requests (ping-req) sent. */
  indirectProbesSent: 0,
  /** Indirect probes performed for other members. */
  errands: 0,
  errandsDeclined: 0,
  /** Frames that the transport could not send. */
  unreachable: 0,
  accusationsMade: 0,
  accusationsTaken: 0,
  accusationsKnown: 0,
  accusationsFromStrangers: 0,
  accusationsOutdated: 0,
  accusationsForged: 0,
  accusationsReplayed: 0,
  accusationsTooMany: 0,
  suspicions: 0,
  refutations: 0,
  deathsSilent: 0,
  deathsDaemonOnly: 0,
  departures: 0,
  factsAdmitted: 0,
  factsRefused: 0,
  /** Invalid signatures of any kind. */
  signaturesForged: 0,
  /** Messages dropped in part because the sender exceeded its signature verification limit. */
  signaturesLimited: 0,
  reportsAdmitted: 0,
  reportsStale: 0,
  /** Load report blocks with a malformed entry. */
  reportsMalformed: 0,
  /** Updates forwarded immediately, counted per member and not per message. */
  newsForwarded: 0,
  /** Updates not forwarded because of the rate limit. Digest exchanges deliver them. */
  newsSuppressed: 0,
  /** Gossip exchanges in which the two nodes had different hashes of the member list. */
  viewsDiffered: 0,
  /** New cluster settings accepted, including those written on this node. */
  settingsTaken: 0,
  /** Settings rejected as forged, malformed or over the limit on setting names. */
  settingsRefused: 0,
  /** Cluster settings that changed faster than the rate limit per setting allows. A later exchange delivers them. */
  settingsLimited: 0,
  pingsReceived: 0,
  acksReceived: 0,
  pingReqsReceived: 0,
  relayedAcksReceived: 0,
  nacksReceived: 0,
  pushesReceived: 0,
}

/** Connection counters. */
const TRAFFIC = {
  framesSent: 0,
  framesReceived: 0,
  bytesSent: 0,
  bytesReceived: 0,
  /** Frames dropped because the channel was full or the peer had no connection. */
  framesDropped: 0,
  /** Malformed frames. */
  framesRefused: 0,
  /** Frames over the sender's rate limit. */
  framesLimited: 0,
  silentLinks: 0,
  idleLinks: 0,
}

/** Dial counters. */
const DIALS = { dials: 0, dialsFailed: 0, dialsHedged: 0 }

/** RPC counters. */
const ASKS = {
  /** RPC requests made by this node, including those to itself: total, answered, and failed for any reason. */
  questionsAsked: 0,
  questionsAnswered: 0,
  questionsUnanswered: 0,
  /**
   * RPC requests received from peers, and their outcomes. Requests without an outcome are in progress or were abandoned
   * by the caller.
   */
  questionsReceived: 0,
  answersGiven: 0,
  /** Requests for topics without a handler. */
  questionsUnknown: 0,
  /** Requests rejected by a concurrency or rate limit. */
  questionsRefused: 0,
  /** Requests whose handler threw or returned an oversized response. */
  questionsFailed: 0,
  /**
   * Responses dropped because a send queue limit was reached: the limit for one caller that is not reading, or the
   * total limit.
   */
  answersDropped: 0,
  /** Responses that match no pending request. */
  answersUnmatched: 0,
  /** RPC messages ignored because they use a newer format version. */
  asksOfOtherVersions: 0,
  /**
   * CPU time spent on peers' requests, ms: in total, and for the most expensive request. Time on other threads is
   * estimated.
   */
  questionsProcessorMs: 0,
  slowestRequestMs: 0,
}

export type CoreCounters = typeof CORE
type DialCounters = typeof DIALS
export type LinkCounters = typeof TRAFFIC & DialCounters
export type RpcCounters = typeof ASKS
/** Counters for metrics. The last three are gauges. */
export type PeerCounters = CoreCounters &
  LinkCounters &
  RpcCounters & { links: number; connections: number; addresses: number }

export const zeroCounters = (): CoreCounters => ({ ...CORE })
export const zeroTrafficCounters = (): typeof TRAFFIC => ({ ...TRAFFIC })
export const zeroDialCounters = (): DialCounters => ({ ...DIALS })
export const zeroRpcCounters = (): RpcCounters => ({ ...ASKS })
