import { expect, test } from 'vitest'
import type { AddressJson } from '../../../../node/base/schema/control-api.ts'
import { announcing } from '../../../../node/interfaces/display/announcing.ts'

const ADDRESS = { address: '10.1.0.101', homes: ['h1'], announcer: 'h1', here: false, epoch: 1, forMs: 0, why: '' }

test.each<[name: string, changes: Partial<AddressJson>, text: string, tone: string | undefined]>([
  ['its preferred owner', {}, 'h1', undefined],
  ['another member', { announcer: 'h2' }, 'h2, preferred owner h1', 'warning'],
  ['a node, although the VIP has no preferred owner', { homes: [] }, 'h1, preferred owner unknown', 'warning'],
  ['nobody', { announcer: null }, 'no owner', 'bad'],
  [
    'no daemon, and it is a node IP',
    { announcer: null, inner: '250.1.0.1', homes: ['h1'] },
    'h1, not load balanced',
    'warning',
  ],
  ['all routes', { announcer: null, anycast: ['h1', 'h2'], homes: ['h1', 'h2'] }, 'anycast by all 2', undefined],
  [
    'some routes',
    { announcer: null, anycast: ['h1'], homes: ['h1', 'h2', 'h3'] },
    'anycast by 1 of 3, missing h2, h3',
    'warning',
  ],
  ['no route', { announcer: null, anycast: [] }, 'no owner', 'bad'],
])('an address is announced by %s', (_name, changes, text, tone) => {
  const found = announcing({ ...ADDRESS, ...changes })
  expect([found.text, found.wrong?.tone]).toEqual([text, tone])
})
