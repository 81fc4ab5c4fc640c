/** Which check programs need a cgroup in node-IP mode without `localClients`. */
import { expect, it } from 'vitest'
import { isCheckedAtGate } from '../../../../../node/features/health/checks/check-scope.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'

it.each([
  { name: 'a plain service', keys: {}, expected: false },
  { name: 'a gate with a target port', keys: { failClosed: true, targetPort: 5353 }, expected: false },
  { name: 'a gate at a VIP', keys: { failClosed: true, vips: ['10.1.0.101'] }, expected: false },
  { name: "a gate at the server's port", keys: { failClosed: true }, expected: true },
  { name: 'an equal target port', keys: { failClosed: true, targetPort: 53 }, expected: true },
])('$name: $expected', ({ keys, expected }) => {
  expect(isCheckedAtGate(serviceTableOf({ services: [{ protocol: 'udp', port: 53, ...keys }] }))).toBe(expected)
})
