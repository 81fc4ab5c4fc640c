import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { diffLines, diffServices } from '../../../../node/base/config/services-diff.ts'
import { parseServicesFile, SERVICES_FILE_BYTES_MAX } from '../../../../node/base/config/services-file.ts'
import { renderServices } from '../../../../node/base/config/services-yaml.ts'
import { resolveServices } from '../../../../node/base/config/shared-services.ts'
import { errorLines } from '../../../../node/base/errors.ts'
import { MINIMAL, withLine } from './config-fixtures.ts'

const WEB = '{ protocol: tcp, port: 80 }'
const times = <Item>(length: number, item: (n: number) => Item): Item[] => Array.from({ length }, (_, n) => item(n))
const tcp = (port: number, keys = {}) => ({ protocol: 'tcp', port, ...keys })
const parse = (text: string) => parseServicesFile(text, 's.yaml')

function refusal(read: () => unknown): string {
  try {
    read()
  } catch (error) {
    return errorLines(error).join('\n')
  }
  return 'accepted'
}

test.each([
  ['an empty file', ' \n\0', 's.yaml is empty'],
  ['only comments', '# later\n', 'lists no services'],
  ['an empty list', 'services: []', 'lists no services'],
  ['prose', 'hello', 's.yaml:1:1: this is not a list of services'],
  ['two documents', `- ${WEB}\n---\n- ${WEB}`, 'merge the documents'],
  ['a host key', `services: [${WEB}]\nhooks: {}`, 's.yaml:2:1: a services file has only the key services, not hooks'],
  ['a whole configuration', MINIMAL, 'not name, nodeAddress, publishedRanges; keep other keys'],
  ['a mistyped top-level key', `service: [${WEB}]`, 'did you mean services?'],
  [
    'a typo in a bare list',
    `- ${WEB}\n- { protocol: tcp, prot: 1 }`,
    's.yaml:2:20: services[1].prot is not a known key',
  ],
  ['a mistyped reference', '- { protocol: tcp, port: 1, check: { uses: a } }', 'did you mean services[0].check.use?'],
  ['a bad address', '- { protocol: tcp, port: 1, deny: [1.1.1.1, 1.1.1.1/8] }', 's.yaml:1:45: services[0].deny[1]'],
  ['an empty allow list', '- { protocol: tcp, port: 1, allow: [] }', 'list at least one'],
  ['a long list', JSON.stringify([tcp(1, { deny: times(1_025, () => '::1') })]), 'list at most 1024'],
  ['a duplicate key', '- { protocol: tcp, port: 1, port: 2 }', 's.yaml:1:29: port is a duplicate key'],
  ['a duplicate service', `[${WEB}, ${WEB}]`, 'listed twice'],
  ['curly quotes', '- { protocol: “tcp”, port: 80 }', 'typographic quotation mark'],
  ['a program', '- { protocol: tcp, port: 1, check: { type: Program, command: /a } }', 'write check: { use: NAME }'],
  ['an alias bomb', `- &a0 x\n${times(30, (n) => `- &a${n + 1} [*a${n}, *a${n}]\n`).join('')}`, 'aliases expand'],
  ['a circular alias', '&a [*a]', 'inside its own anchor'],
  ['aliases of a long text', `[&a ${'x'.repeat(20_000)}${', *a'.repeat(60)}]`, '1048576 bytes as JSON'],
  ['too many services', `[&a ${WEB}${', *a'.repeat(1_024)}]`, 'with 1025 services; list 1 to 1024'],
  ['a large text', '#'.repeat(SERVICES_FILE_BYTES_MAX + 1), 'limit 2097152'],
])('refuses %s', (_name, text, expected) => {
  const lines = refusal(() => parse(text))
  expect(lines).toContain('E_CONFIG_INVALID')
  expect(lines).toContain(expected)
})

test('the canonical form ignores key order, spelling and defaults', () => {
  const text = '- { check: { fall: "3", rise: 2, type: WEB }, allow: ["2001:DB8:0::1"], port: "80", protocol: TCP }'
  expect(JSON.stringify(parse(text))).toBe(
    JSON.stringify([tcp(80, { allow: ['2001:db8::1/128'], check: { type: 'web', fall: 3 } })]),
  )
})

