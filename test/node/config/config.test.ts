import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, describe, expect, test } from 'vitest'
import { loadConfig, parseConfig } from '../../../node/config/config.ts'
import { NodeError, errorLines } from '../../../node/errors.ts'
import { KEYS } from '../../../node/config/keys.ts'
import { WORKERS_MAX } from '../../../node/config/values.ts'
import { WORKERS_MAX as DATAPATH_WORKERS_MAX } from '../../../datapath/kernel/queue.ts'
import { temporaryDirectory } from '../../temporary.ts'
import { defaultWireguardDevice } from '../../../node/config/wireguard-device.ts'

const MINIMAL = `name: h1
nodeAddress: 10.1.0.1
publishedRanges: ["10.1.0.96/28"]
services: [{ protocol: tcp, port: 80 }]
`

const FULL = `name: h1
nodeAddress: 10.1.0.1
clusterKeyFile: /etc/dpr/cluster.key
gossip:
  port: 7601
  seeds: ["10.1.0.2:7600"]
  mdns: true
  preset: wan
  allow: [12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5LsX]
  otherClusterKeyFiles: [/etc/dpr/next.key]
publishedRanges: ["10.1.0.96/28"]
published: ["10.1.0.101"]
anycast: ["10.1.0.110"]
services: [{ protocol: tcp, port: 80 }, { protocol: tcp, port: 443 }]
attachments: [{ interface: eth0, segment: lan-a }, { interface: eth1 }]
policy: { name: ring, tolerance: 0.1, z: 0, minLoad: 0, slowStartMs: 0 }
capacity: 2.5
load: { source: flows, fullAt: 50 }
datapath:
  { engine: tun, device: dpr1, flowTableEntries: 4096, unprovenShare: 0.5, queueFrames: 512, bypass: false, workers: auto }
addressing: ipip
stateDirectory: /tmp/state
runtimeDirectory: /tmp/run
hooks: { announce: /opt/announce }
exits: { restartLeaseMs: 20000, drainTimeoutMs: 0 }
metrics: { listen: "0.0.0.0:9600" }
log: { level: debug, format: pretty }
`

/** Lines with which the text is refused, without `dpr: E_CONFIG_INVALID: `. */
function refusals(text: string, env: Record<string, string> = {}, flags: Record<string, string> = {}): string[] {
  try {
    parseConfig(text, 'c.yaml', env, flags)
  } catch (error) {
    expect(error).toBeInstanceOf(NodeError)
    expect(error).toMatchObject({ code: 'E_CONFIG_INVALID', exitCode: 4 })
    return errorLines(error).map((line) => line.replace('dpr: E_CONFIG_INVALID: ', ''))
  }
  return []
}

/** Replaces or adds one line of MINIMAL; the line's key decides which. */
function withLine(line: string): string {
  const key = line.split(':', 1)[0]!
  const kept = MINIMAL.split('\n').filter((present) => present !== '' && !present.startsWith(`${key}:`))
  return [...kept, line].join('\n')
}

describe('a valid file', () => {
  test('with only the required keys gets the defaults', () => {
    expect(parseConfig(MINIMAL, 'c.yaml')).toEqual({
      name: 'h1',
      nodeAddress: '10.1.0.1',
      clusterKeyFile: '/etc/dpr/cluster.key',
      gossip: { port: 7_600, seeds: [], preset: 'lan', otherClusterKeyFiles: [] },
      publishedRanges: ['10.1.0.96/28'],
      published: [],
      anycast: [],
      services: [{ protocol: 'tcp', port: 80 }],
      attachments: [],
      policy: {
        name: 'above-average',
        tolerance: 0.05,
        z: 1,
        minLoad: 0.05,
        slowStartMs: 10_000,
      },
      capacity: 1,
      load: { source: 'flows', intervalMs: 500, timeoutMs: 400 },
      datapath: {
        engine: 'auto',
        hook: 'tc',
        device: 'dpr0',
        flowTableEntries: 1_048_576,
        unprovenShare: 0.25,
        queueFrames: 4_096,
        bypass: true,
        workers: 1,
      },
      addressing: 'auto',
      encryption: 'none',
      tunnels: 'ip',
      tunnelNetwork: 'public',
      privateAddress: 'publish',
      wireguard: { device: defaultWireguardDevice(), port: 51_820 },
      stateDirectory: '/var/lib/dpr',
      runtimeDirectory: '/run/dpr',
      resetAfterMs: 5_000,
      hooks: { failover: 'arp' },
      exits: { restartLeaseMs: 10_000, drainTimeoutMs: 30_000 },
      metrics: {},
      console: { auth: 'token', names: [], control: false },
      log: { level: 'info', format: 'json' },
    })
  })

  test("defaults a seed's port to the gossip port", () => {
    const seedsOf = (line: string, flags = {}) => parseConfig(withLine(line), 'c.yaml', {}, flags).gossip.seeds
    expect(seedsOf('gossip: { seeds: [10.1.0.2, "10.1.0.3:7700"] }')).toEqual(['10.1.0.2:7600', '10.1.0.3:7700'])
    expect(seedsOf('gossip: { port: 7601, seeds: [10.1.0.2] }')).toEqual(['10.1.0.2:7601'])
    expect(seedsOf('gossip: {}', { seeds: '10.1.0.2' })).toEqual(['10.1.0.2:7600'])
    expect(seedsOf('gossip: { seeds: ["2001:DB8:0::2", "[2001:db8::3]:7700"] }')).toEqual([
      '[2001:db8::2]:7600',
      '[2001:db8::3]:7700',
    ])
  })

  test('with every key set is loaded unchanged', () => {
    expect(parseConfig(FULL, 'c.yaml')).toMatchObject({
      gossip: {
        port: 7601,
        seeds: ['10.1.0.2:7600'],
        mdns: true,
        preset: 'wan',
        allow: ['12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5LsX'],
        otherClusterKeyFiles: ['/etc/dpr/next.key'],
      },
      hooks: { announce: '/opt/announce' },
      exits: { restartLeaseMs: 20_000, drainTimeoutMs: 0 },
      metrics: { listen: '0.0.0.0:9600' },
      attachments: [{ interface: 'eth0', segment: 'lan-a' }, { interface: 'eth1' }],
      policy: { name: 'ring', tolerance: 0.1, z: 0, minLoad: 0, slowStartMs: 0 },
      capacity: 2.5,
      load: {
        source: 'flows',
        fullAt: 50,
        intervalMs: 500,
        timeoutMs: 400,
      },
      datapath: {
        engine: 'tun',
        device: 'dpr1',
        flowTableEntries: 4096,
        unprovenShare: 0.5,
        queueFrames: 512,
        bypass: false,
        workers: 'auto',
      },
      addressing: 'ipip',
      log: { level: 'debug', format: 'pretty' },
    })
  })

  test('has IPv6 addresses normalized to RFC 5952', () => {
    const text = withLine('publishedRanges: ["10.1.0.96/28", "2001:DB8:0:1:0:0:0:0/64"]')
    const { published, publishedRanges } = parseConfig(`${text}\npublished: [10.1.0.101, 2001:DB8:0:1::0A]`, 'c.yaml')
    expect(publishedRanges).toEqual(['10.1.0.96/28', '2001:db8:0:1::/64'])
    expect(published).toEqual(['10.1.0.101', '2001:db8:0:1::a'])
  })

  test('is deeply frozen', () => {
    const config = parseConfig(FULL, 'c.yaml')
    expect(Object.isFrozen(config)).toBe(true)
    expect(Object.isFrozen(config.gossip.seeds)).toBe(true)
    expect(Object.isFrozen(config.services[0])).toBe(true)
  })

  test('may use YAML anchors', () => {
    const text = `${MINIMAL}stateDirectory: &dir /srv/dpr\nruntimeDirectory: *dir\n`
    expect(parseConfig(text, 'c.yaml').runtimeDirectory).toBe('/srv/dpr')
  })
})

