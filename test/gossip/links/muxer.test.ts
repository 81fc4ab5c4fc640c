/**
 * Batching of Yamux window updates, the patched Noise reader and the shortcuts for small messages. The tests of the last two
 * use real libp2p connections, so they fail if the library's internals change.
 */
import { describe, expect, it, afterEach, vi } from 'vitest'
import {
  HELD_BYTES_MAX,
  HELD_STREAMS_MAX,
  holdWindowUpdates,
  readWithoutThrowing,
} from '../../../gossip/links/muxer.ts'
import { shortcutNoise, shortcutYamux } from '../../../gossip/links/small-messages.ts'
import { generateKeyPair } from '@libp2p/crypto/keys'
import { type MessageStream, StreamMessageEvent } from '@libp2p/interface'
import { noise } from '@libp2p/noise'
import { multiaddrConnectionPair } from '@libp2p/utils'
import { yamux } from '@libp2p/yamux'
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

describe('the shortcuts for small messages', () => {
  type Layer = { onData(data: Uint8Array): void }
  const CUTS = [
    { how: 'one by one', cut: (messages: Buffer[]) => messages },
    { how: 'together', cut: (messages: Buffer[]) => [Buffer.concat(messages)] },
    { how: 'in parts', cut: ([a, b]: Buffer[], bytes: number) => [a!, b!.subarray(0, bytes), b!.subarray(bytes)] },
  ]

  /** Connects two Noise ends that both have the shortcut. The test carries the messages from one to the other. */
  async function noiseEnds() {
    const [near, far] = await encrypted()
    const [nearBelow, farBelow] = [near, far].map((end) => (end as unknown as { stream: MessageStream }).stream)
    const wire: Buffer[] = []
    nearBelow!.send = (data) => wire.push(Buffer.from(data.subarray())) > 0
    // The library's streams pass on lists. With gossip's fast path, the Noise reader gets the bytes themselves.
    const deliver = (data: Buffer) => farBelow!.dispatchEvent(new StreamMessageEvent(data))
    shortcutNoise(far)
    const received: string[] = []
    far.addEventListener('message', ({ data }) => received.push(Buffer.from(data.subarray()).toString()))
    return { near, far, wire, received, deliver }
  }

  it.each(CUTS)('Noise messages of the shortcut and of the library arrive $how', async ({ cut }) => {
    const { near, wire, received, deliver } = await noiseEnds()
    expect(shortcutNoise(near)!(Buffer.from('one'))).toBe(true)
    near.send(Buffer.from('two'))
    for (const data of cut(wire, 2)) deliver(data)
    await untilPasses(() => expect(received.join('')).toBe('onetwo'))
  })

  it('a forged Noise message ends the connection', async () => {
    const { near, far, wire, received, deliver } = await noiseEnds()
    near.send(Buffer.from('one'))
    wire[0]![2]! ^= 1
    deliver(wire[0]!)
    expect([far.status, received]).toEqual(['aborted', []])
  })

  it('data that needs several Noise messages is left to the library', async () => {
    const { near, wire } = await noiseEnds()
    expect([shortcutNoise(near)!(new Uint8Array(65_520)), wire]).toEqual([undefined, []])
  })

  it.each(CUTS)('Yamux frames arrive $how', ({ cut }) => {
    const muxer = yamux({ enableKeepAlive: false })().createStreamMuxer(multiaddrConnectionPair()[0])
    const frames: unknown[] = []
    const handleFrame = ({ header, data }: { header: object; data: Uint8Array }) =>
      frames.push([header, [...data.subarray()]])
    expect(shortcutYamux(Object.assign(muxer, { handleFrame }))).toBe(true)
    const small = Buffer.concat([frame(DATA, FIN, 0x8000_0003, 1), Uint8Array.of(7)])
    // When it is cut after its header, the rest of this frame looks like a whole frame.
    const nested = Buffer.concat([frame(DATA, NONE, 1, small.length), small])
    for (const data of cut([small, nested], 12)) (muxer as unknown as Layer).onData(data)
    expect(frames).toEqual([
      [{ type: DATA, flag: FIN, streamID: 0x8000_0003, length: 1 }, [7]],
      [{ type: DATA, flag: NONE, streamID: 1, length: small.length }, [...small]],
    ])
  })

  it('leave unknown internals unchanged', () => {
    expect([shortcutNoise({ decoder: {} }), shortcutYamux({ decoder: {} })]).toEqual([undefined, false])
  })
})
