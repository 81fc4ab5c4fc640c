/**
 * Datapath support for `dpr trace`. `FlowTracer` predicts the verdict and reason for a packet of a flow. `FlowWatch`
 * records the flow's real packets and their verdicts. Results are plain data that supports structured cloning. Nodes
 * are identified by their index in the current snapshot.
 */
import { mayBeClientOf } from '../../system/ip/client-address.ts'
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { type FlowTuple, isSameFlow } from '../flows/flow.ts'
import type {
  TracedVerdict,
  TracedEntry,
  TracedMember,
  TracedTable,
  FlowTrace,
  TracedPacket,
  TracedPackets,
} from '../flows/trace.ts'
import {
  type Packet,
  VERDICT_DROP,
  verdictName,
  VERDICT_LOCAL,
  VERDICT_IPIP,
  VERDICT_MAC,
  VERDICT_NAT,
  reasonName,
} from './packet.ts'
import type { ActiveFlows } from './active-flows.ts'
import { TCP_ACK, TCP_SYN } from '../packet/ip-view.ts'
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'
import { EXISTING_FORWARD, EXISTING_RESET, NO_TABLE, type Routing } from './routing.ts'
import type { TcpFlows } from './tcp-flows.ts'
import { DROP, DROP_REASONS } from '../counters.ts'
import { STATE_NAMES, HALF_OPEN } from './flow-states.ts'
import type { LocalBypass, KernelFlowTable } from './kernel-flow-table.ts'
import { isDenied } from './client-access.ts'
import type { DestinationChoice } from './destination-choice.ts'
import type { UdpFlows } from './udp-flows.ts'
import { LOCAL } from './flow-table.ts'

/** Number of upcoming ring slots to report. */
const NEXT_SLOTS = 8
/** TTL of the simulated packet. Any value that allows forwarding will do. */
const TTL = 64
/** Node index for verdicts that do not refer to a node. */
const NO_MEMBER = -1
const TRACED_PACKETS_MAX = 256
/** Drop reasons for parse failures, after which `packet` still holds the previous packet's fields. */
const UNPARSED: ReadonlySet<number> = new Set(
  (['ip-truncated', 'not-ipv4', 'ip-header-length', 'ip-total-length', 'ip-checksum'] as const).map(
    (reason) => DROP[reason],
  ),
)

export interface TracerParts {
  active: ActiveFlows
  routing: Routing
  choice: DestinationChoice
  packet: Packet
  tcp: TcpFlows
  udp: UdpFlows
  bypass: Pick<LocalBypass, 'has'> | undefined
  kernel: Pick<KernelFlowTable, 'seenAtMs'> | undefined
}

/** A trace request with the results of its table lookups. */
interface Case {
  flow: FlowTuple
  tableIndex: number
  /** The flow's entry, or -1. */
  entry: number
  hash: number
  /** The VIP's flow miss policy. */
  treatment: number
  nowMs: number
}

/**
 * Evaluates the forwarding rules for a simulated packet without side effects (`evaluate` in tcp-flows.ts, `foresee` in
 * udp-flows.ts). Fragments, loop detection (loop-guard.ts) and load shedding (shedding.ts) are not simulated.
 */
export class FlowTracer {
  readonly #parts: TracerParts

  constructor(parts: TracerParts) {
    this.#parts = parts
  }

