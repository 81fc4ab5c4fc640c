import { describe, expect, test } from 'vitest'
import { answeredOverTime, type Fates, fatesOf, recoveryOf } from '../../../../lab/bench/peers/failures.ts'
import type { ProbeAttempt, SteadyEnd, SteadyEnded, SteadyOpened } from '../../../../lab/load/steady.ts'

/** Time from the death of something to the end of the watch. */
const WATCHED = { fromMs: 1_000, toMs: 11_000 }

function opened(id: number, host: string, atMs = 500): SteadyOpened {
  return { type: 'opened', id, kind: 'echo', port: 1_000 + id, address: '10.1.0.104', host, startedMs: atMs, atMs }
}

function ended(id: number, host: string, how: SteadyEnd, atMs = 11_100): SteadyEnded {
  const rest = {
    port: 1_000 + id,
    address: '10.1.0.104',
    code: null,
    startedMs: 500,
    verifiedBytes: 0,
    missingBytes: 0,
  }
  return { type: 'ended', id, kind: 'echo', host, how, atMs, finishingMs: null, ...rest }
}

interface Case {
  name: string
  how: SteadyEnd
  atMs?: number
  host?: string
  pause?: [number, number]
  fates: Partial<Fates>
}

describe('outcome of an open connection', () => {
  const cases: Case[] = [
    { name: 'is unaffected', how: 'closed', fates: { living: 1 } },
    { name: 'stalls and recovers', how: 'closed', pause: [1_100, 3_100], fates: { living: 1, pauseMs: 2_000 } },
    { name: 'stalled before the failure', how: 'closed', pause: [200, 900], fates: { living: 1 } },
    { name: 'is reset', how: 'rst', atMs: 1_020, fates: { living: 1, broken: 1 } },
    { name: 'stalls forever', how: 'missing', pause: [1_100, 11_100], fates: { living: 1, still: 1 } },
    { name: 'closed before the failure', how: 'rst', atMs: 900, fates: {} },
    {
      name: 'is notified that its server failed',
      host: 'h2',
      how: 'rst',
      atMs: 6_500,
      fates: { orphaned: 1, told: 1, toldMs: 5_500 },
    },
    { name: 'is never notified that its server failed', host: 'h2', how: 'missing', fates: { orphaned: 1 } },
  ]
  const none: Fates = { living: 0, broken: 0, still: 0, pauseMs: 0, orphaned: 0, told: 0, toldMs: 0 }

  test.each(cases)('it $name', ({ how, atMs, host = 'h1', pause, fates }) => {
    const ledger = {
      opened: new Map([[1, opened(1, host)]]),
      ended: new Map([[1, ended(1, host, how, atMs)]]),
      stalls:
        pause === undefined ? [] : [{ type: 'stall' as const, id: 1, fromMs: pause[0], toMs: pause[1], last: false }],
    }
    expect(fatesOf(ledger, WATCHED, 'h2')).toEqual({ ...none, ...fates })
  })

  test('a connection opened after the failure is not counted', () => {
    const ledger = {
      opened: new Map([[1, opened(1, 'h1', 2_000)]]),
      ended: new Map([[1, ended(1, 'h1', 'closed')]]),
      stalls: [],
    }
    expect(fatesOf(ledger, WATCHED, undefined)).toEqual(none)
  })
})

/** Attempts, one every 100 ms; `ok` says by its time whether one succeeds. */
function attempts(ok: (ms: number) => boolean): ProbeAttempt[] {
  return Array.from({ length: 115 }, (_, i) => i * 100).map((startedMs) => {
    const answered = ok(startedMs)
    return {
      type: 'attempt',
      startedMs,
      atMs: startedMs + 5,
      ok: answered,
      kind: answered ? null : 'timeout',
      host: null,
    }
  })
}

describe('new connections', () => {
  test.each([
    ['never fail', () => true, 0, 0],
    ['recover after 2.1 s', (ms: number) => ms <= 1_000 || ms >= 3_100, 2_100, 0],
    ['never recover', (ms: number) => ms <= 1_000, null, 1],
    ['fail intermittently until the end', (ms: number) => ms <= 1_000 || ms % 300 !== 0, null, 1 / 3],
  ])('%s', (_name, ok, afterMs, failingInTheEnd) => {
    const recovery = recoveryOf(attempts(ok), WATCHED)
    expect(recovery.afterMs).toBe(afterMs)
    expect(recovery.failingInTheEnd).toBeCloseTo(failingInTheEnd, 1)
  })

  test('are shown as a success rate over the time since the failure', () => {
    const shares = answeredOverTime(
      attempts((ms) => ms < 1_000 || ms >= 1_600),
      WATCHED,
      1_000,
    )
    expect(shares.slice(0, 3)).toEqual([
      [-0.5, 1],
      [0.5, 0.4],
      [1.5, 1],
    ])
  })
})
