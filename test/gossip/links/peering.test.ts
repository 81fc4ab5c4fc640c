/** Several connections to one peer: which is active, how long the others stay open, and which takes over. */
import { beforeEach, expect, test } from 'vitest'
import { lanConfig } from '../../../gossip/config.ts'
import { PeerLink, Peering } from '../../../gossip/links/peering.ts'

const config = lanConfig()
let first: PeerLink
let peering: Peering

/** Makes a link from peer `z` to us, `m`: an outbound link is the lower id's. */
function linkAt(nowMs: number, direction: 'inbound' | 'outbound' = 'outbound'): PeerLink {
  return new PeerLink(
    { peer: 'z', address: '10.0.0.1:7600', direction, send: () => true, abort: () => undefined },
    nowMs,
  )
}

beforeEach(() => {
  first = linkAt(0)
  peering = new Peering('m', first, config)
})

test('a redundant connection stays open for 500 ms for frames in flight', () => {
  expect(peering.settle(linkAt(100)).isNewer).toBe(true)
  expect(peering.dueMs(true)).toBe(600)
  expect([peering.over(599), peering.over(600)]).toEqual([[], [first]])
})

test('an unresponsive connection is closed as soon as it is replaced', () => {
  first.sent(true, 0)
  expect(peering.inspect(true, 2_001 + config.silentStreamMs)).toBe('silent')
  peering.settle(linkAt(5_000))
  expect(peering.over(5_000)).toEqual([first])
})

test('a healthy redundant connection takes over permanently when the active one closes', () => {
  const second = linkAt(100)
  peering.settle(second)
  expect(peering.end(second)).toBe(true)
  expect([peering.current, peering.over(1e9), peering.links]).toEqual([first, [], [first]])
  expect(peering.end(first), 'none is left').toBe(false)
})

test('a redundant connection that is due for renewal does not take over', () => {
  first.renew(50, 1_000)
  const second = linkAt(3_000)
  peering.settle(second)
  expect(peering.end(second)).toBe(false)
})

test('the oldest redundant connection is closed at the limit', () => {
  const excess = [100, 200, 300, 400].map((atMs) => peering.settle(linkAt(atMs)).excess)
  expect(excess).toEqual([undefined, undefined, undefined, first])
})

test('the response timeout doubles for each unresponsive replacement, until one is healthy for 10 s', () => {
  const patience: number[] = []
  let nowMs = 0
  for (let turn = 0; turn < 6; turn++) {
    nowMs += 5_000
    peering.current.sent(true, nowMs)
    patience.push(peering.dueMs(true) - nowMs)
    nowMs = peering.dueMs(true)
    expect(peering.inspect(true, nowMs)).toBe('silent')
    peering.settle(linkAt(nowMs))
    for (const link of peering.over(nowMs)) peering.end(link)
  }
  expect(patience.map((ms) => ms / config.silentStreamMs)).toEqual([1, 2, 4, 8, 16, 16])
  peering.settle(linkAt(nowMs + 10_000))
  peering.current.sent(true, nowMs + 20_000)
  peering.end(peering.links[0]!)
  expect(peering.dueMs(true) - nowMs - 20_000).toBe(config.silentStreamMs)
})
