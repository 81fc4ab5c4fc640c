/** The invariants of docs/design/simulator.md, as pure functions of a history. */
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { headline } from '../../node/interfaces/display/headline.ts'
import { problems } from '../../node/interfaces/display/problems.ts'
import { SERVED_WITHIN_MS } from './guarantees.ts'
import { type Alarm, type Attempt, byTarget, type Connection, type History } from './history.ts'
import { unloggedEnds, unloggedOutages } from './logged-outages.ts'
import { excessFailures, isDisturbed, lateRecoveries, unservedTargets } from './new-connections.ts'
import { isExcused, type Outage, outagesOf, type Span } from './outages.ts'
import {
  excessMoves,
  minorityTakeovers,
  needlessMoves,
  secondOwners,
  secondWriters,
  splitSessions,
} from './ownership.ts'
import { unevenSpreads } from './spread.ts'

/** Invariant 3: for how long connections may fail before the status must show a problem. */
export const SHOWN_WITHIN_MS = 15_000
/** Clients try at least once per second, so they may miss a shorter outage. */
const NOTICED_MS = 3_000
/** Invariant 4. While a fault lasts, nodes may wait 30 s for a host that could be beyond a partition. */
export const RESET_WITHIN_MS = { afterFault: 15_000, duringFault: 40_000 }
/** Sticky clients move back to a node within this time after its return. */
const RETURN_MS = 15_000

/** `fromMs` and `atMs` are the times from which, and at which, the invariant was seen to be violated. */
export type Violation = { fromMs: number; atMs: number; text: string } & (
  | { invariant: 'connections survive' | 'sticky clients stay'; connection: Connection }
  | { invariant: 'new connections succeed' | 'the status shows failures'; service: string; target: string }
  | { invariant: 'dead connections are reset'; connection: Connection; outage: Outage }
  | { invariant: 'drained nodes are avoided' | 'one node is active' | 'few connects fail'; service: string }
  | { invariant: 'alarms are true' | 'alarms end'; alarm: Alarm }
  | { invariant: 'moves are bounded' | 'serving addresses stay' | 'one node is the owner'; subject: string }
  | { invariant: 'takeovers have a majority'; subject: string }
  | { invariant: 'connections are spread'; service: string }
  | { invariant: 'outages are logged' }
)

export function violationsOf(history: History): Violation[] {
  return [
    lostConnections,
    stalledConnections,
    movedClients,
    unservedTargets,
    lateRecoveries,
    excessFailures,
    ignoredDrains,
    hiddenFailures,
    falseAlarms,
    persistentAlarms,
    missedResets,
    splitSessions,
    secondWriters,
    secondOwners,
    needlessMoves,
    minorityTakeovers,
    excessMoves,
    unloggedOutages,
    unloggedEnds,
    unevenSpreads,
  ]
    .flatMap((invariant) => [...invariant(history)])
    .toSorted((a, b) => a.atMs - b.atMs)
}

/** 1. No connection is lost whose entry path and backend stayed alive. */
function* lostConnections(history: History): Generator<Violation> {
  const { connections, outages } = history
  for (const connection of connections) {
    const { end, label, receivedMs } = connection
    if (end === undefined || end.how === 'closed' || isExcused({ ...connection, failedMs: end.atMs }, outages)) continue
    if (end.how === 'reset' && hasLostRole(history, connection)) continue
    const text = `${label}: ${end.how}, although its entry path and backend stayed alive`
    yield { invariant: 'connections survive', fromMs: receivedMs, atMs: end.atMs, text, connection }
  }
}

/**
 * Whether invariant 5 requires a session's reset: another node has served its service since shortly before the session
 * last received data, or serves it next.
 */
function hasLostRole(history: History, { service, backend, receivedMs, end }: Connection): boolean {
  if (!history.exclusiveServices.has(service)) return false
  const served = history.attempts.filter((one) => one.service === service && one.backend !== undefined)
  const untilMs = served.find(({ startedMs }) => startedMs > end!.atMs)?.startedMs ?? end!.atMs
  return served.some(
    (one) => one.backend !== backend && one.endedMs > receivedMs - NOTICED_MS && one.startedMs <= untilMs,
  )
}

