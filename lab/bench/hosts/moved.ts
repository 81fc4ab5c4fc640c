/**
 * Measures response times after an ECMP rehash moves 100,000 anycast connections to different entry nodes at once, in a
 * four-node cluster. The benchmark runs with and without a flood of spoofed ACKs, which look the same as packets of
 * moved connections.
 */
import { runOk } from '../../command.ts'
import type { Lab } from '../../lab.ts'
import { anycastOf, type LabSpecOptions } from '../../spec.ts'
import { residentMiB } from '../kernel-counts.ts'
import { inLab } from '../labs.ts'
import { type BenchResult, count, pauseRun, type Row, type RunContext } from '../tables.ts'
import { Crowd, CROWD_SERVER, type Proof } from './crowd.ts'
import { flood, prepareFloods } from './flood.ts'

const CONNECTIONS = 100_000
/** Time within which each connection says something once, at a moment of its own. */
const WITHIN_MS = 20_000
const ANSWERED_MS_MAX = 2_000
const FORGED_PER_SECOND = 10_000
/** Time for which forged ACKs have come when the connections move. */
const AHEAD_MS = 3_000
const ROUTES = '77'

/** Lab in which every connection lives on one of four hosts, wherever it arrives. */
const MOVED_LAB = {
  segments: 1,
  hostsPerSegment: 4,
  arrivals: 'anycast',
  family: '4',
  policy: 'ring',
  fullAt: 1_000_000,
  server: CROWD_SERVER,
  overrides: Object.fromEntries(
    ['h1', 'h2', 'h3', 'h4'].map((host) => [host, { policy: { name: 'ring', slowStartMs: 0 } }]),
  ),
} as const satisfies LabSpecOptions

interface Moved {
  name: string
  /** Proofs of the connections before they move, and after. */
  usual: Proof
  moved: Proof
  /** Resident memory of a daemon to which the connections move. */
  rssMiB: [before: number, after: number]
}

export async function benchMoved(context: RunContext): Promise<BenchResult> {
  const runs: Moved[] = []
  for (const forged of [0, FORGED_PER_SECOND]) {
    runs.push(await inLab(context, MOVED_LAB, (lab) => measure(context, lab, forged)))
  }
  const section = {
    title: 'Anycast connections after an ECMP rehash moves them all to other nodes',
    how:
      `${count(CONNECTIONS)} connections on four nodes. Each sends one message within ${WITHIN_MS / 1_000} s ` +
      'after the rehash. Response time is measured from the scheduled send time.',
    columns: ['median response', 'p99', 'slowest', 'target', 'baseline', 'daemon memory'],
    rows: runs.map(rowOf),
    remarks: ['baseline: median and slowest response time before the rehash'],
  }
  return { sections: [section], raw: runs }
}

async function measure(context: RunContext, lab: Lab, forged: number): Promise<Moved> {
  const address = anycastOf(lab.spec)[0]!
  await prepareFloods(lab)
  await arriveAt(lab, address, ['h1', 'h2'])
  await runOk(['ip', '-n', lab.namespace('router'), 'rule', 'add', 'pref', '10', 'lookup', ROUTES])
  const crowd = await Crowd.open(lab, address, CONNECTIONS, context.signal)
  try {
    const usual = await crowd.prove(CONNECTIONS, WITHIN_MS)
    const { pid } = await lab.status('h3')
    const before = residentMiB(pid)
    const seconds = (WITHIN_MS + AHEAD_MS) / 1_000
    const flooding =
      forged === 0 ? undefined : flood(lab, address, { kind: 'ack', framesPerSecond: forged, seconds, flows: 0 }, 'ack')
    await pauseRun(context, AHEAD_MS)
    await arriveAt(lab, address, ['h3', 'h4'])
    const moved = await crowd.prove(CONNECTIONS, WITHIN_MS)
    await flooding
    const name = forged === 0 ? 'without a flood' : `with ${count(forged)} spoofed ACKs/s`
    context.say(`  ${name}: slowest response after ${moved.slowestMs} ms`)
    return { name, usual, moved, rssMiB: [before, residentMiB(pid)] }
  } finally {
    crowd.end()
  }
}

/** Has the router spread the address over these hosts, whoever announces it. */
async function arriveAt(lab: Lab, address: string, hosts: readonly string[]): Promise<void> {
  const ways = hosts.flatMap((host) => ['nexthop', 'via', lab.host(host).address])
  await runOk(['ip', '-n', lab.namespace('router'), 'route', 'replace', address, 'table', ROUTES, ...ways])
}

function rowOf({ name, usual, moved, rssMiB }: Moved): Row {
  if (moved.alive < moved.asked) return { name, refused: [JSON.stringify(moved)] }
  return {
    name,
    cells: [
      `${moved.medianMs} ms`,
      `${moved.p99Ms} ms`,
      `${moved.slowestMs} ms`,
      `≤ ${ANSWERED_MS_MAX} ms: ${moved.slowestMs <= ANSWERED_MS_MAX ? 'met' : 'missed'}`,
      `${usual.medianMs} ms, ${usual.slowestMs} ms`,
      `${rssMiB.map((mib) => mib.toFixed(0)).join(' → ')} MiB`,
    ],
  }
}
