/** RPC between members: complete members on an in-memory network in virtual time, then over libp2p. */
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { RPC_BYTES_MAX, decodeRpc, encodeRpc, type RpcMessage } from '../../../gossip/links/rpc-codec.ts'
import {
  CPU_MS_MAX,
  CPU_SHARE,
  RESPONSES_PER_PEER_MAX,
  PENDING_PER_PEER_MAX,
  RpcEndpoint,
  SERVED_PER_PEER_MAX,
  type RpcOutcome,
  type Reply,
} from '../../../gossip/links/rpc.ts'
import type { PeerConnection } from '../../../gossip/network.ts'
import type { Topic } from '../../../gossip/topic.ts'
import { MemoryNetwork } from '../../compliance/memory-network.ts'
import { BYTE_MUTATIONS } from '../../../lab/harness/mutations.ts'
import { seededRandom } from '../members/fixtures.ts'
import { Cleanups, until } from './loopback-cluster.ts'
import { MemoryHosts, type MemoryHost } from './memory-hosts.ts'

const bytesOf = (text: string): Uint8Array => Uint8Array.from(Buffer.from(text))
const textOf = (bytes: Uint8Array): string => Buffer.from(bytes).toString()

describe('in virtual time', () => {
  let hosts: MemoryHosts
  let a: MemoryHost
  let b: MemoryHost

  beforeEach(async () => {
    hosts = new MemoryHosts()
    ;[a, b] = (await hosts.startAll(2)) as [MemoryHost, MemoryHost]
    hosts.clock.pass(3_000)
  })

  /** Asks, and lets time pass until there is an outcome. */
  function ask(from: MemoryHost, to: string, topic: string, content: Uint8Array, timeoutMs = 1_000): RpcOutcome {
    const outcomes: RpcOutcome[] = []
    from.peer.ask(to, topic, content, timeoutMs, (outcome) => outcomes.push(outcome))
    hosts.clock.until('an outcome', () => outcomes.length > 0, timeoutMs + 100)
    hosts.clock.pass(50)
    expect(outcomes).toHaveLength(1)
    return outcomes[0]!
  }

  const failure = (outcome: RpcOutcome): string => (outcome.ok ? 'answered' : outcome.failure)

  function serveEcho(host: MemoryHost): void {
    host.peer.serve('echo', (from, content, reply) => {
      reply({ ok: true, content: bytesOf(`${from} said ${textOf(content)}`) })
    })
  }

  test('a response arrives in one round trip, and the handler sees the caller id', () => {
    serveEcho(b)
    const startMs = hosts.clock.now()
    let tookMs = 0
    a.peer.ask(b.id, 'echo', bytesOf('hello'), 1_000, (outcome) => {
      tookMs = hosts.clock.now() - startMs
      expect(outcome).toEqual({ ok: true, content: bytesOf(`${a.id} said hello`) })
    })
    hosts.clock.until('answered', () => tookMs > 0)
    expect(tookMs).toBe(2 * hosts.world.latencyMs)
    expect(a.peer.counters()).toMatchObject({ questionsAsked: 1, questionsAnswered: 1, questionsUnanswered: 0 })
    expect(b.peer.counters()).toMatchObject({ questionsReceived: 1, answersGiven: 1 })
  })

  test("a peer that exceeds a topic's size limit is disconnected and soon reconnects", () => {
    b.peer.serve('short', (_from, content, reply) => reply({ ok: true, content }), 4)
    expect(failure(ask(a, b.id, 'short', bytesOf('four')))).toBe('answered')
    expect(failure(ask(a, b.id, 'short', bytesOf('fives')))).toBe('unreachable')
    const outcomes: RpcOutcome[] = []
    a.peer.ask(b.id, 'short', bytesOf('four'), 5_000, (outcome) => outcomes.push(outcome), 3)
    hosts.clock.until('an outcome', () => outcomes.length > 0)
    expect(outcomes).toEqual([{ ok: false, failure: 'failed', text: 'the response is 4 bytes, over the limit of 3' }])
    expect([a, b].map(({ peer }) => peer.counters().framesRefused)).toEqual([1, 1])
    expect(b.events.filter(({ type }) => type === 'stranger')).toEqual([
      { type: 'stranger', address: '10.1.0.1', reason: 'the short request is 5 bytes, over the limit of 4' },
    ])
    hosts.clock.pass(5_000)
    expect(failure(ask(a, b.id, 'short', bytesOf('four')))).toBe('answered')
  })

  test('a request to the local node bypasses the network', () => {
    serveEcho(a)
    const outcomes: RpcOutcome[] = []
    const sent = a.peer.counters().framesSent
    a.peer.ask(a.id, 'echo', bytesOf('I'), 1_000, (outcome) => outcomes.push(outcome))
    expect(outcomes).toEqual([{ ok: true, content: bytesOf(`${a.id} said I`) }])
    expect(a.peer.counters().framesSent).toBe(sent)
    expect(failure(ask(a, a.id, 'other', bytesOf('')))).toBe('no handler')
  })

  test.each([
    ['an empty request', 0],
    ['the longest', RPC_BYTES_MAX],
  ])('%s arrives intact as a request and as a response', (_name, length) => {
    b.peer.serve('back', (_from, content, reply) => reply({ ok: true, content }))
    const content = new Uint8Array(length).map((_, i) => i % 251)
    expect(ask(a, b.id, 'back', content)).toEqual({ ok: true, content })
  })

  test.each<[string, (reply: Reply) => void, string, RegExp]>([
    ['no handler', () => undefined, 'no handler', /no handler for topic/],
    [
      'a handler that throws',
      () => {
        throw new Error('broken\nhandler')
      },
      'failed',
      /broken handler/,
    ],
    ['a handler that fails later', (reply) => reply({ ok: false, text: 'no luck' }), 'failed', /no luck/],
    [
      'an oversized response',
      (reply) => reply({ ok: true, content: new Uint8Array(RPC_BYTES_MAX + 1) }),
      'failed',
      /65537 bytes/,
    ],
    ['a timeout', () => undefined, 'too late', /timed out/],
  ])('%s has a distinct error', (name, handle, expected, text) => {
    if (name !== 'no handler') b.peer.serve('topic', (_from, _content, reply) => handle(reply))
    const outcome = ask(a, b.id, 'topic', bytesOf('?'))
    expect(outcome).toEqual({ ok: false, failure: expected, text: expect.stringMatching(text) as string })
    const { questionsFailed, questionsUnknown } = b.peer.counters()
    expect([questionsFailed, questionsUnknown]).toEqual(
      { failed: [1, 0], 'no handler': [0, 1], 'too late': [0, 0] }[expected],
    )
    expect(a.peer.isLinked(b.id), 'the link is none the worse').toBe(true)
  })

  test('a late response is only counted', () => {
    const replies: Reply[] = []
    b.peer.serve('slow', (_from, _content, reply) => replies.push(reply))
    expect(failure(ask(a, b.id, 'slow', bytesOf('?'), 100))).toBe('too late')
    for (const reply of replies) reply({ ok: true, content: bytesOf('at last') })
    hosts.clock.pass(100)
    expect(b.peer.counters().answersGiven, 'nobody waits any more').toBe(0)
    b.peer.handlers.frame([...b.network.ends][0]!, 'ask', encodeRpc({ kind: 'answer', seq: 99, content: bytesOf('') }))
    expect(b.peer.counters().answersUnmatched).toBe(1)
  })

  test.each<{ when: string; end: () => unknown; withinMs: number }>([
    { when: 'its deadline has passed', end: () => undefined, withinMs: 1_000 },
    { when: 'the caller is gone', end: () => hosts.kill(a), withinMs: 300 },
    { when: 'this node stops', end: () => b.peer.stop(), withinMs: 0 },
  ])('the handler is canceled once $when', async ({ end, withinMs }) => {
    const signals: AbortSignal[] = []
    b.peer.serve('slow', (_from, _content, _reply, signal) => signals.push(signal))
    a.peer.ask(b.id, 'slow', bytesOf('?'), 1_000, () => undefined)
    hosts.clock.pass(20)
    expect(signals.map(({ aborted }) => aborted)).toEqual([false])
    await end()
    hosts.clock.pass(withinMs)
    expect(signals.map(({ aborted }) => aborted)).toEqual([true])
  })

  test('a handler is not aborted after it has responded', () => {
    const signals: AbortSignal[] = []
    for (const host of [a, b]) {
      host.peer.serve('quick', (_from, content, reply, signal) => {
        signals.push(signal)
        reply({ ok: true, content })
      })
      expect(ask(a, host.id, 'quick', bytesOf('?')).ok).toBe(true)
    }
    hosts.clock.pass(2_000)
    expect(signals.map(({ aborted }) => aborted)).toEqual([false, false])
  })

  test('a request that is oversized or has an invalid topic is not sent', () => {
    const sent = a.peer.counters().framesSent
    const outcomes: string[] = []
    const note = (outcome: RpcOutcome): void => void outcomes.push(failure(outcome))
    a.peer.ask(b.id, 'echo', new Uint8Array(RPC_BYTES_MAX + 1), 1_000, note)
    a.peer.ask(b.id, 'No Topic', bytesOf(''), 1_000, note)
    expect(outcomes).toEqual(['refused', 'refused'])
    expect(a.peer.counters().framesSent).toBe(sent)
  })

  test('outstanding requests per member are limited', () => {
    b.peer.serve('slow', () => undefined)
    const outcomes: string[] = []
    for (let i = 0; i <= PENDING_PER_PEER_MAX; i++) {
      a.peer.ask(b.id, 'slow', bytesOf('?'), 500, (outcome) => outcomes.push(failure(outcome)))
    }
    expect(outcomes).toEqual(['refused'])
    hosts.clock.pass(600)
    expect(outcomes).toHaveLength(PENDING_PER_PEER_MAX + 1)
    serveEcho(b)
    expect(ask(a, b.id, 'echo', bytesOf('again')).ok, 'the places are free again').toBe(true)
  })

  test('a malicious caller hits the concurrency and rate limits while others are served', () => {
    b.peer.serve('slow', () => undefined)
    serveEcho(b)
    const errors: RpcMessage[] = []
    const hostile = dialled(new MemoryNetwork(hosts.world, 'hostile', '10.9.0.1:1'), b, (frame) => {
      const verdict = decodeRpc(frame)
      if (verdict.ok) errors.push(verdict.message)
    })
    const question = (topic: string, seq: number): void => {
      hostile.send('ask', encodeRpc({ kind: 'question', seq, timeoutMs: 10_000, topic, content: bytesOf('') }))
    }
    for (let seq = 0; seq < 2 * SERVED_PER_PEER_MAX; seq++) question('slow', seq)
    hosts.clock.pass(100)
    expect(errors.map((message) => message.kind === 'error' && message.error)).toEqual(
      Array.from({ length: SERVED_PER_PEER_MAX }, () => 'refused'),
    )
    for (let seq = 0; seq < 3_000; seq++) question('echo', 1_000 + seq)
    hosts.clock.pass(100)
    expect(b.peer.counters().answersGiven).toBeLessThan(1_200)
    expect(b.peer.counters().questionsRefused).toBeGreaterThan(1_800)
    expect(ask(a, b.id, 'echo', bytesOf('mine')).ok).toBe(true)
  })

  /** Connects somebody who is no member to this host. */
  function dialled(network: MemoryNetwork, to: MemoryHost, heard: (frame: Uint8Array) => void): PeerConnection {
    const ignore = (): void => undefined
    void network.start({
      opened: ignore,
      closed: ignore,
      unknownPeer: ignore,
      frame: (_connection, channel, frame) => channel === 'ask' && heard(frame),
    })
    const connections: PeerConnection[] = []
    network.dial(to.address, 1_000, (outcome) => outcome.ok && connections.push(outcome.connection))
    hosts.clock.until('connected', () => connections.length > 0)
    return connections[0]!
  }

  test('a malformed message closes the connection, and an unknown format version is ignored', () => {
    const vandal = dialled(new MemoryNetwork(hosts.world, 'vandal', '10.9.0.1:1'), b, () => undefined)
    vandal.send('ask', Uint8Array.of(9, 0, 0, 0, 0, 0))
    hosts.clock.pass(10)
    expect(b.peer.counters()).toMatchObject({ asksOfOtherVersions: 1, framesRefused: 0 })
    vandal.send('ask', Uint8Array.of(1, 0, 0))
    hosts.clock.pass(10)
    expect(b.peer.counters()).toMatchObject({ framesRefused: 1 })
    expect(vandal.send('ask', bytesOf('x')), 'hung up on').toBe(false)
  })

  test('unknown, dead and dying members are unreachable, immediately if that is known', async () => {
    expect(failure(ask(a, '12D3KooWnobody', 'echo', bytesOf('?')))).toBe('unreachable')
    b.peer.serve('slow', () => undefined)
    const outcomes: RpcOutcome[] = []
    a.peer.ask(b.id, 'slow', bytesOf('?'), 9_000, (outcome) => outcomes.push(outcome))
    hosts.clock.pass(100)
    await hosts.kill(b)
    hosts.clock.pass(100)
    expect(outcomes.map(failure)).toEqual(['unreachable'])
    hosts.clock.pass(3_000)
    expect(failure(ask(a, b.id, 'slow', bytesOf('?'), 9_000))).toBe('unreachable')
  })

  test('requests time out during a silent partition and succeed after it', () => {
    serveEcho(b)
    hosts.cut([a], [b])
    expect(failure(ask(a, b.id, 'echo', bytesOf('?'), 500))).toBe('too late')
    hosts.world.heal()
    hosts.clock.until('answered', () => ask(a, b.id, 'echo', bytesOf('?'), 500).ok)
  })
})

