/** Floating IPs in `dpr init` and `dpr join`. */
import { writeFileSync } from 'node:fs'
import type { NetworkInterfaceInfo } from 'node:os'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { floatingIpNotes } from '../../cli/floating-ip-setup.ts'
import { guessRoutedAddress, type HostNetwork } from '../../cli/host-guesses.ts'
import { renderConfig } from '../../cli/config-template.ts'
import { additionsFor, joinedConfig } from '../../cli/join/joined-config.ts'
import { sharedSettings } from '../../node/features/members/join/shared-settings.ts'
import type { Grant } from '../../node/features/members/join/messages.ts'
import { loadConfig, parseConfig, type FlagValues } from '../../node/base/config/config.ts'
import { encryptionOf } from '../../node/base/config/encryption.ts'
import { errorLines } from '../../node/base/errors.ts'
import { scratchDirectory } from '../scratch.ts'
import { runDpr } from './run-dpr.ts'

const IP = '203.0.113.10'

describe('dpr init', () => {
  async function init(flags: string, dir = scratchDirectory('floating')) {
    const result = await runDpr(['init', '--no-probe', '--dir', dir, '--node-address', '10.1.0.1', ...flags.split(' ')])
    return { ...result, dir, config: () => loadConfig({ file: join(dir, 'config.yaml'), env: {}, flags: {} }) }
  }
  const HETZNER = `--floating-ip ${IP} --provider hetzner`
  const ROLE = '--floating-ip 10.1.0.9 --provider aws --region eu-central-1 --provider-credentials instance-role'

  test('needs only the address and the provider, and says where the token belongs', async () => {
    const { stdout, stderr, dir, config } = await init(HETZNER)
    const keyFile = join(dir, 'provider.key')
    expect(stderr).toEqual([])
    expect(stdout).toContain(`save the API token in ${keyFile}`)
    expect(stdout).not.toContain('publishedRanges')
    expect(config()).toMatchObject({
      floatingIps: { addresses: [IP], keyFile },
      publishedRanges: [],
    })
    expect(encryptionOf(config())).toBe('all')
    expect(config().publishNodeAddress).toBeUndefined()
    expect((await init(HETZNER, dir)).stdout).toContain('nothing to do')
    expect((await init(HETZNER.replace(IP, '203.0.113.11'), dir)).stderr.join()).toContain('floatingIps.addresses is')
    writeFileSync(keyFile, 'token')
    expect((await init(`${HETZNER} --force`, dir)).stdout).not.toContain('API token')
  })

  test.each([
    [`${HETZNER} --provider-reads-per-hour 90`, { floatingIps: { readsPerHour: 90 } }],
    [ROLE, { floatingIps: { credentials: 'instance-role' } }],
    [`${HETZNER} --encryption none`, { encryption: 'none' }],
    [`${HETZNER} --node-address-ipv6 2001:db8::1`, { publishNodeAddress: true }],
    [`${HETZNER} --published 10.1.0.101`, { publishedRanges: ['10.1.0.101/32'], floatingIps: { addresses: [IP] } }],
    [
      `--floating-ip ${IP},10.1.0.9,203.0.113.11 --provider aws --region eu-central-1 --anchor 10.1.0.5,10.1.0.6`,
      { floatingIps: { region: 'eu-central-1', anchors: { [IP]: '10.1.0.5', '203.0.113.11': '10.1.0.6' } } },
    ],
    [
      `--floating-ip 203.0.113.11,${IP} --provider hook --provider-hook /opt/move --anchor ${IP}=10.1.0.5`,
      { floatingIps: { hook: '/opt/move', anchors: { [IP]: '10.1.0.5' } } },
    ],
  ])('writes the keys for %s', async (flags, keys) => {
    expect((await init(flags)).config()).toMatchObject(keys)
  })

  test.each([
    [`--floating-ip ${IP}`, 'add --provider hetzner'],
    [`${ROLE} --provider-key-file /key`, 'no effect with an instance role'],
    [`${HETZNER} --provider-credentials instance-role`, 'hetzner does not use this key'],
    [`${HETZNER} --provider-reads-per-hour 0`, 'from --provider-reads-per-hour'],
    ['--provider hetzner', 'add --floating-ip'],
    [`--floating-ip ${IP} --provider aws`, 'add --region'],
    [`--floating-ip ${IP} --provider hook`, 'add --provider-hook'],
    [`--floating-ip ${IP} --provider ovh`, 'from --provider: floatingIps.provider is "ovh"'],
    [`--floating-ip ${IP}/32 --provider hetzner`, 'without a prefix length'],
    ['--floating-ip 10.1.0.1 --provider hetzner', 'the same as nodeAddress'],
    [`${HETZNER} --anchor 10.1.0.5`, 'none of the floating IPs can have an anchor'],
    [`--floating-ip ${IP} --provider digitalocean --anchor eth0`, 'from --anchor'],
  ])('refuses %s', async (flags, text) => {
    const { stderr, config } = await init(flags)
    expect(stderr).toEqual([expect.stringContaining(text)])
    expect(config).toThrow('no configuration file')
  })
})

