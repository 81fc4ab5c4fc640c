/** Draining: counting the remaining connections, and starting, ending and persisting a drain. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import type { LocalClient } from '../../../../../node/host/sockets.ts'
import { readDatapathState, sharedCounters, sharedCountersBuffer } from '../../../../../datapath/counters.ts'
import type { FlowPage } from '../../../../../datapath/flows/pages.ts'
import { ARRIVAL_FIRST_PORT } from '../../../../../datapath/packet/probes-layout.generated.ts'
import { HAIRPIN_HOST } from '../../../../../system/ip/hairpin-address.ts'
import { linuxFiles } from '../../../../../node/host/linux/files.ts'
import { parseIpv4 } from '../../../../../system/ip/ip-text.ts'
import {
  SocketList,
  SocketScope,
  TCP_ESTABLISHED,
  TCP_SYN_RECV,
  type LocalSockets,
} from '../../../../../system/sockets/local-sockets.ts'
import { Drain, DrainedFile, openConnections } from '../../../../../node/features/maintenance/drain/drain.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import { scratchDirectory } from '../../../../scratch.ts'
import { textsOf } from '../../../base/conditions.ts'

const HERE = 0
const P1 = parseIpv4('10.1.0.101')
const P2 = parseIpv4('10.1.0.102')
const SERVICES = serviceTableOf({
  services: [
    { protocol: 'tcp', port: 80 },
    { protocol: 'udp', port: 53 },
  ],
})
const NOW_MS = 1_000_000

/** An active flow; the engine says which flows are active. */
interface Entry {
  vip: number
  destination: number
  ageMs?: number
  protocol?: 6 | 17
}

function pageOf(entries: readonly Entry[]): FlowPage {
  const none = entries.map(() => 0)
  return {
    matched: entries.length,
    active: entries.length,
    activeHere: entries.filter(({ destination }) => destination === HERE).length,
    next: -1,
    protocol: Uint8Array.from(entries, ({ protocol }) => protocol ?? 6),
    client: Uint32Array.from(none),
    vip: Uint32Array.from(entries, ({ vip }) => vip),
    ports: Uint32Array.from(none),
    state: Uint8Array.from(none),
    destination: Uint16Array.from(entries, ({ destination }) => destination),
    generation: Uint32Array.from(none),
    seenMs: Float64Array.from(entries, ({ ageMs }) => NOW_MS - (ageMs ?? 0)),
    createdMs: Float64Array.from(none),
    isActive: Uint8Array.from(entries, () => 1),
  }
}

function socketsIn(states: readonly number[]): LocalSockets {
  const list = new SocketList(new SocketScope([P1], [80]), 0)
  for (const state of states) list.add(1, 2, P1, 80, state)
  return list.finish()
}

function node(
  entries: readonly Entry[],
  options: {
    sockets?: number[]
    areChecks?: boolean
    announced?: number[]
    anycast?: number[]
    takers?: string[]
    pinned?: number
    selection?: string[]
    localClients?: LocalClient[]
    services?: typeof SERVICES
  } = {},
) {
  const told: boolean[] = []
  const kept: (number | undefined)[] = []
  let takers = options.takers ?? ['h2']
  const drain = new Drain({
    datapath: {
      exportFlows: async ({ filter }) => {
        expect(filter.active).toBe(true)
        return pageOf(entries.filter(({ protocol = 6 }) => protocol === (filter.protocol ?? protocol)))
      },
      state() {
        const state = readDatapathState(sharedCounters(sharedCountersBuffer()))
        for (const { destination } of entries) if (destination !== HERE) state.flowsByMember[destination]!++
        return state
      },
    },
    control: {
      drain: (drained) => void told.push(drained),
      isDrained: () => told.at(-1) ?? false,
      sockets: async () => (options.sockets === undefined ? undefined : socketsIn(options.sockets)),
      localClients: async () => options.localClients ?? [],
      isCheck: () => options.areChecks === true,
      announced: () => ({ self: HERE, addresses: new Set(options.announced ?? [P1]), texts: [] }),
      takers: () => takers,
      lastServices: () => (takers.length === 0 ? ['web', 'mail over IPv6'] : []),
      lastResorts: () => (takers.length === 0 ? ['web'] : []),
      returning: () => [],
      untaken: () => [],
      announcedByMs: () => -Infinity,
      anycast: () => new Set(options.anycast),
      services: () => options.services ?? SERVICES,
    },
    turns: { take: async (_isEnough, decide) => decide(() => true) },
    async flows(each) {
      const flow = { service: SERVICES.all[1]!, client: [1, 0], isActive: true, isSession: true, lastMs: 0 } as const
      for (const { protocol, destination } of entries) if (protocol === 17 && destination === HERE) each(flow)
    },
    services: { selection: options.selection, isArriving: ({ isActive }) => isActive, update: () => [] },
    pinnedCount: () => options.pinned ?? 0,
    keep: (since) => void kept.push(since),
    settle: async () => true,
    wallMs: () => 5_000,
    nowMs: () => NOW_MS,
  })
  return { drain, told, kept, nobodyElse: () => (takers = []) }
}

