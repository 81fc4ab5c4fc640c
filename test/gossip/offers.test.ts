/** The packed service offers of a member record. */
import { expect, it } from 'vitest'
import { findOffer, isOffers, OFFER_ID_MAX, OFFERS_MAX, packOffers, type Offer } from '../../gossip/offers.ts'

const OFFERS: Offer[] = [
  { id: OFFER_ID_MAX, digest: 2 ** 24 - 1, runs: true, health: 'failing', ipv6: 'refused', share: 1_000 },
  { id: 0, digest: 0, runs: false, health: 'refused', ipv6: 'refused' },
  { id: 7, digest: 9, runs: true, health: 'healthy', ipv6: 'failing', share: 0 },
]

it('finds each offer by id, and no others', () => {
  const packed = packOffers(OFFERS)
  expect(OFFERS.map(({ id }) => findOffer(packed, id))).toEqual(OFFERS)
  expect(findOffer(packed, 8)).toBeUndefined()
})

it('reads entries that a later version has extended', () => {
  const longer = Uint8Array.from([13, ...packOffers([OFFERS[2]!]).subarray(1), 1, 2])
  expect([isOffers(longer), findOffer(longer, 7)]).toEqual([true, OFFERS[2]])
})

it.each([
  ['no bytes', new Uint8Array()],
  ['an entry size of 0', Uint8Array.of(0)],
  ['a truncated entry', packOffers(OFFERS).subarray(0, -1)],
  ['too many entries', packOffers(Array.from({ length: OFFERS_MAX + 1 }, () => OFFERS[0]!))],
  ['a list', [10]],
])('rejects %s', (_name, value) => {
  expect(isOffers(value)).toBe(false)
})
