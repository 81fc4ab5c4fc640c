/** Cluster queries between nodes, over gossip RPC. */
import { Readable } from 'node:stream'
import { afterEach, describe, expect, it, vi } from 'vitest'
import { linuxCompression } from '../../../../node/host/linux/compression.ts'
import { GossipError, type RpcErrorCode } from '../../../../gossip/errors.ts'
import type { EventJson, PeerJson } from '../../../../node/base/schema/control-api.ts'
import type { FlowJson, FlowsJson } from '../../../../node/base/schema/flow-api.ts'
import { ClusterQueryResponder } from '../../../../node/interfaces/cluster-query/responder.ts'
import {
  decodeResponse,
  encodeResponse,
  encodeClusterQueryRequest,
  SUBJECTS,
  type Subject,
} from '../../../../node/interfaces/cluster-query/messages.ts'
import { ClusterQuery } from '../../../../node/interfaces/cluster-query/cluster-query.ts'
import { peer, status } from '../api/control-fixtures.ts'
import { reading, type BytesHandler } from '../../fake-asks.ts'
import { reported } from '../../base/conditions.ts'
import type { ConditionJson } from '../../../../node/base/conditions/condition.ts'

interface Asked {
  ask: (question: Uint8Array) => Promise<Uint8Array>
}

const NO_RATES = { local: [], redirected: [], received: [], packets: [], dropped: [] }
const WALL_MS = 1_800_000_000_000

const event = (seq: number, ageMs: number, changes: Partial<EventJson> = {}): EventJson => ({
  seq,
  at: 5,
  ageMs,
  type: 'member-dead',
  member: 'h9',
  address: null,
  epoch: null,
  why: 'silent',
  ...changes,
})

const flow = (client: string, seenMs: number): FlowJson => ({
  active: true,
  protocol: 'tcp',
  client,
  published: '10.1.0.101:80',
  state: 'established',
  to: 'h1',
  here: false,
  mode: 'mac',
  held: false,
  seenMs,
  ageMs: 9_000,
})

/** Facts from which one member answers, as its daemon does. */
interface Told {
  events?: EventJson[]
  flows?: FlowJson[]
  active?: FlowsJson['active']
  now?: () => number
  conditions?: ConditionJson[]
  /** Signal that is aborted when nobody waits for the member's answers. */
  signal?: AbortSignal
}

function member(
  name: string,
  { events = [], flows = [], active = { here: 0, elsewhere: 0 }, now = () => 0, conditions = [], signal }: Told = {},
): Asked {
  let answer: BytesHandler | undefined
  void new ClusterQueryResponder({
    compression: linuxCompression,
    membership: {
      onAsk: (topic, handler) => ((answer = reading(topic, handler, signal)), () => undefined),
    },
    status: () => status({ name, conditions }),
    packets: () => 12,
    peers: () => [peer(name, { self: true }), peer('h8', { flows: 7 }), peer('h9', { flows: 0 })],
    events: { last: events.length, list: (after = 0) => events.filter(({ seq }) => seq > after) },
    flows: {
      flows: async ({ limit }) =>
        Readable.from([JSON.stringify({ flows: flows.slice(0, limit), matched: flows.length, shown: 1, active })]),
      trace: () => Promise.reject(new Error('not here')),
    },
    history: () => ({ stepMs: 60_000, ageMs: 0, load: [], clusterLoad: [], activeFlows: [], rates: NO_RATES }),
    now,
  })
  return { ask: async (question) => answer!('an asker', question) }
}

/** Survey by h1: these members answer, whatever else there is. */
function clusterQueryOf(asked: Record<string, Asked | Error>, peers: PeerJson[]): ClusterQuery {
  return new ClusterQuery({
    compression: linuxCompression,
    membership: {
      ask(id, _topic, question) {
        const answer = asked[id]
        if (answer instanceof Error) return Promise.reject(answer)
        return answer === undefined ? Promise.reject(new Error('?')) : answer.ask(question)
      },
    },
    peers: () => peers,
    status: () => status({ name: 'h1' }),
    now: () => 0,
    wall: () => WALL_MS,
  })
}

