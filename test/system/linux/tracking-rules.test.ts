import { expect, it } from 'vitest'
import { trackingOf } from '../../../system/linux/tracking-rules.ts'

const STATE = { match: { op: 'in', left: { ct: { key: 'state' } }, right: 'invalid' } }

it.each([
  ['a state match', 'inet', 'filter', STATE, true, false],
  ['a state match of the other family', 'ip6', 'filter', STATE, false, false],
  ['masquerading', 'ip', 'nat', { masquerade: null }, true, false],
  ["Docker's DNAT", 'ip', 'nat', { xt: { type: 'target', name: 'DNAT' } }, true, false],
  ["ufw's state match", 'ip', 'filter', { xt: { type: 'match', name: 'conntrack' } }, true, false],
  ['an unnamed extension', 'ip', 'filter', { xt: null }, true, false],
  ["fail2ban's port match", 'ip', 'filter', { xt: { type: 'match', name: 'multiport' } }, false, false],
  ['a match on ICMP redirects', 'ip', 'filter', { match: { right: 'redirect' } }, false, false],
  ['notrack', 'inet', 'filter', { notrack: null }, false, true],
  ["iptables' CT target", 'ip', 'raw', { xt: { type: 'target', name: 'CT' } }, false, true],
])('%s', (_name, family, table, statement, isUsed, isSelective) => {
  const rules = [{ family, table, expr: [statement] }]
  expect(trackingOf(rules, 'ip', { isUsed: false, isSelective: false, hasSnat: false })).toEqual({
    isUsed,
    isSelective,
    hasSnat: table === 'nat',
  })
})
