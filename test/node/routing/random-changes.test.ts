/**
 * After any sequence of changes, the tables in the datapath's memory equal those of the full computation (oracle.ts).
 * Set ROUTING_SEED to try other sequences.
 */
import { isDeepStrictEqual } from 'node:util'
import { expect, it } from 'vitest'
import * as at from '../../../datapath/kernel/state/layout.ts'
import type { Member, MemberRecord } from '../../../gossip/types.ts'
import { MemoryDatapath } from '../../../lab/bench/control/memory-datapath.ts'
import { SnapshotPublisher } from '../../../node/routing/snapshot-publisher.ts'
import { advertise, type Serving } from '../../../node/state/services/advertised.ts'
import type { Health, Service } from '../../../node/state/services/service.ts'
import { ServiceStore, type SourcedService } from '../../../node/state/services/store.ts'
import { ClusterStateBuilder } from '../../../node/state/cluster-state-builder.ts'
import type { ClusterState } from '../../../node/state/cluster-state.ts'
import { NO_EJECTIONS, poolKey } from '../../../node/state/inputs.ts'
import { RestartLeases } from '../../../node/state/restart-leases.ts'
import { ipNumber } from '../../../system/ip/ip-text.ts'
import { factsOf } from '../cluster-states.ts'
import { memberOf } from '../members.ts'
import { fullRouting, type HealthChanges, type Table } from './oracle.ts'

const VIPS = ['10.1.0.101', '10.1.0.102', '2001:db8::1']
const HEALTH = ['healthy', 'healthy', 'failing', 'refused'] as const
const CHANGES = 10_000

interface Size {
  services: number
  nodes: number
  /** The first services are from the file, and the others have backends. */
  gossiped: number
}

interface Own {
  health: Map<string, Health>
  ipv6Health: Map<string, Health>
  unserved: Serving['unserved']
  shares: Map<string, number>
}

/** A cluster that changes at random, and the routing of its first node. */
class Simulation {
  readonly datapath = new MemoryDatapath()
  readonly #store = new ServiceStore()
  readonly #size: Size
  readonly #builder
  readonly #publisher
  readonly #members = new Map<number, Member>()
  readonly #serving = new Map<number, Own>()
  #facts = factsOf({ members: [], announced: new Set(VIPS) })
  #changes: HealthChanges = new Map()
  #seed = Number(process.env['ROUTING_SEED'] ?? 1)
  #clockMs = 0

