import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { lookupsPerSecond } from '../../../../../datapath/flows/limits.ts'
import {
  type FlowTransfer,
  tupleCount,
  type FlowTuples,
  type HandoffFlows,
} from '../../../../../datapath/flows/transfer.ts'
import type { Dispute } from '../../../../../node/features/flows/sync/flow-disputes.ts'
import {
  type AskedFlows,
  decodeFlows,
  FlowLookup,
  LOOKUP_FLOWS_MAX,
} from '../../../../../node/features/flows/sync/flow-lookup.ts'

type Answer =
  | 'cannot tell yet'
  | 'has none'
  | 'has all'
  | 'had all'
  | 'opens all'
  | 'is silent'
  | 'talks nonsense'
  | 'knows no questions'
  | 'is stuck'

/** Time after which there is room for three questions again. */
const SLOTS_MS = 300

/** Flows of one client, from port 1 on. */
const flowsOf = (count: number): FlowTuples =>
  new Uint32Array(Array.from({ length: count }, (_, i) => [0x0a00_0001, 0x0a00_0002, i + 1]).flat())

const asking = (count: number): AskedFlows => ({ flows: flowsOf(count), areSequencesWanted: false })

/** A node with two neighbours, and what its engine was told. */
class Scene {
  readonly members = new Map<string, Answer>([
    ['a', 'has none'],
    ['b', 'has none'],
  ])
  isAnyAbsent = false
  /** Sequence number of the packets that wait here; `next`: what members say that their clients send next, if they say it. */
  seen = 5_000
  readonly next = new Map<string, number>()
  /** Member that may ask for sequence numbers. */
  announcer = 'a'
  readonly disputes: Dispute[] = []
  /** Runs while a question is on its way. */
  meanwhile: () => unknown = () => undefined
  taken: HandoffFlows[] = []
  denied: FlowTuples[] = []
  asked = 0
  nowMs = 1_000
  readonly #stuck: ((error: Error) => void)[] = []
  readonly questions = new FlowLookup({
    asking: {
      ask: (id, _topic, question) => this.#answer(id, question),
      onAsk: () => () => undefined,
    },
    handoff: {
      take: (flows: HandoffFlows) => (this.taken.push(flows), Promise.resolve({ taken: flows.client.length })),
      deny: (flows: FlowTuples) => void this.denied.push(flows),
      endHere: (flows: FlowTuples) => Promise.resolve(new Uint8Array(tupleCount(flows)).fill(1)),
      nextSequences: (flows: FlowTuples) => Promise.resolve(new Uint32Array(tupleCount(flows)).fill(this.seen)),
    } as unknown as FlowTransfer,
    livePeers: () => [...this.members.keys()],
    isKnown: (vip) => vip === 0x0a00_0002,
    isAnyAbsent: () => this.isAnyAbsent,
    indexOf: (id) => ({ index: id === 'a' ? 1 : 2, generation: 7 }),
    isAnnouncing: (id) => id === this.announcer,
    reportDispute: (dispute) => void this.disputes.push(dispute),
    now: () => this.nowMs,
    random: () => 0,
    reportError: (error) => {
      throw error
    },
  })

  /** Searches for flows that the engine wants to know of at this moment. */
  ask(flows: FlowTuples): Promise<void> {
    return this.questions.search(flows, this.nowMs)
  }

  /** Ends the questions that are stuck: no answer came. */
  release(): void {
    for (const reject of this.#stuck.splice(0)) reject(new Error('no answer'))
  }

  /** Sequence numbers, which follow a member's words on the flows; a member may send none. */
  #sequences(id: string, count: number): Uint8Array {
    const next = this.next.get(id)
    const view = new DataView(new ArrayBuffer(next === undefined ? 0 : 4 * count))
    for (let i = 0; i < view.byteLength; i += 4) view.setUint32(i, next!)
    return new Uint8Array(view.buffer)
  }

