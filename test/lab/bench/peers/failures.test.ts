import { expect, test } from 'vitest'
import { answeredOverTime, type Fates, fatesOf, recoveryOf } from '../../../../lab/bench/peers/failures.ts'
import type { ProbeAttempt, SteadyEnded, SteadyOpened, SteadyStall } from '../../../../lab/load/steady.ts'

/** The server on h2 fails at `fromMs`. */
const WATCHED = { fromMs: 1_000, toMs: 11_000 }

test.each<[string, Partial<SteadyOpened>, Partial<SteadyEnded>, Partial<SteadyStall>, Partial<Fates>]>([
  ['stalls and recovers', {}, {}, { fromMs: 1_100, toMs: 3_100 }, { living: 1, pauseMs: 2_000 }],
  ['stalled before the failure', {}, {}, { fromMs: 200, toMs: 900 }, { living: 1 }],
  ['is reset', {}, { how: 'rst', atMs: 1_020 }, {}, { living: 1, broken: 1 }],
  ['stalls forever', {}, { how: 'missing' }, { fromMs: 1_100, toMs: 11_100 }, { living: 1, still: 1 }],
  ['closed before the failure', {}, { how: 'rst', atMs: 900 }, {}, {}],
  ['opened after the failure', { atMs: 2_000 }, {}, {}, {}],
  ['loses its server', { host: 'h2' }, { how: 'missing' }, {}, { orphaned: 1 }],
  ['is notified of that', { host: 'h2' }, { how: 'rst', atMs: 6_500 }, {}, { orphaned: 1, told: 1, toldMs: 5_500 }],
])('a connection that %s', (_name, opened, ended, stall, fates) => {
  const ledger = {
    opened: new Map([[1, { id: 1, host: 'h1', atMs: 500, ...opened } as SteadyOpened]]),
    ended: new Map([[1, { how: 'closed', atMs: 11_100, ...ended } as SteadyEnded]]),
    stalls: [{ id: 1, fromMs: 0, toMs: 0, ...stall } as SteadyStall],
  }
  const none = { living: 0, broken: 0, still: 0, pauseMs: 0, orphaned: 0, told: 0, toldMs: 0 }
  expect(fatesOf(ledger, WATCHED, 'h2')).toEqual({ ...none, ...fates })
})

/** One attempt every 100 ms. */
function attempts(succeeds: (ms: number) => boolean): ProbeAttempt[] {
  return Array.from({ length: 115 }, (_, i) => ({ startedMs: i * 100, ok: succeeds(i * 100) }) as ProbeAttempt)
}

test.each([
  ['never fail', () => true, 0, 0],
  ['recover after 2.1 s', (ms: number) => ms <= 1_000 || ms >= 3_100, 2_100, 0],
  ['never recover', (ms: number) => ms <= 1_000, null, 1],
  ['fail intermittently until the end', (ms: number) => ms <= 1_000 || ms % 300 !== 0, null, 0.3],
])('new connections that %s', (_name, succeeds, afterMs, failingInTheEnd) => {
  expect(recoveryOf(attempts(succeeds), WATCHED)).toMatchObject({ afterMs, failingInTheEnd })
})

test('the success rate is shown over the time since the failure', () => {
  const all = attempts((ms) => ms < 1_000 || ms >= 1_600)
  expect(answeredOverTime(all, WATCHED, 1_000).slice(0, 3).join(' ')).toBe('-0.5,1 0.5,0.4 1.5,1')
})
