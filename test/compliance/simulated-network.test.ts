/** The network compliance suite on the gossip transport of the simulated hosts. */
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { GossipNetwork } from '../../lab/world/host/gossip-network.ts'
import { Stack } from '../../lab/world/machine/stack.ts'
import { DEFAULT_SITE } from '../../lab/world/spec.ts'
import { SimulatedProcess } from '../../lab/world/time/scheduler.ts'
import { World } from '../../lab/world/world.ts'
import { networkCompliance, type NetworkHarness } from './network-suite.ts'

function harness(): NetworkHarness {
  const world = new World(DEFAULT_SITE, 1)
  const { scheduler, topology } = world
  const pass = (ms: number) => scheduler.run(scheduler.sleep(ms), ms + 1)
  const addresses = new Map<string, string>()
  let cut: (string | undefined)[] = []
  topology.fabric.drop(({ from, to }) => cut.includes(addresses.get(from)) && cut.includes(addresses.get(to)))
  return {
    pass,
    async until(what, condition, withinMs = 20_000) {
      for (const endMs = scheduler.now() + withinMs; !condition(); await pass(5))
        if (scheduler.now() > endMs) throw new Error(`not within ${withinMs} ms: ${what}`)
    },
    async create({ key = '' } = {}) {
      const [id, address] = [`h${addresses.size + 1}`, `10.1.0.${addresses.size + 1}:${GOSSIP_PORT}`]
      addresses.set(id, address)
      const stack = new Stack(id, topology.nics.get(id)!, scheduler, world.random(id))
      const options = { id, clusterKeys: [Buffer.from(key)], port: GOSSIP_PORT, handshakeMs: 2_000 }
      return { network: new GossipNetwork(options, stack, new SimulatedProcess(scheduler)), address }
    },
    cut: (a, b) => void (cut = [a, b]),
    heal: () => void (cut = []),
    close: async () => undefined,
  }
}

networkCompliance('simulated host', harness)
