/**
 * Manages a large number of connections to one lab address, with client processes in the client namespace and echo
 * servers on the nodes. Checks whether all connections survive an event, and how long they take to respond.
 */
import type { CrowdClient } from './crowd-client-main.ts'
import { Child, programPath } from '../child.ts'
import type { Scope } from '../context.ts'
import { runOn } from '../labs.ts'
import { total } from '../statistics.ts'
import type { Lab } from '../../lab.ts'
import { quantiles } from '../../simulate/quantiles.ts'

/** A process may open about 20,000 files. Each client process has its own address. */
const PER_CLIENT_MAX = 17_000
const OPEN_MS = 600_000
const SERVER = `${process.execPath} ${programPath('hosts/crowd-server-main')}`

/** Lab with four echo server processes per host, whose nodes never count as full. */
export const CROWD_LAB = {
  segments: 1,
  policy: 'ring',
  fullAt: 1_000_000,
  server: `for i in 1 2 3 4; do ${SERVER} & done; wait`,
} as const

export type Proof = Awaited<ReturnType<Crowd['prove']>>

export class Crowd {
  readonly #clients: Child<CrowdClient>[] = []

  /** Opens connections that stay open until the scope ends. */
  static async open(scope: Scope, lab: Lab, address: string, count: number): Promise<Crowd> {
    const crowd = new Crowd()
    const length = Math.ceil(count / PER_CLIENT_MAX)
    const options = { namespace: lab.namespace('client'), timeoutMs: OPEN_MS }
    const openShare = async (_: unknown, i: number): Promise<void> => {
      const client = new Child<CrowdClient>(scope, 'hosts/crowd-client-main', options)
      const source = `10.9.0.${20 + i}`
      crowd.#clients.push(client)
      await runOn(lab, 'client', ['ip', 'address', 'replace', `${source}/24`, 'dev', 'eth0'])
      await client.call('open', source, address, Math.floor((count + i) / length))
    }
    await Promise.all(Array.from({ length }, openShare))
    return crowd
  }

  /**
   * Runs an echo test on evenly spread connections. Response times count from the scheduled send time.
   * @param withinMs period over which the messages are spread; 0 sends as fast as the responses arrive
   */
  async prove(connections: number, withinMs = 0) {
    const each = Math.ceil(connections / this.#clients.length)
    const proofs = await Promise.all(this.#clients.map((client) => client.call('prove', each, withinMs)))
    const { median, p99, max } = quantiles(proofs.flatMap(({ tookMs }) => tookMs))
    return { ...total(proofs.map(({ counts }) => counts)), medianMs: median, p99Ms: p99, slowestMs: max }
  }
}
