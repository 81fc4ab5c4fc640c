/**
 * Request types, wire format and validation of the flow sync messages. Pure. A peer's message is first parsed
 * (`decodePullRequest` and `decodePage` return undefined for malformed input and never throw) and then checked for
 * plausibility (`acceptedFlows`). Field sizes are in bytes:
 *
 *   request   | 1 version | 1 flags | 2 zero | 4 address | 4 epoch | 4 list | 4 page |
 *   page      | 1 version | 1 flags | 1 ports | 1 nodes | 4 address | 4 list | 4 next | 4 flows |
 *             | 2 per port | (1 + n) per node id | 8 to 14 per flow | 11 per QUIC connection |
 *   flow      | 4 client | 2 client port | 1 port index | 1 state | redirected flows only: 2 backend node index |
 *             | UDP flows only, on request: 2 time since the first packet | 2 time since the last packet |
 *   QUIC      | 2 flow index | 4, 4 connection id hash | 1 connection id length |
 *   ended     | 4 version | 16 per flow: client, service address, ports, initial sequence number |
 *
 * Integers are big-endian. At 8 bytes per flow, 100,000 flows take thirteen pages.
 */

import { FLOW_STATES } from '../../../../datapath/flows/flow.ts'
import {
  ENDED_WORDS,
  ID_WORDS,
  SESSION_AGE_MS_MAX,
  TIME_WORDS,
  createHandoffFlows,
  sliceHandoffFlows,
  type EndedFlows,
  type HandoffFlows,
} from '../../../../datapath/flows/transfer.ts'
import type { Topic } from '../../../../gossip/topic.ts'
import type { Membership } from '../../../../gossip/types.ts'
import { mayBeClientOf } from '../../../../system/ip/client-address.ts'
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../../../system/ip/protocols.ts'

/** The request/response part of the membership API, which is all that the handoff needs. */
export type Asking = Pick<Membership, 'ask' | 'onAsk'>

/** Maximum size of a response that only acknowledges a request. */
const ACK_BYTES = 1_024
/** Timeout of a report. The receiver normally responds at once. */
export const REPORT_MS = 1_000
/** How long after a pull new flows are reported. Packets reach the old VIP owner until the routers learn the new one. */
export const SUBSCRIPTION_MS = 10_000
/** The same if the VIP moves late. A failback waits up to 17 s for an unreachable peer and the release (vip-transfer.ts). */
export const SUBSCRIPTION_MS_MAX = 20_000

/** Thrown to reject a request that is invalid or exceeds a rate limit. */
export class CannotAnswer extends Error {}

// -- wire format -----------------------------------------------------------------------------------------------------

const VERSION = 1
const REQUEST_BYTES = 20
const HEADER_BYTES = 20
const FLOW_BYTES = 8
const REWRITTEN_BYTES = 10
const ENDED_HEADER_BYTES = 4
const ENDED_BYTES = ENDED_WORDS * 4
/** Maximum number of ended flows per message (32 KiB). */
export const MESSAGE_FLOWS_MAX = 2_048
/** Maximum size of a request or response. */
export const MESSAGE_BYTES_MAX = 65_536
/** Value of `next` on the last page. */
export const LAST_PAGE = 0xffff_ffff
/** Maximum number of flows per page. Fewer fit if the page has many ids or ports (`fitPage`). */
export const PAGE_FLOWS_MAX = 6_000
/** Maximum number of distinct ports and of distinct nodes per page. Each count is one byte. */
const PLACES_MAX = 255
const FLAG_REWRITTEN = 1
const FLAG_UDP_SESSIONS = 2
const FLAG_NO_SOCKETS = 4
const FLAG_AGES = 8
/** Bits in a page's flags byte. */
const PAGE_FLAG_REWRITTEN = 1
const PAGE_FLAG_IDS = 2
const PAGE_FLAG_AGES = 4
const ID_BYTES = 11
/** On a page with ages, each UDP flow is followed by its two ages, as 16-bit multiples of `AGE_UNIT_MS`. */
const AGES_BYTES = 4
const AGE_UNIT_MS = SESSION_AGE_MS_MAX / 0xffff
/** Index of the first UDP state in `FLOW_STATES`. */
const FIRST_UDP_STATE = FLOW_STATES.indexOf('unconfirmed')

