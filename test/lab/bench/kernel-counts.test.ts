/** Tests the parsing of kernel statistics, metrics and logs. */
import { expect, test } from 'vitest'
import { linkCounts, nftCounters, programSeconds, residentMiB } from '../../../lab/bench/kernel-counts.ts'
import { logEvents, metricValue } from '../../../lab/bench/labs.ts'
import { parseCpuTime, stealShare } from '../../../lab/bench/machine.ts'

test('resident memory', () =>
  expect(residentMiB(process.pid) / (process.memoryUsage.rss() / 2 ** 20)).toBeCloseTo(1, 0))

test('counters of one interface among several', () => {
  const stats = (n: number): object => ({ bytes: n, packets: n + 1, errors: 0, dropped: n + 2 })
  const listing = JSON.stringify([{ ifname: 'lo' }, { ifname: 'eth0', stats64: { rx: stats(10), tx: stats(20) } }])
  const expected = { rxBytes: 10, rxPackets: 11, rxDropped: 12, txBytes: 20, txPackets: 21, txDropped: 22 }
  expect(linkCounts(listing, 'eth0')).toEqual(expected)
  expect(() => linkCounts(listing, 'dpr0')).toThrow(/no interface dpr0/)
})

test('CPU time of child processes, for any process name', () => {
  expect(programSeconds(7, '7 (a) b) S 1 7 7 0 -1 4194304 900 80000 0 12 11 13 250 60 20 0 12 0 5000')).toBe(3.1)
})

test('CPU steal time', () => {
  const from = parseCpuTime('cpu  10 0 10 70 0 0 0 10 5 5\ncpu0 1 1 1 1 1 1 1 1 1 1\n')
  const to = parseCpuTime('cpu  20 0 20 140 0 0 0 20 9 9\n')
  expect([from.total, from.busy, stealShare(from, to), stealShare(to, to)]).toEqual([100, 20, 0.1, 0])
})

test('nftables counters and metrics, which must exist', () => {
  expect(nftCounters('[{"counter": {"packets": 7, "bytes": 1}}, {"counter": {"packets": 0}}]')).toEqual([7, 0])
  expect(() => nftCounters('{"nftables": []}')).toThrow(/no counter/)
  expect(metricValue('# TYPE a counter\na_max 1\na 12.5\n', 'a')).toBe(12.5)
  expect(() => metricValue('a{x="in"} 1\n', 'a{x="out"}')).toThrow(/no a/)
})

test('log entries of one event type, without a truncated last line', () => {
  const line = (event: string) => JSON.stringify({ time: '1970-01-01T00:00:01.000Z', event, member: 'h2' })
  const log = [line('a'), 'not JSON', line('b'), line('a').slice(0, -3)].join('\n')
  expect(logEvents(log, 'a')).toMatchObject([{ member: 'h2', atMs: 1_000 }])
})
