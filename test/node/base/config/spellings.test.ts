import { describe, expect, test } from 'vitest'
import { parseConfig, valueAt } from '../../../../node/base/config/config.ts'
import { DEFAULTS, KEYS } from '../../../../node/base/config/keys.ts'
import { numberText } from '../../../../node/base/config/numbers.ts'
import { parseServicesFile } from '../../../../node/base/config/services-file.ts'
import { resolveServices } from '../../../../node/base/config/shared-services.ts'
import { parseYaml } from '../../../../node/base/config/yaml-file.ts'
import { changedPolicy } from '../../../../node/features/members/policy-setting.ts'
import { FULL, MINIMAL, refusals, withLine } from './config-fixtures.ts'

/** Returns what a text means at a key, before validation. */
function readAt(path: readonly string[], text: string): unknown {
  const yaml = path.reduceRight((inner, step) => (step === '[]' ? `[${inner}]` : `{ ${step}: ${inner} }`), text)
  return valueAt(parseYaml(yaml, 'c.yaml'), ['value', ...path.map((step) => (step === '[]' ? 0 : step))])
}

/** The kind of a key is taken from the manual, not from the schema that the code inspects. */
const KINDS = Object.groupBy(KEYS, ({ accepted }) => {
  if (accepted === '`true`, `false`') return 'boolean'
  if (/^(?:[\d.]+ to [\d.]+(?:, `auto`)?|above 0, at most \d+)$/u.test(accepted)) return 'number'
  if (/^(?:list|mapping)/u.test(accepted)) return 'collection'
  return /^`[\w-]+`(?:, `[\w-]+`)*$/u.test(accepted) ? 'word' : 'text'
})

describe('every key', () => {
  test.each([
    ['boolean', { true: true, True: true, YES: true, on: true, false: false, No: false, OFF: false }, ['1', 'n']],
    [
      'number',
      {
        5432: 5432,
        0: 0,
        '0.050': 0.05,
        '.5': 0.5,
        '+80': 80,
        '080': 80,
        '010': 10,
        '0x50': 80,
        '1e3': 1e3,
        '1_000': 1e3,
      },
      ['1k', '.inf', 'no', '1.2.3'],
    ],
    ['text', {}, ['5432', '1.10', '007', '1e3', '0x1F', 'true', 'no', 'TCP']],
  ] as const)('of kind %s, with and without quotes', (kind, rewritten, kept) => {
    expect(KINDS[kind]!.length).toBeGreaterThan(10)
    const rows = [...Object.entries(rewritten), ...kept.map((text) => [text, text] as const)]
    for (const { path } of KINDS[kind]!) {
      const read = rows.map(([text]) => [readAt(path, text), readAt(path, `"${text}"`)])
      expect(read, path.join('.')).toEqual(rows.map(([, value]) => [value, value]))
    }
  })

  test('with fixed values ignores their case', () => {
    expect(KINDS.word!.length).toBeGreaterThan(10)
    for (const { path, accepted } of KINDS.word!) {
      for (const word of accepted.replaceAll('`', '').split(', ')) {
        expect([readAt(path, `" ${word.toUpperCase()} "`), readAt(path, word.toLowerCase())]).toEqual([word, word])
      }
    }
  })
})

/** One key in block style and in flow style. `check` stands for a named check. */
function styles(key: string, text: string): string[] {
  const [section, name] = key.split('.') as [string, string]
  const [outer, indent, type] = section === 'check' ? ['checks:\n  a', '    ', ['type: tcp']] : [section, '  ', []]
  const pairs = [...type, `${name}: ${text}`]
  const block = pairs.map((pair) => `\n${indent}${pair}`).join('')
  return [`${MINIMAL}${outer}:${block}\n`, `${MINIMAL}${outer}: { ${pairs.join(', ')} }\n`]
}

