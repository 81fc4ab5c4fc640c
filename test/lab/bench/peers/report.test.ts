import { expect, test } from 'vitest'
import { FULL } from '../../../../lab/bench/peers/plan.ts'
import { peersReport } from '../../../../lab/bench/peers/report.ts'
import type { Visit } from '../../../../lab/bench/peers/speed.ts'
import { workSummary, WRK } from '../fixtures.ts'

function visit(setup: string, round: number, rate: number, problems: string[] = []): Visit {
  const kept = { wrk: { ...WRK, requestsPerSecond: rate }, served: {}, redirected: undefined, problems: [] }
  const ownSeconds = { DPR: setup === 'DPR' ? 0.025 : 0.005 }
  const constant = { summary: workSummary({}), machineSeconds: 100 / rate, ownSeconds, problems: [] }
  return { setup, round, perGet: { ...kept, problems }, kept, constant }
}

const visits = [1, 2, 3].flatMap((round) => [
  visit('direct', round, 1_000 * round),
  visit('HAProxy', round, 500 * round, round === 3 ? ['h3 got nothing'] : []),
  visit('DPR', round, 900 * round),
])
const setups = ['direct', 'HAProxy', 'IPVS', 'DPR'].map((name) => ({ name, settings: [] }))
const fates = { living: 40, broken: 30, still: 10, pauseMs: 0, orphaned: 21, told: 19, toldMs: 6_400 }
const recovery = { attempts: 500, failed: 9, afterMs: null, failingInTheEnd: 1 / 3 }
const { summary, sections } = peersReport({
  plan: FULL,
  speed: { setups, rate: 500, visits, absences: [{ setup: 'IPVS', reason: 'unavailable' }] },
  deaths: {
    runs: [{ setup: 'HAProxy', death: 'forwarder-killed', watchedMs: 14_000, fates, recovery, answered: [] }],
    failures: [{ setup: 'DPR', death: 'server-cut', reason: 'no lab' }],
  },
  versions: {},
})

test.each([
  'DPR | 1,800 | 0.90 | 1,800 | 0.90 | –',
  'DPR | 0.006 | 0.020',
  'HAProxy | refused | refused | 1,000 | 0.50 | –',
  'HAProxy | 40 of 40, 10 of them stalled | – | not within 14 s: 33 % still fail | 6.4 s, 19 of 21',
  'No result for HAProxy, a connection per GET: h3 got nothing.',
  'No results for DPR: no lab.',
  'GET/s with a connection per GET, direct = 1: DPR 0.90.',
  'Connections lost when the load balancer process is killed: HAProxy 40 of 40.',
  'IPVS: unavailable.',
])('the report, which compares round by round, has the line "%s"', (line) => {
  const lines = sections.flatMap(({ text, table }) => [...text, ...(table?.rows ?? []).map((row) => row.join(' | '))])
  expect([...summary, ...lines]).toContain(line)
})
