/** The doctor's finding about the cgroup of check programs. */
import { expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { evaluateCheckPrograms } from '../../../../node/interfaces/doctor/local-clients.ts'

const USUAL = { gate: 'targetPort: 80,', hasBpf: true, check: 'program, command: /bin/true', error: 'EPERM' }

test.each([
  ['an unusable cgroup', {}, /^problem .*tcp\/80.*EPERM/u],
  ['a usable cgroup', { error: undefined }, /^ok/u],
  ['no gate, so that local clients can stay instead', { gate: '' }, /^$/u],
  ['the TUN datapath', { hasBpf: false }, /^$/u],
  ['a built-in check', { check: 'tcp' }, /^$/u],
])('%s', (_name, change, expected) => {
  const { gate, hasBpf, check, error } = { ...USUAL, ...change }
  const text = `{ name: h1, nodeAddress: 10.1.0.1, publishNodeAddress: true, publishedRanges: [],
    services: [{ protocol: tcp, port: 80, ${gate} check: { type: ${check} } }] }`
  const results = evaluateCheckPrograms(parseConfig(text, 'c.yaml'), hasBpf, () => error)
  expect(results.map(({ status, found }) => `${status} ${found}`).join()).toMatch(expected)
})
