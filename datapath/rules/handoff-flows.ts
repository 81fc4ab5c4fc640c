/**
 * The datapath's side of flow handoff. node/features/flows/sync/ exchanges flows with peers, and the datapath reports flow misses
 * and imports the results. This file has the rules for merging flows into the flow table; the interface and the
 * transfer formats are in ../flows/transfer.ts. Flows come from three sources:
 *
 *   a backend node's sockets        authoritative
 *   an entry node's flow table      correct unless the flow has ended or moved since
 *   this node's own sockets         authoritative
 *
 * If a SYN created an entry after the flow sync began, the entry is newer than all three sources and is kept. If two
 * peers both claim a connection, the entry is removed, and the next packet triggers a flow lookup
 * (node/features/flows/sync/flow-lookup.ts).
 */
import { mayBeClientOf } from '../../system/ip/client-address.ts'
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { FLOW_STATES, type FlowState, type FlowEntry } from '../flows/flow.ts'
import {
  ID_WORDS,
  TIME_WORDS,
  type FlowTuples,
  TUPLE_WORDS,
  type HandoffFlows,
  type MergeResult,
} from '../flows/transfer.ts'
import * as flow from './flow-table.ts'
import { NO_TABLE, type Routing } from './routing.ts'
import { STATE_CODES } from './flow-states.ts'
import { firstPacketMs, hasLasted, reportWins, ASSUMED_DURATION_MS, type SessionTimes } from './udp-session-times.ts'

/**
 * Every node imports the anycast UDP sessions of the whole cluster. They may fill only this share of its flow table,
 * because most of them never reach the node.
 */
const ANYCAST_IMPORT_SHARE = 0.5

/** Capacity of `NewFlowQueue`. */
const NEW_FLOWS_MAX = 1_024

/** Maps indices in `FLOW_STATES` to internal flow states. */
const CODES: readonly number[] = FLOW_STATES.map((state: FlowState) => STATE_CODES[state])

/**
 * Merges the flows from index `from` up to `to` into the flow table. Call between packets.
 * @param seenAtMs returns the time of an entry's last packet, including packets that the eBPF datapath handled
 */
export function mergeHandoffFlows(
  table: flow.FlowTable,
  routing: Routing,
  flows: HandoffFlows,
  nowMs: number,
  from = 0,
  to = flows.client.length,
  seenAtMs = (entry: number): number => table.seenAtMs(entry),
): MergeResult {
  let taken = 0
  for (let i = from; i < to; i++) if (takeOne(table, routing, flows, i, nowMs, seenAtMs)) taken++
  return { taken, refused: to - from - taken }
}

