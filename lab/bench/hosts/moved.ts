/**
 * Measures response times after an ECMP rehash moves 100,000 anycast connections to different entry nodes at once, in a
 * four-node cluster. The benchmark runs with and without a flood of spoofed ACKs, which look the same as packets of
 * moved connections.
 */
import { Crowd, CROWD_LAB } from './crowd.ts'
import { flood, prepareFloods } from './flood.ts'
import { onEveryHost } from '../../overrides.ts'
import { pauseRun, type RunContext, scoped } from '../context.ts'
import { count, fixed } from '../format.ts'
import { residentMiB } from '../kernel-counts.ts'
import { benchLab, daemonPid, runOn } from '../labs.ts'
import { type BenchResult, failedChecks, tableOf } from '../tables.ts'
import { anycastOf } from '../../spec.ts'

const CONNECTIONS = 100_000
/** Period in which each connection sends one message. */
const WITHIN_MS = 20_000
const SPOOFED_PER_SECOND = 10_000
/** Time by which the flood precedes the rehash. */
const AHEAD_MS = 3_000
const ROUTING_TABLE = '77'

/** The connections are spread over all four hosts, wherever they arrive. */
const SHAPE = { ...CROWD_LAB, hostsPerSegment: 4, arrivals: 'anycast', family: '4' } as const
const KEYS = { policy: { name: 'ring', slowStartMs: 0 } }

export async function bench(context: RunContext): Promise<BenchResult> {
  const runs = []
  for (const rate of [0, SPOOFED_PER_SECOND]) runs.push(await scoped(context, (scope) => measure(scope, rate)))
  const table = tableOf({
    title: 'Anycast connections after an ECMP rehash moves them all to other nodes',
    how:
      `${count(CONNECTIONS)} connections on four nodes. Each sends one message within ${WITHIN_MS / 1_000} s ` +
      'after the rehash. Response time is measured from the scheduled send time.',
    rows: runs.map((run) => ({
      ...run,
      problems: failedChecks(run.moved.alive < run.moved.asked && JSON.stringify(run.moved)),
    })),
    columns: {
      'median response': ({ moved }) => `${moved.medianMs} ms`,
      p99: ({ moved }) => `${moved.p99Ms} ms`,
      slowest: ({ moved }) => `${moved.slowestMs} ms`,
      target: () => '–',
      baseline: ({ usual }) => `${usual.medianMs} ms, ${usual.slowestMs} ms`,
      'daemon memory': ({ rssMiB }) => `${rssMiB.map(fixed(0)).join(' → ')} MiB`,
    },
    remarks: ['baseline: median and slowest response time before the rehash'],
  })
  return { sections: [table], raw: runs }
}

async function measure(context: RunContext, framesPerSecond: number) {
  const lab = await benchLab(context, { ...SHAPE, overrides: onEveryHost(SHAPE, KEYS) })
  const address = anycastOf(lab.spec)[0]!
  // Routes in this table take precedence over those from BGP.
  const routeTo = (...hosts: string[]): Promise<string> => {
    const nextHops = hosts.flatMap((host) => ['nexthop', 'via', lab.host(host).address])
    return runOn(lab, 'router', ['ip', 'route', 'replace', address, 'table', ROUTING_TABLE, ...nextHops])
  }
  await prepareFloods(lab)
  await routeTo('h1', 'h2')
  await runOn(lab, 'router', ['ip', 'rule', 'add', 'pref', '10', 'lookup', ROUTING_TABLE])
  const crowd = await Crowd.open(context, lab, address, CONNECTIONS)
  const usual = await crowd.prove(CONNECTIONS, WITHIN_MS)
  const before = residentMiB(daemonPid(lab, 'h3'))
  const rehash = async () => {
    await pauseRun(context, AHEAD_MS)
    await routeTo('h3', 'h4')
    return crowd.prove(CONNECTIONS, WITHIN_MS)
  }
  const order = { framesPerSecond, seconds: (WITHIN_MS + AHEAD_MS) / 1_000 }
  const [moved] = await Promise.all([
    rehash(),
    framesPerSecond > 0 && flood(lab, address, order, 'ack', context.signal),
  ])
  const name = framesPerSecond === 0 ? 'without a flood' : `with ${count(framesPerSecond)} spoofed ACKs/s`
  context.say(`  ${name}: slowest response after ${moved.slowestMs} ms`)
  return { name, usual, moved, rssMiB: [before, residentMiB(daemonPid(lab, 'h3'))] }
}
