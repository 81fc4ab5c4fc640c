/**
 * The largest inputs that the API server accepts must not block the daemon. The tests count lookups in Sets and Maps and
 * reads of the Services' lists, for each step between two possible pauses.
 */
import type { IService } from 'kubernetes-models/v1'
import { expect, it } from 'vitest'
import { FRONTENDS_MAX } from '../../../../node/base/config/service-rules.ts'
import { ADDRESS_COUNT_MAX, reduceService, type KubeService } from '../../../../node/features/kubernetes/objects.ts'
import { planStatuses } from '../../../../node/features/kubernetes/status-plan.ts'
import { inTimeSlices } from '../../../../node/features/kubernetes/time-slices.ts'
import { configOf, manyPorts, NODE_IPS, outcomesOf, planInputsOf, serviceOf, type ServiceFields } from './fixtures.ts'

const LARGE_POOL = 'publishedRanges: [10.64.0.0/10]'

/** Runs a plan, and counts a linear search as its length. */
function measure(services: KubeService[], mode: string) {
  const steps = planStatuses(planInputsOf({ services }, configOf(mode)))
  let [work, total, longest] = [0, 0, 0]
  const counted = [
    [Set.prototype, ['has', 'add']],
    [Map.prototype, ['has', 'get', 'set']],
    [Array.prototype, ['includes', 'indexOf', 'filter', 'map', 'flatMap']],
  ] as unknown as [Record<string, (...args: unknown[]) => unknown>, string[]][]
  const originals = counted.flatMap(([owner, names]) => names.map((name) => ({ owner, name, method: owner[name]! })))
  for (const { owner, name, method } of originals) {
    owner[name] = function (this: { length?: number }, ...args) {
      work += this.length ?? 1
      return method.apply(this, args)
    }
  }
  try {
    for (;;) {
      work = 0
      const step = steps.next()
      total += work
      longest = Math.max(longest, work)
      if (step.done === true) return { decisions: step.value, total, longest }
    }
  } finally {
    for (const { owner, name, method } of originals) owner[name] = method
  }
}

const many = (count: number, fields: (at: number) => ServiceFields) =>
  Array.from({ length: count }, (_, at) => serviceOf(String(at).padStart(5, '0'), fields(at)))
const half = (at: number) => manyPorts(FRONTENDS_MAX).slice((at * FRONTENDS_MAX) / 2, ((at + 1) * FRONTENDS_MAX) / 2)

it.each<[string, () => KubeService[], string]>([
  [
    '16 shared addresses',
    () => many(2, (at) => ({ ports: half(at), sharingKey: 'k', addressCount: '16' })),
    LARGE_POOL,
  ],
  [
    'a full shared address',
    () => many(2, (at) => ({ ports: half(at), sharingKey: 'k', at: ['10.64.0.1'] })),
    LARGE_POOL,
  ],
  ['full node IPs', () => many(2, (at) => ({ ports: half(at), at: ['10.1.0.1'] })), NODE_IPS],
  ['a conflict in the last port', () => many(20, () => ({ ports: [...manyPorts(8_000), 'tcp/22'] })), NODE_IPS],
  ['5,000 Services', () => many(5_000, (at) => ({ sharingKey: 'k', ports: [`tcp/${at + 1}`] })), LARGE_POOL],
  ['5,000 Services at node IPs', () => many(5_000, (at) => ({ ports: [`tcp/${at + 1}`] })), NODE_IPS],
])('the work is linear, and divided into short steps: %s', (_name, make, mode) => {
  const services = make()
  const { total, longest } = measure(services, mode)
  const size = services.reduce((sum, { ports }) => sum + 10 + ports.length, 0)
  expect(total).toBeLessThan(15 * size)
  expect(longest).toBeLessThan(10 * FRONTENDS_MAX)
})

it.each([LARGE_POOL, NODE_IPS])('a Service beyond the limits is refused before its ports are read: %j', (mode) => {
  const { decisions, total } = measure([serviceOf('a', { ports: manyPorts(FRONTENDS_MAX + 1) })], mode)
  expect(outcomesOf(decisions)).toEqual(['LimitExceeded'])
  expect(total).toBeLessThan(200)
})

it('a huge Service is reduced to a limited size', () => {
  const huge = '1,'.repeat(20_000)
  const addresses = Array.from({ length: 10_000 }, (_, at) => `10.0.${at >> 8}.${at & 255}`)
  const annotations = { 'dpr/addresses': addresses.join(), 'dpr/shared-address': huge, 'dpr/pool': huge }
  const ports = Array.from({ length: 30_000 }, (_, at) => ({ port: at + 1 }))
  const spec = { type: 'LoadBalancer', ports, loadBalancerSourceRanges: addresses.map((one) => `${one}/32`) }
  const service = reduceService({ metadata: { annotations }, spec } as unknown as IService)!
  expect([service.ports.length, service.requested.length]).toEqual([FRONTENDS_MAX + 1, 2 * ADDRESS_COUNT_MAX + 1])
  expect(JSON.stringify({ ...service, ports: [] }).length).toBeLessThan(2_000)
})

it('other work runs between two time slices', async () => {
  let nowMs = 0
  const order: (number | string)[] = []
  function* steps() {
    for (; nowMs < 20; yield) order.push((nowMs += 5))
  }
  setImmediate(() => order.push('other'))
  await inTimeSlices(steps(), () => nowMs)
  expect(order).toEqual([5, 10, 'other', 15, 20])
})
