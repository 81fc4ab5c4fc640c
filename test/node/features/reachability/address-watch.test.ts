import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { AddressWatch, type HolderAnswer } from '../../../../node/features/reachability/address-watch.ts'
import { PROBES_PER_SECOND } from '../../../../node/features/reachability/prober.ts'

const VIP = '192.0.2.1'
const MANY = Array.from({ length: 256 }, (_, i) => `192.0.2.${i}`)

beforeEach(() => void vi.useFakeTimers({ now: 0 }))
afterEach(() => void vi.useRealTimers())

/** Follows the addresses, and lists the views of the last one as they are reported. */
function watching(answer: (count: number, address: string) => HolderAnswer, addresses = [VIP]) {
  const seen = { views: [] as string[], probes: 0 }
  const probe = (address: string) => {
    const result = answer(seen.probes++, address)
    return new Promise<HolderAnswer>((resolve) => void setTimeout(resolve, result === 'silent' ? 400 : 2, result))
  }
  const watch: AddressWatch = new AddressWatch(probe, Date.now, () => {
    const { is } = watch.viewOf(addresses.at(-1)!)
    if (is !== 'pending' && is !== seen.views.at(-1)) seen.views.push(is)
  })
  watch.follow(addresses)
  return { watch, seen }
}

it.each<[string, (count: number) => HolderAnswer, string[]]>([
  ['silence from the start', () => 'silent', ['silent']],
  ['an address that cannot be probed', () => undefined, ['silent']],
  ['two lost probes at the start', (count) => (count < 2 ? 'silent' : 'serves'), ['serves']],
  ['three of four probes lost', (count) => (count % 4 === 0 ? 'serves' : 'silent'), ['serves']],
  ['one partial answer', (count) => (count === 0 ? 'serves-less' : 'serves'), ['serves']],
  ['partial answers with loss', (count) => (count < 5 || count % 2 ? 'serves-less' : 'silent'), ['serves-less']],
  ['a holder that dies', (count) => (count < 5 ? 'serves' : 'silent'), ['serves', 'stopped']],
  ['a holder that loses a service', (count) => (count < 5 ? 'serves' : 'serves-less'), ['serves', 'stopped']],
  ['a lost gateway', (count) => (count < 5 ? 'serves' : undefined), ['serves', 'silent']],
  [
    'a holder that returns',
    (count) => (count < 5 || count > 15 ? 'serves' : 'silent'),
    ['serves', 'stopped', 'serves'],
  ],
])('the views of %s', async (_, answer, views) => {
  const { seen } = watching(answer)
  await vi.advanceTimersByTimeAsync(20_000)
  expect(seen.views).toEqual(views)
})

it('256 addresses of a dead holder are pending for 200 ms, and their probes stay within the rate limit', async () => {
  const { seen } = watching(() => 'silent', MANY)
  await vi.advanceTimersByTimeAsync(200)
  expect(seen.views).toEqual(['silent'])
  await vi.advanceTimersByTimeAsync(9_800)
  // Four ports and the gateway.
  expect((5 * seen.probes) / 10).toBeLessThan(PROBES_PER_SECOND['address-watch'])
})

it('the last of 256 addresses of a live holder is never silent', async () => {
  const { seen } = watching(() => 'serves', MANY)
  await vi.advanceTimersByTimeAsync(5_000)
  expect(seen.views).toEqual(['serves'])
})

it('has no timer without an address, and forgets what an address has answered', async () => {
  const { watch } = watching(() => 'serves')
  await vi.advanceTimersByTimeAsync(1_000)
  watch.follow([])
  expect(vi.getTimerCount()).toBe(0)
  watch.follow([VIP])
  expect(watch.viewOf(VIP).is).toBe('pending')
})