const fault = (code: RpcErrorCode) => new GossipError(code, 'text', 'remedy')

describe('status of the whole cluster', () => {
  it("includes each node's status report, or the reason why it is missing", async () => {
    const names = ['h1', 'h2', 'h3', 'h4', 'h5', 'h6', 'h7']
    const clusterQuery = clusterQueryOf(
      {
        'id-h1': member('h1', { conditions: reported({ code: 'resource-low', text: 'too hot' }) }),
        'id-h2': member('h2'),
        'id-h3': fault('E_ASK_TOO_LATE'),
        'id-h4': fault('E_ASK_NO_HANDLER'),
        'id-h5': fault('E_ASK_UNREACHABLE'),
        'id-h7': { ask: () => encodeResponse(linuxCompression, '{"version":1}') },
      },
      names.map((name) => peer(name, name === 'h6' ? { status: 'dead' } : {})),
    )
    const { hosts, by } = await clusterQuery.status()
    expect(by).toBe('h1')
    expect(hosts.map(({ name, silent }) => [name, silent])).toEqual([
      ['h1', null],
      ['h2', null],
      ['h3', 'no response within 2000 ms'],
      ['h4', 'the daemon does not accept this request, and may be starting'],
      ['h5', 'node is unreachable'],
      ['h6', 'no gossip from the node'],
      ['h7', 'invalid response'],
    ])
    expect(hosts[0]!.own).toMatchObject({
      activeFlows: 42,
      sent: [{ to: 'h8', flows: 7 }],
      packets: 12,
      warnings: ['too hot'],
    })
  })
})

describe('events of the whole cluster', () => {
  it("are ordered by age, regardless of the nodes' wall clocks", async () => {
    const clusterQuery = clusterQueryOf(
      {
        'id-h1': member('h1', { events: [event(1, 900), event(2, 100)] }),
        'id-h2': member('h2', { events: [event(1, 500)] }),
      },
      [peer('h1'), peer('h2'), peer('h3', { status: 'left' })],
    )
    const { events, silent } = await clusterQuery.events({})
    expect(events.map(({ host, seq, at }) => [host, seq, at - WALL_MS])).toEqual([
      ['h1', 1, -900],
      ['h2', 1, -500],
      ['h1', 2, -100],
    ])
    expect(silent).toEqual([{ name: 'h3', why: 'node has left the cluster' }])
  })

  it('a response contains the latest events that fit', async () => {
    const random = (seed: number) =>
      Array.from({ length: 500 }, (_, i) => String.fromCharCode(33 + ((seed * 31 + i * i * 7) % 90)))
    const events = Array.from({ length: 1_000 }, (_, i) => event(i + 1, 1_000 - i, { why: random(i * i).join('') }))
    const { events: told } = await clusterQueryOf({ 'id-h1': member('h1', { events }) }, [peer('h1')]).events({})
    expect(told.at(-1)!.seq).toBe(1_000)
    expect(told.length).toBeGreaterThan(50)
  })
})

describe('flows of the whole cluster', () => {
  const flows = [flow('10.9.0.9:1000', 300), flow('10.9.0.9:200', 100)]
  const clusterQuery = clusterQueryOf(
    { 'id-h1': member('h1', { flows }), 'id-h2': member('h2', { flows: [flow('10.9.0.10:1', 200)] }) },
    [peer('h1'), peer('h2')],
  )

  it('are sorted and counted over all members', async () => {
    const { flows: found, matched, shown } = await clusterQuery.flows({ sort: 'seen', limit: '2' })
    expect(found.map(({ host, client }) => [host, client])).toEqual([
      ['h1', '10.9.0.9:200'],
      ['h2', '10.9.0.10:1'],
    ])
    expect({ matched, shown }).toEqual({ matched: 3, shown: 2 })
  })

  it('count a redirected connection once and a closed one not at all', async () => {
    const active = async (theirs: FlowsJson['active']) => {
      const members = {
        'id-h1': member('h1', { active: { here: 3, elsewhere: 2 } }),
        'id-h2': member('h2', { active: theirs }),
      }
      return (await clusterQueryOf(members, [peer('h1'), peer('h2')]).flows({})).active
    }
    expect(await active({ here: 2, elsewhere: 0 })).toBe(5)
  })

  it("come from one node's flow table if that node is specified", async () => {
    expect((await clusterQuery.flows({ on: 'h2' })).flows.map(({ host }) => host)).toEqual(['h2'])
    await expect(clusterQuery.flows({ on: 'h3' })).rejects.toMatchObject({ code: 'E_USAGE' })
  })

  it('rejects a limit that does not fit in a response', async () => {
    await expect(clusterQuery.flows({ limit: '5000' })).rejects.toMatchObject({ code: 'E_USAGE' })
  })
})