const UNICAST = 'use a unicast IPv4 address such as 10.1.0.1'
const BLOCK = 'use an IPv4 block in CIDR form without host bits, such as 10.1.0.96/28'
const SEED = 'use the address or host name of another node, such as 10.1.0.2 or "10.1.0.2:7600"'
const PORT = 'use an integer from 1 to 65535'
const LISTEN = 'use ADDRESS:PORT of this host, such as "127.0.0.1:9600"'
const ID = 'use a node id as shown by dpr peers --json: 52 characters that start with 12D3KooW'
const SOMEBODY = '12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5LsX'

const ONE_ADDRESS = 'use a single /32 block, such as ["10.1.0.101/32"], on every node, or use another addressing mode'
const PUBLISHED = 'use a unicast address such as 10.1.0.101 or 2001:db8::101'
const IPV6_BLOCK = 'use a block in CIDR form without host bits, such as 2001:db8:0:1::/64'

function published(address: string, remedy: string): [line: string, lines: string[]] {
  return [`published: [${address}]`, [`c.yaml:5:13: published[0] is ${address}; ${remedy}`]]
}

const OF_IPV4 = '(this key does not accept IPv6)'

const BAD_LINES: [name: string, line: string, lines: string[]][] = [
  ['an invalid address', 'nodeAddress: 10.1.0', [`c.yaml:4:14: nodeAddress is "10.1.0"; ${UNICAST}`]],
  ['an octet above 255', 'nodeAddress: 10.1.0.256', [`c.yaml:4:14: nodeAddress is "10.1.0.256"; ${UNICAST}`]],
  ['a leading zero', 'nodeAddress: 10.1.0.01', [`c.yaml:4:14: nodeAddress is "10.1.0.01"; ${UNICAST}`]],
  ['a multicast address', 'nodeAddress: 224.0.0.1', [`c.yaml:4:14: nodeAddress is "224.0.0.1"; ${UNICAST}`]],
  ['loopback', 'nodeAddress: 127.0.0.1', [`c.yaml:4:14: nodeAddress is "127.0.0.1"; ${UNICAST}`]],
  ['IPv6', 'reachedAt: "fd00::1"', [`c.yaml:5:12: reachedAt is "fd00::1"; ${UNICAST} ${OF_IPV4}`]],
  [
    'an IPv6-only host without encryption',
    'nodeAddress: "fd00::1"',
    [
      'c.yaml:4:14: nodeAddress is "fd00::1", an IPv6 address, but encryption is none and IPv6-only nodes need ' +
        'WireGuard; set encryption: all on every node',
    ],
  ],
  [
    'a link-local address',
    'nodeAddress: "fe80::1"',
    [
      'c.yaml:4:14: nodeAddress is "fe80::1"; use a global unicast IPv6 address such as 2001:db8::7, or an IPv4 address: ' +
        'this address is link-local, so clients cannot reach it',
    ],
  ],
  [
    'an IPv6 seed with a port but no brackets',
    'gossip: { seeds: ["2001:db8:1:2:3:4:5:6:7600"] }',
    [
      'c.yaml:5:19: gossip.seeds[0] is "2001:db8:1:2:3:4:5:6:7600"; use the address or host name of another node, such as 2001:db8::2 or ' +
        '"[2001:db8::2]:7600"',
    ],
  ],
  [
    'a name that YAML reads as a number',
    'name: 12',
    ['c.yaml:4:7: name is 12; use 1 to 63 letters, digits, dots, dashes and underscores, in quotes if it is a number'],
  ],
  [
    'a name with a space',
    'name: "h 1"',
    [
      'c.yaml:4:7: name is "h 1"; use 1 to 63 letters, digits, dots, dashes and underscores, in quotes if it is a number',
    ],
  ],
  ['port 0', 'gossip: { port: 0 }', [`c.yaml:5:17: gossip.port is 0; ${PORT}`]],
  ['port 65536', 'gossip: { port: 65536 }', [`c.yaml:5:17: gossip.port is 65536; ${PORT}`]],
  ['a port in quotes', 'gossip: { port: "80" }', [`c.yaml:5:17: gossip.port is "80"; ${PORT}, without quotes`]],
  ['half a port', 'gossip: { port: 80.5 }', [`c.yaml:5:17: gossip.port is 80.5; ${PORT}`]],
  [
    'a seed with an empty port',
    'gossip: { seeds: ["10.1.0.2:"] }',
    [`c.yaml:5:19: gossip.seeds[0] is "10.1.0.2:"; ${SEED}`],
  ],
  ['a seed given as a URL', 'gossip: { seeds: ["tcp://h2"] }', [`c.yaml:5:19: gossip.seeds[0] is "tcp://h2"; ${SEED}`]],
  [
    'seeds that are not a list',
    'gossip: { seeds: "10.1.0.2:7600" }',
    ['c.yaml:5:18: gossip.seeds is "10.1.0.2:7600"; use a list: ["10.1.0.2:7600"]'],
  ],
  [
    'a seed twice',
    'gossip: { seeds: ["10.1.0.2:7600", "10.1.0.2:7600"] }',
    ['c.yaml:5:36: gossip.seeds[1] is "10.1.0.2:7600", listed twice; remove one of the two'],
  ],
  [
    'a seed twice, once without its port',
    'gossip: { seeds: ["10.1.0.2:7600", 10.1.0.2] }',
    ['c.yaml:5:36: gossip.seeds[1] is "10.1.0.2", listed twice; remove one of the two'],
  ],
  [
    'true in quotes',
    'gossip: { mdns: "true" }',
    ['c.yaml:5:17: gossip.mdns is "true"; use true or false, without quotes'],
  ],
  ['mdns in quotes', 'gossip: { mdns: "no" }', ['c.yaml:5:17: gossip.mdns is "no"; use true or false']],
  ['an unknown preset', 'gossip: { preset: moon }', ['c.yaml:5:19: gossip.preset is "moon"; use one of lan, wan']],
  ['an invalid node id', 'gossip: { allow: [h2] }', [`c.yaml:5:19: gossip.allow[0] is "h2"; ${ID}`]],
  [
    'a string longer than the list limit instead of a list of key files',
    'gossip: { otherClusterKeyFiles: /etc/dpr/cluster.key.new }',
    [
      'c.yaml:5:33: gossip.otherClusterKeyFiles is "/etc/dpr/cluster.key.new"; use a list: ["/etc/dpr/cluster.key.new"]',
    ],
  ],
  [
    'an empty string as the allow list',
    'gossip: { allow: "" }',
    ['c.yaml:5:18: gossip.allow is ""; use a list: ["12D3KooW…"]'],
  ],
  [
    'an empty allow list',
    'gossip: { allow: [] }',
    [
      'c.yaml:5:18: gossip.allow is []; list at least one node id, or omit the key to allow any node that has the cluster key',
    ],
  ],
  [
    'an id twice',
    `gossip: { allow: [${SOMEBODY}, ${SOMEBODY}] }`,
    [`c.yaml:5:73: gossip.allow[1] is "${SOMEBODY}", listed twice; remove one of the two`],
  ],
  [
    'the cluster key file listed as an additional key',
    'gossip: { otherClusterKeyFiles: [/a, /etc/dpr/cluster.key] }',
    [
      'c.yaml:5:38: gossip.otherClusterKeyFiles[1] is "/etc/dpr/cluster.key", the same file as clusterKeyFile; list only other keys here, such as the next or the previous cluster key',
    ],
  ],
  [
    'a duplicate additional key file',
    'gossip: { otherClusterKeyFiles: [/a, /a] }',
    ['c.yaml:5:38: gossip.otherClusterKeyFiles[1] is "/a", listed twice; remove one of the two'],
  ],
  [
    'too many keys',
    'gossip: { otherClusterKeyFiles: [/a, /b, /c, /d] }',
    ['c.yaml:5:33: gossip.otherClusterKeyFiles is ["/a","/b","/c","/d"]; list at most 3 additional keys'],
  ],
  ['metrics without a port', 'metrics: { listen: 10.1.0.1 }', [`c.yaml:5:20: metrics.listen is "10.1.0.1"; ${LISTEN}`]],
  [
    'a console on the wildcard address',
    'console: { listen: "0.0.0.0:9601" }',
    [
      'c.yaml:5:20: console.listen is "0.0.0.0:9601", neither a loopback address nor the node IP; use 127.0.0.1 or the address in nodeAddress',
    ],
  ],
  [
    'a console that clients can reach without the proxy',
    'console: { listen: "10.1.0.1:9601", auth: proxy }',
    [
      'c.yaml:5:20: console.listen is "10.1.0.1:9601", which lets clients bypass the proxy that auth: proxy relies on; ' +
        'use 127.0.0.1, and run the proxy on this host',
    ],
  ],
  [
    'metrics on a multicast address',
    'metrics: { listen: "224.0.0.1:9600" }',
    [`c.yaml:5:20: metrics.listen is "224.0.0.1:9600"; ${LISTEN}`],
  ],
  [
    'metrics on a VIP',
    'metrics: { listen: "10.1.0.97:9600" }',
    [
      'c.yaml:5:20: metrics.listen is "10.1.0.97:9600", inside publishedRanges (10.1.0.96/28); use the node IP, 127.0.0.1 or another address that only this host has',
    ],
  ],
  [
    'metrics on the gossip port',
    'metrics: { listen: "10.1.0.1:7600" }',
    ['c.yaml:5:20: metrics.listen is "10.1.0.1:7600", which conflicts with the gossip port; use another port'],
  ],
  [
    'no ranges',
    'publishedRanges: []',
    [
      'c.yaml:4:18: publishedRanges is [], but publishNodeAddress is not true; list at least one CIDR block, such as ["10.1.0.96/28"], or set publishNodeAddress: true',
    ],
  ],
  [
    'an IPv6 node IP without node-IP mode',
    'nodeAddressIpv6: "2001:db8::7"',
    [
      'c.yaml:5:18: nodeAddressIpv6 is "2001:db8::7", but publishNodeAddress is not true; remove nodeAddressIpv6, or set publishNodeAddress: true',
    ],
  ],
  [
    'an invalid IPv6 node IP',
    'nodeAddressIpv6: 10.1.0.1',
    ['c.yaml:5:18: nodeAddressIpv6 is "10.1.0.1"; use a global unicast IPv6 address such as 2001:db8::7'],
  ],
  [
    'UDP tunnels in a forwarding mode without tunnels',
    'addressing: mac\ntunnels: udp',
    [
      'c.yaml:6:10: tunnels is "udp", but addressing mac has no tunnels; remove the key, or use addressing auto or ipip on every node',
    ],
  ],
  [
    'a range with host bits',
    'publishedRanges: [10.1.0.101/28]',
    [`c.yaml:4:19: publishedRanges[0] is "10.1.0.101/28"; ${BLOCK}`],
  ],
  [
    'a range without a prefix length',
    'publishedRanges: [10.1.0.96]',
    [`c.yaml:4:19: publishedRanges[0] is "10.1.0.96"; ${BLOCK}`],
  ],
  [
    'a range that covers all addresses',
    'publishedRanges: [0.0.0.0/0]',
    [`c.yaml:4:19: publishedRanges[0] is "0.0.0.0/0"; ${BLOCK}`],
  ],
  [
    'a range twice',
    'publishedRanges: [10.1.0.96/28, 10.1.0.96/28]',
    ['c.yaml:4:33: publishedRanges[1] is "10.1.0.96/28", listed twice; remove one of the two'],
  ],
  [
    'a node IP inside the ranges',
    'publishedRanges: [10.1.0.0/24]',
    [
      'c.yaml:2:14: nodeAddress is "10.1.0.1", inside publishedRanges (10.1.0.0/24), so any node may claim it as a VIP; narrow publishedRanges so that it contains only VIPs',
    ],
  ],
  [
    'a VIP outside the ranges',
    'published: [10.1.0.101, 10.1.0.112]',
    [
      'c.yaml:5:25: published[1] is "10.1.0.112", outside publishedRanges (10.1.0.96/28); correct the address, or widen publishedRanges on every node',
    ],
  ],
  [
    'a duplicate VIP',
    'published: [10.1.0.101, 10.1.0.101]',
    ['c.yaml:5:25: published[1] is "10.1.0.101", listed twice; remove one of the two'],
  ],
  [
    'an anycast address outside the ranges',
    'anycast: [10.1.0.112]',
    [
      'c.yaml:5:11: anycast[0] is "10.1.0.112", outside publishedRanges (10.1.0.96/28); correct the address, or widen publishedRanges on every node',
    ],
  ],
  [
    'an anycast VIP that is also a floating VIP',
    'published: [10.1.0.101]\nanycast: [10.1.0.102, 10.1.0.101]',
    ['c.yaml:6:23: anycast[1] is "10.1.0.101", which is also listed in published; remove one of the two'],
  ],
  ['an IPv4-mapped IPv6 address', ...published('"::ffff:10.1.0.101"', 'write it as an IPv4 address: 10.1.0.101')],
  [
    'a link-local address',
    ...published('"fe80::1"', `${PUBLISHED}: this address is link-local, so clients cannot reach it`),
  ],
  [
    'a link-local address with a zone',
    ...published('"fe80::1%eth0"', `${PUBLISHED}: this address is link-local, so clients cannot reach it`),
  ],
  ['a global address with a zone', ...published('"2001:DB8::1%eth0"', 'write it without a zone: 2001:db8::1')],
  [
    'an IPv6 multicast address',
    ...published('"ff02::1"', `${PUBLISHED}: this address is multicast, so clients cannot reach it`),
  ],
  [
    'the unspecified IPv6 address',
    ...published('"::"', `${PUBLISHED}: this address is the unspecified address, so clients cannot reach it`),
  ],
  [
    'the IPv6 loopback address',
    ...published('"::1"', `${PUBLISHED}: this address is loopback, so clients cannot reach it`),
  ],
  [
    'an address with a prefix length',
    ...published('"2001:db8::1/64"', 'write it without a prefix length: 2001:db8::1'),
  ],
  ['an address in brackets', ...published('"[2001:db8::1]"', 'write it without brackets: 2001:db8::1')],
  [
    'an address with a port',
    ...published('"[2001:db8::1]:80"', 'write it without a port (ports belong in services): 2001:db8::1'),
  ],
  ['IPv4 with a prefix length', ...published('"10.1.0.101/24"', 'write it without a prefix length: 10.1.0.101')],
  ['an IPv6 address with too many groups', ...published('"2001:db8:1:2:3:4:5:6:7"', PUBLISHED)],
  [
    'an address that YAML parses as a list',
    'published: [[2001:db8::1]]',
    ['c.yaml:5:13: published[0] is ["2001:db8::1"]; write it without brackets: 2001:db8::1'],
  ],
  [
    'an address that YAML parses as a key',
    'published: [2001:db8::]',
    ['c.yaml:5:13: published[0] is {"2001:db8:":null}; put it in quotes, since it ends in a colon: "2001:db8::"'],
  ],
  [
    'an IPv6 address twice, in two spellings',
    'publishedRanges: ["10.1.0.96/28", "2001:db8::/64"]\npublished: ["2001:db8::1", "2001:DB8:0::0001"]',
    ['c.yaml:5:28: published[1] is "2001:DB8:0::0001", listed twice; remove one of the two'],
  ],
  [
    'a block in brackets',
    'publishedRanges: ["[2001:db8::]/64"]',
    ['c.yaml:4:19: publishedRanges[0] is "[2001:db8::]/64"; write it without brackets: 2001:db8::/64'],
  ],
  [
    'an IPv6 VIP with only IPv4 ranges',
    'published: ["2001:db8::1"]',
    [
      'c.yaml:5:13: published[0] is "2001:db8::1", outside publishedRanges (10.1.0.96/28); add an IPv6 block to publishedRanges on every node',
    ],
  ],
  [
    'an IPv6 range with host bits',
    'publishedRanges: ["2001:db8::1/64"]',
    ['c.yaml:4:19: publishedRanges[0] is "2001:db8::1/64"; write it without host bits: 2001:db8::/64'],
  ],
  [
    'an IPv6 range without a prefix length',
    'publishedRanges: ["2001:db8::1"]',
    ['c.yaml:4:19: publishedRanges[0] is "2001:db8::1"; write 2001:db8::1/128 for one address, or /64 for a network'],
  ],
  [
    'an IPv4-mapped range',
    'publishedRanges: ["::ffff:0:0/96"]',
    [`c.yaml:4:19: publishedRanges[0] is "::ffff:0:0/96"; ${BLOCK}`],
  ],
  [
    'a range that covers all IPv6 addresses',
    'publishedRanges: ["::/0"]',
    [`c.yaml:4:19: publishedRanges[0] is "::/0"; ${IPV6_BLOCK}: this block is too wide to catch a mistyped VIP`],
  ],
  [
    'IPv6 with addressing nat',
    'publishedRanges: ["10.1.0.101/32", "2001:db8::/64"]\naddressing: nat',
    [
      'c.yaml:4:36: publishedRanges[1] is "2001:db8::/64", an IPv6 block, but addressing nat supports only IPv4; remove it, or use another addressing mode on every node',
    ],
  ],
  [
    'a single VIP instead of a list',
    'published: 10.1.0.101',
    ['c.yaml:5:12: published is "10.1.0.101"; use a list: ["10.1.0.101"]'],
  ],
  [
    'no services',
    'services: []',
    ['c.yaml:4:11: services is []; use at least one service, such as [{ protocol: tcp, port: 80 }]'],
  ],
  [
    'a check of a UDP service',
    'services: [{ protocol: udp, port: 53, check: { type: tcp } }]',
    [
      'c.yaml:4:54: services[0].check.type is "tcp", but UDP services have no health checks, because a healthy UDP server need not reply; remove the check, or check a TCP service of the same server',
    ],
  ],
  [
    'a check key that the check type does not use',
    'services: [{ protocol: tcp, port: 80, check: { type: tcp, path: / } }]',
    [
      'c.yaml:4:65: services[0].check.path is "/", but check type tcp does not use this key; remove it, or use type web, http or https',
    ],
  ],
  [
    'a CA certificate together with insecure',
    'services: [{ protocol: tcp, port: 443, check: { type: https, insecure: true, ca: /a } }]',
    [
      'c.yaml:4:82: services[0].check.ca is "/a", but insecure is true, so the certificate is not verified; remove one of the two',
    ],
  ],
  [
    'a service twice',
    'services: [{ protocol: tcp, port: 80 }, { protocol: tcp, port: 81 }, { protocol: tcp, port: 80 }]',
    ['c.yaml:4:70: services[2] is {"protocol":"tcp","port":80}, listed twice; remove one of the two'],
  ],
  [
    'an unknown protocol',
    'services: [{ protocol: sctp, port: 80 }]',
    ['c.yaml:4:24: services[0].protocol is "sctp"; use one of tcp, udp'],
  ],
  [
    'services in command-line syntax',
    'services: [tcp/443, 80, imaps, "tcp/80-90", x/80]',
    [
      'c.yaml:4:12: services[0] is "tcp/443"; write { protocol: tcp, port: 443 }',
      'c.yaml:4:21: services[1] is 80; write { protocol: tcp, port: 80 }',
      'c.yaml:4:25: services[2] is "imaps"; write { protocol: tcp, port: 993 }',
      'c.yaml:4:32: services[3] is "tcp/80-90"; list each port separately: { protocol: tcp, port: 80 }, { protocol: tcp, port: 81 } and so on',
      'c.yaml:4:45: services[4] is "x/80"; use a mapping such as { protocol: tcp, port: 80 }',
    ],
  ],
  [
    'a service name as the protocol',
    'services: [{ protocol: https, port: https }, { protocol: TCP, port: 80-90 }, { protocol: tcp, port: "80" }]',
    [
      'c.yaml:4:24: services[0].protocol is "https"; write tcp',
      'c.yaml:4:37: services[0].port is "https"; write 443',
      'c.yaml:4:58: services[1].protocol is "TCP"; write tcp',
      'c.yaml:4:69: services[1].port is "80-90"; list a separate service for each port',
      `c.yaml:4:101: services[2].port is "80"; ${PORT}, without quotes`,
    ],
  ],
  ['a service without port', 'services: [{ protocol: tcp }]', [`c.yaml:4:12: services[0].port is missing; ${PORT}`]],
  [
    'a typo in a nested key',
    'services: [{ protocol: tcp, prot: 80 }]',
    [
      `c.yaml:4:12: services[0].port is missing; ${PORT}`,
      'c.yaml:4:29: services[0].prot is not a known key; did you mean services[0].port?',
    ],
  ],
  [
    'a typo in a top-level key',
    'polcy: { name: ring }',
    ['c.yaml:5:1: polcy is not a known key; did you mean policy?'],
  ],
  [
    'swapped letters in a key',
    'policy: { tolreance: 0.1 }',
    ['c.yaml:5:11: policy.tolreance is not a known key; did you mean policy.tolerance?'],
  ],
  [
    'an unknown key without a close match',
    'gossip: { cleartext: true }',
    [
      'c.yaml:5:11: gossip.cleartext is not a known key; use one of port, seeds, mdns, preset, allow, otherClusterKeyFiles',
    ],
  ],
  ['a dotted key', 'gossip.port: 7601', ['c.yaml:5:1: gossip.port is not a known key; nest port under gossip']],
  [
    'a flag that is not a boolean',
    'datapath: { bypass: "yes" }',
    ['c.yaml:5:21: datapath.bypass is "yes"; use true or false'],
  ],
  [
    'an unknown policy',
    'policy: { name: least-loaded }',
    ['c.yaml:5:17: policy.name is "least-loaded"; use one of above-average, ring, hash, router, local'],
  ],
  [
    'a negative tolerance',
    'policy: { tolerance: -1 }',
    ['c.yaml:5:22: policy.tolerance is -1; use a number from 0 to 10'],
  ],
  [
    'a tolerance that is not a number',
    'policy: { tolerance: .nan }',
    ['c.yaml:5:22: policy.tolerance is NaN; use a number from 0 to 10'],
  ],
  [
    'a tolerance with a decimal comma',
    'policy:\n  tolerance: 0,1',
    ['c.yaml:6:14: policy.tolerance is "0,1"; use a number from 0 to 10, without a comma: 0.1'],
  ],
  [
    'a decimal comma in a flow mapping',
    'policy: { tolerance: 0,05, z: 1 }',
    ['c.yaml:5:24: 5 is parsed as a separate key because it follows a comma; use a decimal point: 0.05'],
  ],
  [
    'a comma that may be a thousands separator',
    'load: { fullAt: "1,500" }',
    ['c.yaml:5:17: load.fullAt is "1,500"; use a number above 0 and at most 10000000, without a comma: 1500 or 1.500'],
  ],
  ['an endless z', 'policy: { z: .inf }', ['c.yaml:5:14: policy.z is Infinity; use a number from 0 to 10']],
  ['minLoad in percent', 'policy: { minLoad: 5 }', ['c.yaml:5:20: policy.minLoad is 5; use a number from 0 to 1']],
  [
    'a duration with a unit',
    'policy: { slowStartMs: 10s }',
    ['c.yaml:5:24: policy.slowStartMs is "10s"; use an integer from 0 to 600000'],
  ],
  ['no capacity', 'capacity: 0', ['c.yaml:5:11: capacity is 0; use a number above 0 and at most 1000']],
  ['fullAt 0', 'load: { fullAt: 0 }', ['c.yaml:5:17: load.fullAt is 0; use a number above 0 and at most 10000000']],
  [
    'an unknown source',
    'load: { source: ram }',
    ['c.yaml:5:17: load.source is "ram"; use one of flows, requests, cpu, psi, http, file'],
  ],
  [
    'a load source without its required keys',
    'load: { source: http, path: /load }',
    [
      'c.yaml:5:17: load.source is "http", but load.url is missing; set load.url to the location of the load value',
      'c.yaml:5:17: load.source is "http", but load.fullAt is missing; set load.fullAt to the value that means full load',
      'c.yaml:5:29: load.path is "/load", but load source http does not use this key; remove it, or use source file',
    ],
  ],
  [
    'a segment whose name is not ASCII',
    'attachments: [{ interface: eth0, segment: büro }]',
    [
      'c.yaml:5:43: attachments[0].segment is "büro"; use 1 to 64 printable characters without spaces (ASCII only, so not ü)',
    ],
  ],
  [
    'DNS failover without a provider or a server',
    'names: { zone: example.org, records: ["*.example.org"], keyFile: /k }',
    ['c.yaml:5:8: names.server is missing; add names.server, or set names.provider to cloudflare or route53'],
  ],
  [
    'a DNS server together with a DNS provider',
    'names: { provider: route53, server: 10.1.0.53, records: [www.example.org], keyFile: /k }',
    [
      'c.yaml:5:37: names.server is "10.1.0.53", but the provider route53 does not use this key; remove the key, or correct names.provider',
    ],
  ],
  [
    'DNS records in two zones',
    'names: { provider: route53, records: [a.example.org, b.example.net], keyFile: /k }',
    [
      'c.yaml:5:54: names.records[1] is "b.example.net", which is not in the zone of a.example.org; define that name as a CNAME',
    ],
  ],
  [
    'an API endpoint without TLS',
    'names: { provider: route53, endpoint: "http://10.1.0.9", records: [www.example.org], keyFile: /k }',
    ['c.yaml:5:39: names.endpoint is "http://10.1.0.9"; use an https URL; http is allowed only for 127.0.0.1'],
  ],
  [
    'a DNS server given as a host name, and other invalid DNS settings',
    'names: { server: ns1.example.org, zone: example.org, records: [www.example.org], ttlSeconds: 0, keyFile: /k }',
    [
      'c.yaml:5:94: names.ttlSeconds is 0; use an integer from 1 to 3600',
      'c.yaml:5:18: names.server is "ns1.example.org"; use the address of the zone\'s primary DNS server, such as 10.1.0.53, "10.1.0.53:5353" or "[2001:db8::53]:5353"',
    ],
  ],
  [
    'invalid DNS records',
    'names: { server: "10.1.0.53:5353", zone: Example.org., records: [www, example.org, example.org, notexample.org], keyFile: /k }',
    [
      'c.yaml:5:66: names.records[0] is "www", outside names.zone (example.org); write www.example.org',
      'c.yaml:5:97: names.records[3] is "notexample.org", outside names.zone (example.org); correct the name or the zone',
      'c.yaml:5:84: names.records[2] is "example.org", listed twice; remove one of the two',
    ],
  ],
  [
    'keys that are not indented',
    'gossip:\nport: 7601\nseeds: []',
    [
      'c.yaml:5:1: gossip has no nested keys; indent its keys below it, or remove the line',
      'c.yaml:6:1: port is not a known key; indent it under gossip or wireguard',
      'c.yaml:7:1: seeds is not a known key; indent it under gossip',
    ],
  ],
  ['a list without items', 'published:', ['c.yaml:5:1: published has no value; use a list: ["10.1.0.101"]']],
  ['an empty section', 'load:', ['c.yaml:5:1: load has no nested keys; indent its keys below it, or remove the line']],
  [
    'a scalar instead of a section',
    'log: debug',
    ['c.yaml:5:6: log is "debug"; use a mapping with the keys level, format'],
  ],
  [
    'a device name that is too long',
    'datapath: { device: redirector-device }',
    ['c.yaml:5:21: datapath.device is "redirector-device"; use the name of a network interface, 1 to 15 characters'],
  ],
  [
    'a tiny flow table',
    'datapath: { flowTableEntries: 10 }',
    ['c.yaml:5:31: datapath.flowTableEntries is 10; use an integer from 1024 to 16777216'],
  ],
  ...[0, 65, 1.5, '"2"', 'all'].map((value): [string, string, string[]] => [
    `${value} workers`,
    `datapath: { workers: ${value} }`,
    [
      `c.yaml:5:22: datapath.workers is ${value === 'all' ? '"all"' : value}; use auto or an integer from 1 to 64${value === '"2"' ? ', without quotes' : ''}`,
    ],
  ]),
  [
    'an interface twice',
    'attachments: [{ interface: eth0, segment: a }, { interface: eth0, segment: b }]',
    ['c.yaml:5:61: attachments[1].interface is "eth0", listed twice; remove one of the two'],
  ],
  [
    'a segment twice',
    'attachments: [{ interface: eth0, segment: a }, { interface: eth1, segment: a }]',
    ['c.yaml:5:76: attachments[1].segment is "a", listed twice; remove one of the two'],
  ],
  [
    "DPR's own device as an interface",
    'attachments: [{ interface: dpr0 }]',
    [
      'c.yaml:5:28: attachments[0].interface is "dpr0", the same as datapath.device, which DPR creates itself; name a network interface of this host here, or change datapath.device',
    ],
  ],
  ['a relative path', 'stateDirectory: state', ['c.yaml:5:17: stateDirectory is "state"; use an absolute path']],
  [
    'a runtime directory too long for a socket path',
    `runtimeDirectory: /${'r'.repeat(94)}`,
    [
      `c.yaml:5:19: runtimeDirectory is "/${'r'.repeat(58)}…; use an absolute path of at most 94 bytes, because Unix socket paths are limited`,
    ],
  ],
  [
    'an unknown level',
    'log: { level: loud }',
    ['c.yaml:5:15: log.level is "loud"; use one of trace, debug, info, warn, error, fatal, silent'],
  ],
]