test('rendered services read back unchanged, and have no control characters', async () => {
  const unit = fc.oneof(
    fc.string({ unit: 'binary-ascii', minLength: 1, maxLength: 1 }),
    fc.nat(0xffff).map((code) => String.fromCharCode(code)),
    fc.constantFrom('\r\n', ': ', ' #', '\u0085', '\ufeff', '😀', '---'),
  )
  const word = fc.constantFrom('null', 'True', 'no', '007', '1e3', '0x1f', '1.5', '1-2', 'constructor')
  const text = fc.oneof(word, fc.string({ unit, minLength: 1 }))
  const property = fc.property(word, text, (name, send) => {
    const services = [tcp(1, { name, check: { type: 'tcp', send } }), tcp(2, { deny: ['::/0'], check: { use: name } })]
    const rendered = renderServices(services)
    expect(rendered).not.toMatch(/(?!\n)[\p{Cc}\p{Cf}\p{Cs}]/u)
    expect(parse(rendered)).toEqual(services)
  })
  await fc.assert(property, { seed: 1, numRuns: 150 })
})

test('1,024 services with checks and full lists fit, also when pasted into a configuration', { tags: 'long' }, () => {
  const services = times(1_024, (n) =>
    tcp(10_000 + n, {
      name: `customer-service-${n}`,
      nodes: ['role=web', 'spare1'],
      allow: times(16, (k) => `2001:db8:${n + 1}:${k + 1}::/64`),
      check: { type: 'https', path: '/health/ready', host: `shop-${n}.example.org`, statuses: [200, 204], fall: 3 },
    }),
  )
  const text = renderServices(services)
  expect(parse(text)).toEqual(services)
  const pasted = parseConfig(withLine(text), 'c.yaml')
  expect(resolveServices(services, pasted)).toEqual({ services: pasted.services, problems: [] })
})

describe('the difference', () => {
  const many = times(20, (n) => `n${n}`)
  const on = (nodes: string[]) => [tcp(1, { nodes })]
  test.each([
    ['key order', [tcp(1)], [{ port: 1, protocol: 'tcp' }], []],
    ['another service', [tcp(1)], [tcp(2)], ['- tcp/1', '+ tcp/2', 'protocol: tcp', 'port: 2']],
    ['the order of services', [tcp(1), tcp(2)], [tcp(2), tcp(1)], ['~ the order of the services']],
    ['the order of nodes', on(['a', 'b']), on(['b', 'a']), ['~ tcp/1', 'nodes: [a, b] -> [b, a]']],
    ['the order of a long list', on(many), on(many.toReversed()), ['~ tcp/1', 'nodes: order or duplicates changed']],
    ['items of a long list', on(many), on(many.with(15, 'x')), ['~ tcp/1', 'nodes: added [x], removed [n15]']],
    [
      'a removed list',
      on(many),
      [tcp(1)],
      ['~ tcp/1', 'nodes: [n0, n1, n2, n3, n4, n5, n6, n7] and 12 more -> (not set)'],
    ],
    [
      'a payload',
      [tcp(1, { check: { send: 'a' } })],
      [tcp(1, { check: { send: '\u009b' } })],
      ['~ tcp/1', 'check.send: "…" -> "…"'],
    ],
    [
      'a query',
      [tcp(1, { check: { path: '/a?b' } })],
      [tcp(1, { check: { path: '/\u009b?c' } })],
      ['~ tcp/1', String.raw`check.path: "/a?…" -> "/\u009b?…"`],
    ],
    ['an unreadable entry', [{ port: 'x' }], [], ['- services[0]']],
  ])('in %s', (_name, before, after, lines) => {
    expect(diffLines(diffServices(before, after)).map((line) => line.trim())).toEqual(lines)
  })

  test('is complete as data, and limited as text', () => {
    const diff = diffServices(
      times(60, (n) => tcp(n + 1)),
      [],
    )
    expect(diff.removed).toHaveLength(60)
    expect(diffLines(diff).slice(50)).toEqual(['- and 10 more'])
  })
})
