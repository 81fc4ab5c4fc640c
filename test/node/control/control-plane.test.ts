/** What the control loop publishes to the datapath, and when. Membership and datapath are recording fakes. */
import { assert, expect, describe, it } from 'vitest'
import { readDatapathState, sharedCounters, sharedCountersBuffer, COUNTER } from '../../../datapath/counters.ts'
import type { Datapath } from '../../../datapath/datapath.ts'
import { servedOf } from '../../../node/daemon/graceful-stop.ts'
import { linuxInterfaces } from '../../../node/host/linux/interfaces.ts'
import { linuxSockets } from '../../../node/host/linux/sockets.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { boottimeMs } from '../../../system/linux/libc.ts'
import type { SocketSource } from '../../../system/sockets/socket-reader.ts'
import { SocketList, type LocalSockets, type SocketScope } from '../../../system/sockets/local-sockets.ts'
import type { Snapshot, SnapshotTable } from '../../../datapath/snapshot.ts'
import type { MemberRecord, Member } from '../../../gossip/types.ts'
import { parseConfig } from '../../../node/base/config/config.ts'
import { ControlPlane } from '../../../node/control/control-plane.ts'
import { OwnSockets } from '../../../node/features/health/load/own-sockets.ts'
import { controlFigures, statusJson, type HostStatus } from '../../../node/interfaces/status/status.ts'
import { returningOf, untakenOf } from '../../../node/state/successors.ts'
import { RestartLeases } from '../../../node/state/restart-leases.ts'
import { OwnLoad } from '../../../node/features/health/load/own-load.ts'
import { ServiceStore } from '../../../node/state/services/store.ts'
import { serviceTableOf } from '../../../node/state/services/table.ts'
import { FakeMembership } from '../fake-membership.ts'
import { HOST_ATTACHMENT, memberOf } from '../members.ts'
import { Reachability } from '../../../node/features/reachability/reachability.ts'
import { fakeProber } from '../fake-prober.ts'

const P = '10.1.0.101'
class FakeDatapath implements Datapath {
  readonly kind = 'tun'
  readonly shared = sharedCounters(sharedCountersBuffer())
  snapshots: Snapshot[] = []
  leases: number[] = []

  publish(snapshot: Snapshot): void {
    this.snapshots.push(snapshot)
    this.leases.push(snapshot.leaseUntilMs)
  }
  setLinks(): void {}
  renewLease(untilMs: number): void {
    this.leases.push(untilMs)
  }
  activity() {
    const { activeFlows, counters, paths } = this.state()
    return {
      activeFlows,
      flowsStarted: counters.flowsLocal + counters.flowsRedirected + counters.flowsReceived,
      pathsVersion: paths?.version,
    }
  }
  state() {
    return readDatapathState(this.shared)
  }
  get latest(): Snapshot {
    return this.snapshots.at(-1)!
  }

  lists: LocalSockets[] = []
  reconcileLocal(sockets: LocalSockets): void {
    this.lists.push(sockets)
  }
  traceFlow = async () => assert.fail('nobody traces here')
  onHandshakes(): void {}
}

/** A kernel with one established socket on each service that it is asked about. */
class FakeSockets implements SocketSource {
  asked: SocketScope[] = []
  async list(scope: SocketScope): Promise<LocalSockets> {
    this.asked.push(scope)
    const list = new SocketList(scope, 0)
    for (const address of scope.addresses) {
      for (const port of scope.servicePorts) list.add(1, 2, address, port, 1)
    }
    return list.finish()
  }
  counters() {
    return { lists: this.asked.length, fromText: 0, translated: 0, interrupted: 0, ignored: 0, incomplete: 0 }
  }
  close(): void {}
}

interface NodeOptions {
  /** Whether rounds have not begun yet. */
  isStarting?: boolean
  ranges?: string
  nowMs?: () => number
  routesIpv6?: (interfaces: readonly number[]) => boolean
}