/** Mistakes with `addressing: nat`: lines 1 to 4 of MINIMAL stay; publishedRanges is replaced or kept by what follows. */
const BAD_NAT: [name: string, text: string, lines: string[]][] = [
  [
    'a block of several addresses',
    'publishedRanges: ["10.1.0.96/28"]\naddressing: nat',
    [
      `c.yaml:4:19: publishedRanges[0] is "10.1.0.96/28", more than one address, but addressing nat supports only one VIP; ${ONE_ADDRESS}`,
    ],
  ],
  [
    'two blocks',
    'publishedRanges: ["10.1.0.101/32", "10.1.0.102/32"]\naddressing: nat',
    [
      `c.yaml:4:36: publishedRanges[1] is "10.1.0.102/32", a second block, but addressing nat supports only one VIP; ${ONE_ADDRESS}`,
    ],
  ],
  [
    'another VIP',
    'publishedRanges: ["10.1.0.101/32"]\npublished: ["10.1.0.102"]\naddressing: nat',
    [
      'c.yaml:5:13: published[0] is "10.1.0.102", outside publishedRanges (10.1.0.101/32); correct the address, or widen publishedRanges on every node',
    ],
  ],
  [
    'an anycast address',
    'publishedRanges: ["10.1.0.101/32"]\nanycast: ["10.1.0.101"]\naddressing: nat',
    [
      'c.yaml:5:11: anycast[0] is "10.1.0.101", but addressing nat supports only a single floating VIP; remove it, or use another addressing mode on every node',
    ],
  ],
  ['one VIP, owned by another node', 'publishedRanges: ["10.1.0.101/32"]\naddressing: nat', []],
  ['one VIP, owned by this node', 'publishedRanges: ["10.1.0.101/32"]\npublished: ["10.1.0.101"]\naddressing: nat', []],
]

