/** The doctor's finding about the cgroup of check programs. */
import { expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { evaluateCheckPrograms } from '../../../../node/interfaces/doctor/check-programs.ts'

const USUAL = { key: true, hasBpf: true, check: 'program, command: /bin/true', error: 'EPERM' }

test.each([
  ['an unusable cgroup', {}, /^problem .*tcp\/80.*EPERM/u],
  ['a usable cgroup', { error: undefined }, /^ok/u],
  ['localClients off', { key: false }, /^$/u],
  ['the TUN datapath', { hasBpf: false }, /^$/u],
  ['a built-in check', { check: 'tcp' }, /^$/u],
])('%s', (_name, change, expected) => {
  const { key, hasBpf, check, error } = { ...USUAL, ...change }
  const text = `{ name: h1, nodeAddress: 10.1.0.1, publishedRanges: [10.1.0.96/28], localClients: ${key},
    services: [{ protocol: tcp, port: 80, check: { type: ${check} } }] }`
  const results = evaluateCheckPrograms(parseConfig(text, 'c.yaml'), hasBpf, () => error)
  expect(results.map(({ status, found }) => `${status} ${found}`).join()).toMatch(expected)
})