export interface PullRequest {
  /** Service address as an unsigned integer. */
  address: number
  epoch: number
  /** Whether to include the flows that the peer redirected as the previous VIP owner. */
  rewritten: boolean
  /**
   * Whether to return the peer's local UDP sessions and QUIC connection ids: not at all, along with its TCP
   * connections, or instead of them.
   */
  udpSessions: 'none' | 'too' | 'only'
  /** Set to request the ages of UDP flows. */
  ages?: true
  /** List id from the first page; 0 starts a new list. */
  list: number
  page: number
}

export interface HandedFlow {
  client: number
  clientPort: number
  servicePort: number
  /** Index into `FLOW_STATES`. */
  state: number
  /** Node id of the backend node, for a redirected flow. */
  destination?: string
  /** QUIC connection id in the datapath's export format: `ID_WORDS` 32-bit words. */
  id?: Uint32Array
  /** Time since a UDP flow's first and last packet. Either all UDP flows of a page have ages, or none. */
  ages?: { firstMs: number; lastMs: number }
}

export interface PulledFlows {
  /**
   * Kind of page. `ends`: the sender is the backend node of all flows. `rewritten`: each flow names its backend node;
   * used for flows that the sender redirected.
   */
  word: 'ends' | 'rewritten'
  address: number
  list: number
  next: number
  flows: HandedFlow[]
}

const FLAGS_OF = { none: 0, too: FLAG_UDP_SESSIONS, only: FLAG_UDP_SESSIONS | FLAG_NO_SOCKETS } as const

export function encodePullRequest(request: PullRequest): Uint8Array {
  const { address, epoch, rewritten, udpSessions, ages, list, page } = request
  const view = new DataView(new ArrayBuffer(REQUEST_BYTES))
  view.setUint8(0, VERSION)
  view.setUint8(1, (rewritten ? FLAG_REWRITTEN : 0) | FLAGS_OF[udpSessions] | (ages ? FLAG_AGES : 0))
  for (const [i, value] of [address, epoch, list, page].entries()) view.setUint32(4 + i * 4, value)
  return new Uint8Array(view.buffer)
}

export function decodePullRequest(bytes: Uint8Array): PullRequest | undefined {
  if (bytes.length !== REQUEST_BYTES || bytes[0] !== VERSION) return undefined
  const view = viewOf(bytes)
  return {
    address: view.getUint32(4),
    epoch: view.getUint32(8),
    rewritten: (bytes[1]! & FLAG_REWRITTEN) !== 0,
    udpSessions: udpSessionsOf(bytes[1]!),
    ...((bytes[1]! & FLAG_AGES) !== 0 && { ages: true }),
    list: view.getUint32(12),
    page: view.getUint32(16),
  }
}

function udpSessionsOf(flags: number): PullRequest['udpSessions'] {
  if ((flags & FLAG_UDP_SESSIONS) === 0) return 'none'
  return (flags & FLAG_NO_SOCKETS) === 0 ? 'too' : 'only'
}

/** Request type for pulling the flows of a VIP page by page. */
export const TOPIC_PULL: Topic<PullRequest> = {
  name: 'pull',
  requestBytes: 64,
  responseBytes: MESSAGE_BYTES_MAX,
  read: decodePullRequest,
}

/** Request type for reporting flows that started after the pull. */
export const TOPIC_LATE: Topic<PulledFlows> = {
  name: 'late',
  requestBytes: MESSAGE_BYTES_MAX,
  responseBytes: ACK_BYTES,
  read: decodePage,
}

/** Request type by which a backend node gives a standby copies of its UDP sessions. */
export const TOPIC_SESSIONS: Topic<PulledFlows> = {
  name: 'sessions',
  requestBytes: MESSAGE_BYTES_MAX,
  responseBytes: ACK_BYTES,
  read: decodePage,
}

export function encodeEnded(flows: EndedFlows): Uint8Array {
  const view = new DataView(new ArrayBuffer(ENDED_HEADER_BYTES + flows.length * 4))
  view.setUint8(0, VERSION)
  for (let i = 0; i < flows.length; i++) view.setUint32(ENDED_HEADER_BYTES + i * 4, flows[i]!)
  return new Uint8Array(view.buffer)
}