describe('addressing nat', () => {
  test.each(BAD_NAT)('%s', (_name, text, lines) => {
    expect(refusals(withLine(text))).toEqual(lines)
  })
})

describe('an error shows the location, key, value and fix', () => {
  test.each(BAD_LINES)('%s', (_name, line, lines) => {
    expect(refusals(withLine(line))).toEqual(lines)
  })
})

describe('in node-IP mode, a service cannot use a port that the host needs', () => {
  test.each([
    ['tcp', 22, 'SSH (logins would be load balanced across nodes)'],
    ['tcp', 7_600, 'gossip'],
    ['udp', 7_600, 'UDP tunnels'],
    ['udp', 51_820, 'WireGuard'],
  ])('%s/%i', (protocol, port, by) => {
    const text = `name: h1
nodeAddress: 10.1.0.1
publishNodeAddress: true
tunnels: udp
publishedRanges: []
services: [{ protocol: ${protocol}, port: ${port} }]`
    expect(refusals(text)).toEqual([
      `c.yaml:6:35: services[0].port is ${port}, which is used by ${by}, and publishNodeAddress is true; change one of the two ports`,
    ])
  })
})

describe('a list that exceeds the member record limit is rejected', () => {
  const rows: [key: string, list: (length: number) => unknown[], max: number][] = [
    ['published', (length) => Array.from({ length }, (_, n) => `10.1.${4 + (n >> 8)}.${n & 255}`), 256],
    ['services', (length) => Array.from({ length }, (_, n) => ({ protocol: 'tcp', port: n + 1 })), 64],
    ['attachments', (length) => Array.from({ length }, (_, n) => ({ interface: `e${n}` })), 16],
  ]
  test.each(rows)('%s', (key, list, max) => {
    const withList = (length: number) =>
      withLine(`${key}: ${JSON.stringify(list(length))}`).replace(
        /publishedRanges: .*/u,
        'publishedRanges: [10.1.4.0/23]',
      )
    expect(() => parseConfig(withList(max), 'c.yaml')).not.toThrow()
    expect(refusals(withList(max + 1))).toEqual([expect.stringContaining(`; use at most ${max} `)])
  })
})

