/** Sends a cheap netlink request of which only one attribute of each response matters. */
import { attributeAt, encodeRequest, query, readMessages, withSocket } from './netlink.ts'

const NETLINK_GET_STRICT_CHK = 12
/** Enough for about 10,000 links. */
const DATAGRAMS_MAX = 512

/**
 * @param header the fixed header, which has the same length in the responses
 * @param path the types of the enclosing attributes, then that of the wanted one
 * @param socket a socket to use instead of a temporary one
 * @returns the attribute's values; none if the request fails
 */
export function requestAttribute(
  { protocol, type, flags, header }: { protocol: number; type: number; flags: number; header: Uint8Array },
  attributes: readonly Uint8Array[],
  path: readonly number[],
  socket?: number,
): Uint8Array[] {
  const values: Uint8Array[] = []
  const collect = ({ buffer, byteOffset }: DataView, start: number, end: number): void => {
    const value = attributeAt(Buffer.from(buffer, byteOffset).subarray(start, end), ...path)
    if (value !== undefined) values.push(Uint8Array.from(value))
  }
  const request = (sequence: number): Uint8Array => encodeRequest(type, flags, sequence, header, ...attributes)
  const ask = (fd: number) =>
    query(fd, request, DATAGRAMS_MAX, (view, bytes, dump) =>
      readMessages(view, bytes, dump, (_, body, end) => collect(view, body + header.length, end)),
    )
  if (socket === undefined) withSocket(protocol, [NETLINK_GET_STRICT_CHK], ask)
  else ask(socket)
  return values
}
