/**
 * The compliance suite for what only eBPF does: forwarding without a daemon, gates, the request meter and the floating
 * IP filter. It runs against the programs in the kernel and against the simulator's model.
 */
import { beforeEach, describe, expect, it } from 'vitest'
import type { Gate } from '../../datapath/delivery/gates.ts'
import {
  ADDRESS_PROBE_SEQUENCE,
  ARRIVAL_FIRST_PORT,
  ARRIVAL_SEQUENCE,
} from '../../datapath/packet/probes-layout.generated.ts'
import type { FilteredAddress } from '../../datapath/kernel/floating-filter.ts'
import { FORWARDS_MAX } from '../../datapath/rules/loop-guard.ts'
import type { Snapshot, SnapshotMember, SnapshotTable } from '../../datapath/snapshot.ts'
import { B, C, Harness, P1, SELF, tableOf, vip } from '../../lab/harness/core-harness.ts'
import { frameOf } from '../../lab/harness/kernel-harness.ts'
import { ipipPacket, type TcpFields, tcpPacket, udpPacket } from '../../lab/harness/packets.ts'
import { Headers } from '../../lab/world/datapath/headers.ts'
import type { FloatingIpFilter, LocalDelivery } from '../../node/host/forwarding.ts'
import { formatMac } from '../../system/ip/bytes.ts'
import { formatIpv4 } from '../../system/ip/ip-text.ts'
import { PROTOCOL_IPIP } from '../../system/ip/protocols.ts'

/** A verdict, or the frame that the programs send. */
export type Outcome = 'local' | 'punted' | 'dropped' | Uint8Array

/** Node a of core-harness.ts with the eBPF datapath. */
export interface TestedPrograms {
  /** Starts a daemon. It inherits the programs of the previous one. */
  start(snapshot: Snapshot): Promise<void>
  publish(snapshot: Snapshot): Promise<void>
  /** Kills the daemon, and waits until its lease and its worker's heartbeat have expired. */
  crash(): Promise<void>
  ingress(frame: Uint8Array): Outcome
  egress(frame: Uint8Array): Outcome
  delivery(): Pick<LocalDelivery, 'slots' | 'meter'>
  /** The clock of the gates. */
  now(): number
}

const [CLIENT, NODE_IP, ALIAS, ALIAS_OF_C] = ['10.9.0.9', '10.1.0.1', '250.1.0.1', '250.2.0.1']
const [TO_B, TO_C] = ['to 02:00:00:00:00:0b', 'tunnel to 10.2.0.1']
const BASE = new Harness().snapshot
const LOCAL_TABLE = { localLimit: Infinity }
const ringOf = (member: number) => ({ ring: Uint16Array.of(member), hashTable: Uint16Array.of(member) })
const syn = (fields: TcpFields = {}) => tcpPacket({ source: CLIENT, sourcePort: 1, sequence: 1_000, ...fields })
const ack = (fields: TcpFields = {}) => syn({ flags: 'A', sequence: 1_001, acknowledgement: 5_001, ...fields })
const reply = (source: string, fields: TcpFields = {}) =>
  ack({ source, destination: CLIENT, sourcePort: 80, destinationPort: 1, ...fields })
const PROBE = { sourcePort: ARRIVAL_FIRST_PORT, sequence: ADDRESS_PROBE_SEQUENCE }
const probeReply = (source: string, flags: string) =>
  reply(source, { flags, destination: NODE_IP, destinationPort: PROBE.sourcePort, acknowledgement: PROBE.sequence + 1 })
const fromC = (packet: Uint8Array) => ipipPacket({ source: '10.2.0.1' }, packet)

function textOf(outcome: Outcome): string {
  if (typeof outcome === 'string') return outcome
  const { protocol, source, destination, flags, acknowledgement } = new Headers(outcome)
  if (protocol === PROTOCOL_IPIP) return `tunnel to ${formatIpv4(destination)}`
  if (formatIpv4(destination) !== CLIENT) return `to ${formatMac(outcome.subarray(0, 6))}`
  return flags === 0x14 ? `RST, ack ${acknowledgement}` : `reply from ${formatIpv4(source)}`
}

