import { expect, it } from 'vitest'
import { METER, METER_BUCKET, METERED, PHASE_WAITING, SERVICE_TIMES } from '../../../datapath/requests/layout.ts'
import { RequestMeter } from '../../../datapath/requests/request-meter.ts'
import { RequestBalancer } from '../../../node/requests/request-balancer.ts'

const services = [{ protocol: 'tcp' as const, port: 80 }]
const REQUESTS = {
  name: 'h1',
  labels: {},
  services,
  load: { source: 'requests' as const, intervalMs: 500, timeoutMs: 400 },
}

function nodeWith(seesReplies = true) {
  const words = new Int32Array(METER.bytes / 4)
  const clock = { nowMs: 0 }
  const access = {
    meter: new RequestMeter(words, 1),
    seesReplies: () => seesReplies,
    monotonicMs: () => (clock.nowMs += 6_000),
  }
  return { words, balancer: new RequestBalancer(access) }
}

it('the meter runs only with load source requests', () => {
  const { words, balancer } = nodeWith()
  expect([balancer.measure(REQUESTS)?.inFlight, words[METER.is_on / 4]]).toEqual([0, 1])
  expect([
    balancer.measure({ ...REQUESTS, load: { ...REQUESTS.load, source: 'flows' } }),
    words[METER.is_on / 4],
  ]).toEqual([undefined, 0])
  expect(balancer.warning).toBeUndefined()
})

it.each([
  ['eBPF', new RequestBalancer()],
  ['egress hook', nodeWith(false).balancer],
])('without %s it falls back to the flow count and warns', (missing, balancer) => {
  expect(balancer.measure(REQUESTS)).toBeUndefined()
  expect(balancer.warning).toMatch(new RegExp(`${missing}.*falling back to the flow count`, 'u'))
})

it('counts flows while requests time out and no response has ever been seen', () => {
  const { words, balancer } = nodeWith()
  balancer.measure(REQUESTS)
  const bytes = new Uint8Array(words.buffer)
  for (let bucket = 0; bucket < 20; bucket++) {
    const at = METER.buckets + bucket * METER_BUCKET.bytes
    words[at / 4] = 1
    bytes[at + METER_BUCKET.flows + METERED.service] = 1
    bytes[at + METER_BUCKET.flows + METERED.phase] = PHASE_WAITING
  }
  expect(balancer.measure(REQUESTS)).toBeUndefined()
  expect(balancer.warning).toContain('no response has been seen')
  words[(METER.services + SERVICE_TIMES.bytes + SERVICE_TIMES.responses) / 4] = 1
  expect(balancer.measure(REQUESTS)).toBeDefined()
})
