/** What the checks report about the certificates of real TLS servers, and the warnings that follow. */
import { once } from 'node:events'
import { createServer } from 'node:https'
import type { AddressInfo } from 'node:net'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { CertificateExpiry } from '../../../../../node/features/health/checks/certificate-expiry.ts'
import { serviceCheckRunner } from '../../../../../node/features/health/checks/service-check.ts'
import type { CheckSpec } from '../../../../../node/host/checks/check-basics.ts'
import { checkRunner } from '../../../../../node/host/checks/run-check.ts'
import { WebCheck } from '../../../../../node/host/checks/web-check.ts'
import { DAY_MS, issue, type Issued } from '../../../../certificates.ts'
import { temporaryDirectory } from '../../../../temporary.ts'

const SITE = 'www.example'
const USUAL = { path: '/', host: SITE, intervalMs: 0, timeoutMs: 300_000, rise: 2, fall: 2, insecure: false }
const [SOON, EXPIRED] = ['certificate-expiring', 'certificate-expired']
const directory = temporaryDirectory('certificate-expiry')
let root: Issued

beforeAll(() => {
  root = issue(directory, 'root', [-999, 999])
})

const signed = (from: number, to: number, issuer = root) => issue(directory, SITE, [from, to], issuer)
const selfSigned = (from: number, to: number) => issue(directory, SITE, [from, to])
const intermediate = (from: number, to: number) => issue(directory, 'intermediate', [from, to], root)

/** Starts a server on the check port of two services, each with two addresses. */
async function site(identity: Issued, spec: Partial<CheckSpec> = {}, status = 200) {
  const server = createServer(identity, (_, response) => response.writeHead(status).end())
  onTestFinished(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const { port } = server.address() as AddressInfo
  const { signal } = new AbortController()
  const checks = ['a', 'b'].flatMap((service) => ['127.0.0.1', '127.0.0.2'].map((address) => ({ service, address })))
  const expiry = new CertificateExpiry(() => checks)
  const web = new WebCheck({ signal, now: () => 0, schemeOf: () => 'https' })
  const run = expiry.observing(
    serviceCheckRunner({
      network: checkRunner({ use: () => Promise.resolve(undefined) }, web),
      program: { run: () => expect.fail() },
      shown: (address) => address,
      destinationsOf: () => ['127.0.0.1'],
    }),
  )
  const whole: CheckSpec = { type: 'web', ...USUAL, port, authority: root.cert, ...spec }
  const check = async () => {
    const all = checks.map(({ service: name, address }) =>
      run(whole, address, { name, protocol: 'tcp', port: 1 }, signal),
    )
    const [result] = await Promise.all(all)
    return { result, codes: expiry.conditions(Date.now()).map(({ code }) => code) }
  }
  return { server, checks, expiry, check }
}

it('warns once per certificate, also if the application fails, until the renewal', async () => {
  const { server, checks, expiry, check } = await site(signed(-80, 10), {}, 502)
  expect((await check()).codes).toEqual([SOON])
  expect(expiry.conditions(Date.now())[0]!.text).toMatch(/^the TLS certificate of a.* b expires at [\d :-]+ UTC$/u)
  expect((expiry.expiries().get('a')! - Date.now()) / DAY_MS).toBeCloseTo(10, 1)
  server.setSecureContext(signed(0, 90))
  expect((await check()).codes).toEqual([])
  checks.splice(0, 2)
  expect([...expiry.expiries().keys()]).toEqual(['b'])
})

describe('certificates', { tags: 'long' }, () => {
  const invalid = ['expired', 'untrusted']

  it.each<[string, () => Issued, string[], string[]]>([
    ['90 days, at renewal', () => signed(-61, 29), [], []],
    ['45 days, at renewal', () => signed(-31, 14), [], []],
    ['6 days, at renewal', () => signed(-4.7, 2), [], []],
    ['6 days, not renewed', () => signed(-6.2, 0.5), [], [SOON]],
    ['12 hours, at renewal', () => signed(-0.35, 0.15, intermediate(-5.6, 1.4)), [], []],
    ['a year, at renewal', () => signed(-336, 29), [], []],
    ['expired', () => signed(-90, -1), invalid, [EXPIRED]],
    ['not yet valid', () => signed(1, 90), invalid, [EXPIRED]],
    ['expiring intermediate', () => signed(-1, 89, intermediate(-900, 5)), [], [SOON]],
    ['expired intermediate', () => signed(-1, 89, intermediate(-900, -1)), invalid, [EXPIRED]],
    ['private CA', () => signed(-85, 5, issue(directory, 'private', [-99, 99])), ['untrusted'], [SOON]],
    ['another name', () => issue(directory, 'other', [-89, 1], root), ['wrong-name'], []],
    ['self-signed, expiring', () => selfSigned(-89, 1), ['untrusted'], []],
    ['self-signed, always expired', () => selfSigned(-90, -1), invalid, []],
  ])('%s', async (_, make, defects, codes) => {
    const { check } = await site(make())
    const expected = { result: { outcome: 'passed', response: { status: 200, certificate: { defects } } }, codes }
    // A resumed session would have no certificate.
    expect([await check(), await check()]).toMatchObject([expected, expected])
  })

  it.each([
    [SITE, [EXPIRED]],
    [undefined, []],
  ])('a self-signed certificate that expires, with host %s', async (host, codes) => {
    const { server, check } = await site(selfSigned(-1, 1), { host })
    await check()
    server.setSecureContext(selfSigned(-2, -1))
    expect(await check()).toMatchObject({ result: { certificate: { defects: invalid } }, codes })
  })

  it('an https check warns of a self-signed certificate that it verifies', async () => {
    const identity = selfSigned(-89, 1)
    const { check } = await site(identity, { type: 'https', authority: identity.cert })
    expect(await check()).toMatchObject({ result: { outcome: 'passed' }, codes: [SOON] })
  })

  it('an https check reports the certificate that it rejects', async () => {
    const { check } = await site(signed(-90, -1), { type: 'https' })
    const why = expect.stringMatching(/: CERT_HAS_EXPIRED$/u) as string
    expect(await check()).toMatchObject({ result: { outcome: 'failed', why }, codes: [EXPIRED] })
  })
})
