/** A simulated site: the nodes in their world. `simulate` runs a script against one. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { formatIpv4, parseIpv4 } from '../../system/ip/ip-text.ts'
import { CloudApi } from './cloud/api.ts'
import { Cloud } from './cloud/cloud.ts'
import { SimulatedNode } from './machine/node.ts'
import { routeAnycast } from './network/ecmp.ts'
import { addressesOf, DNS_NAME, nodesOf, type SiteSpec } from './spec.ts'
import { installVirtualTime } from './time/virtual-time.ts'
import { World } from './world.ts'

/** Catches a script that waits forever. */
const RUN_MS_MAX = 4 * 3_600_000
const POLL_MS = 100
/** A minority removes an address from DNS only after this time. */
const DNS_MINORITY_MS = 30_000

export class Site {
  readonly world: World
  readonly cloud: Cloud
  readonly api: CloudApi
  readonly nodes: readonly SimulatedNode[]

  constructor(world: World) {
    const { spec, topology, history } = world
    const addresses = addressesOf(spec)
    this.world = world
    this.cloud = new Cloud(world)
    this.api = new CloudApi(world, this.cloud)
    this.nodes = nodesOf(spec).map((node) => new SimulatedNode(world, node))
    history.extraMs.set(DNS_NAME, DNS_MINORITY_MS)
    if (spec.hooks) history.voters.push(...this.nodes.map(({ name }) => name))
    if (spec.mode === 'anycast') routeAnycast(world, parseIpv4(addresses[0]!), this.nodes)
    if (spec.mode === 'floating-ip') for (const address of addresses) history.extraMs.set(address, spec.moves.moveMs)
    if (spec.mode !== 'floating-vip' || spec.hooks) return
    topology.router.onLearned = (address, machine) => {
      if (addresses.includes(formatIpv4(address))) world.place(formatIpv4(address), machine)
    }
  }

  node(name: string): SimulatedNode {
    const found = this.nodes.find((node) => node.name === name)
    if (found === undefined) throw new Error(`the site has no node ${name}`)
    return found
  }

  pass(ms: number): Promise<void> {
    return this.world.scheduler.sleep(ms)
  }

  /** Lets time pass until a condition holds. @returns the time that this took @throws Error after `limitMs` */
  async until(what: string, holds: () => boolean | Promise<boolean>, limitMs = 300_000): Promise<number> {
    const { now } = this.world.scheduler
    const startedMs = now()
    while (!(await holds())) {
      if (now() - startedMs > limitMs) throw new Error(`not within ${limitMs / 1_000} virtual seconds: ${what}`)
      await this.pass(POLL_MS)
    }
    return now() - startedMs
  }
}

/** Powers on a site, and runs a script in its virtual time. The script may wait only for the site. */
export async function simulate<T>(spec: SiteSpec, seed: number, script: (site: Site) => Promise<T>): Promise<T> {
  const world = new World(spec, seed)
  const unhandled = (error: unknown): void => world.fail('daemon', error)
  // The run never yields to the event loop, so no other code sees virtual time.
  await nextTurn()
  process.on('unhandledRejection', unhandled)
  const restore = installVirtualTime(world.scheduler, world.random('daemons'))
  try {
    return await world.scheduler.run(script(new Site(world)), RUN_MS_MAX)
  } finally {
    restore()
    await nextTurn()
    process.off('unhandledRejection', unhandled)
  }
}
