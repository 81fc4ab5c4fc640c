/** Anchors, aliases and merge keys. */
import { expect, test } from 'vitest'
import { parse } from 'yaml'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { parseServicesFile } from '../../../../node/base/config/services-file.ts'
import { refusals } from './config-fixtures.ts'

const NODE = 'name: h1\nnodeAddress: 10.1.0.1\npublishNodeAddress: true\n'
const lines = (length: number, line: (n: number) => string): string =>
  Array.from({ length }, (_, n) => `${line(n)}\n`).join('')

test.each([
  ['an earlier service', 'services: [&a { protocol: tcp, port: 80 }, { <<: *a, port: 81 }]'],
  ['own keys before the merge key', 'x-a: &a { protocol: tcp, port: 80 }\nservices: [{ port: 81, <<: *a }]'],
  ['a list', '.a: &a { port: 1 }\n.b: &b { port: 2, protocol: udp }\nservices: [{ <<: [*a, *b] }]'],
  ['a chain', 'defaults: &a { protocol: tcp }\nweb: &b { <<: *a, port: 80 }\nservices:\n  - <<: *b\n    name: w'],
  ['nested anchors', 'templates: { c: &c { type: tcp } }\nservices: [{ protocol: tcp, port: 1, check: { <<: *c } }]'],
  [
    'a redefined anchor',
    'services: [{ protocol: &p tcp, port: 1 }, { protocol: &p udp, port: 1 }, { protocol: *p, port: 2 }]',
  ],
  ['the top level', 'x-all: &all { services: [{ protocol: tcp, port: 80 }] }\n<<: *all'],
])('merges as the YAML library does: %s', (_name, text) => {
  const { services } = parse(text, { merge: true }) as { services: object[] }
  expect(parseServicesFile(text, 's.yaml')).toEqual(services)
  expect(parseConfig(NODE + text, 'c.yaml').services).toMatchObject(services)
})

test('each use of an anchor is read by the type of its key', () => {
  const text = 'services: [{ name: &n 080, protocol: tcp, port: *n }]'
  expect(parseServicesFile(text, 's.yaml')).toEqual([{ name: '080', protocol: 'tcp', port: 80 }])
})

const WEB = 'services: [{ protocol: tcp, port: 80 }]'
const EXPANDS = 'the aliases expand to more than 1200000 values'

test.each([
  ['a merged value', 'x-a: &a { protocol: tpc }\nservices: [{ <<: *a, port: 80 }]', ':4:21: services[0].protocol is'],
  [
    'a merged key',
    'x-a: &a { prot: tcp }\nservices: [{ <<: *a, protocol: tcp, port: 80 }]',
    ':4:11: services[0].prot ',
  ],
  [
    'an own value',
    'x-a: &a { port: 80 }\nservices: [{ <<: *a, protocol: tcp, port: 0 }]',
    ':5:43: services[0].port is',
  ],
  ['a duplicate in an anchor', `x-a: &a { port: 1, "port": 2 }\n${WEB}`, ':4:20: port is a duplicate key'],
  ['two merge keys', 'x-a: &a {}\nservices: [{ <<: *a, <<: *a }]', ':5:22: << is a duplicate key; merge a list'],
  ['a merged scalar', 'services: [{ <<: defaults }]', ':4:14: << merges only mappings'],
  ['an anchor below its alias', 'services: [{ <<: *a }]\nx-a: &a {}', ':4:18: this alias has no anchor'],
  ['a circular merge', 'services: [&a { <<: *a }]', ':4:21: this alias is inside its own anchor'],
  ['defaults without an anchor', `x-a: &a 1\ndefaults: { protocol: tcp }\n${WEB}`, ':5:1: defaults is not a known key'],
  [
    'a mistyped key with an anchor',
    `polcy: &p { name: ring }\n${WEB}`,
    ':4:1: polcy is not a known key; write policy, or x-polcy',
  ],
  ['an alias bomb', `x-0: &0 [a, a]\n${lines(40, (n) => `x-${n + 1}: &${n + 1} [*${n}, *${n}]`)}`, EXPANDS],
  ['a merge bomb', `x-0: &0 { a: 1 }\n${lines(40, (n) => `x-${n + 1}: &${n + 1} { <<: [*${n}, *${n}] }`)}`, EXPANDS],
  ['a long list, before parsing it', `x-a: [${'1,'.repeat(300_000)}`, 'too many values: the limit is 300000'],
  ['aliases of a long text', `x-a: [&a ${'x'.repeat(64_000)}${', *a'.repeat(1_200)}]`, EXPANDS],
  [
    'deeply nested aliases',
    `x-0: &0 a\n${lines(100, (n) => `x-${n + 1}: &${n + 1} ${'['.repeat(100)}*${n}${']'.repeat(100)}`)}capacity: *100\n${WEB}`,
    'capacity is [[[',
  ],
])('locates or limits %s', (_name, text, expected) => {
  expect(refusals(NODE + text)).toEqual([expect.stringContaining(expected)])
})
