/**
 * An engine's answers to `dpr trace`: the verdict that a packet of one flow would meet, and why (`FlowTracer`), and the packets
 * of that flow as they come, with what became of them (`FlowWatch`). The answers are plain data that survives a structured
 * clone. Members are indices of the snapshot in force.
 */
import {
  type Packet,
  type VerdictName,
  VERDICT_DROP,
  verdictName,
  VERDICT_LOCAL,
  VERDICT_IPIP,
  VERDICT_MAC,
  VERDICT_NAT,
  type TraceReason,
  reasonName,
} from './packet.ts'
import type { ActiveFlows } from './active-flows.ts'
import { mayBeClientOf, PROTOCOL_TCP, TCP_ACK, TCP_SYN } from '../packet/ip-view.ts'
import { isIpv6Number } from '../packet/ipv6-number.ts'
import { EXISTING_FORWARD, EXISTING_RESET, NO_TABLE, type Routing } from './routing.ts'
import type { TcpFlows } from './tcp-flows.ts'
import { DROP, DROP_REASONS } from '../counters.ts'
import { type FlowState, STATE_NAMES, HALF_OPEN } from './flow-states.ts'
import type { LocalBypass, KernelFlowTable } from './kernel-flow-table.ts'
import type { DestinationChoice } from './destination-choice.ts'
import type { UdpFlows } from './udp-flows.ts'
import { METER_CANDIDATES } from '../requests/layout.ts'
import { LOCAL } from './flow-table.ts'

/** A client's 5-tuple. Addresses as unsigned numbers. */
export interface FlowTuple {
  protocol: 6 | 17
  clientAddress: number
  clientPort: number
  publishedAddress: number
  publishedPort: number
}

export function isSameFlow(a: FlowTuple, b: FlowTuple): boolean {
  return (
    a.protocol === b.protocol &&
    a.clientAddress === b.clientAddress &&
    a.clientPort === b.clientPort &&
    a.publishedAddress === b.publishedAddress &&
    a.publishedPort === b.publishedPort
  )
}

export interface TracedVerdict {
  verdict: VerdictName
  reason: TraceReason
  /** Member to which the packet goes, or would go. */
  member?: number
}

export interface TracedEntry {
  state: FlowState
  /** Member index; self's for a flow that ends here. */
  destination: number
  generation: number
  /** Times of the last sign of life, and at which the entry was made, CLOCK_BOOTTIME, ms. */
  seenMs: number
  createdMs: number
  /** Whether most packets of the flow go past the engine. */
  bypasses: boolean
}

/** A member as the engine sees it. */
export interface TracedMember {
  index: number
  generation: number
  eligible: boolean
  existing: 'forward' | 'hold' | 'reset'
  /** Largest packet on the link towards the member, bytes. */
  mtu: number
}

export interface TracedTable {
  stateless: boolean
  /** Active flows up to which new ones stay here; Infinity: all do. */
  localLimit: number
  activeFlows: number
  /** Number of slots in the ring, how many each member has, and the members of the next few. */
  ringSlots: number
  shares: { member: number; slots: number }[]
  nextSlots: number[]
  /** Members to which the hash of this client leads, and that of this flow in the stable table; undefined for an empty table. */
  slot: number | undefined
  stable: number | undefined
  /** With placement by live counts: the highest score at which a flow stays, and the scores of this node and the next candidates. */
  live?: { keepUpTo: number; scores: { member: number; score: number }[] }
}

export interface FlowTrace {
  /** Time of the answer, CLOCK_BOOTTIME, ms. */
  atMs: number
  snapshotVersion: number
  self: number
  leaseFresh: boolean
  isPublished: boolean
  isAnnounced: boolean
  isService: boolean
  /** Table of the service; undefined if no packet of this flow would be placed. */
  table: TracedTable | undefined
  entry: TracedEntry | undefined
  /** Verdicts on a packet from the middle, such as an ACK, and with UDP on any packet: from a client, and from a member. */
  packet: TracedVerdict
  packetFromMember: TracedVerdict
  /** Verdicts on a SYN of TCP: that of a new connection; and the one that made this entry, once more, while it is half-open. */
  opening: TracedVerdict | undefined
  repeated: TracedVerdict | undefined
  flowEntries: number
  flowCapacity: number
  /** Members that are named above. */
  members: TracedMember[]
}

