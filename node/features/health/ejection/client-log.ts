/**
 * Records which clients succeed and fail on one backend node, to distinguish a broken node from a node that blocks a
 * few clients (docs/design/ejection.md#distinct-clients). Does no I/O.
 *
 * The datapath reports clients as bitmaps, so a "client" here is one bit, which several addresses may share.
 */
import type { HandshakeClients } from '../../../../datapath/datapath.ts'
import { bitCount } from '../../../../system/ip/bytes.ts'
import { MOST, ROUND_TRIP_MS } from './evidence.ts'
import type { Counts } from './handshake-history.ts'

/** Number of distinct failing clients that indicates a fault of the node, however many other clients it has. */
const SEVERAL = 3
/** Share of the traffic above which the failing clients stand for a site that has several other clients. */
const NEARLY_ALL = 0.9
/** How long a client counts after its last completed handshake: the length of a typical idle session. */
const CLIENT_MS = 600_000
/** Half-life of a client's share of the traffic, so that a new proxy soon replaces an old one. */
const HALF_LIFE_MS = 60_000
/** A client is blocked if the node serves another client after this many reports with failures of the first. */
const BLOCKED_FAILURES = 3
/** A client's consecutive failures are forgotten after a pause of this length. */
const FAILURES_MS = 60_000

interface Failures {
  /** Number of reports with a failure since the client's last completed handshake. */
  count: number
  isBlocked: boolean
}

interface Client {
  readonly bit: number
  /** Completed handshakes, decayed until `completedMs`. */
  weight: number
  completedMs: number
  /** Times of the last failure of any kind, and of the last retransmitted SYN or refusal. */
  failedMs: number
  confirmedMs: number
  failures: Failures | undefined
}

/** The failures that are about to be held against a node. */
export interface FailurePeriod {
  readonly sinceMs: number
  /** Whether only retransmitted SYNs and refusals count. Spoofed SYNs cause neither. */
  readonly isConfirmed: boolean
}

export class ClientLog {
  readonly #clients = new Map<number, Client>()
  /** The clients that have started a flow since the node's last completed handshake, and may still complete it. */
  readonly #waiting: { bits: number; atMs: number }[] = []

