/**
 * Test harness for the rewriting core in a three-node cluster: a (self, 10.1.0.1), b on the same LAN, c behind a
 * router.
 */
import type { HostCounts } from '../../datapath/rules/active-flows.ts'
import {
  COUNTER,
  DROP,
  DROP_REASONS,
  sharedCounters,
  sharedCountersBuffer,
  type CounterName,
} from '../../datapath/counters.ts'
import { parseMac, u32 } from '../../system/ip/bytes.ts'
import { formatIpv4, parseIpv4 } from '../../system/ip/ip-text.ts'
import { ipv6Number } from '../../system/ip/ipv6-number.ts'
import { sipKey } from '../../system/siphash.ts'
import type { Snapshot, SnapshotAddress, SnapshotMember, SnapshotTable } from '../../datapath/snapshot.ts'
import type { LivePlacement } from '../../datapath/requests/live-placement.ts'
import type { HandshakeMemory } from '../../datapath/rules/handshakes.ts'
import type { KernelFlowTable, LocalBypass } from '../../datapath/rules/kernel-flow-table.ts'
import * as core from '../../datapath/rules/core.ts'
import { isIpv6Packet, setTtl } from '../../datapath/packet/checksum.ts'
import { FORWARDS_MAX } from '../../datapath/rules/loop-guard.ts'
import { familyInUse, ipv6Of } from './packets.ts'

export const SELF = 0
export const B = 1
export const C = 2
export const P1 = '10.1.0.101'
export const P2 = '10.1.0.102'
const NAMES: Readonly<Record<number, string>> = {
  [core.VERDICT_LOCAL]: 'local',
  [core.VERDICT_MAC]: 'mac',
  [core.VERDICT_IPIP]: 'ipip',
  [core.VERDICT_NAT]: 'nat',
  [core.VERDICT_HOLD]: 'hold',
  [core.VERDICT_WAIT]: 'wait',
  [core.VERDICT_PROBE]: 'probe',
  [core.VERDICT_RESET]: 'reset',
  [core.VERDICT_REPLY]: 'reply',
}

/** A VIP as it appears in a snapshot. */
export function vip(address: string): Pick<SnapshotAddress, 'address' | 'ipv6'> {
  const value = parseIpv4(address)
  return familyInUse() === 4 ? { address: value } : { address: ipv6Number(ipv6Of(address), 0), ipv6: ipv6Of(address) }
}

export function member(id: string, address: string, changes: Partial<SnapshotMember> = {}): SnapshotMember {
  return {
    id,
    generation: 1,
    eligible: true,
    existing: 'forward',
    mode: 'mac',
    ifindex: 2,
    mac: parseMac('02:00:00:00:00:0b'),
    macs: [parseMac('02:00:00:00:00:0b')],
    address: parseIpv4(address),
    mtu: 1_500,
    ...changes,
  }
}

export function tableOf(changes: Partial<SnapshotTable> = {}): SnapshotTable {
  return {
    localLimit: 0,
    ring: Uint16Array.from([B, C]),
    stateless: false,
    hashTable: Uint16Array.from([SELF, B, C]),
    ...changes,
  }
}

export interface HarnessOptions {
  own?: string
  bypass?: LocalBypass
  kernel?: KernelFlowTable
  host?: HostCounts
  handshakes?: HandshakeMemory
  live?: LivePlacement
  /** Member that the first snapshot does not name. */
  without?: number
  /** Whether the core hears of the cluster only when `begin` is called. */
  isLate?: boolean
  /** Time at which the harness begins. */
  nowMs?: number
}

export interface SendOptions {
  /** Whether b has redirected the packet by MAC rewriting. */
  fromMember?: boolean
  /** Whether b's host has sent or routed the packet. */
  isBehindPeer?: boolean
  checksumKnown?: boolean
}

/** Returns the packet with the TTL that MAC rewriting leaves. */
export function asRedirected(packet: Uint8Array): Uint8Array {
  const copy = Uint8Array.from(packet)
  if (copy[isIpv6Packet(copy, 0) ? 7 : 8]! > FORWARDS_MAX) setTtl(copy, 0, FORWARDS_MAX)
  return copy
}

export class Harness {
  /** Whether the core decides alone. If not, the programs in the kernel decide first, and the core knows only what they tell. */
  static readonly isAlone: boolean = true

  readonly shared = sharedCounters(sharedCountersBuffer())
  readonly core: core.ForwardingCore
  snapshot: Snapshot
  nowMs: number
  /** When the lease expired, if `core.leaseFresh` is false. */
  protected leaseEndMs = -Infinity