function node(
  policy = 'above-average',
  accepting = true,
  { ranges = '10.1.0.96/28', routesIpv6, isStarting = false, nowMs }: NodeOptions = {},
) {
  const membership = new FakeMembership([
    memberOf('h1', { homes: [P], announces: [{ address: P, epoch: 1 }], accepts: [P] }, { self: true }),
    memberOf('h2', { accepts: [P] }),
    memberOf('h3', { accepts: [P] }),
  ])
  const datapath = new FakeDatapath()
  const config = parseConfig(
    `name: h1
nodeAddress: 10.1.0.1
publishedRanges: [${ranges}]
published: [${P}]
services: [{ protocol: tcp, port: 80 }]
policy: { name: ${policy}, slowStartMs: 0 }
load: { fullAt: 100 }
`,
    'c.yaml',
  )
  const fakeSockets = new FakeSockets()
  const control: ControlPlane = new ControlPlane({
    config,
    services: new ServiceStore(serviceTableOf(config).all),
    attachments: [{ ...HOST_ATTACHMENT, interface: 'none0' }],
    bootId: 'b',
    membership,
    datapath,
    load: new OwnLoad({ config, reader: () => undefined, nowMs: boottimeMs() }),
    leases: new RestartLeases(),
    reachability: new Reachability({
      prober: fakeProber(),
      interfaces: linuxInterfaces,
      clusterState: () => control.clusterState,
      snapshot: () => control.published.snapshot,
      nowMs: nowMs ?? boottimeMs,
    }),
    routes: {
      ...linuxInterfaces.routes,
      ipv6: (interfaces) => ({ toClients: interfaces.length > 0 && routesIpv6?.(interfaces) === true, gateways: [] }),
    },
    nowMs: nowMs ?? boottimeMs,
  })
  const sockets = new OwnSockets({
    sockets: fakeSockets,
    datapath,
    scope: () => control.record.scope,
    counts: linuxSockets.counts,
    nowMs: boottimeMs,
  })
  if (accepting) control.setAccepted([P])
  control.setClaims({
    claims: [{ address: P, epoch: 1 }],
    reasons: new Map([[P, 'its home']]),
    announced: new Set([P]),
    ignoredClaims: new Map(),
    isPassive: false,
    formers: new Map(),
    lost: 0,
    withheld: new Set(),
  })
  if (!isStarting) control.runRound()
  return { membership, datapath, control, sockets, asked: fakeSockets.asked }
}

function ticks(control: ControlPlane, count: number): void {
  for (let i = 0; i < count; i++) control.runRound()
}

const figuresOf = ({ clusterState, published }: ControlPlane) =>
  controlFigures(clusterState, published, HOST, new FakeSockets().counters(), 0)
const statusOf = ({ clusterState, published }: ControlPlane) => statusJson(clusterState, published, HOST, 0)

