/**
 * Yamux tuned for low overhead: no keepalive pings (gossip has its own probes), batched window updates, and a Noise
 * reader that avoids exceptions.
 */
import { yamux } from '@libp2p/yamux'
import type { MessageStream, StreamMuxerFactory } from '@libp2p/interface'
import { enableFastPath } from './direct-streams.ts'
import { shortcutNoise, shortcutYamux, u16, u32, YAMUX } from './small-messages.ts'

export function muxers(): StreamMuxerFactory {
  const inner = yamux({ enableKeepAlive: false })()
  return {
    protocol: inner.protocol,
    createStreamMuxer: (connection) => {
      readWithoutThrowing(connection)
      enableFastPath(connection, shortcutNoise(connection))
      holdWindowUpdates(connection)
      const muxer = inner.createStreamMuxer(connection)
      shortcutYamux(muxer)
      return muxer
    },
  }
}

const TYPE_WINDOW_UPDATE = 1
/** The FIN and RST flags, which close a stream. */
const ENDS = 4 | 8
const WINDOW_BYTES_MIN = 256 * 1024
/** A stream's window update is sent once this many bytes of window credit have accumulated. */
export const HELD_BYTES_MAX = WINDOW_BYTES_MIN / 4
/** Maximum streams per connection with batched updates. Further streams send updates immediately. Gossip uses four. */
export const HELD_STREAMS_MAX = 16

/**
 * Batches Yamux window updates. The library sends an update after every frame that it reads, which adds 96 bytes on the
 * wire and a TCP ACK to each message of about 60 bytes. Updates are additive (Yamux specification, "Flow Control"), so
 * they are accumulated until they justify a TCP segment.
 *
 * The withheld credit is less than a quarter of the minimum window, so a sender never blocks on it.
 *
 * This function intercepts all later writes to `below`. The muxer must write each frame in a single call.
 */
export function holdWindowUpdates(below: Pick<MessageStream, 'send'>): void {
  const send = below.send.bind(below)
  const held = new Map<number, number>()
  below.send = (data) => {
    if (
      !(data instanceof Uint8Array) ||
      data.length !== YAMUX.headerBytes ||
      data[YAMUX.typeAt] !== TYPE_WINDOW_UPDATE
    ) {
      return send(data)
    }
    const stream = u32(data, YAMUX.streamAt)
    const flags = u16(data, YAMUX.flagsAt)
    if (flags !== 0) {
      if ((flags & ENDS) !== 0) held.delete(stream)
      return send(data)
    }
    const before = held.get(stream)
    if (before === undefined && held.size >= HELD_STREAMS_MAX) return send(data)
    const bytes = (before ?? 0) + u32(data, YAMUX.lengthAt)
    if (bytes < HELD_BYTES_MAX) {
      held.set(stream, bytes)
      return true
    }
    held.set(stream, 0)
    const update = data.slice()
    new DataView(update.buffer).setUint32(YAMUX.lengthAt, bytes)
    return send(update)
  }
}

const LENGTH_BYTES = 2
const LENGTH_MAX = 0xffff

/**
 * Avoids exceptions in the Noise reader. The reader decodes messages until the length decoder throws on an incomplete
 * length prefix. That happens once per read, and building the stack trace takes about 6 % of an idle node's CPU time.
 * The patched decoder returns the maximum length instead, so the reader waits for more data as before.
 *
 *     length   2 bytes, big-endian │ message                                     noise-libp2p, "Wire Format"
 *
 * `connection` must be a Noise connection. The reader is a library internal. If it has an unexpected shape, it is left
 * unchanged and the function returns false.
 */
export function readWithoutThrowing(connection: object): boolean {
  const decoder: unknown = (connection as { decoder?: unknown }).decoder
  if (typeof decoder !== 'object' || decoder === null || !('lengthDecoder' in decoder)) return false
  const { lengthDecoder } = decoder
  if (typeof lengthDecoder !== 'function') return false
  decoder.lengthDecoder = (data: { byteLength: number }): unknown =>
    data.byteLength < LENGTH_BYTES ? LENGTH_MAX : Reflect.apply(lengthDecoder, undefined, [data])
  return true
}