describe('callers that never read responses', () => {
  const HOSTILE = Array.from({ length: 9 }, (_, i) => `hostile${i}`)
  let nowMs = 0
  let seq = 0
  let isRead = false
  let offers = 0
  let delivered: { to: string; frame: Uint8Array }[] = []

  function start(): RpcEndpoint {
    nowMs = 0
    isRead = false
    offers = 0
    delivered = []
    return new RpcEndpoint({
      ownId: 'own',
      now: () => nowMs,
      transmit: (to, frame) => {
        offers++
        if (HOSTILE.includes(to) && !isRead) return 'full'
        delivered.push({ to, frame })
        return 'taken'
      },
      released: () => undefined,
    })
  }

  const question = (seq: number, topic: string): RpcMessage => {
    return { kind: 'question', seq, timeoutMs: 10_000, topic, content: bytesOf('') }
  }

  /** Sends as many questions as each hostile member may send, with the timer that a peer sets for them. */
  function flood(asks: RpcEndpoint, topic: string, perMs: number, ms: number): void {
    for (const untilMs = nowMs + ms; nowMs < untilMs; nowMs++) {
      for (const from of HOSTILE) for (let i = 0; i < perMs; i++) asks.received(from, question(seq++, topic))
      if (nowMs >= asks.dueMs) asks.sweep(nowMs)
    }
  }

  test.each(['unknown', 'echo'])('%s: few responses are queued per caller, and no rejections beyond that', (topic) => {
    const asks = start()
    asks.serve('echo', (_from, content, reply) => reply({ ok: true, content }))
    flood(asks, topic, 4, 4_000)
    expect(offers, 'nothing is tried for every question').toBeLessThan(HOSTILE.length * 4_000)
    isRead = true
    nowMs += 5
    asks.sweep(nowMs)
    for (const id of HOSTILE) {
      expect(delivered.filter(({ to }) => to === id).length).toBeLessThanOrEqual(RESPONSES_PER_PEER_MAX)
    }
    expect(asks.counters.questionsReceived).toBe(HOSTILE.length * 16_000)
    expect(asks.counters.questionsRefused).toBeGreaterThan(HOSTILE.length * 12_000)
    expect(asks.counters.answersDropped).toBeGreaterThan(0)
    expect(asks.isWaitingFor(HOSTILE[0]!)).toBe(false)
    expect(asks.dueMs, 'nothing is left').toBe(Infinity)
  })

  test('maximum-size responses: this node can still send requests, and responds again once they expire', () => {
    const asks = start()
    const page = new Uint8Array(RPC_BYTES_MAX)
    asks.serve('page', (_from, _content, reply) => reply({ ok: true, content: page }))
    flood(asks, 'page', 1, 100)
    const outcomes: RpcOutcome[] = []
    const note = (outcome: RpcOutcome): void => void outcomes.push(outcome)
    for (let i = 0; i < PENDING_PER_PEER_MAX; i++) asks.ask('honest', 'page', page, 1_000, note)
    expect(outcomes, 'none is refused').toEqual([])
    expect(delivered).toHaveLength(PENDING_PER_PEER_MAX)
    nowMs += 10_000
    asks.sweep(nowMs)
    asks.received('honest', question(1, 'page'))
    expect(delivered).toHaveLength(PENDING_PER_PEER_MAX + 1)

    flood(asks, 'page', 1, 100)
    for (const id of HOSTILE) asks.unreachable(id)
    asks.received('honest', question(2, 'page'))
    expect(delivered).toHaveLength(PENDING_PER_PEER_MAX + 2)
  })
})

