/** The server side of a flow pull: page size limits, and peers that request too much. */
import { describe, expect, it } from 'vitest'
import { FLOW_STATES } from '../../../../../datapath/flows/flow.ts'
import type { FlowPage } from '../../../../../datapath/flows/pages.ts'
import { parseIpv4 } from '../../../../../system/ip/ip-text.ts'
import { SOCKETS_MAX, type LocalSockets } from '../../../../../system/sockets/local-sockets.ts'
import { socketsOn } from '../../../../system/sockets/socket-lists.ts'
import { FlowLists, LISTED_BYTES_MAX } from '../../../../../node/features/flows/sync/flow-pull.ts'
import {
  decodePage,
  LAST_PAGE,
  MESSAGE_BYTES_MAX,
  type PulledFlows,
  type HandedFlow,
  type PullRequest,
} from '../../../../../node/features/flows/sync/flow-messages.ts'

const P = parseIpv4('10.1.0.101')
const MEMBERS = 1_024
const idOf = (index: number): string => `12D3KooW${'x'.repeat(40)}${String(index).padStart(4, '0')}`

class Answering {
  nowMs = 0
  sockets: () => LocalSockets = () => socketsOn('10.1.0.101', [], 0)
  /**
   * Number of the engine's entries: each at the next member, on the next of `ports` ports; or conversations of UDP that end here.
   */
  entries = 0
  udpSessions = false
  ports = 1
  readonly lists = new FlowLists({
    datapath: { exportFlows: async ({ from, limit }) => this.#page(from, limit) },
    listSockets: async () => this.sockets(),
    members: () => ({ self: { id: idOf(0), index: 0 }, idOf }),
    now: () => this.nowMs,
  })

  async ask(asker: string, address: number, request: Partial<PullRequest> = {}): Promise<PulledFlows> {
    const usual = { list: 0, page: 0, rewritten: false, udpSessions: 'none' as const }
    const bytes = await this.lists.answer(asker, { address, epoch: 1, ...usual, ...request })
    expect(bytes.length).toBeLessThanOrEqual(MESSAGE_BYTES_MAX)
    return decodePage(bytes)!
  }

  #page(from: number, limit: number): FlowPage {
    const count = Math.min(limit, this.entries - from)
    const next = from + count < this.entries ? from + count : -1
    const numbers = Uint32Array.from({ length: count }, (_, i) => from + i)
    const { udpSessions } = this
    const ids = Uint32Array.from({ length: count * 3 }, (_, i) => (i % 3 === 2 ? 20 : i))
    return {
      ...(udpSessions && {
        ids,
        udpTimes: Float64Array.from({ length: count * 2 }, (_, i) => (i % 2 === 0 ? -9_000 : -200)),
      }),
      matched: count,
      active: count,
      activeHere: 0,
      next,
      protocol: new Uint8Array(count).fill(udpSessions ? 17 : 6),
      client: numbers,
      vip: new Uint32Array(count).fill(P),
      ports: numbers.map((i) => ((40_000 << 16) | (1 + (i % this.ports))) >>> 0),
      state: new Uint8Array(count).fill(FLOW_STATES.indexOf(udpSessions ? 'unconfirmed' : 'established')),
      destination: Uint16Array.from(numbers, (i) => (udpSessions ? 0 : 1 + (i % (MEMBERS - 1)))),
      generation: new Uint32Array(count).fill(1),
      seenMs: new Float64Array(count),
      createdMs: new Float64Array(count),
      isActive: new Uint8Array(count).fill(1),
    }
  }
}

