/** The formats in which flows pass between the datapath and flow handoff (node/features/flows/sync). */

/**
 * Words per connection ID in a flow handoff: two for the ID's hash and one for its length (0 if there is no ID). All
 * nodes use the same hash key.
 */
export const ID_WORDS = 3

/** Numbers per flow in an array of session times: `firstMs` and `lastMs`. */
export const TIME_WORDS = 2
/** The largest age that a flow sync can transfer: 109 minutes. Older sessions count as this old. */
export const SESSION_AGE_MS_MAX = 0xffff * 100

/**
 * TCP flows packed into a flat array, four words each: client address, VIP, ports (client port in the upper half) and
 * the client's initial sequence number (0 if unknown). The last word distinguishes connections that reuse a port.
 */
export type EndedFlows = Uint32Array<ArrayBuffer>

export const ENDED_WORDS = 4

/** Flow lookup result: the flow is established on this node. */
export const FLOW_IS_HERE = 1

/**
 * Flow lookup result: the flow is closed, closing or unconfirmed on this node. Used only if no other node has the flow.
 */
export const FLOW_WAS_HERE = 2

/**
 * Flow lookup result for an anycast VIP: the flow is half-open on this node. The connection is therefore newer than any
 * that another node has for the same flow.
 */
export const FLOW_OPENS_HERE = 3

export interface FlowTransfer {
  /** Imports flows from peers in batches, then reprocesses the packets that were held for them. */
  take(flows: HandoffFlows): Promise<MergeResult>
  /** Removes redirected flows from the table and returns how many were removed. */
  forget(stale: StaleFlows): Promise<number>
  /**
   * Answers a flow lookup with `FLOW_IS_HERE`, `FLOW_WAS_HERE`, `FLOW_OPENS_HERE` or 0 (unknown) for each flow.
   * @param asker the requesting peer. Its request shows that it does not have these flows, so anycast entries with that
   * peer as their backend node are removed.
   */
  endHere(flows: FlowTuples, asker?: MemberNumber): Promise<Uint8Array<ArrayBuffer>>
  /**
   * Returns each client's next sequence number as seen by this node. Only a node that receives the connection's packets
   * can know this number.
   * @param where `here` for local flows, `elsewhere` for redirected flows, flow misses and stale entries
   * @returns one number per flow; 0 if it is unknown or the flow does not match `where`
   */
  nextSequences(flows: FlowTuples, where: FlowsPlace): Promise<FlowSequences>
  /** Records that no peer has these flows, so that their packets are delivered locally. */
  deny(flows: FlowTuples): void
  /** Subscribes to new local flows of these VIPs. Reporting starts when the promise resolves. */
  watch(addresses: readonly number[]): Promise<void>
  /**
   * Closes the entries of flows that have ended on the given backend node.
   * @param sinceMs time of the query to that node, in CLOCK_BOOTTIME ms; Infinity for an unsolicited notification
   * @returns the number of entries closed
   */
  end(flows: EndedFlows, member: MemberNumber, sinceMs: number): Promise<number>
  /**
   * Registers a listener for four kinds of flows: flow misses that need a lookup (answer with `take` or `deny`), new
   * flows of watched VIPs, local flows that closed unnoticed by their entry node (`EndedFlows`), and new UDP
   * sessions (the same format, ending in the time of the first packet modulo 2^32, or 0 if unknown). The listener also
   * gets the current CLOCK_BOOTTIME in ms. Entries created after that time take precedence over lookup results.
   */
  onFlows(listener: FlowsListener): void
}

export type FlowsPlace = 'here' | 'elsewhere'

/** One client sequence number per flow. */
export type FlowSequences = Uint32Array<ArrayBuffer>

export type FlowsKind = 'misses' | 'new' | 'ended' | 'sessions'

export type FlowsListener = (kind: FlowsKind, flows: FlowTuples, nowMs: number) => void

/**
 * TCP flows packed into a flat array, three words each: client address, VIP and ports (client port in the upper half).
 * The array can be transferred between threads without copying.
 */
export type FlowTuples = Uint32Array<ArrayBuffer>

export const TUPLE_WORDS = 3

export function tupleCount(flows: FlowTuples): number {
  return Math.floor(flows.length / TUPLE_WORDS)
}

/** Returns the flows at the given indices. `words` is the number of words per flow. */
export function tuplesAt(flows: FlowTuples, places: readonly number[], words = TUPLE_WORDS): FlowTuples {
  const picked = new Uint32Array(places.length * words)
  for (const [to, from] of places.entries()) {
    picked.set(flows.subarray(from * words, (from + 1) * words), to * words)
  }
  return picked
}

/** Returns the words of each flow. */
export function rowsOf(flows: Uint32Array, words: number): number[][] {
  return Array.from({ length: flows.length / words }, (_, i) => [...flows.subarray(i * words, (i + 1) * words)])
}

export function clientOf(flows: FlowTuples, index: number): number {
  return flows[index * TUPLE_WORDS]!
}

export function vipOf(flows: FlowTuples, index: number): number {
  return flows[index * TUPLE_WORDS + 1]!
}

export function portsOf(flows: FlowTuples, index: number): number {
  return flows[index * TUPLE_WORDS + 2]!
}

