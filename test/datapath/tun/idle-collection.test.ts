import { expect, it } from 'vitest'
import {
  COLLECT_EVERY_MS,
  GROWTH_BYTES_MIN,
  IDLE_FRAMES_PER_SECOND,
  IdleCollection,
} from '../../../datapath/tun/idle-collection.ts'

const BUSY = 2 * IDLE_FRAMES_PER_SECOND

it.each<[string, (minute: number) => number, number[], number?]>([
  ['once a minute while it is idle', () => 0, [1, 2, 3]],
  ['under light traffic', () => IDLE_FRAMES_PER_SECOND / 2, [1, 2, 3]],
  ['never while it is busy', () => BUSY, []],
  ['not during a burst that has just begun', (minute) => (minute > 0.95 && minute < 1.5 ? BUSY : 0), [2, 3]],
  ['rarely if it makes little garbage', () => 0, [1, 3], GROWTH_BYTES_MIN / 2],
])('a packet thread collects garbage %s', (_name, framesPerSecond, expected, growthPerMinute = GROWTH_BYTES_MIN) => {
  let usedBytes = GROWTH_BYTES_MIN
  const collection = new IdleCollection(0, () => (usedBytes += growthPerMinute))
  const minutes: number[] = []
  let frames = 0
  for (let nowMs = 0; nowMs < 3.5 * COLLECT_EVERY_MS; nowMs += 100) {
    frames += framesPerSecond(nowMs / COLLECT_EVERY_MS) / 10
    if (collection.isDue(frames, nowMs)) minutes.push(nowMs / COLLECT_EVERY_MS)
  }
  expect(minutes).toEqual(expected)
})