  trace(tuple: FlowTuple, nowMs: number): FlowTrace {
    const { active, routing, choice } = this.#parts
    const { flows } = active
    const { protocol, clientAddress, vip } = tuple
    const ports = portsOfTuple(tuple)
    const hash = flows.hashOf(clientAddress, vip, ports, protocol)
    const entry = active.find(hash, clientAddress, vip, ports, protocol, nowMs)
    const missPolicy = routing.flowMissPolicyOf(vip)
    const tableIndex = routing.tableOf(protocol, tuple.servicePort, vip)
    const base = {
      atMs: nowMs,
      snapshotVersion: routing.version,
      self: routing.self,
      leaseFresh: choice.leaseFresh,
      isVip: missPolicy !== undefined,
      isAnnounced: routing.announces(vip),
      isService: missPolicy !== undefined && tableIndex !== NO_TABLE,
      flowEntries: flows.entries,
      flowCapacity: flows.capacity,
      opening: undefined,
      repeated: undefined,
    }
    const plain = (verdict: TracedVerdict): FlowTrace => ({
      ...base,
      table: undefined,
      entry: undefined,
      packet: verdict,
      packetFromMember: verdict,
      members: [],
    })
    if (!mayBeClientOf(clientAddress, vip)) return plain({ verdict: 'drop', reason: 'no-client' })
    if (missPolicy === undefined) return plain({ verdict: 'local', reason: 'not-published' })
    if (tableIndex === NO_TABLE) return plain({ verdict: 'local', reason: 'no-service' })
    const { packet } = this.#parts
    packet.begin()
    if (tuple.clientIpv6 !== undefined) packet.setIpv6Source(clientAddress, tuple.clientIpv6, 0)
    if (routing.isRelayed(vip)) packet.clientMember = routing.peerAt(clientAddress) ?? NO_MEMBER
    const asked = { flow: tuple, tableIndex, entry, hash, treatment: missPolicy, nowMs }
    const traced = {
      ...base,
      table: this.#table(asked),
      entry: entry < 0 ? undefined : this.#entry(entry),
      packet: this.#ask(asked, TCP_ACK, 0, false),
      packetFromMember: this.#ask(asked, TCP_ACK, 0, true),
      ...(protocol === PROTOCOL_TCP && this.#synVerdicts(asked)),
    }
    return { ...traced, members: this.#membersOf(traced) }
  }

  #synVerdicts(asked: Case): Pick<FlowTrace, 'opening' | 'repeated'> {
    const { flows } = this.#parts.active
    const { entry } = asked
    const sequence = entry < 0 ? 0 : flows.initialSequence[entry]!
    const isHalfOpen = entry >= 0 && flows.state[entry]! <= HALF_OPEN
    return {
      // Any sequence number other than that of the previous SYN simulates a new connection.
      opening: this.#ask(asked, TCP_SYN, ~sequence >>> 0, false),
      repeated: isHalfOpen ? this.#ask(asked, TCP_SYN, sequence, false) : undefined,
    }
  }

  /** Returns the verdict for a simulated packet of the flow. `flags` and `sequence` apply only to TCP. */
  #ask(
    { flow, tableIndex, entry, hash, treatment: missPolicy, nowMs }: Case,
    flags: number,
    sequence: number,
    sentByMember: boolean,
  ): TracedVerdict {
    const { packet, tcp, udp, routing } = this.#parts
    packet.assume(isIpv6Number(flow.vip), flow.protocol, {
      client: flow.clientAddress,
      vip: flow.vip,
      ports: portsOfTuple(flow),
      flags,
      sequence,
      acknowledgement: 0,
      payloadBytes: 0,
    })
    packet.ttl = TTL
    packet.member = NO_MEMBER
    const service = routing.services.find(flow.protocol, flow.servicePort, flow.vip)!
    const isAuthenticated = sentByMember && this.#takesWireguard(flow.clientAddress)
    if (
      (flow.protocol !== PROTOCOL_TCP || packet.isSyn) &&
      isDenied(routing, packet, service, isAuthenticated, nowMs)
    ) {
      return { verdict: 'drop', reason: reasonName(packet.why) }
    }
    const verdict =
      flow.protocol === PROTOCOL_TCP
        ? tcp.evaluate(tableIndex, hash, entry, sentByMember, missPolicy, true, nowMs)
        : udp.foresee(tableIndex, entry, sentByMember, missPolicy, nowMs)
    const isLeft = verdict === VERDICT_DROP && packet.dropReason === DROP['destination-gone']
    return {
      verdict: verdictName(verdict),
      reason: isLeft ? 'entry-gone' : reasonName(packet.why),
      ...(verdict !== VERDICT_LOCAL && packet.member !== NO_MEMBER && { member: packet.member }),
    }
  }

  /** True if the client's node reaches this node through WireGuard. If its node is unknown, any peer counts. */
  #takesWireguard(client: number): boolean {
    const { routing } = this.#parts
    const peer = routing.peerAt(client) ?? routing.address.indexOf(client)
    if (peer >= 0) return routing.isAuthenticated(peer)
    return routing.present.some((isPresent, member) => isPresent === 1 && routing.isAuthenticated(member))
  }

  #entry(entry: number): TracedEntry {
    const { active, routing, bypass, kernel } = this.#parts
    const { flows } = active
    const destination = flows.destination[entry]!
    return {
      state: STATE_NAMES[flows.state[entry]!]!,
      destination: destination === LOCAL ? routing.self : destination,
      generation: flows.generation[entry]!,
      seenMs: kernel?.seenAtMs(flows, entry) ?? flows.seenAtMs(entry),
      createdMs: flows.createdAtMs(entry),
      bypasses: bypass?.has(entry) === true,
    }
  }

  #table({ tableIndex, flow }: Case): TracedTable {
    const { active, routing, choice } = this.#parts
    const { clientAddress, clientPort, vip, protocol } = flow
    const table = routing.tables[tableIndex]!
    const { ring, stateless, hashTable } = table
    const localLimit = table.isRemote ? 0 : table.localLimit
    const counts = new Map<number, number>()
    for (const member of ring) counts.set(member, (counts.get(member) ?? 0) + 1)
    const live = choice.liveFor(table)
    const next = Array.from({ length: live?.candidates(ring) ?? 0 }, (_, i) => routing.slotAhead(tableIndex, ring, i))
    const scored = [...new Set([routing.self, ...next])]
    return {
      ...(live && {
        live: {
          keepUpTo: live.keepUpTo(ring),
          scores: scored.map((member) => ({
            member,
            score: live.score(member, member === routing.self ? table.ramp : undefined),
          })),
        },
      }),
      stateless,
      localLimit,
      activeFlows: active.count(localLimit),
      ringSlots: ring.length,
      shares: [...counts].map(([member, slots]) => ({ member, slots })).toSorted((a, b) => b.slots - a.slots),
      nextSlots: Array.from({ length: Math.min(NEXT_SLOTS, ring.length) }, (_, i) =>
        routing.slotAhead(tableIndex, ring, i),
      ),
      slot: stateless && ring.length > 0 ? choice.bySlot(ring, clientAddress, clientPort) : undefined,
      stable:
        hashTable.length === 0
          ? undefined
          : choice.maglevSlotOf(table, clientAddress, vip, portsOfTuple(flow), protocol),
    }
  }

  #membersOf({ packet, opening, repeated, table, entry }: Omit<FlowTrace, 'members'>): TracedMember[] {
    const { routing } = this.#parts
    const named = [packet, opening, repeated].flatMap((verdict) => verdict?.member ?? [])
    if (entry !== undefined) named.push(entry.destination)
    named.push(...(table?.shares ?? []).map(({ member }) => member))
    return [...new Set(named)]
      .filter((index) => routing.present[index] === 1)
      .map((index) => ({
        index,
        generation: routing.generation[index]!,
        eligible: routing.eligible[index] === 1,
        existing:
          routing.existing[index] === EXISTING_FORWARD
            ? 'forward'
            : routing.existing[index] === EXISTING_RESET
              ? 'reset'
              : 'hold',
        mtu: routing.mtu[index]!,
      }))
  }
}