export function decodeEnded(bytes: Uint8Array): EndedFlows | undefined {
  const count = (bytes.length - ENDED_HEADER_BYTES) / ENDED_BYTES
  if (bytes[0] !== VERSION || !Number.isInteger(count) || count <= 0 || count > MESSAGE_FLOWS_MAX) return undefined
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  return Uint32Array.from({ length: count * ENDED_WORDS }, (_, i) => view.getUint32(ENDED_HEADER_BYTES + i * 4))
}

/** Request type by which a backend node reports flows that have ended. */
export const TOPIC_OVER: Topic<EndedFlows> = {
  name: 'over',
  requestBytes: ENDED_HEADER_BYTES + MESSAGE_FLOWS_MAX * ENDED_BYTES,
  responseBytes: ACK_BYTES,
  read: decodeEnded,
}

/** Converts a flow that the datapath has reported (`rowsOf`). */
export function flowOfRow([client, , ports]: readonly number[], state: number): HandedFlow {
  return { client: client!, clientPort: ports! >>> 16, servicePort: ports! & 0xffff, state }
}

/** Encodes local flows as pages that belong to no list. */
export function* encodeReports(address: number, flows: readonly HandedFlow[]): Generator<Uint8Array> {
  for (let left = flows; left.length > 0;) {
    const { fitting, rest } = fitPage('ends', left)
    yield encodePage({ word: 'ends', address, list: 0, next: LAST_PAGE, flows: fitting })
    left = rest
  }
}

/** Splits flows into those that fit on one page (at least one, if there are any) and the rest. Order is preserved. */
export function fitPage(
  word: PulledFlows['word'],
  flows: readonly HandedFlow[],
): { fitting: HandedFlow[]; rest: HandedFlow[] } {
  const each = word === 'ends' ? FLOW_BYTES : REWRITTEN_BYTES
  const ports = new Set<number>()
  const ids = new Set<string>()
  const fitting: HandedFlow[] = []
  const rest: HandedFlow[] = []
  let bytesLeft = MESSAGE_BYTES_MAX - HEADER_BYTES
  for (const flow of flows) {
    const id = word === 'ends' ? undefined : flow.destination!
    const isNewPort = !ports.has(flow.servicePort)
    const isNewId = id !== undefined && !ids.has(id)
    const idBytes = flow.id === undefined ? 0 : ID_BYTES
    const agesBytes = flow.ages === undefined ? 0 : AGES_BYTES
    const bytes = each + idBytes + agesBytes + (isNewPort ? 2 : 0) + (isNewId ? 1 + Buffer.byteLength(id) : 0)
    const isFull = fitting.length === PAGE_FLOWS_MAX || bytes > bytesLeft
    if (isFull || (isNewPort && ports.size === PLACES_MAX) || (isNewId && ids.size === PLACES_MAX)) {
      rest.push(flow)
      continue
    }
    ports.add(flow.servicePort)
    if (isNewId) ids.add(id)
    bytesLeft -= bytes
    fitting.push(flow)
  }
  return { fitting, rest }
}

/**
 * Encodes a page.
 * @throws RangeError if the flows do not fit, which is a bug
 */
