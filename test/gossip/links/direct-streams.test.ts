/** The stream fast path must behave like libp2p's own streams in every state. */
import { AbstractMessageStream, type SendResult } from '@libp2p/utils'
import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { enableFastPath } from '../../../gossip/links/direct-streams.ts'
import { silent } from './silent-logger.ts'

type Piece = Uint8Array | { subarray(): Uint8Array; byteLength: number }

/** A stream above something that takes so many bytes before it wants to drain. */
class TestStream extends AbstractMessageStream {
  readonly sent: number[] = []
  readonly events: string[] = []
  room = 8

  constructor(maxMessageSize?: number) {
    super({ log: silent, ...(maxMessageSize !== undefined && { maxMessageSize }) })
  }

  override sendData(data: Piece): SendResult {
    const taken = data.subarray().slice(0, this.room)
    this.sent.push(...taken)
    this.room -= taken.length
    return { sentBytes: taken.length, canSendMore: this.room > 0 }
  }

  override dispatchEvent(event: Event): boolean {
    this.events.push(event.type)
    return super.dispatchEvent(event)
  }

  drain(): void {
    this.room = 8
    this.safeDispatchEvent('drain')
  }

  end(): void {
    this.onRemoteCloseWrite()
  }

  override async close(): Promise<void> {}
  override sendReset(): void {}
  override sendPause(): void {}
  override sendResume(): void {}
}

const step = fc.oneof(
  fc.record({ do: fc.constantFrom('send' as const, 'arrive' as const), bytes: fc.uint8Array({ maxLength: 12 }) }),
  fc.record({
    do: fc.constantFrom('drain' as const, 'pause' as const, 'resume' as const, 'other' as const, 'end' as const),
  }),
)
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never

/** Records everything that can be seen of a stream that goes through these steps. */
async function seenOf(stream: TestStream, steps: readonly Step[]): Promise<unknown> {
  const heard: number[] = []
  const others: number[] = []
  const answers: unknown[] = []
  stream.addEventListener('message', ({ data }) => void heard.push(...data.subarray()))
  stream.addEventListener('end', () => void answers.push('end'))
  const hearToo = ({ data }: { data: Piece }): void => void others.push(...data.subarray())
  for (const one of steps) {
    try {
      if (one.do === 'send') answers.push(stream.send(one.bytes))
      else if (one.do === 'arrive') stream.onData(one.bytes)
      else if (one.do === 'other') stream.addEventListener('message', hearToo)
      else stream[one.do]()
    } catch (error) {
      answers.push((error as Error).name)
    }
    // The library leaves some work for later, which is done after this.
    await Promise.resolve()
    answers.push(heard.length, stream.sent.length, stream.writableNeedsDrain, stream.readStatus, stream.status)
  }
  return { heard, others, sent: stream.sent, answers }
}

it('matches the library step by step', async () => {
  const property = fc.property(fc.array(step, { maxLength: 20 }), fc.constantFrom(undefined, 5), async (steps, max) => {
    const direct = new TestStream(max)
    expect(enableFastPath(direct)).toBe(true)
    expect(await seenOf(direct, steps)).toEqual(await seenOf(new TestStream(max), steps))
  })
  await fc.assert(property, { seed: 1, numRuns: 500 })
})

it('dispatches no event if there is a single listener', () => {
  const stream = new TestStream()
  enableFastPath(stream)
  let heard = 0
  stream.addEventListener('message', ({ data }) => void (heard += data.byteLength))
  stream.onData(Uint8Array.of(1, 2, 3))
  stream.send(Uint8Array.of(4))
  expect([heard, stream.sent, stream.events]).toEqual([3, [4], []])
})

it('leaves an unrecognized stream unchanged', () => {
  const other = { send: () => true }
  const { send } = other
  expect(enableFastPath(other)).toBe(false)
  expect(other.send).toBe(send)
})
