/** The doctor's findings about the load source and the health check types. */
import { expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import {
  evaluateHealthChecks,
  evaluateLoadSource,
  type MeterSupport,
} from '../../../../node/interfaces/doctor/balancing.ts'

const configOf = (more: string, services = '{ protocol: tcp, port: 80 }') =>
  parseConfig(
    `name: h1\nnodeAddress: 10.1.0.1\npublishedRanges: [10.1.0.96/28]\nservices: [${services}]\n${more}`,
    'c.yaml',
  )

test.each<[name: string, config: string, support: Partial<MeterSupport>, expected: RegExp]>([
  ['the default', '', {}, /^ok requests $/u],
  ['another source', 'load: { source: cpu }', { hasBpf: false }, /^ok cpu $/u],
  ['requests without eBPF', '', { hasBpf: false }, /^ok flows, .*without eBPF $/u],
  ['requests without an egress hook', '', { withoutEgress: ['eth1'] }, /^ok flows, .*egress hook on eth1 $/u],
  ['admission control without eBPF', 'load: { refuseAboveMs: 900 }', { hasBpf: false }, /^warning .*has no effect/u],
])('load source: %s', (_name, config, support, expected) => {
  const findings = evaluateLoadSource(configOf(config), { hasBpf: true, withoutEgress: [], ...support })
  expect(findings.map(({ status, found, remedy = '' }) => `${status} ${found} ${remedy}`)).toEqual([
    expect.stringMatching(expected),
  ])
})

test('load source: requests with addressing nat', () => {
  const [finding] = evaluateLoadSource({ ...configOf(''), addressing: 'nat' }, { hasBpf: false, withoutEgress: [] })
  expect(finding).toMatchObject({ status: 'ok', found: expect.stringContaining('with addressing nat') })
})

test('check type web is suggested only for TCP web ports without an HTTP check', () => {
  const services = [
    '{ protocol: tcp, port: 80 }',
    '{ protocol: tcp, port: 443, check: { type: tcp } }',
    '{ protocol: tcp, port: 8080, check: { type: http } }',
    '{ protocol: tcp, port: 8443, check: { type: web, learn: true } }',
    '{ protocol: udp, port: 443 }',
    '{ protocol: tcp, port: 25 }',
  ]
  const findings = evaluateHealthChecks(configOf('', services.join(', ')))
  expect(findings.map(({ status, found }) => `${status} ${found.split(':')[0]}`)).toEqual([
    'ok tcp/80 has no check',
    'ok tcp/443 has a tcp check',
  ])
})

test.each([
  ['port: 80, check: { type: web }', ['consider learn: true']],
  ['port: 80, check: { type: web, learn: false }', []],
  ['port: 3307, targetPort: 3306, check: { type: tcp, expect: MariaDB }', ['halfOpen: true']],
  ['port: 53', ['type: dns']],
  ['port: 53, check: { type: dns }', []],
  ['port: 3306, check: { type: tcp, halfOpen: true }', []],
])('suggestions for %s', (keys, remedies) => {
  const findings = evaluateHealthChecks(configOf('', `{ protocol: tcp, ${keys} }`))
  expect(findings.map(({ remedy }) => remedy)).toEqual(remedies.map((text) => expect.stringContaining(text)))
})
