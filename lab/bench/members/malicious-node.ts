/**
 * Measures the load that one malicious node causes on its peers, in a five-node cluster with 20,000 connections. The
 * node runs 1,000 attack sequences that cover every request, response and gossip message (malicious-node-main.ts). Meanwhile an
 * operator runs cluster queries, and a VIP moves occasionally.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Child } from '../child.ts'
import { collectedHeapMiB, INSPECTED } from '../collected-heap.ts'
import { Crowd, CROWD_SERVER } from '../hosts/crowd.ts'
import { processSeconds } from '../kernel-counts.ts'
import { inLab } from '../labs.ts'
import { MemberPoll } from './five-members.ts'
import { type BenchResult, count, pauseRun, percent, type Row, type RunContext } from '../tables.ts'
import { clusterKeyFile } from '../../files.ts'
import type { Lab } from '../../lab.ts'
import { waitForMembers } from '../../ready.ts'
import { endpointText } from '../../../gossip/endpoint.ts'
import { GOSSIP_PORT, type LabSpecOptions } from '../../spec.ts'
import { controlGet, controlPost } from '../../../node/api/control-client.ts'
import type { ClusterEventsJson } from '../../../node/api/control-api.ts'

const HISTORIES = 1_000
const CONNECTIONS = 20_000
const HONEST = ['h1', 'h2', 'h3', 'h4'] as const
const MALICIOUS_NODE = 'h5'
const READY_MS = 120_000
const ANSWER_MS = 3_600_000
/** Duration of the baseline without the malicious node, and of the settling time before the baseline. */
const QUIET_MS = 20_000
const LOOK_MS = 1_000
/** Number of looks from one move of an address, whose flows are then pulled, to the next. */
const MOVE_LOOKS = 15
const CPU_SHARE_MAX = 0.05
const QUESTION_MS_MAX = 20
const HEAP_MIB_MAX = 20

export const MALICIOUS_NODE_LAB = {
  segments: 1,
  hostsPerSegment: 5,
  daemons: false,
  policy: 'ring',
  family: '4',
  fullAt: 1_000_000,
  server: CROWD_SERVER,
} as const satisfies LabSpecOptions

export interface HonestCost {
  host: string
  /** CPU usage of the whole process as a share of a core, without and with the malicious node. */
  cpu: [without: number, beside: number]
  /** Processor time for questions as a share of a core, and that for the dearest question, ms. */
  questions: number
  dearestMs: number
  heapMiB: [before: number, after: number]
}

export interface MaliciousNodeResult {
  seconds: number
  said: number
  costs: HonestCost[]
  /** Honest members that somebody called dead, as events say. */
  deaths: string[]
}

export async function benchMaliciousNode(context: RunContext): Promise<BenchResult> {
  return inLab(context, MALICIOUS_NODE_LAB, async (lab) => {
    await startHonest(lab, context.signal)
    const address = lab.host('h1').published[0]!
    const crowd = await Crowd.open(lab, address, CONNECTIONS, context.signal)
    try {
      context.say(`  ${count(CONNECTIONS)} connections are open`)
      await pauseRun(context, QUIET_MS)
      const result = await liveBesideMaliciousNode(lab, { histories: HISTORIES, quietMs: QUIET_MS, ...context })
      return { sections: [sectionOf(result)], raw: result }
    } finally {
      crowd.end()
    }
  })
}

/** Starts the daemons of all hosts but one, each with an inspector. */
export async function startHonest(lab: Lab, signal: AbortSignal): Promise<void> {
  for (const host of HONEST) await lab.startDaemon(host, INSPECTED)
  const watched = HONEST.map((name) => ({
    name,
    running: () => lab.daemonRunning(name),
    peers: () => lab.peers(name),
    status: () => lab.status(name),
  }))
  const missing = await waitForMembers(watched, HONEST.length, READY_MS, signal)
  if (missing !== undefined) throw new Error(`${missing.host}: ${missing.reason}`)
}

interface Conduct {
  histories: number
  /** Duration of the baseline without the malicious node. */
  quietMs: number
  signal: AbortSignal
  say: (line: string) => void
}

