/** A joined node whose check program is missing must not fall back to its local server. */
import { expect, test } from 'vitest'
import { parseConfig } from '../../../node/base/config/config.ts'
import { clusterStateOf } from '../cluster-states.ts'
import { memberOf } from '../members.ts'

test.each([
  ['missing', true],
  ['tcp', false],
])('with check type %s, the service must be redirected: %s', (type, isRemote) => {
  const host = 'name: h1\nnodeAddress: 10.1.0.1\npublishedRanges: [10.1.0.96/28]\n'
  const { services } = parseConfig(`${host}services: [{ protocol: tcp, port: 80, check: { type: ${type} } }]`, 'c.yaml')
  const state = clusterStateOf({ members: [memberOf('h1', {}, { self: true })], services })
  expect(state.services.primary.isRemote).toBe(isRemote)
})