describe('a slip', () => {
  const clusterQuery = clusterQueryOf({ 'id-h1': member('h1') }, [peer('h1'), peer('h22')])

  it('in a node name is reported as in a single-node query', async () => {
    await expect(clusterQuery.flows({ to: 'h23' })).rejects.toMatchObject({
      code: 'E_USAGE',
      remedy: 'did you mean h22?',
    })
    await expect(clusterQuery.history('h23')).rejects.toMatchObject({ code: 'E_USAGE' })
  })

  it('that a peer reports is shown without a prefix', async () => {
    const refused = new GossipError(
      'E_ASK_FAILED',
      'id-h1 did not answer the survey request: NodeError: no room',
      'wait',
    )
    const { hosts } = await clusterQueryOf({ 'id-h1': refused }, [peer('h1')]).status()
    expect(hosts[0]!.silent).toBe('no room')
  })
})

describe('cluster trace', () => {
  const asked: string[] = []
  const addresses = [
    { address: '10.1.0.102', announcer: 'h2' },
    { address: '10.99.0.1', announcer: null, anycast: ['h3'] },
    { address: '2001:db8::101', announcer: 'h3' },
  ].map((one) => ({ homes: [], here: false, epoch: 1, forMs: 0, why: '', ...one }))
  const clusterQuery = new ClusterQuery({
    compression: linuxCompression,
    membership: {
      ask(id) {
        asked.push(id)
        return encodeResponse(linuxCompression, '[["flow","text"]]')
      },
    },
    peers: () => [peer('h1', { self: true }), peer('h2', { id: 'id-before', status: 'dead' }), peer('h2'), peer('h3')],
    status: () => status({ name: 'h1', addresses }),
    now: () => 0,
    wall: () => 0,
  })

  it.each([
    { published: '10.1.0.102:80', client: '10.9.0.9:1', by: 'h2' },
    { published: '10.99.0.1:80', client: '10.9.0.9:1', by: 'h3' },
    { published: '[2001:DB8:0::101]:80', client: '[2001:db8::9]:1', by: 'h3' },
    { published: '10.1.0.199:80', client: '10.9.0.9:1', by: 'h1' },
  ])('to $published is sent to its owner $by', async ({ published, client, by }) => {
    asked.length = 0
    expect(await clusterQuery.trace({ client, published })).toEqual({ host: by, facts: [['flow', 'text']] })
    expect(asked).toEqual([`id-${by}`])
  })
})

