/** TCP flows that begin, end or become idle after the pull. */
import { beforeEach, describe, expect, it, vi } from 'vitest'
import { ENDED_WORDS, rowsOf, TUPLE_WORDS } from '../../../../../datapath/flows/transfer.ts'
import { decodeFlows } from '../../../../../node/features/flows/sync/flow-lookup.ts'
import {
  decodeEnded,
  encodeEnded,
  encodePullRequest,
  MESSAGE_FLOWS_MAX,
  SUBSCRIPTION_MS,
} from '../../../../../node/features/flows/sync/flow-messages.ts'
import { acknowledge, ADDRESS, CLIENT, flowOf, never, pageOf, refuse, SyncBench, VIP } from './sync-bench.ts'

let a: SyncBench
beforeEach(async () => {
  a = await SyncBench.start()
  await a.pass()
})

const ended = (count: number, address = ADDRESS) =>
  Uint32Array.from(Array.from({ length: count }, (_, i) => [CLIENT, address, ((i + 1) << 16) | 80, 7]).flat())
const portsOf = (request: Uint8Array) => rowsOf(decodeFlows(request)!.flows, TUPLE_WORDS).map((row) => row[2]! >>> 16)

function hasSockets(id: string, ports: number[]): void {
  a.asks.prepare(id, 'who', (_, bytes) =>
    Uint8Array.of(1, 0, 0, 0, ...portsOf(bytes).map((one) => +ports.includes(one))),
  )
}

describe('ended local connections', () => {
  async function reports(ms: number): Promise<string[]> {
    await a.pass(ms)
    return a.sent('over').map(({ to, atMs, bytes }) => `${to} ${atMs}: ${decodeEnded(bytes)!.length / ENDED_WORDS}`)
  }

  it('are reported to the entry nodes of their address, in paced messages', async () => {
    a.view.othersAnnouncing = (address) => ['id-b', 'id-c'].slice(0, address)
    for (const id of ['id-b', 'id-c']) a.asks.prepare(id, 'over', acknowledge)
    a.emit('ended', Uint32Array.from([...ended(3_000, 1), ...ended(3, 2), ...ended(4, 0)]), 0)
    expect(await reports(1_000)).toEqual(['b 0: 2048', 'c 0: 3', 'b 100: 955'])
    expect(a.handoff.figures()).toMatchObject({ endsTold: 3_006, endsMissed: 0 })
  })

  it('are reported until the peer acknowledges them', async () => {
    a.asks.prepare('id-b', 'over', () => (Date.now() < 500 ? refuse() : acknowledge()))
    a.emit('ended', ended(2), 0)
    expect(await reports(2_000)).toEqual(['b 0: 2', 'b 250: 2', 'b 500: 2'])
  })

  it('are dropped when the backlog for a slow peer is full', () => {
    a.asks.prepare('id-b', 'over', never)
    a.emit('ended', ended(65_540), 0)
    expect(a.handoff.figures()).toMatchObject({ endsMissed: 4 })
  })
})

describe('redirected flows', () => {
  beforeEach(async () => {
    a.asks.prepare('id-b', 'pull', () => pageOf([flowOf(1), flowOf(2)]))
    a.asks.prepare('id-c', 'pull', () => pageOf([flowOf(3)]))
    a.handoff.begin(VIP, 1)
    await a.pass()
    a.handoff.end(VIP)
  })

  it('are ended only by their backend node, at a limited rate', async () => {
    const report = (id: string) => a.asks.ask(id, 'over', encodeEnded(ended(MESSAGE_FLOWS_MAX)))
    await expect(report('id-x')).rejects.toThrow('no flows were redirected to the sender')
    await Promise.all(Array.from({ length: 19 }, () => report('id-b')))
    await expect(report('id-b')).rejects.toThrow('flow rate limit exceeded')
    expect(await a.flows()).toEqual(['1 b fin', '2 b fin', '3 c established'])
    expect(a.handoff.figures()).toMatchObject({ endsHeard: 2 })
  })

  it.each(['alive', 'dead'] as const)('that are idle end only if their node denies them (c is %s)', async (status) => {
    hasSockets('id-b', [2])
    a.set('c', status)
    await a.pass(59_000)
    expect(a.sent('who')).toEqual([])
    await a.pass(125_000)
    expect(await a.flows()).toEqual(['1 b fin', '2 b established', '3 c established'])
    const requests = a.sent('who').flatMap(({ to, bytes }) => (to === 'b' ? portsOf(bytes).join() : []))
    expect(requests).toEqual(['1,2', '2'])
  })

  it.each(['alive', 'dead'] as const)('survive a reboot if their node confirms them in 3 s (was %s)', async (was) => {
    a.set('b', was)
    expect(a.handoff.uncheckedReboots).toEqual([])
    hasSockets('id-b', [2])
    a.publish(2)
    a.view.hasRebooted = () => true
    for (const name of ['b', 'c']) a.set(name, 'alive', { bootId: 'next' })
    expect(a.handoff.uncheckedReboots).toEqual(['id-b', 'id-c'])
    await a.pass(2_999)
    expect(a.handoff.uncheckedReboots).toEqual(['id-c'])
    const filter = { destination: { index: 1, generation: 2 } }
    expect([...(await a.datapath.exportFlows({ filter, from: 0, limit: 9 })).ports]).toEqual([(2 << 16) | 80])
    await a.pass(1)
    expect(a.handoff.uncheckedReboots).toEqual([])
  })
})

it('an idle node sends no request and scans no flow table', async () => {
  const exported = vi.spyOn(a.datapath, 'exportFlows')
  await a.pass(61_000)
  expect([a.asks.asked, exported.mock.calls, vi.getTimerCount()]).toEqual([[], [], 0])
})

describe('a pull subscribes to new flows', () => {
  const request = { address: ADDRESS, epoch: 1, rewritten: false, udpSessions: 'none', list: 0, page: 0 } as const
  const pull = (id: string) => a.asks.ask(id, 'pull', encodePullRequest(request))

  it('and is answered only when the datapath reports them', async () => {
    const { promise, resolve } = Promise.withResolvers<void>()
    const watch = vi.spyOn(a.datapath.transfer, 'watch').mockReturnValue(promise)
    let answered = 0
    for (const id of ['id-b', 'id-c']) void pull(id).then(() => answered++)
    await a.pass()
    expect(answered).toBe(0)
    resolve()
    await a.pass()
    expect([answered, watch.mock.calls.length]).toEqual([2, 1])
  })

  it('and a failed update of the datapath is repeated', async () => {
    const watch = vi.spyOn(a.datapath.transfer, 'watch').mockImplementationOnce(refuse)
    await expect(pull('id-b')).rejects.toThrow('not now')
    await a.pass(SUBSCRIPTION_MS + 100)
    expect(watch.mock.calls.flat()).toEqual([[ADDRESS], [ADDRESS], []])
  })

  it.each([
    [1_000, 10_000],
    [15_000, 18_000],
    [19_000, 20_000],
  ])('and a peer that gets the address after %i ms gets reports for %i ms', async (movedMs, endMs) => {
    a.view.othersAnnouncing = () => (Date.now() > movedMs ? ['id-b'] : [])
    a.asks.prepare('id-b', 'late', acknowledge)
    void pull('id-b')
    for (const ms of [endMs - 100, 200]) {
      await a.pass(ms)
      a.emit('new', Uint32Array.of(CLIENT, ADDRESS, (1 << 16) | 80), 0)
    }
    await a.pass(100)
    expect(a.sent('late').map(({ atMs }) => atMs)).toEqual([endMs - 100])
  })
})
