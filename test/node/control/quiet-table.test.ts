import { describe, expect, test } from 'vitest'
import { QuietTable } from '../../../node/control/quiet-table.ts'

/** Numbers of the calls in which the table is looked at; `changes`: the calls before which the number of sockets changes. */
async function looks(
  calls: number,
  options: { quiet?: boolean; established?: number; changes?: number[]; tookMs?: number } = {},
) {
  const { quiet = true, established = 0, changes = [], tookMs = 5 } = options
  let sockets = 0
  let asked = 0
  const table = new QuietTable(async () => {
    asked++
    return `TCP: inuse ${sockets}`
  })
  const looked: number[] = []
  for (let call = 0; call < calls; call++) {
    if (changes.includes(call)) sockets++
    if (!(await table.shouldLook(quiet))) continue
    looked.push(call)
    table.looked(established, tookMs)
  }
  return { looked, asked }
}

describe('the socket table', () => {
  test('is looked at in every call while there are flows, by either count', async () => {
    expect((await looks(5, { quiet: false })).looked).toEqual([0, 1, 2, 3, 4])
    expect((await looks(5, { established: 2 })).looked).toEqual([0, 1, 2, 3, 4])
  })

  test('is looked at less often the longer that takes, but every eleventh call at least', async () => {
    const busy = { quiet: false, established: 100_000 }
    expect((await looks(7, { ...busy, tookMs: 199 })).looked).toEqual([0, 1, 2, 3, 4, 5, 6])
    expect((await looks(7, { ...busy, tookMs: 450 })).looked).toEqual([0, 3, 6])
    expect((await looks(23, { ...busy, tookMs: 60_000 })).looked).toEqual([0, 11, 22])
  })

  test.each<[who: string, isQuiet: boolean, established: number]>([
    ['the kernel showed', true, 2],
    ['only the engine knew of, since they were over so soon', false, 0],
  ])(
    'is looked at three times more after flows that %s: an entry goes when two lists have missed it',
    async (_who, isQuiet, established) => {
      const table = new QuietTable(async () => 'the same')
      const looked: number[] = []
      for (let call = 0; call < 40; call++) {
        if (!(await table.shouldLook(call > 0 || isQuiet))) continue
        looked.push(call)
        table.looked(call === 0 ? established : 0, 5)
      }
      expect(looked).toEqual([0, 1, 2, 3, 13])
    },
  )

  test('of a quiet host is looked at first, once more when the sockets are known, and then once a minute', async () => {
    const { looked, asked } = await looks(200)
    expect(looked).toEqual([0, 10, 70, 130, 190])
    expect(asked).toBeLessThan(25)
  })

  test('is looked at within ten calls when the number of sockets has changed', async () => {
    expect((await looks(60, { changes: [23, 41] })).looked).toEqual([0, 10, 30, 50])
  })

  test('counts sockets from the system where nobody says otherwise', async () => {
    const table = new QuietTable()
    expect(await table.shouldLook(true)).toBe(true)
    table.looked(0, 5)
    for (let call = 0; call < 9; call++) expect(await table.shouldLook(true)).toBe(false)
    expect(await table.shouldLook(true)).toBe(true)
  })
})

test.each([
  [true, 1],
  [false, 26],
])('100,000 sockets, flows are the load: %s; they are listed every %i s', async (areFlowsLoad, seconds) => {
  const table = new QuietTable()
  table.looked(100_000, 60, areFlowsLoad)
  let calls = 1
  while (!(await table.shouldLook(false))) calls++
  expect(calls).toBe(seconds)
})
