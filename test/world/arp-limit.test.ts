/** Many VIPs behind a switch that limits each port's ARP rate. */
import { expect, it } from 'vitest'
import { parseArp } from '../../datapath/packet/arp.ts'
import { ROUTER } from '../../lab/world/network/router.ts'
import { TokenBuckets } from '../../system/token-bucket.ts'
import { inCluster, type Cluster } from './cluster.ts'

const VIPS = Array.from({ length: 40 }, (_, i) => `10.1.0.${128 + i}`)

const isArp = (frame: Uint8Array): boolean => parseArp(frame) !== undefined

/** Runs a script while h1 owns the VIPs, the router has cached them, and the limit applies. */
function behindLimit(perSecond: number, burst: number, script: (cluster: Cluster) => Promise<void>): Promise<void> {
  const prepare = (cluster: Cluster) => Object.assign(cluster.node('h1').config, { published: VIPS })
  return inCluster({ vips: 0, config: { publishedRanges: ['10.1.0.128/26'] }, prepare }, async (cluster) => {
    await cluster.pass(5_000)
    const ports = new TokenBuckets(perSecond, burst)
    // The rule sees a broadcast once for each receiver.
    const verdicts = new Map<string, boolean>()
    cluster.drop(({ from }, frame) => {
      const { nowMs } = cluster
      const key = `${from} ${nowMs} ${frame.join()}`
      return from !== ROUTER && isArp(frame) && verdicts.getOrInsertComputed(key, () => !ports.take(from, nowMs))
    })
    await script(cluster)
  })
}

async function expectAllServed(cluster: Cluster): Promise<void> {
  const isServed = async (vip: string): Promise<boolean> => (await cluster.request(vip)) !== undefined
  const served = await Promise.all(VIPS.map(isServed))
  expect(VIPS.filter((_, i) => !served[i])).toEqual([])
}

it('all VIPs fail over', { tags: 'long' }, () =>
  behindLimit(15, 5, async (cluster) => {
    cluster.powerOff('h1')
    await cluster.pass(15_000)
    await expectAllServed(cluster)
  }),
)

it('a stopping owner forwards until the router has learned all VIPs', () =>
  behindLimit(15, 5, async (cluster) => {
    await cluster.post('h1', 'stop')
    cluster.node('h1').hold('daemon')
    await cluster.within(60_000, () => !cluster.running.includes('h1'))
    await expectAllServed(cluster)
  }))

it('an owner that has lost only gossip keeps its VIPs', { tags: 'long' }, () =>
  behindLimit(50, 25, async (cluster) => {
    cluster.partition(['h1'], (frame) => !isArp(frame))
    await cluster.pass(20_000)
    for (const peer of ['h2', 'h3']) {
      const { addresses } = await cluster.status(peer)
      expect(addresses.filter(({ here }) => here)).toEqual([])
    }
  }),
)
