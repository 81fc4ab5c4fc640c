import { describe, expect, test } from 'vitest'
import type { PathJson, StatusJson } from '../../node/base/schema/control-api.ts'
import { path, peer, status, way } from '../node/interfaces/api/control-fixtures.ts'
import { renderAllowList, renderPeers } from '../../cli/commands/peers.ts'
import { renderStatus } from '../../cli/commands/status.ts'
import { parseConfig } from '../../node/base/config/config.ts'
import { duration, volume } from '../../node/base/format.ts'
import { warningsOf } from '../node/base/conditions.ts'
import { VERSION } from '../../node/base/version.ts'

const plain = (_tone: string, text: string): string => text
const toned = (tone: string, text: string): string => `<${tone}>${text}`

describe('peers', () => {
  test('prints one aligned line per node, without trailing spaces', () => {
    const table = renderPeers(
      [
        peer('h1', {
          self: true,
          mode: 'self',
          homes: ['10.1.0.101'],
          announces: [{ address: '10.1.0.101', epoch: 1 }],
        }),
        peer('h2', { address: '10.1.0.12', load: 1.5, flows: 1234, draining: true, reportAgeMs: 1_500 }),
        peer('h3', {
          status: 'dead',
          deadReason: 'daemon-only',
          mode: null,
          eligible: false,
          flows: 0,
          healthy: false,
          services: [{ service: 'tcp/80', health: 'refused', sinceMs: null }],
          // The dead member's record still says that it announces the address; another member does.
          announces: [{ address: '10.1.0.103', epoch: 1 }],
        }),
      ],
      plain,
    )
    expect(table).toBe(
      [
        'NODE            STATUS                          ADDRESS    LOAD  FLOWS SENT  MODE  ELIGIBLE  ANNOUNCES             PREFERRED VIPS     UPDATED',
        'h1 (this node)  alive                           10.1.0.1   0.25          12  self  yes       10.1.0.101 (epoch 1)  10.1.0.101               -',
        'h2              draining                        10.1.0.12  1.50        1234  mac   yes       -                     -                1.5 s ago',
        'h3              no gossip (connection refused)  10.1.0.1      -           0  -     no        -                     -               120 ms ago',
      ].join('\n'),
    )
  })

  test('prints an allow list that is valid configuration', () => {
    const ids = [
      '12D3KooWJWoaqZhDaoEFshF7Rh1bpY9ohihFhzcW6d69Lr2NASuq',
      '12D3KooWHhZf133APDaXsjUW9zzcYizPNFj3CyboQfYKfqu95eW1',
    ]
    const text = renderAllowList([
      peer('h1', { id: ids[0]!, self: true }),
      peer('h2', { id: ids[1]!, address: '10.1.0.12', status: 'dead' }),
    ])
    expect(text).toContain(` - ${ids[1]} # h2, 10.1.0.12, dead`)
    const rest =
      'name: h1\nnodeAddress: 10.1.0.1\npublishedRanges: [10.1.0.96/28]\nservices: [{ protocol: tcp, port: 80 }]\n'
    expect(parseConfig(rest + text, 'config.yaml').gossip.allow).toEqual(ids)
  })

  test("lists anycast VIPs with a node's other VIPs", () => {
    const announces = [{ address: '10.1.0.101', epoch: 2 }]
    const text = renderPeers([peer('h1', { announces, anycast: ['203.0.113.10'] })], plain)
    expect(text).toContain('  10.1.0.101 (epoch 2), 203.0.113.10 (anycast)  ')
  })

  test('colors each node by its most severe state', () => {
    const text = renderPeers([peer('h1'), peer('h2', { draining: true }), peer('h3', { status: 'dead' })], toned)
    expect(text).toMatch(/^h1 .*<good>alive .*\nh2 .*<warning>draining .*\nh3 .*<bad>dead /mu)
  })
})