describe('rounds', () => {
  it('each produce one immutable cluster state', () => {
    const { control, membership, datapath } = node()
    const { clusterState } = control
    datapath.shared.values[COUNTER.activeFlows] = 7
    datapath.shared.flowsByMember[1] = 7
    membership.change(membership.list.map((m, i) => (i === 1 ? { ...m, status: 'dead' } : m)))
    expect(control.clusterState).toBe(clusterState)
    expect([
      clusterState.known[1]!.status,
      clusterState.engine.activeFlows,
      clusterState.engine.flowsByMember[1],
    ]).toEqual(['alive', 0, 0])
    control.runRound()
    expect(control.clusterState.number).toBeGreaterThan(clusterState.number)
    expect([control.clusterState.known[1]!.status, control.clusterState.engine.activeFlows]).toEqual(['dead', 7])
    expect(() => Object.assign(clusterState, { number: 0 })).toThrow(TypeError)
  })

  it('are not needed for API requests: a starting daemon responds without publishing a snapshot', () => {
    const { control, membership, datapath } = node('above-average', true, { isStarting: true })
    expect(statusOf(control)).toMatchObject({ name: 'h1', members: { alive: 3 } })
    membership.change(membership.list.map((m, i) => (i === 1 ? { ...m, status: 'dead' } : m)))
    expect(control.latest().known[1]!.status).toBe('dead')
    expect(datapath.snapshots).toEqual([])
  })

  it('run on demand for an API request, so that the response is current', () => {
    const { control, datapath } = node()
    datapath.shared.values[COUNTER.packetsMac] = 7
    stall(10)
    expect(control.now().engine.counters.packetsMac).toBe(7)
  })

  it('are rare while traffic is light, but the datapath lease is still renewed', () => {
    let nowMs = boottimeMs()
    const { control, datapath, membership } = node('above-average', true, { nowMs: () => nowMs })
    const { values } = datapath.shared
    /** Counts the rounds in some seconds, with this many new flows per second. */
    const roundsIn = (seconds: number, flowsPerSecond: number): number => {
      const before = [control.clusterState.number, datapath.leases.length + datapath.snapshots.length] as const
      for (let tick = 0; tick < 10 * seconds; tick++) {
        nowMs += 100.001
        values[COUNTER.flowsLocal]! += flowsPerSecond / 10
        control.tick()
      }
      expect(datapath.leases.length + datapath.snapshots.length - before[1]).toBeGreaterThanOrEqual(10 * seconds)
      return control.clusterState.number - before[0]
    }
    const setPeer = (change: Partial<Member>) =>
      membership.change(membership.list.with(1, { ...membership.list[1]!, ...change }))
    membership.change(membership.list.map((one) => ({ ...one, report: { ...one.report, load: 0 } })))
    expect(roundsIn(2, 0), 'idle').toBe(2)
    expect(roundsIn(2, 50), 'soon after a membership change').toBeGreaterThanOrEqual(19)
    roundsIn(15, 50)
    expect(roundsIn(2, 50), 'light traffic').toBe(2)
    expect(roundsIn(2, 500), 'many new flows').toBeGreaterThanOrEqual(19)
    values[COUNTER.activeFlows] = 2
    expect(roundsIn(2, 50), 'flows in progress').toBe(20)
    values[COUNTER.activeFlows] = 0
    setPeer({ report: { load: 0.5, source: 'flows', ageMs: 0 } })
    roundsIn(15, 50)
    expect(roundsIn(2, 50), 'a busy peer').toBe(20)
    setPeer({ status: 'suspect' })
    expect(roundsIn(2, 0), 'somebody may be dead').toBe(20)
  })

  it('run immediately when a caller needs a changed membership', () => {
    const { control, membership } = node()
    const { clusterState } = control
    expect(control.latest()).toBe(clusterState)
    membership.change(membership.list.map((m, i) => (i === 1 ? { ...m, status: 'dead' } : m)))
    expect(control.latest().known[1]!.status).toBe('dead')
    expect(control.clusterState).toBe(control.latest())
  })

  it('never nest: a change during a round triggers the next round', () => {
    const { control, datapath } = node()
    const before = control.clusterState.number
    let told = 0
    control.setHandoff({
      version: 1,
      isWaiting: false,
      uncheckedReboots: [],
      flowMissesOf() {
        if (told++ === 0) control.published.setPolicy({ ...control.published.policy, name: 'local' })
        expect(() => control.runRound()).toThrow('must not nest')
        return { do: 'local' }
      },
    })
    control.runRound()
    expect(control.clusterState.number).toBe(before + 2)
    expect(datapath.latest.tables[0]!.localLimit).toBe(Infinity)
  })
})

describe('a route to IPv6 clients', () => {
  it('is advertised while it exists', () => {
    let isThere = true
    const asked: (readonly number[])[] = []
    const routesIpv6 = (interfaces: readonly number[]) => (asked.push(interfaces), isThere)
    const { control, membership } = node('ring', true, { ranges: '10.1.0.96/28, "2001:db8::/64"', routesIpv6 })
    expect(membership.record.at(-1)?.routesIpv6).toBe(true)
    expect(asked).toEqual([[HOST_ATTACHMENT.ifindex]])
    isThere = false
    control.record.followRoutes()
    expect(membership.record.at(-1)?.routesIpv6).toBeUndefined()
  })

  it('is not advertised without IPv6 service addresses', () => {
    const { control } = node('ring', true, { routesIpv6: () => assert.fail('nobody asks') })
    control.record.followRoutes()
  })
})