export async function liveBesideMaliciousNode(
  lab: Lab,
  { histories, quietMs, signal, say }: Conduct,
): Promise<MaliciousNodeResult> {
  const heapBefore = await heaps(lab)
  const operator = new Operator(lab)
  const [quiet] = await operator.during(async () => {
    const before = readAll(lab)
    await new Promise((resolve) => setTimeout(resolve, quietMs))
    return sharesBetween(await before, await readAll(lab))
  })
  const maliciousNode = new Child<ToMaliciousNode, FromMaliciousNode>(
    join(import.meta.dirname, 'malicious-node-main'),
    signal,
    lab.namespace(MALICIOUS_NODE),
  )
  try {
    const order = {
      type: 'start',
      clusterKey: readFileSync(clusterKeyFile(lab.spec.name), 'latin1'),
      address: lab.host(MALICIOUS_NODE).address,
      port: GOSSIP_PORT,
      seeds: HONEST.map((host) => endpointText({ address: lab.host(host).address, port: GOSSIP_PORT })),
      published: lab.host('h1').published[0]!,
      seed: 1,
    } as const
    await maliciousNode.ask(order, 'started', READY_MS)
    const before = await readAll(lab)
    const [said, deaths] = await operator.during(async () => {
      let total = 0
      const step = Math.max(1, Math.ceil(histories / 10))
      for (let from = 1; from <= histories; from += step) {
        const lives = Math.min(step, histories + 1 - from)
        total += (await maliciousNode.ask({ type: 'live', from, count: lives }, 'lived', ANSWER_MS)).said
        say(`  ${from + lives - 1} attack sequences, ${count(total)} messages`)
      }
      return total
    })
    const after = await readAll(lab)
    const shares = sharesBetween(before, after)
    await maliciousNode.end()
    const heapAfter = await heaps(lab)
    const costs = HONEST.map((host, i): HonestCost => {
      const [{ cpu, questions }, then] = [shares[i]!, quiet[i]!]
      return {
        host,
        cpu: [then.cpu, cpu],
        questions,
        dearestMs: after[i]!.dearestMs,
        heapMiB: [heapBefore[i]!, heapAfter[i]!],
      }
    })
    return { seconds: (after[0]!.atMs - before[0]!.atMs) / 1_000, said, costs, deaths }
  } finally {
    await maliciousNode.end()
  }
}

async function heaps(lab: Lab): Promise<number[]> {
  const all: number[] = []
  for (const host of HONEST) all.push(await collectedHeapMiB(lab, host))
  return all
}

interface Reading {
  atMs: number
  cpuSeconds: number
  questionsSeconds: number
  dearestMs: number
}

function readAll(lab: Lab): Promise<Reading[]> {
  const pids = new Map(lab.toJSON().hosts.map(({ name, daemonPid }) => [name, daemonPid]))
  return Promise.all(
    HONEST.map(async (host) => {
      const poll = new MemberPoll(lab.paths(host).socket)
      const metrics = await poll.metrics().finally(() => poll.close())
      const valueOf = (name: string): number => Number(new RegExp(`^${name} (\\S+)$`, 'mu').exec(metrics)?.[1])
      return {
        atMs: performance.now(),
        cpuSeconds: processSeconds(pids.get(host)!),
        questionsSeconds: valueOf('dpr_gossip_questions_seconds_total'),
        dearestMs: 1_000 * valueOf('dpr_gossip_question_max_seconds'),
      }
    }),
  )
}

function sharesBetween(before: readonly Reading[], after: readonly Reading[]): { cpu: number; questions: number }[] {
  return after.map((now, i) => {
    const then = before[i]!
    const seconds = (now.atMs - then.atMs) / 1_000
    return {
      cpu: (now.cpuSeconds - then.cpuSeconds) / seconds,
      questions: (now.questionsSeconds - then.questionsSeconds) / seconds,
    }
  })
}

/** Runs cluster queries on h2 and occasionally drains h3, so that nodes send requests, also to the malicious node. */
class Operator {
  readonly #lab: Lab