function takeOne(
  table: flow.FlowTable,
  routing: Routing,
  flows: HandoffFlows,
  i: number,
  nowMs: number,
  seenAtMs: (entry: number) => number,
): boolean {
  const client = flows.client[i]!
  const vip = flows.vip[i]!
  const ports = flows.ports[i]!
  const protocol = flows.protocol[i]!
  const state = CODES[flows.state[i]!]
  // The fields may come from the network, so validate all of them.
  if (state === undefined || state >= flow.UDP_YOUNG !== (protocol === PROTOCOL_UDP)) return false
  if (protocol !== PROTOCOL_TCP && protocol !== PROTOCOL_UDP) return false
  if (!mayBeClientOf(client, vip) || routing.flowMissPolicyOf(vip) === undefined) return false
  const tableIndex = routing.tableOf(protocol, ports & 0xffff, vip)
  if (tableIndex === NO_TABLE) return false
  const destination = flows.destination[i] === routing.self ? flow.LOCAL : flows.destination[i]!
  const generation = destination === flow.LOCAL ? 0 : flows.generation[i]!
  if (destination !== flow.LOCAL) {
    if (routing.present[destination] !== 1 || routing.generation[destination] !== generation) return false
    // Stateless services route by hash, and an entry would override the hash.
    if (routing.isStateless(routing.tables[tableIndex]!, vip)) return false
  }
  const isSeenHandshake = destination === flow.LOCAL && state === flow.HALF_OPEN && !flows.newAddresses?.includes(vip)
  if (isSeenHandshake && table.ignoresHalfOpenSocket(vip, ports & 0xffff)) return false
  // A saved closed entry has no sequence numbers, and would capture a newer connection that ECMP moves to this node.
  const isClosedHere = destination === flow.LOCAL && state >= flow.FIN && state <= flow.RST
  if (isClosedHere && flows.word === 'rewriter' && routing.isAnycast(vip)) return false
  const hash = table.hashOf(client, vip, ports, protocol)
  const known = table.find(hash, client, vip, ports, protocol)
  const times = protocol === PROTOCOL_UDP ? timesAt(flows, i, state, nowMs) : undefined
  const isAnycastUdp = times !== undefined && routing.isAnycast(vip)
  if (
    known < 0 &&
    isAnycastUdp &&
    flows.word === 'destination' &&
    table.entries - table.closed >= table.capacity * ANYCAST_IMPORT_SHARE
  )
    return false
  if (known >= 0) {
    if (table.destination[known] === destination && table.generation[known] === generation) {
      if (times === undefined) confirm(table, known, state, flows.word, nowMs)
      else confirmUdp(table, known, state, times, nowMs)
      if (flows.ids !== undefined) table.ids.take(known, flows.ids, i * ID_WORDS)
      return true
    }
    // A UDP session has left a node that refuses it, but copies from before that move still name the node.
    if (times !== undefined && routing.tables[tableIndex]!.refusing?.includes(flows.destination[i]!)) return false
    // Only the sequence number of the client's next packet shows whether a handshake or an established socket is real.
    const isRival = flows.word === 'destination' && destination !== flow.LOCAL && !isGone(table, routing, known)
    if (isRival && isHandshakeDisputed(table, known, state, flows.sinceMs)) {
      table.remove(known)
      return false
    }
    if (
      times !== undefined
        ? existingUdpEntryWins(table, routing, known, flows, i, times, {
            firstMs: firstPacketMs(table, known, nowMs),
            lastMs: seenAtMs(known),
          })
        : existingTcpEntryWins(table, routing, known, flows, state)
    )
      return false
    const isClaimed = flows.word === 'destination' && destination !== flow.LOCAL && state === flow.ESTABLISHED
    const isDisputed = isClaimed && isOpenElsewhere(table, routing, known)
    table.remove(known)
    if (isDisputed) return false
  }
  // A peer's anycast session is idle, and so does not count as load, until its packets reach this node.
  const isIdle = isAnycastUdp && state === flow.UDP_CONFIRMED && destination !== flow.LOCAL
  const entry = table.insert(
    hash,
    client,
    vip,
    ports,
    protocol,
    isIdle ? flow.UDP_IDLE : table.importedState(state),
    destination,
    generation,
    nowMs,
  )
  if (entry < 0) return false
  if (times !== undefined) {
    table.initialSequence[entry] = times.firstMs
    table.setSeen(entry, times.lastMs)
  }
  if (flows.ids !== undefined) table.ids.take(entry, flows.ids, i * ID_WORDS)
  return true
}

/**
 * True if one peer has reported a flow as half-open and another as established or closed, and this node has seen no
 * packet. The client may have reused its port through the previous VIP owner.
 */
function isHandshakeDisputed(table: flow.FlowTable, entry: number, handed: number, sinceMs: number): boolean {
  if (table.destination[entry] === flow.LOCAL || table.initialSequence[entry] !== 0 || table.nextSequence[entry] !== 0)
    return false
  if (handed === flow.HALF_OPEN) return table.state[entry] === flow.ESTABLISHED || table.state[entry]! >= flow.FIN
  const isOfThisSync = table.createdAtMs(entry) + flow.CREATED_UNIT_MS > sinceMs
  return handed === flow.ESTABLISHED && table.state[entry] === flow.HALF_OPEN && isOfThisSync
}