/** 1. A connection is also lost if it stalls for long, unless its own outage, a fault or an overlap allows that. */
function* stalledConnections(history: History): Generator<Violation> {
  const excuses = history
    .periods()
    .filter(({ active }) => active.length > 1 || active.some((name) => history.allowances.get(name)!.mayStall))
  for (const connection of history.connections) {
    const { fromMs = 0, toMs = 0 } = connection.stall ?? {}
    // TCP doubles its timeout, so an outage stalls a connection for up to twice as long.
    if (toMs - fromMs <= SERVED_WITHIN_MS + 2 * (history.extraMs.get(connection.address) ?? 0)) continue
    if (excuses.some((period) => period.atMs < toMs && period.toMs + SERVED_WITHIN_MS > fromMs)) continue
    if (outagesOf({ ...connection, receivedMs: fromMs, failedMs: toMs }, history.outages).length > 0) continue
    const text = `${connection.label}: stalled for ${Math.round((toMs - fromMs) / 1_000)} s`
    yield { invariant: 'connections survive', fromMs, atMs: toMs, text, connection }
  }
}

/** 1. A sticky client stays on a healthy, reachable node while it has a connection there. */
function* movedClients(history: History): Generator<Violation> {
  const { attempts, outages } = history
  const moved = attempts.filter(({ backend, session }) => session && backend && backend !== session.backend)
  for (const [session, [first]] of Map.groupBy(moved, (attempt) => attempt.session!)) {
    const { startedMs, endedMs, backend } = first!
    // An entry node without a daemon, or just after a crash, moves clients too. With anycast, any node may be that one.
    const entries = [session.startedMs, startedMs, endedMs].map(
      (atMs) => session.entry ?? history.holderOf(session.address, atMs),
    )
    const isRecent = ({ fromMs, toMs = Infinity }: Span): boolean =>
      fromMs <= endedMs && session.startedMs <= toMs + RETURN_MS
    const isEntry = (host: string): boolean => entries.some((node) => (node ?? host) === host)
    const mayMove =
      outages.some((one) => isRecent(one) && (one.host === session.backend || isEntry(one.host))) ||
      history.separations.some(
        (one) =>
          isRecent(one) &&
          one.nodes.includes(session.backend) &&
          one.nodes.some((node) => node !== session.backend && isEntry(node)),
      )
    if ((session.end?.atMs ?? Infinity) <= endedMs || mayMove) continue
    const text = `${session.label}: the client's next connection went to ${backend}`
    yield { invariant: 'sticky clients stay', fromMs: startedMs, atMs: endedMs, text, connection: session }
  }
}

/** 2. They succeed on another node than a drained one, unless affinity or a role binds them to it. */
function* ignoredDrains(history: History): Generator<Violation> {
  for (const { atMs: fromMs, toMs, active } of history.periods()) {
    const drained = active.length === 1 ? history.allowances.get(active[0]!)!.drained : undefined
    if (drained === undefined) continue
    const late = history.attempts
      .filter(({ session, service }) => session === undefined && !history.exclusiveServices.has(service))
      .find((one) => one.backend === drained && one.startedMs >= fromMs + SERVED_WITHIN_MS && one.endedMs < toMs)
    if (late === undefined) continue
    const text = `${drained} is drained, but served a new connection to ${late.service} at ${late.target}`
    yield { invariant: 'drained nodes are avoided', fromMs, atMs: late.startedMs, text, service: late.service }
  }
}

/** Returns the first attempt to each target at which connections have failed throughout `SHOWN_WITHIN_MS`. */
export function failingTargets(attempts: readonly Attempt[], atMs: number): Attempt[] {
  const sliceMs = SHOWN_WITHIN_MS / 5
  const failed = attempts.filter(
    ({ backend, endedMs }) => !backend && endedMs <= atMs && endedMs > atMs - SHOWN_WITHIN_MS,
  )
  return byTarget(failed)
    .filter((some) => new Set(some.map(({ endedMs }) => Math.floor((atMs - endedMs) / sliceMs))).size === 5)
    .map(([first]) => first!)
}

/** Whether `dpr status --cluster` shows no problem. */
export function isGreen(status: ClusterJson): boolean {
  return headline(status).every(({ tone }) => tone === 'good') && problems(status).length === 0
}

