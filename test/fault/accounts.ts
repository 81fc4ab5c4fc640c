/** Pure functions that compute connection losses and stalls per host from the clients' reports. */
import { build, type Histogram } from 'hdr-histogram-js'
import { absentBetween, type Absence, type ClientFlow } from './wire/verdicts.ts'
import type { SteadyEnded, SteadyOpened, SteadyStall } from '../../lab/load/steady.ts'

export interface Ledger {
  readonly opened: ReadonlyMap<number, SteadyOpened>
  readonly ended: ReadonlyMap<number, SteadyEnded>
  readonly stalls: readonly SteadyStall[]
}

export interface Losses {
  /** Number of connections that were opened at all. */
  connections: number
  /** Number of connections that ended neither by us nor because their host was gone, by the host that served them. */
  lost: Record<string, number>
  /** Number of connections that ended because their host was gone, by that host: the price that nobody can save. */
  lostWithHost: Record<string, number>
  /** Number of lost connections by how they ended: `rst`, `fin`, … */
  ways: Record<string, number>
  /** Connections that were never opened. */
  unopened: SteadyEnded[]
  /** Number of bytes that are missing on connections that ended in order, or not at all. */
  missingBytes: number
  corrupted: number
  verifiedBytes: number
  /** Ends of the lost connections. */
  ends: SteadyEnded[]
}

export function lossesOf({ opened, ended }: Ledger, absences: readonly Absence[]): Losses {
  const losses: Losses = {
    connections: opened.size,
    lost: {},
    lostWithHost: {},
    ways: {},
    unopened: [],
    missingBytes: 0,
    corrupted: 0,
    verifiedBytes: 0,
    ends: [],
  }
  for (const end of ended.values()) {
    losses.verifiedBytes += end.verifiedBytes
    if (end.how === 'corrupted') losses.corrupted += 1
    if (end.host === null) {
      if (end.code !== 'abandoned') losses.unopened.push(end)
      continue
    }
    if (end.how === 'closed') continue
    if (absentBetween(absences, end.host, end.startedMs, end.atMs)) {
      count(losses.lostWithHost, end.host)
      continue
    }
    count(losses.lost, end.host)
    count(losses.ways, end.how)
    losses.ends.push(end)
    if (end.how === 'missing') losses.missingBytes += end.missingBytes
  }
  return losses
}

export function total(counts: Readonly<Record<string, number>>): number {
  return Object.values(counts).reduce((sum, n) => sum + n, 0)
}

function count(counts: Record<string, number>, key: string): void {
  counts[key] = (counts[key] ?? 0) + 1
}

/** Connections as the wire's verdicts want them. */
export function clientFlows({ opened, ended }: Ledger): ClientFlow[] {
  const connections = [...opened.values()].filter(({ kind }) => kind !== 'udp')
  return connections.map(({ id, address, port, host, startedMs }) => {
    const end = ended.get(id)
    const closed = end?.how === 'closed' || end?.how === 'missing'
    return {
      address,
      port,
      host,
      openedMs: startedMs,
      // The client's kernel has closed the connection before its process hears of it: packets that come meanwhile are of no
      // consequence, if every byte came.
      endedMs: end?.how === 'closed' ? (end.finishingMs ?? end.atMs) : end?.atMs,
      closed,
    }
  })
}

export interface Stalls {
  /** Number of connections that exchanged something all the time; `stalled`: how many of them stood still at all. */
  connections: number
  stalled: number
  /** Stalls of the connections that stood still. */
  medianMs: number
  p90Ms: number
  maxMs: number
}

const STALL_MS_MAX = 600_000

function histogram(): Histogram {
  return build({ lowestDiscernibleValue: 1, highestTrackableValue: STALL_MS_MAX, numberOfSignificantValueDigits: 3 })
}

/**
 * Finds the longest stall of each connection that touches [fromMs, toMs], for those connections that `counts` accepts and that
 * exchanged something all the time (idle ones cannot stand still).
 */
export function stallsOf(
  { opened, ended, stalls }: Ledger,
  counts: (flow: SteadyOpened) => boolean,
  fromMs: number,
  toMs: number,
): Stalls {
  const longest = new Map<number, number>()
  let connections = 0
  for (const flow of opened.values()) {
    if (flow.kind === 'idle' || flow.atMs > fromMs || (ended.get(flow.id)?.atMs ?? Infinity) < fromMs) continue
    if (!counts(flow)) continue
    connections += 1
    longest.set(flow.id, 0)
  }
  for (const stall of stalls) {
    const known = longest.get(stall.id)
    if (known === undefined || stall.toMs < fromMs || stall.fromMs > toMs) continue
    longest.set(stall.id, Math.max(known, stall.toMs - stall.fromMs))
  }
  const all = histogram()
  for (const ms of longest.values()) if (ms > 0) all.recordValue(Math.min(STALL_MS_MAX, Math.max(1, Math.round(ms))))
  const none = all.totalCount === 0
  return {
    connections,
    stalled: all.totalCount,
    medianMs: none ? 0 : all.getValueAtPercentile(50),
    p90Ms: none ? 0 : all.getValueAtPercentile(90),
    maxMs: none ? 0 : all.maxValue,
  }
}
