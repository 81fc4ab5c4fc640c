import { describe, expect, it } from 'vitest'
import { pointProblems } from '../../../../lab/bench/paper/measure.ts'
import { type Configuration, scaled, THROUGH_DPR, TWO_HOSTS } from '../../../../lab/bench/paper/plan.ts'
import type { WorkSummary } from '../../../../lab/load/work.ts'

const ANSWERED = 1_000

function client(byHost: Record<string, number>, failed = 0): WorkSummary {
  const spread = { mean: 40, p50: 30, p90: 90, p99: 160, p999: 200, max: 220 }
  const answered = Object.values(byHost).reduce((sum, count) => sum + count, 0)
  return {
    type: 'work-summary',
    seconds: 10,
    requestedPerS: 100,
    achievedPerS: answered / 10,
    answered,
    failed,
    errors: {},
    byHost,
    bytes: 0,
    getMs: spread,
    dueMs: spread,
    processors: 0.1,
  }
}

const [centralized, stateless, stateful] = THROUGH_DPR as [Configuration, Configuration, Configuration]
const halves = client({ h1: ANSWERED / 2, h2: ANSWERED / 2 })
const none = { local: 0, redirected: 0, daemonSeconds: 0 }

describe('a data point is rejected', () => {
  it.each([
    ['when no request got a response', TWO_HOSTS, none, client({}), 'no request got a response'],
    ['when GETs failed', TWO_HOSTS, none, client({ h1: 500, h2: 500 }, 3), '3 of 1003 GETs failed'],
    ['when a server got no requests', TWO_HOSTS, none, client({ h1: ANSWERED }), 'responses came from h1'],
    [
      'when the router served requests',
      centralized,
      { ...none, redirected: 1_000 },
      client({ h1: 1, h2: 500, h3: 500 }),
      'responses came from h1, h2, h3',
    ],
    [
      'when the router kept flows local',
      centralized,
      { ...none, local: 10, redirected: 990 },
      halves,
      '99.0 % were redirected instead of 100.0 % to 100.0 %',
    ],
    [
      'when connections bypassed the datapaths',
      stateful,
      { ...none, local: 400, redirected: 400 },
      halves,
      'the datapaths saw 800 of 1000 connections',
    ],
    [
      'when round robin was uneven',
      stateful,
      { ...none, local: 600, redirected: 400 },
      halves,
      '40.0 % were redirected instead of 47.0 % to 53.0 %',
    ],
    [
      'when hashing was too skewed',
      stateless,
      { ...none, local: 300, redirected: 700 },
      halves,
      '70.0 % were redirected instead of 38.0 % to 62.0 %',
    ],
  ])('%s', (_name, configuration, used, summary, problem) => {
    const cell = {
      engine: configuration.policy === null ? null : ('tun' as const),
      configuration,
      load: { kind: 'get', rate: 100 } as const,
      seconds: 4,
    }
    expect(pointProblems(cell, used, [summary])).toEqual([problem])
  })

  it.each([
    [TWO_HOSTS, none],
    [stateful, { ...none, local: 501, redirected: 503 }],
    [stateless, { ...none, local: 450, redirected: 554 }],
    [scaled('above-average', 2), { ...none, local: 1_000, redirected: 2 }],
  ])('but not after a valid run: $name', (configuration, used) => {
    const cell = { engine: null, configuration, load: { kind: 'surge', users: 10 } as const, seconds: 4 }
    expect(pointProblems(cell, used, [halves])).toEqual([])
  })

  it('but not when one host served a light load locally', () => {
    const cell = {
      engine: 'tun',
      configuration: scaled('above-average', 2),
      load: { kind: 'get', rate: 40 },
      seconds: 4,
    } as const
    expect(pointProblems(cell, { ...none, local: ANSWERED }, [client({ h1: ANSWERED })])).toEqual([])
  })
})