  constructor(lab: Lab) {
    this.#lab = lab
  }

  /** @returns the result of `act`, and which honest members were called dead meanwhile */
  async during<T>(act: () => Promise<T>): Promise<[T, string[]]> {
    const end = new AbortController()
    const sinceMs = Date.now()
    const { socket } = this.#lab.paths('h2')
    const looking = (async () => {
      for (let look = 0; !end.signal.aborted; look++) {
        const pages = ['status', 'events', 'flows?limit=100&sort=seen'].map((page) => `/v1/cluster/${page}`)
        // A query may fail if the malicious node responds to it. That is part of the test.
        for (const page of pages) await controlGet(socket, page, 10_000).catch(() => undefined)
        if (look % MOVE_LOOKS === 1) await this.#drain(look % (2 * MOVE_LOOKS) === 1)
        await new Promise((resolve) => setTimeout(resolve, LOOK_MS))
      }
      await this.#drain(false)
    })()
    try {
      const result = await act()
      end.abort()
      await looking
      return [result, await this.#deaths(sinceMs)]
    } finally {
      end.abort()
    }
  }

  async #drain(isWanted: boolean): Promise<void> {
    const { socket } = this.#lab.paths('h3')
    await controlPost(socket, isWanted ? '/v1/drain' : '/v1/undrain').catch(() => undefined)
  }

  async #deaths(sinceMs: number): Promise<string[]> {
    const all = await Promise.all(
      HONEST.map((host) => controlGet<ClusterEventsJson['events']>(this.#lab.paths(host).socket, '/v1/events')),
    )
    const isDeath = ({ type, member, at }: ClusterEventsJson['events'][number]): boolean =>
      at >= sinceMs && type === 'member-dead' && HONEST.some((host) => host === member)
    return all.flatMap((events, i) =>
      events.filter(isDeath).map(({ member, why, at }) => {
        return `${HONEST[i]!} declared ${member} dead after ${((at - sinceMs) / 1_000).toFixed(1)} s: ${why}`
      }),
    )
  }
}

function sectionOf({ seconds, said, costs, deaths }: MaliciousNodeResult): BenchResult['sections'][0] {
  const most = (of: (cost: HonestCost) => number): number => Math.max(...costs.map(of))
  const row = (name: string, value: number, limit: number, show: (value: number) => string): Row => ({
    name,
    cells: [`≤ ${show(limit)}`, show(value), value <= limit ? 'met' : 'missed'],
  })
  const ms = (value: number): string => `${value.toFixed(1)} ms`
  const mib = (value: number): string => `${value.toFixed(1)} MiB`
  const more = most(({ cpu: [without, beside] }) => beside - without)
  return {
    title: 'One malicious node in a cluster of five',
    how:
      `${count(HISTORIES)} attack sequences with ${count(said)} messages in ${seconds.toFixed(0)} s, ` +
      `covering every RPC topic, with ${count(CONNECTIONS)} open connections. Results are for the most ` +
      'affected honest node.',
    columns: ['target', 'measured', 'verdict'],
    rows: [
      row(
        'CPU for the malicious requests, % of a core',
        most(({ questions }) => questions),
        CPU_SHARE_MAX,
        percent,
      ),
      row(
        'most expensive request',
        most(({ dearestMs: slowestMs }) => slowestMs),
        QUESTION_MS_MAX,
        ms,
      ),
      row(
        'heap growth after GC',
        most(({ heapMiB: [a, b] }) => b - a),
        HEAP_MIB_MAX,
        mib,
      ),
      row('honest nodes declared dead', deaths.length, 0, String),
      { name: 'total added CPU per daemon', cells: ['–', percent(more), '–'] },
    ],
    remarks: deaths,
  }
}

/** IPC messages to and from the malicious node. */
export type ToMaliciousNode =
  | {
      type: 'start'
      clusterKey: string
      address: string
      port: number
      seeds: readonly string[]
      /** An address of the cluster. */
      published: string
      seed: number
    }
  | { type: 'live'; from: number; count: number }

export type FromMaliciousNode = { type: 'started' } | { type: 'lived'; said: number }
