/**
 * Reconciles local flow entries with the kernel's socket list, which is authoritative. An established entry without a
 * socket is removed, and a socket without an entry gets one. The work does no I/O and runs in steps between packet
 * batches.
 *
 *   each socket   no entry ─────────────────────────────────────────────────────────────▶ insert
 *                 established, but its entry has been closed for the grace period ──────▶ mark established
 *   each entry    established, local, in scope, older than two lists, missing from both ▶ remove
 *
 * A socket list can miss connections that were accepted during the dump, so it is already stale when it arrives. An
 * entry is therefore changed only after a grace period, and removed only if two lists lack its socket. An entry that
 * points to another node is never changed. In that case the local socket is left from an earlier connection on the same
 * port, and making the entry local would break the new connection. A half-open socket may get no entry: see
 * `FlowTable.ignoresHalfOpenSocket`.
 */
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { SOCKET_STATE_NAMES } from '../flows/flow.ts'
import { STATE_CODES } from './flow-states.ts'
import { ENDED, ESTABLISHED, FIN, HALF_OPEN, LOCAL, OPENED, type FlowTable } from './flow-table.ts'
import * as sockets from '../../system/sockets/local-sockets.ts'

/**
 * Minimum time that an entry must have been in its state, at the start of a socket dump, before that dump can override
 * the state.
 */
export const GRACE_MS = 1_000
/**
 * Minimum age of an established flow before a single socket dump that lacks its socket is trusted. This node then
 * notifies the entry node that the flow has closed. If the notification was wrong, the connection's next data packet
 * corrects it.
 */
const NOTIFY_GRACE_MS = 100
/**
 * Work budget per step, in scanned entries. Each socket uses 64 units of the budget, because its lookup misses the CPU
 * cache. One step blocks packet processing for about 0.1 ms.
 */
const SLICE_WORK = 16_384
const SOCKET_WORK = 64

/** Entry flag: the socket was in CLOSE_WAIT or past the grace period, unlike that of a short connection. */
const MAY_LINGER = 1
/** Entry flag: the server had closed the connection, so the list's count of established sockets excludes the flow. */
const SERVER_CLOSED = 2

/** Maps socket states to flow states. */
const FLOW_STATE: Readonly<Record<number, number>> = Object.fromEntries(
  Object.entries(SOCKET_STATE_NAMES).map(([state, name]) => [state, STATE_CODES[name]]),
)

export class LocalFlows {
  /** Entries removed because their socket was gone, and entries created or reopened because a socket existed. */
  removed = 0
  restored = 0
  /** Local sockets whose flow entry points to another node, summed over all lists. */
  elsewhere = 0
  /**
   * Number of established local flows whose service has had neither a listening socket nor a connection in a socket
   * list. The server of such a service is behind NAT that bypasses conntrack, for example in an eBPF program, so only
   * the flow table knows its flows.
   */
  unseen = 0

  readonly #flows: FlowTable
  /**
   * Per entry: twice the sequence number of the last socket list that was checked, plus 1 if that list had no socket
   * for the entry.
   */
  readonly #marks: Uint32Array
  /** Per entry: `MAY_LINGER` and `SERVER_CLOSED`. */
  readonly #flags: Uint8Array
  /** Per service port: 1 if any list has shown a socket on that port. */
  readonly #seenPorts = new Uint8Array(65_536)
  #round = 0
  #list: sockets.LocalSockets | undefined
  /** The latest list that arrived while another was being processed. */
  #waiting: sockets.LocalSockets | undefined
  #addresses: ReadonlySet<number> = new Set()
  #ports: ReadonlySet<number> = new Set()
  #nextSocket = 0
  #nextEntry = 0
  #unseen = 0
  /** Start times of the current and the previous socket dump. */
  #takenMs = -Infinity
  #previousMs = -Infinity

  readonly #ended: (entry: number) => void

  /** @param ended called once for each entry whose socket disappeared without a client FIN or RST */
  constructor(flows: FlowTable, ended: (entry: number) => void = () => undefined) {
    this.#flows = flows
    this.#ended = ended
    this.#marks = new Uint32Array(flows.capacity)
    this.#flags = new Uint8Array(flows.capacity)
  }

  /** True while a list is being processed. */
  get pending(): boolean {
    return this.#list !== undefined
  }

  /** True if neither the socket list nor conntrack has ever shown a socket on this service port. */
  isHidden(port: number): boolean {
    return this.#round > 0 && this.#list === undefined && this.#seenPorts[port] === 0
  }

