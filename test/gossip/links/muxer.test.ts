/**
 * Batching of Yamux window updates, and the patched Noise reader. The reader tests use real libp2p connections, so they
 * fail if the library's internals change.
 */
import { describe, expect, it, afterEach, vi } from 'vitest'
import {
  HELD_BYTES_MAX,
  HELD_STREAMS_MAX,
  holdWindowUpdates,
  readWithoutThrowing,
} from '../../../gossip/links/muxer.ts'
import { generateKeyPair } from '@libp2p/crypto/keys'
import type { MessageStream } from '@libp2p/interface'
import { noise } from '@libp2p/noise'
import { multiaddrConnectionPair } from '@libp2p/utils'
import { untilPasses } from '../../patience.ts'
import { silent } from './silent-logger.ts'

const [DATA, WINDOW_UPDATE, PING, GO_AWAY] = [0, 1, 2, 3]
const [NONE, SYN, FIN, RST] = [0, 1, 4, 8]

function frame(type: number, flags: number, stream: number, length: number): Uint8Array {
  const bytes = new Uint8Array(12)
  const view = new DataView(bytes.buffer)
  view.setUint8(1, type)
  view.setUint16(2, flags)
  view.setUint32(4, stream)
  view.setUint32(8, length)
  return bytes
}

/** Frames that leave of these, as [type, flags, stream, length]. */
function passing(frames: readonly Uint8Array[]): number[][] {
  const left: number[][] = []
  const below = {
    send: (data: Uint8Array): boolean => {
      const view = new DataView(data.buffer, data.byteOffset)
      left.push([view.getUint8(1), view.getUint16(2), view.getUint32(4), view.getUint32(8)])
      return false
    },
  }
  holdWindowUpdates(below)
  for (const bytes of frames) below.send(bytes)
  return left
}

describe('yamux window updates', () => {
  const many = Array.from({ length: HELD_STREAMS_MAX + 1 }, (_, i) => frame(WINDOW_UPDATE, NONE, 2 * i + 1, 50))
  const enough = frame(WINDOW_UPDATE, NONE, 1, HELD_BYTES_MAX - 100)
  const few = frame(WINDOW_UPDATE, NONE, 1, 100)
  it.each([
    { what: 'small ones are held back', frames: [few, few, few], left: [] },
    {
      what: 'their sum is sent at a quarter of a window',
      frames: [enough, few, few],
      left: [[1, 0, 1, HELD_BYTES_MAX]],
    },
    {
      what: 'the sum then restarts',
      frames: [enough, few, enough, few],
      left: [
        [1, 0, 1, HELD_BYTES_MAX],
        [1, 0, 1, HELD_BYTES_MAX],
      ],
    },
    { what: 'each stream has its own sum', frames: [enough, frame(WINDOW_UPDATE, NONE, 3, 100)], left: [] },
    {
      what: 'stream SYN and ACK are sent immediately',
      frames: [frame(WINDOW_UPDATE, SYN, 1, 0), frame(WINDOW_UPDATE, 2, 2, 0)],
      left: [
        [1, 1, 1, 0],
        [1, 2, 2, 0],
      ],
    },
    {
      what: 'closing a stream discards its sum',
      frames: [enough, frame(WINDOW_UPDATE, FIN, 1, 0), few, frame(WINDOW_UPDATE, RST, 1, 0)],
      left: [
        [1, 4, 1, 0],
        [1, 8, 1, 0],
      ],
    },
    {
      what: 'other frames pass unchanged',
      frames: [frame(PING, SYN, 0, 7), frame(GO_AWAY, NONE, 0, 0), frame(DATA, NONE, 1, 0)],
      left: [
        [2, 1, 0, 7],
        [3, 0, 0, 0],
        [0, 0, 1, 0],
      ],
    },
    {
      what: 'updates of streams over the limit are sent immediately',
      frames: many,
      left: [[1, 0, 2 * HELD_STREAMS_MAX + 1, 50]],
    },
  ])('$what', ({ frames, left }) => {
    expect(passing(frames)).toEqual(left)
  })

  it('a sender never runs out of window, however its data is split', () => {
    let seed = 1
    const random = (): number => (seed = (seed * 48_271) % 0x7fffffff) / 0x7fffffff
    let window = 256 * 1_024
    let least = window
    const below = {
      send: (data: Uint8Array): boolean => {
        window += new DataView(data.buffer, data.byteOffset).getUint32(8)
        return true
      },
    }
    holdWindowUpdates(below)
    for (let i = 0; i < 10_000; i++) {
      const bytes = Math.ceil(random() * 65_535)
      window -= bytes
      below.send(frame(WINDOW_UPDATE, NONE, 1, bytes))
      least = Math.min(least, window)
    }
    expect(least).toBeGreaterThan(192 * 1_024)
  })
})

afterEach(() => {
  vi.unstubAllGlobals()
})

const realRangeError = RangeError

async function encrypted(): Promise<[MessageStream, MessageStream]> {
  const [near, far] = multiaddrConnectionPair()
  const encrypter = async (): Promise<ReturnType<ReturnType<typeof noise>>> =>
    noise()({
      privateKey: await generateKeyPair('Ed25519'),
      logger: { forComponent: () => silent },
      upgrader: { getStreamMuxers: () => new Map() },
    } as unknown as Parameters<ReturnType<typeof noise>>[0])
  const [dialler, listener] = await Promise.all([encrypter(), encrypter()])
  const [out, inward] = await Promise.all([dialler.secureOutbound(near), listener.secureInbound(far)])
  return [out.connection, inward.connection]
}

/** Sends words from the first end to the second. @returns the text that arrives, and how many exceptions that took */
async function exchange(prepare: (connection: MessageStream) => void): Promise<{ text: string; thrown: number }> {
  const [near, far] = await encrypted()
  prepare(far)
  let thrown = 0
  const counting = (args: unknown[]): RangeError => {
    thrown++
    return new realRangeError(String(args[0]))
  }
  const apply = (_target: unknown, _this: unknown, args: unknown[]) => counting(args)
  const construct = (_target: unknown, args: unknown[]) => counting(args)
  vi.stubGlobal('RangeError', new Proxy(RangeError, { apply, construct }))
  let text = ''
  far.addEventListener('message', ({ data }) => (text += Buffer.from(data.subarray()).toString('latin1')))
  for (const word of ['one ', 'two ', 'three']) near.send(Buffer.from(word))
  await untilPasses(() => expect(text).toHaveLength(13))
  return { text, thrown }
}

it('the patched reader reads the same data without throwing', async () => {
  const { text, thrown } = await exchange((connection) => expect(readWithoutThrowing(connection)).toBe(true))
  expect(text).toBe('one two three')
  expect(thrown).toBe(0)
})

it('the unpatched reader throws', async () => {
  const { text, thrown } = await exchange(() => undefined)
  expect(text).toBe('one two three')
  expect(thrown).toBeGreaterThan(0)
})

it.each([
  ['nothing known', {}],
  ['another kind of reader', { decoder: { decode: () => [] } }],
  ['a number instead of a reader', { decoder: { lengthDecoder: 2 } }],
])('leaves unchanged: %s', (_what, connection) => {
  const before = JSON.stringify(connection)
  expect(readWithoutThrowing(connection)).toBe(false)
  expect(JSON.stringify(connection)).toBe(before)
})
