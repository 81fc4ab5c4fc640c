/** Flow listings and traces of the control API, tested with the fake datapath in a three-node cluster. */
import type { Readable } from 'node:stream'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { FlowEntry } from '../../../../datapath/flows/flow.ts'
import type { QueryParams } from '../../../../node/host/servers.ts'
import { boottimeMs } from '../../../../system/linux/libc.ts'
import { ipNumber, parseIpv4, parseIpv6 } from '../../../../system/ip/ip-text.ts'
import type { FlowsJson } from '../../../../node/base/schema/flow-api.ts'
import { FlowQueries } from '../../../../node/interfaces/api/flow-queries.ts'
import { flowsRequest, traceRequest } from '../../../../node/interfaces/api/flow-request.ts'
import { MemberDirectory } from '../../../../node/state/member-directory.ts'
import { pathsJson } from '../../../../node/interfaces/status/path-report.ts'
import { traceFacts } from '../../../../node/interfaces/status/trace-text.ts'
import type { ClusterState } from '../../../../node/state/cluster-state.ts'
import { complianceSnapshot } from '../../../compliance/datapath-suite.ts'
import { FakeDatapath } from '../../../compliance/fake-datapath.ts'
import { untilPasses } from '../../../patience.ts'
import { memberOf } from '../../members.ts'
import { clusterStateOf } from '../../cluster-states.ts'
import { PG, PRIMARY, REPLICA, stateWith } from '../../features/ownership/roles/role-clusters.ts'

const P = '10.1.0.101'
let datapath: FakeDatapath
let inquiry: FlowQueries
let clusterState: ClusterState
const streams: Readable[] = []

beforeEach(async () => {
  datapath = new FakeDatapath()
  await datapath.open()
  datapath.publish(complianceSnapshot(1))
  clusterState = clusterStateOf({
    members: [
      memberOf(
        'h1',
        { homes: [P, '2001:db8::101'], announces: [{ address: P, epoch: 1 }], accepts: [P] },
        { self: true },
      ),
      memberOf('h2', { accepts: [P] }),
      memberOf('h3', { accepts: [P] }, { status: 'dead', deadReason: 'silent' }),
    ],
    engine: datapath.state(),
    existing: (id) => (id === 'id-h3' ? 'hold' : 'forward'),
  })
  const directory = (): MemberDirectory => new MemberDirectory(clusterState)
  inquiry = new FlowQueries({
    nowMs: boottimeMs,
    datapath,
    directory,
    context: () => ({
      steering: 'on',
      clusterState,
      directory: directory(),
      paths: pathsJson(clusterState),
    }),
  })
})
afterEach(async () => {
  for (const stream of streams.splice(0)) stream.destroy()
  await datapath.close()
})

function flow(clientPort: number, destination: number, changes: Partial<FlowEntry> = {}): FlowEntry {
  return {
    protocol: 6,
    clientAddress: parseIpv4('10.9.0.9'),
    clientPort,
    vip: parseIpv4(P),
    servicePort: 80,
    destination,
    state: 'established',
    ...changes,
  }
}

async function begun(words: QueryParams): Promise<Readable> {
  const stream = await inquiry.flows(flowsRequest(words))
  streams.push(stream)
  return stream
}

async function listed(words: QueryParams = {}): Promise<FlowsJson> {
  return JSON.parse((await (await begun(words)).toArray()).join('')) as FlowsJson
}

const ports = ({ flows }: FlowsJson): number[] => flows.map(({ client }) => Number(client.split(':')[1]))

