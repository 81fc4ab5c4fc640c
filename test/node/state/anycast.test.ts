/** Which nodes announce an anycast address, and when they withdraw the route. */
import { describe, expect, it } from 'vitest'
import type { Member, MemberRecord } from '../../../gossip/types.ts'
import { AnycastRoutes } from '../../../node/state/anycast.ts'
import { floatingVips, vipView, sharedAddresses } from '../../../node/state/claims.ts'
import { parseIpBlock } from '../../../node/base/config/ip.ts'
import { memberOf } from '../members.ts'
import { clusterStateOf, factsOf, found } from '../cluster-states.ts'

const A = '203.0.113.10'
const RANGES = [parseIpBlock('203.0.113.0/24')!]
const routes = (announced: boolean): Partial<MemberRecord> => ({ homes: [A], anycast: [{ address: A, announced }] })
const self = memberOf('h1', routes(true), { self: true })
const view = (...members: Member[]) => vipView(members, RANGES, new Set())

describe('an anycast address', () => {
  it('is never claimed, and stays with the peers when this node stops', () => {
    const members = [self, memberOf('h2', routes(true))]
    const { addresses } = view(...members)
    expect(addresses).toMatchObject([{ address: A, isAnycast: true }])
    expect(floatingVips(addresses)).toEqual([])
    expect(sharedAddresses(addresses, members)).toEqual([A])
    expect(sharedAddresses(view(self).addresses, [self])).toEqual([])
  })

  it('is a floating VIP as long as one of its nodes answers ARP for it', () => {
    const { addresses } = view(self, memberOf('h2', { homes: [A] }))
    expect(floatingVips(addresses)).toMatchObject([{ address: A }])
  })

  it('has no route before this host accepts it', () => {
    expect(new AnycastRoutes().update({ ...stateOf([{}]), addresses: [] }).addresses).toEqual([])
  })
})

type Node = Partial<MemberRecord> & { member?: Partial<Member> }
const DRAINED: Node = { draining: true }
const NO_SERVER: Node = { services: [{ protocol: 'tcp', port: 80, health: 'refused' }] }
const FAILING: Node = { services: [{ protocol: 'tcp', port: 80, health: 'failing' }] }
const CUT_OFF: Node = { unfit: { cutOff: [A], lacksBackend: [] } }
const LACKS_BACKEND: Node = { unfit: { cutOff: [], lacksBackend: [A] } }
const BACKEND_ONLY: Node = { homes: [], anycast: [] }
const LOST: Node = { member: { status: 'dead' } }

/** The first node is this one. All paths to its peers are closed. */
function stateOf(nodes: readonly Node[], nowMs = 0) {
  const members = nodes.map(({ member, ...record }, i) =>
    memberOf(
      `h${i + 1}`,
      { ...routes(true), accepts: [A], protocol: { min: 2, max: 2 }, ...record },
      { self: i === 0, ...member },
    ),
  )
  const { engine, own } = factsOf({ members })
  const chosen = { members, nowMs, ranges: RANGES, anycast: [A], engine: { ...engine, paths: found('down', 'down') } }
  return { ...clusterStateOf(chosen), own: { ...own, drained: nodes[0]!.draining === true } }
}

it.each<[what: string, nodes: Node[], afterMs: number | undefined]>([
  ['serves', [{}, {}], undefined],
  ['is drained', [DRAINED, {}], 0],
  ['is drained, and its peer only redirects', [DRAINED, NO_SERVER, BACKEND_ONLY], 0],
  ['is drained, and has the only server', [DRAINED, NO_SERVER], undefined],
  ['is drained, and has the only healthy server', [DRAINED, FAILING], undefined],
  ['has no server, and no path to a drained one', [NO_SERVER, DRAINED], 0],
  ['is drained, and may be the last survivor', [DRAINED, LOST], undefined],
  ['is drained, like its peer', [DRAINED, DRAINED], undefined],
  ['is drained, and its peer has no route yet', [DRAINED, routes(false)], undefined],
  ['is drained, and its peer is cut off', [DRAINED, CUT_OFF], undefined],
  ['can neither serve nor redirect', [NO_SERVER, {}], 0],
  ['has no server, like its peer', [NO_SERVER, NO_SERVER], undefined],
  ['has no server, and has lost its peer', [NO_SERVER, LOST], 5_000],
  ['has no server, but a majority', [NO_SERVER, NO_SERVER, LOST], undefined],
  ['has no server, like its lost peer', [NO_SERVER, { ...NO_SERVER, ...LOST }], undefined],
  ['has no server, and its peer has left', [NO_SERVER, { member: { status: 'left' } }], undefined],
  ['fails its check, and may be the last survivor', [FAILING, LOST], undefined],
  ['fails its check, is drained, and has lost its peer', [{ ...FAILING, ...DRAINED }, LOST], 5_000],
  ['is cut off', [CUT_OFF, {}], 2_000],
  ['is cut off, like its peer', [CUT_OFF, CUT_OFF], undefined],
  ['lacks a backend', [LACKS_BACKEND, {}], 2_000],
  ['lacks a backend, and its peer is cut off', [LACKS_BACKEND, CUT_OFF], undefined],
])('time until a node withdraws its route if it %s', (_what, nodes, afterMs) => {
  const anycast = new AnycastRoutes()
  anycast.update(stateOf([{}, {}]))
  const times = [0, 1_999, 2_000, 4_999, 5_000, 60_000]
  const withdrawn = times.filter((nowMs) => anycast.update(stateOf(nodes, nowMs)).addresses.length === 0)
  expect(withdrawn).toEqual(times.filter((nowMs) => nowMs >= (afterMs ?? Infinity)))
  expect(anycast.update(stateOf([{}, {}], 65_000)).addresses).toEqual([A])
})

it.each<[what: string, peer: Node, replaceable: string[]]>([
  ['serves', {}, [A]],
  ['is drained', { ...DRAINED, ...routes(false) }, [A]],
  ['has no server', NO_SERVER, []],
  ['does not have the address', BACKEND_ONLY, []],
  ['is lost', LOST, []],
])('routes that a stall withdraws if the peer %s', (_what, peer, replaceable) => {
  expect(new AnycastRoutes().update(stateOf([{}, peer])).replaceable).toEqual(replaceable)
})

it('a route returns later after each fault, but at once if the peer is lost', () => {
  const anycast = new AnycastRoutes()
  const announces = (nowMs: number, own: Node = {}, peer: Node = {}) =>
    anycast.update(stateOf([own, peer], nowMs)).addresses.length > 0
  expect([announces(0, CUT_OFF), announces(4_999), announces(5_000)]).toEqual([false, false, true])
  expect([announces(6_000, CUT_OFF), announces(8_000, CUT_OFF), announces(17_000)]).toEqual([true, false, false])
  expect([announces(17_100, {}, LOST), announces(17_200)]).toEqual([true, true])
})
