/** Signed member records: signatures, replays and size limits. */
import { describe, expect, test } from 'vitest'
import { packValue, unpackValue } from '../../../gossip/members/bounded-msgpack.ts'
import { VERSION_MAX } from '../../../gossip/checks.ts'
import {
  CLAIMS_MAX,
  isSignedBy,
  parseRecord,
  signRecord,
  type ParsedRecord,
} from '../../../gossip/members/member-record.ts'
import { verifySignature, type Signer, type Verifier } from '../../../gossip/members/identity.ts'
import { EMPTY_DELTA, NO_REPORTS, type Message } from '../../../gossip/members/messages.ts'
import { MemberTable, newState } from '../../../gossip/members/member-table.ts'
import type { UnservedRecord } from '../../../gossip/types.ts'
import { a, b, c, parsedRecord, coreOf, deliver, sends } from './trust-fixtures.ts'

/** Fields of a record about IPv6: so many bytes of zeros. */
function apart({ homes = 0, announces = 0, accepts = 0 }: { homes?: number; announces?: number; accepts?: number }) {
  return { homes: new Uint8Array(homes), announces: new Uint8Array(announces), accepts: new Uint8Array(accepts) }
}

describe('member records', () => {
  /** Table that `c` holds. */
  const tableOf = (membersMax: number, verify: Verifier = verifySignature): MemberTable => {
    const parsed = parsedRecord(c)
    return new MemberTable(newState(parsed, signRecord(parsed, c), 0), membersMax, verify)
  }
  const admit = (table: MemberTable, parsed: ParsedRecord, signer: Signer): string =>
    table.admit(parsed, signRecord(parsed, signer), 0).change

  test('a record signed by its owner is accepted only if it is newer', () => {
    const table = tableOf(10)
    expect(admit(table, parsedRecord(a), a)).toBe('new')
    expect(admit(table, parsedRecord(a, { name: 'same version' }), a)).toBe('none')
    expect(admit(table, parsedRecord(a, { version: 2 }), a)).toBe('version')
    expect(admit(table, parsedRecord(a, { version: 1 }), a), 'a replay').toBe('none')
    expect(admit(table, parsedRecord(a, { incarnation: 2 }), a)).toBe('incarnation')
    expect(admit(table, parsedRecord(a, { version: 9 }), a), 'a replay of another life').toBe('none')
  })

  test('a record signed by another member is rejected', () => {
    const table = tableOf(10)
    expect(admit(table, parsedRecord(a), b)).toBe('refused')
    expect(admit(table, parsedRecord(a), a)).toBe('new')
    expect(admit(table, parsedRecord(a, { version: 2, name: 'forged' }), b)).toBe('refused')
    expect(table.get(a.id)?.record.name).toBe('h')
  })

  test('one flipped bit is detected', () => {
    const signed = signRecord(parsedRecord(a), a)
    for (const at of [0, 20, signed.bytes.length - 1]) {
      const bytes = Buffer.from(signed.bytes)
      bytes[at]! ^= 1
      expect(isSignedBy(a.id, { ...signed, bytes }, verifySignature)).toBe(false)
    }
  })

  test('each version is verified once', () => {
    let verified = 0
    const table = tableOf(10, (...args) => (verified++, verifySignature(...args)))
    const parsed = parsedRecord(a)
    const signed = signRecord(parsed, a)
    for (let i = 0; i < 10; i++) table.admit(parsed, signed, 0)
    expect(verified).toBe(1)
  })

  test('members over the limit are rejected', () => {
    const table = tableOf(2)
    expect(admit(table, parsedRecord(a), a)).toBe('new')
    expect(admit(table, parsedRecord(b), b)).toBe('refused')
  })

  test('the record of an old release is read, because stored files have it', () => {
    const current = unpackValue(signRecord(parsedRecord(b), b).bytes) as Record<string, unknown>
    const { offers: _offers, unserved: _unserved, configured: _configured, ...old } = current
    expect(parseRecord(packValue(old))).toEqual(parseRecord(packValue(current)))
  })

  test('a field from a later version is relayed intact', () => {
    const map = { ...(unpackValue(signRecord(parsedRecord(b), b).bytes) as object), restarting: { untilMs: 5 } }
    const bytes = packValue(map)
    const signature = b.sign(Buffer.concat([Buffer.from('dpr-gossip-facts-1\0'), bytes]))
    const core = coreOf(a)
    deliver(core, { ...EMPTY_DELTA, records: [{ bytes, signature }] })
    const [answer] = sends(core.receive(1, c.id, emptyPing()))
    const relayed = answer?.type === 'ack' ? answer.delta.records.map((record) => Buffer.from(record.bytes)) : []
    expect(relayed).toContainEqual(Buffer.from(bytes))
  })

  test.each([
    { name: 'h1', called: 'h1' },
    { name: 'web_1.dc-2', called: 'web_1.dc-2' },
    { name: 'x'.repeat(63), called: 'x'.repeat(63) },
    { name: 'h1 (this node)', called: undefined },
    { name: 'h\u200b1', called: undefined },
    { name: 'hé1', called: undefined },
    { name: '-h1', called: undefined },
    { name: '$(id)', called: undefined },
    { name: '12D3KooWJWoaqZhDaoEFshF7Rh1bpY9ohihFhzcW6d69Lr2NASuq', called: undefined },
  ])('a member named $name is accepted and displayed as $called (undefined: by its id)', ({ name, called }) => {
    const verdict = parseRecord(signRecord(parsedRecord(a, { name }), a).bytes)
    expect(verdict.ok && verdict.parsed.record.name).toBe(called ?? a.id)
  })

  test('segment names and software versions are escaped to one word', () => {
    const own = parsedRecord(a)
    const attachments = [{ ...own.record.attachments[0]!, segment: 'lan  alive' }]
    const said = { ...own, record: { ...own.record, attachments, software: '0.1.0\u00a0(this node)' } }
    const verdict = parseRecord(signRecord(said, a).bytes)
    const record = verdict.ok ? verdict.parsed.record : undefined
    expect(record?.attachments[0]!.segment).toBe(String.raw`lan\u0020\u0020alive`)
    expect(record?.software).toBe(String.raw`0.1.0\u00a0(this\u0020node)`)
  })

  test('carry DNS update tasks', () => {
    const names = [{ task: 'hook', works: false }]
    const parsed = parsedRecord(a)
    const { bytes } = signRecord({ ...parsed, record: { ...parsed.record, names } }, a)
    expect(parseRecord(bytes)).toMatchObject({ parsed: { record: { names } } })
  })

  test('carry IPv4 and IPv6 VIPs, with IPv6 in a separate wire field', () => {
    const ipv6 = ['2001:db8::1', '2001:db8:0:1::', 'fd00:1:2:3:4:5:6:7']
    const lists = { homes: [ipv6[0]!, '10.1.0.101'], accepts: ['10.1.0.101', ...ipv6] }
    const announces = ipv6.map((address) => ({ address, epoch: VERSION_MAX }))
    const parsed = parsedRecord(a)
    const { bytes } = signRecord({ ...parsed, record: { ...parsed.record, ...lists, announces, routesIpv6: true } }, a)
    expect(parseRecord(bytes)).toMatchObject({
      parsed: { record: { homes: ['10.1.0.101', '2001:db8::1'], accepts: lists.accepts, announces, routesIpv6: true } },
    })
    expect(unpackValue(bytes)).toMatchObject({ homes: ['10.1.0.101'], accepts: ['10.1.0.101'], announces: [] })
  })

  describe('services that are unavailable on some VIPs', () => {
    const accepts = [
      '2001:db8::1',
      '10.1.0.101',
      '2001:db8::2',
      ...Array.from({ length: 200 }, (_, i) => `10.2.0.${i}`),
    ]
    const service = { protocol: 'tcp', port: 80, health: 'failing', ipv6: 'healthy' } as const
    const signedWith = (unserved: UnservedRecord[]): Uint8Array => {
      const parsed = parsedRecord(a)
      return signRecord({ ...parsed, record: { ...parsed.record, accepts, unserved } }, a).bytes
    }

    test.each([[[]], [['10.1.0.101', '10.2.0.199', '2001:db8::2']]])('round-trip: %j', (addresses) => {
      const verdict = parseRecord(signedWith([{ ...service, addresses }]))
      expect(verdict).toMatchObject({ parsed: { record: { unserved: [{ ...service, addresses }] } } })
    })

    test.each([
      { name: 'no list', unserved: {} },
      { name: 'no bits', unserved: [service] },
      { name: 'too many bits', unserved: [{ ...service, at: new Uint8Array(129) }] },
      { name: 'no service', unserved: [{ ...service, port: 0, at: new Uint8Array(1) }] },
      {
        name: 'too many services',
        unserved: Array.from({ length: 17 }, () => ({ ...service, at: new Uint8Array(1) })),
      },
    ])('$name is rejected', ({ unserved }) => {
      const map = unpackValue(signedWith([])) as object
      expect(parseRecord(packValue({ ...map, unserved }))).toEqual({ ok: false, reason: 'facts: unserved' })
    })
  })

  test('list anycast VIPs apart from the floating VIPs', () => {
    const anycast = ['10.1.0.110', '2001:db8::110'].map((address) => ({ address, announced: true }))
    const homes = ['10.1.0.101', '2001:db8::101', ...anycast.map(({ address }) => address)]
    const parsed = parsedRecord(a)
    const { bytes } = signRecord({ ...parsed, record: { ...parsed.record, homes, anycast } }, a)
    expect(parseRecord(bytes)).toMatchObject({ parsed: { record: { homes, anycast } } })
    expect(unpackValue(bytes)).toMatchObject({ homes: ['10.1.0.101'], ipv6: { homes: { length: 16 } } })
  })

  test.each([
    { name: 'no map', ipv6: [] },
    { name: 'texts', ipv6: { homes: ['::1'], announces: [], accepts: [] } },
    { name: 'part of an address', ipv6: apart({ homes: 17 }) },
    { name: 'epoch 0', ipv6: apart({ announces: 24 }) },
    { name: 'more than fit alongside the IPv4 addresses', ipv6: apart({ homes: 256 * 16 }) },
    { name: 'more than the cluster limit', ipv6: apart({ accepts: 1_025 * 16 }) },
  ])('IPv6 addresses: $name is rejected', ({ ipv6 }) => {
    const record = { ...parsedRecord(a).record, homes: ['10.1.0.101'] }
    const map = unpackValue(signRecord({ record, version: 1, left: false }, a).bytes) as object
    expect(parseRecord(packValue({ ...map, ipv6 }))).toEqual({ ok: false, reason: 'facts: ipv6' })
    expect(parseRecord(packValue({ ...map, ipv6: apart({}) })).ok).toBe(true)
  })

  test('IPv4 and IPv6 source addresses round-trip', () => {
    const record = { ...parsedRecord(a).record, sourceAddresses: ['2001:db8::aa', '10.1.0.22'] }
    const { bytes } = signRecord({ record, version: 1, left: false }, a)
    expect(parseRecord(bytes)).toMatchObject({ ok: true, parsed: { record } })
  })

  test.each([
    { field: 'id', value: 'QmXyz' },
    { field: 'name', value: '' },
    { field: 'name', value: 'x'.repeat(64) },
    { field: 'name', value: 'bell\u0007' },
    { field: 'incarnation', value: -1 },
    { field: 'gossipAddress', value: '10.1.0' },
    { field: 'gossipAddress', value: '10.1.0.01' },
    { field: 'gossipPort', value: 65536 },
    { field: 'sourceAddresses', value: ['2001:DB8::1'] },
    { field: 'sourceAddresses', value: Array.from({ length: 33 }, (_, i) => `10.0.0.${i}`) },
    { field: 'attachments', value: [{ segment: 's', address: '10.0.0.1', mac: '02:00:00:00:00:0G', mtu: 1500 }] },
    { field: 'homes', value: ['::1'] },
    { field: 'announces', value: [{ address: '10.0.0.1', epoch: 0 }] },
    { field: 'accepts', value: Array.from({ length: 1_025 }, () => '10.0.0.1') },
    { field: 'services', value: [{ protocol: 'sctp', port: 80, health: 'healthy' }] },
    { field: 'services', value: [{ protocol: 'tcp', port: 80, health: 'healthy', ipv6: 'unknown' }] },
    { field: 'draining', value: 0 },
    { field: 'capacity', value: 0 },
    { field: 'capacityFlows', value: Number.POSITIVE_INFINITY },
    { field: 'protocol', value: { min: 2, max: 1 } },
    { field: 'software', value: null },
    { field: 'configured', value: [] },
    { field: 'configured', value: { publishedRanges: 5 } },
    { field: 'configured', value: { publishedRanges: 'x'.repeat(161) } },
    { field: 'configured', value: { 'line\nbreak': 'x' } },
    { field: 'names', value: [{ task: 'hook' }] },
    { field: 'names', value: [{ task: 't'.repeat(65), works: true }] },
    { field: 'names', value: Array.from({ length: 9 }, () => ({ task: 'hook', works: true })) },
    { field: 'configured', value: Object.fromEntries(Array.from({ length: 17 }, (_, i) => [`k${i}`, 'v'])) },
  ])('$field $value is rejected', ({ field, value }) => {
    const map = { ...(unpackValue(signRecord(parsedRecord(a), a).bytes) as object), [field]: value }
    expect(parseRecord(packValue(map))).toEqual({ ok: false, reason: `facts: ${field}` })
  })
})

