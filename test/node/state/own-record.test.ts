import { describe, expect, it } from 'vitest'
import type { OwnRecord } from '../../../gossip/types.ts'
import { parseConfig } from '../../../node/base/config/config.ts'
import { ownRecord, type OwnState } from '../../../node/state/own-record.ts'
import { RecordPublisher } from '../../../node/features/members/record-publisher.ts'
import { serviceTableOf } from '../../../node/state/services/table.ts'
import { HOST_ATTACHMENT } from '../members.ts'

const P = '10.1.0.101'
const CONFIG = parseConfig(
  `name: h1
nodeAddress: 10.1.0.1
publishedRanges: [10.1.0.96/28]
published: [${P}]
services: [{ protocol: tcp, port: 80 }]
exits: { restartLeaseMs: 7000 }
`,
  'c.yaml',
)
const SERVICES = serviceTableOf(CONFIG)
const CLAIMS = [{ address: P, epoch: 3 }]
const OPTIONS = {
  config: CONFIG,
  services: SERVICES,
  bootId: 'b',
  drained: false,
  routesIpv6: () => false,
  changed: () => undefined,
}

describe('the member record', () => {
  const rows: {
    own: OwnState
    says: { draining: boolean; restartLeaseMs: number; announces: number }
    because: string
  }[] = [
    {
      own: { stage: 'starting', drained: false, accepts: [], claims: CLAIMS },
      says: { draining: true, restartLeaseMs: 7_000, announces: 0 },
      because: 'peers must not redirect to it yet, and need not take over its VIPs',
    },
    {
      own: { stage: 'serving', drained: false, accepts: [P], claims: CLAIMS },
      says: { draining: false, restartLeaseMs: 0, announces: 1 },
      because: 'normal operation',
    },
    {
      own: { stage: 'serving', drained: true, accepts: [P], claims: CLAIMS },
      says: { draining: true, restartLeaseMs: 0, announces: 1 },
      because: 'it announces until somebody takes the address over',
    },
    {
      own: { stage: 'restarting', drained: false, accepts: [P], claims: CLAIMS },
      says: { draining: false, restartLeaseMs: 7_000, announces: 1 },
      because: 'it keeps its VIPs',
    },
    {
      own: { stage: 'leaving', drained: false, accepts: [], claims: CLAIMS },
      says: { draining: true, restartLeaseMs: 0, announces: 0 },
      because: 'peers need not wait',
    },
  ]
  it.each(rows)('$own.stage, drained: $own.drained: $because', ({ own, says }) => {
    const record = ownRecord(CONFIG, SERVICES, [HOST_ATTACHMENT], 'b', own)
    expect({
      draining: record.draining,
      restartLeaseMs: record.restartLeaseMs,
      announces: record.announces.length,
    }).toEqual(says)
    expect(record.homes).toEqual([P])
    expect(record.accepts).toEqual(own.accepts)
  })
})

it('lists IPv6 service health only if it differs from IPv4', () => {
  const own = { stage: 'serving', drained: false, accepts: [P] } as const
  const [well, unhealthy] = [new Map([['tcp/80', 'healthy'] as const]), new Map([['tcp/80', 'refused'] as const])]
  const said = (health: typeof well, ipv6Health: typeof well | typeof unhealthy) =>
    ownRecord(CONFIG, SERVICES, [HOST_ATTACHMENT], 'b', { ...own, health, ipv6Health }).services
  expect(said(well, well)).toEqual([{ protocol: 'tcp', port: 80, health: 'healthy' }])
  expect(said(well, unhealthy)).toEqual([{ protocol: 'tcp', port: 80, health: 'healthy', ipv6: 'refused' }])
})

it('a rejected change is discarded and does not break the next change', () => {
  const said: OwnRecord[] = []
  const membership = {
    setRecord(record: OwnRecord) {
      if (record.announces.some(({ epoch }) => epoch < 1)) throw new Error('out of range')
      said.push(record)
    },
  }
  const attachments = [HOST_ATTACHMENT]
  const record = new RecordPublisher({ ...OPTIONS, attachments, membership })
  record.serve([P], attachments, [])
  record.setClaims(CLAIMS, new Set())
  expect(() => record.setClaims([{ address: P, epoch: 0 }], new Set())).toThrow('out of range')
  record.setDrained(true)
  expect(said.at(-1)).toMatchObject({ draining: true, announces: CLAIMS })
})

it('a new configuration is gossiped only if it changes the record', () => {
  const said: OwnRecord[] = []
  const membership = { setRecord: (record: OwnRecord) => void said.push(record) }
  const attachments = [HOST_ATTACHMENT]
  const record = new RecordPublisher({ ...OPTIONS, attachments, membership })
  record.serve([P], attachments, [])
  record.adopt({ ...CONFIG }, SERVICES)
  record.adopt({ ...CONFIG, published: [] }, SERVICES)
  expect(said.map(({ homes }) => homes)).toEqual([[P], []])
})
