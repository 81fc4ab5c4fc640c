/** The text output of `dpr ban`, `dpr unban` and `dpr bans`. */
import { expect, it } from 'vitest'
import { renderBanned, renderBans, renderUnbanned } from '../../cli/ban-text.ts'
import type { BanJson } from '../../node/base/schema/ban-api.ts'

const ONE: BanJson = { block: '203.0.113.7/32', leftMs: 600_000, writer: 'h1', reason: 'spam', coversMember: null }
const WIDE: BanJson = { ...ONE, block: '203.0.113.0/24', leftMs: 7_200_000, writer: 'h2', reason: '' }

it('a ban says if a longer one exists', () => {
  expect(renderBanned({ bans: [ONE, WIDE], olderNodes: [] }, 600_000).split('\n')).toEqual([
    '203.0.113.7/32 banned for 10 min',
    '203.0.113.0/24 is already banned for 2.0 h; to shorten the ban, unban it first',
  ])
})

it('the list shows the remaining time, the writer, the reason and suspended bans', () => {
  expect(renderBans({ bans: [{ ...WIDE, coversMember: 'h4' }, ONE], olderNodes: [] }).split('\n')).toEqual([
    'CLIENTS         REMAINING  SET BY  REASON',
    '203.0.113.0/24      2.0 h  h2',
    '203.0.113.7/32     10 min  h1      spam',
    'warning: 203.0.113.0/24 is not enforced, because it covers the node h4',
  ])
})

it('an unban prints one line per block, and names a ban that still covers it', () => {
  const text = renderUnbanned({
    lifted: [ONE, { ...ONE, writer: 'h2' }, { ...ONE, block: '192.0.2.1/32' }],
    unmatched: ['203.0.113.8/32', '192.0.2.2/32'],
    stillBanned: [ONE.block, '203.0.113.8/32'].map((block) => ({ block, by: WIDE })),
  })
  expect(text.split('\n')).toEqual([
    '203.0.113.7/32: ban lifted, but the ban of 203.0.113.0/24 (set by h2) still covers it for 2.0 h',
    '192.0.2.1/32 unbanned',
    '203.0.113.8/32: nothing lifted; the ban of 203.0.113.0/24 (set by h2) still covers it for 2.0 h',
    '192.0.2.2/32 has no ban',
  ])
})
