/** Which pulls start when, and how long flow misses are held for them. */
import { beforeEach, describe, expect, it, vi } from 'vitest'
import { HOLD_MS } from '../../../../../node/features/flows/sync/entry-flows.ts'
import { decodePullRequest } from '../../../../../node/features/flows/sync/flow-messages.ts'
import { flowOf, never, pageOf, refuse, SyncBench, VIP } from './sync-bench.ts'

let a: SyncBench
beforeEach(async () => void (a = await SyncBench.start()))

const B = { id: 'id-b', name: 'b', why: 'drained' } as const
const action = (): string => a.handoff.flowMissesOf(VIP).do

/** Lets time pass. @returns the pulls as "PEER TIME", with a star if they request redirected flows */
async function pulls(ms = 0): Promise<string[]> {
  await a.pass(ms)
  return a.sent('pull').map(({ to, atMs, bytes }) => `${to} ${atMs}${decodePullRequest(bytes)!.rewritten ? '*' : ''}`)
}

describe('the flow sync for an address', () => {
  it('pulls once from every live peer, also if a suspicion is refuted', async () => {
    a.set('b', 'suspect')
    a.set('c', 'dead')
    for (const epoch of [1, 2]) a.handoff.begin(VIP, epoch)
    expect(action()).toBe('hold')
    expect([await pulls(), action()]).toEqual([['b 0'], 'ask'])
    a.set('b', 'alive')
    expect([await pulls(5_000), vi.getTimerCount()]).toEqual([[], 0])
  })

  it('holds flow misses for 3 s, awaits a failing peer for 15 s, and pulls until it responds', async () => {
    a.asks.prepare('id-b', 'pull', refuse)
    a.handoff.begin(VIP, 1)
    for (const [ms, then] of [
      [HOLD_MS - 1, 'hold'],
      [1, 'wait'],
      [12_000, 'ask'],
    ] as const) {
      await a.pass(ms)
      expect(action()).toBe(then)
    }
    await a.pass(15_000)
    await expect(a.asks.ask('id-b', 'late', pageOf())).rejects.toThrow('has already ended')
    a.asks.prepare('id-b', 'pull', () => pageOf([flowOf(1)]))
    await a.pass(10_000)
    expect(await a.flows()).toEqual(['1 b established'])
    expect(a.handoff.figures()).toMatchObject({ pulls: 3, pullsGivenUp: 1, pullsAnswered: 2 })
  })

  it('learns of a reused client port while a failback waits for an unreachable peer', async () => {
    a.asks.prepare('id-c', 'pull', () => pageOf([flowOf(1)]))
    a.set('d', 'alive')
    a.asks.prepare('id-d', 'pull', refuse)
    a.handoff.begin(VIP, 1)
    await a.pass(17_000)
    expect(await a.flows()).toEqual(['1 c established'])
    await a.asks.ask('id-b', 'late', pageOf([flowOf(1, 'half-open')]))
    expect(await a.flows()).toEqual([])
    await a.pass(5_000)
    await expect(a.asks.ask('id-b', 'late', pageOf())).rejects.toThrow('has already ended')
  })

  it('stops pulling from a peer that sends endless pages', async () => {
    a.asks.prepare('id-b', 'pull', (_, bytes) => pageOf([], { next: decodePullRequest(bytes)!.page + 1 }))
    a.handoff.begin(VIP, 1)
    await pulls(1_000)
    expect([await pulls(5_000), action()]).toEqual([[], 'ask'])
  })

  it('does not wait for a peer that is gone', async () => {
    a.asks.prepare('id-b', 'pull', never)
    a.handoff.begin(VIP, 1)
    await a.pass(200)
    a.set('b', 'dead')
    expect(a.handoff.isPulledFromAll(VIP)).toBe(true)
  })

  it.each(['dead', 'forgotten'] as const)('pulls again from a peer that was %s, without a hold', async (status) => {
    a.handoff.begin(VIP, 1)
    a.set('b', status)
    await pulls(100)
    a.set('b', 'alive')
    expect([action(), await pulls(1_000), action()]).toEqual(['wait', ['b 600'], 'ask'])
  })

  it('pulls at once from a peer that returned before it began', async () => {
    for (const status of ['alive', 'dead', 'alive'] as const) {
      a.set('c', status)
      await a.pass()
    }
    a.handoff.begin(VIP, 1)
    expect(await pulls()).toEqual(['b 0', 'c 0'])
  })

  it('removes the old entries for a dead peer only before its first pull', async () => {
    const forget = vi.spyOn(a.datapath.transfer, 'forget')
    const sinceMs = a.now()
    a.set('c', 'dead')
    a.handoff.begin(VIP, 1)
    await pulls(100)
    a.set('c', 'alive')
    expect(await pulls()).toEqual(['c 100'])
    expect(forget.mock.calls.flat()).toMatchObject([
      { destinations: [{ index: 1 }] },
      { destinations: [{ index: 2 }], sinceMs },
    ])
  })

  it('requests redirected flows from the latest claimant, and from a previous owner that is named later', async () => {
    a.set('b', 'alive', { announces: [{ address: VIP, epoch: 3 }] })
    a.set('c', 'alive', { announces: [{ address: VIP, epoch: 4 }] })
    a.handoff.begin(VIP, 5)
    a.asks.prepare('id-b', 'pull', never)
    a.handoff.begin(VIP, 6, B)
    expect([await pulls(200), action()]).toEqual([['b 0', 'c 0*', 'b 0*'], 'hold'])
  })

  it('ignores the pulls of an earlier sync', async () => {
    a.handoff.begin(VIP, 1)
    a.handoff.end(VIP)
    a.asks.prepare('id-b', 'pull', never)
    a.handoff.begin(VIP, 2)
    await a.pass(200)
    expect(action()).toBe('hold')
  })
})

describe('UDP sessions', () => {
  const change = (nodes: string): void => void (a.view.entryNodes = new Map([[VIP, nodes]]))

  beforeEach(() => {
    a.set('c', 'dead')
    a.view.isAnycast = () => true
    change('first')
  })

  it('of an anycast VIP are pulled until each change of its entry nodes has settled', async () => {
    expect(await pulls(60_000)).toEqual(['b 0', 'b 1000', 'b 4000', 'b 16000', 'b 35000'])
    change('second')
    expect(await pulls()).toEqual(['b 60000'])
  })

  it('are pulled at most once a second while nodes flap', async () => {
    for (let i = 0; i < 5; i++) {
      change(String(i))
      await a.pass(500)
    }
    expect(await pulls()).toEqual(['b 0', 'b 1000', 'b 2000'])
  })

  it('of a floating VIP are pulled only while this node owns it', async () => {
    a.view.isAnycast = () => false
    expect(await pulls(2_000)).toEqual(['b 1000'])
    a.view.entryNodes = new Map()
    expect(await pulls(5_000)).toEqual([])
  })

  it.each([true, false])('are pulled from a slow peer one pull at a time (with a flow sync: %s)', async (hasSync) => {
    a.asks.prepare('id-b', 'pull', never)
    if (hasSync) a.handoff.begin(VIP, 1)
    await a.pass(2_000)
    change('second')
    expect(await pulls(5_000)).toEqual(['b 0'])
  })

  it('are pulled until the peer responds', async () => {
    a.asks.prepare('id-b', 'pull', refuse)
    await pulls(60_000)
    a.asks.prepare('id-b', 'pull', () => pageOf())
    expect(await pulls(60_000)).toHaveLength(1)
  })
})
