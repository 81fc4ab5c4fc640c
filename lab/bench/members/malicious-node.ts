/**
 * Measures the load that one malicious node causes on its peers, in a five-node cluster with 20,000 connections. The
 * node runs 1,000 attack sequences that cover every request, response and gossip message (malicious-node-main.ts). Meanwhile an
 * operator runs cluster queries, and a VIP moves occasionally.
 */
import { readFileSync } from 'node:fs'
import type { MaliciousProcess } from './malicious-node-main.ts'
import { Child } from '../child.ts'
import { collectedHeapMiB, INSPECTED } from '../collected-heap.ts'
import { pauseRun, type RunContext, scoped } from '../context.ts'
import { count, fixed, percent } from '../format.ts'
import { Crowd, CROWD_LAB } from '../hosts/crowd.ts'
import { processSeconds } from '../kernel-counts.ts'
import { benchLab, daemonPid, logEvents, metricValue, readPage, untilConverged } from '../labs.ts'
import { difference } from '../statistics.ts'
import { type BenchResult, LIMIT_COLUMNS, tableOf } from '../tables.ts'
import { clusterKeyFile } from '../../files.ts'
import type { Lab } from '../../lab.ts'
import { GOSSIP_PORT } from '../../spec.ts'
import { pause } from '../../waiting.ts'
import { CPU_SHARE } from '../../../gossip/links/rpc.ts'
import { controlGet, controlPost } from '../../../node/interfaces/api/control-client.ts'

const HISTORIES = 1_000
const CONNECTIONS = 20_000
const HONEST = ['h1', 'h2', 'h3', 'h4']
const MALICIOUS_NODE = 'h5'
const READY_MS = 120_000
/** Duration of the baseline without the malicious node, and of the settling time before the baseline. */
const QUIET_MS = 20_000
const QUERY_EVERY_MS = 1_000
/** Rounds of cluster queries between two moves of a VIP. Each move causes a flow sync. */
const QUERIES_PER_MOVE = 15

export const MALICIOUS_NODE_LAB = { ...CROWD_LAB, hostsPerSegment: 5, daemons: false, family: '4' } as const

export async function bench(context: RunContext): Promise<BenchResult> {
  const lab = await benchLab(context, MALICIOUS_NODE_LAB)
  await startHonest(lab, context.signal)
  await Crowd.open(context, lab, lab.host('h1').published[0]!, CONNECTIONS)
  context.say(`  ${count(CONNECTIONS)} connections are open`)
  await pauseRun(context, QUIET_MS)
  const raw = await liveBesideMaliciousNode(lab, { histories: HISTORIES, quietMs: QUIET_MS, ...context })
  const { seconds, said, costs, deaths } = raw
  const max = (of: (cost: (typeof costs)[number]) => number): number => Math.max(...costs.map(of))
  const table = tableOf({
    title: 'One malicious node in a cluster of five',
    how:
      `${count(HISTORIES)} attack sequences with ${count(said)} messages in ${seconds.toFixed(0)} s, ` +
      `covering every RPC topic, with ${count(CONNECTIONS)} open connections. Results are for the most ` +
      'affected honest node.',
    rows: [
      {
        name: 'CPU for the malicious requests, % of a core',
        value: max((c) => c.questions),
        atMost: CPU_SHARE,
        show: percent,
      },
      { name: 'most expensive request', value: max((c) => c.dearestMs), show: fixed(1, 'ms') },
      {
        name: 'heap growth after GC',
        value: max((c) => c.heapMiB[1] - c.heapMiB[0]),
        atMost: 20,
        show: fixed(1, 'MiB'),
      },
      { name: 'honest nodes declared dead', value: deaths.length, atMost: 0, show: count },
      { name: 'total added CPU per daemon', value: max((c) => c.cpu[1] - c.cpu[0]), show: percent },
    ],
    columns: LIMIT_COLUMNS,
    remarks: deaths,
  })
  return { sections: [table], raw }
}

/** Starts the daemons of the honest nodes, each with an inspector. */
export async function startHonest(lab: Lab, signal: AbortSignal): Promise<void> {
  for (const host of HONEST) await lab.startDaemon(host, INSPECTED)
  await untilConverged(lab, HONEST, READY_MS, signal)
}

interface Attack extends Pick<RunContext, 'signal' | 'say'> {
  /** Number of attack sequences. */
  histories: number
  /** Duration of the baseline without the malicious node. */
  quietMs: number
}

