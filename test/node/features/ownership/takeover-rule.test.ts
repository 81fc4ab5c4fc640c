import { expect, it } from 'vitest'
import type { Member } from '../../../../gossip/types.ts'
import { hasExpired, takeoverAtMs, type Situation } from '../../../../node/features/ownership/takeover-rule.ts'
import type { AddressView } from '../../../../node/features/reachability/address-watch.ts'
import { memberOf } from '../../members.ts'

const NEVER = Infinity
const member = (name: string, fields: Partial<Member>): Member => ({ ...memberOf(name), statusSinceMs: 0, ...fields })
const side = (alive: number, dead: number): Member[] =>
  Array.from({ length: alive + dead }, (_, i) =>
    member(`h${i}`, { self: i === 0, status: i < alive ? 'alive' : 'dead' }),
  )
const FIRST = { sinceMs: 0, nowMs: 0, hasWritten: false, isOverwritten: false, wasAway: false }
const WRITTEN = { hasWritten: true, isOverwritten: true }

it.each<[string, AddressView['is'], Partial<Situation>, [majority: number, half: number, minority: number]]>([
  ['an address that serves', 'serves', {}, [NEVER, NEVER, NEVER]],
  ['the same, also after an outage of this node', 'serves', { wasAway: true }, [NEVER, NEVER, NEVER]],
  ['the same, with an expired claim', 'serves', { isExpired: true }, [0, 0, 8]],
  ['the same, if only this side has a service', 'serves', { coverage: 'more' }, [0, 0, NEVER]],
  ['the same, a second time', 'serves', { coverage: 'more', isOverwritten: true }, [NEVER, NEVER, NEVER]],
  ['an address before its first probes', 'pending', {}, [NEVER, NEVER, NEVER]],
  ['an address that has stopped, however often', 'stopped', WRITTEN, [0, 0, 8]],
  ['a holder that serves less', 'serves-less', { isOverwritten: true }, [0, 8, 8]],
  ['the same, as it last reported', 'serves-less', { coverage: 'more' }, [0, 0, 8]],
  ['the same, a second time', 'serves-less', WRITTEN, [60, NEVER, NEVER]],
  ['no view', 'silent', {}, [0, 0, 8]],
  ['no view, as the last survivor of some services', 'silent', { coverage: 'fewer' }, [0, 0, 8]],
  ['no view and no service', 'silent', { coverage: 'none' }, [0, NEVER, NEVER]],
  ['no view and no service, but a hook', 'silent', { coverage: 'none', hasMasterHook: true }, [0, 0, 8]],
  ['no view and a failing server', 'silent', { coverage: 'failing' }, [0, 8, 8]],
  ['the same, overwritten', 'silent', { coverage: 'failing', isOverwritten: true }, [60, 60, NEVER]],
  ['the same, if the address has stopped', 'stopped', { coverage: 'failing' }, [0, 8, 8]],
  ['the same, if the holder serves less', 'serves-less', { coverage: 'failing' }, [0, NEVER, NEVER]],
  ['the same, if an expired holder serves', 'serves', { coverage: 'failing', isExpired: true }, [0, NEVER, NEVER]],
  ['no view, overwritten', 'silent', { isOverwritten: true }, [60, 60, NEVER]],
  ['no view, overwritten by a side with less', 'silent', { isOverwritten: true, coverage: 'more' }, [0, 0, NEVER]],
  ['the same, after a write', 'silent', { ...WRITTEN, coverage: 'more' }, [60, NEVER, NEVER]],
  ['no view, overwritten after a write', 'silent', WRITTEN, [60, NEVER, NEVER]],
  ['no view, overwritten while away', 'silent', { ...WRITTEN, wasAway: true }, [8, 8, 8]],
])('seconds until a takeover: %s', (_, is, fields, seconds) => {
  const usual = { ...FIRST, isExpired: false, coverage: 'comparable', hasMasterHook: false } as const
  const times = [side(2, 1), side(1, 1), side(1, 2)].map((members) =>
    takeoverAtMs({ ...usual, members, view: { is, sinceMs: 0 }, ...fields }),
  )
  expect(times.map((ms) => ms / 1_000)).toEqual(seconds)
})

it.each<[string, Partial<Member>, boolean, boolean]>([
  ['a silent host', { deadReason: 'silent', dial: 'no-answer' }, false, false],
  ['a crashed daemon', { deadReason: 'daemon-only' }, false, true],
  ['a host that has rebooted without its daemon', { deadReason: 'silent', dial: 'refused' }, false, true],
  ['a hung daemon', { deadReason: 'silent', dial: 'no-handshake' }, false, true],
  ['a firewall that rejects gossip', { deadReason: 'daemon-only' }, true, false],
])('whether the claim of %s has expired', (_, fields, lacksOnlyGossip, expected) => {
  expect(hasExpired(member('h1', fields), lacksOnlyGossip)).toBe(expected)
})
