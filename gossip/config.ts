/**
 * Tuning options of the gossip protocol, with their constraints and trade-offs. Each preset is a function that returns
 * a validated, frozen configuration. Times are milliseconds on the node's monotonic clock.
 */
import { ACCUSATIONS_KEPT_MAX } from './members/accusations.ts'
import { GossipError } from './errors.ts'
import { DIGEST_MAX } from './members/messages.ts'
import { RINGS_MAX } from './members/overlay.ts'

export interface GossipConfig {
  // -- failure detection ----------------------------------------------------------------------------------------------
  /**
   * Interval between a node's direct probes. Each member is probed about once per interval, regardless of cluster size.
   * Probe traffic is proportional to 1/interval.
   */
  probeIntervalMs: number
  /**
   * Time to wait for an ack before sending indirect probes. Multiplied by (awareness + 1), where awareness is
   * Lifeguard's local health score. A lower value triggers indirect probes on every brief delay.
   */
  probeTimeoutMs: number
  /**
   * Time to wait for an ack before suspecting the target, if all k intermediaries (the members asked for an indirect
   * probe) returned a nack. An intermediary sends its nack after 85 % of this time.
   *
   * Multiplied by (awareness + 1). Must be at least 2 × probeTimeoutMs. Should exceed TCP's minimum retransmission
   * timeout (200 ms on Linux) by at least a round trip, so that one lost segment causes no suspicion.
   */
  probeDeadlineMs: number
  /**
   * Time to wait for an ack before suspecting the target even without nacks. Must be at least probeDeadlineMs +
   * probeTimeoutMs, and should exceed two consecutive TCP retransmissions (200 + 400 ms on Linux). A two-node cluster
   * always waits this long, because it has no third member to send a nack. This time also limits an indirect probe
   * through a member that must be dialed first.
   */
  probeFinalMs: number
  /**
   * Number of members (k) asked for an indirect probe. Up to k more are asked in a second round. A higher value
   * tolerates more lossy paths and costs more messages.
   */
  indirectProbes: number
  /**
   * Maximum of Lifeguard's awareness score (local health). Probe timeouts grow by a factor of up to (awarenessMax + 1).
   * With a higher value, a node that is itself slow waits longer before it suspects others.
   */
  awarenessMax: number
  /**
   * Minimum suspicion timeout: the time a suspect has to refute once enough members confirm the suspicion. Must exceed
   * the longest process stall that should be tolerated.
   */
  suspicionMinMs: number
  /**
   * Maximum suspicion timeout as a multiple of suspicionMinMs. Applies to an unconfirmed suspicion. A higher value
   * makes a single broken link less likely to get a member declared dead.
   */
  suspicionMaxFactor: number
  /**
   * Number of independent accusers needed to declare a member dead before the maximum suspicion timeout. Capped at the
   * number of members that could accuse.
   */
  accusersWanted: number
  /**
   * A suspicion received from another member is backdated by its reported age, but by no more than this. The limit
   * keeps a malicious node from shortening the suspicion timeout any further. Should be at least the propagation time
   * of an update.
   */
  suspicionCreditMs: number
  /**
   * Grace period before probing a new member that is known only through gossip. The period allows for connection setup,
   * which takes up to handshakeTimeoutMs when many nodes start at once. A failed dial ends the grace period. Members
   * that are already connected to the new member probe it meanwhile.
   */
  introductionMs: number
  /**
   * If a timer tick fires more than this late, all deadlines are extended by the delay, so that acks already in the
   * socket buffer are read before their probes time out.
   */
  lateToleranceMs: number
  /**
   * How long this node accuses no member after its own process has stalled for more than suspicionMinMs/2. A successful
   * probe ends the period early.
   */
  staleMs: number
  /**
   * Time after which a dead or departed member is removed from the member list. Its address is still dialed. A lower
   * value saves memory, but the member's name is lost sooner.
   */
  forgetAfterMs: number
  /**
   * Length of the period before a dead member's removal in which the member is no longer gossiped. Without this period,
   * a peer that has not yet removed the member would add it back to the other peers' lists.
   */
  forgetQuietMs: number
  // -- protocol limits ------------------------------------------------------------------------------------------------
  /** Maximum cluster size. Further members are rejected. */
  membersMax: number
  /**
   * Maximum digest entries per message. In a larger cluster, a digest lists the most recently changed members and a
   * rotating subset of the rest, so its size stays constant.
   */
  digestEntriesMax: number
  /** Maximum bytes of member records piggybacked on an ack. The rest is sent on the bulk stream. */
  probeDeltaBytesMax: number
  /** Maximum bytes of member records per bulk message. The rest waits for the next exchange. */
  bulkDeltaBytesMax: number
  /** Maximum bytes of load reports per ping or ack. The freshest reports have priority. */
  reportBytesMax: number
  /**
   * Minimum interval between two versions of a node's load report. A lower value gives fresher load data. The cost on
   * every member is proportional to 1/interval.
   */
  reportIntervalMs: number
  /**
   * Number of neighbors that receive an urgent update from its originator. A higher value tolerates more unresponsive
   * links.
   */
  urgentFanout: number
  /**
   * Number of neighbors (f) to which a received update is forwarded. The update reaches a fraction s = 1 − e^(−f·s) of
   * the cluster, 94 % for f = 3. Traffic is proportional to f × cluster size.
   */
  forwardFanout: number
  /** Batching delay for urgent updates. Adds latency to every hop. */
  urgentDelayMs: number
  /** Maximum updates forwarded per second, per member and in total. Digest exchanges deliver the rest. */
  updatesPerMemberMax: number
  updatesMax: number
  /**
   * Maximum accusations (signed suspect messages) accepted per second from one accuser. Should be at least the number
   * of members behind one switch, because a switch failure makes them all unreachable at once.
   */
  accusationsPerSecondMax: number
  /**
   * Maximum signature verifications (records and accusations) per peer and second. Each takes 0.1 ms of CPU. The burst
   * is 2 × `membersMax`, because all members may be new or change at once. With a higher value a large cluster
   * converges sooner, and a malicious node can consume more CPU.
   */
  signaturesPerSecondMax: number
  // -- overlay --------------------------------------------------------------------------------------------------------
  /** Largest cluster that uses a full mesh. Larger clusters use the ring overlay (overlay.ts). */
  meshMembersMax: number
  /**
   * Number of overlay rings (K). In the ring overlay, a member has at most 2K neighbors. More rings tolerate more
   * simultaneous failures and need more connections.
   */
  overlayRings: number
  // -- transport ------------------------------------------------------------------------------------------------------
  /**
   * Time without a response after which a connection is replaced, because TCP may be stuck in retransmission backoff.
   * The old connection is closed when the new one is ready, or after a further 2 × silentStreamMs.
   */
  silentStreamMs: number
  /** TCP connect timeout. A value above 1 s allows a lost SYN to be retransmitted. */
  dialTimeoutMs: number
  /**
   * Timeout for key exchange and stream negotiation, measured from TCP connect. A handshake needs 20 ms of CPU at each
   * end, so the timeout should be far above 20 ms × concurrent handshakes ÷ available share of a core. Otherwise queued
   * handshakes time out, their work is wasted, and the retries time out too. A higher value delays redialing a host
   * that froze or was partitioned during the handshake.
   */
  handshakeTimeoutMs: number
  /**
   * Delay before a second (hedged) dial starts in parallel with the first, because a lost SYN costs 1 s. Should be far
   * above the duration of a handshake (50 ms).
   */
  dialHedgeMs: number
  /**
   * Maximum hedged dials (second, parallel connection attempts) per second. They are limited because every handshake is
   * slow on a busy host, and additional handshakes do not help.
   */
  hedgesPerSecondMax: number
  /**
   * Redial backoff: min·2^failures, capped at max, with ±20 % jitter. The maximum determines how soon a healed network
   * partition is detected, provided that the partition lasted less than a day (see dial-table.ts).
   */
  redialMinMs: number
  redialMaxMs: number
  /** Maximum total dials per second to addresses without a known live member. Limits the cost of many dead members. */
  redialsPerSecondMax: number
  /**
   * Maximum concurrent dials to members that need a connection. The same limit applies separately to addresses without
   * a known live member.
   */
  dialsMax: number
  /**
   * Idle timeout for connections to non-neighbors. Should be far above the time between two indirect probes through the
   * same intermediary.
   */
  linkIdleMs: number
  /** How long a message stays queued while its connection is being set up. */
  pendingMs: number
  /**
   * Maximum frames per second accepted from one peer. Each full 4 KiB of a frame counts as one more frame. Excess
   * frames are dropped, and a peer that sends ten times the limit is disconnected.
   */
  peerFramesPerSecondMax: number
  /**
   * Maximum RPC frames per second accepted from one peer, counted like `peerFramesPerSecondMax`. A higher value speeds
   * up flow handoff, and lets a malicious peer cause more work.
   */
  peerAskFramesPerSecondMax: number
  /** How long `stop(true)` waits for peers to acknowledge the leave message. */
  leaveTimeoutMs: number
  /** Minimum interval between two `stranger` events (a rejected or unauthenticated peer) for the same address. */
  unknownPeerEveryMs: number
  /** Maximum open connections across all peers. */
  connectionsMax: number
  /** Maximum frame size, sent or received. */
  frameBytesMax: number
}

