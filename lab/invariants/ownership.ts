/** Invariants 5 and 6: each address has one owner and each role one active node, and they move only when they must. */
import { isIP } from 'node:net'
import { REUNITED_MS, SERVED_WITHIN_MS } from './guarantees.ts'
import type { History, Move } from './history.ts'
import type { Violation } from './invariants.ts'
import { isDisturbed } from './new-connections.ts'
import { overlaps, type Span } from './outages.ts'

/** An old owner that has not yet heard of the new claim may defend its VIP once (RFC 5227, 2.4). */
const DEFENSE_MS = 50
/** Three changes of the backend node within this time are no handover. */
const TURNS_MS = 3_000
/** The time in which a node notices that it has lost its peers, and a hook that it started before ends. */
const LOSS_NOTICED_MS = 6_000

/** 5. After a fault has ended, a service with one active node and `shutdown-sessions` has sessions on one node. */
export function* splitSessions(history: History): Generator<Violation> {
  for (const service of history.exclusiveServices) {
    for (const { atMs: fromMs, toMs, active } of history.periods()) {
      const atMs = fromMs + SERVED_WITHIN_MS
      if (active.length > 0 || atMs > toMs) continue
      const backends = [
        ...history.connections.filter(({ startedMs, receivedMs }) => startedMs < atMs && receivedMs > atMs),
        ...history.attempts.filter(({ startedMs, endedMs }) => startedMs > atMs && endedMs < toMs),
      ].flatMap((one) => (one.service === service ? (one.backend ?? []) : []))
      const nodes = [...new Set(backends)].toSorted()
      const text = `${service} has sessions on ${nodes.join(' and ')}, ${SERVED_WITHIN_MS / 1_000} s after the last fault`
      if (nodes.length > 1) yield { invariant: 'one node is active', fromMs, atMs, text, service }
    }
  }
}

/** 5. While two nodes reach each other, they do not take turns to accept connections, and the passive one has no session. */
export function* secondWriters(history: History): Generator<Violation> {
  for (const service of history.exclusiveServices) {
    const served = history.attempts.filter((one) => one.service === service && !isDisturbed(one))
    const sessions = history.connections.filter((one) => one.service === service)
    for (const [i, { backend, startedMs: fromMs }] of served.entries()) {
      const until = (ms: number): string[] => {
        const end = served.findIndex(({ startedMs }, j) => j > i && startedMs > fromMs + ms)
        return served.slice(i, end < 0 ? undefined : end).map((one) => one.backend!)
      }
      const turns = until(TURNS_MS).filter((node, j, all) => node !== all[j - 1])
      const atMs = fromMs + REUNITED_MS
      // Only a daemon can end sessions.
      const lingering = sessions.find(
        (one) =>
          one.startedMs < fromMs &&
          one.receivedMs > atMs &&
          !until(REUNITED_MS).includes(one.backend) &&
          !history.absences.some((away) => [backend, one.backend].includes(away.node) && overlaps(away, fromMs, atMs)),
      )
      const other = turns.length > 3 ? turns[1] : lingering?.backend
      if (other === undefined || wereApart(history, [backend!, other], fromMs, atMs)) continue
      const text = `${backend} and ${other} reach each other, and both ${turns.length > 3 ? 'accept connections to' : 'have sessions of'} ${service}`
      yield { invariant: 'one node is active', fromMs, atMs, text, service }
      break
    }
  }
}

/** 5. While two nodes reach each other, only one of them answers ARP for a VIP. */
export function* secondOwners(history: History): Generator<Violation> {
  for (const [subject, all] of Map.groupBy(history.doubleOwners, ({ address }) => address)) {
    const first = all.find(({ nodes, atMs }) => !wereApart(history, nodes, atMs, atMs))
    if (first === undefined) continue
    const text = `${first.nodes.join(' and ')} reach each other, and both answer ARP for ${subject}`
    yield { invariant: 'one node is the owner', fromMs: first.atMs, atMs: first.atMs, text, subject }
  }
}

function wereApart({ separations }: History, [a, b]: readonly [string, string], fromMs: number, toMs: number): boolean {
  return separations.some(
    (one) => one.nodes.includes(a) && one.nodes.includes(b) && overlaps(one, fromMs - REUNITED_MS, toMs),
  )
}

/** 6. An address that serves is not taken from a node that cannot be asked. */
export function* needlessMoves({ moves }: History): Generator<Violation> {
  for (const { atMs, subject, to, takenFrom } of moves) {
    if (takenFrom === undefined) continue
    const text = `${to} took ${subject} from ${takenFrom}, although a probe could have shown that it still served`
    yield { invariant: 'serving addresses stay', fromMs: atMs, atMs, text, subject }
  }
}

