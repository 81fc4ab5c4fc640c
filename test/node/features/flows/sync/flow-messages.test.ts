/** Flow sync pages survive a round trip, and damaged pages are rejected without an exception. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { FLOW_STATES } from '../../../../../datapath/flows/flow.ts'
import {
  acceptedFlows,
  type ValidationContext,
  decodePage,
  decodePullRequest,
  encodePage,
  encodePullRequest,
  fitPage,
  LAST_PAGE,
  MESSAGE_BYTES_MAX,
  PAGE_FLOWS_MAX,
  type PulledFlows,
  type HandedFlow,
} from '../../../../../node/features/flows/sync/flow-messages.ts'
import { parseIpv4 } from '../../../../../system/ip/ip-text.ts'

const P = parseIpv4('10.1.0.101')
const CLIENT = parseIpv4('10.9.0.9')
const u32 = fc.integer({ min: 0, max: 0xffff_ffff })
const flow = fc.record(
  {
    client: u32,
    clientPort: fc.integer({ min: 0, max: 65_535 }),
    servicePort: fc.constantFrom(80, 443, 53),
    state: fc.nat(FLOW_STATES.length - 1),
    id: fc.tuple(u32, u32, fc.integer({ min: 1, max: 20 })).map((words) => Uint32Array.from(words)),
  },
  { requiredKeys: ['client', 'clientPort', 'servicePort', 'state'] },
)
const page: fc.Arbitrary<PulledFlows> = fc.oneof(
  fc.record({
    word: fc.constant('ends' as const),
    address: u32,
    list: u32,
    next: u32,
    flows: fc.array(flow, { maxLength: 40 }),
  }),
  fc.record({
    word: fc.constant('rewritten' as const),
    address: u32,
    list: u32,
    next: u32,
    flows: fc.array(
      fc
        .tuple(flow, fc.constantFrom('12D3KooWA', '12D3KooWB'))
        .map(([each, destination]): HandedFlow => ({ ...each, destination })),
      { maxLength: 40 },
    ),
  }),
)

describe('pages', () => {
  it('carry the ages of UDP flows, and are rejected if truncated', () => {
    const one = { client: CLIENT, clientPort: 7, servicePort: 53, state: FLOW_STATES.indexOf('confirmed') }
    const flows = [
      { ...one, state: FLOW_STATES.indexOf('established') },
      { ...one, ages: { firstMs: 61_200, lastMs: 300 }, id: Uint32Array.of(1, 2, 8) },
      { ...one, ages: { firstMs: 1e9, lastMs: -5 } },
    ]
    const bytes = encodePage({ word: 'ends', address: P, list: 1, next: LAST_PAGE, flows })
    expect(decodePage(bytes)?.flows).toEqual([flows[0], flows[1], { ...one, ages: { firstMs: 6_553_500, lastMs: 0 } }])
    for (let length = 0; length < bytes.length; length++) expect(decodePage(bytes.subarray(0, length))).toBeUndefined()
    const { fitting } = fitPage('ends', Array<HandedFlow>(PAGE_FLOWS_MAX).fill(flows[2]!))
    const full = encodePage({ word: 'ends', address: P, list: 1, next: LAST_PAGE, flows: fitting })
    expect(full.length).toBeLessThanOrEqual(MESSAGE_BYTES_MAX)
  })

  it('survive a round trip', async () => {
    await fc.assert(
      fc.property(page, (written) => {
        expect(decodePage(encodePage(written))).toEqual(written)
      }),
    )
  })

  it('that are damaged or truncated are rejected or decode to a different page', async () => {
    await fc.assert(
      fc.property(page, fc.nat(), fc.nat(255), fc.nat(10), (written, at, value, cut) => {
        const bytes = encodePage(written)
        const damaged = bytes.slice(0, bytes.length - cut)
        damaged[at % damaged.length] = value
        const read = decodePage(damaged)
        if (read !== undefined) expect(decodePage(encodePage(read))).toEqual(read)
      }),
      { numRuns: 2_000 },
    )
  })

  it('of random bytes are rejected', async () => {
    await fc.assert(fc.property(fc.uint8Array({ maxLength: 100 }), (bytes) => void decodePage(bytes)))
  })

  it('that are full fit in one message, at eight bytes per flow', () => {
    const flows = Array.from({ length: PAGE_FLOWS_MAX }, (_, i): HandedFlow => ({
      client: i,
      clientPort: i,
      servicePort: i % 200,
      state: 1,
      destination: `12D3KooW${'x'.repeat(44)}${i % 10}`,
    }))
    const sizes = (['ends', 'rewritten'] as const).map(
      (word) => encodePage({ word, address: P, list: 1, next: LAST_PAGE, flows }).length,
    )
    expect(sizes[0]).toBe(20 + 400 + 8 * PAGE_FLOWS_MAX)
    expect(Math.max(...sizes)).toBeLessThanOrEqual(MESSAGE_BYTES_MAX)
  })

  it.each(['ends', 'rewritten'] as const)('%s: any flows can be split into pages that fit', async (word) => {
    const any = fc.record({ ports: fc.nat(600), ids: fc.nat(1_024), idBytes: fc.nat(250), count: fc.nat(8_000) })
    await fc.assert(
      fc.property(any, ({ ports, ids, idBytes, count }) => {
        let left = Array.from({ length: count }, (_, i): HandedFlow => {
          const one = { client: i, clientPort: 1, servicePort: i % (ports + 1), state: 1 }
          return word === 'ends' ? one : { ...one, destination: `${'x'.repeat(idBytes)}${i % (ids + 1)}` }
        })
        const read: HandedFlow[] = []
        while (left.length > 0) {
          const { fitting, rest } = fitPage(word, left)
          const bytes = encodePage({ word, address: P, list: 1, next: LAST_PAGE, flows: fitting })
          expect(bytes.length).toBeLessThanOrEqual(MESSAGE_BYTES_MAX)
          expect(rest.length).toBeLessThan(left.length)
          read.push(...decodePage(bytes)!.flows)
          left = rest
        }
        expect(read.map(({ client }) => client).toSorted((a, b) => a - b)).toEqual(
          Array.from({ length: count }, (_, i) => i),
        )
      }),
      { numRuns: 15 },
    )
  })

  it('have a request that survives a round trip', () => {
    for (const [rewritten, udpSessions] of [
      [true, 'none'],
      [false, 'too'],
      [false, 'only'],
    ] as const) {
      const question = { address: P, epoch: 7, rewritten, udpSessions, list: 3, page: 9 }
      expect(decodePullRequest(encodePullRequest(question))).toEqual(question)
    }
    expect(decodePullRequest(new Uint8Array(19))).toBeUndefined()
    expect(decodePullRequest(new Uint8Array(20))).toBeUndefined()
  })
})

describe('flow validation', () => {
  const belief: ValidationContext = {
    address: P,
    from: 'h3',
    self: 'h2',
    mayHaveRewritten: false,
    sinceMs: 5,
    indexOf: (id) => ({ h2: { index: 0, generation: 1 }, h3: { index: 2, generation: 4 } })[id],
    isService: (protocol, port) => (protocol === 6 && port === 80) || (protocol === 17 && port === 53),
    isOurs: (address) => address === P,
  }
  const good: HandedFlow = { client: CLIENT, clientPort: 40_000, servicePort: 80, state: 1 }
  const udp = FLOW_STATES.indexOf('confirmed')
  const rows: [
    name: string,
    flow: Partial<HandedFlow>,
    page: Partial<PulledFlows>,
    believes: Partial<ValidationContext>,
    taken: number,
  ][] = [
    ['a local flow of the peer', {}, {}, {}, 1],
    ['a different address than requested', {}, { address: P + 1 }, {}, 0],
    ['a port that is not a service', { servicePort: 81 }, {}, {}, 0],
    ['an invalid client address', { client: parseIpv4('224.0.0.1') }, {}, {}, 0],
    ['a cluster address as the client', { client: P }, {}, {}, 0],
    ['port 0', { clientPort: 0 }, {}, {}, 0],
    ['a local UDP session of the peer', { state: udp, servicePort: 53 }, {}, {}, 1],
    ['a redirected flow from a peer that did not own the VIP', { destination: 'h3' }, { word: 'rewritten' }, {}, 0],
    ['a redirected flow', { destination: 'h3' }, { word: 'rewritten' }, { mayHaveRewritten: true }, 1],
    [
      'a flow redirected to an unknown node',
      { destination: 'h9' },
      { word: 'rewritten' },
      { mayHaveRewritten: true },
      0,
    ],
    [
      'a TCP flow redirected to this node, for which only the local kernel is trusted',
      { destination: 'h2' },
      { word: 'rewritten' },
      { mayHaveRewritten: true },
      0,
    ],
    [
      'a UDP flow redirected to this node',
      { destination: 'h2', state: udp, servicePort: 53 },
      { word: 'rewritten' },
      { mayHaveRewritten: true },
      1,
    ],
    ['a flow from a peer without an index', {}, {}, { from: 'h9' }, 0],
  ]
  it.each(rows)('%s', (_name, flowChanges, pageChanges, changes, taken) => {
    const flows = [{ ...good, ...flowChanges }]
    const whole: PulledFlows = { word: 'ends', address: P, list: 1, next: LAST_PAGE, flows, ...pageChanges }
    const { flows: accepted, refused } = acceptedFlows(whole, { ...belief, ...changes })
    expect([accepted.client.length, refused]).toEqual([taken, 1 - taken])
  })

  it('uses the current index of the peer', () => {
    const whole: PulledFlows = { word: 'ends', address: P, list: 1, next: LAST_PAGE, flows: [good] }
    const { flows } = acceptedFlows(whole, belief)
    expect(flows).toMatchObject({ word: 'destination', sinceMs: 5 })
    expect([flows.destination[0], flows.generation[0], flows.ports[0]]).toEqual([2, 4, 40_000 * 65_536 + 80])
  })
})
