/** Scripts a simulated site for the feature tests: injects faults, and observes it as clients and operators do. */
import { expect } from 'vitest'
import { violationsOf } from '../../lab/invariants/invariants.ts'
import type { SimulatedNode } from '../../lab/world/machine/node.ts'
import type { DropRule } from '../../lab/world/network/switch.ts'
import { simulate, type Site } from '../../lab/world/site.ts'
import { addressesOf, DEFAULT_SITE, type SiteSpec } from '../../lab/world/spec.ts'
import { formatEntry } from '../../lab/world/timeline.ts'
import { ClientMachine } from '../../lab/world/traffic/client-machine.ts'
import { Workload } from '../../lab/world/traffic/workload.ts'
import type { EventType } from '../../node/base/event-log.ts'
import type { EventJson, StatusJson } from '../../node/base/schema/control-api.ts'

const FORM_MS = 8_000
const TIMELINE_ENTRIES_MAX = 60

export interface Setup extends Partial<SiteSpec> {
  /** Replaces top-level configuration keys on all nodes. */
  config?: object
  seed?: number
  /** Runs before the daemons start. */
  prepare?: (cluster: Cluster) => unknown
}

/** Runs a script on three nodes that have formed a cluster. A failure prints the end of the timeline. */
export async function inCluster(
  { config, prepare, seed = 1, ...spec }: Setup,
  script: (cluster: Cluster) => Promise<unknown>,
): Promise<void> {
  await simulate({ ...DEFAULT_SITE, nodes: 3, load: 'flows', policy: 'ring', ...spec }, seed, async (site) => {
    const cluster = new Cluster(site)
    for (const node of site.nodes) node.config = { ...node.config, ...config }
    prepare?.(cluster)
    try {
      await site.pass(FORM_MS)
      await script(cluster)
      expect(site.world.errors).toEqual([])
    } catch (error) {
      const timeline = site.world.timeline.entries.slice(-TIMELINE_ENTRIES_MAX).map(formatEntry)
      if (error instanceof Error)
        error.message += `\nat ${Math.round(cluster.nowMs)} ms, after:\n${timeline.join('\n')}`
      throw error
    }
  })
}

/** Each fault returns a function that ends it. */
export class Cluster {
  readonly site: Site
  readonly names: readonly string[]
  #clients: ClientMachine | undefined

  constructor(site: Site) {
    this.site = site
    this.names = site.nodes.map(({ name }) => name)
  }

  get nowMs(): number {
    return this.site.world.scheduler.now()
  }

  get running(): string[] {
    return this.names.filter((name) => this.node(name).daemon?.process.state === 'running')
  }

  node(name: string): SimulatedNode {
    return this.site.node(name)
  }

  pass(ms: number): Promise<void> {
    return this.site.pass(ms)
  }

  within(ms: number, holds: () => boolean | Promise<boolean>): Promise<number> {
    return this.site.until(String(holds), holds, ms)
  }

  /** Lets time pass. @returns the successive values of an observation */
  async watch<T>(ms: number, observe: () => T | Promise<T>): Promise<T[]> {
    const values = [await observe()]
    for (const endMs = this.nowMs + ms; this.nowMs < endMs;) {
      await this.pass(50)
      const value = await observe()
      if (value !== values.at(-1)) values.push(value)
    }
    return values
  }

  get<T>(name: string, path: string): Promise<T> {
    return this.node(name).daemon!.get(`/v1/${path}`)
  }

  post<T>(name: string, path: string, body?: Record<string, unknown>): Promise<T> {
    return this.node(name).daemon!.post(`/v1/${path}`, body)
  }

  status(name: string): Promise<StatusJson> {
    return this.get(name, 'status')
  }

  /** Returns the warnings of some nodes, one per line. */
  async warnings(names = this.running): Promise<string> {
    const statuses = await Promise.all(names.map((name) => this.status(name)))
    return statuses.flatMap(({ warnings }) => warnings).join('\n')
  }

  /** Like `warnings`, but includes the conditions that are still only notes. */
  async conditions(names = this.running): Promise<string> {
    const statuses = await Promise.all(names.map((name) => this.status(name)))
    return statuses.flatMap(({ conditions }) => conditions.map(({ text }) => text)).join('\n')
  }

  /** Returns the texts of the events of a type. */
  async events(type: EventType, names = this.running): Promise<string[]> {
    const events = await Promise.all(names.map((name) => this.get<EventJson[]>(name, 'events')))
    return events.flat().flatMap((event) => (event.type === type ? event.why : []))
  }

  /** Makes a request as the client 192.0.2.(10 + `client`). @returns the node that answered */
  request(address = addressesOf(this.site.world.spec)[0]!, client = 0): Promise<string | undefined> {
    const { world } = this.site
    const clients = (this.#clients ??= new ClientMachine(world))
    return new Promise((resolve) =>
      clients.attempt({ service: 'web', address, client }, { target: address, isServable: true }, ({ backend }) =>
        world.scheduler.post(0, undefined, () => resolve(backend)),
      ),
    )
  }

  /** Runs a script with traffic, and expects the invariants to hold. The script must not call `request`. */
  async withTraffic(script: () => Promise<unknown>): Promise<void> {
    const workload = new Workload(this.site)
    await this.pass(4_000)
    const end = this.site.world.history.begin('the script')
    await script()
    end()
    await workload.finish()
    expect(violationsOf(this.site.world.history).map(({ text }) => text)).toEqual([])
  }

  async reload(name: string, changes: object): Promise<void> {
    Object.assign(this.node(name).config, changes)
    await this.post(name, 'reload')
  }

  powerOff(name: string): () => void {
    return this.node(name).kill('power')
  }

  crash(name: string): () => void {
    return this.node(name).kill('daemon')
  }

  /** Begins a planned restart. */
  terminate(name: string): () => void {
    this.node(name).daemon!.signal('SIGTERM')
    return this.node(name).hold('daemon')
  }

  stall(name: string): () => void {
    const { process } = this.node(name).daemon!
    process.stall()
    return () => process.resume()
  }

  unplug(name: string): () => void {
    const { stack } = this.node(name)
    stack.hasCarrier = false
    return () => void (stack.hasCarrier = true)
  }

  drop(rule: DropRule): () => void {
    return this.site.world.topology.fabric.drop(rule)
  }

  /** Drops all frames of a node, which keeps its carrier. */
  isolate(name: string): () => void {
    return this.drop(({ from, to }) => from === name || to === name)
  }

  /** Drops the matching frames between some nodes and the others. */
  partition(side: readonly string[], matches: (frame: Uint8Array) => boolean = () => true): () => void {
    return this.drop(
      ({ from, to }, frame) =>
        this.names.includes(from) &&
        this.names.includes(to) &&
        side.includes(from) !== side.includes(to) &&
        matches(frame),
    )
  }
}
