/**
 * TCP (RFC 9293) as a rewriter sees it: the client's side only. Follows each flow from its SYN to its FIN or RST.
 *
 *   known flow ──▶ where it went before, always
 *   retransmitted SYN whose backend node has failed ──▶ another backend node (handshakes.ts)
 *   SYN ─▶ active < limit? ──▶ local, else the next slot of the ring
 *   known flow of a host that is gone ──▶ RST (dead-flows.ts)
 *   orphan ──────▶ orphans.ts
 *
 * `judge` has all rules and changes nothing; `decide` asks it, and then lets the flow table learn from the packet.
 */
import type { ActiveFlows } from './active-flows.ts'
import { COUNTER, DROP } from '../counters.ts'
import type { DeadFlows } from './dead-flows.ts'
import type { DestinationChoice } from './destination-choice.ts'
import * as flow from './flow-table.ts'
import type { NewFlowQueue } from './handed-flows.ts'
import type { Handshakes } from './handshakes.ts'
import type { KernelFlowTable, KernelNews, LocalBypass } from './kernel-flow-table.ts'
import type { Orphans } from './orphans.ts'
import { type Packet, REASON, VERDICT_DROP, VERDICT_HOLD, VERDICT_LOCAL, VERDICT_RESET } from './packet.ts'
import { transportValid } from '../packet/checksum.ts'
import * as ip from '../packet/ip-view.ts'
import { isIpv6Number } from '../packet/ipv6-number.ts'
import { EXISTING_FORWARD, NO_TABLE, ORPHANS_HOLD, ORPHANS_WAIT, type Routing } from './routing.ts'
import type { Shedding } from './shedding.ts'
import type { SnapshotTable } from '../snapshot.ts'

/**
 * Distance, in bytes, from the sequence that a client would send next, beyond which its FIN or RST is blind, and ignored by
 * the destination's kernel, too (RFC 5961, 3). Lost packets of the client make a gap of this size at most.
 */
const SEQUENCE_WINDOW = 65_536
/**
 * Distance, in bytes, beyond which a packet to an anycast address is of another connection from the same port: more than
 * anybody sends ahead or again. Clients may begin the next connection close to the last (TIME_WAIT reused); its server,
 * another host, does not.
 */
export const STRAY_WINDOW = 8 * 1_024 * 1_024
/** Time for which a flow that was placed without an entry may live, and in which orphans are looked for where it went. */
const PRESSURE_MS = flow.FLOW_TIMEOUT_MS[flow.ESTABLISHED]!
/**
 * Time after handshakes were displaced in which orphans are looked for where new flows were placed, and get entries: the ACK
 * of such a handshake is an orphan. It is the time that a half-open entry would have had.
 */
const CROWDED_MS = flow.FLOW_TIMEOUT_MS[flow.HALF_OPEN]!
/** Least silence of a connection whose client uses its port for another one. */
const SILENT_MS = 5_000
const ORPHANS: ReadonlySet<number> = new Set([
  REASON['orphan-held'],
  REASON['orphan-asked'],
  REASON['orphan-unasked'],
  REASON['orphan-absent'],
  REASON['orphan-unanswered'],
])
const NO_ENTRY = -1

export interface TcpParts {
  active: ActiveFlows
  routing: Routing
  choice: DestinationChoice
  shedding: Shedding
  values: Float64Array
  packet: Packet
  bypass: LocalBypass | undefined
  dead: DeadFlows
  orphans: Orphans
  newFlows: NewFlowQueue
  kernel: KernelFlowTable | undefined
  handshakes: Handshakes
}

export class TcpFlows {
  readonly #active: ActiveFlows
  readonly #flows: flow.FlowTable
  readonly #routing: Routing
  readonly #choice: DestinationChoice
  readonly #shedding: Shedding
  readonly #values: Float64Array
  readonly #packet: Packet
  readonly #bypass: LocalBypass | undefined
  readonly #dead: DeadFlows
  readonly #orphans: Orphans
  readonly #newFlows: NewFlowQueue
  readonly #kernel: KernelFlowTable | undefined
  readonly #handshakes: Handshakes
  #pressureUntilMs = -Infinity