export function encodePage({ word, address, list, next, flows }: PulledFlows): Uint8Array {
  if (flows.length > PAGE_FLOWS_MAX) throw new RangeError(`${flows.length} flows do not fit on one page`)
  const ports = [...new Set(flows.map(({ servicePort }) => servicePort))]
  const ids = word === 'ends' ? [] : [...new Set(flows.map(({ destination }) => destination!))]
  if (ports.length > PLACES_MAX || ids.length > PLACES_MAX) throw new RangeError('too many ports or nodes for one page')
  const names = ids.map((id) => new TextEncoder().encode(id))
  const nameBytes = names.reduce((sum, { length }) => sum + 1 + length, 0)
  const each = word === 'ends' ? FLOW_BYTES : REWRITTEN_BYTES
  const connections = flows.flatMap(({ id }, place) => (id === undefined ? [] : [{ id, place }]))
  const withAges = flows.filter(({ ages }) => ages !== undefined).length
  const flowBytes = flows.length * each + withAges * AGES_BYTES + connections.length * ID_BYTES
  const bytes = new Uint8Array(HEADER_BYTES + ports.length * 2 + nameBytes + flowBytes)
  const view = viewOf(bytes)
  const pageFlags =
    (word === 'ends' ? 0 : PAGE_FLAG_REWRITTEN) |
    (connections.length > 0 ? PAGE_FLAG_IDS : 0) |
    (withAges > 0 ? PAGE_FLAG_AGES : 0)
  bytes.set([VERSION, pageFlags, ports.length, ids.length])
  for (const [i, value] of [address, list, next, flows.length].entries()) view.setUint32(4 + i * 4, value)
  let at = HEADER_BYTES
  for (const port of ports) {
    view.setUint16(at, port)
    at += 2
  }
  for (const name of names) {
    bytes[at] = name.length
    bytes.set(name, at + 1)
    at += 1 + name.length
  }
  const placeOfPort = new Map(ports.map((port, i) => [port, i]))
  const placeOfId = new Map(ids.map((id, i) => [id, i]))
  for (const { client, clientPort, servicePort, state, destination, ages } of flows) {
    view.setUint32(at, client)
    view.setUint16(at + 4, clientPort)
    bytes[at + 6] = placeOfPort.get(servicePort)!
    bytes[at + 7] = state
    if (word !== 'ends') view.setUint16(at + 8, placeOfId.get(destination!)!)
    at += each
    if (ages === undefined) continue
    view.setUint16(at, ageUnits(ages.firstMs))
    view.setUint16(at + 2, ageUnits(ages.lastMs))
    at += AGES_BYTES
  }
  for (const { id, place } of connections) {
    view.setUint16(at, place)
    view.setUint32(at + 2, id[0]!)
    view.setUint32(at + 6, id[1]!)
    bytes[at + 10] = id[2]!
    at += ID_BYTES
  }
  return bytes
}

function ageUnits(ageMs: number): number {
  return Math.round(Math.min(Math.max(0, ageMs), SESSION_AGE_MS_MAX) / AGE_UNIT_MS)
}

export function decodePage(bytes: Uint8Array): PulledFlows | undefined {
  if (bytes.length < HEADER_BYTES || bytes.length > MESSAGE_BYTES_MAX || bytes[0] !== VERSION) return undefined
  const view = viewOf(bytes)
  const word = (bytes[1]! & PAGE_FLAG_REWRITTEN) === 0 ? 'ends' : 'rewritten'
  const [portCount, idCount] = [bytes[2]!, bytes[3]!]
  const count = view.getUint32(16)
  let at = HEADER_BYTES + portCount * 2
  const ids: string[] = []
  for (let i = 0; i < idCount; i++) {
    const length = bytes[at]
    if (length === undefined || at + 1 + length > bytes.length) return undefined
    ids.push(new TextDecoder().decode(bytes.subarray(at + 1, at + 1 + length)))
    at += 1 + length
  }
  const each = word === 'ends' ? FLOW_BYTES : REWRITTEN_BYTES
  const hasIds = (bytes[1]! & PAGE_FLAG_IDS) !== 0
  const hasAges = (bytes[1]! & PAGE_FLAG_AGES) !== 0
  const flows: HandedFlow[] = []
  while (flows.length < count) {
    if (at + each > bytes.length) return undefined
    const [portPlace, state] = [bytes[at + 6]!, bytes[at + 7]!]
    if (portPlace >= portCount || state >= FLOW_STATES.length) return undefined
    const flow: HandedFlow = {
      client: view.getUint32(at),
      clientPort: view.getUint16(at + 4),
      servicePort: view.getUint16(HEADER_BYTES + portPlace * 2),
      state,
    }
    if (word === 'rewritten') {
      const id = ids[view.getUint16(at + 8)]
      if (id === undefined) return undefined
      flow.destination = id
    }
    at += each
    if (hasAges && state >= FIRST_UDP_STATE) {
      if (at + AGES_BYTES > bytes.length) return undefined
      flow.ages = { firstMs: view.getUint16(at) * AGE_UNIT_MS, lastMs: view.getUint16(at + 2) * AGE_UNIT_MS }
      at += AGES_BYTES
    }
    flows.push(flow)
  }
  if (hasIds ? bytes.length <= at || (bytes.length - at) % ID_BYTES !== 0 : bytes.length !== at) return undefined
  for (; at < bytes.length; at += ID_BYTES) {
    const flow = flows[view.getUint16(at)]
    if (flow === undefined || flow.id !== undefined) return undefined
    flow.id = Uint32Array.of(view.getUint32(at + 2), view.getUint32(at + 6), bytes[at + 10]!)
  }
  return { word, address: view.getUint32(4), list: view.getUint32(8), next: view.getUint32(12), flows }
}