test("one member's requests share 5 % of a core, including asynchronous work", () => {
  let [nowMs, spentMs] = [0, 0]
  const asks = new RpcEndpoint({
    ownId: 'own',
    now: () => nowMs,
    transmit: () => 'taken',
    released: () => undefined,
    processorMs: () => spentMs,
  })
  const later: (() => void)[] = []
  asks.serve('quick', (_from, content, reply) => reply({ ok: true, content }))
  asks.serve('dear', (_from, content, reply) => {
    spentMs += 5
    reply({ ok: true, content })
  })
  asks.serve('late', (_from, _content, _reply, _signal, cpuAccount) =>
    later.push(() => cpuAccount.work(() => (spentMs += 5))),
  )
  let seq = 0
  const isAnswered = (from: string, topic: string): boolean => {
    const { questionsRefused } = asks.counters
    asks.received(from, { kind: 'question', seq: seq++, timeoutMs: 100, topic, content: bytesOf('') })
    for (const work of later.splice(0)) work()
    if (nowMs >= asks.dueMs) asks.sweep(nowMs)
    return asks.counters.questionsRefused === questionsRefused
  }
  const MINUTE = 60_000
  let answered = 0
  for (; nowMs < MINUTE; nowMs += 10) if (isAnswered('greedy', nowMs % 20 === 0 ? 'dear' : 'late')) answered++
  expect(spentMs).toBe(answered * 5)
  expect(spentMs).toBeGreaterThan(CPU_SHARE * MINUTE)
  expect(spentMs).toBeLessThanOrEqual(CPU_SHARE * MINUTE + CPU_MS_MAX + 5)
  // The share of a member counts whatever it asks about; others have their own.
  while (isAnswered('greedy', 'dear'));
  expect([isAnswered('greedy', 'quick'), isAnswered('modest', 'dear')]).toEqual([false, true])
})

