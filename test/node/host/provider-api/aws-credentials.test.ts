/** Instance roles for EC2 and Route 53. Each test points the SDK at its own metadata service on loopback. */
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { namesSchema } from '../../../../node/base/config/dns-keys.ts'
import { floatingIpsSchema } from '../../../../node/base/config/floating-ip-keys.ts'
import { openProvider as openDns } from '../../../../node/host/dns/open.ts'
import { openProvider } from '../../../../node/host/floating-ips/open.ts'
import { AwsCredentialSource } from '../../../../node/host/provider-api/aws-credentials.ts'
import { checkFloatingIpProvider } from '../../../../node/interfaces/doctor/floating-ips.ts'
import { failureOf, HOST, lineOf, NEVER, serve } from '../../../compliance/floating-ip-provider-suite.ts'
import { disableRequestTimeouts } from '../../../timeouts.ts'

const IP = '203.0.113.10'
const ROLE = { credentials: 'instance-role', keyFile: '/nonexistent' } as const
type Fault = 'no token' | 'no role' | 'garbage' | 'truncated'

disableRequestTimeouts()

async function metadataService(fault?: Fault) {
  const state = { fault, key: 'KEY1', lifeMs: 3_600_000, requests: 0 }
  // The variable is never removed, so that not even a request that outlives its test can reach the SDK's default.
  process.env['AWS_EC2_METADATA_SERVICE_ENDPOINT'] = await serve(({ method, url, headers }, response) => {
    state.requests++
    if (method === 'PUT') return response.writeHead(state.fault === 'no token' ? 403 : 200).end('imds-token')
    if (headers['x-aws-ec2-metadata-token'] !== 'imds-token') return response.writeHead(401).end()
    if (url!.endsWith('/')) return response.writeHead(state.fault === 'no role' ? 404 : 200).end('dpr')
    if (state.fault === 'garbage') return response.end('SECRET')
    if (state.fault === 'truncated') return response.write('{', () => response.socket!.end())
    const Expiration = new Date(Date.now() + state.lifeMs)
    return response.end(
      JSON.stringify({ AccessKeyId: state.key, SecretAccessKey: 'SECRET', Token: 'SESSION', Expiration }),
    )
  })
  vi.stubEnv('AWS_EC2_METADATA_DISABLED', undefined)
  onTestFinished(() => void vi.unstubAllEnvs())
  return state
}

const source = () => new AwsCredentialSource('floatingIps', ROLE)

it('caches credentials, renews them, and keeps them through an outage of the metadata service', async () => {
  const metadata = await metadataService()
  vi.useFakeTimers({ toFake: ['Date'] })
  onTestFinished(() => void vi.useRealTimers())
  const role = source()
  const keyAfter = async (ms: number, change: Partial<typeof metadata>) => {
    Object.assign(metadata, change)
    vi.setSystemTime(Date.now() + ms)
    return (await role.get(NEVER)).accessKeyId
  }
  expect(await keyAfter(0, {})).toBe('KEY1')
  expect(await keyAfter(59_000, { key: 'KEY2' })).toBe('KEY1')
  expect(await keyAfter(1_000, { lifeMs: 5_000 })).toBe('KEY2')
  expect(await keyAfter(0, { key: 'KEY3' })).toBe('KEY3')
  expect(await keyAfter(60_000, { key: 'KEY4', fault: 'no token' })).toBe('KEY3')
  expect(await keyAfter(60_000, { fault: undefined })).toBe('KEY4')
})

it.each([
  ['no token', 'refuses an IMDSv2 token'],
  ['no role', 'attach an instance profile'],
  ['garbage', 'no valid credentials'],
] as const)('explains the fault "%s" without quoting the response', async (fault, text) => {
  await metadataService(fault)
  const line = lineOf(await failureOf(source().get(NEVER)))
  expect(line).toContain(text)
  expect(line).not.toContain('SECRET')
})

it('stops waiting for a truncated response, which the SDK never does', async () => {
  await metadataService('truncated')
  expect(lineOf(await failureOf(source().get(AbortSignal.timeout(200))))).toContain('in time')
})

it('obeys AWS_EC2_METADATA_DISABLED', async () => {
  const metadata = await metadataService()
  vi.stubEnv('AWS_EC2_METADATA_DISABLED', 'true')
  expect(lineOf(await failureOf(source().get(NEVER)))).toContain('AWS_EC2_METADATA_DISABLED')
  expect(metadata.requests).toBe(0)
})

const ec2Settings = (keys: object) =>
  floatingIpsSchema.parse({
    provider: 'aws',
    region: 'eu-central-1',
    addresses: [IP],
    anchors: { [IP]: '10.1.0.1' },
    ...keys,
  })

const READERS = {
  async EC2(keys: object) {
    const provider = await openProvider(ec2Settings(keys))
    return () => provider.current(NEVER)
  },
  async 'Route 53'(keys: object) {
    const provider = await openDns(
      namesSchema.parse({ provider: 'route53', records: ['example.org'], zoneId: 'Z', ...keys }),
    )
    return () => provider.read(NEVER)
  },
}

/** An API that accepts only the role's second key. */
const api = () =>
  serve(({ headers }, response) => {
    const isValid = headers.authorization!.includes('=KEY2/') && headers['x-amz-security-token'] === 'SESSION'
    response.writeHead(isValid ? 200 : 403).end('<ListResponse></ListResponse>')
  })

describe.each(Object.entries(READERS))('%s', (_name, open) => {
  it('signs with the role, and replaces rejected credentials at once', async () => {
    const metadata = await metadataService()
    const read = await open({ ...ROLE, endpoint: await api() })
    expect(lineOf(await failureOf(read()))).toContain('the IAM policy of the instance role')
    metadata.key = 'KEY2'
    await read()
  })

  it('does not fall back from a missing key file to the role', async () => {
    const metadata = await metadataService()
    const read = await open({ keyFile: ROLE.keyFile, endpoint: await api() })
    expect(lineOf(await failureOf(read()))).toContain(ROLE.keyFile)
    expect(metadata.requests).toBe(0)
  })
})

it('dpr doctor checks the role instead of the key file', async () => {
  await metadataService('no role')
  const findings = await checkFloatingIpProvider(ec2Settings({ ...ROLE, endpoint: await api() }), HOST)
  expect(findings).toMatchObject([{ status: 'warning', found: expect.stringContaining('has no IAM role') }])
})
