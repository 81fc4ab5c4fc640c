/** When UDP sessions are pulled, and from which peers. */
import { describe, expect, it } from 'vitest'
import { UdpSessionSync } from '../../../../../node/features/flows/sync/udp-session-sync.ts'

const P = '10.1.0.101'

class Bench {
  nowMs = 0
  readonly entryNodes = new Map([[P, 'first']])
  isAnycast = true
  peers = ['b']
  isPulling = false
  /** Started pulls, as "TIME PEER". */
  readonly pulls: string[] = []
  response = Promise.resolve(true)
  isWanted = (): boolean => false
  readonly #sync = new UdpSessionSync({
    view: () => ({ entryNodes: this.entryNodes, isAnycast: () => this.isAnycast }),
    livePeers: () => this.peers,
    isPulling: () => this.isPulling,
    pull: (_address, member, isWanted) => {
      this.pulls.push(`${this.nowMs} ${member}`)
      this.isWanted = isWanted
      return this.response
    },
  })

  async runUntil(endMs: number): Promise<string[]> {
    for (; this.nowMs < endMs; this.nowMs += 500) {
      this.#sync.tick(this.nowMs)
      await new Promise((resolve) => setImmediate(resolve))
    }
    return this.pulls.splice(0)
  }
}

describe('UDP sessions', () => {
  it('of an anycast VIP are pulled after each change of its entry nodes', async () => {
    const bench = new Bench()
    expect(await bench.runUntil(60_000)).toEqual(['0 b', '1000 b', '4000 b', '20000 b', '35000 b'])
    bench.entryNodes.set(P, 'second')
    bench.peers = ['b', 'c']
    expect(await bench.runUntil(61_000)).toEqual(['60000 b', '60000 c'])
  })

  it('are pulled at most once a second while nodes flap', async () => {
    const bench = new Bench()
    const pulls: string[] = []
    for (let ms = 500; ms <= 2_500; ms += 500) {
      bench.entryNodes.set(P, String(ms))
      pulls.push(...(await bench.runUntil(ms)))
    }
    expect(pulls).toEqual(['0 b', '1000 b', '2000 b'])
  })

  it('of a floating VIP are pulled only while this node owns it', async () => {
    const bench = new Bench()
    bench.isAnycast = false
    expect(await bench.runUntil(2_000)).toEqual(['1000 b'])
    expect(bench.isWanted()).toBe(true)
    bench.entryNodes.clear()
    expect(await bench.runUntil(60_000)).toEqual([])
    expect(bench.isWanted()).toBe(false)
  })

  it('are pulled from a peer only after the flow sync from that peer has ended', async () => {
    const bench = new Bench()
    bench.isPulling = true
    expect(await bench.runUntil(6_000)).toEqual([])
    bench.isPulling = false
    expect(await bench.runUntil(10_000)).toEqual(['6000 b'])
  })

  it('are pulled from a slow peer one pull at a time', async () => {
    const bench = new Bench()
    const { promise, resolve } = Promise.withResolvers<boolean>()
    bench.response = promise
    await bench.runUntil(2_000)
    bench.entryNodes.set(P, 'second')
    expect(await bench.runUntil(8_000)).toEqual([])
    resolve(true)
    expect(await bench.runUntil(10_000)).toEqual(['8500 b'])
  })

  it('are pulled again after a failure, for a limited time', async () => {
    const bench = new Bench()
    bench.isAnycast = false
    await bench.runUntil(4_000)
    bench.response = Promise.resolve(false)
    expect(await bench.runUntil(5_000)).toEqual(['4000 b', '4500 b'])
    expect((await bench.runUntil(60_000)).at(-1)).toBe('35000 b')
  })
})
