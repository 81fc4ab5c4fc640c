/** Which nodes announce an anycast address, and when they withdraw the route. */
import { describe, expect, it } from 'vitest'
import type { Member, MemberRecord, MemberStatus } from '../../../gossip/types.ts'
import { announcedByRoutes, type AnnouncingHost } from '../../../node/state/anycast.ts'
import { floatingVips, publishedView, sharedAddresses } from '../../../node/state/claims.ts'
import { parseIpBlock } from '../../../node/base/config/ip.ts'
import { servesAny } from '../../../node/state/services/advertised.ts'
import { ServiceStore } from '../../../node/state/services/store.ts'
import { servicesFrom } from './services/fixtures.ts'
import { memberOf } from '../members.ts'
import { clusterStateOf } from '../cluster-states.ts'

const A = '203.0.113.10'
const RANGES = [parseIpBlock('203.0.113.0/24')!]
const routes = (announced: boolean): Partial<MemberRecord> => ({ homes: [A], anycast: [{ address: A, announced }] })
const self = memberOf('h1', routes(true), { self: true })
const view = (...members: Member[]) => publishedView(members, RANGES, new Set())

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

  const serves: AnnouncingHost['serves'] = (record, address) =>
    servesAny(record, new ServiceStore(servicesFrom('{ protocol: tcp, port: 80 }')).current, address)
  const serving: AnnouncingHost = { isLeaving: false, canTake: true, serves }
  const leaving: AnnouncingHost = { isLeaving: true, canTake: true, serves }
  const broken: AnnouncingHost = { isLeaving: false, canTake: false, serves }
  const unhealthy: MemberRecord['services'] = [{ protocol: 'tcp', port: 80, health: 'refused' }]
  const rows: [
    what: string,
    host: AnnouncingHost,
    other: Partial<MemberRecord>,
    status: MemberStatus,
    there: boolean,
  ][] = [
    ['on a serving node', serving, routes(true), 'alive', true],
    ['on a draining node', leaving, routes(true), 'alive', false],
    ['on a node that can neither serve nor redirect', broken, routes(true), 'alive', false],
    ['on a draining node whose peer is dead', leaving, routes(true), 'dead', true],
    ['on a draining node whose peer is draining too', leaving, { ...routes(true), draining: true }, 'alive', true],
    ['on a draining node whose peer does not announce it yet', leaving, routes(false), 'alive', true],
    [
      'on a node whose server is down, like that of its peer',
      broken,
      { ...routes(true), services: unhealthy },
      'alive',
      true,
    ],
  ]
  it.each(rows)('route decision %s', (_what, host, record, status, isThere) => {
    const members = [self, memberOf('h2', record, { status })]
    const { addresses } = clusterStateOf({ members, ranges: RANGES })
    expect(announcedByRoutes(addresses, [A], host)).toEqual(isThere ? [A] : [])
  })

  it('has no route before this host accepts it', () => {
    expect(announcedByRoutes([], [A], serving)).toEqual([])
  })
})
