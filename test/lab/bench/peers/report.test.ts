import { describe, expect, test } from 'vitest'
import type { DeathRun } from '../../../../lab/bench/peers/failures.ts'
import { type DeathKind, FULL } from '../../../../lab/bench/peers/plan.ts'
import { peersReport, type PeersResults } from '../../../../lab/bench/peers/report.ts'
import type { Visit } from '../../../../lab/bench/peers/speed.ts'

function visit(
  setup: string,
  round: number,
  perS: number,
  ownSeconds: Record<string, number>,
  problems: string[] = [],
): Visit {
  const wrk = { requests: perS, requestsPerSecond: perS, socketErrors: 0, badAnswers: 0 }
  const fast = { wrk, served: {}, redirected: setup.startsWith('DPR') ? 2 / 3 : undefined, problems }
  const ms = 1_000 / perS
  const spread = { mean: ms, p50: ms, p90: 2 * ms, p99: 3 * ms, p999: 4 * ms, max: 5 * ms }
  const summary = {
    type: 'work-summary' as const,
    seconds: 4,
    requestedPerS: 500,
    achievedPerS: 500,
    answered: 2_000,
    failed: 0,
    errors: {},
    byHost: {},
    bytes: 0,
    getMs: spread,
    dueMs: spread,
    processors: 0.2,
  }
  const constant = { summary, machineSeconds: 100 / perS, ownSeconds, problems: [] }
  return { setup, round, perGet: fast, kept: { ...fast, problems: [] }, constant }
}

function death(
  setup: string,
  what: DeathKind,
  change: Partial<DeathRun['fates']>,
  recovery: Partial<DeathRun['recovery']>,
): DeathRun {
  const none = { living: 60, broken: 0, still: 0, pauseMs: 0, orphaned: 0, told: 0, toldMs: 0 }
  return {
    setup,
    death: what,
    watchedMs: 14_000,
    fates: { ...none, ...change },
    recovery: { attempts: 500, failed: 0, afterMs: 0, failingInTheEnd: 0, ...recovery },
    answered: [[0.1, 1]],
  }
}

const RESULTS: PeersResults = {
  plan: FULL,
  speed: {
    setups: ['direct', 'HAProxy', 'IPVS', 'DPR bpf, ring'].map((name) => ({ name, settings: [`as ${name} is`] })),
    rate: 500,
    visits: [1, 2, 3].flatMap((round) => [
      visit('direct', round, 1_000 * round, { HAProxy: 0, 'DPR bpf, ring': 0.005 }),
      visit('HAProxy', round, 500 * round, { HAProxy: 0.1 }, round === 3 ? ['h3 got 0 of 51 connections'] : []),
      visit('DPR bpf, ring', round, 900 * round, { 'DPR bpf, ring': 0.025 }),
    ]),
    absences: [{ setup: 'IPVS', reason: 'unavailable: this kernel has no ip_vs' }],
  },
  deaths: {
    runs: [
      death('HAProxy', 'forwarder-killed', { broken: 60 }, { afterMs: 210 }),
      death('DPR bpf, ring', 'forwarder-killed', { pauseMs: 400 }, {}),
      death('HAProxy', 'forwarder-cut', { still: 60 }, { afterMs: null, failingInTheEnd: 1 }),
      death('DPR bpf, ring', 'forwarder-cut', { orphaned: 21, told: 19, toldMs: 6_400 }, { afterMs: 1_800 }),
      death(
        'nftables DNAT',
        'server-killed',
        { living: 40, orphaned: 20, told: 20, toldMs: 90 },
        { afterMs: null, failingInTheEnd: 1 / 3 },
      ),
    ],
    failures: [{ setup: 'nginx stream', death: 'server-cut', reason: 'it rained' }],
  },
  versions: {},
}

const report = peersReport(RESULTS)

function row(title: string, name: string): readonly string[] | undefined {
  return report.sections.find((section) => section.title === title)?.table?.rows.find(([first]) => first === name)
}

describe('the report', () => {
  test('describes each setup, or why it is unavailable', () => {
    expect(row('Setups', 'HAProxy')?.[1]).toBe('as HAProxy is')
    expect(row('Setups', 'IPVS')?.[1]).toBe('unavailable: this kernel has no ip_vs')
  })

  test('compares each round with the direct setup', () => {
    expect(row('Maximum throughput', 'DPR bpf, ring')).toEqual([
      'DPR bpf, ring',
      '1,800',
      '0.90',
      '1,800',
      '0.90',
      '66.7 %',
    ])
    expect(row('CPU time', 'DPR bpf, ring')).toEqual(['DPR bpf, ring', '0.006', '0.020'])
  })

  test('rejects a result if one of its runs is invalid, and gives the reason', () => {
    expect(row('Maximum throughput', 'HAProxy')).toEqual(['HAProxy', 'refused', 'refused', '1,000', '0.50', '–'])
    const text = report.sections.flatMap((section) => section.text)
    expect(text).toContain('No result for HAProxy, a connection per GET: h3 got 0 of 51 connections.')
    expect(text).toContain('No results for nginx stream: it rained.')
  })

  test.each([
    ['The load balancer process is killed', 'HAProxy', ['60 of 60, closed', '–', '0.2 s', '–']],
    ['The load balancer process is killed', 'DPR bpf, ring', ['0 of 60', '0.4 s', '0 s', '–']],
    [
      'The load balancer host is disconnected',
      'HAProxy',
      ['60 of 60, stalled', '–', 'not within 14 s: needs a second balancer', '–'],
    ],
    ['The load balancer host is disconnected', 'DPR bpf, ring', ['0 of 60', 'none', '1.8 s', '6.4 s, 19 of 21']],
    ['A backend server is killed', 'nftables DNAT', ['0 of 40', 'none', 'not within 14 s: 33 % still fail', '0.09 s']],
  ])('%s: %s', (title, name, cells) => {
    expect(row(title, name)?.slice(1)).toEqual(cells)
  })

  test('summarizes the results', () => {
    expect(report.summary).toEqual([
      'GET/s with a connection per GET, direct = 1: DPR bpf, ring 0.90.',
      'Connections lost when the load balancer process is killed: HAProxy 60 of 60, DPR bpf, ring 0 of 60.',
      'IPVS: unavailable: this kernel has no ip_vs.',
    ])
  })
})