export function programsCompliance(make: () => TestedPrograms): void {
  describe('eBPF datapath compliance', () => programCases(make))
}

function programCases(make: () => TestedPrograms): void {
  let node: TestedPrograms
  let snapshot: Snapshot
  let slot: number
  const send = (packet: Uint8Array, isFromB = false) => textOf(node.ingress(frameOf(packet, isFromB)))
  const change = (changes: Partial<Snapshot>) =>
    node.publish((snapshot = { ...snapshot, ...changes, version: snapshot.version + 1 }))
  const useTable = (table: Partial<SnapshotTable>) => change({ tables: [tableOf(table)] })
  const changeB = (changes: Partial<SnapshotMember>) =>
    change({ members: snapshot.members.with(B, { ...snapshot.members[B]!, ...changes }) })
  const connect = (fields: TcpFields = {}) => [send(syn(fields)), send(ack(fields))]

  beforeEach(async () => {
    node = make()
    await node.start((snapshot = BASE))
    const { slots } = node.delivery()
    slots.assign([])
    slot = slots.assign([{ protocol: 'tcp', port: 80 }])[0]!
    const common = { role: 'other', flowMisses: { do: 'local' } } as const
    await change({
      services: BASE.services.with(0, { ...BASE.services[0]!, slot }),
      addresses: [
        ...BASE.addresses,
        { ...common, ...vip(ALIAS), isRouted: true, own: vip(NODE_IP) },
        { ...common, ...vip(ALIAS_OF_C), entryNode: C },
      ],
    })
  })

  describe.each([
    ['local', LOCAL_TABLE, 'local'],
    ['redirected by MAC', ringOf(B), TO_B],
    ['tunneled', ringOf(C), TO_C],
  ])('a flow that is %s', (_name, table, expected) => {
    it.each([
      ['an established connection', [syn(), ack()], ack()],
      ['a half-open connection', [syn()], ack()],
      ['a retransmitted SYN', [syn()], syn()],
      ['a UDP session', [udpPacket(), udpPacket()], udpPacket()],
    ])('keeps its backend node through a crash and a restart: %s', async (_kind, before, after) => {
      await useTable(table)
      for (const packet of before) expect(send(packet)).toBe(expected)
      await node.crash()
      expect(send(after)).toBe(expected)
      await node.start(BASE)
      expect(send(after)).toBe(expected)
    })

    it('continues while the next daemon has not found its peers', async () => {
      await useTable(table)
      connect()
      await node.crash()
      await node.start({ ...BASE, members: [BASE.members[SELF]] })
      expect(send(ack())).toBe(expected)
    })
  })

  describe('without a daemon', () => {
    it.each<[string, Partial<SnapshotTable>, Uint8Array, string]>([
      ['a new connection stays local', {}, syn(), 'local'],
      ['a new UDP flow stays local', {}, udpPacket(), 'local'],
      ['client affinity still applies', { affinity: true }, syn(), TO_B],
      ['a service that does not run here is redirected', { isRemote: true }, syn(), TO_B],
      ['a service without a backend node is dropped', { isRemote: true, ...ringOf(SELF) }, syn(), 'dropped'],
      ['a stateless service follows the hash', { stateless: true }, ack(), TO_B],
      ['a flow miss is punted', {}, ack(), 'punted'],
      ['a tunneled flow miss is punted', {}, fromC(ack()), 'punted'],
      ['a tunneled SYN is accepted', {}, fromC(syn()), 'local'],
      ['a tunneled SYN for a service that does not run here is dropped', { isRemote: true }, fromC(syn()), 'dropped'],
      ['a tunnel from an unknown host is punted', {}, ipipPacket({ source: '10.7.0.1' }, syn()), 'punted'],
      ['an address probe stays local', { affinity: true }, syn(PROBE), 'local'],
      ['a probe of the node IP stays local', { affinity: true }, syn({ ...PROBE, destination: NODE_IP }), 'local'],
      ["a probe's RST is no flow miss", {}, syn({ ...PROBE, flags: 'R', sequence: PROBE.sequence + 1 }), 'local'],
      ['a probe of a service that does not run here is dropped', { isRemote: true }, syn(PROBE), 'dropped'],
      ["a VIP's SYN-ACK to a probe is dropped", {}, probeReply(P1, 'SA'), 'dropped'],
      ["a VIP's RST to a probe is dropped", {}, probeReply(P1, 'RA'), 'dropped'],
      ["another host's SYN-ACK passes", {}, probeReply(CLIENT, 'SA'), 'punted'],
      ['another port is punted', {}, syn({ destinationPort: 22 }), 'punted'],
      ['the reply of an unknown flow is punted', {}, fromC(reply(ALIAS)), 'punted'],
    ])('%s', async (_name, table, packet, expected) => {
      await useTable({ ...ringOf(B), ...table })
      await node.crash()
      expect(send(packet)).toBe(expected)
    })

    it.each<Partial<SnapshotMember>>([{ existing: 'hold' }, { existing: 'reset' }, { generation: 2 }])(
      'a flow is punted if its backend node has %o',
      async (changes) => {
        await useTable(ringOf(B))
        connect()
        await changeB(changes)
        await node.crash()
        expect(send(ack())).toBe('punted')
      },
    )

    it('a packet that its backend node sends back is dropped instead of punted', async () => {
      await useTable(ringOf(B))
      connect()
      expect(send(ack({ ttl: FORWARDS_MAX }), true)).toBe('punted')
      await node.crash()
      expect(send(ack({ ttl: FORWARDS_MAX }), true)).toBe('dropped')
    })

    it('a connection opens that the next daemon continues', async () => {
      await node.crash()
      connect()
      await node.start(BASE)
      expect(send(ack())).toBe('local')
    })

    it('node-IP mode works in both directions', async () => {
      await useTable(ringOf(C))
      connect({ destination: NODE_IP })
      await node.crash()
      expect(send(ack({ destination: NODE_IP }))).toBe(TO_C)
      expect(send(fromC(reply(ALIAS)))).toBe(`reply from ${NODE_IP}`)
      expect(textOf(node.egress(frameOf(reply(ALIAS_OF_C))))).toBe(TO_C)
    })
  })

  describe.each([true, false])('a gate (daemon running: %s)', (isRunning) => {
    const REFUSED = 'RST, ack 1001'
    async function gateWith(table: Partial<SnapshotTable>): Promise<Gate> {
      const gate = node.delivery().slots.gateOf(slot)
      gate.configure({ failsClosed: true, targetPort: undefined })
      await useTable(table)
      if (!isRunning) await node.crash()
      return gate
    }

    it("that is shut resets a client's SYN and drops a peer's", async () => {
      await gateWith(LOCAL_TABLE)
      expect(send(syn())).toBe(REFUSED)
      expect(send(syn({ sourcePort: 2, ttl: FORWARDS_MAX }), true)).toBe('dropped')
      expect(send(fromC(syn({ sourcePort: 3 })))).toBe('dropped')
    })

    it("that is shut resets a peer's address probe", async () => {
      await gateWith(LOCAL_TABLE)
      expect(send(syn(PROBE), true)).toBe(`RST, ack ${PROBE.sequence + 1}`)
    })

    it('that expires defers new connections, and later refuses them', async () => {
      const gate = await gateWith(LOCAL_TABLE)
      gate.open(false, node.now() + 600_000)
      expect(connect()).toEqual(['local', 'local'])
      gate.open(false, node.now() - 2_000)
      expect([send(ack()), send(syn({ sourcePort: 2 }))]).toEqual(['local', 'dropped'])
      gate.open(false, node.now() - 20_000)
      expect([send(ack()), send(syn({ sourcePort: 3 }))]).toEqual(['local', REFUSED])
    })

    it('does not apply to redirected connections', async () => {
      await gateWith({ isRemote: true, ...ringOf(B) })
      expect(send(syn())).toBe(TO_B)
    })

    it('leaves a SYN without a backend node to the worker, or else refuses it', async () => {
      await gateWith({ isRemote: true, ...ringOf(SELF) })
      expect(send(syn())).toBe(isRunning ? 'punted' : REFUSED)
    })
  })

  it('the request meter follows a connection with one request, but no address probe', async () => {
    await useTable(LOCAL_TABLE)
    const { meter } = node.delivery()
    meter.configure(new Map([['web', [slot]]]))
    const nowMs = node.now()
    const read = () => ({ live: meter.sets[0]!.live(SELF), ...meter.read(nowMs, () => 60_000).get('web') })
    const payload = new Uint8Array(200).fill(0x41)
    send(syn(PROBE))
    connect()
    expect(read()).toMatchObject({ live: 1, opened: 1, opening: 1, waiting: 0 })
    send(ack({ payload }))
    expect(read()).toMatchObject({ live: 1, opening: 0, waiting: 1 })
    node.egress(frameOf(reply(P1, { payload })))
    expect(read()).toMatchObject({ live: 0, waiting: 0, responses: 1, times: [[expect.any(Number), 1]] })
    send(ack({ flags: 'FA', sequence: 1_201 }))
    expect(read()).toMatchObject({ live: 0, closed: 1, brief: 1 })
  })
}