/**
 * LAN preset: assumes round trips below 10 ms and tolerates stalls of 500 ms. Detects an unresponsive member in 1.4 to
 * 1.9 s (5 nodes).
 */
export function lanConfig(changes: Partial<GossipConfig> = {}): Readonly<GossipConfig> {
  return checked({
    probeIntervalMs: 200,
    probeTimeoutMs: 100,
    probeDeadlineMs: 260,
    probeFinalMs: 760,
    indirectProbes: 3,
    awarenessMax: 4,
    suspicionMinMs: 1_200,
    suspicionMaxFactor: 4,
    accusersWanted: 2,
    suspicionCreditMs: 400,
    introductionMs: 10_000,
    lateToleranceMs: 50,
    staleMs: 2_000,
    forgetAfterMs: 3_600_000,
    forgetQuietMs: 60_000,
    membersMax: 1_024,
    digestEntriesMax: 64,
    probeDeltaBytesMax: 8_192,
    bulkDeltaBytesMax: 65_536,
    reportBytesMax: 1_600,
    reportIntervalMs: 200,
    urgentFanout: 8,
    forwardFanout: 3,
    urgentDelayMs: 10,
    updatesPerMemberMax: 16,
    updatesMax: 256,
    accusationsPerSecondMax: 64,
    signaturesPerSecondMax: 256,
    meshMembersMax: 64,
    overlayRings: 16,
    silentStreamMs: 600,
    dialTimeoutMs: 1_500,
    handshakeTimeoutMs: 10_000,
    dialHedgeMs: 300,
    hedgesPerSecondMax: 10,
    redialMinMs: 100,
    redialMaxMs: 2_000,
    redialsPerSecondMax: 10,
    dialsMax: 64,
    linkIdleMs: 15_000,
    pendingMs: 1_000,
    peerFramesPerSecondMax: 500,
    peerAskFramesPerSecondMax: 4_000,
    leaveTimeoutMs: 1_000,
    unknownPeerEveryMs: 60_000,
    connectionsMax: 512,
    frameBytesMax: 131_072,
    ...changes,
  })
}

