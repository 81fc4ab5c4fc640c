/** Two or more path probers in virtual time, on a simulated network with loss, delay, partitions and MTU limits. */
import { sharedCounters, sharedCountersBuffer, COUNTER, type CounterName } from '../../../datapath/counters.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { PathProber, type OutgoingProbe } from '../../../datapath/paths/path-prober.ts'
import {
  BY_IPIP,
  readPaths,
  sharedPaths,
  sharedPathsBuffer,
  type PathType,
} from '../../../datapath/paths/path-states.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { sipKey } from '../../../system/siphash.ts'
import {
  MEMBERS_MAX,
  type Snapshot,
  type SnapshotMember,
  type SnapshotProbe,
  OUTER_HEADER_BYTES,
} from '../../../datapath/snapshot.ts'
import { member, P1, tableOf } from '../../../lab/harness/core-harness.ts'
import { UnansweredSyns } from '../../../datapath/rules/active-flows.ts'

/** Interval at which a host looks, as the engine's worker does; in between it only handles what arrives. */
const TICK_MS = 50
const KEY = new Uint8Array(16).fill(9)

interface HostOptions {
  key?: Uint8Array
  /** Second key, while the cluster changes its key. */
  otherKey?: Uint8Array
  nonce?: number
  probe?: Partial<SnapshotProbe>
  /** Whether the host is in node-IP mode. */
  isNodeIp?: boolean
}

export class Host {
  readonly number: number
  readonly address: number
  readonly counters = sharedCounters(sharedCountersBuffer())
  readonly shared = sharedPaths(sharedPathsBuffer())
  readonly silent = new UnansweredSyns()
  readonly prober: PathProber
  members: SnapshotMember[]
  readonly #isNodeIp: boolean
  #version = 0

  constructor(number: number, hosts: number, options: HostOptions = {}) {
    this.number = number
    this.#isNodeIp = options.isNodeIp ?? false
    this.address = addressOf(number)
    const probe = { mac: true, ipip: true, address: parseIpv4(P1), ...options.probe }
    this.members = Array.from({ length: hosts }, (_, i) =>
      member(`h${i}`, `10.1.0.${i + 1}`, {
        mac: parseMac(`02:00:00:00:00:${(i + 1).toString(16).padStart(2, '0')}`),
        ...(i === number ? { mode: 'self' } : { probe }),
      }),
    )
    let seed = number
    this.prober = new PathProber({
      keys: [options.key ?? KEY, ...(options.otherKey === undefined ? [] : [options.otherKey])].map(sipKey),
      routing: { ownAddress: this.address },
      nonce: options.nonce ?? 1_000 + number,
      random: () => (seed = (seed * 16_807 + 1) % 2_147_483_647) / 2_147_483_647,
      values: this.counters.values,
      flowsByMember: [this.counters.flowsByMember],
      tunnelMtu: new Int32Array(MEMBERS_MAX),
      shared: this.shared,
      silent: this.silent,
    })
  }

  snapshot(): Snapshot {
    return {
      version: ++this.#version,
      self: this.number,
      members: this.members,
      addresses: [
        {
          address: parseIpv4(P1),
          role: 'announcer',
          flowMisses: { do: 'local' },
          ...(this.#isNodeIp && { own: { address: this.address } }),
        },
      ],
      services: [],
      tables: [tableOf()],
      leaseUntilMs: Infinity,
    }
  }

  change(index: number, changes: Partial<SnapshotMember>, nowMs: number): void {
    this.members = this.members.map((m, i) => (i === index ? { ...m, ...changes } : m))
    this.prober.update(this.snapshot(), nowMs)
  }

  /** States of the ways to a member, "up down": by mac, by ipip. */
  sees(index: number): string {
    const paths = readPaths(this.shared).member(index, this.members[index]!.generation)
    return paths === undefined ? 'nobody' : `${paths.mac.state} ${paths.ipip.state}`
  }

  seesByNat(index: number): string {
    return readPaths(this.shared).member(index, this.members[index]!.generation)!.nat.state
  }

  mtuTo(index: number): number {
    return readPaths(this.shared).member(index, this.members[index]!.generation)!.tunnelMtu
  }

  count(name: CounterName): number {
    return this.counters.values[COUNTER[name]]!
  }
}

export interface Flight extends OutgoingProbe {
  from: number
  to: number
  atMs: number
  /** Length on the wire, outer header included. */
  bytes: number
}

export class Net {
  readonly hosts: Host[]
  /** Everything that left, whether it arrived or not. */
  readonly sent: Flight[] = []
  nowMs = 1_000
  delayMs = 1
  /** Whether a packet is lost. */
  loses: (flight: Flight) => boolean = () => false
  readonly #onWire: Flight[] = []

  constructor(hosts: Host[]) {
    this.hosts = hosts
    for (const host of hosts) host.prober.update(host.snapshot(), this.nowMs)
  }

  run(ms: number, each: (nowMs: number) => void = () => undefined): void {
    const end = this.nowMs + ms
    while (this.nowMs < end) {
      this.nowMs++
      for (const flight of this.#onWire.splice(0)) {
        if (flight.atMs + this.delayMs > this.nowMs) this.#onWire.push(flight)
        else this.deliver(flight)
      }
      if (this.nowMs % TICK_MS !== 0) continue
      for (const host of this.hosts) {
        host.prober.followFlows(this.nowMs)
        this.#leave(host.number, host.prober.due(this.nowMs))
      }
      each(this.nowMs)
    }
  }

  deliver({ to, way, packet }: Flight): void {
    const view = new IpView()
    // The packet lies behind other bytes in a larger buffer, as in the engine.
    const buffer = new Uint8Array(packet.length + 40)
    buffer.set(packet, 34)
    if (view.parse(buffer, 34, packet.length) !== 0) throw new Error('a prober sent a broken packet')
    this.#leave(to, this.hosts[to]!.prober.receive(buffer, view, way, this.nowMs))
  }

  #leave(from: number, departures: readonly OutgoingProbe[]): void {
    for (const departure of departures) {
      const bytes = departure.packet.length + (departure.way === BY_IPIP ? OUTER_HEADER_BYTES : 0)
      const flight = { ...departure, from, to: departure.member, atMs: this.nowMs, bytes }
      this.sent.push(flight)
      if (!this.loses(flight)) this.#onWire.push(flight)
    }
  }
}

export function addressOf(number: number): number {
  return parseIpv4(`10.1.0.${number + 1}`)
}

export function net(hosts = 2, options: HostOptions = {}): Net {
  return new Net(Array.from({ length: hosts }, (_, i) => new Host(i, hosts, options)))
}

/** Makes a loss of all that goes from one host to another by these ways. */
export function cut(from: number, to: number, ...ways: PathType[]): (flight: Flight) => boolean {
  return ({ from: sender, to: receiver, way }) =>
    sender === from && receiver === to && ways.some((lost) => lost === way)
}
