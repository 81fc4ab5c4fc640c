import { describe, expect, test } from 'vitest'
import { parseConfig, valueAt } from '../../../../node/base/config/config.ts'
import { configSchema, DEFAULTS, KEYS } from '../../../../node/base/config/keys.ts'
import { withStandardSpelling } from '../../../../node/base/config/spellings.ts'
import { changedPolicy } from '../../../../node/features/members/policy-setting.ts'
import { FULL, MINIMAL, refusals, withLine } from './config-fixtures.ts'

function readAt(path: readonly string[], text: string): unknown {
  const tree = path.reduceRight<unknown>((inner, step) => (step === '[]' ? [inner] : { [step]: inner }), text)
  return valueAt(
    withStandardSpelling(configSchema, tree),
    path.map((step) => (step === '[]' ? 0 : step)),
  )
}

/** The kind of a key is taken from the manual, not from the schema that the code inspects. */
const KINDS = Object.groupBy(KEYS, ({ accepted }) => {
  if (accepted === '`true`, `false`') return 'boolean'
  if (/^(?:[\d.]+ to [\d.]+(?:, `auto`)?|above 0, at most \d+)$/u.test(accepted)) return 'number'
  return /^`[\w-]+`(?:, `[\w-]+`)*$/u.test(accepted) ? 'word' : 'other'
})

describe('every key', () => {
  test.each([
    [
      'boolean',
      { true: true, True: true, ' YES ': true, on: true, false: false, No: false, OFF: false },
      ['1', 'n', ''],
    ],
    ['number', { 5432: 5432, ' 7\t': 7, 0: 0, '0.05': 0.05 }, ['010', '0x50', '1e3', '1,000', '1.000', '1 0', '', ' ']],
    ['other', {}, ['5432', 'true', 'no', 'TCP']],
  ] as const)('of kind %s', (kind, rewritten, kept) => {
    expect(KINDS[kind]!.length).toBeGreaterThan(5)
    for (const { path } of KINDS[kind]!) {
      for (const [text, value] of Object.entries(rewritten)) expect(readAt(path, text), path.join('.')).toBe(value)
      for (const text of kept) expect(readAt(path, text), path.join('.')).toBe(text)
    }
  })

  test('with fixed values ignores their case', () => {
    expect(KINDS.word!.length).toBeGreaterThan(15)
    for (const { path, accepted } of KINDS.word!) {
      for (const word of accepted.replaceAll('`', '').split(', ')) {
        expect([readAt(path, ` ${word.toUpperCase()} `), readAt(path, word.toLowerCase())]).toEqual([word, word])
      }
    }
  })
})

test('a file with every value in quotes and blanks means the same', () => {
  const config = parseConfig(FULL, 'c.yaml')
  const quoted = JSON.stringify(config, (_key, value: object | string) =>
    typeof value === 'object' ? value : ` ${value}`,
  )
  expect(parseConfig(quoted, 'c.yaml')).toEqual(config)
})

test('lists and named checks are lenient, but payloads keep their blanks', () => {
  const text = `${withLine('services: [{ protocol: TCP, ports: ["21", " 30-40 "], check: { type: Tcp, send: " 1 " } }]')}
checks: { a: { type: HTTP, statuses: ["200"] }, b: { type: program, command: /a, args: ["1", " on"] } }`
  expect(parseConfig(text, 'c.yaml')).toMatchObject({
    services: [{ protocol: 'tcp', ports: [21, '30-40'], check: { type: 'tcp', send: ' 1 ' } }],
    checks: { a: { type: 'http', statuses: [200] }, b: { args: ['1', ' on'] } },
  })
  expect(refusals(withLine(`checks: { a: { type: tcp, send: "${'a'.repeat(1_400)} " } }`))).toHaveLength(1)
})

test('rules see the standard spelling', () => {
  const text = `${withLine('services: [{ protocol: TCP, port: "22" }]')}\npublishNodeAddress: Yes`
  expect(refusals(text)).toEqual([expect.stringContaining('used by SSH')])
})

test('a Kubernetes pool with a quoted boolean still adds its range', () => {
  const kubernetes = '{ pools: [{ name: a, addresses: [10.1.0.96/28], autoAssign: "false" }] }'
  const config = parseConfig(`{ name: h1, nodeAddress: 10.1.0.1, kubernetes: ${kubernetes} }`, 'c.yaml')
  expect(config.publishedRanges).toEqual(['10.1.0.96/28'])
})

test('flags, variables and dpr policy set are lenient too', () => {
  expect(
    parseConfig(MINIMAL, 'c.yaml', { DPR_LOG_LEVEL: 'DEBUG' }, { services: 'UDP/53', workers: 'Auto' }),
  ).toMatchObject({
    log: { level: 'debug' },
    services: [{ protocol: 'udp', port: 53 }],
    datapath: { workers: 'auto' },
  })
  expect(changedPolicy(DEFAULTS.policy, { name: 'Ring' }).name).toBe('ring')
})