describe('lists', () => {
  it('show the backend node and forwarding mode: local, mac, held or gone', async () => {
    await datapath.importFlows([flow(1, 0), flow(2, 1), flow(3, 2)])
    const names = async () => (await listed()).flows.map(({ to, here, mode, held }) => [to, here, mode, held])
    const three = [
      ['h1', true, 'self', false],
      ['h2', false, 'mac', false],
      ['h3', false, 'mac', true],
    ]
    expect(await names()).toEqual(three)
    // Another member has the index by now.
    clusterState = {
      ...clusterState,
      known: clusterState.known.with(1, { ...clusterState.known[1]!, generation: 2, firstGeneration: 2 }),
    }
    expect(await names()).toEqual([three[0], [null, false, null, false], three[2]])
  })

  it('report the number of unlisted flows and the flow table usage', async () => {
    await datapath.importFlows(Array.from({ length: 7 }, (_, i) => flow(i + 1, 1)))
    const { flows, ...tail } = await listed({ limit: '3' })
    expect(flows).toHaveLength(3)
    expect(tail).toEqual({
      matched: 7,
      shown: 3,
      active: { here: 0, elsewhere: 7 },
      entries: { used: 7, max: 1_024 },
      unproven: { used: 0, max: 256 },
    })
    expect(await listed({ count: 'true' })).toMatchObject({ flows: [], matched: 7, shown: 0 })
    expect(await listed({ client: '10.8.0.0/16' })).toMatchObject({ flows: [], matched: 0 })
  })

  it('distinguish active connections from closed ones', async () => {
    await datapath.importFlows([flow(1, 0), flow(2, 1), flow(3, 1, { state: 'fin' }), flow(4, 0, { state: 'rst' })])
    for (const words of [{}, { sort: 'client' }, { count: 'true' }] as QueryParams[]) {
      expect(await listed(words)).toMatchObject({ matched: 4, active: { here: 1, elsewhere: 1 } })
    }
    expect((await listed()).flows.map(({ active }) => active)).toEqual([true, true, false, false])
  })

  it('show and filter by known IPv6 client addresses', async () => {
    const clients = ['2001:db8:1::9', '2001:db8:2::9', '2001:db8:3::9']
    const flows = clients.map((client, i) => flow(i + 1, 1, { clientAddress: ipNumber(client) }))
    await datapath.importFlows([...flows, flow(4, 1)])
    // The third client's flow was handed over, and the client has not spoken here.
    for (const client of clients.slice(0, 2)) datapath.core.addresses.remember(ipNumber(client), parseIpv6(client)!, 0)
    const shown = async (words: QueryParams) => (await listed(words)).flows.map(({ client }) => client).toSorted()
    expect(await shown({})).toEqual(['10.9.0.9:4', '[2001:db8:1::9]:1', '[2001:db8:2::9]:2', '[::]:3'])
    expect(await shown({ sort: 'client', limit: '1' })).toEqual(['10.9.0.9:4'])
    expect(await shown({ client: '2001:db8:2::/48' })).toEqual(['[2001:db8:2::9]:2'])
    expect(await shown({ client: '2001:db8::/46' })).toEqual(['[2001:db8:1::9]:1', '[2001:db8:2::9]:2'])
    expect(await shown({ client: '2001:db8:3::9' })).toEqual(['[2001:db8:3::9]:3'])
  })

  it('show IPv6 VIPs while they are configured', async () => {
    const to = (port: number, text: string) => flow(port, 1, { vip: ipNumber(text) })
    await datapath.importFlows([to(1, '2001:db8::101'), to(2, '2001:db8::102'), to(3, P)])
    const published = (await listed()).flows.map((one) => one.published)
    expect(published.toSorted()).toEqual([`${P}:80`, '[2001:db8::101]:80', '[::]:80'])
    expect((await listed({ service: '2001:db8::101' })).matched).toBe(1)
  })

  it('have one line per flow', async () => {
    await datapath.importFlows([flow(1, 0), flow(2, 1)])
    const lines = (await (await begun({})).toArray()).join('').trimEnd().split('\n')
    expect(lines).toHaveLength(4)
    expect(lines[0]).toBe('{"flows":[')
    expect(lines[1]).toMatch(/^\{"protocol":"tcp",.*\},$/u)
    expect(lines[2]).toMatch(/^\{"protocol":"tcp",.*\}\],$/u)
    expect(lines[3]).toMatch(/^"matched":2,/u)
  })

  it.each<[sort: string, reverse: string, order: number[]]>([
    ['client', 'false', [1, 2, 3, 4]],
    ['client', 'true', [4, 3, 2, 1]],
    ['state', 'false', [3, 1, 4, 2]],
    ['to', 'false', [2, 4, 3, 1]],
    ['service', 'false', [4, 1, 2, 3]],
  ])('sorted by %s, reversed: %s', async (sort, reverse, order) => {
    await datapath.importFlows([
      flow(1, 2),
      flow(2, 0, { state: 'rst' }),
      flow(3, 1, { state: 'half-open', servicePort: 81 }),
      flow(4, 0, { state: 'fin', servicePort: 79 }),
    ])
    const found = ports(await listed({ sort, reverse }))
    if (sort === 'client' || sort === 'state') expect(found).toEqual(order)
    // Either of two equal flows may come first.
    else if (sort === 'to')
      expect([found.slice(0, 2).toSorted((a, b) => a - b), found.slice(2)]).toEqual([
        [2, 4],
        [3, 1],
      ])
    else expect([found[0], found.at(-1)]).toEqual([order[0], order.at(-1)])
  })

  it('are sorted across all pages, not only the first', async () => {
    await datapath.importFlows(Array.from({ length: 1_000 }, (_, i) => flow(((i * 379) % 1_000) + 1, i % 3)))
    expect(ports(await listed({ sort: 'client', limit: '5' }))).toEqual([1, 2, 3, 4, 5])
    const last = await listed({ sort: 'client', limit: '5', reverse: 'true' })
    expect([ports(last), last.matched]).toEqual([[1_000, 999, 998, 997, 996], 1_000])
  })

  it('reject an unknown node with a suggestion before any output', async () => {
    await expect(begun({ to: 'h22' })).rejects.toMatchObject({ code: 'E_USAGE', remedy: 'did you mean h2?' })
    await datapath.importFlows([flow(1, 0), flow(2, 1)])
    expect(ports(await listed({ to: 'here' }))).toEqual([1])
    expect(ports(await listed({ to: 'h1' }))).toEqual([1])
    expect(ports(await listed({ to: 'id-h2' }))).toEqual([2])
  })

  it('are limited to two at a time; an aborted or failed listing frees its slot', async () => {
    const busy = { code: 'E_CONTROL_FAILED', remedy: 'try again in a moment' }
    const [one] = [await begun({}), await begun({})]
    await expect(begun({})).rejects.toMatchObject(busy)
    one.destroy()
    await untilPasses(() => begun({}))
    await expect(begun({})).rejects.toMatchObject(busy)
    for (const stream of streams.splice(0)) stream.destroy()
    await untilPasses(() => begun({}))
    for (let i = 0; i < 4; i++) await expect(listed({ to: 'nobody' })).rejects.toMatchObject({ code: 'E_USAGE' })
    await listed()
  })

  it('end if the datapath closes', async () => {
    await datapath.importFlows([flow(1, 0)])
    const stream = await begun({})
    await datapath.close()
    await expect(stream.toArray()).rejects.toThrow('the engine is not open')
    await datapath.open()
  })
})