  /** Records a report. @returns the counts without the flows of blocked clients */
  add(counts: Counts, { started, failed, completed }: HandshakeClients, nowMs: number): Counts {
    this.#expireWaiting(nowMs)
    if (counts.retransmitted + counts.refused > 0) {
      for (const client of this.#clientsOf(failed)) fail(client, nowMs).confirmedMs = nowMs
    }
    if (counts.completed > 0) this.#complete(completed, counts.completed, nowMs)
    else if (started !== 0) this.#waiting.push({ bits: started, atMs: nowMs })
    const blocked = this.#select((client) => isBlocked(client, nowMs))
    if (((started | failed) & blocked) === 0) return counts
    // A blocked client may retry at any rate, so allow one failure for each other client in the report.
    const failedMax = (failed & blocked) === 0 ? Infinity : bitCount(failed & ~blocked)
    const startedShare = started === 0 ? 1 : bitCount(started & ~blocked) / bitCount(started)
    return {
      ...counts,
      started: Math.ceil(counts.started * startedShare),
      retransmitted: Math.min(counts.retransmitted, failedMax),
      refused: Math.min(counts.refused, failedMax),
    }
  }

  /**
   * Whether the failures affect enough clients to indicate a fault of the node: several clients, or those that make up
   * most of its traffic.
   * @param peers the logs of the service's other nodes
   */
  isWidespread(period: FailurePeriod, peers: readonly ClientLog[], hasAffinity: boolean, nowMs: number): boolean {
    this.#expireWaiting(nowMs)
    const blocked = this.#select((client) => isBlocked(client, nowMs))
    const failing = this.#select((one) => (period.isConfirmed ? one.confirmedMs : one.failedMs) >= period.sinceMs)
    const affected = failing & ~blocked
    const succeeding = this.#select(({ completedMs }) => completedMs >= period.sinceMs) & ~failing
    if (bitCount(affected) >= Math.max(SEVERAL, bitCount(succeeding))) return true
    const unaffectedOf = (log: ClientLog): number => log.#recent(nowMs) & ~failing & ~blocked
    if (hasAffinity && this.#select(({ weight }) => weight > 0) === 0) {
      // The node's sticky clients are unknown, as after a restart. Assume that it has as many as the other nodes.
      return peers.reduce((sum, log) => sum + bitCount(unaffectedOf(log)), 0) < SEVERAL * peers.length
    }
    const logs = hasAffinity ? [this] : [this, ...peers]
    const unaffected = logs.reduce((bits, log) => bits | unaffectedOf(log), 0)
    const hasSeveral = bitCount(unaffected) >= SEVERAL
    // An ejection would end the sessions of several sticky clients, so wait until they fail too.
    if (hasSeveral && hasAffinity) return false
    const weightOf = (bits: number): number => logs.reduce((sum, log) => sum + log.#weightOf(bits, nowMs), 0)
    return weightOf(affected) >= (hasSeveral ? NEARLY_ALL : MOST) * weightOf(affected | unaffected)
  }

  /** Counts a failure for each client whose flow has had no result for a round trip. */
  #expireWaiting(nowMs: number): void {
    while (this.#waiting.length > 0 && this.#waiting[0]!.atMs <= nowMs - ROUND_TRIP_MS) {
      const { bits, atMs } = this.#waiting.shift()!
      for (const client of this.#clientsOf(bits)) fail(client, atMs)
    }
  }

  #complete(bits: number, handshakes: number, nowMs: number): void {
    this.#waiting.length = 0
    for (const client of this.#clientsOf(bits)) {
      client.weight = weightAt(client, nowMs) + handshakes / bitCount(bits)
      client.completedMs = nowMs
      client.failures = undefined
    }
    // The node works, so it blocks the clients that keep failing. A node that blocks half of its clients is broken.
    const failing = this.#select((client) => (failuresOf(client, nowMs)?.count ?? 0) >= BLOCKED_FAILURES)
    const areFew = bitCount(failing) < Math.max(SEVERAL, bitCount(this.#recent(nowMs) & ~failing))
    for (const { failures } of this.#clientsOf(failing)) failures!.isBlocked = areFew
  }

  #recent(nowMs: number): number {
    return this.#select(({ completedMs }) => nowMs - completedMs < CLIENT_MS)
  }

  #weightOf(bits: number, nowMs: number): number {
    return this.#clients.values().reduce((sum, one) => sum + ((bits & one.bit) === 0 ? 0 : weightAt(one, nowMs)), 0)
  }

  /** Returns the bitmap of the clients that satisfy a predicate. */
  #select(isSelected: (client: Client) => boolean): number {
    let bits = 0
    for (const client of this.#clients.values()) if (isSelected(client)) bits |= client.bit
    return bits
  }

  /** Returns the clients in a bitmap, and adds the unknown ones to the log. */
  #clientsOf(bits: number): Client[] {
    const clients: Client[] = []
    for (let rest = bits; rest !== 0; rest &= rest - 1) {
      const bit = rest & -rest
      clients.push(this.#clients.getOrInsertComputed(bit, () => newClient(bit)))
    }
    return clients
  }
}

function newClient(bit: number): Client {
  return { bit, weight: 0, completedMs: -Infinity, failedMs: -Infinity, confirmedMs: -Infinity, failures: undefined }
}

function fail(client: Client, atMs: number): Client {
  client.failures = failuresOf(client, atMs) ?? { count: 0, isBlocked: false }
  client.failures.count++
  client.failedMs = Math.max(client.failedMs, atMs)
  return client
}

function failuresOf({ failures, failedMs }: Client, nowMs: number): Failures | undefined {
  return nowMs - failedMs < FAILURES_MS ? failures : undefined
}

function isBlocked(client: Client, nowMs: number): boolean {
  return failuresOf(client, nowMs)?.isBlocked === true
}

function weightAt({ weight, completedMs }: Client, nowMs: number): number {
  return weight * 2 ** ((completedMs - nowMs) / HALF_LIFE_MS)
}
