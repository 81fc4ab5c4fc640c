/**
 * Notifications about ended connections: which peers get them, how they are batched, and how slow or older peers are
 * handled.
 */
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { type EndedFlows, ENDED_WORDS } from '../../../../../datapath/flows/transfer.ts'
import {
  decodeEnded,
  FlowEndReceiver,
  FlowEndNotifier,
  MESSAGE_FLOWS_MAX,
} from '../../../../../node/features/flows/sync/flow-end-notifier.ts'

const [P, ANYCAST, OWN] = [1, 2, 3]
const ANNOUNCING: Readonly<Record<number, readonly string[]>> = { [P]: ['a'], [ANYCAST]: ['a', 'b'], [OWN]: [] }

beforeEach(() => vi.useFakeTimers())
afterEach(() => vi.useRealTimers())

const flowsTo = (published: number, count: number, from = 0): EndedFlows =>
  Uint32Array.from(Array.from({ length: count }, (_, i) => [9, published, from + i, 7]).flat())

class Scene {
  /** Messages that members heard, in order: "MEMBER: first port + flows". */
  readonly heard: string[] = []
  readonly answers = new Map<string, () => Promise<unknown>>()
  nowMs = 0
  readonly notifier = new FlowEndNotifier({
    notify: async (member, message) => {
      const flows = decodeEnded(message)!
      this.heard.push(`${member}: ${flows[2]} + ${flows.length / ENDED_WORDS}`)
      await this.answers.get(member)?.()
    },
    announcing: (published) => ANNOUNCING[published]!,
    now: () => this.nowMs,
  })

  async pass(ms: number): Promise<void> {
    this.nowMs += ms
    await vi.advanceTimersByTimeAsync(ms)
  }
}

describe('ended local connections', () => {
  it('are reported immediately to the entry nodes for their address', async () => {
    const scene = new Scene()
    scene.notifier.notify(Uint32Array.from([...flowsTo(P, 2), ...flowsTo(ANYCAST, 3, 5), ...flowsTo(OWN, 4)]))
    await scene.pass(0)
    expect(scene.heard).toEqual(['a: 0 + 2', 'b: 5 + 3'])
    await scene.pass(1_000)
    expect(scene.heard).toEqual(['a: 0 + 2', 'b: 5 + 3', 'a: 5 + 3'])
    expect([scene.notifier.reported, scene.notifier.missed]).toEqual([8, 0])
  })

  it('are reported in paced messages, without delaying other peers', async () => {
    const scene = new Scene()
    scene.notifier.notify(flowsTo(P, 1_000))
    scene.notifier.notify(flowsTo(P, 4_000, 1_000))
    await scene.pass(0)
    expect(scene.heard).toEqual(['a: 0 + 1000'])
    await scene.pass(99)
    expect(scene.heard).toHaveLength(1)
    await scene.pass(901)
    expect(scene.heard).toEqual([
      'a: 0 + 1000',
      `a: 1000 + ${MESSAGE_FLOWS_MAX}`,
      `a: ${1_000 + MESSAGE_FLOWS_MAX} + ${4_000 - MESSAGE_FLOWS_MAX}`,
    ])
  })

  it('are dropped when the queue for a slow peer is full', async () => {
    const scene = new Scene()
    scene.answers.set('a', () => new Promise(() => undefined))
    for (let i = 0; i < 8; i++) scene.notifier.notify(flowsTo(P, 10_000))
    await scene.pass(0)
    // One message of the first call is under way; the rest of that call and five other calls wait.
    expect(scene.notifier.missed).toBe(20_000)
  })

  it('are not reported for a minute to a peer that does not support the message', async () => {
    const scene = new Scene()
    scene.answers.set('a', () => Promise.reject(Object.assign(new Error('no'), { code: 'E_ASK_NO_HANDLER' })))
    for (const [passedMs, messages] of [
      [1_000, 1],
      [58_000, 1],
      [2_000, 1],
      [1_000, 2],
    ] as const) {
      scene.notifier.notify(flowsTo(P, 1))
      await scene.pass(passedMs)
      expect(scene.heard).toHaveLength(messages)
    }
    expect([scene.notifier.reported, scene.notifier.missed]).toEqual([0, 4])
  })
})

describe('notifications from peers', () => {
  const hearer = (): { hearer: FlowEndReceiver; ended: unknown[] } => {
    const ended: unknown[] = []
    const end = async (flows: EndedFlows, member: unknown, sinceMs: number): Promise<number> => {
      ended.push([flows.length / ENDED_WORDS, member, sinceMs])
      return 1
    }
    const indexOf = (id: string) => (id === 'a' ? { index: 4, generation: 2 } : undefined)
    return { hearer: new FlowEndReceiver({ handoff: { end }, indexOf, now: () => 0 }), ended }
  }

  it('apply only to flows that were redirected to the sender', async () => {
    const one = hearer()
    await one.hearer.receive('a', flowsTo(P, 3))
    expect(one.ended).toEqual([[3, { index: 4, generation: 2 }, Infinity]])
    await expect(one.hearer.receive('stranger', flowsTo(P, 3))).rejects.toThrow(
      'no flows were redirected to the sender',
    )
    expect(one.hearer.received).toBe(1)
  })

  it('are all counted if they arrive together', async () => {
    const one = hearer()
    await Promise.all([1, 2].map(() => one.hearer.receive('a', flowsTo(P, 3))))
    expect(one.hearer.received).toBe(2)
  })

  it('are rate-limited', async () => {
    const one = hearer()
    for (let i = 0; i < 19; i++) await one.hearer.receive('a', flowsTo(P, MESSAGE_FLOWS_MAX))
    await expect(one.hearer.receive('a', flowsTo(P, MESSAGE_FLOWS_MAX))).rejects.toThrow('flow rate limit exceeded')
  })
})
