/** Request figures in a member's response to a cluster query. */
import { expect, test } from 'vitest'
import { hostJson } from '../../../../node/interfaces/cluster-query/responder.ts'
import { readClusterQueryResponse } from '../../../../node/interfaces/cluster-query/messages.ts'
import { requests, status } from '../api/control-fixtures.ts'

const HOST = hostJson(status({ loadSource: 'requests', requests: requests() }), [], { packets: 0, lastEvent: 0 })
const SERVICE = requests().services[0]!
const read = (changes: object) => readClusterQueryResponse('host', Buffer.from(JSON.stringify({ ...HOST, ...changes })))

test('the figures arrive unchanged', () => {
  expect(read({})?.requests).toEqual(requests())
})

test('a response without them is accepted', () => {
  expect(read({ requests: undefined })).toMatchObject({ activeFlows: 42 })
})

test('64 services fit beside the largest lists of a response', () => {
  const largest = {
    announces: Array<string>(1_024).fill('10.1.0.101'),
    sent: Array.from({ length: 256 }, () => ({ to: 'h2', flows: 1 })),
    services: Array.from({ length: 64 }, () => ({ service: 'tcp/80', health: 'healthy', sinceMs: 1, checked: true })),
    requests: requests({ services: Array.from({ length: 64 }, () => SERVICE) }),
  }
  expect(read(largest)?.requests?.services).toHaveLength(64)
})

test.each<[string, object]>([
  ['a negative count', { inFlight: -1 }],
  ['a huge capacity', { capacity: 1e300 }],
  ['text as a number', { meanMs: '4' }],
  ['a huge percentile', { services: [{ ...SERVICE, p99Ms: 1e13 }] }],
  ['a long service name', { services: [{ ...SERVICE, service: 'x'.repeat(161) }] }],
  ['65 services', { services: Array.from({ length: 65 }, () => SERVICE) }],
])('a response with %s is rejected', (_name, changes) => {
  expect(read({ requests: { ...requests(), ...changes } })).toBeUndefined()
})