/** 3. While new connections keep failing, the status says so. */
function* hiddenFailures({ attempts, statuses, changes }: History): Generator<Violation> {
  for (const { atMs, green } of statuses) {
    for (const { service, target, startedMs } of green.length === 0 ? [] : failingTargets(attempts, atMs)) {
      const own = attempts.filter((one) => one.service === service && one.target === target)
      const next = own.filter((one) => one.startedMs > atMs)
      const failedMs = Math.max(...own.filter((one) => !one.backend && one.endedMs <= atMs).map((one) => one.endedMs))
      // The status may be right that the failures have just ended, even if the next fault brings new ones.
      const faultMs =
        changes.find((one, i) => one.atMs > failedMs && one.active.length > (changes[i - 1]?.active.length ?? 0))
          ?.atMs ?? Infinity
      // After a recovery, that fault also explains the attempts that it interrupts.
      const hasRecovered = own.some((one) => one.backend && one.startedMs > failedMs && one.endedMs < faultMs)
      const meetsFault = (one: Attempt): boolean => (hasRecovered ? one.endedMs : one.startedMs) >= faultMs
      if (next.slice(0, 5).every((one) => one.backend !== undefined || meetsFault(one))) continue
      const text = `connections to ${service} at ${target} keep failing, and ${green.join(', ')} showed no problem`
      yield { invariant: 'the status shows failures', fromMs: startedMs, atMs, text, service, target }
    }
  }
}

/** 3. No outage of an address or service is reported while all its clients are served. */
function* falseAlarms({ attempts, alarms }: History): Generator<Violation> {
  for (const alarm of alarms) {
    const { atMs, node, code, about, severity, subject, forMs } = alarm
    const isOutage =
      (severity === 'critical' && about !== 'node' && code !== 'split-brain') || code === 'address-silent'
    if (!isOutage || (forMs ?? Infinity) < NOTICED_MS) continue
    const fromMs = atMs - SHOWN_WITHIN_MS
    const own = attempts.filter(({ service, target }) => subject === service || subject === target)
    const near = own.filter(({ startedMs, endedMs }) => endedMs > fromMs && startedMs < atMs + NOTICED_MS)
    if (near.length === 0 || near.some(isDisturbed) || near.every(({ startedMs }) => startedMs < atMs)) continue
    const text = `${node} showed ${code} for ${subject}, although all clients were served: ${alarm.text}`
    yield { invariant: 'alarms are true', fromMs, atMs, text, alarm }
  }
}

/** 3. No warning remains after planned work. */
function* persistentAlarms(history: History): Generator<Violation> {
  const last = history.changes.at(-1)
  if (last?.active.length !== 0 || history.allowances.values().some(({ isPlanned }) => isPlanned !== true)) return
  for (const alarm of history.alarms.filter(({ atMs }) => atMs >= last.atMs + SHOWN_WITHIN_MS)) {
    // The connections that avoided a drained node stay where they are, so this warning can be true.
    if (alarm.code === 'node-overloaded') continue
    const text = `${alarm.node} still showed ${alarm.code} after planned work: ${alarm.text}`
    yield { invariant: 'alarms end', fromMs: last.atMs, atMs: alarm.atMs, text, alarm }
  }
}

/** 4. A waiting client whose connection is dead is reset, wherever a node can reach it. */
function* missedResets(history: History): Generator<Violation> {
  for (const connection of history.connections) {
    const { end, isWaiting, label, entry, address } = connection
    if (end === undefined || end.how === 'closed' || !isWaiting) continue
    const outages = outagesOf({ ...connection, failedMs: end.atMs }, history.outages)
    // Only its entry node knows a connection to a node IP, and may send from that address.
    if (outages.some(({ host, what }) => host === entry && what === 'host')) continue
    // The client cannot tell which outage ended the connection, so the last one counts.
    const outage = outages.toSorted((a, b) => a.fromMs - b.fromMs).at(-1)
    if (outage === undefined) continue
    for (const { atMs: fromMs, toMs, active } of history.periods()) {
      const limitMs = RESET_WITHIN_MS[active.length === 0 ? 'afterFault' : 'duringFault']
      const atMs = fromMs + limitMs + (history.extraMs.get(address) ?? 0)
      if (fromMs < outage.fromMs || atMs < connection.startedMs || atMs > Math.min(toMs, end.atMs)) continue
      const isReached = ({ target, backend, startedMs }: Attempt): boolean =>
        target === address && backend !== undefined && startedMs > fromMs && startedMs < atMs
      if (!history.attempts.some(isReached)) continue
      const text = `${label}: no RST within ${limitMs / 1_000} s of the last change`
      yield { invariant: 'dead connections are reset', fromMs: outage.fromMs, atMs, text, connection, outage }
      break
    }
  }
}
