/** How the Route 53 provider handles the responses that moto (test/integration/dns-route53.test.ts) never sends. */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { RecordConflict } from '../../../../node/host/dns/provider.ts'
import { openProvider } from '../../../../node/host/dns/open.ts'
import { errorLines } from '../../../../node/base/errors.ts'
import { RateLimited } from '../../../../node/host/provider-api/errors.ts'
import { NEVER, setAddresses } from '../../../compliance/dns-provider-suite.ts'
import { temporaryDirectory } from '../../../temporary.ts'
import { disableRequestTimeouts } from '../../../timeouts.ts'

const [KEY_ID, SECRET] = ['AKIAEXAMPLE0123456789', 'the/secret+access+key/0123456789']
const keyFile = join(temporaryDirectory('route53'), 'credentials')
let responses: (readonly [status: number, body: string])[] = []
let paths: string[] = []
let lastBody = ''
const server = createServer((request, response) => {
  paths.push(request.url!)
  const [status, body] = responses.shift()!
  lastBody = ''
  request.on('data', (bytes: Buffer) => (lastBody += bytes.toString()))
  request.on('end', () => response.writeHead(status, { 'content-type': 'text/xml' }).end(body))
})
disableRequestTimeouts()
beforeAll(async () => {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  writeFileSync(keyFile, `[default]\naws_access_key_id = ${KEY_ID}\naws_secret_access_key = ${SECRET}\n`, {
    mode: 0o600,
  })
})
afterAll(() => void server.close())

function open(...prepared: typeof responses) {
  responses = prepared
  paths = []
  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const settings = { records: ['www.example.org'], ttlSeconds: 30, keyFile, zoneId: 'Z1', endpoint }
  return openProvider({ provider: 'route53', ...settings })
}

const element = (name: string, ...content: string[]): string => `<${name}>${content.join('')}</${name}>`
const fields = (values: Record<string, string>) => Object.entries(values).map(([name, value]) => element(name, value))
const set = (values: Record<string, string>) =>
  element('ResourceRecordSet', ...fields({ Name: 'www.example.org.', Type: 'A', ...values }))
const listing = (sets: string[], rest: Record<string, string> = {}) =>
  [200, element('Response', element('ResourceRecordSets', ...sets), ...fields(rest))] as const
const change = (Status: string) =>
  [200, element('Response', element('ChangeInfo', ...fields({ Id: 'C1', Status })))] as const
const error = (status: number, Code: string, Message = '') =>
  [status, element('ErrorResponse', element('Error', ...fields({ Code, Message })))] as const

it('reports a change as pending until it is in sync', async () => {
  const empty = listing([])
  const provider = await open(empty, change('PENDING'), empty, change('PENDING'), empty, change('INSYNC'), empty)
  await setAddresses(provider, ['10.1.0.1'])
  const pending = async () => (await provider.read(NEVER)).isPending
  expect([await pending(), await pending(), await pending()]).toEqual([true, false, false])
})

it('a change deletes the values that were read, so that it fails if they have changed', async () => {
  const ResourceRecords = element('ResourceRecord', element('Value', '10.1.0.9'))
  await setAddresses(await open(listing([set({ TTL: '300', ResourceRecords })]), change('PENDING')), ['10.1.0.1'])
  expect(lastBody.match(/(?<=<(?:Action|TTL|Value)>)[^<]+/gu)).toEqual([
    'DELETE',
    '300',
    '10.1.0.9',
    'CREATE',
    '30',
    '10.1.0.1',
  ])
})

it('follows the pages of a name, and stops at the next name', async () => {
  const next = (NextRecordName: string) => ({ IsTruncated: 'true', NextRecordName, NextRecordType: 'AAAA' })
  const ResourceRecords = element('ResourceRecord', element('Value', '2001:0DB8:0::1'))
  const second = listing([set({ Type: 'AAAA', TTL: '30', ResourceRecords })], next('x.example.org.'))
  const provider = await open(listing([], next('www.example.org.')), second)
  expect((await provider.read(NEVER)).sets[1]!.addresses).toEqual(['2001:db8::1'])
  expect(paths).toEqual([expect.not.stringContaining('type='), expect.stringContaining('type=AAAA')])
})

const MISMATCH = 'Tried to delete resource record set but the values provided do not match the current values'
it.each([
  ['throttling', error(400, 'Throttling', 'Rate exceeded'), RateLimited],
  ['a change in progress', error(400, 'PriorRequestNotComplete'), RateLimited],
  ['a changed record', error(400, 'InvalidChangeBatch', MISMATCH), RecordConflict],
  [
    'a changed record, as a list',
    [400, element('InvalidChangeBatch', element('Messages', element('Message', MISMATCH)))],
    RecordConflict,
  ],
] as const)('recognizes %s', async (_name, response, kind) => {
  await expect(setAddresses(await open(listing([]), response), ['10.1.0.1'])).rejects.toThrow(kind)
})

it.each([
  [
    'expired credentials',
    [error(403, 'ExpiredToken', `${KEY_ID} ${SECRET}`)],
    /rejected the credentials \(ExpiredToken/u,
  ],
  ['read-only credentials', [listing([]), error(403, 'AccessDenied')], /rejected the credentials.*IAM policy/u],
  ['status 503', [[503, 'unavailable']], /failed with HTTP status 503/u],
  [
    'an endless listing',
    Array.from({ length: 50 }, () => listing([], { IsTruncated: 'true', NextRecordName: 'www.example.org.' })),
    /too many records/u,
  ],
  ['an alias', [listing([set({ AliasTarget: element('DNSName', 'lb.') })])], /has an alias or a routing policy/u],
  ['a weighted record', [listing([set({ SetIdentifier: 'a' })])], /has an alias or a routing policy/u],
] as const)('explains %s without the credentials', async (_name, prepared, text) => {
  const thrown: unknown = await (await open(...prepared)).check(NEVER).catch((one: unknown) => one)
  expect(errorLines(thrown)[0]).toMatch(text)
  expect(JSON.stringify(thrown, Object.getOwnPropertyNames(thrown))).not.toContain('0123456789')
})
