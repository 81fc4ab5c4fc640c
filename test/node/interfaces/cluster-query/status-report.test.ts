/** A node's status report must fit the limits of all released versions, however many services the node has. */
import { expect, test } from 'vitest'
import { linuxCompression } from '../../../../node/host/linux/compression.ts'
import type { OwnServiceJson } from '../../../../node/base/schema/control-api.ts'
import {
  decodeResponse,
  encodeResponse,
  TOPIC_CLUSTER_QUERY,
} from '../../../../node/interfaces/cluster-query/messages.ts'
import { hostJson } from '../../../../node/interfaces/cluster-query/responder.ts'
import { requests, status } from '../api/control-fixtures.ts'
import { reported } from '../../base/conditions.ts'
import { withCode } from '../../../../node/base/conditions/condition.ts'

const nameOf = (i: number): string => `${i}-`.padEnd(63, 'x')
const REST = { packets: 0, lastEvent: 0 }

function reportOf(changes: (i: number) => Partial<OwnServiceJson>) {
  const services = Array.from({ length: 1_024 }, (_, i): OwnServiceJson => ({
    service: nameOf(i),
    health: 'healthy',
    sinceMs: null,
    checked: true,
    ...changes(i),
  }))
  const figures = services.map(({ service }, i) => ({ service, inFlight: 0, responses: 1, p50Ms: 1, p99Ms: i }))
  const checks = services.map(({ service, health }) => {
    return { service, health, address: '10.1.0.101', tested: true, sinceMs: 0, why: null, answer: service.repeat(9) }
  })
  return hostJson(status({ services, checks, requests: requests({ services: figures }) }), [], REST)
}

test('a report of 1,024 services is accepted, and keeps the unhealthy and the slowest service', async () => {
  const bytes = await encodeResponse(
    linuxCompression,
    JSON.stringify(reportOf((i) => (i === 1_000 ? { health: 'failing' } : {}))),
  )
  expect(bytes.length).toBeLessThan(TOPIC_CLUSTER_QUERY.responseBytes)
  const report = (await decodeResponse(linuxCompression, 'host', bytes))!
  // The limit in the parsers of released versions.
  expect([report.services.length, report.requests!.services.length]).toEqual([64, 64])
  expect(report.services.at(-1)).toMatchObject({ service: nameOf(1_000), health: 'failing' })
  expect(report.requests!.services.at(-1)!.p99Ms).toBe(1_023)
})

test('a report omits the services that the node does not run', () => {
  const { services } = reportOf((i) => (i === 5 ? {} : { health: 'refused', excluded: true }))
  expect(services.map(({ service }) => service)).toEqual([nameOf(5)])
})

test('warnings about many services do not displace another warning', () => {
  const services = Array.from({ length: 20 }, (_, i) => ({
    service: `s${i}`,
    health: 'refused' as const,
    sinceMs: 0,
    checked: false,
  }))
  const texts = services.map(({ service }) => `${service} gets no new connections`)
  const conditions = reported(...withCode('server-refusing', texts), {
    code: 'notify-hook-failed',
    text: 'the hook fails',
  })
  const report = hostJson(status({ services, conditions }), [], REST)
  expect([report.warnings.at(-1), report.warningsForMs.at(-1)]).toEqual(['the hook fails', 20])
})

test.each([
  ['healthy', true],
  ['refused', undefined],
] as const)('a failed check whose state is %s is an early warning: %s', (health, isEarly) => {
  const services = [{ service: 'web', health: 'healthy' as const, sinceMs: null, checked: true }]
  const checks = [{ service: 'web', address: '10.1.0.101', health, tested: true, sinceMs: 0, why: 'refused' }]
  expect(hostJson(status({ services, checks }), [], REST).services[0]!.isDoubted).toBe(isEarly)
})
