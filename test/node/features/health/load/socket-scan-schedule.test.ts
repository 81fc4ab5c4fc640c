import { describe, expect, test } from 'vitest'
import { SocketScanSchedule } from '../../../../../node/features/health/load/socket-scan-schedule.ts'
import { linuxSockets } from '../../../../../node/host/linux/sockets.ts'

/**
 * Returns the numbers of the calls that scan the table. `changes` lists the calls before which the socket count
 * changes.
 */
async function looks(
  calls: number,
  options: { quiet?: boolean; established?: number; changes?: number[]; tookMs?: number } = {},
) {
  const { quiet = true, established = 0, changes = [], tookMs = 5 } = options
  let sockets = 0
  let asked = 0
  const table = new SocketScanSchedule(async () => {
    asked++
    return `TCP: inuse ${sockets}`
  })
  const looked: number[] = []
  for (let call = 0; call < calls; call++) {
    if (changes.includes(call)) sockets++
    if (!(await table.shouldScan(quiet))) continue
    looked.push(call)
    table.scanned(established, tookMs)
  }
  return { looked, asked }
}

describe('the socket table', () => {
  test('is scanned on every call while the datapath or the last scan shows flows', async () => {
    expect((await looks(5, { quiet: false })).looked).toEqual([0, 1, 2, 3, 4])
    expect((await looks(5, { established: 2 })).looked).toEqual([0, 1, 2, 3, 4])
  })

  test('is scanned less often if scans are slow, but at least every eleventh call', async () => {
    const busy = { quiet: false, established: 100_000 }
    expect((await looks(7, { ...busy, tookMs: 199 })).looked).toEqual([0, 1, 2, 3, 4, 5, 6])
    expect((await looks(7, { ...busy, tookMs: 450 })).looked).toEqual([0, 3, 6])
    expect((await looks(23, { ...busy, tookMs: 60_000 })).looked).toEqual([0, 11, 22])
  })

  test.each<[who: string, isQuiet: boolean, established: number]>([
    ['the kernel showed', true, 2],
    ['were so short that only the datapath saw them', false, 0],
  ])(
    'is scanned three more times after flows that %s, because an entry is removed after two misses',
    async (_who, isQuiet, established) => {
      const table = new SocketScanSchedule(async () => 'the same')
      const looked: number[] = []
      for (let call = 0; call < 40; call++) {
        if (!(await table.shouldScan(call > 0 || isQuiet))) continue
        looked.push(call)
        table.scanned(call === 0 ? established : 0, 5)
      }
      expect(looked).toEqual([0, 1, 2, 3, 13])
    },
  )

  test('of an idle host is scanned at startup, again once the socket count is known, and then once a minute', async () => {
    const { looked, asked } = await looks(200)
    expect(looked).toEqual([0, 10, 70, 130, 190])
    expect(asked).toBeLessThan(25)
  })

  test('is scanned within ten calls after the socket count changes', async () => {
    expect((await looks(60, { changes: [23, 41] })).looked).toEqual([0, 10, 30, 50])
  })

  test('uses the system socket count by default', async () => {
    const table = new SocketScanSchedule(linuxSockets.counts)
    expect(await table.shouldScan(true)).toBe(true)
    table.scanned(0, 5)
    for (let call = 0; call < 9; call++) expect(await table.shouldScan(true)).toBe(false)
    expect(await table.shouldScan(true)).toBe(true)
  })
})

test.each([
  [true, 1],
  [false, 30],
])('with 100,000 sockets, load measured in flows: %s; is scanned every %i s', async (areFlowsLoad, seconds) => {
  const table = new SocketScanSchedule(linuxSockets.counts)
  table.scanned(100_000, 60, areFlowsLoad)
  let calls = 1
  while (!(await table.shouldScan(false))) calls++
  expect(calls).toBe(seconds)
})