/**
 * WAN preset for multi-site clusters: tolerates round trips up to 200 ms, packet loss and stalls of 2 s. Detects an
 * unresponsive member in 7 to 12 s. Intervals are five times the LAN values, which gives a fifth of the traffic. The
 * probe timeouts depend on the round-trip time instead: timeout ≥ 2 round trips, and deadline ≥ timeout + a round trip
 * + a retransmission.
 */
export function wanConfig(changes: Partial<GossipConfig> = {}): Readonly<GossipConfig> {
  return lanConfig({
    probeIntervalMs: 1_000,
    probeTimeoutMs: 500,
    probeDeadlineMs: 1_500,
    probeFinalMs: 3_000,
    suspicionMinMs: 5_000,
    suspicionCreditMs: 2_000,
    introductionMs: 15_000,
    lateToleranceMs: 100,
    staleMs: 5_000,
    reportIntervalMs: 1_000,
    urgentDelayMs: 50,
    silentStreamMs: 3_000,
    dialTimeoutMs: 5_000,
    handshakeTimeoutMs: 15_000,
    dialHedgeMs: 1_500,
    redialMinMs: 500,
    redialMaxMs: 10_000,
    pendingMs: 3_000,
    leaveTimeoutMs: 3_000,
    ...changes,
  })
}

