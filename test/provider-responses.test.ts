/**
 * Fuzzes the clients of the providers' APIs from a loopback server. A client returns usable values, or rejects with a
 * short, printable NodeError. The server sends one body for all requests, so a body has the fields of every operation.
 */
import { writeFileSync } from 'node:fs'
import { isIP } from 'node:net'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { floatingIpsSchema, isServerId } from '../node/base/config/floating-ip-keys.ts'
import { NodeError } from '../node/base/errors.ts'
import { openProvider as openDns } from '../node/host/dns/open.ts'
import { openProvider } from '../node/host/floating-ips/open.ts'
import { AwsCredentialSource } from '../node/host/provider-api/aws-credentials.ts'
import { HOST, NEVER, serve } from './compliance/floating-ip-provider-suite.ts'
import { COUNT, fromJson, fuzz, json } from './fuzzing.ts'
import { temporaryDirectory } from './temporary.ts'
import { disableRequestTimeouts } from './timeouts.ts'

const keyFile = join(temporaryDirectory('provider-responses'), 'provider.key')
const SECRET = 'secret0123456789secret'
const [NAME, VIP, VIP6, OWN_IP] = ['example.org', '203.0.113.10', '2001:db8::10', '10.1.0.2']
const REASON = 'the stated reason'
/** More than any client's page limit. */
const REQUESTS_MAX = 300

interface Api {
  isXml?: boolean
  success: unknown
  /** A body with status 400 that has `REASON` as its text. */
  rejection?: unknown
  use: (endpoint: string) => Promise<void>
}

const updateRecords = (provider: 'cloudflare' | 'route53') => async (endpoint: string) => {
  const client = await openDns({ provider, records: [NAME], ttlSeconds: 60, keyFile, endpoint })
  const { sets } = await client.read(NEVER)
  for (const { type, ttlSeconds, addresses } of sets) {
    expect(ttlSeconds).toBeTypeOf('number')
    for (const address of addresses) expect(isIP(address), type).not.toBe(0)
  }
  await client.write([{ before: sets[0]!, addresses: [OWN_IP] }], NEVER)
}

const moveAddress = (keys: object) => async (endpoint: string) => {
  const settings = floatingIpsSchema.parse({ addresses: [VIP], keyFile, endpoint, ...keys })
  const client = await openProvider(settings)
  const own = await client.identify(HOST, NEVER)
  expect(own).toSatisfy(isServerId)
  for (const entry of (await client.current(NEVER)).byAddress.values()) {
    if (entry instanceof NodeError) throw entry
    expect(entry.server ?? own).toSatisfy(isServerId)
  }
  await client.assign(VIP, own, NEVER)
}

const RECORD = { id: 'r1', name: NAME, type: 'A', content: VIP, ttl: 60, proxied: false }
const AWS_ERROR = { Error: { Code: 'InvalidInput', Message: REASON } }
const anchors = { [VIP]: OWN_IP }