  /** True if the client of a local flow has sent its FIN, and the latest list still had the socket. */
  isHalfClosed(entry: number): boolean {
    const { state, destination } = this.#flows
    if (state[entry] !== FIN || destination[entry] !== LOCAL || (this.#flags[entry]! & MAY_LINGER) === 0) return false
    const mark = this.#marks[entry]
    return mark === this.#round * 2 || (this.pending && mark === this.#round * 2 - 2)
  }

  /**
   * Returns the change in the number of established flows, which is 0 if a socket list has already subtracted the flow.
   * @param change 1 if the entry has become active, −1 if it has become inactive
   */
  countChange(entry: number, change: number): number {
    if (change === 0 || (this.#flags[entry]! & SERVER_CLOSED) === 0) return change
    this.#flags[entry]! &= ~SERVER_CLOSED
    return Math.max(0, change)
  }

  /** Takes ownership of a socket list, which `step` then processes. */
  begin(list: sockets.LocalSockets): void {
    if (this.#list !== undefined) {
      this.#waiting = list
      return
    }
    this.#list = list
    this.#round++
    this.#previousMs = this.#takenMs
    this.#takenMs = list.takenMs
    this.#addresses = new Set(list.addresses)
    this.#ports = new Set(list.servicePorts)
    for (const port of list.shownPorts ?? []) this.#seenPorts[port] = 1
    this.#nextSocket = 0
    this.#nextEntry = 0
    this.#unseen = 0
  }

  /** Processes a limited part of the current list. */
  step(nowMs: number): void {
    const list = this.#list
    if (list === undefined) return
    let budget = SLICE_WORK
    const count = list.client.length
    for (; this.#nextSocket < count && budget > 0; budget -= SOCKET_WORK) this.#visit(list, this.#nextSocket++, nowMs)
    if (list.complete) this.#sweep(budget)
    else this.#nextEntry = this.#flows.capacity
    if (this.#nextSocket < count || this.#nextEntry < this.#flows.capacity) return
    if (list.complete) this.unseen = this.#unseen
    this.#list = undefined
    const waiting = this.#waiting
    this.#waiting = undefined
    if (waiting !== undefined) this.begin(waiting)
  }

  #visit(list: sockets.LocalSockets, i: number, nowMs: number): void {
    const flows = this.#flows
    const client = list.client[i]!
    const vip = list.vip[i]!
    const ports = list.ports[i]!
    const wanted = FLOW_STATE[list.state[i]!]
    if (wanted === undefined) return
    this.#seenPorts[ports & 0xffff] = 1
    if (sockets.isLoopbackSocket(list, client, vip)) return
    const hash = flows.hashOf(client, vip, ports, PROTOCOL_TCP)
    let entry = flows.find(hash, client, vip, ports, PROTOCOL_TCP)
    if (entry < 0) {
      if (wanted === HALF_OPEN && flows.ignoresHalfOpenSocket(vip, ports & 0xffff)) return
      entry = flows.insert(hash, client, vip, ports, PROTOCOL_TCP, wanted, LOCAL, 0, nowMs)
      if (entry < 0) return // the table is full
      this.restored++
    } else if (flows.destination[entry] !== LOCAL) {
      this.elsewhere++
      return
    } else {
      this.#compare(entry, list.state[i]!, nowMs)
    }
    this.#marks[entry] = this.#round * 2
    const mayLinger = list.state[i] === sockets.TCP_CLOSE_WAIT || flows.createdAtMs(entry) + GRACE_MS <= this.#takenMs
    const isServerClosed = wanted === ESTABLISHED && list.state[i] !== sockets.TCP_ESTABLISHED
    this.#flags[entry] = (mayLinger ? MAY_LINGER : 0) | (isServerClosed ? SERVER_CLOSED : 0)
  }

  /** Corrects a local entry from its socket. The socket state overrides the state inferred from packets. */
  #compare(entry: number, state: number, nowMs: number): void {
    const flows = this.#flows
    const entryState = flows.state[entry]!
    const isEnding = state !== sockets.TCP_ESTABLISHED
    if (entryState === OPENED && FLOW_STATE[state] === ESTABLISHED) {
      flows.setState(entry, ESTABLISHED, nowMs) // the socket proves that the flow is not spoofed
    } else if (entryState === ENDED && isEnding) {
      flows.setState(entry, FIN, nowMs)
    } else if (entryState === ESTABLISHED || entryState === OPENED || (entryState === FIN && isEnding)) {
      flows.touch(entry, nowMs)
    } else if (state === sockets.TCP_ESTABLISHED && flows.queuedAtMs(entry) + GRACE_MS <= this.#takenMs) {
      flows.setState(entry, ESTABLISHED, nowMs)
      this.restored++
    }
  }

  /** Scans the flow table for entries without a socket. Runs after all sockets have been visited. */
  #sweep(budget: number): void {
    const { state, destination, capacity, highWater } = this.#flows
    const end = Math.min(highWater, this.#nextEntry + Math.max(0, budget))
    let entry = this.#nextEntry
    for (; entry < end; entry++) {
      const isOpen = state[entry] === ESTABLISHED || state[entry] === OPENED
      if (isOpen && destination[entry] === LOCAL) this.#evaluate(entry)
    }
    this.#nextEntry = this.#flows.entries === 0 || entry >= highWater ? capacity : entry
  }

  #evaluate(entry: number): void {
    const flows = this.#flows
    const mark = this.#marks[entry]!
    if (mark === this.#round * 2) return
    const port = flows.ports[entry]! & 0xffff
    if (flows.protocol[entry] !== PROTOCOL_TCP) return
    if (!this.#ports.has(port) || !this.#addresses.has(flows.vip[entry]!)) return
    if (this.#seenPorts[port] === 0) {
      this.#unseen++
      return
    }
    // The mark may be left from an earlier flow in this entry. The timestamp checks below rule that out.
    const missedBefore = mark === this.#round * 2 - 1
    const oldEnoughMs = flows.queuedAtMs(entry) + NOTIFY_GRACE_MS
    const wasReported = missedBefore && oldEnoughMs <= this.#previousMs
    if (oldEnoughMs <= this.#takenMs) this.#flags[entry]! |= SERVER_CLOSED
    if (!wasReported && oldEnoughMs <= this.#takenMs) this.#ended(entry)
    if (missedBefore && flows.queuedAtMs(entry) + GRACE_MS <= this.#previousMs) {
      flows.remove(entry)
      this.removed++
    } else {
      this.#marks[entry] = this.#round * 2 + 1
    }
  }
}
