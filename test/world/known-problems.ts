/**
 * The violations that DPR still has, each recognized by its cause. Every entry has a scenario of the same name in
 * scenarios.ts that must fail, and a line in docs/limitations.md. Remove all three with the fix.
 */
import type { Connection } from '../../lab/invariants/history.ts'
import type { Violation } from '../../lab/invariants/invariants.ts'
import { ISOLATION_MS_MAX, isUnreported } from '../../lab/invariants/outages.ts'
import type { StepKind } from '../../lab/world/plan.ts'
import type { Run, TakenStep } from '../../lab/world/run.ts'
import { nodesOf } from '../../lab/world/spec.ts'

export interface KnownProblem {
  name: string
  explains: (violation: Violation, run: Run) => boolean
}

type Of<Name, V = Violation> = V extends { invariant: infer I } ? (Name extends I ? V : never) : never

interface Scope<Name> {
  invariants: readonly Name[]
  /** The violation must occur during such a step, or within `withinS` of its end. */
  causes: readonly StepKind[]
  withinS: number
  /** Whether one fault is enough. docs/failures.md must then name the problem. */
  isSingle?: true
}

function problem<const Name extends Violation['invariant']>(
  name: string,
  { invariants, causes, withinS, isSingle }: Scope<Name>,
  explains: (violation: Of<Name>, run: Run) => boolean,
): KnownProblem {
  return {
    name,
    explains: (violation, run) =>
      invariants.includes(violation.invariant as Name) &&
      (isSingle === true || run.steps.length > 1) &&
      stepsIn(run, causes, violation.atMs - withinS * 1_000, violation.atMs).length > 0 &&
      explains(violation as Of<Name>, run),
  }
}

/** The longest time from a boot until the daemon serves. */
const STARTUP_MS = 5_500
/** The longest time from a UDP session's first datagram until the standbys have a copy. */
const UDP_COPIED_MS = 3_000
const CLIENT_LATENCY_MS = 5
const SYN_RETRY_MS = 1_000

/** Returns the steps of some kinds that overlap an interval. A power failure of the site counts as one of each node. */
function stepsIn({ steps, world }: Run, kinds: readonly StepKind[], fromMs: number, toMs = fromMs): TakenStep[] {
  const ofEachNode = (step: TakenStep): TakenStep[] =>
    nodesOf(world.spec).map(({ name }) => ({ ...step, kind: 'power-loss', node: name }))
  return steps
    .flatMap((step) => (step.kind === 'power-all' ? ofEachNode(step) : step))
    .filter((step) => kinds.includes(step.kind) && step.fromMs <= toMs && step.toMs >= fromMs)
}

function holderOf({ world }: Run, address: string, atMs: number): string | undefined {
  return world.history.holderOf(address, atMs)
}

const LISTING_MS = 3_000

/** Returns when a peer has listed a connection, which takes `LISTING_MS` of contact between two daemons. */
function listedMs(run: Run, backend: string, startedMs: number): number {
  const obstacles = [
    ...stepsIn(
      run,
      ['partition', 'blind-partition', 'split', 'split-switch', 'partial', 'one-way', 'gossip', 'gossip-and-ping'],
      0,
      Infinity,
    ),
    ...stepsIn(
      run,
      ['isolation', 'carrier-loss', 'no-transmit', 'no-receive', 'stall', 'crash', 'restart', 'join'],
      0,
      Infinity,
    ).filter(({ node }) => node === backend || run.world.spec.nodes === 2),
  ]
    .map((step) => (step.kind === 'join' ? { ...step, fromMs: 0 } : step))
    .toSorted((a, b) => a.fromMs - b.fromMs)
  let doneMs = startedMs + LISTING_MS
  for (const { fromMs, toMs } of obstacles)
    if (fromMs < doneMs) doneMs = Math.max(doneMs, toMs + STARTUP_MS + LISTING_MS)
  return doneMs
}

/** Whether a floating IP arrived at the anchor or node IP of a host on which DPR was not running yet. */
function arrivesWithoutDpr(run: Run, address: string, atMs: number): boolean {
  return (
    run.world.spec.mode === 'floating-ip' &&
    run.world.spec.delivery !== 'routed' &&
    stepsIn(run, ['power-loss', 'stop', 'stop-all'], atMs - STARTUP_MS, atMs).some(
      ({ kind, node }) => kind === 'stop-all' || node === holderOf(run, address, atMs - 10),
    )
  )
}

/** The longest time in which the nodes read an assignment, and the clients send their next packet. */
const ASSIGNMENT_READ_MS = 5_000

/** Whether an operator has just moved a floating IP to a node IP, where its packets look like those of direct clients. */
function isAssignedUnnoticed(run: Run, atMs: number): boolean {
  const { spec } = run.world
  if (spec.mode !== 'floating-ip' || spec.delivery !== 'node-ip') return false
  return stepsIn(run, ['reassign'], atMs - spec.moves.moveMs - ASSIGNMENT_READ_MS, atMs).length > 0
}

/** Whether a node was starting at `lostMs`, and had no contact with a backend node from its start until `movedMs`. */
function startsCutOff(run: Run, backend: string, lostMs: number, movedMs: number): boolean {
  return stepsIn(run, ['stop', 'join'], lostMs - STARTUP_MS, lostMs).some(
    (start) =>
      start.node !== backend &&
      start.toMs <= lostMs &&
      stepsIn(run, ['one-way', 'partial'], movedMs).some(
        ({ node, peer, fromMs }) =>
          fromMs < start.toMs && [start.node, backend].every((one) => one === node || one === peer),
      ),
  )
}

