/** The pace of repairs, and what they report. */
import { setImmediate as turn } from 'node:timers/promises'
import { beforeEach, expect, test } from 'vitest'
import { Warnings } from '../../../node/base/warnings.ts'
import { HostRepair } from '../../../node/control/host-repair.ts'

const VIP = 'address 10.1.0.101 on lo'

let nowMs: number
let lost: string[] | undefined
let repairs: number
let duringRepair: () => boolean
let logged: unknown[]
let warnings: Warnings
let repair: HostRepair

beforeEach(() => {
  ;[nowMs, lost, repairs, duringRepair, logged, warnings] = [0, undefined, 0, () => true, [], new Warnings()]
  const part = {
    async losses() {
      const taken = lost
      lost = undefined
      return taken
    },
    async restore() {
      repairs++
      return duringRepair()
    },
  }
  const log = { warn: (fields: unknown) => void logged.push((fields as { restored: unknown }).restored) }
  repair = new HostRepair({ mayHaveLosses: () => true, parts: [part], nowMs: () => nowMs, log, warnings })
})

async function after(ms: number, losses?: string[]): Promise<void> {
  nowMs += ms
  lost ??= losses
  repair.check()
  await turn()
}

test.each([
  ['an unrelated change causes no repair', undefined, true, 0, []],
  ['a repair without a loss is not logged', [], true, 1, []],
  ['a loss is logged once', [VIP, VIP], true, 1, [[VIP]]],
  ['a failed repair is not logged as a success', [VIP], false, 1, []],
])('%s', async (_name, losses, succeeds, count, lines) => {
  duringRepair = () => succeeds
  await after(0, losses)
  await after(100)
  expect([repairs, logged]).toEqual([count, lines])
})

test('the rounds of a flush are one loss', async () => {
  for (let i = 0; i < 10; i++) await after(20, [VIP])
  expect([repairs, logged, warnings.texts]).toEqual([10, [[VIP]], []])
})

test('a loss during a repair does not wait for the next tick', async () => {
  duringRepair = () => {
    duringRepair = () => true
    lost = ['tc filters on eth0']
    repair.check()
    return true
  }
  await after(0, [VIP])
  expect(logged).toEqual([[VIP], ['tc filters on eth0']])
})

test('a program that fights back gets limited repairs and a condition, which ends a minute after it', async () => {
  for (let i = 0; i < 6_000; i++) await after(10, [VIP])
  expect(repairs).toBeLessThanOrEqual(50)
  expect([logged.length, warnings.texts]).toEqual([4, [`another program keeps undoing: ${VIP}`]])
  await after(2_000)
  expect(lost, 'the last loss is repaired too').toBeUndefined()
  await after(59_999)
  expect(warnings.texts).toHaveLength(1)
  await after(1)
  expect(warnings.texts).toEqual([])
})

test('occasional losses raise no condition', async () => {
  for (let i = 0; i < 10; i++) await after(60_000, [VIP])
  expect([logged.length, warnings.texts]).toEqual([10, []])
})
