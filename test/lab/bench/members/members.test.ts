/**
 * Tests the membership benchmarks without a lab: parsing of logs, nft counters and kernel statistics, and the verdicts.
 */
import { describe, expect, it } from 'vitest'
import { type Calm, calmSection, parseChanges } from '../../../../lab/bench/members/false-positives.ts'
import { type Round, detectSection, seenByAllMs } from '../../../../lab/bench/members/detect.ts'
import { lossProblems, lossRules, parseLoss } from '../../../../lab/bench/members/five-members.ts'
import { consoleSection } from '../../../../lab/bench/members/console.ts'
import { idleSection, parseGossipBytes } from '../../../../lab/bench/members/idle.ts'
import type { Row } from '../../../../lab/bench/tables.ts'

function cellsOf(row: Row | undefined): readonly string[] {
  return row === undefined ? [] : 'cells' in row ? row.cells : row.refused
}

describe('packet loss', () => {
  const listing = (...packets: number[]): string =>
    JSON.stringify({
      nftables: [
        { metainfo: { version: '1.0.6' } },
        { chain: { name: 'ingress' } },
        ...packets.map((count) => ({ rule: { expr: [{ match: {} }, { counter: { packets: count, bytes: 1 } }] } })),
      ],
    })

  it('is applied per mille at the interface and counted', () => {
    expect(lossRules('eth0', 0.15)).toContain('hook ingress device "eth0"')
    expect(lossRules('eth0', 0.15)).toMatch(/counter\n\s+numgen random mod 1000 < 150 counter drop/)
  })

  it('is read back from nft', () => expect(parseLoss(listing(1_000, 149))).toEqual({ arrived: 1_000, dropped: 149 }))

  it('throws if the counters are missing', () => expect(() => parseLoss(listing(5))).toThrow(/no counters/))

  it.each([
    { name: 'as intended', arrived: 10_000, dropped: 1_512, problems: 0 },
    { name: 'too little', arrived: 10_000, dropped: 900, problems: 1 },
    { name: 'nothing arrived at all', arrived: 0, dropped: 0, problems: 1 },
  ])('$name', ({ arrived, dropped, problems }) => {
    expect(lossProblems([{ host: 'h1', arrived, dropped }])).toHaveLength(problems)
  })
})

describe('calm', () => {
  const line = (fields: Record<string, unknown>): string =>
    JSON.stringify({ level: 'info', time: '2026-11-22T18:00:00.000Z', event: 'member-status', ...fields })
  const log = [
    line({ member: 'h2', from: 'alive', status: 'suspect' }),
    line({ event: 'member-joined', member: 'h9' }),
    'not JSON "member-status"',
    line({ member: 'h2', from: 'suspect', status: 'dead', deadReason: 'silent' }),
    line({ member: 'h3', from: 'suspect', status: 'alive' }).slice(0, 40),
  ].join('\n')
  const changes = parseChanges('h1', log)

  it('reads only the status changes from a log', () => {
    expect(changes.map(({ member, status }) => `${member} ${status}`)).toEqual(['h2 suspect', 'h2 dead'])
    expect(changes[0]!.atMs).toBe(Date.UTC(2026, 10, 22, 18))
  })

  const loss = [{ host: 'h1', arrived: 1_000, dropped: 150 }]
  it.each<[string, Partial<Calm>, string]>([
    ['ten minutes without a false positive', { minutes: 10 }, 'met'],
    ['a shorter run gives no verdict', { minutes: 2 }, 'open'],
    ['a false positive misses the target in a run of any length', { minutes: 2, changes }, 'missed'],
  ])('%s', (_name, calm, verdict) => {
    const section = calmSection({ minutes: 10, changes: [], loss, incomplete: [], ...calm })
    expect(cellsOf(section.rows[0])[2]).toBe(verdict)
    expect(section.remarks).toEqual(verdict === 'missed' ? ['h1 declared h2 dead'] : [])
  })

  it.each<[string, Partial<Calm>]>([
    ['the loss rate was wrong', { loss: [{ host: 'h1', arrived: 1_000, dropped: 0 }] }],
    ['a log has gaps', { incomplete: ['h4'] }],
  ])('is rejected when %s', (_name, calm) => {
    const section = calmSection({ minutes: 10, changes: [], loss, incomplete: [], ...calm })
    expect(section.rows[0]).toHaveProperty('refused')
  })
})

