/** Gossip security: keys, signatures, replays, accusations and forged claims about a node. */
import { beforeAll, describe, expect, test } from 'vitest'
import {
  AccuserLimits,
  accuse,
  evidenceOf,
  isGenuine,
  withAccusation,
  type Accusation,
} from '../../../gossip/members/accusations.ts'
import { packValue, unpackValue } from '../../../gossip/members/bounded-msgpack.ts'
import { VERSION_MAX } from '../../../gossip/checks.ts'
import { generateClusterKey, parseClusterKey } from '../../../gossip/links/cluster-key.ts'
import { lanConfig, wanConfig } from '../../../gossip/config.ts'
import { GossipCore, type CoreOutput } from '../../../gossip/members/core.ts'
import { GossipError } from '../../../gossip/errors.ts'
import {
  CLAIMS_MAX,
  isSignedBy,
  parseRecord,
  signRecord,
  type ParsedRecord,
  type SignedRecord,
} from '../../../gossip/members/member-record.ts'
import {
  createSigner,
  generateIdentity,
  parseIdentity,
  verifySignature,
  type Signer,
  type Verifier,
} from '../../../gossip/members/identity.ts'
import { EMPTY_DELTA, NO_REPORTS, shortId, type Message } from '../../../gossip/members/messages.ts'
import { MemberTable, newState } from '../../../gossip/members/member-table.ts'
import { parseSeed } from '../../../gossip/links/seeds.ts'
import { Settings } from '../../../gossip/members/settings.ts'
import type { SignedSetting, UnservedRecord } from '../../../gossip/types.ts'
import { recordOf, seededRandom, signerOf } from './fixtures.ts'
import { ReportTable } from '../../../gossip/members/load-reports.ts'
import { ReportBatch, ReportWriter } from '../../../gossip/members/load-report-codec.ts'

let a: Signer
let b: Signer
let c: Signer
beforeAll(async () => {
  ;[a, b, c] = await Promise.all([signerOf(0), signerOf(1), signerOf(2)])
})

function parsedRecord(
  signer: Signer,
  changes: { incarnation?: number; version?: number; name?: string } = {},
): ParsedRecord {
  const { incarnation = 1, version = 1, name = 'h' } = changes
  const record = { ...recordOf(0, { name }), id: signer.id, incarnation, protocol: { min: 1, max: 1 }, software: 't' }
  return { record, version, left: false }
}

function codeOf(act: () => unknown): string | undefined {
  try {
    act()
    return undefined
  } catch (error) {
    return error instanceof GossipError && error.remedy.length > 0 ? error.code : String(error)
  }
}

describe('identity', () => {
  test('round-trips through its stored form', async () => {
    const bytes = await generateIdentity()
    expect(bytes).toHaveLength(68)
    expect(createSigner(bytes).id).toBe(parseIdentity(Buffer.from(bytes)).id)
    expect(createSigner(bytes).id).toMatch(/^12D3KooW/)
  })
  test('invalid bytes are rejected with an error code', () => {
    expect(codeOf(() => parseIdentity(Buffer.from('nonsense')))).toBe('E_GOSSIP_IDENTITY')
  })
  test('a signature verifies with the id of its signer and no other', () => {
    const bytes = Buffer.from('words')
    expect(verifySignature(a.id, bytes, a.sign(bytes))).toBe(true)
    expect(verifySignature(b.id, bytes, a.sign(bytes))).toBe(false)
    expect(verifySignature(a.id, Buffer.from('other words'), a.sign(bytes))).toBe(false)
    expect(verifySignature('12D3KooWnonsense', bytes, a.sign(bytes))).toBe(false)
    expect(verifySignature(a.id, bytes, new Uint8Array(3))).toBe(false)
  })
})