describe('an entirely invalid file', () => {
  test.each(['', ' \n', '\0\0\0'])('empty, as after a full disk or a crash: %j', (text) => {
    expect(refusals(text)).toEqual(['c.yaml is empty; create a new configuration with dpr init --force'])
  })

  test('only comments: every required key is missing', () => {
    expect(refusals('# name: h1')).toEqual([
      expect.stringMatching(/^c\.yaml:1:1: name is missing; /u),
      `c.yaml:1:1: nodeAddress is missing; ${UNICAST}`,
      'c.yaml:1:1: publishedRanges is missing; use a list: ["10.1.0.96/28"]',
      'c.yaml:1:1: services is missing; use a list: [{ protocol: tcp, port: 80 }]',
    ])
  })

  const SYNTAX = 'fix the syntax: indent with spaces, and put a colon and a space after each key'
  const BROKEN: [name: string, text: string, line: string][] = [
    ['a list', '- name', 'c.yaml:1:1: this is not a YAML mapping; use a mapping with the keys name, nodeAddress,'],
    ['a key twice', 'name: a\nname: b\n', 'c.yaml:2:1: name is a duplicate key; remove one of the two'],
    ['an unterminated quote', 'name: "h1\n', `c.yaml:2:1: this is not valid YAML (Missing closing "quote); ${SYNTAX}`],
    [
      'two documents',
      'name: a\n---\nname: b\n',
      'c.yaml:2:1: this is not valid YAML (Source contains multiple documents); ',
    ],
    ['an alias without an anchor', 'name: *a\n', 'c.yaml:1:7: this is not valid YAML (Unresolved alias'],
  ]
  test.each(BROKEN)('%s', (_name, text, line) => {
    expect(refusals(text)[0]).toContain(line)
  })

  test('aliases that expand without limit are rejected', () => {
    const levels = Array.from({ length: 20 }, (_, n) => `l${n + 1}: &l${n + 1} [${'*l' + n + ', '}*l${n}]`)
    expect(refusals(['l0: &l0 [x, x]', ...levels].join('\n'))[0]).toContain('this is not valid YAML')
  })

  test('schema errors, rule errors and unknown keys are reported together', () => {
    const text = `name: h1
nodeAddress: 10.1.0.300
gossip: { port: 70000 }
publishedRanges: ["10.1.0.96/28"]
published: ["10.2.0.1"]
services: [{ protocol: tcp, port: 80 }]
polcy: {}
`
    expect(refusals(text).map((line) => line.split(' ', 2).join(' '))).toEqual([
      'c.yaml:2:14: nodeAddress',
      'c.yaml:3:17: gossip.port',
      'c.yaml:7:1: polcy',
      'c.yaml:5:13: published[0]',
    ])
  })

  test('a VIP equal to the node IP yields one error, not two', () => {
    const text = withLine('published: [10.1.0.97]').replace('10.1.0.1\n', '10.1.0.97\n')
    expect(refusals(text)).toEqual([
      'c.yaml:5:13: published[0] is "10.1.0.97", the nodeAddress of this node; use another address as the VIP: peers need the node IP to reach this node',
    ])
  })
})

