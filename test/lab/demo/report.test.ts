/** Tests the demo's claims and output for successful and failed runs. */
import { describe, expect, test } from 'vitest'
import { say } from '../../../lab/demo/output.ts'
import {
  classifyFailures,
  demoClaims,
  detectedByAll,
  frameBlock,
  frameLine,
  summary,
  type DemoFacts,
} from '../../../lab/demo/report.ts'
import type { LoadFailure } from '../../../lab/load/report.ts'
import { labHosts, labSpec } from '../../../lab/spec.ts'
import { summaryOf } from '../load/summaries.ts'

const CUT = 100_000
const DETECTED = CUT + 1_800

const flows: DemoFacts['flows'] = {
  opened: 20,
  byHost: { h1: 6, h2: 5, h3: 5, h4: 4 },
  lostByHost: { h2: 5 },
  corrupted: 0,
  stallMsMax: 30,
}

const slowHost: DemoFacts['slowHost'] = {
  host: 'h4',
  without: summaryOf({ p99Ms: 2_100, byHost: { h4: 250 } }),
  balanced: summaryOf({ p99Ms: 290, byHost: { h4: 80 } }),
}

/** Facts of a run as it should be. */
const good: DemoFacts = {
  isSimulated: false,
  slowHost,
  entrance: 'h1',
  victim: 'h2',
  hosts: ['h1', 'h2', 'h3', 'h4'],
  isRented: false,
  rate: 100,
  before: { h1: 600, h2: 450, h3: 450, h4: 450 },
  after: { h1: 500, h3: 400, h4: 400 },
  total: { h1: 1_200, h2: 460, h3: 900, h4: 910 },
  afterSeconds: 13,
  modes: { h1: 'self', h2: 'mac', h3: 'ipip', h4: 'ipip' },
  redirected: 2_200,
  cutMs: CUT,
  detectedMs: { h1: DETECTED - 100, h3: DETECTED, h4: DETECTED - 50 },
  failures: [failure(-200, 5_000, 'h2'), failure(500, 6_000, null)],
  flows,
  takeoverMs: CUT + 2_000,
}

function failure(startedMs: number, failedMs: number, host: string | null): LoadFailure {
  return { type: 'failure', startedMs: CUT + startedMs, failedMs: CUT + failedMs, kind: 'timeout', host }
}

describe('claims', () => {
  test('all hold for a successful run', () => {
    expect(demoClaims(good).filter(({ held }) => !held)).toEqual([])
    expect(detectedByAll(good)).toBe(DETECTED)
  })
  test('do not depend on response times', () => {
    const balanced = { ...slowHost.balanced, p99Ms: 4_000 }
    expect(demoClaims({ ...good, slowHost: { ...slowHost, balanced } })).toEqual(demoClaims(good))
  })
  test('hold in node-IP mode, where all redirects use tunnels', () => {
    const rented = { ...good, isRented: true, takeoverMs: undefined }
    const heldOf = (facts: DemoFacts) => demoClaims(facts).find(({ claim }) => claim.includes('tunnels'))?.held
    expect(heldOf(rented)).toBe(false)
    expect(heldOf({ ...rented, modes: { h1: 'self', h2: 'ipip', h3: 'ipip', h4: 'ipip' } })).toBe(true)
  })

  const rows: [string, Partial<DemoFacts>, RegExp][] = [
    ['a slow node that kept its share', { slowHost: { ...slowHost, balanced: slowHost.without } }, /slow node h4/],
    [
      'a failed request in the slow node step',
      { slowHost: { ...slowHost, balanced: summaryOf({ failed: 1 }) } },
      /slow.*\(1\)/,
    ],
    ['a node that served nothing', { before: { h1: 1_000, h2: 450, h3: 450 } }, /every node served.*except h4/],
    ['an entry node that redirected nothing', { redirected: 0 }, /every node served/],
    ['no tunnel was used', { modes: { h1: 'self', h2: 'mac', h3: 'mac', h4: 'mac' } }, /via mac .* via ipip/],
    [
      'a failed request before the node failure',
      { failures: [failure(-900, -100, 'h3')] },
      /failed before h2 went down \(1\)/,
    ],
    ['a node that never detected the failure', { detectedMs: { h1: DETECTED, h3: DETECTED } }, /detected the failure/],
    [
      'a request lost on a surviving node',
      { failures: [failure(-100, 300, 'h4')] },
      /failed on a surviving node \(1\): timeout on h4 at 0.3 s$/,
    ],
    [
      'a new request failed later',
      { failures: [failure(1_801, 7_000, null)] },
      /started after failure detection failed \(1\): timeout at 7.0 s$/,
    ],
    ['half of the load went unanswered', { after: { h1: 300, h3: 350 } }, /site stayed up: 50 responses/],
    ['nothing was answered at all', { after: {}, afterSeconds: 0 }, /site stayed up: 0/],
    ['a connection on h3 broke', { flows: { ...flows, lostByHost: { h2: 4, h3: 1 } } }, /broke.*\(1\)/],
    ['a wrong byte', { flows: { ...flows, corrupted: 1 } }, /no data was corrupted/],
    ['no connection was ever open', { flows: { ...flows, opened: 0 } }, /long-lived/],
  ]
  test.each(rows)('fail for %s', (_, change, claim) => {
    const failed = demoClaims({ ...good, ...change }).filter(({ held }) => !held)
    expect(failed.map((it) => it.claim).join('\n')).toMatch(claim)
  })

  test('every failure is in exactly one class', () => {
    const failures = [-900, -100, 0, 900, 1_799, 1_800, 5_000].flatMap((started) =>
      ['h2', 'h3', null].map((host) => failure(started, started + 700, host)),
    )
    const classes = Object.values(classifyFailures({ ...good, failures })).flat()
    expect(new Set(classes).size).toBe(failures.length)
    expect(classes).toHaveLength(failures.length)
  })
})

describe('output', () => {
  const hosts = labHosts(labSpec()).map((host) => ({ ...host, serves: host.published }))

  test('a frame has a constant height, so that it can be redrawn in place', () => {
    const frame = { second: 3, caption: 'c', hosts, peers: [], load: undefined, flows: { ...flows, opened: 0 } }
    expect(frameBlock(frame)).toHaveLength(frameBlock({ ...frame, flows }).length)
    expect(frameLine(frame)).not.toContain('\n')
    expect(frameBlock({ ...frame, flows }).join('\n')).toContain('15 active, 5 lost')
  })

  test('the summary shows counts, detection time and failed claims', () => {
    const text = summary(good, demoClaims({ ...good, redirected: 0 })).join('\n')
    expect(text).toMatch(/h2 +460 +redirected via mac/)
    expect(text).toContain('via mac: 460, via ipip: 1810')
    expect(text).toContain('all peers detected the failure after 1.8 s')
    expect(text).toContain('requests lost with h2: 2')
    expect(text).toMatch(/FAILED +every node served/)
    expect(text).toMatch(/^What happened on the real cluster:.*1 of 9 checks FAILED.$/s)
  })

  test.each(['word ', 'x'])('a long line of "%s" is wrapped at 100 columns', (piece) => {
    let text = ''
    say({ write: (more) => void (text += more) }, piece.repeat(300))
    expect(text).not.toMatch(/.{101}/)
    expect(text.replaceAll(/\s/g, '')).toBe(piece.trim().repeat(300))
  })
})
