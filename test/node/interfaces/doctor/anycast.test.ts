/** Doctor findings about anycast addresses. */
import { describe, expect, it } from 'vitest'
import { evaluateAnycast, type AnycastFacts } from '../../../../node/interfaces/doctor/anycast.ts'
import { like, said } from './findings.ts'

describe('anycast addresses', () => {
  const addresses = ['203.0.113.10']
  it.each<[string, Partial<AnycastFacts>, string[]]>([
    ['are announced', {}, ['ok: a routing daemon is running and can announce 203.0.113.10']],
    ['without a routing daemon', { isAnnounced: false }, ['warning: neither BIRD nor FRR is running on this host']],
    ['with a third-party route to the VIP', { others: ['203.0.113.10 via 10.1.0.9 proto static'] }, ['proto static']],
  ])('%s', (_what, facts, lines) => {
    expect(said(evaluateAnycast({ addresses, isAnnounced: true, others: [], ...facts }))).toEqual(like(...lines))
  })
})