  #answer(id: string, question: Uint8Array): Promise<Uint8Array> {
    const answer = this.members.get(id)!
    this.asked++
    this.meanwhile()
    if (answer === 'knows no questions') {
      return Promise.reject(Object.assign(new Error(answer), { code: 'E_ASK_NO_HANDLER' }))
    }
    if (answer === 'cannot tell yet') return Promise.reject(Object.assign(new Error(answer), { code: 'E_ASK_FAILED' }))
    if (answer === 'is stuck') return new Promise((_resolve, reject) => this.#stuck.push(reject))
    if (answer === 'is silent') return Promise.reject(new Error('no answer'))
    const { flows, areSequencesWanted } = decodeFlows(question)!
    expect(areSequencesWanted).toBe(true)
    const count = tupleCount(flows)
    const words = new Uint8Array(count + (answer === 'talks nonsense' ? 1 : 0)).fill(
      ['has all', 'had all', 'opens all'].indexOf(answer ?? '') + 1,
    )
    return Promise.resolve(Uint8Array.of(1, 0, 0, 0, ...words, ...this.#sequences(id, count)))
  }
}

let scene: Scene
beforeEach(() => {
  vi.useFakeTimers()
  scene = new Scene()
})
afterEach(() => void vi.useRealTimers())

describe('flows without an entry', () => {
  it('are assigned to the peer that has them', async () => {
    scene.members.set('b', 'has all')
    await scene.ask(flowsOf(2))
    expect([scene.taken.length, scene.denied.length]).toEqual([1, 0])
    const [taken] = scene.taken
    expect([[...taken!.destination], [...taken!.generation]]).toEqual([
      [2, 2],
      [7, 7],
    ])
  })

  it('are timestamped with the time of the flow miss, however long they were queued', async () => {
    scene.members.set('b', 'has all')
    // Three searches have a question each; the others share one.
    for (let i = 0; i < 5; i++, scene.nowMs += 10) void scene.ask(flowsOf(1))
    await vi.waitFor(() => expect(scene.taken).toHaveLength(4), { timeout: 300_000 })
    expect(scene.taken.map(({ client, sinceMs }) => [client.length, sinceMs])).toEqual([
      [1, 1_000],
      [1, 1_010],
      [1, 1_020],
      [2, 1_030],
    ])
  })

  it('are denied when all peers deny them', async () => {
    await scene.ask(flowsOf(2))
    expect(scene.denied).toEqual([flowsOf(2)])
    expect(scene.questions.openMs).toBe(-Infinity)
  })

  it.each<Answer>(['is silent', 'talks nonsense'])('stay unresolved when a peer %s', async (answer) => {
    scene.members.set('a', answer)
    await scene.ask(flowsOf(2))
    expect([scene.denied, scene.taken]).toEqual([[], []])
    expect([scene.questions.openMs, scene.questions.counters.unanswered]).toEqual([scene.nowMs, 2])
  })

  it('wait for a slow live peer until it responds or the time limit expires', async () => {
    expect(scene.questions.isAnyLate).toBe(false)
    scene.members.set('a', 'is silent')
    await scene.ask(flowsOf(1))
    expect(scene.questions.isAnyLate).toBe(true)
    for (const ms of [...Array<number>(7).fill(120_000), 59_999]) {
      scene.nowMs += ms
      await vi.advanceTimersByTimeAsync(SLOTS_MS)
      await scene.ask(flowsOf(1))
    }
    expect(scene.questions.isAnyLate).toBe(true)
    scene.nowMs += 1
    expect(scene.questions.isAnyLate).toBe(false)
    await scene.ask(flowsOf(1))
    expect(scene.questions.isAnyLate, 'it never answers').toBe(false)
    scene.nowMs += 150_000
    await vi.advanceTimersByTimeAsync(SLOTS_MS)
    await scene.ask(flowsOf(1))
    expect(scene.questions.isAnyLate, 'after a pause').toBe(true)
    scene.members.set('a', 'has none')
    await scene.ask(flowsOf(1))
    expect(scene.questions.isAnyLate, 'until the unresolved flows have been retried').toBe(true)
    scene.nowMs += 3_001
    await vi.advanceTimersByTimeAsync(SLOTS_MS)
    await scene.ask(flowsOf(1))
    expect(scene.questions.isAnyLate).toBe(false)
    scene.members.set('b', 'is silent')
    await scene.ask(flowsOf(1))
    expect(scene.questions.isAnyLate).toBe(true)
  })

  it('stay unresolved while an unreachable node may have them, but can still be found', async () => {
    scene.isAnyAbsent = true
    await scene.ask(flowsOf(2))
    expect([scene.denied, scene.questions.openMs]).toEqual([[], scene.nowMs])
    scene.members.set('a', 'has all')
    await scene.ask(flowsOf(2))
    expect(scene.taken.length).toBe(1)
  })

  it.each([
    ['dies', () => (scene.isAnyAbsent = true)],
    ['comes back', () => scene.members.set('c', 'has none')],
  ])('stay unresolved when a peer %s during the lookup', async (_what, happens) => {
    scene.meanwhile = happens
    await scene.ask(flowsOf(2))
    expect([scene.denied, scene.questions.counters.unanswered]).toEqual([[], 2])
    scene.isAnyAbsent = true
    scene.meanwhile = () => (scene.isAnyAbsent = false)
    await scene.ask(flowsOf(2))
    expect([scene.denied, scene.questions.counters.unanswered], 'was absent before').toEqual([[], 4])
  })

  it.each([
    ['closed', 'had all'],
    ['half-open', 'opens all'],
  ] as const)(
    'are not assigned to a peer with a %s connection while another peer does not respond',
    async (_, answer) => {
      scene.members.set('a', answer).set('b', 'is silent')
      await scene.ask(flowsOf(1))
      expect([scene.taken, scene.denied]).toEqual([[], []])
    },
  )

  it('are assigned to a peer with a closing socket only if no peer has an established one', async () => {
    scene.members.set('a', 'had all')
    scene.members.set('b', 'has all')
    await scene.ask(flowsOf(1))
    expect(scene.taken.map(({ destination }) => [...destination])).toEqual([[2]])
    scene.members.set('b', 'has none')
    await scene.ask(flowsOf(1))
    expect([[...scene.taken[1]!.destination], scene.denied]).toEqual([[1], []])
    expect(scene.taken[1]!.state[0]).not.toBe(scene.taken[0]!.state[0])
    scene.isAnyAbsent = true
    await scene.ask(flowsOf(1))
    expect([scene.taken.length, scene.questions.counters.unanswered]).toEqual([2, 1])
  })

  it('are all looked up, even if many arrive one by one while a peer is unresponsive', async () => {
    scene.members.set('b', 'is stuck')
    const asked = Array.from({ length: 100 }, () => scene.ask(flowsOf(1)))
    expect(scene.asked).toBe(2 * 3)
    await vi.advanceTimersByTimeAsync(300)
    // The searches that waited went together, and did not wait for the member that is stuck.
    expect(scene.asked).toBe(2 * 4)
    expect(scene.questions.counters).toMatchObject({ asked: 100, dropped: 0 })
    scene.release()
    await Promise.all(asked)
  })

  it.each<[string, Answer, number[]]>([
    ['found on a peer that was not ready at first', 'has all', [1, 0, 0]],
    ['denied if that peer then has none', 'has none', [0, 1, 0]],
    ['unresolved if that peer never becomes ready', 'cannot tell yet', [0, 0, 1]],
    ['unresolved if that peer has no handler', 'knows no questions', [0, 0, 1]],
  ])('are %s', async (_name, then, [taken, denied, open]) => {
    scene.members.set('b', 'cannot tell yet')
    const asked = scene.ask(flowsOf(1))
    await vi.advanceTimersByTimeAsync(1_000)
    expect([scene.taken.length, scene.denied.length]).toEqual([0, 0])
    scene.members.set('b', then)
    await vi.advanceTimersByTimeAsync(2_000)
    await asked
    expect([scene.taken.length, scene.denied.length, scene.questions.counters.unanswered]).toEqual([
      taken,
      denied,
      open,
    ])
  })

  it('are looked up in requests within the size limit', async () => {
    await scene.ask(flowsOf(LOOKUP_FLOWS_MAX + 1))
    expect(scene.asked).toBe(4)
  })
})

/** Members that got the first flow, one after another. */
const givenTo = (): string[] => scene.taken.map(({ destination }) => (destination[0] === 1 ? 'a' : 'b'))

describe('flows that one peer claims while another is unresponsive', () => {
  beforeEach(() => {
    scene.members.set('a', 'is stuck').set('b', 'has all')
  })

  it.each<[string, number | undefined, number]>([
    ['are assigned immediately if the sequence numbers match', 5_000 + 65_536, 0],
    ['wait for the other peers if the match may be a guess', 5_000 + 65_537, 100],
    ['wait for the other peers if the claimant has no sequence number', 0, 100],
    ['wait for the other peers if the claimant reports no sequence number', undefined, 100],
  ])('%s', async (_name, next, afterMs) => {
    if (next !== undefined) scene.next.set('b', next)
    const asked = scene.ask(flowsOf(1))
    await vi.advanceTimersByTimeAsync(Math.max(0, afterMs - 1))
    expect(givenTo()).toEqual(afterMs === 0 ? ['b'] : [])
    await vi.advanceTimersByTimeAsync(1)
    expect(givenTo()).toEqual(['b'])
    scene.release()
    await asked
    expect(scene.questions.disputes.disputed).toBe(0)
  })
})

describe('flows that two peers claim', () => {
  beforeEach(() => {
    for (const id of ['a', 'b']) scene.members.set(id, 'has all')
  })

  it.each<[string, Record<string, number>, string, boolean]>([
    ['the peer that knows the sequence numbers', { a: 900_000_000, b: 5_010 }, 'b', true],
    ['the peer that knows them, if the other version cannot report them', { b: 5_010 }, 'b', true],
    ['the closer peer, after a lucky guess', { a: 4_000_000, b: 4_900 }, 'b', true],
    [
      'the peer that knows them across a sequence number wraparound',
      { a: 1_000_000_000, b: 2 ** 32 - 1_000 },
      'b',
      true,
    ],
    ['the peer that reports no number instead of a wrong one', { a: 900_000_000 }, 'b', false],
    ['a random peer if neither knows them', {}, 'a', false],
    ['a random peer if both know them', { a: 5_010, b: 5_010 }, 'a', false],
  ])('go to %s', async (_name, next, winner, isProven) => {
    for (const [id, sequence] of Object.entries(next)) scene.next.set(id, sequence)
    await scene.ask(flowsOf(2))
    expect(givenTo()).toEqual([winner])
    const loser = winner === 'a' ? 'b' : 'a'
    const vip = 0x0a00_0002
    expect(scene.disputes).toEqual([{ winner, loser, isProven, flows: 2, vip, isRepeated: false }])
    const { disputed, unproven } = scene.questions.disputes
    expect([disputed, unproven, scene.questions.counters.found]).toEqual([2, isProven ? 0 : 2, 2])
  })

  it('move to a later claimant with proof, but never away from a proven claimant', async () => {
    scene.next.set('b', 5_000)
    scene.members.set('b', 'cannot tell yet')
    const asked = scene.ask(flowsOf(1))
    await vi.advanceTimersByTimeAsync(100)
    expect(givenTo()).toEqual(['a'])
    scene.members.set('b', 'has all')
    await vi.advanceTimersByTimeAsync(300)
    await asked
    expect(givenTo()).toEqual(['a', 'b'])

    scene.members.set('a', 'cannot tell yet')
    const askedAgain = scene.ask(flowsOf(1))
    await vi.advanceTimersByTimeAsync(100)
    scene.members.set('a', 'has all')
    await vi.advanceTimersByTimeAsync(300)
    await askedAgain
    expect(givenTo()).toEqual(['a', 'b', 'b'])
    expect(scene.questions.disputes.disputed).toBe(2)
  })

  it('are not randomly assigned for ten minutes to a peer that has lost three times', async () => {
    const settle = async (): Promise<string> => {
      await vi.advanceTimersByTimeAsync(SLOTS_MS)
      await scene.ask(flowsOf(1))
      return givenTo().at(-1)!
    }
    scene.next.set('a', 900_000_000).set('b', 5_000)
    expect([await settle(), await settle()]).toEqual(['b', 'b'])
    scene.next.clear()
    expect(await settle(), 'twice').toBe('a')
    scene.next.set('b', 5_000)
    expect(await settle()).toBe('b')
    scene.next.clear()
    expect(await settle(), 'three times').toBe('b')
    scene.nowMs += 600_000
    expect(await settle(), 'ten minutes later').toBe('a')
  })

  it('are reported once a minute per pair of nodes, with the total count, for at most eight pairs', async () => {
    const settle = async (): Promise<void> => {
      await vi.advanceTimersByTimeAsync(SLOTS_MS)
      await scene.ask(flowsOf(1))
    }
    for (let i = 0; i < 3; i++) await settle()
    scene.nowMs += 60_000
    await settle()
    expect(scene.disputes.map(({ flows }) => flows)).toEqual([1, 3])
    for (let i = 0; i < 20; i++) scene.members.set(`liar ${i}`, 'has all')
    await settle()
    expect(scene.disputes).toHaveLength(2 + 7)
  })
})

it('sequence numbers are disclosed only on request, and only to entry nodes for the address', async () => {
  const answer = async (asked: AskedFlows): Promise<number[]> => [...(await scene.questions.answer('a', asked))]
  const question = { ...asking(2), areSequencesWanted: true }
  expect(await answer(question)).toEqual([1, 0, 0, 0, 1, 1, 0, 0, 0x13, 0x88, 0, 0, 0x13, 0x88])
  expect(await answer(asking(2)), 'without the flag').toEqual([1, 0, 0, 0, 1, 1])
  scene.announcer = 'b'
  expect(await answer(question)).toEqual([1, 0, 0, 0, 1, 1, ...Array<number>(8).fill(0)])
})

it('lookups for an address that is not loaded yet are rejected', async () => {
  const question = asking(2)
  question.flows[4] = 0x0a00_0009
  for (let i = 0; i < 3_000; i++) {
    await expect(scene.questions.answer('a', question)).rejects.toThrow('has not loaded the flows for that address')
  }
  // Such refusals cost the asker nothing.
  await scene.questions.answer('a', asking(2))
})

it('lookups from peers are answered up to the rate limit', async () => {
  const question = asking(LOOKUP_FLOWS_MAX)
  // The limit is twice what a host may ask in a cluster of three.
  const most = Math.floor((2 * lookupsPerSecond(3)) / LOOKUP_FLOWS_MAX)
  for (let i = 0; i < most; i++) {
    const answer = await scene.questions.answer('a', question)
    expect([answer.length, answer[4]]).toEqual([4 + LOOKUP_FLOWS_MAX, 1])
  }
  await expect(scene.questions.answer('a', question)).rejects.toThrow('lookup rate limit exceeded')
  await scene.questions.answer('b', question)
  scene.nowMs += 1_000
  await scene.questions.answer('a', question)
})