describe('status', () => {
  test('prints one value per line, and only nonzero drop and event counters, largest first', () => {
    expect(renderStatus(status({ conditions: warningsOf('h2: no path', 'limit reached') }), toned)).toBe(
      `node                       h1 (id-h1)
version                    ${VERSION}, process 4711, up 1 min
policy                     above-average
datapath                   tun, snapshot 7
steering                   <good>on
bypass                     on
workers                    2
membership                 3 alive, 1 dead; last response 120 ms ago
unknown from here          <warning>what the dead nodes serve and announce; dpr status --cluster shows what this node observes
cluster key                a1b2c3d4 (2 links)
announces                  10.1.0.101
preferred owner of         10.1.0.101
services                   none
services from              this node's file
10.1.0.101                 h1, epoch 1, for 1 min (its home)
load                       0.50 by flows (cluster 0.25)
active flows               42 (redirecting starts at 50)
new flows                  10 local, 20 redirected, 30 received
packets                    1 local, 2 by mac, 3 by ipip, 4 decapsulated, 5 held, 3 dropped
dropped: bad-checksum      2
dropped: truncated-header  1
counter: orphans-held      4
warning                    <warning>h2: no path
warning                    <warning>limit reached`,
    )
  })

  test('warns if the daemon was not restarted after an upgrade', () => {
    expect(renderStatus(status({ version: '0.0.9' }), toned)).toContain(
      `0.0.9, process 4711, up 1 min; <warning>version ${VERSION} is installed: restart the daemon to use it\n`,
    )
  })

  test('shows a stalled node and a key rotation in progress', () => {
    const text = renderStatus(
      status({
        unsure: true,
        members: { alive: 1, suspect: 0, dead: 0, left: 0 },
        lastExchangeAgeMs: null,
        keys: [
          { fingerprint: 'aaaaaaaa', links: 0 },
          { fingerprint: 'bbbbbbbb', links: 1 },
        ],
        allowed: 5,
      }),
      toned,
    )
    expect(text).toContain(
      'membership                 <warning>stalled: not announcing VIPs or redirecting new flows; 1 alive; no response from any peer yet\n',
    )
    expect(text).toContain(
      'cluster key                aaaaaaaa (0 links), also accepted: bbbbbbbb (1 link); 5 nodes are allowed\n',
    )
  })

  test('shows the total memory and its parts', () => {
    const memory = { totalBytes: 150 << 20, daemonBytes: 110 << 20, mapsBytes: 35 << 20, helpersBytes: 5 << 20 }
    expect(renderStatus(status({ memory, flowTableEntries: 65_536 }), toned)).toMatch(
      /^memory +150 MiB \(daemon 110, eBPF maps 35, helper processes 5\); space for 65536 flows$/mu,
    )
  })

  test.each<[name: string, path: Partial<PathJson>, text: string]>([
    ['mac', {}, 'path to h2                 mac, 0.12 ms (common segment)\n'],
    [
      'a fallback from mac to ipip is a warning, and shows the MTU',
      { mode: 'ipip', mac: way('down'), why: 'no answer by mac for 12 s', tunnelMtu: 1_400 },
      'path to h2                 <warning>ipip, 0.12 ms, MTU 1400 (no answer by mac for 12 s)\n',
    ],
    [
      'ipip across segments is normal',
      { mode: 'ipip', mac: null, why: 'no common segment' },
      'path to h2                 ipip, 0.12 ms, MTU 1500 (no common segment)\n',
    ],
    [
      'nat behind a router shows the MTU, too',
      { mode: 'nat', mac: null, ipip: null, nat: way('up'), why: 'addressing: nat', tunnelMtu: 1_400 },
      'path to h2                 nat, 0.12 ms, MTU 1400 (addressing: nat)\n',
    ],
    [
      'no path is critical',
      { open: false, why: 'no answer by mac yet, no answer by ipip yet' },
      'path to h2                 <bad>closed (no answer by mac yet, no answer by ipip yet)\n',
    ],
    [
      'a peer that is not probed',
      { mac: null, ipip: null, why: 'not probed' },
      'path to h2                 mac (not probed)\n',
    ],
  ])('a path: %s', (_name, changes, text) => {
    expect(renderStatus(status({ paths: [path('h2', changes)] }), toned)).toContain(text)
  })

  test.each([
    [true, 'learned from peers'],
    [false, 'configured'],
  ])('shows the public address and its source: learned %s', (learned, who) => {
    const reachedAt = { address: '203.0.113.1', nodeAddress: '10.0.0.2', learned }
    expect(renderStatus(status({ reachedAt }), plain)).toContain(`203.0.113.1, ${who} (local address 10.0.0.2)`)
    expect(renderStatus(status(), plain)).not.toContain('public address')
  })

  test('shows the nat packet counter only if it is nonzero', () => {
    const packets = { ...status().packets, nat: 6, restored: 7 }
    expect(renderStatus(status({ packets }), plain)).toContain(
      'packets                    1 local, 2 by mac, 3 by ipip, 6 by nat, 4 decapsulated, 7 restored, 5 held, 3 dropped\n',
    )
  })

  test('with many paths, lists only the degraded ones', () => {
    const paths = Array.from({ length: 20 }, (_, i) => path(`h${i}`, i === 7 ? { open: false, why: 'cut' } : {}))
    const text = renderStatus(status({ paths }), plain)
    expect(text.split('\n').filter((line) => /^(?:path to|other paths) /u.test(line))).toEqual([
      'path to h7                 closed (cut)',
      'other paths                19 healthy',
    ])
  })

  test('a network partition produces a few lines, not hundreds', () => {
    const names = Array.from({ length: 100 }, (_, i) => `h${i}`)
    const paths = names.map((name, i) => path(name, i < 90 ? { open: false, why: 'cut' } : {}))
    const addresses = names.map((name, i) => ({
      address: `10.1.0.${i}`,
      homes: [name],
      announcer: i < 90 ? 'heir' : name,
      here: false,
      epoch: 2,
      forMs: 0,
      why: 'took over',
    }))
    const conditions = warningsOf(...names.map((name) => `${name}: something`))
    const lines = renderStatus(status({ paths, addresses, conditions }), plain).split('\n')
    expect(lines.length).toBeLessThan(100)
    expect(lines.filter((line) => /^(?:other|more) /u.test(line))).toEqual([
      'other VIPs                 74 more like the above, 10 on their preferred owner',
      'other paths                74 more like the above, 10 healthy',
      'more warnings              68; see dpr status --json',
    ])
  })

  test.each<[name: string, services: StatusJson['services'], text: RegExp]>([
    [
      'groups services with the same health',
      [
        { service: 'tcp/80', health: 'healthy', sinceMs: null, checked: true },
        { service: 'udp/53', health: 'healthy', sinceMs: null, checked: false },
        { service: 'tcp/443', health: 'healthy', sinceMs: 60_000, checked: true },
        { service: 'tcp/25', health: 'refused', sinceMs: 12_000, checked: true },
      ],
      /^services +tcp\/80, tcp\/443 healthy; udp\/53 not checked; <bad>tcp\/25 refused for 12\.0 s$/mu,
    ],
  ])('services: %s', (_name, services, text) => {
    expect(renderStatus(status({ services }), toned)).toMatch(text)
  })

  test('explains a fallback to the TUN datapath', () => {
    const datapathReason = 'addressing is nat, which takes the tun engine; nothing needs to be done'
    expect(renderStatus(status({ datapathReason }), toned)).toMatch(/^eBPF datapath +off: addressing is nat, which/mu)
    expect(renderStatus(status(), toned)).not.toContain('eBPF datapath')
  })

  test('shows a placeholder for missing values', () => {
    const bypass = { active: false, reason: 'datapath.bypass is false' }
    const workers = { count: 1, reason: 'no BPF' }
    const text = renderStatus(
      status({ localLimit: null, announces: [], homes: [], steering: 'open', bypass, workers }),
      toned,
    )
    expect(text).toMatch(/workers +<warning>1: no BPF\n/u)
    expect(text).toMatch(/bypass +off: datapath.bypass is false\n/u)
    expect(text).toContain('42 (not redirecting)')
    expect(text).toMatch(/announces +nothing/u)
    expect(text).toMatch(/preferred owner of +none/u)
    expect(text).toContain('<bad>open')
  })
})

test.each([
  [3_999, '4 kB'],
  [1_234_567, '1.2 MB'],
  [98_765_432_100, '99 GB'],
  [1.5e12, '1.5 TB'],
])('%i bytes are shown as %s', (bytes, text) => {
  expect(volume(bytes)).toBe(text)
})

test.each([
  [0, '0 ms'],
  [999.4, '999 ms'],
  [1_000, '1.0 s'],
  [59_900, '59.9 s'],
  [60_000, '1 min'],
  [3_599_999, '59 min'],
  [3_600_000, '1.0 h'],
  [86_400_000 * 3.5, '3 d'],
])('%i ms are shown as %s', (ms, text) => {
  expect(duration(ms)).toBe(text)
})
