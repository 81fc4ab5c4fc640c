/** What all parts of a simulated site share: time, random numbers, the network, and the records of the run. */
import { errorLines } from '../../node/base/errors.ts'
import { History } from '../invariants/history.ts'
import { type Random, randomStream } from '../simulate/random.ts'
import { Topology } from './network/topology.ts'
import type { SiteSpec } from './spec.ts'
import { Scheduler } from './time/scheduler.ts'
import { Timeline } from './timeline.ts'

export class World {
  readonly spec: SiteSpec
  readonly seed: number
  readonly scheduler = new Scheduler()
  readonly timeline = new Timeline(this.scheduler.now)
  readonly history = new History(this.scheduler.now)
  readonly topology: Topology
  /** Node names by id. */
  readonly names = new Map<string, string>()
  /** The errors that ended a daemon or an operation. No fault of the simulator excuses one. */
  readonly errors: string[] = []

  constructor(spec: SiteSpec, seed: number) {
    this.spec = spec
    this.seed = seed
    this.topology = new Topology(spec, this.scheduler)
  }

  /** Returns a component's own stream of random numbers. */
  random(label: string): Random {
    return randomStream(this.seed, label)
  }

  /** Records the node at which an address arrives, or that serves a role. */
  place(subject: string, node: string): void {
    if (this.history.place(subject, node)) this.timeline.add('moved', `${subject} is at ${node}`)
  }

  fail(source: string, error: unknown): void {
    this.timeline.add(source, `FAILED: ${error instanceof Error ? error.stack : String(error)}`)
    this.errors.push(`${source}: ${errorLines(error).join(' ')}`)
  }
}