describe('a queried node', () => {
  it('rate-limits a peer that sends too many requests', async () => {
    let nowMs = 0
    const { ask } = member('h1', { now: () => nowMs })
    const question = Buffer.from('{"about":"host","words":{}}')
    for (let i = 0; i < 40; i++) await ask(question)
    await expect(ask(question)).rejects.toThrow('rate limit exceeded')
    nowMs = 1_000
    await expect(ask(question)).resolves.toBeInstanceOf(Uint8Array)
  })

  it.each([
    '',
    '{',
    '[]',
    '{"about":"secrets","words":{}}',
    '{"about":"host"}',
    `{"about":"host","words":{"a":"${'x'.repeat(3_000)}"}}`,
  ])('rejects a malformed request: %s', async (text) => {
    await expect(member('h1').ask(Buffer.from(text))).rejects.toThrow('does not know this question')
  })
  /** Words of each subject that has any: right ones, and some wrong ones. */
  const WORDS: Readonly<Record<Subject, { right: Record<string, string>; wrong: [name: string, word: unknown][] }>> = {
    host: { right: {}, wrong: [] },
    events: {
      right: { after: '1', within: '60000', latest: '1' },
      wrong: [
        ['latest', 'x'],
        ['latest', '-1'],
        ['latest', '1e3'],
        ['latest', ''],
        ['latest', 7],
        ['after', '1.5'],
        ['after', null],
        ['within', 'Infinity'],
      ],
    },
    flows: {
      right: { client: '10.9.0.0/16', limit: '5' },
      wrong: [
        ['limit', 'x'],
        ['limit', '1001'],
        ['sort', 'weight'],
        ['client', ['10.9.0.9']],
      ],
    },
    history: { right: {}, wrong: [] },
    trace: {
      right: { client: '10.9.0.9:1', published: '10.1.0.101:80' },
      wrong: [
        ['client', 'x'],
        ['published', '10.1.0.101'],
        ['protocol', 'sctp'],
      ],
    },
  }

  it.each(SUBJECTS)('validates the parameters for %s first, and ignores unknown ones', async (about) => {
    const { right, wrong } = WORDS[about]
    const asked = member('h1', { events: [event(1, 900), event(2, 100)], flows: [flow('10.9.0.9:1', 1)] })
    const ask = (words: object) => asked.ask(encodeClusterQueryRequest(about, words as Record<string, string>))
    const later = ask({ ...right, colour: 'red', shades: [1, { of: 'grey' }] })
    if (about === 'trace') await expect(later).rejects.toThrow('not here')
    else expect(await decodeResponse(linuxCompression, about, await later)).toBeDefined()
    for (const [name, word] of wrong) await expect(ask({ ...right, [name]: word })).rejects.toThrow(name)
  })
})

it.each([
  ['events', {}],
  ['flows', {}],
] as const)('stops working on an abandoned request for %s', async (about, words) => {
  const work = new AbortController()
  const asked = member('h1', { events: [event(1, 900)], flows: [flow('10.9.0.9:1', 1)], signal: work.signal })
  await asked.ask(encodeClusterQueryRequest(about, words))
  work.abort()
  await expect(asked.ask(encodeClusterQueryRequest(about, words))).rejects.toMatchObject({ name: 'AbortError' })
})

describe("a peer's response", () => {
  afterEach(() => void vi.restoreAllMocks())

  const clusterQuery = (json: string) =>
    clusterQueryOf({ 'id-h2': { ask: () => encodeResponse(linuxCompression, json) } }, [peer('h2')])

  it.each([
    { what: 'four megabytes of brackets', json: '['.repeat(4 * 1_048_576) },
    { what: 'a megabyte of text', json: `"${'x'.repeat(1_048_576)}"` },
    { what: 'twenty thousand lists', json: `[${'[],'.repeat(20_000)}[]]` },
  ])('that decompresses to $what is rejected before parsing', async ({ json }) => {
    const asked = clusterQuery(json)
    const parse = vi.spyOn(JSON, 'parse')
    expect((await asked.status()).hosts[0]!.silent).toBe('invalid response')
    expect((await asked.events({})).silent).toEqual([{ name: 'h2', why: 'invalid response' }])
    await expect(asked.flows({})).resolves.toMatchObject({ matched: 0, silent: [{ name: 'h2' }] })
    await expect(asked.history('h2')).rejects.toMatchObject({ code: 'E_CONTROL_FAILED' })
    expect(parse).not.toHaveBeenCalled()
  })

  it('is truncated to the requested length', async () => {
    const events = Array.from({ length: 1_000 }, (_, i) => event(i + 1, 1_000 - i))
    const told = await clusterQuery(JSON.stringify(events)).eventsOf(peer('h2'), 0, 100)
    expect(told.map(({ seq }) => seq)).toEqual(events.slice(-100).map(({ seq }) => seq))
  })

  it.each([
    { what: 'out-of-range ages', changes: { ageMs: 1e300 } },
    { what: 'out-of-range numbers', changes: { seq: 1e300 } },
    { what: 'texts without end', changes: { why: 'x'.repeat(2_000) } },
  ])('with $what is rejected', async ({ changes }) => {
    expect(
      await decodeResponse(
        linuxCompression,
        'events',
        await encodeResponse(linuxCompression, JSON.stringify([event(1, 1, changes)])),
      ),
    ).toBeUndefined()
  })

  it('with flows is sorted in natural order, whatever the names contain', async () => {
    const to = ['h10', 'h9', 'H2', '', 'a\u0307\u0323', 'h009'].map((name, i) => ({
      ...flow('10.9.0.9:1', i),
      to: name,
    }))
    const { flows } = await clusterQuery(
      JSON.stringify({ flows: to, matched: 6, active: { here: 0, elsewhere: 0 } }),
    ).flows({ sort: 'to' })
    expect(flows.map((one) => one.to)).toEqual(['', 'a\u0307\u0323', 'H2', 'h9', 'h009', 'h10'])
  })
})

