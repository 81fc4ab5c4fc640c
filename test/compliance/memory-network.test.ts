import { VirtualClock } from '../../lab/simulate/virtual-clock.ts'
import { MemoryNetwork, MemoryWorld } from './memory-network.ts'
import { networkCompliance } from './network-suite.ts'
import { virtualTime } from './virtual-time.ts'

networkCompliance('in memory', () => {
  const clock = new VirtualClock()
  const world = new MemoryWorld(clock)
  let count = 0
  return {
    ...virtualTime(clock),
    create: ({ key = '' } = {}) => {
      const number = ++count
      const address = `10.1.0.${number}:7600`
      const network = new MemoryNetwork(world, `peer-${number}`, address, key)
      return Promise.resolve({ network, address })
    },
    cut: (a, b) => world.cut(a, b),
    heal: () => world.heal(),
    close: async () => {
      for (const network of world.listening.values()) await network.stop()
    },
  }
})
