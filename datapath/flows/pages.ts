/** Queries of the flow table, and the pages in which it returns flows. */
import { type FlowState, FLOW_STATES, type FlowEntry, type ProbedConnection } from './flow.ts'

/** Filter for flow entries. Omitted fields match everything. */
export interface FlowFilter {
  protocol?: 6 | 17
  /** IPv4 client prefix, with the host bits cleared. */
  client?: { base: number; prefixLength: number }
  /**
   * IPv6 client prefix, 16 bytes. A flow from a handoff has only a hash of its client address until its next packet
   * arrives. Until then, it matches only a /128 prefix.
   */
  clientIpv6?: { base: Uint8Array; prefixLength: number }
  clientPort?: number
  vip?: number
  servicePort?: number
  /**
   * Backend node, by its index and generation in the snapshot. This node's own index selects the local flows, and the
   * generation is then ignored.
   */
  destination?: { index: number; generation: number }
  states?: readonly FlowState[]
  /** Matches only active flows. See ../rules/active-flows.ts. */
  active?: true
  /** With `active`, also matches the local flows that still have a socket after the client's FIN. */
  withHalfClosed?: true
  /** Closed local TCP flows may be left out, which is faster. */
  withoutShort?: true
  /** Matches only entries that were created in this interval, in CLOCK_BOOTTIME ms. */
  created?: { fromMs: number; toMs: number }
  /** Adds `FlowPage.sequences`. With the eBPF datapath, that costs two system calls per redirected flow. */
  withSequences?: true
}

export interface FlowQuery {
  filter: FlowFilter
  /** Cursor: 0, or `next` from the previous page. */
  from: number
  /** Maximum entries in the page. The datapath may return fewer. 0 returns only the counts. */
  limit: number
}

/** A page of flow entries, stored as parallel arrays with one element per entry. */
export interface FlowPage {
  /** Matching entries in the scanned range. Equals the array length, except in a count-only query. */
  matched: number
  /** Number of matching active flows, and how many of them are local. */
  active: number
  activeHere: number
  /** Cursor for the next page, or -1 after the last page. */
  next: number
  protocol: Uint8Array<ArrayBuffer>
  client: Uint32Array<ArrayBuffer>
  /** IPv6 client addresses, 16 bytes each, zeros if unknown. Omitted if the page has no IPv6 flows. */
  ipv6?: Uint8Array<ArrayBuffer>
  vip: Uint32Array<ArrayBuffer>
  /** Client port in the upper 16 bits, service port in the lower 16 bits. */
  ports: Uint32Array<ArrayBuffer>
  /** Indices into `FLOW_STATES`. */
  state: Uint8Array<ArrayBuffer>
  /** Index of the backend node. Local flows have this node's index. */
  destination: Uint16Array<ArrayBuffer>
  /**
   * The backend node's generation when the entry was created. It distinguishes nodes that have used the same index. 0
   * for local flows.
   */
  generation: Uint32Array<ArrayBuffer>
  /** Last-seen time (see `Datapath.noteSeen`) and creation time, in CLOCK_BOOTTIME ms. */
  seenMs: Float64Array<ArrayBuffer>
  createdMs: Float64Array<ArrayBuffer>
  /** 1 if the connection is open and its packets arrive at this node. */
  isActive: Uint8Array<ArrayBuffer>
  /**
   * QUIC connection IDs in handoff format: `ID_WORDS` per flow, zeros for a flow without one. Omitted if no flow has
   * one.
   */
  ids?: Uint32Array<ArrayBuffer>
  /** `SessionTimes` of the UDP flows: `TIME_WORDS` per flow, zeros for a TCP flow. Omitted if there is no UDP flow. */
  udpTimes?: Float64Array<ArrayBuffer>
  /** Two numbers per flow: the last ACK number and the next sequence number of a redirected client, or zeros. */
  sequences?: Uint32Array<ArrayBuffer>
}

/** Returns the page's buffers, as a transfer list for `postMessage`. */
export function transferOfPage(page: FlowPage): ArrayBuffer[] {
  return Object.values(page).flatMap((column: number | ArrayBufferView<ArrayBuffer>) =>
    typeof column === 'number' ? [] : [column.buffer],
  )
}

/** Converts one row of a page to a `FlowEntry`. */
export function flowAt(page: FlowPage, i: number): FlowEntry {
  const ports = page.ports[i]!
  return {
    protocol: page.protocol[i] === 17 ? 17 : 6,
    clientAddress: page.client[i]!,
    clientPort: ports >>> 16,
    vip: page.vip[i]!,
    servicePort: ports & 0xffff,
    destination: page.destination[i]!,
    state: FLOW_STATES[page.state[i]!]!,
  }
}

/** Returns one flow of a page as a connection to probe. @param address the service address of an IPv6 flow */
export function connectionAt(page: FlowPage, i: number, address: Uint8Array | undefined): ProbedConnection {
  const ipv6 = address && { client: page.ipv6!.slice(i * IPV6_BYTES, (i + 1) * IPV6_BYTES), vip: address }
  const connection: ProbedConnection = { client: page.client[i]!, vip: page.vip[i]!, ports: page.ports[i]! }
  if (ipv6 !== undefined) connection.ipv6 = ipv6
  const lastAck = page.sequences?.[2 * i] ?? 0
  if (lastAck !== 0) connection.sequences = { lastAck, next: page.sequences![2 * i + 1]! }
  return connection
}

/** A page limit larger than any datapath's maximum page size. */
const AS_MANY_AS_FIT = 1_048_576

/**
 * Yields all pages of a query. The caller may stop early, and no cleanup is needed.
 * @param limit returns the maximum number of entries for the next page
 */
export async function* pagesOf(
  datapath: { exportFlows(query: FlowQuery): Promise<FlowPage> },
  filter: FlowFilter,
  limit: () => number = () => AS_MANY_AS_FIT,
): AsyncGenerator<FlowPage, void> {
  for (let from = 0; from >= 0;) {
    const page = await datapath.exportFlows({ filter, from, limit: limit() })
    yield page
    from = page.next
  }
}

export function flowsOf(page: FlowPage): FlowEntry[] {
  return Array.from(page.protocol, (_, i) => flowAt(page, i))
}

export const IPV6_BYTES = 16