export async function liveBesideMaliciousNode(lab: Lab, attack: Attack) {
  const heapBefore = await heaps(lab)
  const baseline = await observe(lab, () => pauseRun(attack, attack.quietMs))
  let said = 0
  const { usage, deaths } = await scoped(attack, async (scope) => {
    const options = { namespace: lab.namespace(MALICIOUS_NODE), isService: true }
    const node = new Child<MaliciousProcess>(scope, 'members/malicious-node-main', options)
    const clusterKey = readFileSync(clusterKeyFile(lab.name), 'latin1')
    const seeds = HONEST.map((host) => `${lab.host(host).address}:${GOSSIP_PORT}`)
    await node.call('start', clusterKey, lab.host(MALICIOUS_NODE).address, seeds, lab.host('h1').published[0]!)
    return observe(lab, async () => {
      for (let seed = 1; seed <= attack.histories; seed++) {
        said += await node.call('attack', seed)
        if (seed % 100 === 0) attack.say(`  ${seed} attack sequences, ${count(said)} messages`)
      }
    })
  })
  const heapAfter = await heaps(lab)
  const costs = HONEST.map((host, i) => ({
    host,
    // Shares of a core: the whole daemon without and with the malicious node, and the handling of requests alone.
    cpu: [baseline.usage[i]!.cpu, usage[i]!.cpu] as const,
    questions: usage[i]!.requests,
    // CPU time of the most expensive request.
    dearestMs: usage[i]!.requestMsMax,
    heapMiB: [heapBefore[i]!, heapAfter[i]!] as const,
  }))
  return { seconds: usage[0]!.seconds, said, costs, deaths }
}

async function heaps(lab: Lab): Promise<number[]> {
  const all: number[] = []
  for (const host of HONEST) all.push(await collectedHeapMiB(lab, host))
  return all
}

/** Runs a task while an operator works. Returns the usage of each honest node, and which of them were declared dead. */
async function observe(lab: Lab, task: () => Promise<void>) {
  const read = async (host: string) => {
    const metrics = await readPage(lab, host, '/metrics')
    return {
      seconds: performance.now() / 1_000,
      cpu: processSeconds(daemonPid(lab, host)),
      requests: metricValue(metrics, 'dpr_gossip_questions_seconds_total'),
      requestMsMax: 1_000 * metricValue(metrics, 'dpr_gossip_question_max_seconds'),
    }
  }
  const [sinceMs, before, end] = [Date.now(), await Promise.all(HONEST.map(read)), new AbortController()]
  await Promise.all([operate(lab, end.signal), task().finally(() => end.abort())])
  const usage = (await Promise.all(HONEST.map(read))).map((after, i) => {
    const { seconds, cpu, requests } = difference(before[i]!, after)
    return { seconds, cpu: cpu / seconds, requests: requests / seconds, requestMsMax: after.requestMsMax }
  })
  const ids = await Promise.all(HONEST.map(async (host) => (await lab.status(host)).id))
  const deaths = HONEST.flatMap((host) =>
    deathsInLog(readFileSync(lab.paths(host).daemonLog, 'utf8'), ids, sinceMs).map((death) => `${host} ${death}`),
  )
  return { usage, deaths }
}

/**
 * Describes the deaths of the given members in a daemon's log. Members are matched by id, because the malicious node
 * copies the names of honest nodes to fake identities, which never respond and are rightly declared dead.
 */
export function deathsInLog(log: string, ids: readonly string[], sinceMs: number): string[] {
  return logEvents(log, 'member-status')
    .filter(({ id, status, atMs }) => atMs >= sinceMs && status === 'dead' && ids.includes(String(id)))
    .map(({ member, deadReason, atMs }) => {
      return `declared ${String(member)} dead after ${((atMs - sinceMs) / 1_000).toFixed(1)} s: ${String(deadReason)}`
    })
}

/** Runs cluster queries on h2 and occasionally drains h3, so that nodes send requests, also to the malicious node. */
async function operate(lab: Lab, end: AbortSignal): Promise<void> {
  const post = (action: string) => controlPost(lab.paths('h3').socket, `/v1/${action}`).catch(() => undefined)
  for (let round = 0; !end.aborted; round++) {
    for (const page of ['status', 'events', 'flows?limit=100&sort=seen']) {
      // A query may fail if the malicious node responds to it. That is part of the test.
      await controlGet(lab.paths('h2').socket, `/v1/cluster/${page}`, 10_000).catch(() => undefined)
    }
    if (round % QUERIES_PER_MOVE === 1) await post(round % (2 * QUERIES_PER_MOVE) === 1 ? 'drain' : 'undrain')
    await pause(QUERY_EVERY_MS, end)
  }
  await post('undrain')
}