  constructor(
    table: Partial<SnapshotTable> = {},
    flowTableEntries = 1_024,
    {
      own = '10.1.0.1',
      bypass,
      kernel,
      host,
      handshakes,
      live,
      without,
      isLate = false,
      nowMs = 1_000,
    }: HarnessOptions = {},
  ) {
    this.nowMs = nowMs
    this.core = new core.ForwardingCore({
      flowTableEntries,
      key: sipKey(new Uint8Array(16).fill(7)),
      ownAddresses: [parseIpv4(own)],
      shared: this.shared,
      ...(bypass && { bypass }),
      ...(kernel && { kernel }),
      ...(host && { host }),
      ...(handshakes && { handshakes }),
      ...(live && { live }),
    })
    this.snapshot = {
      version: 1,
      self: SELF,
      members: [
        member('a', '10.1.0.1', { mode: 'self' }),
        member('b', '10.1.0.2'),
        member('c', '10.2.0.1', { mode: 'ipip', ifindex: 0, mac: new Uint8Array(6), macs: [] }),
      ].map((one, index) => (index === without ? undefined : one)),
      addresses: [
        { ...vip(P1), role: 'announcer', flowMisses: { do: 'local' } },
        { ...vip(P2), role: 'other', flowMisses: { do: 'hold' } },
      ],
      services: [
        { protocol: 6, port: 80, table: 0 },
        { protocol: 17, port: 53, table: 0 },
      ],
      tables: [tableOf(table)],
      leaseUntilMs: Infinity,
    }
    if (!isLate) this.begin()
  }

  /** Publishes the first snapshot. */
  begin(): void {
    this.core.publish(this.snapshot, this.nowMs)
  }

  /** Does what an engine does between packets, if it has more than the core. */
  keepUp(): void {}

  /** Releases the eBPF programs, if any, so that the next harness need not load its own. */
  close(): void {}

  /** Lets the lease expire now, as when the control plane stalls. */
  expireLease(): void {
    this.core.leaseFresh = false
    this.leaseEndMs = this.nowMs - 100
    this.shared.values[COUNTER.leaseUntilMs] = this.leaseEndMs
  }

  /** Publishes the snapshot with changes, as a new version. */
  change(changes: Partial<Snapshot>): void {
    this.snapshot = { ...this.snapshot, ...changes, version: this.snapshot.version + 1 }
    this.core.publish(this.snapshot, this.nowMs)
  }

  changeMember(index: number, changes: Partial<SnapshotMember>): void {
    const members = this.snapshot.members.map((m, i) => (i === index && m !== undefined ? { ...m, ...changes } : m))
    this.change({ members })
  }

  /**
   * The verdict on a packet in words: "local", "local, restored", "mac b", "ipip c", "nat c", "hold", "reply",
   * "reset SEQUENCE", "drop REASON".
   */
  send(packet: Uint8Array, options: SendOptions = {}): string {
    // The packet lies in a larger buffer, behind other bytes, as in the engine.
    const buffer = new Uint8Array(packet.length + 64)
    buffer.set(options.fromMember ? asRedirected(packet) : packet, 34)
    const { isBehindPeer = false, fromMember = isBehindPeer, checksumKnown = false } = options
    const verdict = this.core.decide(buffer, 34, packet.length, fromMember, checksumKnown, this.nowMs)
    if (verdict === core.VERDICT_DROP) {
      return `drop ${DROP_REASONS.find((reason) => DROP[reason] === this.core.packet.dropReason) ?? 'unknown'}`
    }
    const name = NAMES[verdict]!
    if (this.core.packet.isRestored) return `${name}, restored`
    if (this.core.packet.isRefused) return 'refused'
    if (name === 'reset') return `reset ${this.core.packet.resetSequence}`
    return ['mac', 'ipip', 'nat'].includes(name) ? `${name} ${'abc'[this.core.packet.member]}` : name
  }

  /** Number of a client's address in the flow table, which knows it from now on. `addressText` is the way back. */
  clientNumber(address: string): number {
    if (familyInUse() === 4) return parseIpv4(address)
    const number = ipv6Number(ipv6Of(address), 0)
    this.core.addresses.remember(number, ipv6Of(address), 0)
    return number
  }

  addressText(number: number): string {
    if (familyInUse() === 4) return formatIpv4(number)
    const bytes = new Uint8Array(16)
    return this.core.addresses.write(number, bytes, 0) ? formatIpv4(u32(bytes, 12)) : 'nobody'
  }

  count(name: CounterName): number {
    return this.shared.values[COUNTER[name]]!
  }
}