test("the worker limit matches the datapath's limit", () => expect(WORKERS_MAX).toBe(DATAPATH_WORKERS_MAX))

test('only the expected keys are reloadable', () => {
  expect(KEYS.flatMap(({ path, reload }) => (reload === undefined ? [] : path.join('.')))).toEqual([
    'reachedAt',
    'privateAddress',
    'clusterKeyFile',
    'gossip.allow',
    'gossip.otherClusterKeyFiles',
    'published',
    'anycast',
    'services',
    'policy.name',
    'policy.tolerance',
    'policy.z',
    'policy.minLoad',
    'policy.slowStartMs',
    'capacity',
    'load.source',
    'load.fullAt',
    'load.fullAtFlows',
    'load.refuseAboveMs',
    'load.url',
    'load.path',
    'load.key',
    'load.intervalMs',
    'load.timeoutMs',
    'tunnelNetwork',
    'hooks.announce',
    'hooks.release',
    'hooks.failover',
    'hooks.names',
    'names.provider',
    'names.records',
    'names.keyFile',
    'names.ttlSeconds',
    'names.server',
    'names.zone',
    'names.zoneId',
    'names.endpoint',
    'exits.restartLeaseMs',
    'exits.drainTimeoutMs',
    'log.level',
  ])
})

describe('variables override the file, and flags override variables', () => {
  const env = {
    DPR_NAME: 'from-env',
    DPR_NODE_ADDRESS: '10.1.0.2',
    // The port comes out of a file with lines as on Windows.
    DPR_GOSSIP_PORT: '7700\r',
    DPR_SEEDS: '10.1.0.3:7600, 10.1.0.4:7600;',
    DPR_POLICY: 'hash',
    DPR_STATE_DIRECTORY: '/s',
    DPR_RUNTIME_DIRECTORY: '/r',
    DPR_WORKERS: '3',
    DPR_LOG_LEVEL: 'warn',
  }

  test('every variable sets its key', () => {
    expect(parseConfig(FULL, 'c.yaml', env)).toMatchObject({
      name: 'from-env',
      nodeAddress: '10.1.0.2',
      gossip: { port: 7700, seeds: ['10.1.0.3:7600', '10.1.0.4:7600'] },
      policy: { name: 'hash', tolerance: 0.1 },
      datapath: { bypass: false, workers: 3 },
      stateDirectory: '/s',
      runtimeDirectory: '/r',
      log: { level: 'warn', format: 'pretty' },
    })
  })

  test('a flag overrides a variable, and missing sections are created', () => {
    const config = parseConfig(MINIMAL, 'c.yaml', env, { name: 'from-flag', 'log-level': 'error' })
    expect(config).toMatchObject({
      name: 'from-flag',
      nodeAddress: '10.1.0.2',
      log: { level: 'error', format: 'json' },
    })
  })

  test('an empty variable counts as unset', () => {
    expect(parseConfig(FULL, 'c.yaml', { DPR_NAME: '', DPR_SEEDS: '' })).toMatchObject({
      name: 'h1',
      gossip: { seeds: ['10.1.0.2:7600'] },
    })
  })

  const ORIGINS: [name: string, env: Record<string, string>, flags: Record<string, string>, line: string][] = [
    ['a variable', { DPR_GOSSIP_PORT: 'x' }, {}, `from DPR_GOSSIP_PORT: gossip.port is "x"; ${PORT}`],
    ['a flag', {}, { 'gossip-port': '0' }, `from --gossip-port: gossip.port is 0; ${PORT}`],
    ['half a number', { DPR_GOSSIP_PORT: '80.5' }, {}, `from DPR_GOSSIP_PORT: gossip.port is 80.5; ${PORT}`],
    [
      'the flag, if both are given',
      { DPR_NODE_ADDRESS: 'a' },
      { 'node-address': 'b' },
      `from --node-address: nodeAddress is "b"; ${UNICAST}`,
    ],
    ['one item of a list', { DPR_SEEDS: '10.1.0.2:7600,h3:' }, {}, `from DPR_SEEDS: gossip.seeds[1] is "h3:"; ${SEED}`],
    [
      'an empty flag',
      {},
      { 'state-directory': '' },
      'from --state-directory: stateDirectory is ""; use an absolute path',
    ],
    ['services', {}, { services: 'tcp/80,tcp/x' }, `from --services: services[1].port is "x"; ${PORT}`],
    ...[
      ['80', 'write tcp/80'],
      ['http', 'write tcp/80'],
      ['80/tcp', 'write tcp/80'],
      ['tcp:80', 'write tcp/80'],
      ['TCP/80', 'write tcp/80'],
      ['tcp/https', 'write tcp/443'],
      ['http:8080', 'write tcp/8080'],
      ['53/udp', 'write udp/53'],
      ['tcp/80-90', 'list each port separately: tcp/80, tcp/81 and so on'],
      ['tcp/80-81', 'list each port separately: tcp/80, tcp/81'],
    ].map(([services, remedy]): (typeof ORIGINS)[number] => [
      `${services} for a service`,
      {},
      { services: `tcp/22,${services}` },
      `from --services: "${services}" is not a valid service; ${remedy}`,
    ]),
    ['a service without port', {}, { services: 'tcp' }, `from --services: services[0].port is missing; ${PORT}`],
  ]
  test.each(ORIGINS)('a message names the origin: %s', (_name, env, flags, line) => {
    expect(refusals(MINIMAL, env, flags)).toEqual([line])
  })

  test('a section that is not a mapping is reported once, at its location', () => {
    expect(refusals(withLine('gossip: 5'), { DPR_GOSSIP_PORT: '7600' })).toEqual([
      'c.yaml:5:9: gossip is 5; use a mapping with the keys port, seeds, mdns, preset, allow, otherClusterKeyFiles',
    ])
  })
})