function viewOf({ buffer, byteOffset, byteLength }: Uint8Array): DataView {
  return new DataView(buffer, byteOffset, byteLength)
}

// -- validation ------------------------------------------------------------------------------------------------------

export interface ValidationContext {
  /** Service address whose flows were requested. */
  address: number
  /** Id of the responding peer. `self` is this node's id. */
  from: string
  self: string
  /** Whether the peer is the previous owner of the VIP. */
  mayHaveRewritten: boolean
  /** Start time of the pull, CLOCK_BOOTTIME ms. */
  sinceMs: number
  /** Returns a node's current index and generation in the datapath; undefined for an unknown node. */
  indexOf: (id: string) => { index: number; generation: number } | undefined
  isService: (protocol: number, port: number) => boolean
  /** Whether an address is a service address, and therefore not a valid client address. */
  isOurs: (address: number) => boolean
}

/**
 * Validates the flows on a page. A peer may report its local flows and, if it is the previous VIP owner, the flows that
 * it redirected. Each flow must be for the requested address and a configured service, and must have a valid client
 * address. All other flows are rejected and counted. A compromised peer can therefore misreport only flows whose
 * packets it could manipulate anyway.
 * @param nowMs when the page arrived
 * @returns the flows to add to the datapath, and the number of rejected flows
 */
export function acceptedFlows(
  page: Pick<PulledFlows, 'word' | 'address' | 'flows'>,
  belief: ValidationContext,
  nowMs = belief.sinceMs,
): { flows: HandoffFlows; refused: number } {
  const word = page.word === 'ends' ? 'destination' : 'rewriter'
  const isRefused = page.address !== belief.address || (page.word === 'rewritten' && !belief.mayHaveRewritten)
  const flows = createHandoffFlows(isRefused ? 0 : page.flows.length, word, belief.sinceMs)
  const hasIds = page.flows.some(({ id }) => id !== undefined)
  const ids = new Uint32Array(hasIds ? flows.client.length * ID_WORDS : 0)
  const hasAges = page.flows.some(({ ages }) => ages !== undefined)
  const udpTimes = new Float64Array(hasAges ? flows.client.length * TIME_WORDS : 0)
  let count = 0
  for (const flow of isRefused ? [] : page.flows) {
    const { client, clientPort, servicePort, state } = flow
    const isUdp = state >= FIRST_UDP_STATE
    const protocol = isUdp ? PROTOCOL_UDP : PROTOCOL_TCP
    const destination = page.word === 'ends' ? belief.from : flow.destination!
    // Ignore a peer's report that this node serves a TCP connection. Only the local kernel's sockets are trusted for
    // that.
    if (!isUdp && destination === belief.self) continue
    const index = belief.indexOf(destination)
    if (index === undefined || clientPort === 0 || !belief.isService(protocol, servicePort)) continue
    if (!mayBeClientOf(client, belief.address) || belief.isOurs(client)) continue
    flows.protocol[count] = protocol
    flows.client[count] = client
    flows.vip[count] = belief.address
    flows.ports[count] = ((clientPort << 16) | servicePort) >>> 0
    flows.state[count] = state
    flows.destination[count] = index.index
    flows.generation[count] = index.generation
    if (isUdp && flow.id !== undefined) ids.set(flow.id, count * ID_WORDS)
    if (flow.ages !== undefined) udpTimes.set([nowMs - flow.ages.firstMs, nowMs - flow.ages.lastMs], count * TIME_WORDS)
    count++
  }
  if (hasIds) flows.ids = ids
  if (hasAges) flows.udpTimes = udpTimes
  return { flows: sliceHandoffFlows(flows, 0, count), refused: page.flows.length - count }
}