describe('pages', () => {
  it.each([
    ['many destinations', 1],
    ['many backend nodes and services', 600],
  ])('of a previous VIP owner with %s contain all its flows', async (_name, ports) => {
    const one = new Answering()
    one.entries = 20_000
    one.ports = ports
    const flows: HandedFlow[] = []
    let list = 0
    for (let page = 0; page !== LAST_PAGE;) {
      const given = await one.ask('a', P, { list, page, rewritten: true })
      flows.push(...given.flows)
      list = given.list
      page = given.next
    }
    expect(new Set(flows.map(({ client }) => client)).size).toBe(20_000)
    expect(flows.filter(({ client, destination }) => destination !== idOf(1 + (client % (MEMBERS - 1))))).toEqual([])
  })

  it('contain local UDP sessions and their QUIC ids on request', async () => {
    const one = new Answering()
    one.entries = 2
    one.udpSessions = true
    one.sockets = () => socketsOn('10.1.0.101', [{ port: 7 }], 0)
    const { word, flows, next } = await one.ask('a', P, { udpSessions: 'too' })
    expect([word, next]).toEqual(['ends', LAST_PAGE])
    const state = FLOW_STATES.indexOf('confirmed')
    expect(flows.slice(1)).toMatchObject([
      { client: 0, state, id: Uint32Array.of(0, 1, 20) },
      { client: 1, state, id: Uint32Array.of(3, 4, 20) },
    ])
    expect((await one.ask('c', P, { udpSessions: 'only' })).flows).toHaveLength(2)
    expect((await one.ask('b', P)).flows, 'without the request').toHaveLength(1)
  })

  it('contain the ages of UDP sessions only on request', async () => {
    const one = new Answering()
    one.entries = 1
    one.udpSessions = true
    const agesOf = async (request: Partial<PullRequest>) =>
      (await one.ask('a', P, { udpSessions: 'only', ...request })).flows.map(({ ages }) => ages)
    expect(await agesOf({ ages: true })).toEqual([{ firstMs: 9_000, lastMs: 200 }])
    expect(await agesOf({})).toEqual([undefined])
  })
})

/** Sockets, as many as a host can have, none of them on P: a list of them takes several pages. */
function full(): LocalSockets {
  return {
    ...socketsOn('10.1.0.101', [], 0),
    client: new Uint32Array(SOCKETS_MAX),
    vip: new Uint32Array(SOCKETS_MAX),
    ports: new Uint32Array(SOCKETS_MAX),
    state: new Uint8Array(SOCKETS_MAX),
  }
}

describe('a peer that requests too much', () => {
  it('evicts only its own lists', async () => {
    const one = new Answering()
    const shared = full()
    one.sockets = () => shared
    const honest = await one.ask('honest', P)
    for (let i = 0; i < 70; i++) {
      one.nowMs++
      await one.ask('greedy', P + i)
    }
    expect((await one.ask('honest', P, { list: honest.list, page: 1 })).next).toBe(2)
  })

  it('cannot exceed the memory limit for socket data', async () => {
    const one = new Answering()
    one.sockets = full
    const honest = await one.ask('honest', P)
    const begun: PulledFlows[] = []
    for (let i = 0; i < 12; i++) {
      one.nowMs += 100
      begun.push(await one.ask('greedy', P + i))
    }
    const goOn = begun.map(({ list }, i) => one.ask('greedy', P + i, { list, page: 1 }))
    const kept = (await Promise.allSettled(goOn)).filter(({ status }) => status === 'fulfilled').length
    expect(kept + 1).toBe(Math.floor(LISTED_BYTES_MAX / (13 * SOCKETS_MAX)))
    expect((await one.ask('honest', P, { list: honest.list, page: 1 })).next).toBe(2)
  })

  it('has one list per address, and a new list replaces the old one', async () => {
    const one = new Answering()
    one.sockets = full
    const [first, second] = [await one.ask('a', P), await one.ask('a', P)]
    await expect(one.ask('a', P, { list: first.list, page: 1 })).rejects.toThrow('list is unknown')
    expect((await one.ask('a', P, { list: second.list, page: 1 })).next).toBe(2)
  })
})

it('VIPs that fail over together share one socket list', async () => {
  const one = new Answering()
  const shared = full()
  one.sockets = () => shared
  const begun = await Promise.all(Array.from({ length: 12 }, (_, i) => one.ask('a', P + i)))
  for (const [i, { list }] of begun.entries()) expect((await one.ask('a', P + i, { list, page: 1 })).next).toBe(2)
})