describe('routers count as still sending anycast traffic', () => {
  const live = { vip: P1 } as const
  const rows: [what: string, entry: Entry, anycast: number[], isPassing: boolean][] = [
    ['if packets of redirected flows arrived recently', { ...live, destination: 1, ageMs: 1_000 }, [P1], true],
    ['not if the packets are old', { ...live, destination: 1, ageMs: 3_000 }, [P1], false],
    ['not if the packets belong to local flows', { ...live, destination: HERE, ageMs: 0 }, [P1], false],
    ['not if the packets are for a floating VIP', { ...live, destination: 1, ageMs: 0 }, [P2], false],
  ]
  it.each(rows)('%s', async (_what, entry, anycast, isPassing) => {
    expect(await node([entry], { anycast }).drain.isForwarding()).toBe(isPassing)
  })
})

describe('remaining connections', () => {
  it('include each local client once, and those that peers serve only in a stop', async () => {
    const atServer = { client: 1, ports: (2 << 16) | 80 }
    const usual = {
      ...atServer,
      client: P1,
      source: P1,
      vip: P1,
      atServer,
      isEstablished: true,
      hasTargetPort: false,
    }
    const localClients = (['here', { index: 1, generation: 1 }] as const).map((server) => ({ ...usual, server }))
    const { drain } = node([], { sockets: [TCP_ESTABLISHED], localClients })
    expect((await drain.left()).local).toBe(1)
    expect((await drain.live()).of(SERVICES.all[0]!)).toBe(2)
    drain.beginStop()
    expect((await drain.countAtStop()).local).toBe(2)
  })

  it.each([
    ['all services', {}, 3],
    ['only a TCP service', { selection: ['tcp/80'] }, 2],
    ['only a UDP service', { selection: ['udp/53'] }, 1],
    ['clients that entry nodes still send here', { pinned: 5 }, 5],
  ])('%s', async (_what, options, local) => {
    const { drain } = node([{ vip: P1, destination: HERE, protocol: 17 }], { sockets: [1, 1], ...options })
    drain.begin(false)
    expect((await drain.left()).local).toBe(local)
  })

  const rows: { name: string; entries?: Entry[]; sockets?: number[]; announced?: number[]; left: [number, number] }[] =
    [
      { name: 'nothing', left: [0, 0] },
      { name: 'open sockets, except in FIN_WAIT2', sockets: [1, 3, 4, 5, 8, 9, 11], left: [6, 0] },
      {
        name: 'redirected flows',
        entries: [
          { vip: P1, destination: 1, ageMs: 60_000 },
          { vip: P2, destination: 2 },
        ],
        left: [0, 2],
      },
      {
        name: 'local UDP sessions; local TCP flows are counted from kernel sockets',
        entries: [
          { vip: P1, destination: HERE, protocol: 17 },
          { vip: P1, destination: HERE },
        ],
        left: [1, 0],
      },
    ]
  it.each(rows)('$name', async ({ entries = [], left, ...options }) => {
    const { local, redirected } = await node(entries, options).drain.left()
    expect([local, redirected]).toEqual(left)
  })
})

it('the final count excludes redirected flows whose VIP has moved', async () => {
  const entries = [P1, P2].map((vip) => ({ vip, destination: 1 }))
  const { drain } = node(entries, { sockets: [1] })
  expect(await drain.left()).toMatchObject({ local: 1, redirected: 2 })
  expect(await drain.countAtStop()).toMatchObject({ local: 1, redirected: 1 })
})

it('are counted by VIP and by service for withdrawals', async () => {
  const udp = { vip: P2, protocol: 17 as const }
  const entries: Entry[] = [
    { vip: P1, destination: 1, ageMs: 60_000 },
    { vip: P2, destination: HERE },
    { ...udp, destination: HERE },
    { ...udp, destination: 1 },
  ]
  const live = await node(entries, { sockets: [1, 1, 5] }).drain.live()
  expect([live.at('10.1.0.101'), live.at('10.1.0.102'), live.at('10.1.0.103')]).toEqual([3, 2, 0])
  const of = (protocol: 'tcp' | 'udp', port: number) =>
    live.of({ name: 'any', protocol, port, ports: [{ first: port, last: port }] })
  // The entries above are of port 0, the sockets of port 80.
  expect([of('tcp', 80), of('tcp', 0), of('udp', 0), of('udp', 80)]).toEqual([2, 1, 2, 0])
})

