import { describe, expect, it } from 'vitest'
import { lossesOf, stallsOf } from '../accounts.ts'
import type { SteadyEnded, SteadyOpened, SteadyStall } from '../../../lab/load/steady.ts'

const opened = (id: number, host: string, kind: SteadyOpened['kind'] = 'echo'): SteadyOpened => ({
  type: 'opened',
  id,
  kind,
  port: 1_000 + id,
  address: '10.1.0.101',
  host,
  startedMs: 100,
  atMs: 101,
})

const ended = (id: number, host: string | null, how: SteadyEnded['how'], missingBytes = 0): SteadyEnded => ({
  type: 'ended',
  id,
  kind: 'echo',
  port: 1_000 + id,
  address: '10.1.0.101',
  host,
  how,
  code: null,
  startedMs: 100,
  finishingMs: null,
  atMs: 900,
  verifiedBytes: 10,
  missingBytes,
})

const byId = <T extends { id: number }>(all: readonly T[]): Map<number, T> => new Map(all.map((one) => [one.id, one]))

describe('losses', () => {
  it.each<{ name: string; end: SteadyEnded; absent?: boolean; expected: object }>([
    { name: 'closed normally: no loss', end: ended(1, 'h2', 'closed'), expected: { lost: {}, lostWithHost: {} } },
    { name: 'reset', end: ended(1, 'h2', 'rst'), expected: { lost: { h2: 1 }, ways: { rst: 1 } } },
    {
      name: 'reset because its host failed',
      end: ended(1, 'h2', 'rst'),
      absent: true,
      expected: { lost: {}, lostWithHost: { h2: 1 } },
    },
    { name: 'never finished', end: ended(1, 'h2', 'missing', 64), expected: { lost: { h2: 1 }, missingBytes: 64 } },
    {
      name: 'corrupted data, even from a failing host',
      end: ended(1, 'h2', 'corrupted'),
      absent: true,
      expected: { corrupted: 1 },
    },
    { name: 'never opened', end: ended(1, null, 'unanswered'), expected: { lost: {}, unopened: [expect.anything()] } },
  ])('$name', ({ end, absent = false, expected }) => {
    const absences = absent ? [{ host: 'h2', fromMs: 500, toMs: 600 }] : []
    const ledger = { opened: byId([opened(1, 'h2')]), ended: byId([end]), stalls: [] }
    expect(lossesOf(ledger, absences)).toMatchObject(expected)
  })
})

it("stalls: takes each connection's longest stall in the time window, and ignores idle connections", () => {
  const stall = (id: number, fromMs: number, toMs: number): SteadyStall => ({
    type: 'stall',
    id,
    fromMs,
    toMs,
    last: false,
  })
  const ledger = {
    opened: byId([opened(1, 'h1'), opened(2, 'h1'), opened(3, 'h2'), opened(4, 'h1', 'idle'), opened(5, 'h1')]),
    ended: new Map(),
    stalls: [stall(1, 500, 900), stall(1, 1_000, 1_200), stall(2, 100, 190), stall(3, 500, 2_000), stall(5, 150, 350)],
  }
  expect(stallsOf(ledger, ({ host }) => host === 'h1', 200, Infinity)).toEqual({
    connections: 3,
    stalled: 2,
    medianMs: 200,
    p90Ms: 400,
    maxMs: 400,
  })
})
