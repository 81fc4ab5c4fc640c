import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { sharedSettings } from '../../../../node/features/members/join/shared-settings.ts'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { knownKeys } from '../../../../node/base/config/keys.ts'
import type { Sections } from '../../../../node/base/config/rule.ts'
import { checkRules } from '../../../../node/base/config/rules.ts'
import { parseServicesFile } from '../../../../node/base/config/services-file.ts'
import { renderServices } from '../../../../node/base/config/services-yaml.ts'
import { resolveServices, shareableServices } from '../../../../node/base/config/shared-services.ts'
import { refusals } from './config-fixtures.ts'

const tcp = (port: number, keys = {}) => ({ protocol: 'tcp', port, ...keys })
const textOf = (keys: object): string =>
  JSON.stringify({
    name: 'h1',
    nodeAddress: '10.1.0.1',
    publishedRanges: ['10.1.0.101/32'],
    services: [tcp(80)],
    ...keys,
  })
const fileOf = (keys = {}) => parseConfig(textOf(keys), 'c.yaml')
const using = (use: unknown, keys = {}) => tcp(80, { check: { use }, ...keys })
const PROGRAM = { type: 'program', command: '/bin/check', args: ['hunter2'] }
const MISSING = { check: { type: 'missing' } }
const NODE_IP = { publishNodeAddress: true, metrics: { listen: '10.1.0.1:9600' } }
const allow = ['192.0.2.0/24']

describe('named checks', () => {
  test('resolve in a file, keep their name in a document, and stay out of a token', () => {
    const check = { type: 'tcp', send: 'hunter2' }
    const file = fileOf({ checks: { db: check }, services: [using('db')] })
    expect(file.services).toEqual(fileOf({ services: [tcp(80, { check })] }).services)
    expect(shareableServices(file)).toEqual([using('db')])
    expect(JSON.stringify(sharedSettings(file))).not.toContain('hunter2')
  })

  test.each([
    [{ services: [using('constructor')], checks: {} }, 'has no check with this name'],
    [{ services: [using('__proto__')] }, 'not a check name'],
    [{ services: [tcp(80, { check: { use: 'a', args: [] } })], checks: { a: PROGRAM } }, 'has other keys too'],
    [{ services: [using('a')], checks: { a: { type: 'tcp', prot: 1 } } }, 'did you mean checks.a.port?'],
    [{ checks: { a: { type: 'program' } } }, 'checks.a.command is missing'],
    [
      { services: [using('a')], checks: { a: { type: 'udp', send: 'x' } } },
      'set by the check "a", but the service uses TCP',
    ],
  ])('a file with %j is refused', (keys, expected) => {
    expect(refusals(textOf(keys))).toEqual([expect.stringContaining(expected)])
  })

  test("an entry of checks overrides the check of the file's service", () => {
    const file = fileOf({ checks: { 'tcp/80': PROGRAM }, services: [tcp(80, MISSING)] })
    expect(resolveServices([using('tcp/80')], file)).toMatchObject({ services: [{ check: PROGRAM }], problems: [] })
  })

  test('only a node that runs the service needs its check', () => {
    const file = fileOf({ labels: { role: 'db' }, services: [using('db', { name: 'db', nodes: ['h2'] })] })
    expect(resolveServices([using('db', { nodes: ['h2'] })], file).problems).toEqual([])
    expect(resolveServices([using('db', { nodes: ['h2'], backups: ['role=db'] })], file).problems).toHaveLength(1)
  })
})

test.each([
  PROGRAM,
  { type: 'missing' },
  { type: 'https', ca: '/hunter2.pem' },
  { type: 'http', path: '/health?a=1&access_token=hunter2' },
  { type: 'tcp', send: 'AUTH hunter2\r\nPING\r\n' },
  { type: 'tcp', send: '*2\r\n$4\r\nAUTH\r\n$7\r\nhunter2\r\n' },
  { type: 'tcp', send: 'a1 LOGIN joe hunter2\r\n' },
  { type: 'tcp', send: 'GET / HTTP/1.0\r\nAuthorization: Bearer hunter2\r\n\r\n' },
  { type: 'tcp', sendHex: Buffer.from('auth hunter2').toString('hex') },
])('the check %j is shared only by name', (check) => {
  const file = fileOf({ services: [tcp(80, { check })] })
  const shown = parseServicesFile(renderServices(shareableServices(file)), 's.yaml')
  expect(shown).toEqual([using('tcp/80')])
  expect(resolveServices(shown, file)).toEqual({ services: file.services, problems: [] })
  const { services, problems } = resolveServices([tcp(80, { check })], file)
  expect(problems[0]?.message).toContain('a shared document must not contain')
  expect(services).toEqual(fileOf({ services: [tcp(80, MISSING)] }).services)
  if (!('ca' in check)) expect(JSON.stringify(problems)).not.toContain('hunter2')
})

test.each([
  { check: { type: 'http', path: '/replica?lag=1MB' } },
  { check: { type: 'http', path: '/auth/login?bypass=cache' } },
  { check: { type: 'tcp', send: 'AUTH TLS\r\n' } },
  { check: { type: 'tcp', send: 'GET /login HTTP/1.0\r\n\r\n', expect: 'NOAUTH' } },
  { targetPort: 22 },
])('a document may have %j', (keys) => {
  expect(resolveServices([tcp(80, keys)], fileOf())).toMatchObject({ services: [keys], problems: [] })
})

