/** Service health of a node, combined from health checks and reported faults. */
import { describe, expect, it } from 'vitest'
import {
  changeTexts,
  faultChanges,
  faultConditions,
  isServed,
  servingOf,
  type Fault,
} from '../../../../../node/features/health/checks/faults.ts'
import type { Health } from '../../../../../node/state/services/service.ts'
import { textsOf } from '../../../base/conditions.ts'

const [P1, P2, P6] = ['10.1.0.101', '10.1.0.102', '2001:db8::101'] as const
const SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: 53 },
] as const

function fault(service: string, address?: string, why = 'nothing is listening'): Fault {
  return { service, ...(address !== undefined && { address }), why, remedy: 'Start a server.' }
}

describe('advertised service health', () => {
  const check = (address: string, health: Health) => ({ service: 'tcp/80', address, health })
  const web = { protocol: 'tcp', port: 80 }
  const rows: {
    name: string
    checks?: ReturnType<typeof check>[]
    faults?: Fault[]
    health?: Record<string, Health>
    ipv6Health?: Record<string, Health>
    unserved?: object[]
  }[] = [
    { name: 'omits services without checks or faults' },
    {
      name: 'is that of the worst checked address',
      checks: [check(P1, 'healthy'), check(P2, 'failing'), check(P6, 'healthy')],
      health: { 'tcp/80': 'failing' },
      ipv6Health: { 'tcp/80': 'healthy' },
    },
    {
      name: 'lists the refusing addresses; older versions treat the whole service as refused',
      checks: [check(P1, 'failing'), check(P2, 'refused'), check(P6, 'healthy')],
      health: { 'tcp/80': 'refused' },
      ipv6Health: { 'tcp/80': 'healthy' },
      unserved: [{ ...web, health: 'failing', ipv6: 'healthy', addresses: [P2] }],
    },
    {
      name: 'is refused everywhere if all checked addresses refuse',
      checks: [check(P1, 'refused'), check(P6, 'healthy')],
      health: { 'tcp/80': 'refused' },
      ipv6Health: { 'tcp/80': 'healthy' },
    },
    {
      name: 'is refused with a fault on all addresses, regardless of the checks',
      checks: [check(P1, 'healthy')],
      faults: [fault('tcp/80')],
      health: { 'tcp/80': 'refused' },
      ipv6Health: { 'tcp/80': 'refused' },
    },
    {
      name: 'stays healthy for IPv6 if only an IPv4 address has a fault',
      faults: [fault('tcp/80', P2)],
      health: { 'tcp/80': 'refused' },
      ipv6Health: { 'tcp/80': 'healthy' },
      unserved: [{ ...web, health: 'healthy', ipv6: 'healthy', addresses: [P2] }],
    },
    {
      name: 'stays healthy for IPv4 if no IPv6 address has a listener, without per-address details',
      faults: [fault('tcp/80', P6)],
      health: { 'tcp/80': 'healthy' },
      ipv6Health: { 'tcp/80': 'refused' },
    },
  ]
  it.each(rows)('$name', ({ checks = [], faults = [], health = {}, ipv6Health = {}, unserved = [] }) => {
    const serving = servingOf(SERVICES, [P1, P2, P6], checks, faults)
    expect(Object.fromEntries(serving.health)).toEqual(health)
    expect(Object.fromEntries(serving.ipv6Health)).toEqual(ipv6Health)
    expect(serving.unserved).toEqual(unserved)
  })
})

describe('faults are reported', () => {
  it('in one warning for all addresses with the same fault, with a remedy', () => {
    const many = Array.from({ length: 5 }, (_, i) => fault('tcp/80', `10.1.0.10${i}`))
    expect(textsOf(faultConditions([...many, fault('udp/53', undefined, 'the firewall drops it')]))).toEqual([
      'tcp/80 at 10.1.0.100, 10.1.0.101, 10.1.0.102 and 2 more gets no new connections on this node because nothing is listening. Start a server.',
      'udp/53 gets no new connections on this node because the firewall drops it. Start a server.',
    ])
  })

  it('when they begin and end, but a changed reason is not reported as a recovery', () => {
    const before = [fault('tcp/80', P1), fault('tcp/80', P2), fault('udp/53')]
    const now = [fault('tcp/80', P2), fault('udp/53', undefined, 'the firewall drops it')]
    expect(changeTexts(faultChanges(before, now))).toEqual({
      begun: ['udp/53 is refused: the firewall drops it'],
      ended: [`tcp/80 is healthy at ${P1}`],
    })
    expect(faultChanges(now, now)).toEqual({ begun: [], ended: [] })
  })
})

describe('whether a service is served', () => {
  const of = (checks: readonly [string, Health][], faults: Fault[] = []) =>
    servingOf(
      SERVICES,
      [P1, P2, P6],
      checks.map(([address, health]) => ({ service: 'tcp/80', address, health })),
      faults,
    )
  const refusing = of([
    [P1, 'refused'],
    [P6, 'refused'],
  ])
  it.each<[string, ReturnType<typeof of>, string | undefined, boolean]>([
    ['by default', of([]), undefined, true],
    ['not if its checks are refused', refusing, undefined, false],
    ['nor on an unchecked address in that case', refusing, P2, false],
    ['nor if a check fails', of([[P1, 'failing']]), P1, false],
    ['but still for IPv6 clients', of([[P1, 'failing']]), P6, true],
    ['on an address when only another address has a fault', of([], [fault('tcp/80', P2)]), P1, true],
    ['but not on the address with the fault', of([], [fault('tcp/80', P2)]), P2, false],
  ])('%s', (_name, serving, address, expected) => {
    expect(isServed(serving, 'tcp/80', address)).toBe(expected)
  })
})