/** A packet of a flow that is followed. */
export interface PacketSighting {
  /** Time at which the packet met its verdict, CLOCK_BOOTTIME, ms. */
  atMs: number
  verdict: VerdictName
  member: number | undefined
  /** Reason for which the packet was dropped. */
  reason: string | undefined
  /** TCP flags. */
  flags: number
  /** Length of the IP packet; of a super-packet, all of it. */
  bytes: number
  fromMember: boolean
  tunnelled: boolean
}

export interface Sightings {
  sightings: PacketSighting[]
  /** Packets for which there was no room. */
  missed: number
}

/** Number of next slots of the ring that are shown. */
const NEXT_SLOTS = 8
/** Any hop count with which a packet may enter a tunnel. */
const TTL = 64
/** No member index: the verdict names nobody. */
const NOBODY = -1
const SIGHTINGS_MAX = 256
/** Reasons of a parser that has given up: the packet's fields are still those of the one before. */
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

/** One question: the flow, and what the tables say about it. */
interface Case {
  flow: FlowTuple
  tableIndex: number
  /** Entry of the flow; -1: none. */
  entry: number
  hash: number
  /** Treatment of orphans of this address. */
  treatment: number
  nowMs: number
}

/**
 * Asks the rules what they would say to a packet of a flow (`judge` in tcp-flows.ts, `foresee` in udp-flows.ts), and changes
 * nothing. Fragments, packets that come back (loop-guard.ts) and strangers that are left out in a flood (shedding.ts) are
 * not foreseen.
 */
export class FlowTracer {
  readonly #parts: TracerParts

  constructor(parts: TracerParts) {
    this.#parts = parts
  }