it('are frozen when the wait ends', async () => {
  const { drain } = node([], { sockets: [1] })
  const left = await drain.countAtStop()
  drain.endStop({ ...left, local: 3 })
  expect(await drain.left()).toEqual({ ...left, local: 3, ended: true })
})

describe('a drain request', () => {
  it('can be repeated and canceled, and is persisted once', async () => {
    const { drain, told, kept } = node([])
    drain.begin(false)
    drain.begin(false)
    expect(await drain.left()).toMatchObject({ draining: true, forMs: 0, stopping: false })
    drain.end()
    drain.end()
    expect(await drain.left()).toMatchObject({ draining: false, forMs: null })
    expect(told).toEqual([true, false, false])
    expect(kept).toEqual([5_000, undefined, undefined])
  })

  it('is rejected on the last healthy node of a service, unless forced', () => {
    const { drain, told, nobodyElse } = node([])
    nobodyElse()
    expect(() => drain.begin(false)).toThrow(
      expect.objectContaining({ code: 'E_DRAIN_LAST', message: expect.stringContaining('web, mail over IPv6') }),
    )
    expect(told).toEqual([])
    drain.begin(true)
    expect(told).toEqual([true])
  })

  it('is rejected on a primary, with the advice to switch over', () => {
    const services = serviceTableOf({ services: [{ name: 'web', protocol: 'tcp', port: 80, mode: 'single-primary' }] })
    expect(() => node([], { takers: [], services }).drain.begin(false)).toThrow(
      expect.objectContaining({
        code: 'E_DRAIN_LAST',
        message: 'cannot drain: this node is the primary of web and the last healthy node of mail over IPv6',
        remedy: expect.stringContaining('switch over'),
      }),
    )
  })

  it('is shown with its start time, and with a warning if it is the last resort', () => {
    const { drain, nobodyElse } = node([])
    expect(textsOf(drain.conditions())).toEqual([])
    drain.begin(false)
    const text = 'draining since 1970-01-01T00:00:05Z: run dpr node undrain to accept new connections again'
    expect(textsOf(drain.conditions())).toEqual([text])
    nobodyElse()
    expect(textsOf(drain.conditions())).toEqual([
      text,
      'this node is drained, but serves web as the last resort: do not stop it or its servers',
    ])
  })

  it('cannot be canceled during a stop, and a stop persists nothing', () => {
    const { drain, told, kept } = node([])
    drain.beginStop()
    expect(() => drain.end()).toThrow(expect.objectContaining({ code: 'E_STOPPING' }))
    expect([told, kept]).toEqual([[true], []])
  })

  it('survives a daemon restart, but not a reboot or a corrupt file', async () => {
    const dir = scratchDirectory('drained')
    const file = new DrainedFile(linuxFiles, join(dir, 'run'), 'boot-1')
    expect(file.read()).toBeUndefined()
    await file.write(5_000)
    expect(new DrainedFile(linuxFiles, join(dir, 'run'), 'boot-1').read()).toBe(5_000)
    expect(new DrainedFile(linuxFiles, join(dir, 'run'), 'boot-2').read()).toBeUndefined()
    writeFileSync(join(dir, 'run', 'drained.json'), '{"version":1,"bootId"')
    expect(file.read()).toBeUndefined()
    await file.write(undefined)
    await file.write(undefined)
    expect(file.read()).toBeUndefined()
  })
})

it.each([
  { name: 'a health check', areChecks: true, dropped: 0 },
  { name: 'a client', areChecks: false, dropped: 1 },
])('$name that is connected at the end of a stop counts as $dropped dropped', async ({ areChecks, dropped }) => {
  const { drain } = node([], { sockets: [1], areChecks })
  expect([(await drain.left()).local, (await drain.countAtStop()).local]).toEqual([1, dropped])
})

it.each([
  ["a peer's address probe", 0, 1, ARRIVAL_FIRST_PORT, TCP_SYN_RECV],
  ['a probe through the hairpin device', 0, HAIRPIN_HOST + 1, 50_000, TCP_SYN_RECV],
  ["a client's handshake", 1, 1, 50_000, TCP_SYN_RECV],
  ['a client with the source port of a probe', 1, 1, ARRIVAL_FIRST_PORT, TCP_ESTABLISHED],
])('%s counts as %i open connections', (_name, open, client, port, state) => {
  const list = new SocketList(new SocketScope([P1], [80]), 0)
  list.add(client, port, P1, 80, state)
  expect(openConnections(list.finish(), [])).toBe(open)
})
