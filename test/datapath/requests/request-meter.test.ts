/** The request meter skips scans while its table is empty. meter.kernel.test.ts covers the eBPF programs. */
import { expect, it } from 'vitest'
import { meterTime } from '../../../datapath/requests/clock.ts'
import * as layout from '../../../datapath/requests/layout.generated.ts'
import { RequestMeter } from '../../../datapath/requests/request-meter.ts'

const { METER, METER_BUCKET, METERED, SERVICE_TIMES } = layout
const RESPONSES = (METER.services + SERVICE_TIMES.bytes + SERVICE_TIMES.responses) / 4

it.each<[name: string, sign: (meter: RequestMeter, words: Int32Array) => unknown, afterMs: number, waiting: number]>([
  ['is not scanned without a sign of activity', () => undefined, 100, 0],
  ['is scanned after a local request', (meter) => meter.sets[0]!.addLive(0, 1), 100, 1],
  ['is scanned after a new entry', (_, words) => (words[METER.now / 4] = 1), 100, 1],
  ['is scanned after a redirect', (_, words) => (words[METER.hasRedirected / 4] = 1), 100, 1],
  ['is scanned after a response', (_, words) => (words[RESPONSES] = 1), 100, 1],
  ['is scanned every few seconds anyway', () => undefined, 5_000, 1],
])('an empty table %s', (_, sign, afterMs, waiting) => {
  const words = new Int32Array(METER.bytes / 4)
  const meter = new RequestMeter(words, 1)
  meter.configure(new Map([['web', [1]]]))
  const read = (nowMs: number): number => meter.read(nowMs, () => Infinity).get('web')?.waiting ?? 0
  expect(read(0)).toBe(0)
  const entry = METER.buckets + METER_BUCKET.flows
  words[METER.buckets / 4] = 1
  words[(entry + METERED.since) / 4] = meterTime(afterMs)
  const bytes = new Uint8Array(words.buffer)
  bytes[entry + METERED.service] = 1
  bytes[entry + METERED.phase] = layout.PHASE_WAITING
  sign(meter, words)
  expect([read(afterMs), read(afterMs + 100)]).toEqual([waiting, waiting])
})

it('a count that changes during a scan is corrected only by a later scan', () => {
  const words = new Int32Array(METER.bytes / 4)
  const meter = new RequestMeter(words, 1)
  meter.configure(new Map([['web', [1]]]))
  const [choice, bytes] = [meter.sets[0]!, new Uint8Array(words.buffer)]
  words[METER.buckets / 4] = 1
  bytes[METER.buckets + METER_BUCKET.flows + METERED.service] = 1
  bytes[METER.buckets + METER_BUCKET.flows + METERED.phase] = layout.PHASE_WAITING
  // The callback runs during the scan, and counts the request as the eBPF program would.
  meter.read(0, () => (choice.addLive(0, 1), Infinity))
  expect(choice.live(0)).toBe(1)
  choice.addLive(0, 3)
  meter.read(100, () => Infinity)
  expect(choice.live(0)).toBe(1)
})

it('a reload keeps the counts and scores, and turning the meter off clears them', () => {
  const words = new Int32Array(METER.bytes / 4)
  const meter = new RequestMeter(words, 1)
  const services = new Map([['web', [1]]])
  const choice = meter.sets[1]!
  const state = () => [choice.opened(0), choice.score(0), words[METER.buckets / 4]]
  meter.configure(services)
  choice.addOpened(0, 5)
  choice.setTerms(0, { base: 2, capacity: 1, penalty: 0 })
  words[METER.buckets / 4] = 1
  meter.configure(services.set('mail', [2]))
  expect(state()).toEqual([5, 3, 1])
  meter.configure(new Map())
  meter.configure(services)
  expect(state()).toEqual([0, 0, 0])
})
