/** Test fixture: a complete member record with overridable fields. */
import { packOffers } from '../../gossip/offers.ts'
import type { LoadReport, Member, MemberRecord } from '../../gossip/types.ts'

/** Attachment of the host that the tests look from. */
export const HOST_ATTACHMENT = {
  interface: 'eth0',
  ifindex: 7,
  segment: 'lan-a',
  address: '10.1.0.1',
  prefixLength: 24,
  mac: '02:00:00:00:00:01',
  mtu: 1_500,
  up: true,
}

/** Makes a record like one of release 0.3.0. */
export const TOO_OLD = { document: undefined } as unknown as Partial<MemberRecord>

export function memberOf(
  name: string,
  record: Partial<MemberRecord> = {},
  rest: Partial<Omit<Member, 'record' | 'report'>> & { report?: Partial<LoadReport> } = {},
): Member {
  const number = name.charCodeAt(name.length - 1) & 15
  return {
    record: {
      id: `id-${name}`,
      name,
      incarnation: 1,
      bootId: `boot-${name}`,
      gossipAddress: `10.1.0.${number}`,
      gossipPort: 7_600,
      attachments: [
        { segment: 'lan-a', address: `10.1.0.${number}`, mac: `02:00:00:00:00:0${number.toString(16)}`, mtu: 1_500 },
      ],
      homes: [],
      announces: [],
      accepts: [],
      services: [{ protocol: 'tcp', port: 80, health: 'healthy' }],
      unserved: [],
      offers: packOffers([]),
      document: { version: 0, hash: '' },
      configured: {},
      draining: false,
      restartLeaseMs: 0,
      capacity: 1,
      capacityFlows: 100,
      protocol: { min: 2, max: 2 },
      software: '0.1.0',
      ...record,
    },
    status: 'alive',
    self: false,
    reportVersion: 1,
    statusSinceMs: 0,
    ...rest,
    report: { load: 0, source: 'flows', ageMs: 100, ...rest.report },
  }
}