  constructor(parts: TcpParts) {
    this.#active = parts.active
    this.#flows = parts.active.flows
    this.#routing = parts.routing
    this.#choice = parts.choice
    this.#shedding = parts.shedding
    this.#values = parts.values
    this.#packet = parts.packet
    this.#bypass = parts.bypass
    this.#dead = parts.dead
    this.#orphans = parts.orphans
    this.#newFlows = parts.newFlows
    this.#kernel = parts.kernel
    this.#handshakes = parts.handshakes
  }

  /** End of the time in which the stable table finds flows without an entry; −Infinity: the flow table was never full. */
  get pressureUntilMs(): number {
    return this.#pressureUntilMs
  }

  /** Notes that new flows are placed without entries. */
  noteFull(nowMs: number): void {
    this.#pressureUntilMs = nowMs + PRESSURE_MS
  }

  /**
   * The verdict on the TCP packet, whose destination is a published address.
   * @param treatment of orphans of that address, as the snapshot says it
   */
  decide(bytes: Uint8Array, sentByMember: boolean, checksumKnown: boolean, treatment: number, nowMs: number): number {
    const packet = this.#packet
    const tableIndex = this.#routing.tableOf(ip.PROTOCOL_TCP, packet.destinationPort, packet.destination)
    if (tableIndex === NO_TABLE) return packet.local(REASON['no-service'])
    // Only packets that change state are verified here; the destination's kernel verifies all of them.
    const changesState = (packet.flags & (ip.TCP_SYN | ip.TCP_FIN | ip.TCP_RST)) !== 0
    if (changesState && !checksumKnown && !packet.moreFragments) {
      const segmentBytes = packet.totalBytes - packet.headerBytes
      if (!transportValid(bytes, packet.offset, packet.headerBytes, ip.PROTOCOL_TCP, segmentBytes)) {
        return packet.drop(DROP['tcp-checksum'])
      }
    }
    const { source, destination, ports } = packet
    const hash = this.#flows.hashOf(source, destination, ports, ip.PROTOCOL_TCP)
    const known = this.#active.find(hash, source, destination, ports, ip.PROTOCOL_TCP, nowMs)
    const entry = !isOpening(packet) && this.#isStray(known, sentByMember) ? NO_ENTRY : known
    if (entry !== known) this.#flows.remove(known)
    if (!sentByMember && !isOpening(packet)) this.#acknowledged(entry, nowMs)
    else if (!sentByMember && this.#handshake(packet.sequence, nowMs).repeat() && this.#move(tableIndex, entry)) {
      return this.#moved(hash, entry, nowMs)
    }
    const verdict = this.judge(tableIndex, hash, entry, sentByMember, treatment, false, nowMs)
    if (packet.why === REASON.entry) {
      if (isOpening(packet)) this.#repeated(entry, nowMs)
      else this.#followed(entry, nowMs)
      return verdict
    }
    if (verdict === VERDICT_RESET) return packet.why === REASON.admission ? verdict : this.#dead.decide(entry, nowMs)
    return this.#learn(verdict, tableIndex, hash, entry, sentByMember, treatment, nowMs)
  }