/** 6. With `hooks.failover: majority`, a node takes a VIP from a lost owner only if it reaches over half of the voters. */
export function* minorityTakeovers(history: History): Generator<Violation> {
  const { voters, moves, outages } = history
  for (const [subject, all] of Map.groupBy(moves, (move) => move.subject)) {
    if (voters.length === 0 || isIP(subject) === 0) continue
    for (const [i, { atMs, to }] of all.entries()) {
      // The VIP starts at its preferred owner, which needs no majority.
      if (to === all[0]!.to || !isLost(history, to, all[i - 1]!.to, atMs, atMs)) continue
      // A node that has stopped, or was not there from the start, may have no vote.
      const hasVote = (node: string): boolean =>
        !outages.some(({ host, what, fromMs }) => host === node && fromMs < atMs && (what === 'stop' || fromMs === 0))
      const lost = voters.filter((node) => hasVote(node) && isLost(history, to, node, atMs - LOSS_NOTICED_MS, atMs))
      if (2 * lost.length < voters.length) continue
      const text = `${to} took ${subject} without a majority: it reached none of ${lost.join(', ')}`
      yield { invariant: 'takeovers have a majority', fromMs: atMs, atMs, text, subject }
    }
  }
}

/** Whether a node could not exchange gossip with a peer throughout a time, even through other voters. */
function isLost({ voters, absences, separations }: History, node: string, peer: string, fromMs: number, toMs: number) {
  const covers = (span: Span): boolean => span.fromMs <= fromMs && (span.toMs ?? Infinity) >= toMs
  const running = voters.filter((voter) => !absences.some((one) => one.node === voter && covers(one)))
  const side = new Set([node])
  for (const via of side)
    for (const next of running)
      if (!separations.some((one) => one.nodes.includes(via) && one.nodes.includes(next) && covers(one))) side.add(next)
  return !side.has(peer)
}

/** 6. One fault moves an address or a role a bounded number of times. Faults in quick succession share their bounds. */
export function* excessMoves(history: History): Generator<Violation> {
  for (const [subject, all] of Map.groupBy(history.moves, (move) => move.subject)) {
    const kind = isIP(subject) === 0 ? 'role' : 'address'
    // The first entry only says where the subject started.
    const moves = (kind === 'role' ? withoutDefenses(all) : withoutRepeatedDrains(history, withoutDefenses(all))).slice(
      1,
    )
    let [fromMs, limit, before] = [history.changes[0]?.atMs ?? 0, 0, 0]
    for (const { atMs, toMs, active } of history.periods()) {
      if (active.length > before) limit += history.allowances.get(active.at(-1)!)!.moves[kind]
      before = active.length
      const made = moves.filter((move) => move.atMs >= fromMs && move.atMs < toMs)
      if (made.length > limit) {
        const text = `${subject} may move ${limit} times, but went to ${made.map(({ to }) => to).join(', ')}`
        yield { invariant: 'moves are bounded', fromMs: atMs, atMs: made[limit]!.atMs, text, subject }
        break
      }
      if (active.length === 0 && toMs - atMs > SERVED_WITHIN_MS) [fromMs, limit] = [toMs, 0]
    }
  }
}

/** Omits the second handover of a drained node that has taken an address back, once for each outage of the new owner. */
function withoutRepeatedDrains({ changes, allowances, outages, extraMs }: History, moves: readonly Move[]): Move[] {
  const unused = new Set(outages)
  const isYielding = (node: string, { atMs }: Move): boolean =>
    changes
      .findLast((change) => change.atMs <= atMs)
      ?.active.some((name) => allowances.get(name)!.yielding === node) === true
  return moves.filter((departure, i) => {
    const [before, arrival] = [moves[i - 2], moves[i - 1]]
    if (!before || !arrival || isYielding(before.to, arrival)) return true
    if (!isYielding(arrival.to, arrival) || !isYielding(arrival.to, departure)) return true
    const startedMs = arrival.atMs - (extraMs.get(arrival.subject) ?? 0)
    const cause = unused
      .values()
      .find(({ host, fromMs, toMs = Infinity }) => host === before.to && fromMs <= arrival.atMs && toMs >= startedMs)
    return cause === undefined || !unused.delete(cause)
  })
}

function withoutDefenses(moves: readonly Move[]): Move[] {
  const kept: Move[] = []
  for (const move of moves) {
    if (kept.at(-2)?.to === move.to && move.atMs - kept.at(-2)!.atMs < DEFENSE_MS) kept.pop()
    else kept.push(move)
  }
  return kept
}
