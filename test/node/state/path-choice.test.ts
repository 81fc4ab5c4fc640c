/** Path selection: from probe results to the forwarding mode, the ring and the `dpr status` text. */
import { describe, expect, it } from 'vitest'
import { readDatapathState, sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import type { DatapathPaths, PathState } from '../../../datapath/paths/path-states.ts'
import type { Attachment, Encryption, Member } from '../../../gossip/types.ts'
import { choosePath, allowedPathsTo } from '../../../node/state/path-choice.ts'
import { countPaths, pathsJson, pathConditions } from '../../../node/interfaces/status/path-report.ts'
import { buildCluster } from '../../../node/routing/snapshot-builder.ts'
import { path, way } from '../interfaces/api/control-fixtures.ts'
import { HOST_ATTACHMENT, memberOf } from '../members.ts'
import { found, memoryOf, clusterStateOf, type Chosen } from '../cluster-states.ts'
import type { Addressing, Config } from '../../../node/base/config/keys.ts'
import { textsOf } from '../base/conditions.ts'

const P = '10.1.0.101'
const theirs: Attachment = { segment: 'lan-a', address: '10.1.0.2', mac: '02:00:00:00:00:02', mtu: 1_500 }
const LINK = { ours: HOST_ATTACHMENT, theirs }
const HOLDER = { index: 1, generation: 1 }

const ways = (addressing: Addressing = 'auto', encryption: Config['encryption'] = 'none', theirs?: Encryption) =>
  allowedPathsTo(LINK, { addressing, encryption }, theirs === undefined ? {} : { encryption: theirs })

describe('UDP tunnels', () => {
  it.each<[own: Config['tunnels'], theirs: number | undefined, encryption: 'none' | 'all', port: number | undefined]>([
    ['udp', 7_700, 'none', 7_700],
    ['udp', undefined, 'none', undefined],
    ['ip', 7_700, 'none', undefined],
    ['udp', 7_700, 'all', undefined],
  ])('local %s, peer port %s, encryption %s: %s', (tunnels, tunnelPort, encryption, port) => {
    const record = {
      ...(tunnelPort !== undefined && { tunnelPort }),
      ...(encryption !== 'none' && { encryption: { scope: encryption, publicKey: 'x', port: 1 } }),
    }
    expect(allowedPathsTo(undefined, { addressing: 'auto', encryption, tunnels }, record).tunnelPort).toBe(port)
  })
})

describe('the path to a peer on the same L2 segment', () => {
  it.each<[mac: PathState, ipip: PathState, last: 'mac' | 'ipip' | undefined, chosen: string]>([
    ['up', 'up', undefined, 'mac open'],
    ['up', 'down', 'ipip', 'mac open'],
    ['down', 'up', 'mac', 'ipip open'],
    ['unknown', 'up', undefined, 'ipip open'],
    ['unknown', 'unknown', undefined, 'mac closed'],
    ['down', 'down', undefined, 'mac closed'],
    ['down', 'down', 'mac', 'mac closed'],
    ['down', 'down', 'ipip', 'ipip closed'],
    ['down', 'unknown', 'ipip', 'ipip closed'],
  ])('mac %s, ipip %s, last %s: %s', (mac, ipip, last, chosen) => {
    const { mode, open } = choosePath(ways(), found(mac, ipip), true, HOLDER, last)
    expect(`${mode} ${open ? 'open' : 'closed'}`).toBe(chosen)
  })

  it.each<['mac' | 'ipip', PathState, PathState, string]>([
    ['mac', 'down', 'up', 'mac closed'],
    ['mac', 'up', 'down', 'mac open'],
    ['ipip', 'up', 'down', 'ipip closed'],
    ['ipip', 'down', 'up', 'ipip open'],
  ])('addressing %s, mac %s, ipip %s: %s', (addressing, mac, ipip, chosen) => {
    const { mode, open } = choosePath(ways(addressing), found(mac, ipip), true, HOLDER, undefined)
    expect(`${mode} ${open ? 'open' : 'closed'}`).toBe(chosen)
  })

  it.each<[string, macAnswerMs: number, ipipSinceMs: number, ipipAnswerMs: number, chosen: string]>([
    ['ipip was last probed earlier', 5_000, 100, 1_000, 'mac closed'],
    ['the peer crashed just after a reply by ipip', 5_000, 100, 5_900, 'mac closed'],
    ['the peer has restarted, and ipip replies first', 5_000, 9_000, 9_500, 'mac closed'],
    ['the peer has restarted, and mac needs more replies to come up', 11_000, 9_000, 11_000, 'mac closed'],
    ['ipip keeps replying', 5_000, 100, 6_500, 'ipip open'],
    ['only ipip recovers', 5_000, 9_000, 10_500, 'ipip open'],
  ])('mac is down, and %s', (_, macAnswerMs, ipipSinceMs, ipipAnswerMs, chosen) => {
    const probed = found('down', 'up').member(HOLDER.index, HOLDER.generation)!
    const member = () => ({
      ...probed,
      mac: { ...probed.mac, lastAnswerMs: macAnswerMs },
      ipip: { ...probed.ipip, answeringSinceMs: ipipSinceMs, lastAnswerMs: ipipAnswerMs },
    })
    const { mode, open } = choosePath(ways(), { version: 1, member }, true, HOLDER, 'mac')
    expect(`${mode} ${open ? 'open' : 'closed'}`).toBe(chosen)
  })

  it('ignores probe results for a previous node with the same index', () => {
    expect(choosePath(ways(), found('up', 'up', 2), true, HOLDER, undefined).open).toBe(false)
  })

  it('is the configured mode, and open, if nothing is probed', () => {
    for (const [paths, isProbed] of [
      [undefined, true],
      [found('down', 'down'), false],
    ] as const) {
      expect(choosePath(ways(), paths, isProbed, HOLDER, undefined)).toEqual({
        mode: 'mac',
        open: true,
        probed: undefined,
      })
    }
  })
})

describe('the encryption scope', () => {
  const theirs = (scope: Encryption['scope']): Encryption => ({ scope, publicKey: 'x', port: 51_820 })
  it.each<[own: Config['encryption'], theirs: Encryption | undefined, between: string, modes: string[]]>([
    ['none', undefined, 'none', ['mac', 'ipip']],
    ['none', theirs('all'), 'none', []],
    ['all', undefined, 'none', []],
    ['cross-segment', undefined, 'none', ['mac']],
    ['cross-segment', theirs('cross-segment'), 'cross-segment', ['mac', 'ipip']],
    ['cross-segment', theirs('all'), 'all', ['ipip']],
    ['all', theirs('cross-segment'), 'all', ['ipip']],
    ['all', theirs('all'), 'all', ['ipip']],
  ])('local %s, peer %o: %s', (own, encryption, between, modes) => {
    expect(ways('auto', own, encryption)).toMatchObject({ encryption: between, modes })
  })
})

const NEW = { min: 2, max: 2 }

class Cluster {
  readonly #memory = memoryOf()
  readonly counters = sharedCounters(sharedCountersBuffer())
  paths: DatapathPaths | undefined = found('up', 'up')
  nowMs = 10_000
  members: Member[] = [
    memberOf('h1', { homes: [P], announces: [{ address: P, epoch: 1 }], accepts: [P], protocol: NEW }, { self: true }),
    memberOf('h2', { accepts: [P], protocol: NEW }),
  ]

  look(changes: Partial<Chosen> = {}) {
    const { members, nowMs, paths } = this
    const state = readDatapathState(this.counters)
    const datapath = paths === undefined ? state : { ...state, paths }
    return clusterStateOf({ members, engine: datapath, nowMs, ...changes }, this.#memory)
  }

  member(changes: Partial<Chosen> = {}) {
    return buildCluster(this.look(changes), () => ({ do: 'local' })).members[1]!
  }

  become(changes: Partial<Member>, record: Partial<Member['record']> = {}): void {
    const [self, peer] = this.members as [Member, Member]
    this.members = [self, { ...peer, ...changes, record: { ...peer.record, ...record } }]
  }
}

describe('the snapshot', () => {
  it('probes both modes at a locally announced VIP, and always includes the MAC and interface', () => {
    const cluster = new Cluster()
    cluster.paths = found('down', 'up')
    expect(cluster.member()).toMatchObject({
      mode: 'ipip',
      eligible: true,
      ifindex: 7,
      mac: Uint8Array.from([2, 0, 0, 0, 0, 2]),
      probe: { mac: true, ipip: true, address: 0x0a010065 },
    })
    expect(cluster.member({ addressing: 'mac' }).probe).toMatchObject({ mac: true, ipip: false })
    expect(cluster.member({ addressing: 'ipip' }).probe).toMatchObject({ mac: false, ipip: true })
  })

  it('excludes a node without a working path from the ring; existing flows use the last working mode', () => {
    const cluster = new Cluster()
    cluster.paths = found('down', 'up')
    cluster.look()
    cluster.paths = found('down', 'down')
    expect(cluster.member()).toMatchObject({ eligible: false, existing: 'forward', mode: 'ipip' })
    expect(cluster.look().known[1]!.policy.reachable).toBe(false)
    cluster.become({ status: 'dead', deadReason: 'daemon-only' })
    expect(cluster.member(), 'nobody answers there any more').toMatchObject({ mode: 'ipip', existing: 'forward' })
  })

  it('probes the node verified at a node IP, not another node that advertises the same IP', () => {
    const cluster = new Cluster()
    const { gossipAddress } = cluster.members[1]!.record
    const maliciousNode = memberOf('h3', { accepts: [P], gossipAddress, protocol: NEW }, { metAt: '10.1.0.9' })
    cluster.become({ metAt: gossipAddress })
    cluster.members.push(maliciousNode)
    expect(cluster.member().probe).toBeDefined()
    cluster.become({ metAt: '10.1.0.9' })
    cluster.members.push({ ...maliciousNode, metAt: gossipAddress })
    expect(cluster.member().probe).toBeUndefined()
  })

  it.each<[string, Partial<Member>, Partial<Member['record']>, probed: boolean]>([
    ['alive', {}, {}, true],
    ['suspect', { status: 'suspect' }, {}, true],
    ['draining, because its flows still need a path', {}, { draining: true }, true],
    ['dead, because only gossip may be blocked', { status: 'dead', deadReason: 'silent' }, {}, true],
    ['without any locally steered address', {}, { accepts: ['10.1.0.110'] }, false],
  ])('probe decision for a node that is %s', (_name, changes, record, probed) => {
    const cluster = new Cluster()
    cluster.become(changes, record)
    expect(cluster.member().probe !== undefined).toBe(probed)
  })

  it('a node whose path recovers goes through slow start', () => {
    const cluster = new Cluster()
    cluster.paths = found('down', 'down')
    cluster.look()
    cluster.paths = found('up', 'up')
    cluster.nowMs += 1_000
    cluster.look()
    cluster.nowMs += 3_000
    expect(cluster.look().known[1]!.policy.eligibleForMs).toBe(3_000)
  })
})

describe('NAT mode', () => {
  it.each<[nat: PathState, restores: boolean | undefined, chosen: string, why: string]>([
    ['up', true, 'nat open', 'addressing: nat'],
    ['down', true, 'nat closed', 'no probe reply over nat for 5 s'],
    ['unknown', true, 'nat closed', 'no probe reply over nat yet'],
    ['up', undefined, 'undefined closed', 'the peer does not use addressing: nat'],
    ['up', false, 'undefined closed', 'the peer does not use addressing: nat'],
  ])('nat %s, restores %s: %s, regardless of mac and ipip', (nat, restores, chosen, why) => {
    const cluster = new Cluster()
    cluster.become({}, restores === undefined ? {} : { restores })
    cluster.paths = found('up', 'up', 1, nat)
    const view = cluster.look({ addressing: 'nat' })
    const { path, policy } = view.known[1]!
    expect(`${path?.mode} ${path?.open === true ? 'open' : 'closed'}`).toBe(chosen)
    expect(policy.reachable).toBe(path?.open)
    expect(pathsJson(view)).toMatchObject([{ why, mac: null, ipip: null, tunnelMtu: null }])
    expect(textsOf(view.conditions)).toEqual(
      restores === true
        ? []
        : ['h2 lacks addressing: nat, which this node has; no connections are redirected between it and this node'],
    )
  })

  it('sends frames to the MAC on a shared segment, and routed packets to the node IP with MTU discovery', () => {
    const cluster = new Cluster()
    cluster.become({}, { restores: true })
    cluster.paths = found('unknown', 'unknown', 1, 'up')
    expect(cluster.member({ addressing: 'nat' })).toMatchObject({
      mode: 'nat',
      ifindex: 7,
      mac: Uint8Array.from([2, 0, 0, 0, 0, 2]),
      probe: { mac: false, ipip: false, nat: true, address: 0x0a010065 },
    })
    cluster.become(
      {},
      { attachments: [{ segment: 'lan-b', address: '10.2.0.2', mac: '02:00:00:00:00:22', mtu: 1_500 }] },
    )
    const view = { addressing: 'nat' } as const
    expect(cluster.member(view)).toMatchObject({ mode: 'nat', ifindex: 0, mac: new Uint8Array(6) })
    expect(pathsJson(cluster.look(view))).toMatchObject([{ mode: 'nat', tunnelMtu: 1_400 }])
    expect(countPaths(cluster.look(view)).peers).toEqual({ mac: 0, ipip: 0, nat: 1, closed: 0 })
  })

  it('is advertised, and nodes in another mode do not redirect to it; draining nodes cause no warning', () => {
    const cluster = new Cluster()
    cluster.become({}, { restores: true })
    expect(textsOf(cluster.look().conditions)).toEqual([
      'h2 has addressing: nat, but this node has addressing: auto; ' +
        'no connections are redirected between it and this node',
    ])
    cluster.become({}, { restores: true, draining: true })
    expect(textsOf(cluster.look().conditions)).toEqual([])
  })
})

describe('path status text', () => {
  it.each<[PathState, PathState, 'auto' | 'mac' | 'ipip', why: string, warned: boolean]>([
    ['up', 'up', 'auto', 'same L2 segment', false],
    ['down', 'up', 'auto', 'no probe reply over mac for 5 s', false],
    ['unknown', 'up', 'auto', 'no probe reply over mac yet', false],
    ['down', 'down', 'auto', 'no probe reply over mac for 5 s, no probe reply over ipip for 5 s', true],
    ['down', 'unknown', 'auto', 'no probe reply over mac for 5 s, no probe reply over ipip yet', false],
    ['down', 'up', 'mac', 'no probe reply over mac for 5 s', true],
    ['up', 'up', 'ipip', 'addressing: ipip', false],
  ])('mac %s, ipip %s, addressing %s: %s', (mac, ipip, addressing, why, warned) => {
    const cluster = new Cluster()
    cluster.paths = found(mac, ipip)
    const paths = pathsJson(cluster.look({ addressing }))
    expect(paths.map((path) => path.why)).toEqual([why])
    expect(textsOf(pathConditions(paths))).toEqual(
      warned ? [`packets do not reach h2 from this node (${why}): no new flows are redirected to it`] : [],
    )
  })

  it('names the UDP port that a failed UDP tunnel needs', () => {
    const closed = path('h2', {
      mode: 'ipip',
      open: false,
      ipip: way('down'),
      mac: null,
      why: 'silence',
      tunnelPort: 7_600,
    })
    expect(textsOf(pathConditions([closed]))).toEqual([
      'packets do not reach h2 from this node (silence): no new flows are redirected to it. UDP port 7600 must be open in both directions',
    ])
  })

  it('combines many unreachable peers into one line', () => {
    const paths = Array.from({ length: 100 }, (_, i) => path(`h${i}`, { open: false, mac: way('down') }))
    expect(textsOf(pathConditions(paths))).toEqual([
      'packets do not reach h0, h1, h2, h3, h4 and 95 more from this node: no new flows are redirected to them',
    ])
  })

  it('omits ages, round-trip times and MTUs that are unknown', () => {
    const cluster = new Cluster()
    cluster.paths = found('down', 'unknown')
    expect(pathsJson(cluster.look({ nowMs: 10_400 }))).toEqual([
      {
        name: 'h2',
        mode: 'mac',
        encrypted: false,
        open: false,
        why: 'no probe reply over mac for 5 s, no probe reply over ipip yet',
        mac: { state: 'down', answerAgeMs: 5_400, rttMicros: null },
        ipip: { state: 'unknown', answerAgeMs: null, rttMicros: null },
        nat: null,
        tunnelMtu: 1_400,
      },
    ])
    cluster.paths = undefined
    expect(pathsJson(cluster.look({ nowMs: 10_400 }))).toEqual([
      {
        name: 'h2',
        mode: 'mac',
        encrypted: false,
        open: true,
        why: 'not probed',
        mac: null,
        ipip: null,
        nat: null,
        tunnelMtu: null,
      },
    ])
  })

  it('counts live peers by forwarding mode', () => {
    const cluster = new Cluster()
    cluster.paths = found('down', 'up')
    expect(countPaths(cluster.look())).toEqual({
      ways: {
        mac: { up: 0, down: 1, unknown: 0 },
        ipip: { up: 1, down: 0, unknown: 0 },
        nat: { up: 0, down: 0, unknown: 0 },
      },
      peers: { mac: 0, ipip: 1, nat: 0, closed: 0 },
      rttMicros: [],
    })
    cluster.become({ status: 'dead' })
    expect(countPaths(cluster.look()).peers).toEqual({ mac: 0, ipip: 0, nat: 0, closed: 0 })
  })
})

describe('a tunnel with an MTU below 1,280 bytes', () => {
  const IPV6 = '2001:db8::101'
  function look(paths: DatapathPaths): ReturnType<Cluster['look']> {
    const cluster = new Cluster()
    const vips = [P, IPV6]
    const [self, peer] = cluster.members as [Member, Member]
    const record = { ...self.record, homes: vips, accepts: vips, routesIpv6: true }
    cluster.members = [{ ...self, record }, peer]
    cluster.become({}, { accepts: vips, routesIpv6: true })
    cluster.paths = paths
    return cluster.look()
  }
  const NARROW =
    'the tunnel MTU to h2 is below the IPv6 minimum of 1,280 bytes: this node redirects no IPv6 connections to it'

  it.each([
    ['is closed only to IPv6', found('down', 'up', 1, 'unknown', 1_299), true],
    ['is measured without the outer header', found('down', 'up', 1, 'unknown', 1_300), false],
    ['matters only if it is in use', found('up', 'up', 1, 'unknown', 1_299), false],
    ['is assumed large enough until it is measured', found('down', 'up', 1, 'unknown', 0), false],
  ])('%s', (_name, paths, isClosed) => {
    const { known, services, conditions } = look(paths)
    const { group, ipv6Group } = services.states[0]!
    expect([known[1]!.policy.reachable, group.backends.get(1)?.health]).toEqual([true, 'healthy'])
    expect([known[1]!.hasIpv6, ipv6Group!.backends.get(1)?.health]).toEqual(
      isClosed ? [false, undefined] : [true, 'healthy'],
    )
    expect(textsOf(conditions).includes(NARROW)).toBe(isClosed)
  })
})