describe('loadConfig', () => {
  const dir = temporaryDirectory('config')
  const file = join(dir, 'config.yaml')
  beforeAll(() => writeFileSync(file, MINIMAL))

  test('reads the given file, or else DPR_CONFIG', () => {
    expect(loadConfig({ file, env: { DPR_CONFIG: '/nowhere' }, flags: {} }).name).toBe('h1')
    expect(loadConfig({ env: { DPR_CONFIG: file }, flags: {} }).name).toBe('h1')
  })

  test('a missing file is E_CONFIG_MISSING, with a hint on creating one', () => {
    const missing = join(dir, 'nothing.yaml')
    expect(() => loadConfig({ file: missing, env: {}, flags: {} })).toThrow(
      expect.objectContaining({
        code: 'E_CONFIG_MISSING',
        message: `no configuration file at ${missing}`,
        remedy: expect.stringContaining('dpr init'),
      }),
    )
  })

  test('a directory is E_CONFIG_MISSING with the reason', () => {
    expect(() => loadConfig({ file: dir, env: {}, flags: {} })).toThrow(`cannot read ${dir} (EISDIR)`)
  })

  test('an oversized file is not parsed', () => {
    const large = join(dir, 'large.yaml')
    writeFileSync(large, Buffer.alloc(1_048_577, '#'))
    expect(() => loadConfig({ file: large, env: {}, flags: {} })).toThrow('is too large (1048577 bytes, limit 1048576)')
  })
})