  trace(tuple: FlowTuple, nowMs: number): FlowTrace {
    const { active, routing, choice } = this.#parts
    const { flows } = active
    const { protocol, clientAddress, publishedAddress } = tuple
    const ports = portsOfTuple(tuple)
    const hash = flows.hashOf(clientAddress, publishedAddress, ports, protocol)
    const entry = active.find(hash, clientAddress, publishedAddress, ports, protocol, nowMs)
    const treatment = routing.orphansOf(publishedAddress)
    const tableIndex = routing.tableOf(protocol, tuple.publishedPort, publishedAddress)
    const base = {
      atMs: nowMs,
      snapshotVersion: routing.version,
      self: routing.self,
      leaseFresh: choice.leaseFresh,
      isPublished: treatment !== undefined,
      isAnnounced: routing.announces(publishedAddress),
      isService: treatment !== undefined && tableIndex !== NO_TABLE,
      flowEntries: flows.entries,
      flowCapacity: flows.capacity,
      opening: undefined,
      repeated: undefined,
    }
    const plain = (packet: TracedVerdict): FlowTrace => ({
      ...base,
      table: undefined,
      entry: undefined,
      packet,
      packetFromMember: packet,
      members: [],
    })
    if (!mayBeClientOf(clientAddress, publishedAddress)) return plain({ verdict: 'drop', reason: 'no-client' })
    if (treatment === undefined) return plain({ verdict: 'local', reason: 'not-published' })
    if (tableIndex === NO_TABLE) return plain({ verdict: 'local', reason: 'no-service' })
    const asked = { flow: tuple, tableIndex, entry, hash, treatment, nowMs }
    const traced = {
      ...base,
      table: this.#table(asked),
      entry: entry < 0 ? undefined : this.#entry(entry),
      packet: this.#ask(asked, TCP_ACK, 0, false),
      packetFromMember: this.#ask(asked, TCP_ACK, 0, true),
      ...(protocol === PROTOCOL_TCP && this.#openings(asked)),
    }
    return { ...traced, members: this.#membersOf(traced) }
  }

  #openings(asked: Case): Pick<FlowTrace, 'opening' | 'repeated'> {
    const { flows } = this.#parts.active
    const { entry } = asked
    const sequence = entry < 0 ? 0 : flows.initialSequence[entry]!
    const isHalfOpen = entry >= 0 && flows.state[entry]! <= HALF_OPEN
    return {
      // The sequence may be any but that of the SYN before.
      opening: this.#ask(asked, TCP_SYN, ~sequence >>> 0, false),
      repeated: isHalfOpen ? this.#ask(asked, TCP_SYN, sequence, false) : undefined,
    }
  }

  /** The verdict that a packet of the flow would meet. @param flags and the sequence number: TCP's; UDP has none */
  #ask(
    { flow, tableIndex, entry, hash, treatment, nowMs }: Case,
    flags: number,
    sequence: number,
    sentByMember: boolean,
  ): TracedVerdict {
    const { packet, tcp, udp } = this.#parts
    packet.assume(isIpv6Number(flow.publishedAddress), flow.protocol, {
      client: flow.clientAddress,
      published: flow.publishedAddress,
      ports: portsOfTuple(flow),
      flags,
      sequence,
      acknowledgement: 0,
      payloadBytes: 0,
    })
    packet.ttl = TTL
    packet.member = NOBODY
    const verdict =
      flow.protocol === PROTOCOL_TCP
        ? tcp.judge(tableIndex, hash, entry, sentByMember, treatment, true, nowMs)
        : udp.foresee(tableIndex, entry, sentByMember, treatment, nowMs)
    const isLeft = verdict === VERDICT_DROP && packet.dropReason === DROP['destination-gone']
    return {
      verdict: verdictName(verdict),
      reason: isLeft ? 'entry-gone' : reasonName(packet.why),
      ...(verdict !== VERDICT_LOCAL && packet.member !== NOBODY && { member: packet.member }),
    }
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
    const { clientAddress, clientPort, publishedAddress, protocol } = flow
    const table = routing.tables[tableIndex]!
    const { ring, stateless, localLimit, fallback } = table
    const counts = new Map<number, number>()
    for (const member of ring) counts.set(member, (counts.get(member) ?? 0) + 1)
    const live = choice.liveFor(table)
    const next = Array.from({ length: Math.min(METER_CANDIDATES, ring.length) }, (_, i) =>
      routing.slotAhead(tableIndex, ring, i),
    )
    const scored = [...new Set([routing.self, ...next])]
    return {
      ...(live && {
        live: { keepUpTo: live.keepUpTo, scores: scored.map((member) => ({ member, score: live.score(member) })) },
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
        fallback.length === 0
          ? undefined
          : choice.stableSlotOf(table, clientAddress, publishedAddress, portsOfTuple(flow), protocol),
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
 * Packets of one flow, with what became of them, for whoever looks on (`dpr trace --follow`). While nobody does, a packet
 * costs one comparison. Their number is bounded: packets that are not fetched in time are counted, not kept.
 */
export class FlowWatch {
  /** Whether somebody looks on. */
  on = false
  #flow: FlowTuple | undefined
  #untilMs = 0
  #missed = 0
  #seen: PacketSighting[] = []
  readonly #kernel: Pick<KernelFlowTable, 'watch'> | undefined

  /** @param kernel keeps most packets to itself, unless it is told to show them */
  constructor(kernel?: Pick<KernelFlowTable, 'watch'>) {
    this.#kernel = kernel
  }

  /** Goes on, or begins, to look for packets of a flow; returns those that were seen since the last call. */
  follow(flow: FlowTuple, untilMs: number): Sightings {
    if (this.#flow === undefined || !isSameFlow(this.#flow, flow)) this.#clear(flow)
    this.#untilMs = untilMs
    this.on = true
    // The kernel is told each time, for a new connection may have begun.
    this.#show(flow, true)
    const { sightings, missed } = { sightings: this.#seen, missed: this.#missed }
    this.#seen = []
    this.#missed = 0
    return { sightings, missed }
  }

  /** Ends the look at a flow when its time is over. Call it now and then: whoever asked may have gone. */
  expire(nowMs: number): void {
    if (!this.on || nowMs < this.#untilMs) return
    this.on = false
    this.#clear(undefined)
  }

  /** Notes a packet that has met its verdict. Allocates, but only for packets of the flow that is looked for. */
  see(packet: Packet, verdict: number, fromMember: boolean, nowMs: number): void {
    const { member, dropReason, stripped } = packet
    const flow = this.#flow
    if (
      flow === undefined ||
      packet.source !== flow.clientAddress ||
      packet.sourcePort !== flow.clientPort ||
      packet.destinationPort !== flow.publishedPort ||
      packet.destination !== flow.publishedAddress ||
      packet.protocol !== flow.protocol ||
      (verdict === VERDICT_DROP && UNPARSED.has(dropReason))
    ) {
      return
    }
    if (this.#seen.length === SIGHTINGS_MAX) {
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
    this.#kernel?.watch(flow.clientAddress, flow.publishedAddress, portsOfTuple(flow), flow.protocol, isWatched)
  }
}

/** Ports of a flow as in the flow table. */
function portsOfTuple({ clientPort, publishedPort }: FlowTuple): number {
  return ((clientPort << 16) | publishedPort) >>> 0
}
