import { describe, expect, it, onTestFinished } from 'vitest'
import { readDatapathState, sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import { ipNumber } from '../../../system/ip/ip-text.ts'
import type { Member, MemberRecord } from '../../../gossip/types.ts'
import { hostPlan } from '../../../node/state/host-plan.ts'
import { ServiceTable, serviceTableOf } from '../../../node/state/services/table.ts'
import { MemberHistory } from '../../../node/state/member-history.ts'
import { MemberIndex } from '../../../node/state/member-index.ts'
import { peersJson } from '../../../node/interfaces/status/status.ts'
import { HOST_ATTACHMENT, memberOf } from '../members.ts'
import { memoryOf, clusterStateOf, type Chosen } from '../cluster-states.ts'
import { snapshotMaker } from '../snapshots.ts'
import { configSchema, type Addressing, type Config } from '../../../node/base/config/keys.ts'
import { textsOf } from '../base/conditions.ts'

const P = '10.1.0.101'
const LAN_B = [{ segment: 'lan-b', address: '10.2.0.3', mac: '02:00:00:00:00:33', mtu: 1_500 }]
class Cluster {
  readonly shared = sharedCounters(sharedCountersBuffer())
  history = new MemberHistory(-1_000_000, 10_000)
  readonly #memory = memoryOf()
  nowMs = 0
  members: Member[] = [
    memberOf('h1', { homes: [P], announces: [{ address: P, epoch: 1 }], accepts: [P] }, { self: true }),
    memberOf('h2', { accepts: [P] }),
    memberOf('h3', { accepts: [P], attachments: LAN_B, gossipAddress: '10.2.0.3' }),
  ]

  look(changes: Partial<Chosen> = {}, history = this.history) {
    const { members, nowMs } = this
    return clusterStateOf(
      { members, engine: readDatapathState(this.shared), nowMs, ...changes },
      { ...this.#memory, history },
    )
  }

  snapshot(changes: Partial<Chosen> = {}) {
    return snapshotMaker()(this.look(changes))
  }

  replace(index: number, changes: Partial<Member>): void {
    this.members = this.members.map((m, i) => (i === index ? { ...m, ...changes } : m))
  }
}

describe('the cluster state', () => {
  it.each([
    [[1], ['nopreempt is set on h2, but the VIPs of h1 still fail back; set it on every node']],
    [[0], []],
  ])('warns if nopreempt is set, but not on a preferred owner: nodes %j', (places, warnings) => {
    const cluster = new Cluster()
    for (const place of places)
      cluster.replace(place, { record: { ...cluster.members[place]!.record, configured: { nopreempt: 'true' } } })
    expect(textsOf(cluster.look().conditions).filter((text) => text.includes('nopreempt'))).toEqual(warnings)
  })

  it('shares the Maglev table with the packet thread instead of copying it', () => {
    const { tables } = new Cluster().snapshot()
    const received = structuredClone(tables)
    const { hashTable } = tables[0]!
    const [first] = hashTable
    // Other tests get the same table from the cache.
    onTestFinished(() => void (hashTable[0] = first!))
    hashTable[0] = 999
    expect(received[0]!.hashTable[0]).toBe(999)
  })

  it('chooses mac on a shared segment and ipip between segments', () => {
    const { known } = new Cluster().look()
    expect(known.map(({ mode }) => mode)).toEqual(['self', 'mac', 'ipip'])
  })

  it('obeys a forced addressing mode; with mac, nodes on other segments are unreachable', () => {
    const forced = new Cluster()
    expect(forced.look({ addressing: 'ipip' }).known.map(({ mode }) => mode)).toEqual(['self', 'ipip', 'ipip'])
    const mac = forced.look({ addressing: 'mac' })
    expect(mac.known.map(({ mode }) => mode)).toEqual(['self', 'mac', undefined])
    expect(mac.known.map(({ policy }) => policy.reachable)).toEqual([true, true, false])
  })

  it('sends no flows to a node that does not accept the locally announced VIPs yet', () => {
    const cluster = new Cluster()
    cluster.replace(1, { record: { ...cluster.members[1]!.record, accepts: [] } })
    expect(cluster.look().known.map(({ policy }) => policy.reachable)).toEqual([true, false, true])
    expect(cluster.snapshot().members.map((m) => m?.eligible)).toEqual([true, false, true])
  })

  describe('a node without a listener on a VIP gets no clients of that VIP', () => {
    const P2 = '10.1.0.102'
    const web = { protocol: 'tcp', port: 80 } as const
    const all = { accepts: [P, P2], unserved: [] }
    const lacks = (...addresses: string[]): Partial<MemberRecord> => ({
      accepts: [P, P2],
      services: [{ ...web, health: 'refused' }],
      unserved: [{ ...web, health: 'healthy', addresses }],
    })
    const rows: [name: string, records: Partial<MemberRecord>[], atP: number[], atP2: number[]][] = [
      ['a peer', [all, lacks(P2), all], [0, 1, 2], [0, 2]],
      ['this node', [lacks(P2), all, all], [0, 1, 2], [1, 2]],
      ['all nodes, as when web and mail have separate VIPs', [lacks(P2), lacks(P2), lacks(P2)], [0, 1, 2], []],
      ['each VIP has its own servers, and one node owns both VIPs', [lacks(P2), lacks(P), lacks(P)], [0], [1, 2]],
    ]
    it.each(rows)('%s', (_name, records, atP, atP2) => {
      const cluster = new Cluster()
      const homes = { homes: [P, P2], announces: [P, P2].map((address) => ({ address, epoch: 1 })) }
      for (const [i, record] of records.entries()) {
        cluster.replace(i, { record: { ...cluster.members[i]!.record, ...(i === 0 && homes), ...record } })
      }
      const { tables, services } = cluster.snapshot({ announced: new Set([P, P2]) })
      const backendsAt = (vip: string): number[] => {
        const { table } = services.find(({ address }) => address === ipNumber(vip)) ?? services[0]!
        return [...new Set(tables[table]!.ring)].toSorted((a, b) => a - b)
      }
      expect([backendsAt(P), backendsAt(P2)]).toEqual([atP, atP2])
    })
  })

  it('never treats a router MAC as a node MAC, even if a peer advertises it', () => {
    const cluster = new Cluster()
    const { mac } = cluster.members[1]!.record.attachments[0]!
    const routers = { addresses: new Set(['10.1.0.254']), macs: new Set([mac]) }
    expect(cluster.snapshot().members[1]?.macs).toHaveLength(1)
    expect(cluster.snapshot({ routers }).members[1]?.macs).toEqual([])
    cluster.replace(1, { metAt: '10.1.0.254' })
    expect(cluster.snapshot({ routers }).members[1]?.macs, 'it is the router').toHaveLength(1)
  })

  it('marks peers that were reached at another address than they advertise', () => {
    const cluster = new Cluster()
    const { gossipAddress } = cluster.members[1]!.record
    cluster.replace(1, { metAt: gossipAddress })
    cluster.replace(2, { metAt: '10.9.0.9' })
    expect(cluster.snapshot().members.map((m) => m?.isElsewhere)).toEqual([undefined, undefined, true])
  })

  describe('IPv6 flows go to nodes that accept the locally announced VIPs and can reply', () => {
    const P6 = '2001:db8::1'
    const both = { accepts: [P, P6], routesIpv6: true }
    const rows: [name: string, h1: Partial<MemberRecord>, h3: Partial<MemberRecord>, ipv6: number[] | undefined][] = [
      ['all nodes qualify: one table', both, both, undefined],
      ['one node does not accept the VIP yet', both, { accepts: [P], routesIpv6: true }, [0, 1]],
      ['one node has no route to clients', both, { accepts: [P, P6] }, [0, 1]],
      [
        'one node listens only on IPv4',
        both,
        { ...both, services: [{ protocol: 'tcp', port: 80, health: 'healthy', ipv6: 'refused' }] },
        [0, 1],
      ],
      ['this node has no route', { accepts: [P, P6] }, both, [1, 2]],
    ]
    it.each(rows)('%s', (_name, h1, h3, ipv6) => {
      const cluster = new Cluster()
      const announces = [P, P6].map((address) => ({ address, epoch: 1 }))
      for (const [i, changes] of [{ homes: [P, P6], announces, ...h1 }, both, h3].entries()) {
        cluster.replace(i, { record: { ...cluster.members[i]!.record, ...changes } })
      }
      const { services, tables, members, addresses } = cluster.snapshot({ announced: new Set([P, P6]) })
      const ringOf = (table: number): number[] => [...new Set(tables[table]!.ring)].toSorted((a, b) => a - b)
      expect(addresses.map(({ address, role, ipv6: bytes }) => [address >>> 28, role, bytes?.length])).toEqual([
        [0, 'announcer', undefined],
        [14, 'announcer', 16],
      ])
      expect(members.map((member) => member?.eligible)).toEqual([true, true, true])
      expect(ringOf(services[0]!.table)).toEqual([0, 1, 2])
      const { ipv6Table } = services[0]!
      expect(ipv6Table === undefined ? undefined : ringOf(ipv6Table)).toEqual(ipv6)
    })

    it.each(['left', 'dead'] as const)(
      'a node that is %s and cannot serve IPv6 does not change the routing',
      (status) => {
        const cluster = new Cluster()
        for (const i of [0, 1])
          cluster.replace(i, { record: { ...cluster.members[i]!.record, ...both, homes: [P, P6] } })
        expect(cluster.snapshot().services).toEqual([{ protocol: 6, port: 80, isWeb: true, table: 0, ipv6Table: 1 }])
        cluster.replace(2, { status })
        const { services, tables } = cluster.snapshot()
        expect(services).toEqual([{ protocol: 6, port: 80, isWeb: true, table: 0, ipv6Table: 1 }])
        expect(tables[1]).toEqual({ ...tables[0], refusing: Uint16Array.of(2) })
      },
    )

    it('status names the nodes that get no IPv6 flows', () => {
      const cluster = new Cluster()
      const homes = [P, P6]
      cluster.replace(0, { record: { ...cluster.members[0]!.record, homes } })
      expect(textsOf(cluster.look().conditions)).toEqual([
        'h1, h2, h3 have no route to IPv6 clients: other nodes serve them',
      ])
      for (const i of [0, 1]) cluster.replace(i, { record: { ...cluster.members[i]!.record, ...both, homes } })
      expect(textsOf(cluster.look().conditions).at(-1)).toBe('h3 has no route to IPv6 clients: other nodes serve them')
    })

    it('there is no separate IPv6 table without IPv6 service addresses', () => {
      expect(new Cluster().snapshot().services).toEqual([{ protocol: 6, port: 80, isWeb: true, table: 0 }])
    })
  })

  it('warns about a node that may be behind 1:1 NAT', () => {
    const cluster = new Cluster()
    const own = [{ address: '10.1.0.2', inner: '250.1.0.2' }]
    const { record } = cluster.members[1]!
    cluster.replace(1, { record: { ...record, own }, metAt: '203.0.113.2' })
    expect(textsOf(cluster.look().conditions).at(-1)).toBe(
      'h2 advertises node IP 10.1.0.2, but peers reach it at 203.0.113.2: if it is behind 1:1 NAT, ' +
        'set reachedAt: 203.0.113.2 on h2',
    )
    cluster.replace(1, { record: { ...record, own }, metAt: '10.1.0.2' })
    expect(textsOf(cluster.look().conditions)).toEqual([])
  })

  it('announces a claimed VIP unless another claim outranks it', () => {
    const cluster = new Cluster()
    expect(cluster.look().announced).toEqual([P])
    const rival = { ...cluster.members[1]!.record, homes: [P], announces: [{ address: P, epoch: 2 }] }
    cluster.replace(1, { record: rival })
    const view = cluster.look()
    expect(view.announced).toEqual([])
    expect(textsOf(view.conditions)).toEqual([
      `${P} is configured on h1 and h2, but must be configured on only one node; h2 currently announces it`,
    ])
  })

  it('suggests a fix if the old id of a reinstalled host still lists its VIP', () => {
    const cluster = new Cluster()
    const { record } = cluster.members[1]!
    const old = memberOf('h2', { ...record, id: 'id-old', homes: ['10.1.0.102'] }, { status: 'dead' })
    cluster.replace(1, {
      record: { ...record, homes: ['10.1.0.102'], announces: [{ address: '10.1.0.102', epoch: 3 }] },
    })
    cluster.members.push(old)
    expect(textsOf(cluster.look().conditions)).toContain(
      '10.1.0.102 is configured on h2 and on a previous node named h2 that sends no gossip; h2 currently announces it; ' +
        'if h2 was reinstalled, run dpr peers forget h2 to remove the old entry',
    )
  })

  it('warns about two nodes with the same name', () => {
    const cluster = new Cluster()
    cluster.replace(1, { record: { ...cluster.members[1]!.record, name: 'h3' } })
    expect(textsOf(cluster.look().conditions)).toEqual(['2 nodes are named h3'])
  })

  it('warns about names that only look the same', () => {
    const cluster = new Cluster()
    cluster.replace(1, { record: { ...cluster.members[1]!.record, name: 'h\u200b3' } })
    expect(textsOf(cluster.look().conditions)).toEqual([
      String.raw`2 nodes have names that look like h3: some are spelled h\u200b3`,
    ])
  })

  it('remembers the flow count of a node at the time of its latest load report', () => {
    const cluster = new Cluster()
    const flowsTo = (): [number, number] => {
      const { policy } = cluster.look().known[1]!
      return [policy.myFlows, policy.myFlowsAtReport]
    }
    for (const [atMs, flows] of [
      [0, 0],
      [100, 10],
      [200, 20],
      [300, 30],
    ] as const) {
      cluster.nowMs = atMs
      cluster.shared.flowsByMember[1] = flows
      expect(flowsTo()).toEqual([flows, 0])
    }
    // The report was taken 150 ms ago, at 150 ms: flows that were sent from then on are not in it.
    cluster.replace(1, { reportVersion: 2, report: { load: 0.1, source: 'flows', ageMs: 150 } })
    expect(flowsTo()).toEqual([30, 10])
    cluster.nowMs = 400
    cluster.shared.flowsByMember[1] = 35
    expect(flowsTo()).toEqual([35, 10])
    // An address has moved, and twenty flows with it: 25 more than the report knows are there all the same.
    cluster.shared.flowsByMember[1] = 15
    cluster.shared.movedByMember[1] = -20
    expect(flowsTo()).toEqual([15, -10])
  })

  it('applies slow start to joining and recovering nodes, but not to those present at startup', () => {
    const cluster = new Cluster()
    cluster.look()
    cluster.replace(1, { status: 'dead' })
    cluster.nowMs = 5_000
    cluster.look()
    cluster.replace(1, { status: 'alive' })
    cluster.nowMs = 6_000
    expect(cluster.look().known[1]!.policy.eligibleForMs).toBe(0)
    cluster.nowMs = 9_000
    expect(cluster.look().known[1]!.policy.eligibleForMs).toBe(3_000)
    const fresh = new Cluster()
    const history = new MemberHistory(0, 10_000)
    expect(fresh.look({ nowMs: 100 }, history).known[1]!.policy.eligibleForMs).toBe(Infinity)
  })

  describe('nodes that may have the UDP flows of an anycast address after a change', () => {
    const START_MS = 1_000
    const anycast = {
      homes: ['10.1.0.102'],
      anycast: [{ address: '10.1.0.102', announced: true }],
      accepts: [P, '10.1.0.102'],
    }
    const begin = (isNew = false): Cluster => {
      const cluster = new Cluster()
      cluster.history = new MemberHistory(START_MS, 0, isNew)
      cluster.members = ['h1', 'h2', 'h3'].map((name, i) => memberOf(name, anycast, { self: i === 0 }))
      return cluster
    }
    const served = (cluster: Cluster, atMs: number) => {
      cluster.nowMs = START_MS + atMs
      return cluster.look({ announced: new Set() }).known.map(({ policy }) => policy.served)
    }

    it('none without an anycast address', () => {
      expect(new Cluster().look().known.map(({ policy }) => policy.served)).toEqual([undefined, undefined, undefined])
    })

    it('nodes present at startup, but not this node if it has just joined', () => {
      expect(served(begin(), 0)).toEqual([true, true, true])
      const joining = begin(true)
      expect(served(joining, 0), 'the cluster starts').toEqual([true, true, true])
      joining.replace(0, memberOf('h1', { ...anycast, incarnation: 100 }, { self: true }))
      expect(served(joining, 0)).toEqual([false, true, true])
      expect(served(joining, 29_000)).toEqual([false, true, true])
      expect(served(joining, 31_000)).toEqual([true, true, true])
    })

    it('a restarting node, and a joining node after half a minute', () => {
      const cluster = begin()
      cluster.replace(2, { status: 'dead' })
      served(cluster, 0)
      expect(served(cluster, 20_000)).toEqual([true, true, false])
      cluster.replace(1, { status: 'dead' })
      served(cluster, 50_000)
      cluster.replace(1, { status: 'alive' })
      cluster.replace(2, { status: 'alive' })
      expect(served(cluster, 52_000)).toEqual([true, true, false])
      expect(served(cluster, 83_000)).toEqual([true, true, true])
    })

    it('a draining node, for five seconds', () => {
      const cluster = begin()
      served(cluster, 0)
      cluster.replace(1, memberOf('h2', { ...anycast, draining: true }))
      expect(served(cluster, 21_000)).toEqual([true, true, true])
      expect(served(cluster, 25_900)).toEqual([true, true, true])
      expect(served(cluster, 26_100)).toEqual([true, false, true])
    })
  })

  it('records when a node started draining, unless it was draining when first seen', () => {
    const cluster = new Cluster()
    const since = () => {
      cluster.look()
      return ['id-h2', 'id-h3'].map((id) => cluster.history.drainingSinceMs(id))
    }
    cluster.replace(2, memberOf('h3', { accepts: [P], draining: true }))
    expect(since()).toEqual([undefined, undefined])
    cluster.nowMs = 5_000
    cluster.replace(1, memberOf('h2', { accepts: [P], draining: true }))
    expect(since()).toEqual([5_000, undefined])
    cluster.nowMs = 9_000
    expect(since()).toEqual([5_000, undefined])
    cluster.replace(1, memberOf('h2', { accepts: [P] }))
    cluster.replace(2, memberOf('h3', { accepts: [P] }))
    expect(since()).toEqual([undefined, undefined])
    cluster.nowMs = 12_000
    cluster.replace(2, memberOf('h3', { accepts: [P], draining: true }))
    expect(since()).toEqual([undefined, 12_000])
  })
})

describe('snapshot', () => {
  it('has the MAC and interface for mac, and the node IP for both modes', () => {
    const [self, b, c] = new Cluster().snapshot().members
    expect([self?.mode, b?.mode, c?.mode]).toEqual(['self', 'mac', 'ipip'])
    expect([b?.ifindex, [...b!.mac]]).toEqual([7, [2, 0, 0, 0, 0, 2]])
    expect([c?.ifindex, [...c!.mac], c?.address]).toEqual([0, [0, 0, 0, 0, 0, 0], 0x0a020003])
  })

  it.each([
    ['alive', undefined, true, 'forward'],
    ['suspect', undefined, false, 'forward'],
    ['dead', 'daemon-only', false, 'forward'],
    ['dead', 'silent', false, 'hold'],
    ['dead', 'silent', false, 'reset'],
  ] as const)('a node that is %s (%s): eligible %s, existing flows %s', (status, deadReason, eligible, existing) => {
    const cluster = new Cluster()
    cluster.replace(1, { status, ...(deadReason === undefined ? {} : { deadReason }) })
    const [self, member, other] = cluster.snapshot({
      existing: (id) => (id === 'id-h2' ? existing : 'forward'),
    }).members
    expect([member!.eligible, member!.existing]).toEqual([eligible, existing])
    expect([self!.existing, other!.existing]).toEqual(['forward', 'forward'])
  })

  it('has a new generation after a host reboot, and identifies the earlier generations', () => {
    const cluster = new Cluster()
    const generations = () => {
      const { generation, firstGeneration } = cluster.snapshot().members[1]!
      return [generation, firstGeneration]
    }
    expect(generations()).toEqual([1, undefined])
    const boot = (bootId: string): void => cluster.replace(1, { record: { ...cluster.members[1]!.record, bootId } })
    boot('boot-2')
    expect(generations()).toEqual([2, 1])
    // The member's daemon starts again, its host does not.
    cluster.replace(1, { record: { ...cluster.members[1]!.record, incarnation: 7 } })
    expect(generations()).toEqual([2, 1])
    boot('boot-3')
    expect(generations()).toEqual([3, 1])
    expect(cluster.look().known.map(({ index }) => index)).toEqual([0, 1, 2])
  })

  it('gives a reused index a new generation', () => {
    const cluster = new Cluster()
    const before = cluster.snapshot().members[1]!
    cluster.replace(1, { record: { ...cluster.members[1]!.record, id: 'id-new' } })
    const after = cluster.snapshot()
    const moved = after.members.find((m) => m?.id === 'id-new')!
    expect(after.members.indexOf(moved)).toBe(1)
    expect(moved.generation).toBeGreaterThan(before.generation)
  })

  it('is not replaced if only the lease would differ', () => {
    const cluster = new Cluster()
    let localLimit = 10
    const publish = snapshotMaker('above-average', { limit: () => localLimit })
    const first = publish(cluster.look())
    cluster.nowMs = 100
    expect(publish(cluster.look())).toBe(first)
    cluster.replace(1, { status: 'suspect' })
    expect(publish(cluster.look()).version).toBe(first.version + 1)
    localLimit = Infinity
    expect(publish(cluster.look())).toMatchObject({ version: first.version + 2, tables: [{ localLimit: Infinity }] })
  })
})

describe('host plan', () => {
  const NO_SERVICES = new ServiceTable([])
  const planned = (addressing: Addressing) => ({
    addressing,
    encryption: 'none' as Config['encryption'],
    tunnels: 'ip' as const,
    anycast: [] as string[],
    nodeAddress: '10.1.0.1',
    datapath: configSchema.shape.datapath.parse({}),
  })

  it('in NAT mode, has no MSS clamp and steers the service ports of the node IPs', () => {
    const cluster = new Cluster()
    const p3 = { ...cluster.members[2]!.record, homes: ['10.1.0.103'] }
    cluster.replace(2, { record: p3 })
    const services = serviceTableOf({ services: [{ protocol: 'tcp', port: 80 }] })
    expect(hostPlan(cluster.look(), [HOST_ATTACHMENT], planned('nat'), services)).toMatchObject({
      clamps: [],
      nodePorts: [{ protocol: 'tcp', port: 80 }],
    })
    expect(hostPlan(cluster.look(), [HOST_ATTACHMENT], planned('auto'), services).nodePorts).toBeUndefined()
  })

  it('with Kubernetes, opens only the service ports of each accepted VIP, in a stable order', () => {
    const at = (vip: string, protocol: 'tcp' | 'udp', port: number) => {
      return { name: `${vip} ${protocol}/${port}`, protocol, port, ports: [{ first: port, last: port }], vips: [vip] }
    }
    const services = [at(P, 'udp', 53), at(P, 'tcp', 443), at('10.1.0.200', 'tcp', 22), at(P, 'tcp', 80)]
    const planOf = (more: Pick<Config, 'kubernetes'>) =>
      hostPlan(new Cluster().look(), [HOST_ATTACHMENT], { ...planned('auto'), ...more }, new ServiceTable(services))
    expect(planOf({ kubernetes: configSchema.shape.kubernetes.parse({}) }).openPorts).toEqual([
      { address: P, protocol: 'tcp', port: 80 },
      { address: P, protocol: 'tcp', port: 443 },
      { address: P, protocol: 'udp', port: 53 },
    ])
    expect(planOf({})).not.toHaveProperty('openPorts')
  })

  it('leaves IPIP to the kernel only with Kubernetes and UDP tunnels', () => {
    const kubernetes = configSchema.shape.kubernetes.parse({})
    const configs: Partial<Config>[] = [{ kubernetes, tunnels: 'udp' }, { kubernetes }, { tunnels: 'udp' }]
    const plans = configs.map((more) =>
      hostPlan(new Cluster().look(), [HOST_ATTACHMENT], { ...planned('auto'), ...more }, NO_SERVICES),
    )
    expect(plans.map(({ interfaces }) => interfaces[0]!.hasForeignIpip)).toEqual([true, undefined, undefined])
  })

  it('accepts every service address, and clamps the MSS for VIPs on other segments', () => {
    const cluster = new Cluster()
    const homes = ['10.1.0.103', '2001:db8::103']
    cluster.replace(2, { record: { ...cluster.members[2]!.record, homes } })
    const plan = hostPlan(cluster.look(), [HOST_ATTACHMENT], planned('auto'), NO_SERVICES)
    expect(plan.vips).toEqual([P, ...homes])
    expect(plan.clamps).toEqual([
      { address: '10.1.0.103', mss: 1_440 },
      { address: '2001:db8::103', mss: 1_420 },
    ])
    expect(plan.interfaces).toEqual([{ name: 'eth0', ifindex: 7, mac: '02:00:00:00:00:01', address: '10.1.0.1' }])
  })

  it('lists anycast addresses separately, from any node and from the previous daemon', () => {
    const [spread, ordinary, ours, before] = ['10.1.0.102', '10.1.0.103', '10.1.0.104', '10.1.0.105'] as const
    const cluster = new Cluster()
    const { record } = cluster.members[2]!
    const anycast = [{ address: spread, announced: true }]
    cluster.replace(2, { record: { ...record, homes: [spread, ordinary, ours], anycast } })
    const config = { ...planned('auto'), anycast: [ours] }
    const plan = hostPlan(cluster.look(), [HOST_ATTACHMENT], config, NO_SERVICES, undefined, [before], [before])
    expect(plan.vips).toEqual([P, spread, ordinary, ours, before])
    expect(plan.anycast).toEqual([spread, ours, before])
  })

  it('omits leftover addresses if the cluster has reached its address limit', () => {
    const cluster = new Cluster()
    const homes = Array.from({ length: 1_024 }, (_, i) => `2001:db8::${(i + 1).toString(16)}`)
    cluster.members = Array.from({ length: 4 }, (_, i) =>
      memberOf(`h${i + 1}`, { homes: homes.slice(i * 256, (i + 1) * 256) }, { self: i === 0 }),
    )
    const kept = ['2001:db8::ffff']
    expect(
      hostPlan(cluster.look(), [HOST_ATTACHMENT], planned('auto'), NO_SERVICES, undefined, kept).vips,
    ).toHaveLength(1_024)
  })

  it('clamps an IPv6 address by 20 more bytes for the longer header', () => {
    const plan = hostPlan(new Cluster().look(), [HOST_ATTACHMENT], planned('auto'), NO_SERVICES, undefined, [
      '2001:db8::65',
    ])
    expect(plan.clamps).toEqual([{ address: '2001:db8::65', mss: 1_420 }])
  })

  it('with encryption, allows for the WireGuard overhead on all segments and steers the ingress device', () => {
    const cluster = new Cluster()
    const encryption = { scope: 'all', publicKey: 'x', port: 51_820 } as const
    cluster.replace(1, { record: { ...cluster.members[1]!.record, homes: ['10.1.0.102'], encryption } })
    const wgIngress = { name: 'dprwg0-in', ifindex: 9, mac: '02:00:00:00:00:99' }
    const config = { ...planned('auto'), encryption: 'cross-segment' as const }
    const plan = hostPlan(cluster.look(), [HOST_ATTACHMENT], config, NO_SERVICES, wgIngress)
    expect(plan.clamps).toEqual([{ address: '10.1.0.102', mss: 1_360 }])
    expect(plan.interfaces[1]).toEqual({ ...wgIngress, address: '10.1.0.1', isWgIngress: true })
    const apart = cluster.snapshot({ encryption: 'cross-segment' })
    expect(apart.members[1]).toMatchObject({ ifindex: 0, mode: 'ipip' })
  })
})

describe('peers', () => {
  it('include this node, with mode, flows and eligibility', () => {
    const cluster = new Cluster()
    cluster.shared.flowsByMember[1] = 4
    cluster.replace(2, { status: 'dead', deadReason: 'silent' })
    const peers = peersJson(cluster.look())
    expect(peers.map(({ name, mode, flows, eligible }) => [name, mode, flows, eligible])).toEqual([
      ['h1', 'self', 0, true],
      ['h2', 'mac', 4, true],
      ['h3', 'ipip', 0, false],
    ])
    expect(peers[2]!.deadReason).toBe('silent')
  })

  it('list only the anycast addresses that a node announces', () => {
    const cluster = new Cluster()
    const [out, kept] = ['203.0.113.10', '203.0.113.11']
    const anycast = [
      { address: out, announced: true },
      { address: kept, announced: false },
    ]
    cluster.replace(1, { record: { ...cluster.members[1]!.record, anycast } })
    expect(peersJson(cluster.look()).map((peer) => peer.anycast)).toEqual([undefined, [out], undefined])
  })

  it.each([
    ['drains', { draining: true }, true],
    ['restarts while draining', { draining: true, restartLeaseMs: 10_000 }, true],
    ['is stopping and has released all addresses', { draining: true, accepts: [] }, true],
    ['starts', { draining: true, restartLeaseMs: 10_000, accepts: [] }, false],
    ['restarts', { restartLeaseMs: 10_000 }, false],
    ['serves', {}, false],
  ])('show a node that %s', (_name, record, isDraining) => {
    const cluster = new Cluster()
    cluster.replace(1, memberOf('h2', { accepts: [P], ...record }))
    expect(peersJson(cluster.look())[1]!.draining).toBe(isDraining)
  })

  it('show which services a node does not have', () => {
    const cluster = new Cluster()
    const services = [80, 443].map((port) => ({ protocol: 'tcp' as const, port }))
    const both = services.map((service) => ({ ...service, health: 'refused' as const }))
    cluster.replace(1, { record: { ...cluster.members[1]!.record, services: both } })
    const peers = peersJson(cluster.look({ services }))
    expect(peers.map((peer) => peer.services.map(({ health, missing }) => [health, missing]))).toEqual([
      // This node itself has only one service in its record.
      [
        ['healthy', undefined],
        ['refused', true],
      ],
      [
        ['refused', undefined],
        ['refused', undefined],
      ],
      [
        ['healthy', undefined],
        ['refused', true],
      ],
    ])
  })
})

describe('a node that has left', () => {
  it('is still listed, but gets no flows', () => {
    const cluster = new Cluster()
    cluster.replace(1, { status: 'left' })
    const view = cluster.look()
    expect(peersJson(view)[1]).toMatchObject({
      status: 'left',
      mode: null,
      eligible: false,
    })
    expect(view.known[1]!.policy.reachable).toBe(false)
    expect(cluster.snapshot().members[1]).toBeUndefined()
  })
})

describe('the node index', () => {
  it('is kept while the node is a member, and allocation fails at the limit', () => {
    const index = new MemberIndex(2)
    expect([index.take('a', 'boot', 1)?.index, index.take('b', 'boot', 1)?.index, index.take('c', 'boot', 1)]).toEqual([
      0,
      1,
      undefined,
    ])
    expect(index.take('a', 'boot', 1)).toBe(index.take('a', 'boot', 1))
    index.keepOnly(new Set(['b']))
    expect(index.take('c', 'boot', 1)).toMatchObject({ index: 0, generation: 2 })
    expect(index.take('b', 'boot', 1)).toMatchObject({ index: 1, generation: 1 })
  })
})