describe('traces', () => {
  it('name the primary, and say that a standby gets no new flows', async () => {
    clusterState = stateWith(PG.replace('5000', '80'), [REPLICA, REPLICA, PRIMARY])
    const trace = await inquiry.trace(traceRequest({ client: '10.9.0.9:2', published: `${P}:80` }))
    expect(new Map(traceFacts(trace)).get('service')).toBe(
      'tcp/80; single-primary, target port 5432, fail closed, shutdown-sessions; primary: h3',
    )
    expect(trace.members[0]).toMatchObject({ name: 'h2', eligible: false, why: 'the node is not selected for pg' })
  })

  const words = { client: '10.9.0.9:2', published: `${P}:80` }

  it('report which nodes cannot serve IPv6 clients', async () => {
    const snapshot = complianceSnapshot(2)
    const [address] = snapshot.addresses
    const ipv6 = parseIpv6('2001:db8::101')!
    datapath.publish({ ...snapshot, addresses: [{ ...address!, address: ipNumber('2001:db8::101'), ipv6 }] })
    await datapath.importFlows([flow(2, 1, { clientAddress: ipNumber('2001:db8::9'), vip: ipNumber('2001:db8::101') })])
    const ask = () => inquiry.trace(traceRequest({ client: '[2001:db8::9]:2', published: '[2001:db8::101]:80' }))
    const why = 'the node has no route to IPv6 clients'
    expect(await ask()).toMatchObject({ client: '[2001:db8::9]:2', published: '[2001:db8::101]:80' })
    expect((await ask()).members[0]).toMatchObject({ name: 'h2', eligible: false, why, mss: 1_440 })
    clusterState = {
      ...clusterState,
      known: clusterState.known.with(1, { ...clusterState.known[1]!, hasIpv6: true }),
    }
    expect((await ask()).members[0]).toMatchObject({ name: 'h2', eligible: true, why: '' })
  })

  it("show each peer's path and why it accepts no new flows", async () => {
    await datapath.importFlows([flow(2, 1)])
    const trace = await inquiry.trace(traceRequest(words))
    expect(trace).toMatchObject({
      client: '10.9.0.9:2',
      published: `${P}:80`,
      announcer: 'h1',
      entry: { to: 'h2', here: false, state: 'established' },
      packet: { verdict: 'mac', reason: 'entry', to: 'h2' },
      fromMember: { verdict: 'drop', reason: 'loop' },
      table: { localLimit: 0, ringSlots: 2, nextSlots: ['h2', 'h3'], stable: expect.any(String) },
    })
    expect(trace.members.map(({ name, status }) => `${name} ${status}`)).toEqual(['h2 alive', 'h3 dead'])
    expect(trace.members[0]).toMatchObject({ eligible: true, why: '', mtu: 1_500, mss: 1_460 })
  })

  it('without a client port show the verdict for a new flow, and nothing of a single flow', async () => {
    await datapath.importFlows([flow(2, 1)])
    const request = traceRequest({ ...words, client: '10.9.0.9' })
    const trace = await inquiry.trace(request)
    expect(trace).toMatchObject({
      client: '10.9.0.9',
      entry: null,
      packet: { verdict: 'by-port', to: null },
      opening: { verdict: 'mac', reason: 'ring', to: 'h2' },
      table: { slot: null, stable: null },
    })
    const facts = new Map(traceFacts(trace))
    expect([...facts.keys()].slice(0, 5)).toEqual(['flow', 'address', 'service', 'open flows', 'new SYN'])
    expect(facts.get('open flows')).toBe('depend on the port; see dpr flows --client 10.9.0.9')
    await expect(inquiry.follow(request, 1)).rejects.toMatchObject({ code: 'E_USAGE' })
  })

  it.each([
    ['2001:db8::9', '2001:db8::9 (any port)'],
    ['[2001:db8::9]:400', '[2001:db8::9]:400'],
  ])('show whether the IPv6 client %s has a port', async (client, shown) => {
    const facts = new Map(traceFacts({ ...(await inquiry.trace(traceRequest(words))), client }))
    expect(facts.get('flow')).toContain(`${shown} to `)
  })

  it.each(['tcp', 'udp'])(
    'without a client port name no node that a hash of the port selects: %s',
    async (protocol) => {
      const snapshot = complianceSnapshot(2)
      const services = snapshot.services.map((one) => ({ ...one, protocol: protocol === 'tcp' ? 6 : 17 }))
      const tables = snapshot.tables.map((one) => ({ ...one, stateless: true }))
      datapath.publish({ ...snapshot, services: services.slice(0, 1), tables } as typeof snapshot)
      const facts = new Map(traceFacts(await inquiry.trace(traceRequest({ ...words, client: '10.9.0.9', protocol }))))
      expect(facts.get(protocol === 'tcp' ? 'new SYN' : 'new flow')).toMatch(
        /^depends on the client's port: chosen by/u,
      )
      expect(facts.get('ring')).toMatch(/^stateless; 2 slots/u)
    },
  )

  it('follow one flow at a time for the requested duration', async () => {
    const request = traceRequest(words)
    const startMs = boottimeMs()
    const stream = await inquiry.follow(request, 1)
    await expect(inquiry.follow(request, 1)).rejects.toMatchObject({ code: 'E_CONTROL_FAILED' })
    expect((await stream.toArray()).join('').trim()).toBe('')
    expect(boottimeMs() - startMs).toBeGreaterThanOrEqual(1_000)
    await untilPasses(async () => (await inquiry.follow(request, 1)).destroy())
  })
})