/** A host with its default routes on eth0. */
function hostWith(addresses: Record<string, string[]>): HostNetwork {
  const entry = (cidr: string) =>
    ({ address: cidr.split('/')[0], cidr, family: cidr.includes(':') ? 'IPv6' : 'IPv4' }) as NetworkInterfaceInfo
  const interfaces = Object.fromEntries(Object.entries(addresses).map(([name, all]) => [name, all.map(entry)]))
  return { interfaces, routed: ['eth0', 'eth0'] }
}

describe('dpr join', () => {
  function tokenOf(section: string): Grant {
    const text = `{ name: h1, nodeAddress: 10.1.0.1, services: [{ protocol: tcp, port: 80 }], floatingIps: { ${section} } }`
    return { from: 'h1', key: '', seeds: ['10.1.0.1:7600'], ...sharedSettings(parseConfig(text, 'h1')) }
  }
  const joined = (token: Grant, host: Record<string, string[]>, flags: FlagValues = {}) =>
    parseConfig(renderConfig(joinedConfig(token, '/srv/dpr/cluster.key', flags, {}, hostWith(host))), 'h2')
  const HETZNER = `provider: hetzner, addresses: [${IP}]`
  const OCEAN = `provider: digitalocean, addresses: [${IP}], anchors: { ${IP}: 10.19.0.5 }`
  const AWS = `provider: aws, region: eu-central-1, addresses: [${IP}, 10.1.0.9], anchors: { ${IP}: 10.1.0.1 }`
  const HOOK = `provider: hook, hook: /opt/move, addresses: [${IP}], anchors: { ${IP}: 10.19.0.5 }`
  const PUBLIC = '198.51.100.2'

  test.each<[string, string, Record<string, string[]>, string, string | undefined, string[]]>([
    ['a floating IP on the interface', HETZNER, { eth0: [`${IP}/32`, `${PUBLIC}/32`] }, PUBLIC, undefined, []],
    [
      'a private network',
      HETZNER,
      { eth0: [`${PUBLIC}/32`], eth1: ['10.1.0.2/24'] },
      '10.1.0.2',
      undefined,
      ['eth1', 'eth0'],
    ],
    ['a Droplet', OCEAN, { eth0: ['10.19.0.6/16', `${PUBLIC}/20`] }, PUBLIC, '10.19.0.6', []],
    [
      'a Droplet with a labeled anchor and a VPC',
      OCEAN,
      { eth0: [`${PUBLIC}/20`], 'eth0:1': ['10.19.0.6/16'], eth1: ['10.1.0.2/20'] },
      '10.1.0.2',
      '10.19.0.6',
      ['eth1', 'eth0'],
    ],
    ['a custom image', OCEAN, { eth0: [`${PUBLIC}/20`] }, PUBLIC, PUBLIC, []],
    [
      'a custom image in a VPC',
      OCEAN,
      { eth0: [`${PUBLIC}/20`], eth1: ['10.1.0.2/20'] },
      '10.1.0.2',
      PUBLIC,
      ['eth1', 'eth0'],
    ],
    ['amazon-ec2-net-utils', AWS, { eth0: ['10.1.0.9/32', '10.2.0.7/32', '10.2.0.2/24'] }, '10.2.0.2', '10.2.0.7', []],
    ['an instance with one address', AWS, { eth0: ['10.1.0.2/24', '10.1.0.9/24'] }, '10.1.0.2', '10.1.0.2', []],
    ['an instance with a secondary IP', AWS, { eth0: ['10.1.0.2/24', '10.1.0.7/24'] }, '10.1.0.2', '10.1.0.7', []],
  ])('detects the node IP, anchor and interfaces with %s', (_title, section, host, nodeAddress, anchor, names) => {
    const config = joined(tokenOf(section), host)
    expect(config.nodeAddress).toBe(nodeAddress)
    expect(config.floatingIps?.anchors?.[IP]).toBe(anchor)
    expect(config.attachments.map((own) => own.interface)).toEqual(names)
  })

  test('finds a /32 address on a private network by its route', () => {
    const routes = 'Iface\neth0 00000000 01011FAC 0003 0 0 0 00000000\neth1 0000A8C0 0100A8C0 0003 0 0 0 0000FFFF\n'
    const { interfaces } = hostWith({ eth0: [`${PUBLIC}/32`], eth1: ['192.168.0.3/32'] })
    expect(guessRoutedAddress(['192.168.0.2:7600'], interfaces, routes)).toBe('192.168.0.3')
    expect(guessRoutedAddress(['198.51.100.1:7600'], interfaces, routes)).toBeUndefined()
  })

  test('says how to remove a floating IP from an interface', () => {
    const host = { lo: [`${IP}/32`], eth0: [`${PUBLIC}/32`], 'eth0:1': [`${IP}/32`] }
    expect(floatingIpNotes(joined(tokenOf(HETZNER), host), hostWith(host))).toEqual([
      expect.stringContaining(`ip address del ${IP}/32 dev eth0 `),
      expect.stringContaining('/srv/dpr/provider.key is missing'),
    ])
  })

  test("takes the cluster's keys from the token, and never those of one host", () => {
    const own = 'keyFile: /secret, server: secret, endpoint: "https://secret.example"'
    const token = tokenOf(`${AWS}, moveTimeoutMs: 9000, ${own}`)
    expect(JSON.stringify(token.settings)).not.toMatch(/secret|anchors/u)
    const config = joined(token, { eth0: ['10.1.0.2/24'] }, { 'provider-endpoint': 'https://proxy.example' })
    expect(config.floatingIps).toEqual({
      provider: 'aws',
      region: 'eu-central-1',
      addresses: [IP, '10.1.0.9'],
      moveTimeoutMs: 9000,
      anchors: { [IP]: '10.1.0.2' },
      keyFile: '/srv/dpr/provider.key',
      endpoint: 'https://proxy.example',
    })
    expect(additionsFor(config, token)).toEqual([expect.stringContaining('floatingIps.server')])
  })

  test('takes the instance role and the rate limit from the token, and accepts a secondary IP on the NIC', () => {
    const token = tokenOf(`${AWS}, credentials: instance-role, readsPerHour: 90`)
    const host = { eth0: ['10.1.0.9/32', '10.1.0.2/24'] }
    const config = joined(token, host)
    expect(config.floatingIps).toMatchObject({ credentials: 'instance-role', readsPerHour: 90 })
    expect(floatingIpNotes(config, hostWith(host))).toEqual(
      ['anchor', 'all nodes must be in that subnet', 'IAM role'].map((text): unknown => expect.stringContaining(text)),
    )
    expect(() => joined(token, host, { 'provider-key-file': '/key' })).toThrow('no effect with an instance role')
    expect(joined(token, host, { 'provider-credentials': 'key-file' }).floatingIps?.credentials).toBe('key-file')
  })

  test('ignores an endpoint in a token', () => {
    const token = tokenOf(HETZNER)
    const floatingIps = { provider: 'hetzner', addresses: [IP], endpoint: 'https://other.example' }
    const config = joined({ ...token, settings: { ...token.settings, floatingIps } }, { eth0: [`${PUBLIC}/32`] })
    expect(config.floatingIps).not.toHaveProperty('endpoint')
  })

  test.each([
    [OCEAN, ['add --anchor']],
    [HOOK, ['add --provider-hook', 'add --anchor']],
    [`${HETZNER}, endpoint: "https://proxy.example"`, ['add --provider-endpoint']],
  ])('asks for what it cannot detect: %s', async (section, texts) => {
    const attempt = Promise.resolve().then(() =>
      joined(tokenOf(section), { eth0: [`${PUBLIC}/32`, '10.19.0.6/16', '10.20.0.6/16'] }),
    )
    expect(await attempt.catch(errorLines)).toEqual(texts.map((text): unknown => expect.stringContaining(text)))
  })
})