function checked(config: GossipConfig): Readonly<GossipConfig> {
  check(config)
  return Object.freeze(config)
}

/** Allowed ranges of the integer options. */
const COUNTS: Partial<Record<keyof GossipConfig, readonly [min: number, max: number]>> = {
  indirectProbes: [0, 16],
  awarenessMax: [0, 32],
  accusersWanted: [1, ACCUSATIONS_KEPT_MAX],
  membersMax: [1, 65_536],
  digestEntriesMax: [1, DIGEST_MAX],
  urgentFanout: [1, 64],
  forwardFanout: [1, 32],
  updatesPerMemberMax: [1, 10_000],
  updatesMax: [1, 10_000],
  meshMembersMax: [1, 256],
  overlayRings: [2, RINGS_MAX],
}

function check(config: GossipConfig): void {
  for (const [key, value] of Object.entries(config)) {
    if (typeof value !== 'number' || !Number.isFinite(value) || value < 0) {
      throw invalid(`gossip ${key} is ${String(value)}`, `Set ${key} to a non-negative number.`)
    }
  }
  for (const [key, [min, max]] of Object.entries(COUNTS)) {
    const value = config[key as keyof GossipConfig]
    if (Number.isInteger(value) && value >= min && value <= max) continue
    throw invalid(`gossip ${key} is ${value}`, `Set ${key} to an integer from ${min} to ${max}.`)
  }
  if (config.probeIntervalMs < 10) throw invalid('gossip probeIntervalMs is below 10', 'Set it to 10 ms or more.')
  if (config.probeDeadlineMs < 2 * config.probeTimeoutMs) {
    throw invalid('gossip probeDeadlineMs is too short for indirect probes', 'Set it to at least twice probeTimeoutMs.')
  }
  if (config.probeFinalMs < config.probeDeadlineMs + config.probeTimeoutMs) {
    throw invalid('gossip probeFinalMs is too short', 'Set it to probeDeadlineMs + probeTimeoutMs or more.')
  }
  if (config.probeTimeoutMs < 1) throw invalid('gossip probeTimeoutMs is below 1', 'Set it to 1 ms or more.')
  if (config.suspicionMinMs < 2 * config.probeDeadlineMs) {
    throw invalid(
      'gossip suspicionMinMs is too short for a suspect to refute',
      'Set it to at least twice probeDeadlineMs.',
    )
  }
  if (config.suspicionMaxFactor < 1) throw invalid('gossip suspicionMaxFactor is below 1', 'Set it to 1 or more.')
  if (config.forgetQuietMs > config.forgetAfterMs) {
    throw invalid('gossip forgetQuietMs exceeds forgetAfterMs', 'Set it to a fraction of forgetAfterMs.')
  }
  if (config.reportBytesMax < REPORT_BYTES_LEAST || config.reportBytesMax > config.bulkDeltaBytesMax) {
    throw invalid('gossip reportBytesMax is out of range', 'Set it to a value from 256 to bulkDeltaBytesMax.')
  }
  if (config.bulkDeltaBytesMax * 1.5 > config.frameBytesMax) {
    throw invalid(
      'gossip frameBytesMax is too small for bulkDeltaBytesMax',
      'Set it to at least 1.5 times bulkDeltaBytesMax.',
    )
  }
}

/** Minimum `reportBytesMax`: enough for two load reports, one of which has the maximum size. */
const REPORT_BYTES_LEAST = 256

function invalid(message: string, remedy: string): GossipError {
  return new GossipError('E_GOSSIP_CONFIG', message, remedy)
}