export interface TestedFloatingFilter {
  filter: Pick<FloatingIpFilter, 'set' | 'setPorts' | 'takeArrivals'>
  /** Rewrites the frame in place. */
  run(hook: 'ingress' | 'egress', frame: Uint8Array): 'passed' | 'dropped' | 'steered'
}

export function floatingFilterCompliance(make: () => TestedFloatingFilter): void {
  const [IP, ANCHOR] = ['203.0.113.10', '10.19.0.5']
  const to = (destination: string, fields: TcpFields = {}) => syn({ source: '198.51.100.7', destination, ...fields })
  const probe = to(ANCHOR, { sourcePort: ARRIVAL_FIRST_PORT + 1, sequence: ARRIVAL_SEQUENCE })
  const [ssh, internal] = [to(ANCHOR, { destinationPort: 22 }), to(ANCHOR, { source: CLIENT })]

  it.each<[string, Partial<FilteredAddress>, 'ingress' | 'egress', Uint8Array, Uint8Array | string, string]>([
    ['notes a client', { anchor: undefined }, 'ingress', to(IP), to(IP), 'client'],
    ['rewrites an anchor', {}, 'ingress', to(ANCHOR), to(IP), 'client'],
    ['ignores other ports', {}, 'ingress', ssh, ssh, 'none'],
    ['ignores a private client of the node IP', { isAnchorNodeIp: true }, 'ingress', internal, internal, 'none'],
    ['notes and drops a probe', {}, 'ingress', probe, 'dropped', 'probe'],
    ['passes an address probe, which is no client', {}, 'ingress', to(ANCHOR, PROBE), to(IP, PROBE), 'none'],
    ['restores an anchor', {}, 'egress', reply(IP), reply(ANCHOR), 'none'],
    ['steers a reply while a peer is the receiver', { isRemote: true }, 'egress', reply(IP), 'steered', 'none'],
  ])('the floating IP filter %s', (_name, settings, hook, packet, expected, arrival) => {
    const tested = make()
    tested.filter.setPorts([{ protocol: 'tcp', port: 80 }])
    tested.filter.set([{ address: IP, anchor: ANCHOR, isAnchorNodeIp: false, isRemote: false, ...settings }])
    const frame = frameOf(packet)
    const verdict = tested.run(hook, frame)
    expect(verdict === 'passed' ? frame.slice(14) : verdict).toEqual(expected)
    expect(tested.filter.takeArrivals(0)).toEqual({
      hasArrived: arrival !== 'none',
      hasProbeArrived: arrival === 'probe',
    })
    expect(tested.filter.takeArrivals(0).hasArrived).toBe(false)
  })
}