/** Flows received from peers, as parallel arrays that can be transferred between threads without copying. */
export interface HandoffFlows {
  /**
   * Source of the flows: their backend node (`destination`), their entry node (`rewriter`) or a flow lookup (`all`).
   */
  word: 'destination' | 'rewriter' | 'all'
  /** Start time of the flow sync, in CLOCK_BOOTTIME ms. Entries created later take precedence. */
  sinceMs: number
  /** For this host's sockets: the addresses whose earlier packets have not passed this datapath. */
  newAddresses?: Uint32Array
  /** IP protocol numbers. Each array has one element per flow. */
  protocol: Uint8Array<ArrayBuffer>
  client: Uint32Array<ArrayBuffer>
  vip: Uint32Array<ArrayBuffer>
  /** Client port in the upper 16 bits, service port in the lower 16 bits. */
  ports: Uint32Array<ArrayBuffer>
  /** Indices into `FLOW_STATES`. */
  state: Uint8Array<ArrayBuffer>
  /** Index and generation of the backend node. This node's index means a local flow. */
  destination: Uint16Array<ArrayBuffer>
  generation: Uint32Array<ArrayBuffer>
  /** QUIC connection IDs, as in `FlowPage`. */
  ids?: Uint32Array<ArrayBuffer>
  /** Packet times of UDP flows, as in `FlowPage`. */
  udpTimes?: Float64Array<ArrayBuffer>
}

export interface MergeResult {
  /** Number of flows imported or already present. */
  taken: number
  /**
   * Number of flows rejected because the existing entry takes precedence, the table is full, or the node or service is
   * unknown.
   */
  refused: number
}

/** Identifies a node in flow entries. */
export interface MemberNumber {
  index: number
  generation: number
}

/**
 * Selects the redirected TCP flows that remain from the last time this node owned a VIP. They can be removed, because
 * flow sync will fetch them again.
 */
export interface StaleFlows {
  vip: number
  /** The backend nodes that flow sync will query. */
  destinations: readonly MemberNumber[]
  /** For a node that joins a flow sync late: the start of that sync. Only its older entries are removed. */
  sinceMs?: number
  /** Selects the UDP flows instead, whose next packets are then placed like those of new flows. */
  isUdp?: true
  /** Selects only the established entries that a flow sync has created, and that none has confirmed since `sinceMs`. */
  isUnconfirmed?: true
}

export function createHandoffFlows(count: number, word: HandoffFlows['word'], sinceMs: number): HandoffFlows {
  return {
    word,
    sinceMs,
    protocol: new Uint8Array(count),
    client: new Uint32Array(count),
    vip: new Uint32Array(count),
    ports: new Uint32Array(count),
    state: new Uint8Array(count),
    destination: new Uint16Array(count),
    generation: new Uint32Array(count),
  }
}

/** Returns a copy of the flows from `from` up to `to`. */
export function sliceHandoffFlows(flows: HandoffFlows, from: number, to: number): HandoffFlows {
  const ids = flows.ids?.slice(from * ID_WORDS, to * ID_WORDS)
  const udpTimes = flows.udpTimes?.slice(from * TIME_WORDS, to * TIME_WORDS)
  return {
    ...pickHanded(flows, (column) => column.slice(from, to)),
    ...(ids && { ids }),
    ...(udpTimes && { udpTimes }),
  }
}

/** Returns a copy of the flows at the given indices. */
export function handoffFlowsAt(flows: HandoffFlows, places: readonly number[]): HandoffFlows {
  const picked = pickHanded(flows, (column) => {
    const picked = column.slice(0, places.length)
    for (const [to, from] of places.entries()) picked[to] = column[from]!
    return picked
  })
  const { ids, udpTimes } = flows
  if (ids !== undefined) picked.ids = tuplesAt(ids, places, ID_WORDS)
  if (udpTimes !== undefined) {
    picked.udpTimes = new Float64Array(places.length * TIME_WORDS)
    for (const [to, from] of places.entries()) {
      picked.udpTimes.set(udpTimes.subarray(from * TIME_WORDS, (from + 1) * TIME_WORDS), to * TIME_WORDS)
    }
  }
  return picked
}

type Column = Uint8Array<ArrayBuffer> | Uint16Array<ArrayBuffer> | Uint32Array<ArrayBuffer>

function pickHanded(flows: HandoffFlows, pick: (column: Column) => Column): HandoffFlows {
  const { word, sinceMs, newAddresses } = flows
  return {
    word,
    sinceMs,
    ...(newAddresses && { newAddresses: newAddresses.slice() }),
    protocol: pick(flows.protocol) as Uint8Array<ArrayBuffer>,
    client: pick(flows.client) as Uint32Array<ArrayBuffer>,
    vip: pick(flows.vip) as Uint32Array<ArrayBuffer>,
    ports: pick(flows.ports) as Uint32Array<ArrayBuffer>,
    state: pick(flows.state) as Uint8Array<ArrayBuffer>,
    destination: pick(flows.destination) as Uint16Array<ArrayBuffer>,
    generation: pick(flows.generation) as Uint32Array<ArrayBuffer>,
  }
}

export function transferOfHandoffFlows(flows: HandoffFlows): ArrayBuffer[] {
  return Object.values(flows).flatMap((column: unknown) =>
    ArrayBuffer.isView(column) ? [column.buffer as ArrayBuffer] : [],
  )
}