describe('nodes that have left', () => {
  const rows: { name: string; record: Partial<MemberRecord>; isGone: boolean }[] = [
    { name: 'after a clean stop: their flows are gone', record: { draining: true, accepts: [] }, isGone: true },
    {
      name: 'during a failed start: their kernel may still serve earlier flows',
      record: { draining: true, accepts: [], restartLeaseMs: 10_000 },
      isGone: false,
    },
    { name: 'while serving: their host was not cleaned up', record: { accepts: [P] }, isGone: false },
  ]
  it.each(rows)('$name', ({ record, isGone }) => {
    const { control, datapath, membership } = node()
    const [self, h2, h3] = membership.list
    membership.change([self!, { ...h2!, status: 'left', record: { ...h2!.record, ...record } }, h3!])
    control.runRound()
    expect([datapath.latest.members[1], datapath.latest.stopped]).toEqual([
      undefined,
      isGone ? [{ index: 1, generation: 1, firstGeneration: 1 }] : undefined,
    ])
  })
})

describe('the state needed for a stop', () => {
  it('lists the addresses that a peer could announce, the service ports and the drain timeout', () => {
    const { control, membership } = node()
    const [self, h2] = membership.list
    const served = (): unknown => servedOf(control.latest())
    expect(served()).toEqual({ ports: [80], shared: [P], anycast: [], local: [P], drainMs: 30_000 })
    membership.change([self!, { ...h2!, status: 'dead' }])
    expect(served()).toEqual({ ports: [80], shared: [P], anycast: [], local: [P], drainMs: 30_000 })
    const elsewhere = [{ segment: 'lan-b', address: '10.2.0.1', mac: '02:00:00:00:00:0b', mtu: 1_500 }]
    membership.change([self!, { ...h2!, record: { ...h2!.record, attachments: elsewhere } }])
    expect(served()).toEqual({ ports: [80], shared: [], anycast: [], local: [P], drainMs: 30_000 })
    membership.change([self!, { ...h2!, status: 'left' }])
    expect(served()).toEqual({ ports: [80], shared: [], anycast: [], local: [P], drainMs: 30_000 })
  })

  it('lists the restarting peers that can take over VIPs shortly', () => {
    const { control, membership } = node()
    const [self, h2] = membership.list
    expect([untakenOf(control.clusterState), returningOf(control.clusterState)]).toEqual([[P], []])
    membership.change([self!, { ...h2!, record: { ...h2!.record, draining: true } }])
    control.runRound()
    expect([untakenOf(control.clusterState), returningOf(control.clusterState)]).toEqual([[], []])
    membership.change([self!, { ...h2!, record: { ...h2!.record, draining: true, restartLeaseMs: 10_000 } }])
    control.runRound()
    expect([untakenOf(control.clusterState), returningOf(control.clusterState)]).toEqual([[P], ['h2']])
  })
})

