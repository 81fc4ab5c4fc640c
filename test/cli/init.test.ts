import { existsSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { type NetworkInterfaceInfo } from 'node:os'
import { join } from 'node:path'
import { beforeEach, describe, expect, test } from 'vitest'
import { parse } from 'yaml'
import { renderConfig } from '../../cli/config-template.ts'
import { loadConfig, parseConfig } from '../../node/base/config/config.ts'
import { encryptionOf } from '../../node/base/config/encryption.ts'
import { linuxFiles } from '../../node/host/linux/files.ts'
import { scratchDirectory } from '../scratch.ts'
import { runDpr } from './run-dpr.ts'
import { generateClusterKey } from '../../gossip/links/cluster-key.ts'
import { readClusterKeyFile } from '../../node/features/members/cluster-keys.ts'
import {
  defaultIpv6Interface,
  defaultRouteInterface,
  remoteSeeds,
  guessIpv4Address,
  guessIpv6Address,
  guessName,
  guessNodeAddress,
  startCommand,
  temporaryAddresses,
} from '../../cli/host-guesses.ts'
import { isInNatCloud } from '../../node/host/linux/facts.ts'

let dir: string
let config: string
let key: string
beforeEach(() => {
  dir = join(scratchDirectory('init'), 'etc', 'dpr')
  config = join(dir, 'config.yaml')
  key = join(dir, 'cluster.key')
})

const ADDRESS = ['--node-address', '10.1.0.1']

function init(...flags: string[]) {
  return runDpr(['init', '--no-probe', '--dir', dir, ...flags])
}

describe('dpr init', () => {
  test("gives each VIP its own range if one range would cover a node's address", async () => {
    const { exitCode } = await init('--node-address', '10.1.0.20', '--published', '10.1.0.10,10.1.0.200')
    expect(exitCode).toBe(0)
    expect(loadConfig({ file: config, env: {}, flags: {} }).publishedRanges).toEqual(['10.1.0.10/32', '10.1.0.200/32'])
  })

  test('writes a valid configuration and a key with mode 0600', async () => {
    const { exitCode, stdout, stderr } = await init(...ADDRESS)
    expect({ exitCode, stderr }).toEqual({ exitCode: 0, stderr: [] })
    expect(stdout).toContain(`${config} written`)
    expect(stdout).toContain('clients connect to 10.1.0.1')
    const loaded = loadConfig({ file: config, env: {}, flags: {} })
    expect(loaded).toMatchObject({ nodeAddress: '10.1.0.1', clusterKeyFile: key, published: [], publishedRanges: [] })
    expect([loaded.publishNodeAddress, encryptionOf(loaded)]).toEqual([true, 'all'])
    expect(readClusterKeyFile(linuxFiles, key).secret).toHaveLength(32)
    expect(statSync(key).mode & 0o777).toBe(0o600)
    expect(statSync(config).mode & 0o777).toBe(0o644)
  })

  test.each([
    ['--services tcp/22', ['used by SSH']],
    ['--services tcp/80,tcp/7600', ['used by gossip', 'choose another gossip.port']],
    ['--services udp/51820', ['used by WireGuard']],
    ['--gossip-port 80', ['used by gossip', 'choose another gossip.port']],
  ])('%s rules out node-IP mode: writes a placeholder for VIPs, and warns', async (flags, warnings) => {
    const { exitCode, stdout, stderr } = await init(...ADDRESS, ...flags.split(' '))
    expect({ exitCode, stderr }).toEqual({ exitCode: 0, stderr: warnings.map((text) => expect.stringContaining(text)) })
    expect(stdout).toContain('publishedRanges is a placeholder')
    const loaded = loadConfig({ file: config, env: {}, flags: {} })
    expect([loaded.publishedRanges, encryptionOf(loaded)]).toEqual([['192.0.2.0/24'], 'none'])
    expect(loaded.publishNodeAddress).not.toBe(true)
    expect((await init(...ADDRESS, ...flags.split(' '))).stdout).toContain('nothing to do')
  })

  test.each([
    ['tcp/7600', [expect.stringContaining('tcp/7600 is both a service and the gossip port')]],
    ['udp/7600', []],
  ])('warns if the service %s of a VIP shares the gossip port', async (services, stderr) => {
    expect(await init(...ADDRESS, '--published', '10.1.0.101', '--services', services)).toMatchObject({
      exitCode: 0,
      stderr,
    })
  })

  test('node-IP mode without encryption uses UDP tunnels', async () => {
    const { stdout } = await init(...ADDRESS, '--encryption', 'none')
    expect(stdout).toContain('traffic between nodes is sent unencrypted over UDP port 7600')
    expect(loadConfig({ file: config, env: {}, flags: {} })).toMatchObject({ encryption: 'none' })
  })

  test("uses the host's IPv6 address if it is the only global one", () => {
    const at = (address: string) => ({ address, family: 'IPv6', internal: false }) as NetworkInterfaceInfo
    const found = (...texts: string[]) => guessIpv6Address({ eth0: texts.map(at), eth1: [at('2001:db8::9')] }, 'eth0')
    expect(found('fe80::1', '2001:db8::7')).toBe('2001:db8::7')
    expect([found('2001:db8::7', '2001:db8::8'), found('fd00::1')]).toEqual([undefined, undefined])
  })

  const of = (family: string, ...addresses: string[]) =>
    addresses.map((address) => ({ address, family, internal: false }) as NetworkInterfaceInfo)
  const ETH0 = of('IPv6', 'fe80::1', '2001:db8::8', '2001:db8::7')
  const PASSING = temporaryAddresses('20010db8000000000000000000000008 02 40 00 01 eth0\n')
  test.each([
    [
      "the default route's address",
      { lan: of('IPv4', '10.0.0.1'), eth0: of('IPv4', '10.1.0.1') },
      ['eth0', undefined],
      '10.1.0.1',
    ],
    ['IPv4 before IPv6', { eth0: [...ETH0, ...of('IPv4', '10.1.0.1')] }, [undefined, 'eth0'], '10.1.0.1'],
    [
      'IPv6 in preference to a container network',
      { docker0: of('IPv4', '172.17.0.1'), eth0: ETH0 },
      [undefined, 'eth0'],
      '2001:db8::7',
    ],
    ['no link-local one', { dpr0: of('IPv4', '169.254.77.77'), eth0: ETH0 }, [undefined, 'eth0'], '2001:db8::7'],
    ['any address if there are no routes', { eth0: of('IPv4', '10.1.0.1') }, [undefined, undefined], '10.1.0.1'],
    ['none', { eth0: of('IPv6', 'fe80::1') }, [undefined, 'eth0'], undefined],
  ])('detects the node IP: %s', (_, interfaces, routed, address) => {
    expect(guessNodeAddress(interfaces, routed, PASSING)).toBe(address)
  })

  test('IPv4 VIPs get an IPv4 node address even without an IPv4 default route, a link-local one last', () => {
    const linkLocal = { eth0: [...ETH0, ...of('IPv4', '169.254.1.1')] }
    expect(guessIpv4Address({ ...linkLocal, lan: of('IPv4', '10.0.0.1') }, 'eth0')).toBe('10.0.0.1')
    expect(guessIpv4Address(linkLocal, 'eth0')).toBe('169.254.1.1')
  })

  test('writes the flag values', async () => {
    const flags = ['--name', 'web-1', '--published', '10.1.0.101,10.1.0.102', '--services', 'tcp/80,tcp/443']
    const more = ['--seeds', '10.1.0.2:7600', '--gossip-port', '7700', '--published-ranges', '10.1.0.96/28']
    expect(await init(...ADDRESS, ...flags, ...more)).toMatchObject({ exitCode: 0, stderr: [] })
    expect(loadConfig({ file: config, env: {}, flags: {} })).toMatchObject({
      name: 'web-1',
      gossip: { port: 7700, seeds: ['10.1.0.2:7600'] },
      published: ['10.1.0.101', '10.1.0.102'],
      publishedRanges: ['10.1.0.96/28'],
      services: [
        { protocol: 'tcp', port: 80 },
        { protocol: 'tcp', port: 443 },
      ],
    })
  })

  test("writes only facts about the host and the operator's choices", async () => {
    await init(...ADDRESS, '--name', 'h1', '--seeds', '10.1.0.2')
    expect(parse(readFileSync(config, 'utf8'))).toEqual({
      name: 'h1',
      nodeAddress: '10.1.0.1',
      publishNodeAddress: true,
      gossip: { seeds: ['10.1.0.2:7600'] },
      services: [{ protocol: 'tcp', port: 80 }],
      clusterKeyFile: key,
      operatorKeys: [expect.any(String)],
      // The machine that runs the test may have one.
      nodeAddressIpv6: loadConfig({ file: config, env: {}, flags: {} }).nodeAddressIpv6,
    })
  })

  test('no check is written without --host', async () => {
    await init(...ADDRESS, '--services', 'tcp/443,udp/53')
    expect(readFileSync(config, 'utf8')).toContain('[{ protocol: tcp, port: 443 }, { protocol: udp, port: 53 }]\n')
  })

  test('--host names the site in the web checks, and is compared in a second run', async () => {
    const withHost = (host: string) => init(...ADDRESS, '--services', 'tcp/80,tcp/443,tcp/25', '--host', host)
    expect((await withHost('www.example.org')).stdout).not.toContain('--host')
    const { services } = loadConfig({ file: config, env: {}, flags: {} })
    expect(services.map(({ check }) => check?.host)).toEqual(['www.example.org', 'www.example.org', undefined])
    expect((await withHost('www.example.org')).stdout).toMatch(/^nothing to do/u)
    expect((await withHost('shop.example.org')).stderr.join(' ')).toContain('no check has host shop.example.org')
    expect((await init(...ADDRESS, '--force')).stdout).toContain('--host NAME')
  })

  test.each([
    ['https://www.example.net/', 'tcp/80', 'use www.example.net'],
    ['bücher.example', 'tcp/80', 'use xn--bcher-kva.example'],
    ['example.org,example.net', 'tcp/80', 'use one name'],
    ['*.example.org', 'tcp/80', 'use one name'],
    ['www.example.org', 'tcp/25,udp/443', 'needs a service on a web port'],
  ])('--host %s is refused for %s', async (host, services, message) => {
    const { exitCode, stderr } = await init(...ADDRESS, '--services', services, '--host', host)
    expect(stderr.join(' ')).toContain(message)
    expect([exitCode, existsSync(dir)]).toEqual([2, false])
  })

  test('enables encryption if a seed is on another subnet', async () => {
    const flags = ['--published', '10.1.0.101', '--seeds', '203.0.113.9:7600']
    const { stdout } = await init(...ADDRESS, ...flags)
    expect(stdout).toContain('encryption is set to cross-segment because 203.0.113.9:7600 is on another subnet')
    expect(loadConfig({ file: config, env: {}, flags: {} }).encryption).toBe('cross-segment')
    const own = { address: '10.1.0.1', cidr: '10.1.0.1/24', family: 'IPv4', internal: false } as NetworkInterfaceInfo
    expect(remoteSeeds(['10.1.0.2:7600', '10.2.0.2:7600'], { eth0: [own] })).toEqual(['10.2.0.2:7600'])
  })

  test('reports an invalid VIP, but not the range derived from it', async () => {
    const { stderr } = await init(...ADDRESS, '--published', 'fe80::1')
    expect(stderr).toEqual([expect.stringContaining('from --published: published[0] is "fe80::1"')])
  })

  test('defaults the range to the smallest prefix that covers the VIPs', async () => {
    const { stdout } = await init(...ADDRESS, '--published', '10.1.0.101,10.1.0.103,2001:DB8::1,2001:db8::6')
    expect(stdout).toContain('use the same value on every node')
    expect(loadConfig({ file: config, env: {}, flags: {} }).publishedRanges).toEqual([
      '10.1.0.100/30',
      '2001:db8::/125',
    ])
  })

  test("a seed without a port uses this node's gossip port", async () => {
    expect(await init(...ADDRESS, '--seeds', '10.1.0.2,10.1.0.3:7700')).toMatchObject({ exitCode: 0, stderr: [] })
    expect(loadConfig({ file: config, env: {}, flags: {} }).gossip.seeds).toEqual(['10.1.0.2:7600', '10.1.0.3:7700'])
  })

  test('VIPs or VIP ranges turn off node-IP mode', async () => {
    for (const flags of [
      ['--published', '10.1.0.101'],
      ['--published-ranges', '10.1.0.96/28'],
    ]) {
      expect(await init(...ADDRESS, '--force', ...flags)).toMatchObject({ exitCode: 0, stderr: [] })
      expect(encryptionOf(loadConfig({ file: config, env: {}, flags: {} }))).toBe('none')
      expect(loadConfig({ file: config, env: {}, flags: {} }).publishNodeAddress).toBeUndefined()
    }
  })

  test('names an invalid flag and writes nothing', async () => {
    const { exitCode, stderr } = await init('--node-address', '10.1.0.300', '--services', 'tcp/http')
    expect(exitCode).toBe(4)
    expect(stderr).toEqual([
      'dpr: E_CONFIG_INVALID: from --services: "tcp/http" is not a valid service; write tcp/80',
      'dpr: E_CONFIG_INVALID: from --node-address: nodeAddress is "10.1.0.300"; use a unicast IPv4 address such as 10.1.0.1',
    ])
    expect(existsSync(dir)).toBe(false)
  })

  test('a second run changes nothing, even if keys without a flag were edited', async () => {
    const answers = [...ADDRESS, '--published', '10.1.0.101,10.1.0.102']
    await init(...answers)
    const edited = readFileSync(config, 'utf8').replace('seeds: []', 'seeds: ["10.1.0.2:7600"]')
    const before = edited.replace('10.1.0.101, 10.1.0.102', '10.1.0.102, 10.1.0.101')
    writeFileSync(config, before)
    expect(await init(...answers)).toMatchObject({
      exitCode: 0,
      stdout: expect.stringMatching(
        new RegExp(`^nothing to do: ${config} already exists, for .+ at 10\\.1\\.0\\.1\n$`, 'u'),
      ),
      stderr: [],
    })
    expect(readFileSync(config, 'utf8')).toBe(before)
  })

  test('a second run reports a missing key or an invalid configuration', async () => {
    await init(...ADDRESS)
    rmSync(key)
    expect(await init(...ADDRESS)).toMatchObject({ exitCode: 13, stdout: '' })
    expect(existsSync(key)).toBe(false)
    writeFileSync(config, 'name: [')
    expect(await init(...ADDRESS)).toMatchObject({
      exitCode: 23,
      stderr: [expect.stringContaining('already exists and is invalid (see dpr config check); nothing was written')],
    })
  })

  test('--key-only generates a key once, and no configuration', async () => {
    expect(await init('--key-only')).toMatchObject({ exitCode: 0, stdout: expect.stringContaining(`${key} written`) })
    const made = readFileSync(key, 'utf8')
    expect(await init('--key-only')).toMatchObject({ exitCode: 0, stdout: `${key} kept\n` })
    expect(readFileSync(key, 'utf8')).toBe(made)
    expect(existsSync(config)).toBe(false)
    for (const flags of [['--force'], ['--name', 'x']]) {
      expect(await init('--key-only', ...flags)).toMatchObject({ exitCode: 2, stdout: '' })
    }
  })

  test('overwrites the configuration only with --force, and never the key', async () => {
    await init(...ADDRESS, '--name', 'h1')
    const before = [readFileSync(config, 'utf8'), readFileSync(key, 'utf8')]
    const refused = await init(...ADDRESS, '--name', 'other')
    expect(refused).toMatchObject({
      exitCode: 23,
      stderr: [
        `dpr: E_FILE_EXISTS: ${config} already exists, and name is "h1" instead of "other"; nothing was written; move the file away, or overwrite it with --force`,
      ],
    })
    expect([readFileSync(config, 'utf8'), readFileSync(key, 'utf8')]).toEqual(before)
    expect(await init(...ADDRESS, '--name', 'other', '--force')).toMatchObject({ exitCode: 0 })
    expect(readFileSync(config, 'utf8')).toContain('name: other')
    expect(readFileSync(key, 'utf8')).toBe(before[1])
  })

  test('keeps an existing key if it is valid', async () => {
    await init(...ADDRESS)
    rmSync(config)
    const copied = generateClusterKey()
    writeFileSync(key, copied, { mode: 0o600 })
    expect((await init(...ADDRESS)).stdout).toContain(`${key} kept`)
    expect(readFileSync(key, 'utf8')).toBe(copied)
    rmSync(config)
    writeFileSync(key, 'nonsense')
    expect(await init(...ADDRESS)).toMatchObject({
      exitCode: 14,
      stderr: [expect.stringContaining('E_CLUSTER_KEY_INVALID')],
    })
    expect(existsSync(config)).toBe(false)
  })

  test('names a directory that cannot be created', async () => {
    const { exitCode, stderr } = await runDpr(['init', '--no-probe', '--dir', '/proc/nowhere', ...ADDRESS])
    expect(exitCode).toBe(24)
    expect(stderr[0]).toContain('cannot create /proc/nowhere')
  })
})

test('the rendered file parses to the same configuration', () => {
  const text = `name: "h\\u0031"
nodeAddress: 10.1.0.1
publishedRanges: [10.1.0.96/28, 10.2.0.96/28]
published: [10.2.0.97]
services: [{ protocol: tcp, port: 53 }, { protocol: udp, port: 53 }]
clusterKeyFile: "/etc/with space/#key: x"
gossip: { seeds: ["10.1.0.9:1"] }
capacity: 0.5
load: { fullAt: 12 }
stateDirectory: '/srv/"quoted": x'
log: { format: pretty }
`
  const original = parseConfig(text, 'original')
  expect(parseConfig(renderConfig(original), 'rendered')).toEqual(original)
})

test.each([
  ['the packaged unit', '/etc/dpr', ['/run/systemd/system', '/usr/lib/systemd/system'], 'systemctl start dpr'],
  ['a custom unit', '/etc/dpr', ['/run/systemd/system', '/etc/systemd/system'], 'systemctl start dpr'],
  ['no unit', '/etc/dpr', ['/run/systemd/system'], 'dpr node start'],
  ['a container without systemd', '/etc/dpr', ['/usr/lib/systemd/system'], 'dpr node start'],
  [
    'a file that the unit does not read',
    '/srv',
    ['/run/systemd/system', '/usr/lib/systemd/system'],
    'dpr node start --config /srv/config.yaml',
  ],
])('start command: %s', (_, directory, there, command) => {
  const exists = (path: string): boolean => there.includes(path.replace(/\/dpr\.service$/u, ''))
  expect(startCommand(join(directory, 'config.yaml'), exists)).toBe(command)
})

test.each([
  ['web-1.example.org', 'web-1'],
  ['Straße 5', 'Strae5'],
  ['-x-', 'x'],
  ['', 'node'],
  ['a'.repeat(80), 'a'.repeat(63)],
])('a host named "%s" becomes the node %s', (host, name) => {
  expect(guessName(host)).toBe(name)
})

test.each([
  ['a default route', 'eth1\t00000000\t0101000A\t0003\t0\t0\t0\t00000000\t0\t0\t0', 'eth1'],
  ['a /1 route', 'tun0\t00000000\t00000000\t0001\t0\t0\t0\t00000080\t0\t0\t0', undefined],
  ['no routes', '', undefined],
])('the interface of the default route: %s', (_name, line, expected) => {
  const head = 'Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT'
  expect(defaultRouteInterface([head, line].join('\n'))).toBe(expected)
})

test('the interface of the IPv6 default route', () => {
  const none = '0'.repeat(32)
  const lines = [
    `20010db8000000000000000000000000 40 ${none} 00 ${none} 00000100 00000001 00000000 00000001     eth1`,
    `${none} 00 ${none} 00 ${none} ffffffff 00000001 00000000 00200200       lo`,
    `${none} 00 ${none} 00 fe800000000000000000000000000254 00000400 00000002 00000000 00000003     eth0`,
  ]
  expect(defaultIpv6Interface(lines.join('\n'))).toBe('eth0')
  expect(defaultIpv6Interface(lines.slice(0, 2).join('\n'))).toBeUndefined()
})

test.each([
  ['sys_vendor', 'Amazon EC2', true],
  ['chassis_asset_tag', 'OracleCloud.com', true],
  ['sys_vendor', 'Dell Inc.', false],
])('a host whose %s is %s is in a cloud with NAT: %s', (name, text, expected) => {
  const directory = scratchDirectory('dmi')
  writeFileSync(`${directory}/${name}`, `${text}\n`)
  expect(isInNatCloud(directory)).toBe(expected)
})
