/**
 * The message with which a node extends or replaces the list of its long-lived connections on a peer.
 *
 *   request     | 1 version | 1 is last | 2 boot id length | 4 list id | 4 offset | boot id | connections |
 *   connection  | 4 service address number | 2 client port | 2 service port | 4 or 16 client address |
 *   response    | 1: accepted, or 0: the peer does not have the list up to this offset |
 *
 * The offset counts connections. Offset 0 begins a new list.
 */
import type { ProbedConnection } from '../../../../datapath/flows/flow.ts'
import { IPV6_BYTES } from '../../../../datapath/flows/pages.ts'
import type { Topic } from '../../../../gossip/topic.ts'
import { put16, put32, u16, u32 } from '../../../../system/ip/bytes.ts'
import { ipv6Number, isIpv6Number } from '../../../../system/ip/ipv6-number.ts'

/** Maximum number of connections that a node lists. Probing them takes 7 s. */
export const LISTED_MAX = 65_536
export const BATCH_MAX = 2_048
export const CONNECTION_BYTES_MAX = 8 + IPV6_BYTES
const VERSION = 1
const HEADER_BYTES = 12
const BOOT_ID_BYTES_MAX = 256

export interface ListBatch {
  bootId: string
  list: number
  offset: number
  /** Whether the list is now complete, so that it replaces the previous one. */
  isLast: boolean
  /** The result of `packConnections`. */
  packed: Uint8Array
}

function bytesOf(vip: number): number {
  return isIpv6Number(vip) ? CONNECTION_BYTES_MAX : 12
}

export function packConnections(connections: readonly ProbedConnection[]): Uint8Array {
  const bytes = new Uint8Array(connections.reduce((sum, { vip }) => sum + bytesOf(vip), 0))
  let at = 0
  for (const { client, vip, ports, ipv6 } of connections) {
    put32(bytes, at, vip)
    put32(bytes, at + 4, ports)
    if (ipv6 === undefined) put32(bytes, at + 8, client)
    else bytes.set(ipv6.client, at + 8)
    at += bytesOf(vip)
  }
  return bytes
}

/** Returns the number of packed connections; undefined if the last one is cut off. */
export function countOf(packed: Uint8Array): number | undefined {
  let [at, count] = [0, 0]
  for (; at + 4 <= packed.length; count++) at += bytesOf(u32(packed, at))
  return at === packed.length ? count : undefined
}

/** @param ipv6Of returns an IPv6 service address. The connections of an unknown one are skipped. */
export function* unpackConnections(
  packed: Uint8Array,
  ipv6Of: (vip: number) => Uint8Array | undefined,
): Generator<ProbedConnection> {
  for (let at = 0; at < packed.length; at += bytesOf(u32(packed, at))) {
    const [vip, ports] = [u32(packed, at), u32(packed, at + 4)]
    const address = ipv6Of(vip)
    if (!isIpv6Number(vip)) yield { client: u32(packed, at + 8), vip, ports }
    else if (address !== undefined) {
      const ipv6 = { client: packed.subarray(at + 8, at + 8 + IPV6_BYTES), vip: address }
      yield { client: ipv6Number(packed, at + 8), vip, ports, ipv6 }
    }
  }
}

export function encodeBatch({ bootId, list, offset, isLast, packed }: ListBatch): Uint8Array {
  const [header, boot] = [new Uint8Array(HEADER_BYTES), Buffer.from(bootId)]
  header.set([VERSION, Number(isLast)])
  put16(header, 2, boot.length)
  put32(header, 4, list)
  put32(header, 8, offset)
  return Buffer.concat([header, boot, packed])
}

function decodeBatch(bytes: Uint8Array): ListBatch | undefined {
  if (bytes.length < HEADER_BYTES || bytes[0] !== VERSION) return undefined
  const end = HEADER_BYTES + u16(bytes, 2)
  const packed = bytes.subarray(end)
  if (end > bytes.length || (countOf(packed) ?? Infinity) > BATCH_MAX) return undefined
  const bootId = Buffer.from(bytes.subarray(HEADER_BYTES, end)).toString()
  return { bootId, list: u32(bytes, 4), offset: u32(bytes, 8), isLast: bytes[1] === 1, packed }
}

export const TOPIC_LONG_LIVED: Topic<ListBatch> = {
  name: 'long-lived',
  requestBytes: HEADER_BYTES + BOOT_ID_BYTES_MAX + BATCH_MAX * CONNECTION_BYTES_MAX,
  responseBytes: 1_024,
  read: decodeBatch,
}