test.each([
  { what: 'reconnects immediately gets its response', backMs: 200, isOver: false },
  { what: 'stays away has its handler canceled', backMs: 300, isOver: true },
])('a caller that disconnects and $what', ({ backMs, isOver }) => {
  let nowMs = 0
  const sent: Uint8Array[] = []
  const transmit = (_to: string, frame: Uint8Array) => (sent.push(frame), 'taken' as const)
  const asks = new RpcEndpoint({ ownId: 'own', now: () => nowMs, transmit, released: () => undefined })
  const work: { reply: Reply; signal: AbortSignal }[] = []
  asks.serve('slow', (_from, _content, reply, signal) => work.push({ reply, signal }))
  asks.received('other', { kind: 'question', seq: 1, timeoutMs: 5_000, topic: 'slow', content: bytesOf('') })
  asks.closed('other')
  for (; nowMs < 1_000; nowMs += 50) {
    if (nowMs === backMs) asks.connected('other')
    if (nowMs >= asks.dueMs) asks.sweep(nowMs)
  }
  expect(work[0]!.signal.aborted).toBe(isOver)
  work[0]!.reply({ ok: true, content: bytesOf('') })
  expect(sent).toHaveLength(isOver ? 0 : 1)
})

test('outside the full mesh, RPC opens a connection that closes when idle', { tags: 'long' }, async () => {
  const hosts = new MemoryHosts()
  const all = await hosts.startAll(100)
  hosts.clock.pass(30_000)
  const asker = all[0]!
  const far = all.find(({ id }) => id !== asker.id && !asker.peer.isLinked(id))!
  far.peer.serve('echo', (_from, content, reply) => reply({ ok: true, content }))
  const outcomes: RpcOutcome[] = []
  asker.peer.ask(far.id, 'echo', bytesOf('far'), 1_000, (outcome) => outcomes.push(outcome))
  hosts.clock.until('answered', () => outcomes.length > 0, 1_000)
  expect(outcomes).toEqual([{ ok: true, content: bytesOf('far') }])
  expect(asker.peer.isLinked(far.id)).toBe(true)
  hosts.clock.pass(60_000)
  expect(asker.peer.isLinked(far.id), 'idle').toBe(false)

  let answered = 0
  for (const { peer } of all) peer.serve('name', (_from, _content, reply) => reply({ ok: true, content: bytesOf('n') }))
  for (const { id } of all) asker.peer.ask(id, 'name', bytesOf(''), 3_000, ({ ok }) => (answered += ok ? 1 : 0))
  const tookMs = hosts.clock.until('all have answered', () => answered === all.length, 3_000)
  expect(tookMs).toBeLessThan(1_000)
})