describe('a round without changes', () => {
  it.each(['above-average', 'ring', 'hash', 'router', 'local'])(
    'renews the lease and publishes nothing: %s',
    (policy) => {
      const { control, datapath } = node(policy)
      const leases = datapath.leases.length
      ticks(control, 20)
      expect(datapath.snapshots).toHaveLength(1)
      expect(datapath.leases).toHaveLength(leases + 20)
      expect(datapath.leases.at(-1)).toBeGreaterThanOrEqual(datapath.leases[0]!)
    },
  )

  it('returns the same host plan object', () => {
    const { control, membership } = node()
    const { plan } = control.clusterState
    ticks(control, 3)
    expect(control.clusterState.plan).toBe(plan)
    membership.change(membership.list.map((member) => (member.self ? member : { ...member, status: 'dead' })))
    control.runRound()
    expect(control.clusterState.plan).not.toBe(plan)
    expect(control.clusterState.plan).toEqual(plan)
  })

  it.each(['above-average', 'ring', 'router'])('sends no new flows to a suspect node: %s', (policy) => {
    const { control, datapath, membership } = node(policy)
    const members = membership.list
    const places = (): number[] => datapath.latest.tables.flatMap(({ ring }) => [...ring])
    expect(datapath.latest.members[1]!.eligible).toBe(true)
    membership.change(members.map((m, i) => (i === 1 ? { ...m, status: 'suspect' } : m)))
    control.runRound()
    expect(places().filter((index) => index === 1)).toEqual([])
    // SYNs that are sent again, of handshakes on their way to the suspect, go elsewhere; flows that live there stay.
    expect(datapath.latest.members[1]).toMatchObject({ eligible: false, existing: 'forward' })
    membership.change(members)
    control.runRound()
    expect(datapath.latest.members[1]).toMatchObject({ eligible: true, existing: 'forward' })
  })

  it('keeps a suspect node in the Maglev tables until it is dead', () => {
    const { control, datapath, membership } = node('hash')
    const members = membership.list
    const become = (status: 'suspect' | 'dead'): void => {
      membership.change(members.map((m, i) => (i === 1 ? { ...m, status } : m)))
      control.runRound()
    }
    const [before] = datapath.latest.tables
    become('suspect')
    const [{ ring, hashTable }] = datapath.latest.tables as [SnapshotTable]
    expect([ring, hashTable]).toEqual([before!.ring, before!.hashTable])
    become('dead')
    expect(datapath.latest.tables[0]!.ring.includes(1)).toBe(false)
  })

  it('still reports the load', () => {
    const { control, membership, datapath } = node()
    datapath.shared.values[COUNTER.activeFlows] = 50
    control.runRound()
    expect(membership.loads.at(-1)).toEqual({ load: 0.5, source: 'flows', ageMs: 0 })
  })
})

describe('changes that publish a new snapshot', () => {
  const rows: { name: string; change: (node: ReturnType<typeof setUp>) => void }[] = [
    {
      name: 'a node becomes suspect',
      change: ({ membership }) =>
        membership.change(membership.list.map((m, i) => (i === 1 ? { ...m, status: 'suspect' } : m))),
    },
    {
      name: 'a load change makes another node the better choice',
      change: ({ membership }) => (membership.list[1]!.report.load = 0.9),
    },
    {
      name: 'a load report becomes stale',
      change: ({ membership }) => (membership.list[1]!.report.ageMs = 4_000),
    },
  ]
  function setUp() {
    const made = node()
    for (const [i, member] of made.membership.list.entries()) member.report.load = [0.5, 0.2, 0.4][i]!
    made.control.runRound()
    return made
  }
  it.each(rows)('$name', ({ change }) => {
    const made = setUp()
    const before = made.datapath.snapshots.length
    change(made)
    made.control.runRound()
    expect(made.datapath.snapshots).toHaveLength(before + 1)
    expect(made.datapath.latest.version).toBeGreaterThan(made.datapath.snapshots.at(-2)!.version)
    ticks(made.control, 3)
    expect(made.datapath.snapshots).toHaveLength(before + 1)
  })
})

describe('the local sockets', () => {
  it('are listed only for accepted addresses, and only while there are any', async () => {
    const { control, datapath, sockets, asked } = node('above-average', false)
    await sockets.correct(true, () => [80])
    expect(asked).toEqual([])
    control.setAccepted([P, '10.1.0.102'])
    await sockets.correct(true, () => [80])
    expect(asked.map(({ addresses, servicePorts }) => [[...addresses], [...servicePorts]])).toEqual([
      [[parseIpv4(P), parseIpv4('10.1.0.102')], [80]],
    ])
    expect(datapath.lists).toMatchObject([{ established: 2, complete: true, shownPorts: Uint16Array.of(80) }])
    // A list without these addresses would say that their flows are gone.
    control.record.leave()
    await sockets.correct(true, () => [80])
    expect(datapath.lists).toHaveLength(1)
    expect(sockets.counters().lists).toBe(1)
  })
})