/** Returns the packet times of a handed-off UDP flow. A session without times is assumed to be active. */
function timesAt({ udpTimes }: HandoffFlows, i: number, state: number, nowMs: number): SessionTimes {
  if (udpTimes !== undefined) return { firstMs: udpTimes[i * TIME_WORDS]!, lastMs: udpTimes[i * TIME_WORDS + 1]! }
  return { firstMs: state === flow.UDP_CONFIRMED ? nowMs - ASSUMED_DURATION_MS : nowMs, lastMs: nowMs }
}

/**
 * True if the existing UDP entry takes precedence over the handed-off flow. A QUIC handshake proves the backend node.
 * Otherwise a session takes precedence over an unconfirmed flow, because any mid-session packet may have created that
 * flow. Between two sessions, the times of their packets decide.
 */
function existingUdpEntryWins(
  table: flow.FlowTable,
  routing: Routing,
  entry: number,
  { state, ids, udpTimes }: HandoffFlows,
  i: number,
  reported: SessionTimes,
  known: SessionTimes,
): boolean {
  if (isGone(table, routing, entry)) return false
  if (table.ids.isOpen(entry) || CODES[state[i]!] !== flow.UDP_CONFIRMED) return true
  const isOpenThere = ids !== undefined && ids[i * ID_WORDS + 2] !== 0
  if (isOpenThere || (flow.isUnproven(table.state[entry]!) && !hasLasted(known))) return false
  return udpTimes === undefined || !reportWins(known, reported)
}

/** Adds a peer's report to a UDP entry with the same backend node, so that a stale report cannot replace the entry. */
function confirmUdp(table: flow.FlowTable, entry: number, state: number, times: SessionTimes, nowMs: number): void {
  const lastMs = Math.max(table.seenAtMs(entry), times.lastMs)
  if (state === flow.UDP_CONFIRMED) {
    table.initialSequence[entry] = Math.min(firstPacketMs(table, entry, nowMs), times.firstMs)
    if (flow.isUnproven(table.state[entry]!)) table.setState(entry, state, nowMs)
  }
  table.setSeen(entry, lastMs)
}

/** Confirms an existing TCP entry. A socket on the backend node proves that the flow is established. */
function confirm(table: flow.FlowTable, entry: number, state: number, word: HandoffFlows['word'], nowMs: number): void {
  const known = table.state[entry]!
  if (state === flow.ESTABLISHED && (known <= flow.OPENED || known === flow.FIN || known === flow.ENDED)) {
    table.setState(entry, state, nowMs)
  } else if (known === flow.OPENED || known === flow.ESTABLISHED || (word === 'all' && known <= flow.HALF_OPEN)) {
    // Refreshing a closed or half-open entry hides that it is older than the failover (see `isStale` in flow-misses.ts).
    // Only a flow lookup may do so, because it has asked all peers.
    table.touch(entry, nowMs)
  }
}

/** True if the existing TCP entry takes precedence over the handed-off flow. */
function existingTcpEntryWins(
  table: flow.FlowTable,
  routing: Routing,
  entry: number,
  { word, sinceMs }: HandoffFlows,
  handed: number,
): boolean {
  const state = table.state[entry]!
  // Only an established flow may replace a closed entry.
  if (state === flow.FIN || state === flow.ENDED || state === flow.RST) return handed !== flow.ESTABLISHED
  const destination = table.destination[entry]!
  if (isGone(table, routing, entry)) return false
  if (word === 'rewriter') return true
  // Anycast: a lookup has also asked the backend node of a half-open entry, so only a later SYN overrides the result.
  if (word === 'all' && state <= flow.HALF_OPEN && destination !== flow.LOCAL && routing.isAnycast(table.vip[entry]!)) {
    return table.seenAtMs(entry) + flow.CREATED_UNIT_MS > sinceMs
  }
  const isOpenedHere = table.initialSequence[entry] !== 0
  // A peer's half-open or closing socket does not override an open or recently used entry. The half-open socket may be
  // left from a SYN whose retransmission went to another node. The closing socket may be left from an earlier
  // connection on the same port.
  const isOpen = state === flow.OPENED || state === flow.ESTABLISHED
  const isOurs = isOpenedHere && table.seenAtMs(entry) >= routing.oursSince(table.vip[entry]!)
  if (handed !== flow.ESTABLISHED && (isOpen || isOurs)) return true
  // An older half-open entry stays too. Its next packet starts a lookup, which compares sequence numbers.
  if (isOpenedHere && handed === flow.FIN) return true
  // Keep a local entry, because this node has the socket or completed the handshake itself.
  if (destination === flow.LOCAL && !flow.isUnproven(state)) return true
  // The entry of a half-open flow from the eBPF maps is created later than its SYN was seen.
  return isOpenedHere && Math.min(table.createdAtMs(entry), table.seenAtMs(entry)) + flow.CREATED_UNIT_MS > sinceMs
}

