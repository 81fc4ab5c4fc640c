/** Tests the parsing of kernel statistics. */
import { describe, expect, it } from 'vitest'
import { linkCounts, parseProgramSeconds, parseRssMiB } from '../../../lab/bench/kernel-counts.ts'

describe('kernel statistics', () => {
  it('resident memory', () => expect(parseRssMiB('VmPeak:\t 99999 kB\nVmRSS:\t  20480 kB\n')).toBe(20))

  it('counters of one interface among several', () => {
    const stats = (n: number): object => ({ bytes: n, packets: n + 1, errors: 0, dropped: n + 2 })
    const listing = JSON.stringify([
      { ifname: 'lo', stats64: { rx: stats(1), tx: stats(1) } },
      { ifname: 'eth0', stats64: { rx: stats(10), tx: stats(20) } },
    ])
    const expected = { rxBytes: 10, rxPackets: 11, rxDropped: 12, txBytes: 20, txPackets: 21, txDropped: 22 }
    expect(linkCounts(listing, 'eth0')).toEqual(expected)
    expect(() => linkCounts(listing, 'dpr0')).toThrow(/no interface dpr0/)
  })
})

it('separates child CPU time from the CPU time of the process, for any process name', () => {
  const stat = '7 (a) b) S 1 7 7 0 -1 4194304 900 80000 0 12 11 13 250 60 20 0 12 0 5000 1 2'
  expect(parseProgramSeconds(stat)).toBe(3.1)
})
