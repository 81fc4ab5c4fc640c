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

test.each([
  ['port: 3307, targetPort: 3306, check: { type: tcp, expect: MariaDB }', ['without a payload']],
  ['port: 3306, check: { type: tcp }', []],
  ['port: 3306', []],
])('suggestions for %s', (keys, remedies) => {
  const findings = evaluateHealthChecks(configOf('', `{ protocol: tcp, ${keys} }`))
  expect(findings.map(({ remedy }) => remedy)).toEqual(remedies.map((text) => expect.stringContaining(text)))
})