/**
 * Records the packets of one flow and their verdicts for `dpr trace --follow`. When inactive, it costs one comparison
 * per packet. The buffer is limited, and packets that overflow it are only counted.
 */
export class FlowWatch {
  /** True while `dpr trace --follow` is running. */
  on = false
  #flow: FlowTuple | undefined
  #untilMs = 0
  #missed = 0
  #seen: TracedPacket[] = []
  readonly #kernel: Pick<KernelFlowTable, 'watch'> | undefined

  /** @param kernel the eBPF datapath, which must be told to punt the traced flow's packets to user space */
  constructor(kernel?: Pick<KernelFlowTable, 'watch'>) {
    this.#kernel = kernel
  }

  /** Starts or extends the trace of a flow. Returns the packets recorded since the last call. */
  follow(flow: FlowTuple, untilMs: number): TracedPackets {
    if (this.#flow === undefined || !isSameFlow(this.#flow, flow)) this.#clear(flow)
    this.#untilMs = untilMs
    this.on = true
    // Mark the flow in the eBPF map on every call, because a new connection may have replaced the entry.
    this.#show(flow, true)
    const { sightings, missed } = { sightings: this.#seen, missed: this.#missed }
    this.#seen = []
    this.#missed = 0
    return { sightings, missed }
  }

  /**
   * Stops the trace after its deadline. Call periodically, because `dpr trace --follow` may have exited without
   * stopping the trace.
   */
  expire(nowMs: number): void {
    if (!this.on || nowMs < this.#untilMs) return
    this.on = false
    this.#clear(undefined)
  }

  /** Records a packet and its verdict. Allocates only for packets of the traced flow. */
  see(packet: Packet, verdict: number, fromMember: boolean, nowMs: number): void {
    const { member, dropReason, stripped } = packet
    const flow = this.#flow
    if (
      flow === undefined ||
      packet.source !== flow.clientAddress ||
      packet.sourcePort !== flow.clientPort ||
      packet.destinationPort !== flow.servicePort ||
      packet.destination !== flow.vip ||
      packet.protocol !== flow.protocol ||
      (verdict === VERDICT_DROP && UNPARSED.has(dropReason))
    ) {
      return
    }
    if (this.#seen.length === TRACED_PACKETS_MAX) {
      this.#missed++
      return
    }
    this.#seen.push({
      atMs: nowMs,
      verdict: verdictName(verdict),
      member: verdict === VERDICT_MAC || verdict === VERDICT_IPIP || verdict === VERDICT_NAT ? member : undefined,
      reason: verdict === VERDICT_DROP ? DROP_REASONS.find((name) => DROP[name] === dropReason) : undefined,
      flags: packet.flags,
      bytes: packet.totalBytes,
      fromMember: fromMember || stripped > 0,
      tunnelled: stripped > 0,
    })
  }

  #clear(flow: FlowTuple | undefined): void {
    if (this.#flow !== undefined) this.#show(this.#flow, false)
    this.#flow = flow
    this.#seen = []
    this.#missed = 0
  }

  #show(flow: FlowTuple, isWatched: boolean): void {
    this.#kernel?.watch(flow.clientAddress, flow.vip, portsOfTuple(flow), flow.protocol, isWatched)
  }
}

/** Packs the ports in flow table format. */
function portsOfTuple({ clientPort, servicePort }: FlowTuple): number {
  return ((clientPort << 16) | servicePort) >>> 0
}