/** True if the entry's backend node has left the cluster or has a new generation. */
function isGone(table: flow.FlowTable, routing: Routing, entry: number): boolean {
  const destination = table.destination[entry]!
  if (destination === flow.LOCAL) return false
  return routing.present[destination] !== 1 || routing.generation[destination] !== table.generation[entry]
}

/** True if the entry is an open connection on another node that is still in the cluster. */
function isOpenElsewhere(table: flow.FlowTable, routing: Routing, entry: number): boolean {
  const state = table.state[entry]!
  if (state !== flow.OPENED && state !== flow.ESTABLISHED) return false
  return table.destination[entry] !== flow.LOCAL && !isGone(table, routing, entry)
}

/**
 * Adds or replaces entries, and returns how many were imported. Skips flows whose backend node is not in the snapshot
 * or whose state is invalid for their protocol.
 */
export function importFlows(table: flow.FlowTable, routing: Routing, flows: FlowEntry[], nowMs: number): number {
  let taken = 0
  for (const item of flows) {
    // The flows may come from the network, so their TypeScript types are not guaranteed.
    if (!Object.hasOwn(STATE_CODES, item.state)) continue
    const state = STATE_CODES[item.state]
    if (state >= flow.UDP_YOUNG !== (item.protocol === 17)) continue
    const local = item.destination === routing.self
    if (!local && routing.present[item.destination] !== 1) continue
    const ports = ((item.clientPort << 16) | item.servicePort) >>> 0
    const { clientAddress, vip, protocol } = item
    const hash = table.hashOf(clientAddress, vip, ports, protocol)
    const known = table.find(hash, clientAddress, vip, ports, protocol)
    if (known >= 0) table.remove(known)
    const destination = local ? flow.LOCAL : item.destination
    const generation = local ? 0 : routing.generation[item.destination]!
    const entry = table.insert(hash, clientAddress, vip, ports, protocol, state, destination, generation, nowMs)
    if (entry < 0) continue
    if (protocol === 17) table.initialSequence[entry] = nowMs
    taken++
  }
  return taken
}

/**
 * Queues new local flows of VIPs that a peer has just taken over. The new VIP owner is notified immediately, because it
 * may receive a flow's next packet at any moment. If the queue overflows, the new owner finds the remaining flows by
 * flow lookup (flow-misses.ts).
 */
export class NewFlowQueue {
  /** Number of flows dropped because the queue was full. */
  missed = 0
  readonly #flows = new Uint32Array(NEW_FLOWS_MAX * TUPLE_WORDS)
  #count = 0
  #addresses: ReadonlySet<number> = new Set()

  /** Sets the VIPs whose new flows are queued. An empty list disables and clears the queue. */
  watch(addresses: readonly number[]): void {
    this.#addresses = new Set(addresses)
    if (addresses.length === 0) this.#count = 0
  }

  get isWatching(): boolean {
    return this.#addresses.size > 0
  }

  /** Queues a new local flow if its VIP is watched. */
  add(client: number, vip: number, ports: number): void {
    if (!this.#addresses.has(vip)) return
    if (this.#count === NEW_FLOWS_MAX) {
      this.missed++
      return
    }
    const at = this.#count++ * TUPLE_WORDS
    this.#flows[at] = client
    this.#flows[at + 1] = vip
    this.#flows[at + 2] = ports
  }

  drain(): FlowTuples | undefined {
    if (this.#count === 0) return undefined
    const flows = this.#flows.slice(0, this.#count * TUPLE_WORDS)
    this.#count = 0
    return flows
  }
}
