/**
 * A subscription to new flows resolves only once the datapath reports them, so that the socket scan can follow safely.
 */
import { expect, it } from 'vitest'
import { SUBSCRIPTION_MS, NewFlowNotifier } from '../../../../../node/features/flows/sync/new-flow-notifier.ts'

/** An engine whose answers the test gives. */
class Watching {
  nowMs = 0
  readonly asked: { addresses: readonly number[]; answer: (error?: Error) => void }[] = []
  readonly notifier = new NewFlowNotifier({
    notify: async () => undefined,
    watch: (addresses) =>
      new Promise((resolve, reject) => {
        this.asked.push({ addresses, answer: (error) => (error === undefined ? resolve() : reject(error)) })
      }),
    now: () => this.nowMs,
  })

  /** Names of what was begun and has ended so far. */
  readonly ended: string[] = []

  begin(name: string, work: Promise<void>): void {
    work.then(
      () => this.ended.push(name),
      (error: unknown) => this.ended.push(`${name}: ${(error as Error).message}`),
    )
  }

  /** Lets everything go on that can go on. */
  async settle(): Promise<void> {
    await new Promise(setImmediate)
  }
}

it('a second subscriber to the same address also waits for the datapath', async () => {
  const one = new Watching()
  one.begin('a', one.notifier.listen('a', 1))
  one.begin('b', one.notifier.listen('b', 1))
  await one.settle()
  expect([one.asked.length, one.ended]).toEqual([1, []])
  one.asked[0]!.answer()
  await one.settle()
  expect([one.asked.length, one.ended]).toEqual([1, ['a', 'b']])
})

it('the next subscriber retries a failed datapath update', async () => {
  const one = new Watching()
  one.begin('a', one.notifier.listen('a', 1))
  await one.settle()
  one.asked[0]!.answer(new Error('busy'))
  one.begin('b', one.notifier.listen('b', 1))
  await one.settle()
  expect([one.asked.length, one.ended]).toEqual([2, ['a: busy']])
  one.asked[1]!.answer()
  await one.settle()
  expect(one.ended).toEqual(['a: busy', 'b'])
})

it('after a partial failure, the full address set is sent to the datapath again', async () => {
  const one = new Watching()
  one.begin('a', one.notifier.listen('a', 1))
  await one.settle()
  one.asked[0]!.answer(new Error('one of two workers is busy'))
  await one.settle()
  one.nowMs = SUBSCRIPTION_MS
  one.begin('end', one.notifier.expire())
  await one.settle()
  expect(one.asked.map(({ addresses }) => addresses)).toEqual([[1], []])
})