describe('a node applies the other services and keeps the lists', () => {
  const primary = { mode: 'single-primary', check: { type: 'tcp' } }
  test.each([
    ['an unknown named check', {}, using('db'), [{ allow, ...MISSING }]],
    ['an unfit named check', { checks: { a: { type: 'udp', send: 'x' } } }, using('a'), [{ allow, ...MISSING }]],
    ['a key from a later version', {}, tcp(80, { rateLimit: 5 }), [{ allow, ...MISSING }]],
    ['a policy from a later version', {}, tcp(80, { policy: 'new' }), [{ allow, ...MISSING }]],
    ['an unreadable list', {}, tcp(80, { allow: ['office'] }), [{ deny: ['0.0.0.0/0', '::/0'] }]],
    ['no eBPF', { datapath: { engine: 'tun' } }, tcp(80, primary), [{ allow, ...primary }]],
    ['a missing target port', NODE_IP, tcp(80, primary), [{ allow, ...MISSING }]],
    ['gossip as the target', {}, tcp(80, { targetPort: 7_600 }), [{ allow, ...MISSING }]],
    ['its metrics port', NODE_IP, tcp(9_600), []],
    [
      'its metrics port in a range',
      NODE_IP,
      { protocol: 'tcp', ports: ['9000-9999'] },
      [{ allow, name: 'tcp/9000-9999', ports: ['9000-9599', '9601-9999'] }],
    ],
    ['a foreign VIP', {}, tcp(80, { vips: ['10.1.0.101', '10.2.0.1'] }), [{ allow, vips: ['10.1.0.101'] }]],
    ['only foreign VIPs', {}, tcp(80, { vips: ['10.2.0.1'] }), []],
  ])('with %s', (_name, host, service, expected) => {
    const { services, problems } = resolveServices([{ allow, ...service }, tcp(443, { allow })], fileOf(host))
    expect(problems).toHaveLength(1)
    expect(problems[0]!.message).toMatch(/^service tcp\/\S+: services\[0\]/u)
    expect(services).toMatchObject([...expected, tcp(443, { allow })])
  })

  test('with more services than a limit allows', () => {
    const gated = Array.from({ length: 70 }, (_, n) => tcp(100 + n, { backups: ['h2'], ...(n === 69 && { allow }) }))
    const { services, problems } = resolveServices(gated, fileOf())
    expect([problems.length, services.length, services.at(-1)?.allow]).toEqual([1, 64, allow])
  })
})

describe('hostile input', () => {
  test.each([
    ['no services', '[]'],
    ['deep nesting', `[{"protocol":${'['.repeat(50_000)}${']'.repeat(50_000)}}]`],
    ['an object that is not printable', '[{"protocol":{"toString":1},"port":{"toJSON":1}}]'],
    ['a prototype', '[{"protocol":"tcp","port":1,"constructor":"a","__proto__":{"check":{"type":"program"}}}]'],
    ['control characters', JSON.stringify([tcp(1, { [`check.${'\u001b'.repeat(999)}`]: 1 })])],
    ['a long invalid list', JSON.stringify([tcp(1, { nodes: Array.from({ length: 200_000 }) })])],
  ])('%s gets a short refusal', (_name, json) => {
    const { problems } = resolveServices(JSON.parse(json) as unknown[], fileOf())
    expect(problems.map(({ message, remedy }) => message + remedy).join()).toMatch(/^\P{Cc}{1,600}$/u)
  })

  test('any mix of keys yields valid services, and is accepted only if a file would be', { tags: 'long' }, async () => {
    const plausible = fc.constantFrom<unknown[]>(
      ['port', 9_600],
      ['ports', [80, '20-30']],
      ['port', undefined],
      ['name', 'a'],
      ['vips', ['10.1.0.101', '10.2.0.1']],
      ['nodes', ['h1']],
      ['backups', ['h1']],
      ['mode', 'active-passive'],
      ['mode', 'single-primary'],
      ['failback', 'no'],
      ['targetPort', 81],
      ['policy', 'ring'],
      ['affinity', 'client'],
      ['check', { type: 'udp' }],
      ['check', PROGRAM],
    )
    const pair = fc.oneof(
      { arbitrary: plausible, weight: 4 },
      fc.tuple(fc.constantFrom(...knownKeys(['services', 0])), fc.jsonValue()),
    )
    const service = fc
      .tuple(fc.nat(3), fc.array(pair, { maxLength: 4 }))
      .map(([n, pairs]) => tcp(80 + n, { allow, ...Object.fromEntries(pairs as [string, unknown][]) }))
    const file = fileOf(NODE_IP)
    const property = fc.property(fc.array(service, { maxLength: 3 }), (some) => {
      const written = JSON.parse(JSON.stringify([...some, tcp(443, { allow })])) as unknown[]
      const { services, problems } = resolveServices(written, file)
      expect(checkRules({ ...file, services } as Sections)).toEqual([])
      expect(services.at(-1)).toEqual(tcp(443, { allow }))
      expect(services.every((one) => (one.allow ?? one.deny) !== undefined && one.check?.command === undefined)).toBe(
        true,
      )
      if (problems.length === 0)
        expect(JSON.stringify(services)).toBe(JSON.stringify(fileOf({ ...NODE_IP, services: written }).services))
    })
    await fc.assert(property, { seed: 1, numRuns: 2_000 })
  })
})