describe('the largest cluster', () => {
  const name = (i: number) => `${'n'.repeat(59)}-${String(i).padStart(3, '0')}`
  const many = <Item>(count: number, one: (i: number) => Item): Item[] =>
    Array.from({ length: count }, (_, i) => one(i))
  const series = many(1_440, (i) => Number((i * 0.0137).toPrecision(4)))
  const told: { [About in Subject]: unknown } = {
    host: {
      version: '0.1.0',
      uptimeMs: 1e10,
      policy: 'ring',
      datapath: 'bpf',
      steering: 'on',
      unsure: false,
      announces: many(1_024, (i) => `2001:db8:1234:5678:9abc:def0:1234:${(4_096 + i).toString(16)}`),
      loadSource: 'server',
      activeFlows: 1e6,
      localLimit: null,
      sent: many(256, (i) => ({ to: name(i), flows: 1e6 })),
      services: many(64, (i) => ({ service: `tcp/${i + 10_000}`, health: 'healthy', sinceMs: 1e9, checked: true })),
      counters: { local: 1e12, redirected: 1e12, received: 1e12, dropped: 1e12 },
      packets: 1e15,
      conditions: reported(
        ...many(16, (i) => ({
          code: 'server-refusing' as const,
          text: 'w'.repeat(1_024),
          remedy: 'r'.repeat(1_024),
          ...(i % 2 === 0 && { reason: 'r'.repeat(1_024) }),
          ...(i % 3 > 0 && { related: { node: many(16, name), address: many(16, name), service: many(16, name) } }),
        })),
      ),
      warnings: many(16, () => 'w'.repeat(1_024)),
      warningsForMs: many(16, () => 1e9),
      overloadedForMs: null,
      datapathReason: null,
      lastEvent: 1e6,
    },
    events: many(1_024, (i) => event(i + 1e6, 1e9 + i, { member: name(i), why: 'w'.repeat(512) })),
    flows: {
      flows: many(1_000, (i) => ({
        ...flow(`[2001:db8:1234:5678:9abc:def0:1234:${(4_096 + i).toString(16)}]:40000`, 1e6),
        published: '[2001:db8:1234:5678:9abc:def0:1234:5678]:443',
        to: name(i % 300),
      })),
      matched: 20_000,
      active: { here: 1e6, elsewhere: 1e6 },
      shown: 1_000,
    },
    history: {
      stepMs: 60_000,
      ageMs: 1,
      load: series,
      clusterLoad: series,
      activeFlows: series,
      rates: { local: series, redirected: series, received: series, packets: series, dropped: series },
    },
    trace: [
      ['ring', many(300, (i) => `${name(i)} 12`).join(', ')],
      ...many(300, (i) => [`member ${name(i)}`, 'm'.repeat(400)]),
    ],
  }

  it.each(SUBJECTS)('fits in responses for %s', async (about) => {
    const bytes = await encodeResponse(linuxCompression, JSON.stringify(told[about]))
    expect(bytes.length).toBeLessThanOrEqual(65_536)
    expect(await decodeResponse(linuxCompression, about, bytes)).toBeDefined()
  })
})