const APIS: Record<string, Api> = {
  Cloudflare: {
    // A batch has an object where the lists have an array. The server selects the body by the method.
    success: {
      GET: { result: [{ ...RECORD, status: 'active' }], result_info: { per_page: 100 } },
      POST: { result: { posts: [RECORD] } },
    },
    rejection: { errors: [{ code: 1_004, message: REASON }] },
    use: updateRecords('cloudflare'),
  },
  'Route 53': {
    isXml: true,
    success: {
      HostedZones: { HostedZone: [{ Id: '/hostedzone/Z1', Name: NAME, Config: { PrivateZone: false } }] },
      ResourceRecordSets: {
        ResourceRecordSet: [{ Name: NAME, Type: 'A', TTL: 60, ResourceRecords: { ResourceRecord: [{ Value: VIP }] } }],
      },
      IsTruncated: false,
      NextRecordName: NAME,
      ChangeInfo: { Id: 'C1', Status: 'PENDING' },
    },
    rejection: AWS_ERROR,
    use: updateRecords('route53'),
  },
  'Hetzner Cloud': {
    success: {
      servers: [{ id: 2, public_net: { ipv4: { ip: OWN_IP }, ipv6: null }, private_net: [{ mac_address: null }] }],
      floating_ips: [{ id: 7, ip: VIP, server: 1, blocked: false }],
      meta: { pagination: { next_page: null } },
      action: { id: 9, status: 'success', error: null },
    },
    rejection: { error: { code: 'invalid_input', message: REASON } },
    use: moveAddress({ provider: 'hetzner' }),
  },
  DigitalOcean: {
    success: {
      droplets: [{ id: 2, networks: { v4: [{ ip_address: OWN_IP, type: 'public' }], v6: [] } }],
      reserved_ips: [{ ip: VIP, droplet: { id: 1 }, locked: false }],
      links: { pages: {} },
      action: { id: 9, status: 'completed' },
    },
    rejection: { id: 'bad_request', message: REASON },
    use: moveAddress({ provider: 'digitalocean', anchors }),
  },
  EC2: {
    isXml: true,
    success: {
      networkInterfaceSet: {
        item: {
          networkInterfaceId: 'eni-2',
          macAddress: HOST.macs[0],
          subnetId: 'subnet-1',
          ipv6AddressesSet: { item: { ipv6Address: '2001:db8::2' } },
        },
      },
      addressesSet: {
        item: { publicIp: VIP, allocationId: 'a', networkInterfaceId: 'eni-2', privateIpAddress: OWN_IP },
      },
      subnetSet: { item: { ipv6CidrBlockAssociationSet: { item: { ipv6CidrBlock: '2001:db8::/64' } } } },
    },
    rejection: { Errors: AWS_ERROR },
    use: moveAddress({ provider: 'aws', region: 'eu-central-1', addresses: [VIP, VIP6], anchors }),
  },
  'the EC2 metadata service': {
    success: { AccessKeyId: 'KEY', SecretAccessKey: SECRET, Token: SECRET, Expiration: '2100-01-01T00:00:00Z' },
    use: async (endpoint) => {
      // The variable is never removed, so that no request can reach the SDK's default address.
      process.env['AWS_EC2_METADATA_SERVICE_ENDPOINT'] = endpoint
      const found = await new AwsCredentialSource('names', { credentials: 'instance-role', keyFile }).get(NEVER)
      for (const value of [found.accessKeyId, found.secretAccessKey]) expect(value).toBeTypeOf('string')
    },
  },
}

function xml(name: string, value: unknown): string {
  if (Array.isArray(value)) return value.map((item) => xml(name, item)).join('')
  const children =
    typeof value === 'object' ? Object.entries(value ?? {}).map((entry) => xml(...entry)) : [value as string]
  return `<${name}>${children.join('')}</${name}>`
}

async function fuzzApi({ isXml, use }: Api, status: number, content: unknown): Promise<void> {
  writeFileSync(keyFile, `token=${SECRET}\naws_access_key_id=${SECRET}\naws_secret_access_key=${SECRET}`, {
    mode: 0o600,
  })
  vi.stubEnv('AWS_EC2_METADATA_DISABLED', undefined)
  onTestFinished(() => void vi.unstubAllEnvs())
  let body: Uint8Array
  let requests = 0
  const endpoint = await serve(({ method, url }, response) => {
    if (++requests > REQUESTS_MAX) return response.destroy()
    // The token and the role's name, which the metadata service sends before the credentials.
    if (/^\/latest\/.*(?:token|\/)$/u.test(url!)) return response.end('dpr')
    const selected = (fromJson(body) as Record<string, unknown> | undefined)?.[method!]
    response.writeHead(status, { 'content-type': isXml ? 'text/xml' : 'application/json' })
    return response.end(selected === undefined ? body : json(selected))
  })
  const parse = async (bytes: Uint8Array) => {
    body = bytes
    requests = 0
    // The spies of `disableRequestTimeouts` would keep every socket.
    vi.clearAllMocks()
    try {
      await use(endpoint)
      return true
    } catch (error) {
      if (!(error instanceof NodeError)) throw error
      expect(requests).toBeLessThanOrEqual(REQUESTS_MAX)
      expect(error.message).toMatch(/^\P{Cc}{1,1500}$/u)
      expect(error.message).not.toContain(SECRET)
      return error.message.includes(REASON)
    }
  }
  const encode = isXml ? (value: unknown) => Buffer.from(xml('ApiResponse', value)) : json
  // An input takes several HTTP requests, so there are fewer inputs.
  await fuzz({ valid: [encode(content)], parse, codec: { decode: () => content, encode } }, COUNT / 25)
}

disableRequestTimeouts()

describe.each(Object.entries(APIS))('%s', { tags: 'long' }, (_, api) => {
  test('a damaged response', () => fuzzApi(api, 200, api.success))
  if (api.rejection !== undefined) test('a damaged error response', () => fuzzApi(api, 400, api.rejection))
})
