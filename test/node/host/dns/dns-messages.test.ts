/** The DNS wire format. test/integration/dns-updates.test.ts tests it against real name servers. */
import { decode } from 'dns-packet'
import { describe, expect, it } from 'vitest'
import {
  addressesIn,
  queryFor,
  readReply,
  replaceSet,
  requireSet,
  sign,
  updateOf,
} from '../../../../node/host/dns/dns-messages.ts'
import { KEY, plainReply, signedReply } from './replies.ts'

const NAME = 'www.example.org'
const query = sign(queryFor(7, NAME, 'A'), KEY, 1_800_000_000)
const WWW = '03777777076578616d706c65036f726700'

it('an update requires the old RRset, deletes it and adds the new records', () => {
  const set = { name: NAME, type: 'A' as const, ttlSeconds: 30, addresses: ['10.1.0.101'] }
  const before = requireSet({ ...set, addresses: ['10.1.0.102'] })
  expect(updateOf(7, 'example.org', before, replaceSet(set)).toString('hex')).toBe(
    [
      // The header: id, opcode 5; one zone, one prerequisite, two changes.
      '000728000001000100020000',
      '076578616d706c65036f72670000060001',
      `${WWW}000100010000000000040a010066`,
      `${WWW}000100ff000000000000`,
      `${WWW}000100010000001e00040a010065`,
    ].join(''),
  )
})

it('a TSIG signature is one additional record, and depends on all signed data', () => {
  const { additionals = [] } = decode(query.bytes)
  expect(additionals).toMatchObject([{ name: 'dpr', type: 'TSIG', class: 'ANY', ttl: 0 }])
  const others = [
    sign(queryFor(8, NAME, 'A'), KEY, 1_800_000_000),
    sign(queryFor(7, NAME, 'A'), KEY, 1_800_000_001),
    sign(queryFor(7, NAME, 'A'), { ...KEY, name: 'other' }, 1_800_000_000),
    sign(queryFor(7, NAME, 'A'), { ...KEY, secret: Buffer.from('another') }, 1_800_000_000),
  ]
  expect(new Set([query, ...others].map(({ mac }) => mac.toString('hex')))).toHaveLength(5)
})

describe('a response', () => {
  const records = ['10.1.0.101', '10.1.0.102'].map((data) => ({
    name: 'WWW.example.org',
    type: 'A' as const,
    ttl: 30,
    data,
  }))
  const reply = plainReply(query, records)

  it('yields the addresses of the name, ignoring case', () => {
    const found = readReply(signedReply(query, reply), query, KEY)!
    expect(found).toMatchObject({ code: 'NOERROR', isAuthoritative: true, signature: 'right' })
    expect(addressesIn(found, NAME, 'A')).toEqual({ ttlSeconds: 30, addresses: ['10.1.0.101', '10.1.0.102'] })
    expect(addressesIn(found, NAME, 'AAAA')).toEqual({ ttlSeconds: 0, addresses: [] })
    const alias = plainReply(query, [{ name: NAME, type: 'CNAME', ttl: 30, data: 'example.org' }])
    expect(addressesIn(readReply(alias, query, KEY)!, NAME, 'A')).toBe('alias')
  })

  const changed = signedReply(query, reply)
  changed[changed.indexOf(Buffer.from('0a010066', 'hex')) + 3]!++
  const other = sign(queryFor(7, 'example.org', 'A'), KEY, 1_800_000_000)
  it.each<[string, Buffer, string]>([
    ['unsigned', reply, 'none'],
    ['signed with a different secret', signedReply(query, reply, { secret: Buffer.from('another') }), 'wrong'],
    ['modified in transit', changed, 'wrong'],
    ['the response to a different request', signedReply(other, reply), 'wrong'],
    ['a BADSIG error', signedReply(query, reply, { error: 16 }), 'bad-signature'],
    ['a BADKEY error', signedReply(query, reply, { error: 17 }), 'bad-key'],
    ['a BADTIME error', signedReply(query, reply, { error: 18 }), 'bad-time'],
  ])('that is %s is recognized', (_name, bytes, signature) => {
    expect(readReply(bytes, query, KEY)?.signature).toBe(signature)
  })

  it('with a different id, or that is a query, is rejected', () => {
    const foreign = Buffer.from(reply)
    foreign[1]!++
    expect(readReply(foreign, query, KEY)).toBeUndefined()
    expect(readReply(query.bytes, query, KEY)).toBeUndefined()
  })
})
