import { expect, it } from 'vitest'
import { SERVICE_SLOTS } from '../../../../../datapath/kernel/state/layout.ts'
import {
  METER,
  METER_BUCKET,
  METERED,
  PHASE_WAITING,
  SERVICE_TIMES,
} from '../../../../../datapath/requests/layout.generated.ts'
import { RequestMeter } from '../../../../../datapath/requests/request-meter.ts'
import type { ConfigFile } from '../../../../../node/base/config/keys.ts'
import { RequestBalancer } from '../../../../../node/features/health/requests/request-balancer.ts'
import type { Service } from '../../../../../node/state/services/service.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { memberOf } from '../../../members.ts'

const SERVICES: ConfigFile['services'] = [
  { name: 'web', protocol: 'tcp', ports: [80, 443] },
  { name: 'shop', protocol: 'tcp', port: 443, vips: ['10.1.0.101'] },
  { name: 'mail', protocol: 'tcp', port: 25, nodes: ['h9'] },
]
const CLUSTER = clusterStateOf({ members: [memberOf('h1', {}, { self: true })], services: SERVICES })
const [WEB, SHOP, MAIL] = CLUSTER.services.table.all as [Service, Service, Service]
const SLOTS = new Map([[WEB, [1, 2]]])
const REQUESTS = {
  load: { source: 'requests' as const, intervalMs: 500 },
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
  expect([balancer.measure(REQUESTS, SLOTS)?.inFlight, words[METER.isOn / 4]]).toEqual([0, 1])
  expect([
    balancer.measure({ ...REQUESTS, load: { ...REQUESTS.load, source: 'flows' } }, SLOTS),
    words[METER.isOn / 4],
  ]).toEqual([undefined, 0])
  expect(balancer.fallback).toBeUndefined()
})

it.each([
  ['eBPF', new RequestBalancer()],
  ['egress hook', nodeWith(false).balancer],
])('without %s it falls back to the flow count and says why', (missing, balancer) => {
  expect(balancer.measure(REQUESTS, SLOTS)).toBeUndefined()
  expect(balancer.fallback).toContain(missing)
})

it('counts flows while requests time out and no response has ever been seen', () => {
  const { words, balancer } = nodeWith()
  balancer.measure(REQUESTS, SLOTS)
  const bytes = new Uint8Array(words.buffer)
  for (let bucket = 0; bucket < 20; bucket++) {
    const at = METER.buckets + bucket * METER_BUCKET.bytes
    words[at / 4] = 1
    bytes[at + METER_BUCKET.flows + METERED.service] = 1
    bytes[at + METER_BUCKET.flows + METERED.phase] = PHASE_WAITING
  }
  expect(balancer.measure(REQUESTS, SLOTS)).toBeUndefined()
  expect(balancer.fallback).toContain('no response has been seen')
  words[(METER.services + SERVICE_TIMES.bytes + SERVICE_TIMES.responses) / 4] = 1
  expect(balancer.measure(REQUESTS, SLOTS)).toBeDefined()
})

function respond(words: Int32Array, slot: number): void {
  const at = METER.services + new Uint16Array(words.buffer, METER.numbers)[slot]! * SERVICE_TIMES.bytes
  words[(at + SERVICE_TIMES.responses) / 4]!++
  words[(at + SERVICE_TIMES.bins) / 4 + 100]!++
}
const responses = (balancer: RequestBalancer) =>
  balancer.figuresOf(CLUSTER).map((one) => `${one.service} ${one.responses}`)

it('reports each local service under its name, and keeps its totals when its slots change', () => {
  const { words, balancer } = nodeWith()
  const slots = new Map([...SLOTS, [SHOP, [300]], [MAIL, [4]]])
  balancer.measure(REQUESTS, slots)
  for (const slot of [1, 2, 300, 4]) respond(words, slot)
  balancer.measure(REQUESTS, slots)
  expect(responses(balancer)).toEqual(['web 2', 'shop 1'])
  const moved = new Map([
    [SHOP, [300]],
    [WEB, [5, 2]],
  ])
  balancer.measure(REQUESTS, moved)
  respond(words, 2)
  balancer.measure(REQUESTS, moved)
  expect(responses(balancer)).toEqual(['web 3', 'shop 1'])
})

it('measures the ports in a shared slot together', () => {
  const { words, balancer } = nodeWith()
  const slots = new Map([
    [WEB, [1, SERVICE_SLOTS - 2]],
    [SHOP, [SERVICE_SLOTS - 2]],
  ])
  balancer.measure(REQUESTS, slots)
  respond(words, SERVICE_SLOTS - 2)
  balancer.measure(REQUESTS, slots)
  expect(responses(balancer)).toEqual(['web 0', 'other services 1'])
})

it('an idle service loses its percentiles, keeps its totals, and is measured again later', () => {
  const { words, balancer } = nodeWith()
  const after = (readings: number) => {
    for (let i = 0; i < readings; i++) balancer.measure(REQUESTS, SLOTS)
    const { p50Ms, histogram } = balancer.figuresOf(CLUSTER)[0]!
    return [p50Ms !== undefined, histogram.count]
  }
  expect(after(1)).toEqual([false, 0])
  respond(words, 1)
  expect([after(1), after(5)]).toEqual([
    [true, 1],
    [false, 1],
  ])
  respond(words, 1)
  expect(after(1)).toEqual([true, 2])
})
