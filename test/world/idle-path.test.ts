/** The first clients after a path has failed in an idle cluster. */
import { expect, it } from 'vitest'
import { inCluster } from './cluster.ts'

const isTunneled = (frame: Uint8Array): boolean => frame[12] === 8 && frame[13] === 0 && frame[23] === 4

it.each([
  ['above-average', 'requests'],
  ['router', 'requests'],
  ['router', 'flows'],
] as const)('no client waits 2.75 s after the failure (%s, %s)', { tags: 'long' }, (policy, load) =>
  inCluster({ mode: 'node-ip', load, config: { policy: { name: policy } } }, async (cluster) => {
    const burst = async () => {
      const backends: unknown[] = Array.from({ length: 12 }, () => 'none')
      for (const i of backends.keys()) void cluster.request().then((backend) => (backends[i] = backend))
      await cluster.pass(900)
      return backends
    }
    for (const phaseMs of [0, 500, 1_000, 1_500]) {
      await cluster.pass(40_000)
      expect(await burst()).toContain('h3')
      await cluster.pass(25_000 + phaseMs)
      const repair = cluster.partition(['h3'], isTunneled)
      await cluster.pass(2_750)
      expect(await burst()).not.toContain('none')
      repair()
    }
  }),
)
