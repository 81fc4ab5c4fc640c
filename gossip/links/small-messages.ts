/**
 * Shortcuts for the usual gossip message, which is small and arrives alone. libp2p handles every message as a list of
 * buffers, with a generator per layer, and that costs more than the encryption. Each shortcut takes only the simple
 * case, and leaves all other data to the library. The bytes on the wire are the same.
 *
 *     Noise    length 2 bytes │ ciphertext │ tag 16 bytes                                 noise-libp2p, "Wire Format"
 *     Yamux    version 1 = 0 │ type 1 │ flags 2 │ stream 4 │ length 4 │ data              all big-endian
 */
import type { Data, DirectWriter } from './direct-streams.ts'

const LENGTH_BYTES = 2
const TAG_BYTES = 16
const PLAIN_BYTES_MAX = 0xffff - TAG_BYTES
const YAMUX = { headerBytes: 12, typeAt: 1, flagsAt: 2, streamAt: 4, lengthAt: 8 } as const
const TYPE_DATA = 0
const STATE_ESTABLISHED = 3

type YamuxHeader = Record<'type' | 'flag' | 'streamID' | 'length', number>

/** The internals of libp2p's Noise stream that the shortcuts use. */
interface NoiseInternals {
  decoder: { buffer: Data; decode: (data: Data) => Iterable<Data> }
  decrypt: (message: Data) => Data
  handshake: { encrypt: (plain: Uint8Array) => Data; decrypt: (message: Uint8Array, into: Uint8Array) => Data }
  stream: { send: (data: Uint8Array) => boolean }
}

/** The internals of libp2p's Yamux muxer that the shortcut uses. */
interface YamuxInternals {
  decoder: { buffer: Data }
  onData: (data: Data) => void
  handleFrame: (frame: { header: YamuxHeader; data: Data }) => void
  sendFrame: (header: YamuxHeader, data?: Data) => boolean
  send: (data: Data) => boolean
}

/** The internals of libp2p's Yamux stream that the shortcut uses. */
const STREAM_NUMBERS = ['state', 'streamId', 'sendWindowCapacity'] as const
interface YamuxStreamInternals extends Record<(typeof STREAM_NUMBERS)[number], number> {
  sendFrame: YamuxInternals['sendFrame']
}

function u16(bytes: Uint8Array, at: number): number {
  return (bytes[at]! << 8) | bytes[at + 1]!
}

export function u32(bytes: Uint8Array, at: number): number {
  return u16(bytes, at) * 0x1_0000 + u16(bytes, at + 2)
}

/**
 * Adds the receive shortcut to a Noise connection.
 * @returns the send shortcut; undefined if the library's internals have changed, and the connection is left as it is
 */
export function shortcutNoise(connection: object): DirectWriter | undefined {
  const { decoder, decrypt, handshake, stream } = connection as Partial<NoiseInternals>
  if (!decoder?.buffer || !decoder.decode || !decrypt || !handshake?.encrypt || !handshake.decrypt || !stream?.send)
    return undefined
  const noise = connection as NoiseInternals
  const { decode } = decoder
  decoder.decode = (data) => {
    const isAlone = data instanceof Uint8Array && decoder.buffer.byteLength === 0
    const isWhole = isAlone && data.length > LENGTH_BYTES + TAG_BYTES && data.length === LENGTH_BYTES + u16(data, 0)
    return isWhole ? [data.subarray(LENGTH_BYTES)] : decode.call(decoder, data)
  }
  // The library's decoder returns lists, so an array comes from the shortcut and has a valid length.
  noise.decrypt = (message) =>
    message instanceof Uint8Array
      ? handshake.decrypt(message, message.subarray(0, -TAG_BYTES))
      : decrypt.call(noise, message)
  return (data) => {
    if (data.byteLength > PLAIN_BYTES_MAX) return undefined
    const sealed = bytesOf(handshake.encrypt(bytesOf(data)))
    const message = Buffer.allocUnsafe(LENGTH_BYTES + sealed.length)
    message[0] = sealed.length >> 8
    message[1] = sealed.length
    message.set(sealed, LENGTH_BYTES)
    return stream.send(message)
  }
}

/** Adds the shortcuts to a Yamux muxer. @returns false if the library's internals have changed */
export function shortcutYamux(muxer: object): boolean {
  const { decoder, onData, handleFrame, sendFrame, send } = muxer as Partial<YamuxInternals>
  if (!decoder?.buffer || !onData || !handleFrame || !sendFrame || !send) return false
  const yamux = muxer as YamuxInternals
  yamux.onData = (data) => {
    const length = data.byteLength - YAMUX.headerBytes
    const isAlone = data instanceof Uint8Array && decoder.buffer.byteLength === 0 && length > 0
    if (!isAlone || data[0] !== 0 || data[YAMUX.typeAt] !== TYPE_DATA || u32(data, YAMUX.lengthAt) !== length) {
      return onData.call(yamux, data)
    }
    const header = { type: TYPE_DATA, flag: u16(data, YAMUX.flagsAt), streamID: u32(data, YAMUX.streamAt), length }
    yamux.handleFrame({ header, data: data.subarray(YAMUX.headerBytes) })
  }
  yamux.sendFrame = (header, data) => {
    // The library's streams pass lists, so an array is data without flags from `shortcutYamuxStream`.
    if (!(data instanceof Uint8Array)) return sendFrame.call(yamux, header, data)
    const frame = Buffer.allocUnsafe(YAMUX.headerBytes + data.length)
    frame.writeUInt32BE(0, 0)
    frame.writeUInt32BE(header.streamID, YAMUX.streamAt)
    frame.writeUInt32BE(data.length, YAMUX.lengthAt)
    frame.set(data, YAMUX.headerBytes)
    return yamux.send(frame)
  }
  return true
}

/** @returns the send shortcut of a Yamux stream; undefined if the library's internals have changed */
export function shortcutYamuxStream(stream: object): DirectWriter | undefined {
  const { sendFrame } = stream as Partial<YamuxStreamInternals>
  const yamux = stream as YamuxStreamInternals
  if (!sendFrame || !STREAM_NUMBERS.every((name) => Number.isInteger(yamux[name]))) return undefined
  return (data) => {
    const length = data.byteLength
    if (yamux.state !== STATE_ESTABLISHED || length > yamux.sendWindowCapacity) return undefined
    yamux.sendWindowCapacity -= length
    return sendFrame({ type: TYPE_DATA, flag: 0, streamID: yamux.streamId, length }, data)
  }
}

/** Like `subarray()`, but without a new view of an array. */
export function bytesOf(data: Pick<Data, 'subarray'>): Uint8Array {
  return data instanceof Uint8Array ? data : data.subarray()
}
