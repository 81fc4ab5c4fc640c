import { beforeEach, describe, expect, it, vi } from 'vitest'
import { udpPacket } from '../../../../../lab/harness/packets.ts'
import { decodePage, type HandedFlow } from '../../../../../node/features/flows/sync/flow-messages.ts'
import { PEER_COPIES_MAX } from '../../../../../node/features/flows/sync/session-copies.ts'
import { acknowledge, flowOf, pageOf, SyncBench, VIP } from './sync-bench.ts'

let a: SyncBench
beforeEach(async () => {
  a = await SyncBench.start()
  await a.pass()
})

const sessionOf = (port: number): HandedFlow => ({ ...flowOf(port, 'confirmed'), ages: { firstMs: 9_000, lastMs: 0 } })

async function takeAddress(): Promise<string[]> {
  a.view.entryNodes = new Map([[VIP, '2']])
  await a.pass(1_500)
  return await a.flows()
}

it('a local session is reported at once, and again to a restarted standby; a short flow never is', async () => {
  a.view.standbysOf = () => ({ ids: ['id-b'], daemons: 'first' })
  a.asks.prepare('id-b', 'sessions', acknowledge)
  for (const [sourcePort, ageMs] of [
    [1, 2_500],
    [1, 0],
    [2, 0],
  ] as const) {
    const packet = udpPacket({ source: '10.9.0.9', sourcePort, destination: VIP, destinationPort: 80 })
    a.datapath.core.decide(packet, 0, packet.length, true, true, a.now() - ageMs)
  }
  const reported = () => a.sent('sessions').flatMap(({ bytes }) => decodePage(bytes)!.flows)
  a.emit('sessions', a.datapath.core.sessions.drain()!, a.now())
  expect(reported()).toMatchObject([{ clientPort: 1 }])
  await a.pass(1_000)
  reported()
  await a.pass(5_000)
  expect(reported()).toEqual([])
  a.view.standbysOf = () => ({ ids: ['id-b'], daemons: 'second' })
  await a.pass()
  expect(reported()).toMatchObject([{ clientPort: 1 }])
})

it('the first session of another address causes no scan of the flow table', async () => {
  const report = async (address: number) => {
    a.emit('sessions', Uint32Array.of(0x0a09_0009, address, 80, a.now() - 2_500), a.now())
    await a.pass(2_000)
  }
  await report(0x0a08_0001)
  const scan = vi.spyOn(a.datapath, 'exportFlows')
  await report(0x0a08_0002)
  expect(scan).not.toHaveBeenCalled()
})

describe("the copy of a dead peer's session", () => {
  beforeEach(async () => {
    await a.asks.ask('id-b', 'sessions', pageOf([sessionOf(1), flowOf(2), { ...sessionOf(3), servicePort: 22 }]))
    a.set('b', 'dead')
    await a.pass()
  })

  it('is used once the address has moved and the host has responded', async () => {
    a.view.hostOf = () => 'unknown'
    expect([await takeAddress(), a.handoff.isWaiting]).toEqual([[], true])
    a.view.hostOf = () => 'up'
    expect([await takeAddress(), a.handoff.isWaiting]).toEqual([['1 b confirmed'], false])
  })

  it('waits for the daemon if its host responds after it was confirmed down', async () => {
    a.view.hostOf = () => 'gone'
    await takeAddress()
    a.view.hostOf = () => 'up'
    expect([await takeAddress(), a.handoff.isWaiting]).toEqual([[], false])
    a.set('b', 'alive')
    expect(await takeAddress()).toEqual(['1 b confirmed'])
  })

  it.each<[string, () => unknown]>([
    ['its host is confirmed down', () => (a.view.hostOf = () => 'gone')],
    ['its host has rebooted', () => a.publish(2)],
    ['it has expired', () => vi.advanceTimersByTime(301_000)],
  ])('is not used if %s', async (_name, change) => {
    change()
    expect([await takeAddress(), a.handoff.isWaiting]).toEqual([[], false])
  })

  it.each([
    ['dead', 1],
    ['alive', 0],
  ] as const)('at a floating IP is released after a minute: the peer is %s', async (status, count) => {
    const forget = vi.spyOn(a.datapath.transfer, 'forget')
    a.view.isFloatingIp = () => true
    await takeAddress()
    a.set('b', status)
    await a.pass(58_000)
    expect(forget).not.toHaveBeenCalled()
    await a.pass(1_000)
    expect(await a.flows()).toHaveLength(1 - count)
  })
})

it.each([
  ['uses a copy that arrives just before', -200, ['1 b confirmed']],
  ['uses a copy that arrives just after', 200, ['1 b confirmed']],
  ['only stores a copy that arrives long after', 5_000, []],
])("an entry node %s its peer's return", async (_name, delayMs, flows) => {
  a.set('b', 'dead')
  await takeAddress()
  const steps = [async () => a.set('b', 'alive'), () => a.asks.ask('id-b', 'sessions', pageOf([sessionOf(1)]))]
  for (const step of delayMs < 0 ? steps.toReversed() : steps) {
    await step()
    await a.pass(Math.abs(delayMs))
  }
  expect(await a.flows()).toEqual(flows)
  const take = vi.spyOn(a.datapath.transfer, 'take')
  await a.pass()
  expect(take).not.toHaveBeenCalled()
})

it("a peer's latest copies are kept, and do not evict another peer's", async () => {
  await a.asks.ask('id-c', 'sessions', pageOf([sessionOf(7)]))
  for (let from = 1; from < 20_000; from += 4_000)
    await a.asks.ask('id-b', 'sessions', pageOf(Array.from({ length: 4_000 }, (_, i) => sessionOf(from + i))))
  const take = vi.spyOn(a.datapath.transfer, 'take').mockResolvedValue({ taken: 0, refused: 0 })
  await takeAddress()
  const imported = take.mock.calls.slice(0, 2).map(([{ ports }]) => [ports.length, ports.at(-1)! >>> 16])
  expect(imported).toEqual([
    [1, 7],
    [PEER_COPIES_MAX, 20_000],
  ])
})
