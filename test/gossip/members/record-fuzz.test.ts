/** Fuzzes the parser of member records. The records in fuzz.test.ts have none of the optional fields. */
import { expect, test } from 'vitest'
import { packValue, unpackValue } from '../../../gossip/members/bounded-msgpack.ts'
import { parseRecord, signRecord, wrongField } from '../../../gossip/members/member-record.ts'
import { findOffer, offerIds, packOffers } from '../../../gossip/offers.ts'
import type { MemberRecord } from '../../../gossip/types.ts'
import { fuzz } from '../../fuzzing.ts'
import { recordOf, signerOf } from './fixtures.ts'

const signer = await signerOf(0)
const { id } = signer
const [VIP, VIP_IPV6] = ['10.1.0.101', '2001:db8::101']
const VIPS = [VIP, VIP_IPV6]
const UNSERVED = { protocol: 'tcp', port: 80, health: 'refused' } as const

/** The type requires every field, so a new one cannot be forgotten. */
const RECORD: Required<MemberRecord> = {
  ...recordOf(0, { accepts: VIPS, announces: VIPS.map((address) => ({ address, epoch: 2 })) }),
  id,
  incarnation: 1,
  protocol: { min: 1, max: 1 },
  software: '1.0.0',
  configured: { policy: 'ring' },
  gossipIpv6: '2001:db8::1',
  keptVips: VIPS,
  anycast: [{ address: '10.5.0.1', announced: true }],
  own: [{ address: '10.1.0.1', inner: '250.1.0.1' }],
  sourceAddresses: ['10.2.0.1'],
  labels: { role: 'web' },
  offers: packOffers([
    { id: 7, digest: 1, runs: true, health: 'failing', ipv6: 'healthy', isHung: true, isWithdrawn: true, share: 5 },
  ]),
  unserved: [{ ...UNSERVED, addresses: [VIP] }],
  unservedOffers: [{ ...UNSERVED, addresses: [VIP], id: 7 }],
  roles: [[7, 1]],
  transitionStep: 1,
  restartLoop: 3,
  routesIpv6: true,
  localClients: true,
  hasSourceFilter: true,
  restores: true,
  encryption: { scope: 'all', publicKey: Buffer.alloc(32, 7).toString('base64'), port: 51_820 },
  encryptionStage: 'ready',
  wireguardOffer: { scope: 'all', publicKey: Buffer.alloc(32, 8).toString('base64'), port: 51_820 },
  tunnelPort: 7_600,
  names: [{ task: 'a', works: true, holds: { addresses: VIPS, count: 2, ttlSeconds: 30, pending: false } }],
  witnessed: [{ id, address: VIP, ok: true }],
  privateAddress: 'auto',
  floatingIps: {
    server: '7',
    addresses: [
      {
        address: VIP,
        epoch: 1,
        isReady: true,
        isAssigned: true,
        isCutOff: true,
        expectsPackets: true,
        hasStrayPackets: true,
        sighting: { receiver: id, sequence: 1, isProven: true },
        lastMoveMs: 5,
      },
    ],
  },
  unfit: { cutOff: 'all', lacksBackend: VIPS, unconfirmed: VIPS, unrouted: VIPS },
  document: { version: 1, hash: 'a'.repeat(32) },
  hashKey: 'a'.repeat(24),
  pushNonce: 'a'.repeat(16),
}

test('a damaged record is rejected, or has only valid fields', { tags: 'long' }, () =>
  fuzz({
    valid: [signRecord({ record: RECORD, version: 1, left: false }, signer).bytes],
    codec: { decode: unpackValue, encode: packValue },
    parse: (bytes) => {
      const verdict = parseRecord(bytes)
      if (!verdict.ok) return false
      const { record } = verdict.parsed
      expect(wrongField({ ...record })).toBeUndefined()
      expect(`${record.name}${record.software}${record.document?.hash}`).not.toMatch(/\p{Cc}/u)
      if (record.offers) for (const one of offerIds(record.offers)) findOffer(record.offers, one)
      return true
    },
  }),
)