describe('cluster key', () => {
  test('a generated key is accepted with any line ending', () => {
    const key = generateClusterKey()
    expect(Buffer.from(parseClusterKey(key)).toString()).toBe(key.trim())
    expect(parseClusterKey(Buffer.from(key.replaceAll('\n', '\r\n')))).toEqual(parseClusterKey(key))
    expect(generateClusterKey()).not.toBe(key)
  })
  test.each([
    { name: 'an empty file', text: ' \n', says: 'is empty' },
    { name: 'another kind of file', text: '-----BEGIN KEY-----\nx\n', says: '/key/swarm/psk/1.0.0/' },
    { name: 'another encoding', text: '/key/swarm/psk/1.0.0/\n/base64/\nAAAA', says: '/base16/' },
    { name: 'a truncated key', text: `/key/swarm/psk/1.0.0/\n/base16/\n${'a'.repeat(63)}`, says: '63 digits' },
    { name: 'a wrong digit', text: `/key/swarm/psk/1.0.0/\n/base16/\n${'g'.repeat(64)}`, says: 'hexadecimal' },
    { name: 'two keys', text: `/key/swarm/psk/1.0.0/\n/base16/\n${'a'.repeat(64)}\nmore`, says: 'three lines' },
  ])('$name is rejected with a specific message', ({ text, says }) => {
    expect(() => parseClusterKey(text)).toThrow(says)
    expect(codeOf(() => parseClusterKey(text))).toBe('E_GOSSIP_CLUSTER_KEY')
  })
})

test.each(['10.1.0.2', '10.1.0.2:0', '10.1.0.256:7600', 'host:7600', '10.1.0.2:7600:1', ''])(
  'seed %j is rejected',
  (text) => {
    expect(codeOf(() => parseSeed(text))).toBe('E_GOSSIP_SEED')
  },
)