describe('wire format', () => {
  const MESSAGES: readonly (readonly [string, RpcMessage])[] = [
    ['a request', { kind: 'question', seq: 7, timeoutMs: 250, topic: 'flows.page', content: bytesOf('abc') }],
    ['an empty request', { kind: 'question', seq: 0, timeoutMs: 0, topic: 'a', content: bytesOf('') }],
    ['a response', { kind: 'answer', seq: 0xffff_ffff, content: bytesOf('xyz') }],
    ['an error', { kind: 'error', seq: 1, error: 'failed', text: 'größer als 64 KiB' }],
  ]

  test.each(MESSAGES)('%s round-trips', (_name, message) => {
    expect(decodeRpc(encodeRpc(message))).toEqual({ ok: true, message })
  })

  test('error text is truncated and has no control characters', () => {
    const verdict = decodeRpc(
      encodeRpc({ kind: 'error', seq: 1, error: 'failed', text: `\u001b[1m${'ü'.repeat(500)}` }),
    )
    expect(verdict.ok && verdict.message.kind === 'error' && verdict.message.text).toMatch(/^ \[1mü{100,126}$/)
  })

  test('golden bytes', () => {
    expect(Buffer.from(encodeRpc(MESSAGES[0]![1])).toString('hex')).toBe(
      '010000000007000000fa0a666c6f77732e70616765616263',
    )
    expect(Buffer.from(encodeRpc(MESSAGES[2]![1])).toString('hex')).toBe('0101ffffffff78797a')
  })

  test('100,000 mutated messages are decoded or rejected without throwing', { tags: 'long' }, () => {
    const random = seededRandom(20_261)
    const corpus = MESSAGES.map(([, message]) => encodeRpc(message))
    const mutations = Object.values(BYTE_MUTATIONS)
    const seen = { ok: 0, version: 0, malformed: 0 }
    for (let i = 0; i < 100_000; i++) {
      const original = corpus[i % corpus.length]!
      const verdict = decodeRpc(mutations[i % mutations.length]!(original, random, corpus))
      seen[verdict.ok ? 'ok' : verdict.reason]++
      if (!verdict.ok) continue
      // Any message that is accepted can be encoded again, and means the same.
      const bytes = encodeRpc(verdict.message)
      const again = decodeRpc(bytes)
      expect(again.ok && Buffer.compare(encodeRpc(again.message), bytes)).toBe(0)
    }
    expect(Math.min(seen.ok, seen.version, seen.malformed)).toBeGreaterThan(1_000)
  })
})

describe('over libp2p', () => {
  const cleanups = new Cleanups()
  afterEach(cleanups.undoAll)

  test('paginated responses arrive, and errors have codes', async () => {
    const [a, b] = await cleanups.startCluster(2)
    const topic: Topic<number> = {
      name: 'page',
      requestBytes: 8,
      responseBytes: RPC_BYTES_MAX,
      read: ([number]) => number,
    }
    const ask = (question: Uint8Array): Promise<Uint8Array> =>
      a!.membership.ask(b!.membership.id, topic, question, 60_000)
    const page = new Uint8Array(RPC_BYTES_MAX).fill(7)
    const end = b!.membership.onAsk(topic, (from, number) => {
      expect(from).toBe(a!.membership.id)
      return number === 0 ? page : Promise.reject(new Error('no such page'))
    })
    for (let i = 0; i < 20; i++) expect(await ask(Uint8Array.of(0))).toEqual(page)
    const pages = await Promise.all(Array.from({ length: PENDING_PER_PEER_MAX }, () => ask(Uint8Array.of(0))))
    expect(pages.every((one) => one.length === page.length)).toBe(true)
    await expect(ask(Uint8Array.of(1))).rejects.toMatchObject({
      code: 'E_ASK_FAILED',
      message: expect.stringContaining('no such page') as string,
    })
    await expect(ask(new Uint8Array()), 'its reader finds nothing in it').rejects.toMatchObject({
      code: 'E_ASK_FAILED',
      message: expect.stringContaining('does not support this request') as string,
    })
    expect(() => b!.membership.onAsk(topic, () => page)).toThrow('already has a handler')
    end()
    await expect(ask(Uint8Array.of(0))).rejects.toMatchObject({ code: 'E_ASK_NO_HANDLER' })
    await b!.membership.stop(false)
    await expect(ask(Uint8Array.of(0))).rejects.toMatchObject({ code: 'E_ASK_UNREACHABLE' })
    await until('noticed', () => a!.membership.members().some(({ status }) => status === 'dead'))
  })
})