describe('speculatively forwarded flow misses', () => {
  it('are expected for a while after steering starts and after a stall', () => {
    const { control, datapath, membership } = node('ring', false)
    control.runRound()
    expect(datapath.latest.guessesUntilMs).toBe(Infinity)
    control.setAccepted([P])
    control.runRound()
    const until = datapath.latest.guessesUntilMs!
    expect(until - boottimeMs()).toBeGreaterThan(10_000)
    ticks(control, 3)
    expect(datapath.latest.guessesUntilMs).toBe(until)
    membership.isStalled = true
    control.runRound()
    membership.isStalled = false
    control.runRound()
    expect(datapath.latest.guessesUntilMs).toBeGreaterThanOrEqual(until)
    expect(datapath.latest.guessesUntilMs).not.toBe(Infinity)
  })

  it('are expected again when a peer has taken over a VIP', () => {
    const { control, datapath } = node('ring')
    const until = datapath.latest.guessesUntilMs!
    control.setClaims({ ...control.clusterState.claims, claims: [], announced: new Set(), lost: 1 })
    control.runRound()
    expect(datapath.latest.guessesUntilMs).toBeGreaterThan(until)
  })
})

it('a starting node accepts no new flows, but shows as draining only if it was drained', () => {
  const { control, membership } = node('above-average', false, { isStarting: true })
  const starting = { draining: true, restartLeaseMs: 10_000, accepts: [] }
  membership.change(membership.list.map((m) => (m.self ? { ...m, record: { ...m.record, ...starting } } : m)))
  expect(figuresOf(control).draining).toBe(false)
  control.record.setDrained(true)
  expect(membership.list[0]!.record).toMatchObject(starting)
  control.runRound()
  expect(figuresOf(control).draining).toBe(true)
})

describe('a stalled node', () => {
  it('announces nothing and keeps new flows local until its cluster state is fresh', () => {
    const { control, datapath, membership } = node('router')
    expect(datapath.latest.addresses).toMatchObject([{ role: 'announcer' }])
    expect(datapath.latest.tables[0]).toMatchObject({ localLimit: 0 })
    const sure = datapath.latest
    membership.isStalled = true
    control.runRound()
    expect(datapath.latest.addresses).toMatchObject([{ role: 'other' }])
    expect(datapath.latest.tables[0]).toMatchObject({ localLimit: Infinity, hashTable: sure.tables[0]!.hashTable })
    expect([...datapath.latest.tables[0]!.ring]).toEqual([])
    expect(datapath.latest.members).toEqual(sure.members)
    expect(statusOf(control)).toMatchObject({ unsure: true, announces: [], localLimit: null })
    expect(figuresOf(control)).toMatchObject({
      isStale: true,
      announced: 0,
      vipCount: 1,
    })
    ticks(control, 3)
    expect(datapath.snapshots).toHaveLength(2)
    membership.isStalled = false
    control.runRound()
    expect(datapath.latest).toMatchObject({ version: 3, addresses: sure.addresses })
    expect(statusOf(control)).toMatchObject({
      unsure: false,
      announces: [P],
      services: [{ service: 'tcp/80', health: 'healthy', sinceMs: null, checked: false }],
    })
  })

  it('keeps a stateless table unchanged, because existing flows would move', () => {
    const { control, datapath, membership } = node('hash')
    const before = datapath.latest.tables
    membership.isStalled = true
    control.runRound()
    expect(datapath.latest.tables).toEqual(before)
    expect(datapath.latest.addresses).toMatchObject([{ role: 'other' }])
  })

  it('detects the stall before gossip does, also in rounds that follow at once', () => {
    let nowMs = 1_000
    const { control, datapath } = node('router', true, { nowMs: () => nowMs })
    nowMs += 800
    for (let round = 0; round < 2; round++) {
      control.runRound()
      expect(datapath.latest.addresses).toMatchObject([{ role: 'other' }])
    }
    nowMs += 200
    control.runRound()
    expect(datapath.latest.addresses).toMatchObject([{ role: 'announcer' }])
  })
})

const HOST: HostStatus = {
  steering: 'on',
  pid: process.pid,
  datapath: 'tun',
  datapathReason: null,
  hook: null,
  bypass: { active: true },
  workers: { count: 1 },
  encryption: null,
  keys: [],
  hashKey: '',
  allowed: null,
  checks: [],
  isPolicySet: false,
  isReachLearned: false,
  conditions: [],
}

/** Blocks this thread, as a stopped or starved process is blocked. */
function stall(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
}