/** For how long a server repeats a FIN that the client does not acknowledge. */
const CLOSING_MS = 60_000

/** Returns the client's address and port. */
function clientOf({ label }: Connection): string {
  return label.split(' ')[1]!
}

export const KNOWN_PROBLEMS: readonly KnownProblem[] = [
  // No running node knows the connection: its host died or lost the address before it could list it, or died together
  // with the list's keeper.
  problem(
    'idle-clients-not-listed',
    {
      invariants: ['dead connections are reset'],
      causes: ['power-loss', 'stop', 'blind-partition'],
      withinS: 45,
      isSingle: true,
    },
    ({ connection, atMs }, run) => {
      const { address, backend, startedMs } = connection
      if (arrivesWithoutDpr(run, address, startedMs)) return false
      const partitions = stepsIn(run, ['blind-partition'], startedMs)
      if (
        partitions.some(({ toMs }) => toMs >= atMs) &&
        holderOf(run, address, startedMs) !== holderOf(run, address, atMs)
      )
        return true
      const ends = stepsIn(run, ['power-loss', 'stop'], startedMs - STARTUP_MS, atMs)
      return ends.some(
        ({ node, fromMs }) =>
          node === backend &&
          (fromMs < listedMs(run, backend, startedMs) ||
            stepsIn(run, ['power-loss', 'stop'], fromMs - STARTUP_MS - LISTING_MS, atMs).some(
              (other) => other.node !== backend,
            )),
      )
    },
  ),
  // Without ARP, ping and the gossip port, only a service port shows a live host, and a suspended TUN datapath blocks it.
  problem(
    'host-answers-no-probe',
    { invariants: ['connections survive'], causes: ['stall'], withinS: 30 },
    ({ connection, atMs }, run) => {
      const { mode, datapath } = run.world.spec
      if (datapath !== 'tun' || (mode !== 'node-ip' && mode !== 'floating-ip')) return false
      return stepsIn(run, ['stall'], connection.startedMs, atMs).some(
        ({ node, fromMs, toMs }) =>
          (node === connection.backend || node === connection.entry) &&
          stepsIn(run, ['gossip-and-ping'], fromMs, toMs).some(
            (block) =>
              Math.min(block.toMs, toMs + STARTUP_MS, atMs) - Math.max(block.fromMs, fromMs) > ISOLATION_MS_MAX,
          ),
      )
    },
  ),
  // The flow became a session after its backend node's daemon was lost, so no other node has a copy. Or it was
  // not yet a session when its backend node became ineligible, so it moved like a one-off request. Or its new
  // entry node has had no contact with the backend node since it started, so it has no copy.
  problem(
    'udp-session-not-reported',
    {
      invariants: ['connections survive'],
      causes: [
        'stall',
        'crash',
        'stop',
        'power-loss',
        'join',
        'isolation',
        'carrier-loss',
        'no-transmit',
        'no-receive',
      ],
      withinS: 45,
      isSingle: true,
    },
    ({ connection: { end, backend, startedMs, receivedMs }, atMs }, run) =>
      end?.how === 'moved' &&
      (startsCutOff(run, backend, receivedMs, atMs) ||
        run.world.history.outages.some(
          ({ host, fromMs, toMs = Infinity }) =>
            host === backend && fromMs < startedMs + UDP_COPIED_MS && isUnreported(atMs, toMs),
        )),
  ),
  // All datagrams reached the host while it had no datapath, so not even its next daemon can report the session.
  problem(
    'udp-session-during-tun-crash',
    { invariants: ['connections survive'], causes: ['crash'], withinS: 45, isSingle: true },
    ({ connection: { end, backend, startedMs, receivedMs } }, run) =>
      end?.how === 'moved' &&
      run.world.spec.datapath === 'tun' &&
      stepsIn(run, ['crash'], startedMs).some(({ node, toMs }) => node === backend && receivedMs <= toMs),
  ),
  // The entry node still has the socket of a connection from the same client port, and trusts it.
  problem(
    'earlier-socket-captures-connection',
    { invariants: ['connections survive'], causes: ['partition', 'partial', 'power-loss', 'stall'], withinS: 60 },
    ({ connection }, { world }) =>
      connection.end?.how === 'hung' &&
      world.history.connections.some(
        (earlier) =>
          clientOf(earlier) === clientOf(connection) &&
          earlier.address === connection.address &&
          earlier.backend !== connection.backend &&
          earlier.startedMs < connection.startedMs &&
          (earlier.end?.atMs ?? 0) > connection.startedMs - CLOSING_MS,
      ),
  ),
  // Until DPR runs, the kernel resets known connections at its anchor, and accepts new ones that DPR cannot keep.
  problem(
    'receiver-without-dpr-resets',
    {
      invariants: ['connections survive', 'dead connections are reset'],
      causes: ['power-loss', 'stop', 'stop-all', 'reassign'],
      withinS: 45,
      isSingle: true,
    },
    ({ invariant, connection: { end, address, backend, startedMs }, atMs }, run) => {
      if (isAssignedUnnoticed(run, atMs)) return true
      if (invariant !== 'connections survive') return arrivesWithoutDpr(run, address, startedMs)
      // The address can arrive while a packet is in flight, or between a lost SYN and its retransmission.
      const times = [startedMs, atMs, atMs + CLIENT_LATENCY_MS]
      const retriedMs = startedMs + SYN_RETRY_MS
      if (holderOf(run, address, startedMs) !== backend && holderOf(run, address, retriedMs) === backend)
        times.push(retriedMs)
      return end?.how === 'reset' && times.some((ms) => arrivesWithoutDpr(run, address, ms))
    },
  ),
]