test.each<[key: string, text: string, value: unknown]>([
  ['check.intervalMs', '1,000', 1_000],
  ['check.intervalMs', '1.000', 1_000],
  ['check.intervalMs', '1 000', 1_000],
  ['check.intervalMs', "1'000", 1_000],
  ['check.intervalMs', '1,000,000', 1_000_000],
  ['check.intervalMs', '1.000,00', 1_000],
  ['check.intervalMs', '500.0', 500],
  ['check.intervalMs', '500\u00a0', 500],
  ['check.intervalMs', '1s', 1_000],
  ['check.intervalMs', '1.1 s', 1_100],
  ['check.intervalMs', '1,5min', 90_000],
  ['check.timeoutMs', '1,500s', 1_500],
  ['check.timeoutMs', '10,000', 10_000],
  ['check.rise', '2.000', 2],
  ['check.port', '8.080', 8_080],
  ['policy.tolerance', '0.050', 0.05],
  ['policy.tolerance', '0,05', 0.05],
  ['policy.tolerance', '1.125', 1.125],
  ['load.fullAt', '1,000.5', 1_000.5],
  ['load.fullAt', numberText(1.125), 1.125],
  ['labels.version', '1.10', '1.10'],
  ['labels.007', 'no', 'no'],
  ['check.sendHex', '0010', '0010'],
  ['check.expect', '1,000', '1,000'],
  ['check.send', String.raw`PING\r\n`, 'PING\r\n'],
  ['check.send', String.raw`'GET /\tx\n'`, 'GET /\tx\n'],
  ['check.expect', String.raw`'+OK\r\nready'`, '+OK\r\nready'],
  ['check.send', String.raw`\x01a\\b\0`, '\u0001a\\b\0'],
  ['check.send', String.raw`'\status\'`, '\\status\\'],
  ['check.send', String.raw`"PING\\r\\n"`, String.raw`PING\r\n`],
  ['check.send', '"“a”"', '“a”'],
])('%s: %s means %j', (key, text, value) => {
  const path = key.replace('check.', 'checks.a.').split('.')
  expect(styles(key, text).map((file) => valueAt(parseConfig(file, 'c.yaml'), path))).toEqual([value, value])
})

test.each([
  ['load.fullAt', '1.000', 'is "1.000"; write 1000 or 1, '],
  ['load.fullAt', '1,500', 'is "1,500"; write 1500 or 1.5, '],
  ['load.fullAt', '"1.024"', 'write 1024 or 1.0240, '],
  ['load.fullAt', '1s', 'is "1s"; use a number above 0'],
  ['exits.drainTimeoutMs', '30.000', 'write 30000 or 30, '],
  ['check.timeoutMs', '120.000', 'can mean 120000 or 120; write the number without a separator, and at most 60000'],
  ['check.timeoutMs', '2min', 'is 120000; use an integer from 10 to 60000'],
  ['check.port', '25,465', 'write one port'],
  ['check.statuses', '[2,000]', 'without separators or leading zeros'],
  ['policy.tolerance', '5%', 'such as 0.05 for 5%'],
  ['policy.tolerance', 'null', 'has no value'],
  ['check.host', 'null', 'has no value'],
  ['check.send', '~', 'has no value'],
  ['check.send', '!!binary UElORw==', 'send is invalid'],
  ['check.send', String.raw`'C:\new'`, 'send is invalid; put it in double quotes'],
  ['check.send', String.raw`\status\r\n`, 'send is invalid; put it in double quotes'],
  ['check.send', String.raw`\xff\xff`, 'binary data needs the hex key'],
  ['check.send', '“PING”', 'replace its typographic quotation marks'],
])('%s: %s is refused', (key, text, expected) => {
  for (const file of styles(key, text)) expect(refusals(file).at(-1)).toContain(expected)
})

test('names, arguments and references stay the typed text, and ports are numbers', () => {
  const text = `name: 007
nodeAddress: 10.1.0.1
publishNodeAddress: yes
services: [{ name: 1.10, protocol: tcp, ports: [080,0x51,82,90-91], nodes: [100,007], check: { use: 1e3 } }]
checks: { 1e3: { type: program, command: /a, args: [1.0, no, 'null', 'a\\r\\n'] } }`
  const check = { args: ['1.0', 'no', 'null', 'a\\r\\n'] }
  expect(parseConfig(text, 'c.yaml')).toMatchObject({
    name: '007',
    services: [{ name: '1.10', ports: [80, 81, 82, '90-91'], nodes: ['100', '007'], check }],
  })
})

test('JSON keeps its values', () => {
  const config = parseConfig(MINIMAL, 'c.yaml')
  const json = (keys: object): string => JSON.stringify({ ...config, ...keys })
  expect(parseConfig(json({ load: { fullAt: 1.125 } }), 'c.yaml').load.fullAt).toBe(1.125)
  expect(refusals(json({ name: null }))).toEqual([expect.stringContaining('name has no value')])
  const services = [{ protocol: 'tcp', port: 80, check: { type: 'tcp', send: String.raw`PING\r\n` } }]
  expect(parseServicesFile(JSON.stringify(services), 's.json')).toEqual(services)
  expect(resolveServices(services, config).services).toMatchObject(services)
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
  expect(parseConfig(MINIMAL, 'c.yaml', { DPR_GOSSIP_PORT: '7.700', DPR_NAME: '007' })).toMatchObject({
    name: '007',
    gossip: { port: 7_700 },
  })
  const change = { name: 'Ring', tolerance: '0,1', slowStartMs: '5s' }
  expect(changedPolicy(DEFAULTS.policy, change)).toMatchObject({ name: 'ring', tolerance: 0.1, slowStartMs: 5_000 })
  expect(() => changedPolicy(DEFAULTS.policy, { slowStartMs: '5.000' })).toThrow('--slow-start-ms is "5.000"')
})
