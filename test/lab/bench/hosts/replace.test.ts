/** Tests the validation and results of the daemon restart benchmark, and the parsing of nft counters. */
import { describe, expect, it } from 'vitest'
import { parseCounter, REPLACE_COLUMNS, replacementRow, type ReplaceRun } from '../../../../lab/bench/hosts/replace.ts'

const WRK = { requests: 50_000, requestsPerSecond: 10_000, socketErrors: 0, badAnswers: 0 }
const QUIET: ReplaceRun = { wrk: WRK, tookMs: 0, sent: 50_300, passed: 50_900, arrived: 50_300, strayed: 0 }
const REPLACED: ReplaceRun = { ...QUIET, tookMs: 1_200 }

function cellsOf(ours: ReplaceRun[]): Record<string, string> {
  const row = replacementRow({ mode: 'mac', ours, reference: ours.map(() => QUIET) })
  if ('refused' in row) throw new Error(row.refused.join('; '))
  return Object.fromEntries(REPLACE_COLUMNS.map((column, i) => [column, row.cells[i]!]))
}

describe('a daemon restart', () => {
  it('meets the target when nothing is lost', () => {
    expect(cellsOf([REPLACED, { ...REPLACED, tookMs: 900 }])).toEqual({
      target: '0',
      'max lost': '0',
      verdict: 'met',
      'each restart': '0 0',
      sent: '50,300',
      'delivered locally on h1': '0',
      'socket errors': '0',
      'max restart time': '1,200 ms',
    })
  })

  it.each<{ name: string; run: Partial<ReplaceRun>; says: Record<string, string> }>([
    { name: 'one packet is lost', run: { arrived: 50_299 }, says: { 'max lost': '1', 'each restart': '0 1' } },
    { name: 'a connection breaks', run: { wrk: { ...WRK, socketErrors: 1 } }, says: { 'socket errors': '1' } },
  ])('misses the target when $name', ({ run, says }) => {
    expect(cellsOf([REPLACED, { ...REPLACED, ...run }])).toMatchObject({ verdict: 'missed', ...says })
  })

  it.each<{ name: string; ours?: Partial<ReplaceRun>; reference?: Partial<ReplaceRun>; says: RegExp }>([
    {
      name: 'the control run loses packets',
      reference: { arrived: 50_290 },
      says: /^10 packets were lost, .* without a restart/,
    },
    {
      name: 'connections break in the control run',
      reference: { wrk: { ...WRK, socketErrors: 2 } },
      says: /2 socket errors/,
    },
    {
      name: 'another node takes over the VIP',
      ours: { passed: 50_299 },
      says: /^only 50,299 of 50,300 packets went through h1/,
    },
    {
      name: 'the request rate is too low',
      ours: { wrk: { ...WRK, requestsPerSecond: 999 } },
      says: /^999 GET.s is too low/,
    },
  ])('gives no result when $name', ({ ours, reference, says }) => {
    const row = replacementRow({
      mode: 'mac',
      ours: [{ ...REPLACED, ...ours }],
      reference: [{ ...QUIET, ...reference }],
    })
    expect('refused' in row && row.refused.join('; ')).toMatch(says)
  })
})

describe('an nft counter', () => {
  it('is parsed from the nft listing', () => {
    const listing = { nftables: [{ metainfo: {} }, { counter: { name: 'seen', packets: 7, bytes: 420 } }] }
    expect(parseCounter(JSON.stringify(listing))).toBe(7)
  })

  it('throws if it is missing', () => expect(() => parseCounter('{"nftables":[]}')).toThrow(/no counter/))
})
