/**
 * Gossip-only members, for clusters with more nodes than one machine can run as daemons. They run in a few processes in
 * the client namespace, each with its own node IP. The lab's daemons see them as nodes on a separate L2 segment behind
 * the router.
 */
import { join } from 'node:path'
import { labDirectory } from '../../files.ts'
import { runOk } from '../../command.ts'
import type { Lab } from '../../lab.ts'
import {
  CLIENT_ADDRESS,
  GOSSIP_PORT,
  labHosts,
  labSpec,
  publishedBy,
  publishedRanges,
  type LabSpecOptions,
} from '../../spec.ts'
import { Child } from '../child.ts'
import { pauseRun, type RunContext } from '../tables.ts'

const PROCESSES = 3
/** Members that are started at a time in each process: every one makes links to many others. */
const TOGETHER = 4
const NODE_ADDRESSES = '10.8.0.0/24'
const PUBLISHED = ['10.8.1.0/24', '2001:db8:0:8::/64']
const START_MS = 120_000
const AGREE_MS = 240_000
const POLL_MS = 1_000

export interface FarMember {
  /** Number of the member, from 1. */
  index: number
  /** Node address. */
  address: string
  published: readonly string[]
}

export type ToFarMembers =
  | {
      type: 'start'
      members: readonly FarMember[]
      clusterKeyFile: string
      port: number
      seeds: readonly string[]
      /** All addresses that are published in the cluster. */
      accepts: readonly string[]
    }
  | { type: 'report' }

export type FromFarMembers =
  | { type: 'started' }
  /** The fewest members that one of them sees alive; and how many ways are not open, of all of them. */
  | { type: 'report'; fewestAlive: number; closed: number }

type Process = Child<ToFarMembers, FromFarMembers>

/** Members that all ask first: they are there before anybody else. */
const SEEDS = [1, 2, 3].map((index) => `${nodeAddress(index)}:${GOSSIP_PORT}`)

function nodeAddress(index: number): string {
  return `10.8.0.${index}`
}

/** A lab whose daemons meet far members, and accept what those publish. */
export function withGossipOnlyMembers(options: LabSpecOptions): LabSpecOptions {
  const spec = labSpec(options)
  const keys = {
    gossip: { port: GOSSIP_PORT, seeds: SEEDS },
    publishedRanges: [...publishedRanges(spec), ...PUBLISHED],
  }
  return { ...options, overrides: Object.fromEntries(labHosts(spec).map(({ name }) => [name, keys])) }
}

export class GossipOnlyMembers {
  readonly #context: RunContext
  readonly #lab: Lab
  readonly #members: readonly FarMember[]
  readonly #processes: Process[]

  constructor(context: RunContext, lab: Lab, members: number) {
    this.#context = context
    this.#lab = lab
    this.#members = Array.from({ length: members }, (_, i) => ({
      index: i + 1,
      address: nodeAddress(i + 1),
      published: [`10.8.1.${i + 1}`, `2001:db8:0:8::${i + 1}`],
    }))
    const entry = join(import.meta.dirname, 'gossip-only-members-main')
    const namespace = lab.namespace('client')
    this.#processes = Array.from(
      { length: members === 0 ? 0 : PROCESSES },
      () => new Child(entry, context.signal, namespace),
    )
  }

  /** Starts the members. Returns when all are there, and see each other. */
  async start(): Promise<void> {
    if (this.#members.length === 0) return
    const client = this.#lab.namespace('client')
    const addresses = this.#members.map(({ address }) => `addr add ${address}/32 dev lo\n`).join('')
    await runOk(['ip', '-n', client, '-batch', '-'], { input: addresses })
    await runOk(['ip', '-n', this.#lab.namespace('router'), 'route', 'add', NODE_ADDRESSES, 'via', CLIENT_ADDRESS])
    const common = {
      type: 'start',
      clusterKeyFile: join(labDirectory(this.#lab.name), 'cluster.key'),
      port: GOSSIP_PORT,
      seeds: SEEDS,
      accepts: [...this.#members, ...this.#lab.hosts].flatMap((one) =>
        'index' in one ? one.published : publishedBy(one),
      ),
    } as const
    for (let from = 0; from < this.#members.length; from += PROCESSES * TOGETHER) {
      const next = this.#members.slice(from, from + PROCESSES * TOGETHER)
      const start = (one: Process, i: number): Promise<unknown> =>
        one.ask({ ...common, members: next.filter(({ index }) => index % PROCESSES === i) }, 'started', START_MS)
      await Promise.all(this.#processes.map(start))
      await this.agree(from + next.length)
      this.#context.say(`  ${from + next.length} gossip-only members have joined`)
    }
  }

  /** Waits until each far member sees so many members alive, and its ways to all of them are open. */
  async agree(members: number): Promise<void> {
    const untilMs = performance.now() + AGREE_MS
    for (;;) {
      const reports = await Promise.all(this.#processes.map((one) => one.ask({ type: 'report' }, 'report', START_MS)))
      if (reports.every(({ fewestAlive, closed }) => fewestAlive === members && closed === 0)) return
      if (performance.now() > untilMs)
        throw new Error(`the gossip-only members did not converge: ${JSON.stringify(reports)}`)
      await pauseRun(this.#context, POLL_MS)
    }
  }

  async end(): Promise<void> {
    await Promise.all(this.#processes.map((one) => one.end()))
  }
}