  constructor(size: Size) {
    this.#size = size
    const [leases, left] = [new RestartLeases(), { served: [], anycast: [] }]
    this.#builder = new ClusterStateBuilder({ startedMs: 0, slowStartMs: 0, leases, left, onOwnerChange: () => {} })
    this.#publisher = new SnapshotPublisher({
      datapath: this.datapath,
      policy: this.#facts.config.policy,
      load: { limit: () => undefined },
      requests: { balance: (_, view) => view, state: undefined },
      seedOf: () => 0,
      changed: () => {},
      // A round has time for about five tables.
      nowMs: () => (this.#clockMs += 4),
    })
    for (let place = 0; place < size.services; place++) this.#define(place)
    for (let node = 0; node < size.nodes; node++) this.#join(node)
  }

  /** @param rare the probability of a change that concerns more than the backend nodes of one service */
  change(rare: number): void {
    const [node, peer] = [this.#below(this.#size.nodes), 1 + this.#below(this.#size.nodes - 1)]
    const place = this.#below(this.#size.services)
    const name = `s${place}`
    const record = (fields: Partial<MemberRecord>) =>
      this.#edit(node, (member) => ({ record: { ...member.record, ...fields } }))
    const serving = (edit: (own: Own) => unknown) =>
      this.#members.has(node) && (edit(this.#serving.get(node)!), this.#advertise(node))
    const gossiped = `s${this.#below(this.#size.gossiped)}`
    const changes = [
      () => this.#define(place),
      () => this.#store.remove(name),
      () => this.#store.replace(this.#stored().toReversed()),
      () => this.#join(node),
      () => this.#members.delete(peer) && this.#bump(),
      () => this.#edit(peer, () => ({ status: this.#one(['alive', 'alive', 'suspect', 'dead', 'left']) })),
      () => record({ draining: this.#below(3) === 0 }),
      () => record({ capacity: 1 + this.#below(2), capacityFlows: this.#one([100, 200]) }),
      () => record({ routesIpv6: this.#below(3) > 0 }),
      () => record({ accepts: VIPS.filter(() => this.#below(8) > 0) }),
      () => serving(({ health }) => health.set(gossiped, this.#one(HEALTH))),
      () => serving(({ ipv6Health }) => ipv6Health.set(gossiped, this.#one(HEALTH))),
      () => serving(({ shares }) => shares.delete(gossiped) || shares.set(gossiped, this.#below(5) / 10)),
      () => serving((own) => (own.unserved = own.unserved.length > 0 ? [] : [this.#unserved(gossiped)])),
      () => this.#report(node),
      () => this.#report(node),
      () => this.#eject(name, node),
      () =>
        this.#publisher.setPolicy({ ...this.#publisher.policy, name: this.#one(['above-average', 'ring', 'local']) }),
      () => (this.#facts = { ...this.#facts, nowMs: this.#facts.nowMs + this.#one([100, 3_000]) }),
    ]
    if (this.#below(1_000) < 1_000 * rare) this.#one(changes)()
    else if (place >= this.#size.gossiped) this.#store.upsert(this.#withBackends(place))
  }

  round() {
    const members = [...this.#members.values()]
    const { slowStartMs } = this.#publisher.policy
    const state = this.#builder.make({ ...this.#facts, members, stored: this.#store.current, slowStartMs })
    const flowMissesOf = () => ({ do: 'local' as const })
    this.#publisher.publish(state, { hostsVersion: 0, flowMissVersion: 0, flowMissesOf, slots: undefined })
    return state
  }

  /** The oracle must see every state in which health has changed. */
  observe(state: ClusterState, isSelected: (service: Service) => boolean) {
    const { expected, changes } = fullRouting(state, this.#publisher.policy, this.#changes, isSelected)
    this.#changes = changes
    return expected
  }

  /** Runs rounds until all tables have had their turn. */
  settle(): void {
    const { routing } = this.#publisher
    while (routing.isBehind) this.round()
    for (let turns = routing.tables.length / 16; turns > 0; turns--) this.round()
  }

  #stored(): SourcedService[] {
    const { table, backends } = this.#store.current
    return table.all.map((service, place) => ({ ...service, ...(backends[place] && { backends: backends[place] }) }))
  }

  #define(place: number): void {
    if (place >= this.#size.gossiped) return this.#store.upsert(this.#withBackends(place))
    const options: Partial<Service>[] = [
      {},
      {},
      { policy: 'hash' },
      { policy: 'router' },
      { affinity: 'client' },
      { nodes: this.#names() },
    ]
    this.#store.upsert({
      ...this.#definition(place),
      ...(this.#below(8) === 0 && { vips: undefined }),
      ...this.#one(options),
    })
    for (const node of this.#members.keys()) if (node === 0 || this.#below(5) > 0) this.#advertise(node)
  }

  #definition(place: number): Service {
    const port = 1_000 + place
    const vips = place < this.#size.gossiped ? VIPS : [VIPS[place % VIPS.length]!]
    return { name: `s${place}`, protocol: 'tcp', port, ports: [{ first: port, last: port }], vips }
  }

  #withBackends(place: number) {
    const backend = () => (place % 4 === 0 ? {} : { endpoints: 1 + this.#below(3) })
    return { ...this.#definition(place), backends: new Map(this.#names().map((name) => [name, backend()])) }
  }

  #names(): string[] {
    return Array.from(
      { length: this.#below(Math.min(10, this.#size.nodes)) },
      () => `h${1 + this.#below(this.#size.nodes)}`,
    )
  }

  #join(node: number): void {
    const [name, address] = [`h${node + 1}`, `10.1.0.${node === 0 ? 1 : 120 + node}`]
    const attachments = [
      { segment: 'lan-a', address, mac: `02:00:00:00:01:${node.toString(16).padStart(2, '0')}`, mtu: 1_500 },
    ]
    const own = node === 0 ? { homes: VIPS, announces: VIPS.map((vip) => ({ address: vip, epoch: 1 })) } : {}
    const id = node === 0 ? 'id-h1' : `id-${name}-${this.#below(3)}`
    const record = { id, gossipAddress: address, attachments, accepts: VIPS, routesIpv6: true, ...own }
    this.#members.set(node, memberOf(name, record, { self: node === 0 }))
    this.#serving.set(node, { health: new Map(), ipv6Health: new Map(), unserved: [], shares: new Map() })
    this.#advertise(node)
  }

  #unserved(name: string): Own['unserved'][number] {
    return {
      name,
      protocol: 'tcp',
      port: 1_000 + Number(name.slice(1)),
      health: 'healthy',
      addresses: [this.#one(VIPS)],
    }
  }

  #advertise(node: number): void {
    const own = this.#serving.get(node)!
    this.#edit(node, ({ record }) => ({
      record: {
        ...record,
        unservedOffers: [],
        ...advertise(this.#store.current.table.all, record, own, own.shares),
      },
    }))
  }

  #edit(node: number, change: (member: Member) => Partial<Member>): void {
    const member = this.#members.get(node)
    if (member !== undefined) this.#members.set(node, { ...member, ...change(member) })
    this.#bump()
  }

  /** A load report does not change the membership's version. */
  #report(node: number): void {
    const member = this.#members.get(node)
    const report = {
      source: 'flows',
      load: this.#one([0, 0.2, 0.5, 0.9, 3]),
      ageMs: this.#one([100, 100, 2_500, 60_000]),
    }
    if (member !== undefined) this.#members.set(node, { ...member, report })
  }

  #eject(service: string, node: number): void {
    const restrictions = new Map([...this.#facts.ejections.restrictions].slice(-2))
    const restriction = { share: this.#one([0, 0.5]), isRefusing: this.#below(2) === 0 }
    restrictions.set(
      poolKey(service, this.#below(3) === 0),
      new Map([[this.#members.get(node)?.record.id ?? '', restriction]]),
    )
    this.#facts = { ...this.#facts, ejections: { ...NO_EJECTIONS, restrictions } }
  }

  #bump(): void {
    this.#facts = { ...this.#facts, version: this.#facts.version + 1 }
  }

  #one<Item>(items: readonly Item[]): Item {
    return items[this.#below(items.length)]!
  }

  #below(limit: number): number {
    this.#seed = (Math.imul(this.#seed, 1_664_525) + 1_013_904_223) >>> 0
    return (this.#seed >>> 8) % limit
  }
}

/** Reads a table as the eBPF programs do. */
function writtenTable({ shared, cells }: MemoryDatapath, index: number) {
  const word = (offset: number) => shared.view.getUint32(offset, true)
  const base = at.SHARED.images + word(at.SHARED.current) * at.CONFIG.bytes + at.CONFIG.tables + index * at.TABLE.bytes
  const list = (field: number) =>
    new Uint16Array(
      cells.bytes.buffer,
      word(base + field + at.LIST.at) * at.CELL.bytes,
      word(base + field + at.LIST.count),
    )
  const isRefusing = (member: number) => (shared.bytes[base + at.TABLE.refusing + (member >>> 3)]! >> (member & 7)) & 1
  const [limit, options] = [word(base + at.TABLE.limit), word(base + at.TABLE.options)]
  return {
    ...Object.fromEntries(Object.entries(at.ENUM_TABLE_OPTION).map(([name, bit]) => [name, (options & bit) !== 0])),
    localLimit: limit === at.NO_LIMIT ? Infinity : limit,
    ring: list(at.TABLE.ring),
    fixed: list(at.TABLE.fixed),
    hashTable: list(at.TABLE.maglev),
    refusing: Array.from({ length: 128 }, (_, member) => member).filter(isRefusing),
  } as unknown as Table
}

const converted = new WeakMap<object, Uint16Array>()

function slotsOf(list: ArrayLike<number> = []): Uint16Array {
  if (list instanceof Uint16Array) return list
  if (!converted.has(list)) converted.set(list, new Uint16Array(list))
  return converted.get(list)!
}

function comparable({
  localLimit,
  stateless,
  affinity = false,
  isRemote = false,
  ring,
  fixed,
  hashTable,
  refusing,
}: Table) {
  const lists = { ring: slotsOf(ring), fixed: slotsOf(fixed), hashTable: slotsOf(hashTable) }
  return { localLimit, stateless, affinity, isRemote, ...lists, refusing: slotsOf(refusing).toSorted() }
}

it.each([
  { services: 10, gossiped: 4, nodes: 6, rare: 0.85, every: 1 },
  { services: 1_000, gossiped: 8, nodes: 100, rare: 0.05, every: 1_000 },
])('$services services on $nodes nodes follow 10,000 random changes', { tags: 'long' }, ({ rare, every, ...size }) => {
  const simulation = new Simulation(size)
  const { datapath } = simulation
  let compared = 0
  let membershipState: object[] = []
  for (let step = 1; step <= CHANGES; step++) {
    simulation.change(rare)
    const state = simulation.round()
    const isChecked = step % every === 0
    if (!isChecked && state.membershipState === membershipState[0] && state.stored.table === membershipState[1])
      continue
    membershipState = [state.membershipState, state.stored.table]
    // Only gossiped services have a history, so the others need not be observed between the checks.
    const expected = simulation.observe(state, (service) => isChecked || !service.hasBackends)
    if (!isChecked) continue
    simulation.settle()
    expect(datapath.puntedServices).toBe(0)
    for (const { port, address, table } of expected) {
      const [written, full] = [writtenTable(datapath, datapath.routing.tableOf(6, port, ipNumber(address))), table()]
      if (!isDeepStrictEqual(comparable(written), comparable(full)))
        expect(comparable(written), `step ${step}, ${address} port ${port}`).toEqual(comparable(full))
      compared++
    }
  }
  expect(compared).toBeGreaterThan(CHANGES / 2)
})