  /** Selects the handshake record of the packet's flow. @param initial sequence number of the SYN */
  #handshake(initial: number, nowMs: number): Handshakes {
    const { source, destination, ports } = this.#packet
    return this.#handshakes.select(source, destination, ports, ip.PROTOCOL_TCP, initial, nowMs)
  }

  /** Counts the packet if it completes a handshake. Without an entry, only its sequence number shows that. */
  #acknowledged(entry: number, nowMs: number): void {
    const { state, initialSequence } = this.#flows
    if (entry >= 0 && (state[entry]! > flow.HALF_OPEN || this.#isBlind(entry))) return
    if ((this.#packet.flags & (ip.TCP_SYN | ip.TCP_RST)) !== 0) return
    this.#handshake(entry < 0 ? this.#packet.sequence - 1 : initialSequence[entry]!, nowMs).complete()
  }

  /**
   * Moves the selected handshake, whose SYN was retransmitted without a relayed reply, to another backend node. If replies
   * bypass this node (DSR, local flows), the backend node may have answered, so the flow moves only after an ejection.
   * @returns whether it was moved; `packet.member` is its destination then
   */
  #move(tableIndex: number, entry: number): boolean {
    if (entry < 0 || !this.#repeatsOpening(entry)) return false
    const choice = this.#choice
    const table = this.#routing.tables[tableIndex]!
    const from = this.#flows.destination[entry]!
    const isRelayed = from !== flow.LOCAL && this.#routing.isRelayed(this.#packet.destination)
    if (!isRelayed && !choice.isRefusing(table, from)) return false
    const to = choice.alternativeTo(table, from)
    this.#packet.member = to
    return to !== from && this.#handshakes.move(choice.indexOf(to))
  }

  /** Replaces the entry of a flow that `#move` has moved. @returns the verdict on its SYN */
  #moved(hash: number, entry: number, nowMs: number): number {
    const destination = this.#packet.member
    this.#flows.remove(entry)
    this.#insert(hash, flow.YOUNG, destination, nowMs)
    this.#sentTo(destination, nowMs)
    return this.#choice.towards(destination, REASON.entry)
  }

  /**
   * The verdict on the packet: the rules, in their order. Changes nothing but what is remembered of strangers.
   * @param entry of the flow; −1: it has none
   * @param isForeseen whether the packet has not come, and its verdict is only asked for
   */
  judge(
    tableIndex: number,
    hash: number,
    entry: number,
    sentByMember: boolean,
    treatment: number,
    isForeseen: boolean,
    nowMs: number,
  ): number {
    const packet = this.#packet
    const flows = this.#flows
    const choice = this.#choice
    const table = this.#routing.tables[tableIndex]!
    const opens = isOpening(packet)
    if (!sentByMember && this.#routing.isStateless(table, packet.destination))
      return this.#bySlot(table, entry, opens, nowMs)
    const disagrees = this.#disagrees(entry, sentByMember)
    if (opens) {
      if (entry >= 0 && !disagrees && !this.#startsAnew(entry, nowMs)) {
        return choice.towards(flows.destination[entry]!, REASON.entry)
      }
      if (!isForeseen && !this.#shedding.admits(hash, hash ^ packet.sequence)) return packet.drop(DROP.overload)
      if (sentByMember) return packet.local(REASON['from-member'])
      // An entry that is replaced makes room for the new one.
      if (entry < 0 && flows.isFull(nowMs)) return choice.towards(choice.stableSlot(table), REASON['table-full'])
      return choice.choose(table, tableIndex, entry, nowMs)
    }
    if (disagrees) return packet.drop(DROP.loop, REASON.loop)
    if (entry >= 0 && (sentByMember || !this.#orphans.isStale(entry))) return this.#known(entry)
    if (sentByMember) {
      // Whatever was here when this daemon started has an entry. The packet is held, or the kernel would reset what lives
      // elsewhere.
      const mayWait = !flows.isFull(nowMs) && !this.#active.local.isHidden(packet.destinationPort)
      if (mayWait && nowMs < this.#routing.guessesUntilMs) return packet.hold(REASON['orphan-guessed'])
      // The member's entry may be of an earlier connection from the same port, that ended after routers had sent it elsewhere.
      if (mayWait && this.#routing.isAnycast(packet.destination)) return this.#orphans.judge(hash, treatment, nowMs)
      // The rewriter believes that this flow ends here, where its entry was lost, with the daemon that held it, say. Or the
      // rewriter has no entry either, and passes on what somebody forged: one packet proves nothing.
      return packet.local(REASON['from-member'])
    }
    if (!isForeseen && !this.#shedding.admits(hash, hash)) return packet.drop(DROP.overload)
    // Most orphans of an address that is being taken over are of flows that nobody here has seen begin: those wait.
    if (treatment !== ORPHANS_HOLD) {
      if (entry < 0 && flows.isFull(nowMs)) return choice.towards(choice.stableSlot(table), REASON['table-full'])
      if (nowMs < this.#pressureUntilMs) return choice.towards(choice.stableSlot(table), REASON['after-table-full'])
      // Where somebody whose word is still out may have the flow's socket, a flood of handshakes must not make us guess.
      if (treatment < ORPHANS_WAIT && nowMs - flows.crowdedMs < CROWDED_MS) {
        return choice.towards(choice.stableSlot(table), REASON.crowded)
      }
    }
    return this.#orphans.judge(hash, treatment, nowMs)
  }

  /**
   * Whether a packet is of a later connection from the port of the entry, which routers have sent past this host until now.
   * The kernel's sockets tell whether a connection is open here.
   */
  #isStray(entry: number, sentByMember: boolean): boolean {
    const packet = this.#packet
    const { source, destination, ports, flags, sequence, acknowledgement } = packet
    if (entry < 0 || sentByMember || !this.#routing.isAnycast(destination)) return false
    const state = this.#flows.state[entry]!
    const isOpen = state >= flow.OPENED && state <= flow.STRAYED
    if (isOpen && this.#flows.destination[entry] === flow.LOCAL) return false
    // Where the SYN went there may be a socket from before: the client denies that one in its numbers, and then begins anew.
    if (state <= flow.HALF_OPEN && (flags & (ip.TCP_RST | ip.TCP_ACK)) === ip.TCP_RST) return false
    if (isOpening(packet)) return isOpen && sequence !== this.#flows.initialSequence[entry]
    const kernel = this.#kernel?.has(entry) === true ? this.#kernel : undefined
    // The kernel says 0 where it does not know, as of a flow whose handshake was under way there until now.
    const next = kernel?.next(source, destination, ports) || this.#flows.nextSequence[entry]!
    if (next !== 0 && isFar(sequence, next)) return true
    const last = kernel?.acknowledged(source, destination, ports) || this.#flows.lastAck[entry]!
    return last !== 0 && (flags & ip.TCP_ACK) !== 0 && isFar(acknowledgement, last)
  }

  /** Whether a member sends us what we would send elsewhere: two views disagree, and following ours could make a circle. */
  #disagrees(entry: number, sentByMember: boolean): boolean {
    return sentByMember && entry >= 0 && this.#flows.destination[entry] !== flow.LOCAL
  }

  /** The verdict on a packet from the middle of a known flow. */
  #known(entry: number): number {
    const packet = this.#packet
    const routing = this.#routing
    const destination = this.#flows.destination[entry]!
    if (destination === flow.LOCAL) return packet.local(REASON.entry)
    if (routing.isGone(destination, this.#flows.generation[entry]!)) {
      packet.member = destination
      if (!this.#choice.leaseFresh) return packet.hold(REASON['entry-unproven'])
      packet.why = REASON['entry-reset']
      return VERDICT_RESET
    }
    if (!this.#choice.holdsGeneration(entry)) return packet.drop(DROP['destination-gone'], REASON['entry-gone'])
    if (routing.existing[destination] === EXISTING_FORWARD) return this.#choice.towards(destination, REASON.entry)
    packet.member = destination
    return packet.hold(REASON['entry-held'])
  }

  /**
   * The verdict of a stateless table. The flow table only follows flows that end here, to know how many they are; and such a
   * flow stays when its slot moves away, since most of its packets may bypass us. A new flow whose slot is a refusing member
   * is served elsewhere, and gets an entry as well.
   */
  #bySlot(table: SnapshotTable, entry: number, opens: boolean, nowMs: number): number {
    const packet = this.#packet
    if (entry >= 0) {
      if (!opens) return this.#known(entry)
      if (!this.#startsAnew(entry, nowMs)) return this.#choice.towards(this.#flows.destination[entry]!, REASON.entry)
    }
    // The slot decides even if the control plane is silent: without entries, keeping new flows here would take the old ones
    // along.
    if (table.ring.length === 0) return packet.local(REASON['ring-empty'])
    if (opens && table.refusing !== undefined) {
      const slot = this.#choice.stableSlot(table)
      if (this.#choice.isRefusing(table, slot)) {
        return this.#choice.towards(this.#choice.alternativeTo(table, slot), REASON['slot-refusing'])
      }
    }
    return this.#choice.slotTowards(table.ring)
  }

  /** Whether a SYN that meets an entry opens a new flow instead of repeating the old one. */
  #startsAnew(entry: number, nowMs: number): boolean {
    const state = this.#flows.state[entry]!
    if (state === flow.FIN || state === flow.ENDED || state === flow.RST || this.#isStray(entry, false)) return true
    const destination = this.#flows.destination[entry]!
    const halfOpen = state === flow.YOUNG || state === flow.HALF_OPEN
    // The sequence of an entry that was handed over, or that the kernel's socket made, is not known: its SYN counts as repeated.
    const isKnown = this.#flows.initialSequence[entry] !== 0
    if (halfOpen && isKnown && !this.#repeatsOpening(entry)) return true
    if (destination === flow.LOCAL) return false
    // A retransmitted SYN stays with its destination while that may serve; an established flow stays anyway, unless the
    // destination is gone or given up.
    if (!this.#choice.holdsGeneration(entry)) return true
    const routing = this.#routing
    const mayServe = routing.eligible[destination] === 1
    const forwards = routing.existing[destination] === EXISTING_FORWARD
    // In node-IP mode, only `#move` takes a flow from a member that may have replied.
    if (halfOpen) return !mayServe && !(forwards && routing.isRelayed(this.#packet.destination))
    if (!forwards) return true
    // The end of the old connection may have passed unseen, as a server's RST does, and the server be dead since.
    const isOther = isKnown && this.#flows.initialSequence[entry] !== this.#packet.sequence
    if (mayServe || !isOther) return false
    return nowMs - (this.#kernel?.seenAtMs(this.#flows, entry) ?? this.#flows.seenAtMs(entry)) >= SILENT_MS
  }

  /** Whether the SYN is the one that made a half-open entry. */
  #repeatsOpening(entry: number): boolean {
    const { state, initialSequence } = this.#flows
    return state[entry]! <= flow.HALF_OPEN && initialSequence[entry] === this.#packet.sequence
  }

  /** Learns from a SYN that came before. A SYN that no ACK follows is a hint that packets do not get there. */
  #repeated(entry: number, nowMs: number): void {
    const flows = this.#flows
    if (flows.state[entry]! <= flow.HALF_OPEN) flows.initialSequence[entry] = this.#packet.sequence
    flows.touch(entry, nowMs)
    this.#sentTo(flows.destination[entry]!, nowMs)
  }

  #sentTo(destination: number, nowMs: number): void {
    if (destination !== flow.LOCAL) this.#active.unanswered.sent(destination, nowMs)
  }

  #followed(entry: number, nowMs: number): void {
    if (this.#isBlind(entry)) return
    const isElsewhere = this.#flows.destination[entry] !== flow.LOCAL
    if (isElsewhere || this.#routing.isAnycast(this.#packet.destination)) this.#noteAck(entry)
    this.#advance(entry, nowMs)
  }

  /** Lets the flow table learn from a packet that did not simply follow its flow. @returns the verdict */
  #learn(
    verdict: number,
    tableIndex: number,
    hash: number,
    entry: number,
    sentByMember: boolean,
    treatment: number,
    nowMs: number,
  ): number {
    const packet = this.#packet
    switch (packet.why) {
      case REASON['entry-held']:
        // If the host is given up later, the client is told with its last acknowledgement.
        this.#noteAck(entry)
        return verdict
      case REASON['entry-gone']:
      case REASON['entry-unproven']:
      case REASON.loop:
      case REASON.refused:
        return verdict
    }
    const opens = isOpening(packet)
    const destination = verdict === VERDICT_LOCAL ? flow.LOCAL : packet.member
    const isStateless = this.#routing.isStateless(this.#routing.tables[tableIndex]!, packet.destination)
    const isUntracked = isStateless && packet.why === REASON['ring-empty']
    if (opens && !sentByMember && !isUntracked && verdict !== VERDICT_DROP && verdict !== VERDICT_HOLD) {
      // `decide` has selected the handshake.
      this.#handshakes.start(this.#choice.indexOf(destination))
    }
    if (!sentByMember && isStateless) {
      if (opens && entry >= 0) this.#flows.remove(entry)
      if (opens && !isUntracked) this.#openedBySlot(hash, destination, nowMs)
      return verdict
    }
    // The SYN may have been counted before, when its flow went elsewhere.
    const isCounted = opens && entry >= 0 && !this.#disagrees(entry, sentByMember) && this.#repeatsOpening(entry)
    if (entry >= 0) this.#flows.remove(entry)
    this.#choice.count()
    if (opens) this.#opened(tableIndex, hash, destination, sentByMember, isCounted, nowMs)
    else if (!sentByMember || isOrphan(packet.why)) this.#orphaned(hash, destination, treatment, nowMs)
    else if (verdict === VERDICT_LOCAL) {
      this.#insert(hash, (packet.flags & ip.TCP_RST) !== 0 ? flow.RST : flow.HALF_OPEN, flow.LOCAL, nowMs)
    }
    return verdict
  }

  #openedBySlot(hash: number, destination: number, nowMs: number): void {
    const isLocal = destination === flow.LOCAL
    this.#choice.countOnce(hash ^ this.#packet.sequence, hash, isLocal)
    if (isLocal || this.#packet.why === REASON['slot-refusing']) this.#insert(hash, flow.YOUNG, destination, nowMs)
  }

  /** Notes a flow that the packet has opened. @param isCounted whether it was counted before, when it went elsewhere */
  #opened(
    tableIndex: number,
    hash: number,
    destination: number,
    sentByMember: boolean,
    isCounted: boolean,
    nowMs: number,
  ): void {
    const isLocal = destination === flow.LOCAL
    if (this.#packet.why === REASON['table-full']) {
      this.noteFull(nowMs)
      this.#choice.countOnce(hash ^ this.#packet.sequence, hash, isLocal)
      return
    }
    this.#choice.took(tableIndex)
    if (!isCounted) {
      this.#values[sentByMember ? COUNTER.flowsReceived : isLocal ? COUNTER.flowsLocal : COUNTER.flowsRedirected]!++
    }
    this.#insert(hash, flow.YOUNG, destination, nowMs)
    this.#orphans.begun(hash)
    this.#sentTo(destination, nowMs)
  }

  /** Learns from a packet from the middle of a connection that nobody here knows, which has met its verdict. */
  #orphaned(hash: number, destination: number, treatment: number, nowMs: number): void {
    const { why, flags, destinationPort } = this.#packet
    if (why === REASON['table-full'] || why === REASON['after-table-full']) return
    if (why === REASON.crowded) {
      if ((flags & (ip.TCP_FIN | ip.TCP_RST)) === 0) this.#insert(hash, flow.HALF_OPEN, destination, nowMs)
      return
    }
    this.#orphans.learn(hash, treatment, nowMs)
    // The flow's server is behind a translation that no start can list: with an entry the others need not be asked again.
    const isHere =
      destination === flow.LOCAL && treatment < ORPHANS_WAIT && this.#active.local.isHidden(destinationPort)
    if (isHere && (flags & ip.TCP_RST) === 0) this.#insert(hash, flow.HALF_OPEN, flow.LOCAL, nowMs)
  }

  /** Changes a flow's entry as the packet says. */
  #advance(entry: number, nowMs: number): void {
    const flows = this.#flows
    const packet = this.#packet
    const state = flows.state[entry]!
    const ends = isEnding(packet)
    const nextSequence = (packet.sequence + packet.tcpPayloadBytes) >>> 0
    // A packet that is repeated after the FIN, or that the FIN has overtaken, does not say that the FIN was somebody else's.
    const isRepeated =
      (state === flow.FIN || state === flow.ENDED) &&
      flows.nextSequence[entry] !== 0 &&
      ((nextSequence - flows.nextSequence[entry]!) | 0) <= 0
    // Even a RST tells where the client was, if no packet has told that before.
    const tells = !ends || (packet.flags & ip.TCP_FIN) !== 0 || flows.nextSequence[entry] === 0
    if (!isRepeated && tells) flows.nextSequence[entry] = nextSequence
    const next = this.#nextState(entry, state, isRepeated ? 0 : packet.tcpPayloadBytes, nowMs)
    if (next === flow.RST) flows.lastAck[entry] = 0
    if (next === state) flows.touch(entry, nowMs)
    else flows.setState(entry, next, nowMs)
  }

  /** Follows a packet that the kernel has seen to. A flow that the kernel has opened is as good as opened here. */
  follow(news: KernelNews, nowMs: number): void {
    const flows = this.#flows
    const packet = this.#packet
    const { client, published, ports, destination } = news
    const hash = flows.hashOf(client, published, ports, ip.PROTOCOL_TCP)
    const entry = flows.find(hash, client, published, ports, ip.PROTOCOL_TCP)
    packet.assume(isIpv6Number(published), ip.PROTOCOL_TCP, news)
    if (news.kind === 'packet' && entry >= 0 && flows.destination[entry] === destination) {
      if (this.#isBlind(entry)) return
      if (destination !== flow.LOCAL) this.#noteAck(entry)
      this.#advance(entry, nowMs)
      return
    }
    if (entry >= 0) flows.remove(entry)
    if (news.kind !== 'packet') this.#orphans.begun(hash)
    if (destination === flow.LOCAL && news.kind === 'opened') this.#newFlows.add(client, published, ports)
    const ends = (packet.flags & (ip.TCP_FIN | ip.TCP_RST)) !== 0
    const state = news.kind === 'syn' ? flow.YOUNG : ends ? flow.ENDED : flow.OPENED
    const made = this.#insert(hash, state, destination, nowMs, news.generation)
    if (made < 0) {
      this.#kernel?.forget(client, published, ports, ip.PROTOCOL_TCP)
      return
    }
    flows.initialSequence[made] = news.initialSequence
    if (news.kind !== 'syn') flows.nextSequence[made] = (news.sequence + news.payloadBytes) >>> 0
    flows.lastAck[made] = destination === flow.LOCAL ? 0 : news.acknowledgement
  }

  /** Notes what the client awaits next, which a RST to it must bear. The client's own RST needs no other. */
  #noteAck(entry: number): void {
    const { lastAck } = this.#flows
    const { flags, acknowledgement } = this.#packet
    if ((flags & ip.TCP_RST) !== 0) return
    const last = lastAck[entry]!
    if (last === 0 || ((acknowledgement - last) | 0) > 0) lastAck[entry] = acknowledgement
  }

  /** The state of a flow after the packet. @param newBytes of its payload, none of them sent before */
  #nextState(entry: number, state: number, newBytes: number, nowMs: number): number {
    const { flags } = this.#packet
    if ((flags & ip.TCP_RST) !== 0) return flow.RST
    const lasted =
      (state === flow.OPENED || state === flow.ENDED) &&
      nowMs - this.#flows.queuedAtMs(entry) >= flow.ESTABLISHED_AFTER_MS
    if ((flags & ip.TCP_FIN) !== 0) {
      return lasted || (state >= flow.ESTABLISHED && state <= flow.FIN) ? flow.FIN : flow.ENDED
    }
    if (state === flow.ESTABLISHED || state === flow.STRAYED) return flow.ESTABLISHED
    if (state === flow.OPENED) return lasted ? flow.ESTABLISHED : state
    // The flow is half-closed: the client only acknowledges what the server still sends.
    if (newBytes === 0 && state === flow.FIN) return state
    if (newBytes === 0 && state === flow.ENDED) return lasted ? flow.FIN : state
    // This is the handshake's last ACK; or data after a FIN or RST that was not the end: a blind RST must not unseat a flow.
    return state === flow.FIN ? flow.ESTABLISHED : flow.OPENED
  }

  /** Whether the packet is a FIN or RST whose sequence the client would not use; a segment's own payload comes before its FIN. */
  #isBlind(entry: number): boolean {
    if (!isEnding(this.#packet)) return false
    // An entry that was handed over, not opened here, has seen no packet yet. We see few packets of a flow that bypasses us;
    // there the kernel compares (kernel/bypass.bpf.c).
    if (this.#flows.nextSequence[entry] === 0 || this.#bypass?.has(entry) === true) return false
    if (this.#kernel?.has(entry) === true) return false
    const ahead = (this.#packet.sequence - this.#flows.nextSequence[entry]! + SEQUENCE_WINDOW) >>> 0
    return ahead > 2 * SEQUENCE_WINDOW
  }

  /**
   * Makes an entry for the flow of the packet.
   * @returns the entry; −1 if there is no room
   */
  #insert(
    hash: number,
    state: number,
    destination: number,
    nowMs: number,
    generation = destination === flow.LOCAL ? 0 : this.#routing.generation[destination]!,
  ): number {
    const { source, destination: published, sequence, ports } = this.#packet
    const flows = this.#flows
    if (destination === flow.LOCAL && state === flow.YOUNG) this.#newFlows.add(source, published, ports)
    const entry = flows.insert(hash, source, published, ports, ip.PROTOCOL_TCP, state, destination, generation, nowMs)
    if (entry < 0) return entry
    flows.initialSequence[entry] = sequence
    flows.nextSequence[entry] = sequence + 1
    return entry
  }
}

function isFar(number: number, from: number): boolean {
  return (number - from + STRAY_WINDOW) >>> 0 > 2 * STRAY_WINDOW
}

/** Whether the members are asked about a packet that is treated for this reason, were, or soon will be. */
function isOrphan(why: number): boolean {
  return ORPHANS.has(why)
}

function isEnding({ flags }: Packet): boolean {
  return (flags & (ip.TCP_FIN | ip.TCP_RST)) !== 0
}

/** Whether the packet opens a flow, as only a SYN (without ACK) does. */
function isOpening({ flags }: Packet): boolean {
  return (flags & (ip.TCP_SYN | ip.TCP_ACK)) === ip.TCP_SYN
}