describe('detection', () => {
  const round = (fault: string, lossy: boolean, afterMs: number | undefined, wrong: string[] = []): Round => ({
    fault,
    lossy,
    victim: 'h1',
    actMs: 1,
    seen: [{ observer: 'h2', afterMs, reason: 'silent', wrong }],
  })
  const rounds = [
    ...Array.from({ length: 6 }, () => round('daemon killed', false, 100)),
    ...[1_500, 1_600, 1_700, 1_700, 1_800, 2_700].map((ms) => round('host silently cut', false, ms)),
    ...Array.from({ length: 6 }, () => round('daemon killed', true, 3_500)),
    ...Array.from({ length: 5 }, () => round('host silently cut', true, 2_000)),
    round('host silently cut', true, undefined, ['h3']),
  ]
  const section = detectSection(rounds, [{ host: 'h1', arrived: 1_000, dropped: 150 }])
  const row = (name: string): Row | undefined => section.rows.find((one) => one.name === name)

  it.each([
    { name: 'daemon killed', verdict: 'met', max: '0.10 s' },
    { name: 'host disconnected', verdict: 'met', max: '2.70 s (≤ 2.60 s: missed)' },
    { name: 'daemon killed, 15 % loss', verdict: 'missed', max: '3.50 s' },
  ])('$name', ({ name, verdict, max }) => {
    expect(cellsOf(row(name))[3]).toBe(verdict)
    expect(cellsOf(row(name))[4]).toBe(max)
  })

  it('is rejected when a node never detected the failure, and lists false positives', () => {
    expect(row('host disconnected, 15 % loss')).toHaveProperty('refused')
    expect(section.remarks).toEqual(['host disconnected, 15 % loss, h1: h3 falsely declared dead'])
  })

  it('with packet loss is rejected when no packets were lost', () => {
    const { rows } = detectSection(rounds, [{ host: 'h1', arrived: 1_000, dropped: 0 }])
    expect(rows.map((one) => 'refused' in one)).toEqual([false, false, true, true])
  })
})

it('the idle verdict uses the median and includes child processes', () => {
  const cost = (host: string, cpuSeconds: number, rxBytes: number) => ({
    host,
    cpuSeconds,
    programSeconds: 0.05,
    rxBytes,
    txBytes: 1_000,
    gossipSentBytes: 500,
    gossipReceivedBytes: 600,
    rssMiB: 150,
    seconds: 10,
  })
  const costs = [cost('h1', 0.1, 40_000), cost('h2', 0.12, 20_000), cost('h3', 2, 50_000)]
  const { rows } = idleSection({ members: 4, cpuShareMax: 0.015, bytesPerSecondMax: 3_000 }, costs)
  expect(cellsOf(rows[0])).toEqual(['≤ 1.50 %', '1.70 %', 'missed', '20.50 %', '0.3 %'])
  expect(cellsOf(rows[1]).slice(0, 3)).toEqual(['–', '0.50 %', '–'])
  expect(cellsOf(rows[2]).slice(0, 3)).toEqual(['≤ 3,000 B/s', '4,000 B/s', 'missed'])
})

it('the console verdict uses the added cost of viewers in each pair', () => {
  const cost = (viewers: number, cpu: number, rssMiB: number) => ({ viewers, cpu, rssMiB })
  const { rows } = consoleSection([cost(0, 0.02, 110), cost(10, 0.025, 135), cost(0, 0.03, 112), cost(10, 0.033, 136)])
  expect(cellsOf(rows[0]).slice(1)).toEqual(['0.40 %', 'met', '2.50 %', '2.90 %'])
  expect(cellsOf(rows[1]).slice(1)).toEqual(['25 MiB', 'missed', '111 MiB', '136 MiB'])
})

it('gossip traffic is read from the metrics', () => {
  const metrics = '# TYPE dpr_gossip_bytes_total counter\ndpr_gossip_bytes_total{direction="out"} 12345\n'
  expect(parseGossipBytes(metrics, 'out')).toBe(12_345)
  expect(() => parseGossipBytes(metrics, 'in')).toThrow(/dpr_gossip_bytes_total/)
})

describe('time until all nodes detect a failure', () => {
  const seen = (...times: (number | undefined)[]): number | undefined =>
    seenByAllMs({
      fault: 'f',
      lossy: false,
      victim: 'h1',
      actMs: 1,
      seen: times.map((afterMs) => ({ observer: 'h', afterMs, reason: undefined, wrong: [] })),
    })
  it('is that of the slowest node', () => expect(seen(10, 30, 20)).toBe(30))
  it('is undefined if one node never detects the failure', () => expect(seen(10, undefined, 20)).toBeUndefined())
})