test.each([
  { family: 'IPv4', address: (i: number) => `210.111.${100 + (i >> 7)}.${100 + (i & 127)}` },
  { family: 'IPv6', address: (i: number) => `2001:db8:1111:1111:1111:1111:1111:${(4_096 + i).toString(16)}` },
])('a record with all lists at their limits is valid: $family', ({ address: addressOf }) => {
  const addresses = (count: number) => Array.from({ length: count }, (_, i) => addressOf(i))
  const full = {
    ...parsedRecord(a).record,
    name: 'n'.repeat(63),
    bootId: 'b'.repeat(64),
    software: 's'.repeat(64),
    attachments: Array.from({ length: 16 }, () => ({
      segment: 's'.repeat(64),
      address: '210.111.100.100',
      mac: '02:00:00:00:00:01',
      mtu: 65_535,
    })),
    homes: addresses(256),
    announces: addresses(CLAIMS_MAX).map((address) => ({ address, epoch: VERSION_MAX })),
    accepts: addresses(1_024),
    services: Array.from({ length: 64 }, () => ({
      protocol: 'tcp' as const,
      port: 65_535,
      health: 'healthy' as const,
      ipv6: 'refused' as const,
    })),
    restores: true,
    routesIpv6: true,
    encryption: { scope: 'cross-segment' as const, publicKey: `${'k'.repeat(42)}A=`, port: 65_535 },
    names: Array.from({ length: 8 }, () => ({ task: 't'.repeat(64), works: false })),
    configured: Object.fromEntries(
      Array.from({ length: 16 }, (_, i) => [`${10 + i}`.padEnd(32, 'k'), 'v'.repeat(160)]),
    ),
  }
  const { bytes } = signRecord({ record: full, version: VERSION_MAX, left: false }, a)
  expect(parseRecord(bytes).ok, `${bytes.length} bytes`).toBe(true)
})

function emptyPing(): Message {
  const digest = { complete: true, entries: [] }
  return { type: 'ping', seq: 1, view: 0, settingsHash: 0, reports: NO_REPORTS, digest, delta: EMPTY_DELTA }
}
