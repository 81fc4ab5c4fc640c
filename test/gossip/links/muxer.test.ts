/**
 * The library's batching of window updates, the patched Noise reader and the shortcuts for small messages. The tests
 * use real libp2p connections, so they fail if the library's internals change.
 */
import { once } from 'node:events'
import { describe, expect, it, afterEach, vi } from 'vitest'
import { readWithoutThrowing } from '../../../gossip/links/muxer.ts'
import { enableFastPath } from '../../../gossip/links/direct-streams.ts'
import { shortcutNoise, shortcutYamux, shortcutYamuxStream } from '../../../gossip/links/small-messages.ts'
import { generateKeyPair } from '@libp2p/crypto/keys'
import { type MessageStream, type Stream, StreamMessageEvent } from '@libp2p/interface'
import { noise } from '@libp2p/noise'
import { multiaddrConnectionPair } from '@libp2p/utils'
import { yamux } from '@libp2p/yamux'
import { untilPasses } from '../../patience.ts'
import { silent } from './silent-logger.ts'

const [DATA, WINDOW_UPDATE] = [0, 1]
const [NONE, FIN] = [0, 4]
const WINDOW_BYTES = 262_144

function frame(type: number, flags: number, stream: number, length: number): Uint8Array {
  const bytes = new Uint8Array(12)
  const view = new DataView(bytes.buffer)
  view.setUint8(1, type)
  view.setUint16(2, flags)
  view.setUint32(4, stream)
  view.setUint32(8, length)
  return bytes
}

describe('a Yamux stream', () => {
  /** Opens a stream between an end with the shortcuts and the plain library. */
  async function streams() {
    const below = multiaddrConnectionPair({ delay: 0 })
    const [near, far] = below.map((end) => yamux({ enableKeepAlive: false })().createStreamMuxer(end))
    shortcutYamux(near!)
    const accepted = once(far!, 'stream') as Promise<[CustomEvent<Stream>]>
    const fast = await near!.createStream()
    const write = shortcutYamuxStream(fast)!
    enableFastPath(fast, write)
    const [{ detail: plain }] = await accepted
    const [atFast, atPlain] = [collect(fast), collect(plain)]
    plain.send(Buffer.from('hello'))
    await untilPasses(() => expect(atFast()).toHaveLength(5))
    const wire: Buffer[] = []
    const send = below[0].send.bind(below[0])
    below[0].send = (data) => (wire.push(Buffer.from(data.subarray())), send(data))
    return { fast, plain, write, wire, atFast, atPlain }
  }

  function collect(stream: Stream): () => Buffer {
    const parts: Uint8Array[] = []
    stream.addEventListener('message', ({ data }) => parts.push(data.subarray()))
    return () => Buffer.concat(parts)
  }

  it('sends one window update for half a window', async () => {
    const { plain, wire, atFast } = await streams()
    plain.send(new Uint8Array(100))
    await untilPasses(() => expect(atFast()).toHaveLength(105))
    plain.send(new Uint8Array(WINDOW_BYTES / 2 - 105))
    await untilPasses(() => expect(atFast()).toHaveLength(WINDOW_BYTES / 2))
    expect(wire).toEqual([Buffer.from(frame(WINDOW_UPDATE, NONE, 1, WINDOW_BYTES / 2))])
  })

  it('takes the send shortcut only within its window', async () => {
    const { write, wire } = await streams()
    expect([write(Uint8Array.of(7)), write(new Uint8Array(WINDOW_BYTES))]).toEqual([true, undefined])
    expect(wire).toEqual([Buffer.concat([frame(DATA, NONE, 1, 1), Uint8Array.of(7)])])
  })

  it('carries several windows of data in both directions', async () => {
    const { fast, plain, atFast, atPlain } = await streams()
    const parts = Array.from({ length: 40 }, (_, i) => Buffer.alloc(1 + 1_000 * i, i))
    for (const part of parts) for (const stream of [fast, plain]) stream.send(part)
    const all = Buffer.concat(parts)
    await untilPasses(() => expect([atPlain().equals(all), atFast().subarray(5).equals(all)]).toEqual([true, true]))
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
