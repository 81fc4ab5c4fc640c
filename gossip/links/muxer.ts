/**
 * Yamux tuned for low overhead: no keepalive pings (gossip has its own probes), shortcuts for small messages, and a
 * Noise reader that avoids exceptions.
 */
import { yamux } from '@libp2p/yamux'
import type { StreamMuxerFactory } from '@libp2p/interface'
import { enableFastPath } from './direct-streams.ts'
import { shortcutNoise, shortcutYamux } from './small-messages.ts'

export function muxers(): StreamMuxerFactory {
  const inner = yamux({ enableKeepAlive: false })()
  return {
    protocol: inner.protocol,
    createStreamMuxer: (connection) => {
      readWithoutThrowing(connection)
      enableFastPath(connection, shortcutNoise(connection))
      const muxer = inner.createStreamMuxer(connection)
      shortcutYamux(muxer)
      return muxer
    },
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