describe('configuration', () => {
  test.each([
    { name: 'no number', config: { probeTimeoutMs: Number.NaN } },
    { name: 'a zero duration', config: { probeTimeoutMs: 0 } },
    { name: 'no time for indirect probes', config: { probeTimeoutMs: 150 } },
    { name: 'no time to refute', config: { suspicionMinMs: 300 } },
    { name: 'more accusers than are kept', config: { accusersWanted: 5 } },
    { name: 'a fractional number of indirect probes', config: { indirectProbes: 1.5 } },
    { name: 'a zero urgent fanout', config: { urgentFanout: 0 } },
    { name: 'a zero forward fanout', config: { forwardFanout: 0 } },
    { name: 'too many rings', config: { overlayRings: 17 } },
    { name: 'an oversized digest', config: { digestEntriesMax: 1_025 } },
    { name: 'no space for a load report', config: { reportBytesMax: 10 } },
    { name: 'a quiet period longer than the retention time', config: { forgetAfterMs: 1_000 } },
  ])('rejects $name', ({ config }) => {
    expect(codeOf(() => lanConfig(config))).toBe('E_GOSSIP_CONFIG')
  })

  test.each([
    { name: 'lan', preset: lanConfig },
    { name: 'wan', preset: wanConfig },
  ])('$name: is frozen and accepts overrides', ({ preset }) => {
    expect(Object.isFrozen(preset())).toBe(true)
    expect(preset({ indirectProbes: 5 }).indirectProbes).toBe(5)
  })
})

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

  test('a field from a later version is relayed intact', () => {
    const map = { ...(unpackValue(signRecord(parsedRecord(b), b).bytes) as object), restarting: { untilMs: 5 } }
    const bytes = packValue(map)
    const signature = b.sign(Buffer.concat([Buffer.from('dpr-gossip-facts-1\0'), bytes]))
    const core = coreOf(a)
    deliver(core, { ...EMPTY_DELTA, records: [{ bytes, signature }] })
    const [answer] = sends(core.receive(1, c.id, emptyPing()))
    const relayed = answer?.type === 'ack' ? answer.delta.records.map((record) => unpackValue(record.bytes)) : []
    expect(relayed).toContainEqual(map)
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

  test('hide anycast VIPs from older versions, which would claim them', () => {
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
    { field: 'services', value: [{ protocol: 'tcp', port: 80, health: 'healthy', ipv6: 'ill' }] },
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

describe('accusations', () => {
  const against = (accuser: Signer, kind: 'silent' | 'refused' = 'silent', nowMs = 0): Accusation =>
    accuse({ id: c.id, incarnation: 1 }, 1, kind, nowMs, accuser)

  test("are valid only with the accuser's signature over every field", () => {
    const genuine = against(a)
    expect(isGenuine(genuine, verifySignature)).toBe(true)
    const changes: Partial<Accusation>[] = [
      { accused: b.id },
      { incarnation: 2 },
      { accuser: b.id },
      { accuserIncarnation: 2 },
      { bucket: 1 },
      { kind: 'refused' },
    ]
    for (const change of changes) expect(isGenuine({ ...genuine, ...change }, verifySignature)).toBe(false)
  })

  test('converge to the same set in any arrival order', async () => {
    const many = await Promise.all([3, 4, 5, 6, 7, 8].map(async (i) => against(await signerOf(i))))
    const gather = (accusations: Accusation[]): Accusation[] =>
      accusations.reduce<Accusation[]>((kept, accusation) => withAccusation(kept, accusation) ?? kept, [])
    const kept = gather(many)
    const reversed = gather(many.toReversed())
    expect(kept).toHaveLength(4)
    expect(kept).toEqual(reversed)
    expect(evidenceOf(kept, 9)).toBe(evidenceOf(reversed, 9))
    expect(evidenceOf(kept.slice(1), 9)).not.toBe(evidenceOf(kept, 9))
  })

  test('have the same evidence hash once there are enough, regardless of the accusers', () => {
    const [one, two, refusal] = [against(a), against(b), against(c, 'refused')]
    expect(evidenceOf([one], 2)).not.toBe(evidenceOf([two], 2))
    expect(evidenceOf([one, two], 2)).toBe(evidenceOf([two, against(c)], 2))
    expect(evidenceOf([one, two], 2)).not.toBe(evidenceOf([refusal, one, two], 2))
    expect(evidenceOf([refusal, against(a, 'refused')], 2)).toBe(evidenceOf([refusal, against(b, 'refused'), one], 2))
  })

  test('of kind refused replace those of kind silent, but not the reverse', () => {
    const proof = withAccusation([against(a)], against(a, 'refused'))
    expect(proof?.map((accusation) => accusation.kind)).toEqual(['refused'])
    expect(withAccusation(proof!, against(a))).toBeUndefined()
  })

  test('are rate-limited per accuser, and replays are rejected', () => {
    const limits = new AccuserLimits(2)
    expect([0, 1, 2].map(() => limits.admit(against(a, 'silent', 100_000), 500))).toEqual([
      'admitted',
      'admitted',
      'too many',
    ])
    expect(limits.admit(against(b, 'silent', 100_000), 500), 'another accuser').toBe('admitted')
    expect(limits.admit(against(a, 'silent', 101_000), 1_500), 'another second').toBe('admitted')
    expect(limits.admit(against(a, 'silent', 60_000), 2_500), 'long past').toBe('replay')
  })
})

function coreOf(signer: Signer, index = 0, verify: Verifier = verifySignature): GossipCore {
  return new GossipCore({
    config: lanConfig(),
    signer,
    verify,
    record: recordOf(index),
    software: 't',
    incarnation: 5,
    random: seededRandom(1),
    nowMs: 0,
  })
}

describe('gossip about a third member', () => {
  /** Makes `a`, which knows b, c and d; `tell` says to it what others say about d. */
  async function scene(): Promise<{
    core: GossipCore
    tell: (at: number, status: 'suspect' | 'dead', by: Accusation[]) => void
  }> {
    const d = await signerOf(3)
    const core = coreOf(a)
    deliver(core, { ...EMPTY_DELTA, records: [b, c, d].map((signer) => signRecord(parsedRecord(signer), signer)) })
    const tell = (at: number, status: 'suspect' | 'dead', accusations: Accusation[]): void => {
      const deadReason = status === 'dead' ? 'silent' : null
      const statusUpdate = {
        key: shortId(d.id),
        incarnation: 1,
        status,
        deadReason,
        ageMs: 5_000,
        accusations,
      } as const
      core.receive(at, b.id, { type: 'push', delta: { ...EMPTY_DELTA, statusUpdates: [statusUpdate] }, wants: [] })
    }
    return { core, tell }
  }
  const statusOf = (core: GossipCore, id: string): string | undefined =>
    core.members(1).find((member) => member.record.id === id)?.status

  test("an accusation needs its accuser's signature", async () => {
    const { core, tell } = await scene()
    const d = await signerOf(3)
    const genuine = accuse({ id: d.id, incarnation: 1 }, 1, 'silent', 0, b)
    tell(2, 'suspect', [{ ...genuine, accuser: c.id }])
    expect(statusOf(core, d.id)).toBe('alive')
    tell(3, 'dead', [])
    expect(statusOf(core, d.id)).toBe('alive')
    tell(4, 'suspect', [genuine])
    expect(statusOf(core, d.id)).toBe('suspect')
  })

  test('a death declared by peers leaves time for one probe', async () => {
    const { core, tell } = await scene()
    const d = await signerOf(3)
    const two = [b, c].map((signer) => accuse({ id: d.id, incarnation: 1 }, 1, 'silent', 0, signer))
    tell(10, 'dead', two)
    let nowMs = 10
    while (statusOf(core, d.id) === 'suspect' && nowMs < 1_000) {
      nowMs = core.nextTickMs
      core.tick(nowMs)
    }
    expect(statusOf(core, d.id)).toBe('dead')
    expect(nowMs).toBeGreaterThanOrEqual(10 + lanConfig().probeDeadlineMs)
    expect(nowMs).toBeLessThan(10 + 2 * lanConfig().probeDeadlineMs)
  })

  test('two refused accusations are sufficient', async () => {
    const { core, tell } = await scene()
    const d = await signerOf(3)
    const two = [b, c].map((signer) => accuse({ id: d.id, incarnation: 1 }, 1, 'refused', 0, signer))
    tell(10, 'suspect', two.slice(0, 1))
    expect(statusOf(core, d.id)).toBe('suspect')
    tell(11, 'suspect', two)
    expect(core.members(11).find((member) => member.record.id === d.id)?.deadReason).toBe('daemon-only')
  })
})

describe('a compromised member cannot cause a broadcast storm', () => {
  /**
   * Makes `a`, which knows b, c and d, and lets `act` happen.
   * @returns also how many records it told others in the next 300 ms
   */
  async function told(act: (core: GossipCore, d: Signer) => void): Promise<{ core: GossipCore; count: number }> {
    const d = await signerOf(3)
    const core = coreOf(a)
    deliver(core, { ...EMPTY_DELTA, records: [b, c, d].map((signer) => signRecord(parsedRecord(signer), signer)) })
    core.tick(200)
    core.counters.newsForwarded = 0
    act(core, d)
    let count = 0
    for (let nowMs = 301; nowMs < 600; nowMs = Math.max(nowMs + 1, core.nextTickMs)) {
      for (const message of sends(core.tick(nowMs))) {
        if (message.type === 'push') count += message.delta.records.length + message.delta.statusUpdates.length
      }
    }
    return { core, count }
  }
  const push = (core: GossipCore, delta: Partial<typeof EMPTY_DELTA>): void => {
    core.receive(300, b.id, { type: 'push', delta: { ...EMPTY_DELTA, ...delta }, wants: [] })
  }

  test('(control: a valid update is forwarded, except to its sender)', async () => {
    const { count } = await told((core) => push(core, { records: [signRecord(parsedRecord(b, { version: 2 }), b)] }))
    expect(count).toBe(2)
  })

  test.each([
    { name: 'an already known update', record: () => signRecord(parsedRecord(b), b) },
    { name: 'what another signed', record: () => signRecord(parsedRecord(c, { version: 2 }), b) },
    { name: 'garbage', record: () => ({ bytes: Buffer.from('c0', 'hex'), signature: Buffer.alloc(64) }) },
  ])('with $name', async ({ record }) => {
    const { count } = await told((core) => push(core, { records: [record()] }))
    expect(count).toBe(0)
  })

  test('with a new version of its own record a thousand times a second', async () => {
    const { core, count } = await told((core) => {
      for (let version = 2; version < 1_002; version++)
        push(core, { records: [signRecord(parsedRecord(b, { version }), b)] })
    })
    expect(core.counters.newsForwarded).toBeLessThanOrEqual(lanConfig().newsPerMemberMax)
    expect(core.counters.newsSuppressed).toBeGreaterThan(900)
    expect(count).toBeLessThanOrEqual(3 * lanConfig().newsPerMemberMax)
  })

  test.each<[string, (d: Signer) => Partial<Extract<Message, { type: 'push' }>>]>([
    ['a record of a third member', () => records(signRecord(parsedRecord(c, { version: 2 }), b))],
    [
      'a record of an unknown member',
      () => records({ ...signRecord(parsedRecord(b), b), bytes: unknownPeersRecord() }),
    ],
    ['a record of the recipient', () => records(signRecord(parsedRecord(a, { incarnation: 9 }), b))],
    [
      'an accusation of a third member',
      (d) => statusUpdates({ ...accuse({ id: d.id, incarnation: 1 }, 1, 'silent', 0, b), accuser: c.id }),
    ],
    [
      'an accusation of the recipient',
      () => statusUpdates({ ...accuse({ id: a.id, incarnation: 5 }, 1, 'silent', 0, b), accuser: c.id }),
    ],
    ['a setting', () => ({ settings: [forgedSetting()] })],
  ])('with %s that is forged: the sender is disconnected after one signature check', async (_name, lie) => {
    const forgers: string[] = []
    const { core } = await told((core, d) => {
      const said = lie(d)
      const twice = {
        records: [...(said.delta?.records ?? []), ...(said.delta?.records ?? [])],
        statusUpdates: said.delta?.statusUpdates ?? [],
      }
      const outputs = core.receive(300, b.id, { type: 'push', wants: [], ...said, delta: twice })
      for (const output of outputs) if (output.type === 'forged') forgers.push(output.from)
    })
    expect([forgers, core.counters.signaturesForged]).toEqual([[b.id], 1])
  })

  test('with endless valid records of its own: signature checks are limited', () => {
    let checked = 0
    const core = coreOf(a, 0, (...args) => (checked++, verifySignature(...args)))
    const { membersMax, signaturesPerSecondMax } = lanConfig()
    const signed = Array.from({ length: 2_600 }, (_, i) => signRecord(parsedRecord(b, { version: i + 1 }), b))
    for (const [i, record] of signed.entries()) {
      core.receive(i / 4, b.id, { type: 'push', delta: { ...EMPTY_DELTA, records: [record] }, wants: [] })
    }
    expect(checked).toBeGreaterThan(2 * membersMax)
    expect(checked).toBeLessThanOrEqual(2 * membersMax + signaturesPerSecondMax)
    expect(core.counters.signaturesLimited).toBe(2_600 - checked)
    const other = { ...EMPTY_DELTA, records: [signRecord(parsedRecord(c), c)] }
    core.receive(1_000, c.id, { type: 'push', delta: other, wants: [] })
    expect(core.member(1_000, c.id)?.status, 'others are heard').toBe('alive')
  })

  test('with accusations in the name of others, or many of its own', async () => {
    const { core } = await told((core, d) => {
      const genuine = accuse({ id: d.id, incarnation: 1 }, 1, 'silent', 0, b)
      const statusUpdate = {
        key: shortId(d.id),
        incarnation: 1,
        status: 'suspect',
        deadReason: null,
        ageMs: 0,
      } as const
      for (const accusation of [{ ...genuine, accuser: c.id }, genuine, genuine, genuine]) {
        push(core, { statusUpdates: [{ ...statusUpdate, accusations: [accusation] }] })
      }
    })
    const { accusationsForged, accusationsTaken, accusationsKnown, newsForwarded } = core.counters
    expect({ accusationsForged, accusationsTaken, accusationsKnown, newsForwarded }).toEqual({
      accusationsForged: 1,
      accusationsTaken: 1,
      accusationsKnown: 2,
      newsForwarded: 1,
    })
  })

  test('with a thousand forged accusations in one message: one check, not a thousand', async () => {
    const { core } = await told((core, d) => {
      const genuine = accuse({ id: d.id, incarnation: 1 }, 1, 'silent', 0, b)
      const statusUpdate = { incarnation: 1, status: 'suspect', deadReason: null, ageMs: 0 } as const
      const forged = Array.from({ length: 1_000 }, (_, bucket) => ({ ...genuine, accuser: c.id, bucket }))
      push(core, {
        statusUpdates: [
          { ...statusUpdate, key: shortId(d.id), accusations: forged },
          { ...statusUpdate, key: shortId(c.id), accusations: [{ ...genuine, accused: c.id }] },
          { ...statusUpdate, key: shortId(d.id), accusations: forged },
        ],
      })
    })
    expect(core.counters.accusationsForged).toBe(1)
  })

  test('by suspecting the recipient a thousand times per second', async () => {
    const { core } = await told((core) => {
      for (let i = 0; i < 1_000; i++) {
        const stallDetector = { key: shortId(a.id), status: 'suspect', deadReason: null, ageMs: 0 } as const
        push(core, { statusUpdates: [{ ...stallDetector, incarnation: incarnationOf(core), accusations: [] }] })
      }
    })
    expect(core.counters.refutations).toBeLessThanOrEqual(10)
  })
})

function records(...list: SignedRecord[]): Partial<Extract<Message, { type: 'push' }>> {
  return { delta: { ...EMPTY_DELTA, records: list } }
}

function statusUpdates(accusation: Accusation): Partial<Extract<Message, { type: 'push' }>> {
  const { accused, incarnation } = accusation
  const said = { status: 'suspect', deadReason: null, ageMs: 0, accusations: [accusation] } as const
  return {
    delta: {
      ...EMPTY_DELTA,
      statusUpdates: [{ ...said, accusations: [accusation], key: shortId(accused), incarnation }],
    },
  }
}

function unknownPeersRecord(): Uint8Array {
  const record = { ...parsedRecord(b).record, id: `${b.id.slice(0, -4)}1111` }
  return signRecord({ record, version: 1, left: false }, b).bytes
}

function forgedSetting(): SignedSetting {
  const { signed } = new Settings(b, verifySignature).write('policy', new Uint8Array(1), 0, 0)
  return { ...signed, signature: new Uint8Array(64) }
}

function emptyPing(): Message {
  const digest = { complete: true, entries: [] }
  return { type: 'ping', seq: 1, view: 0, reports: NO_REPORTS, digest, delta: EMPTY_DELTA }
}

function deliver(core: GossipCore, delta: typeof EMPTY_DELTA): CoreOutput[] {
  return core.receive(1, b.id, { type: 'push', delta, wants: [] })
}

function sends(outputs: CoreOutput[]): Message[] {
  return outputs.flatMap((output) => (output.type === 'send' ? [output.message] : []))
}

function incarnationOf(core: GossipCore): number {
  return core.members(1).find((member) => member.self)!.record.incarnation
}

describe('a node that receives gossip about itself', () => {
  test.each([
    { name: 'supersedes a valid record with a higher incarnation', signer: () => a, incarnation: 9, expected: 10 },
    { name: 'ignores a valid record with a lower incarnation', signer: () => a, incarnation: 4, expected: 5 },
    { name: 'ignores a record signed by another member', signer: () => b, incarnation: 9, expected: 5 },
  ])('$name', ({ signer, incarnation, expected }) => {
    const core = coreOf(a)
    deliver(core, { ...EMPTY_DELTA, records: [signRecord(parsedRecord(a, { incarnation }), signer())] })
    expect(incarnationOf(core)).toBe(expected)
  })

  test('refutes a suspicion immediately and broadcasts the refutation', () => {
    const core = coreOf(a)
    deliver(core, { ...EMPTY_DELTA, records: [signRecord(parsedRecord(b), b)] })
    const statusUpdate = {
      key: shortId(a.id),
      incarnation: 5,
      status: 'suspect',
      deadReason: null,
      ageMs: 0,
      accusations: [],
    }
    deliver(core, { ...EMPTY_DELTA, statusUpdates: [{ ...statusUpdate, status: 'suspect' }] })
    expect(incarnationOf(core)).toBe(6)
    const dueMs = 1 + lanConfig().urgentDelayMs
    expect(core.nextTickMs).toBeLessThanOrEqual(dueMs)
    const told = sends(core.tick(dueMs)).flatMap((message) => (message.type === 'push' ? message.delta.records : []))
    expect(told.map(({ bytes }) => parseRecord(bytes))).toMatchObject([{ parsed: { record: { incarnation: 6 } } }])
  })

  test('jumps past the version of a load report that it never sent', () => {
    const core = coreOf(a)
    core.setLoad(1, { load: 0.5, source: 'flows', ageMs: 0 })
    const table = new ReportTable()
    table.append(shortId(a.id), 5, 0)
    table.set(0, 700, 5_000, 1, 0)
    const writer = new ReportWriter(100)
    const batch = new ReportBatch()
    table.gather(Int32Array.of(0), 1, 0, batch)
    writer.add(batch, 0, undefined)
    core.receive(1, b.id, { type: 'ping', seq: 1, view: 0, reports: writer.take(), delta: EMPTY_DELTA })
    expect(core.members(1)[0]?.reportVersion).toBeGreaterThan(700)
  })

  test('an invalid local record is rejected with the field name', () => {
    expect(codeOf(() => coreOf(a).setRecord(1, recordOf(0, { gossipPort: 0 })))).toBe('E_GOSSIP_FACTS')
  })
})
