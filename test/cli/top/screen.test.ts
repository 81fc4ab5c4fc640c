/** Content of the screen, for clusters and terminals of any size. */
import { expect, test } from 'vitest'
import { loadChart, squeezed } from '../../../cli/top/chart.ts'
import { balance } from '../../../cli/top/hosts.ts'
import { lineWidth, textOf } from '../../../cli/top/lines.ts'
import { printed, viewOf } from '../../../cli/top/screen.ts'
import { beginning, updatePage, withLive, withResponse, type Page, type TopState } from '../../../cli/top/state.ts'
import { shortCount } from '../../../node/base/format.ts'
import { AT, flows, happening, history, host, live } from './fake-cluster.ts'
import { reported } from '../../node/base/conditions.ts'

const text = (state: TopState): string => viewOf(state).lines.map(textOf).join('\n')
const many = Array.from({ length: 300 }, (_, at) => host(at + 1))

const PAGES: readonly Page[] = [
  { kind: 'hosts' },
  { kind: 'host', id: 'id-h3', name: 'h3', told: { ok: true, answer: history, at: AT } },
  { kind: 'flows', of: { to: 'h3' }, sort: 'seen', isReversed: false, told: { ok: true, answer: flows, at: AT } },
  { kind: 'flow', flow: flows.flows[0]!, told: { ok: false, why: 'no answer' } },
  { kind: 'events' },
  { kind: 'addresses' },
  { kind: 'warnings' },
  { kind: 'help' },
]

test.each(
  PAGES.flatMap((page) =>
    [
      [80, 24],
      [40, 8],
      [39, 7],
      [200, 60],
      [3, 2],
    ].map((size) => [page.kind, size, page]),
  ),
)('the page %s fills exactly %j', (_kind, size, page) => {
  const [columns, rows] = size as [number, number]
  const { lines } = viewOf(updatePage(withLive(beginning(columns, rows), live(many)), { page: page as Page }))
  expect(lines.length).toBeLessThanOrEqual(rows)
  expect(Math.max(...lines.map(lineWidth))).toBeLessThanOrEqual(columns)
})

const REFUSED = { services: [{ service: 'tcp/80', health: 'refused' as const, sinceMs: 0 }] }
const AFFECTED = [
  ...[1, 2, 3, 4].map((at) => host(at, REFUSED)),
  host(5, { load: 2.27 }),
  host(6, { draining: true }),
  host(7, { status: 'dead' }),
]

test.each([
  [
    80,
    24,
    [
      '1 of 7 nodes serving; dead: h7; refusing tcp/80: h1, h2, h3, h4',
      'overloaded: h5 (load 2.27); draining: h6',
      'average load 0.50; 280 flows; 42 new/s, 2800 packets/s; as seen by h1   03:12:07',
    ],
  ],
  [40, 24, ['1 of 7 nodes serving; dead: h7', 'refusing tcp/80: h1, h2, h3, h4; …']],
  [40, 8, ['1 of 7 nodes serving; dead: h7; …', 'average load 0.50; 280 flows;…  03:12:07']],
])('the most important facts come first, in %d columns and %d rows', (columns, rows, lines) => {
  const shown = text(withLive(beginning(columns, rows), live(AFFECTED))).split('\n')
  expect(shown.slice(0, lines.length)).toEqual(lines)
})

test('stale data is marked at every terminal size', () => {
  expect(text({ ...withLive(beginning(40, 8), live(AFFECTED)), lost: 'gone' })).toMatch(/…  STALE, 03:12:07$/mu)
})

test('a terminal that is too small shows the required size', () => {
  expect(text(withLive(beginning(39, 24), live(many)))).toBe('terminal too small (39x24): dpr top\nneeds 40x8. q quits')
})

test('columns stay aligned with wide characters in a name', () => {
  const [, , , first, second] = text(withLive(beginning(80, 24), live([host(1, { name: '東京' }), host(2)]))).split(
    '\n',
  )
  expect(first).toMatch(/^> h2 {4}alive/u)
  expect(second).toMatch(/^ {2}東京 {2}alive/u)
})

test('problems are listed below the nodes', () => {
  const warned = {
    ...host(1).own!,
    conditions: [{ ...reported({ code: 'resource-low', text: 'the clock is wrong' })[0]!, forMs: null }],
  }
  const shown = text(withLive(beginning(100, 30), live([host(1, { own: warned }), host(2, { own: warned })])))
  expect(shown).toMatch(/^warnings {3}h1, h2: the clock is wrong$/mu)
})

test('a node page shows services, load and events', () => {
  const shown = text(updatePage(withLive(beginning(100, 40), live(many)), { page: PAGES[1]! }))
  expect(shown).toContain('load           0.30 by flows; cluster average 0.50')
  expect(shown).toContain('█')
  expect(
    text(updatePage(withLive(beginning(100, 40), live(many, [happening({ member: 'h3' })])), { page: PAGES[1]! })),
  ).toContain('03:11:07')
})

test('piped output has every node and no key hints', () => {
  const all = printed(withLive(beginning(Infinity, Infinity), live(many)))
  expect(all.match(/^ *h\d+ /gmu)).toHaveLength(300)
  expect(all).not.toContain('q: quit')
})

test('a failed request shows the reason', () => {
  const state = updatePage(withLive(beginning(80, 24), live(many)), {
    serial: 5,
    page: { kind: 'host', id: 'id-h3', name: 'h3' },
  })
  expect(text(withResponse(state, 5, { ok: false, why: 'node is unreachable' }))).toContain('node is unreachable')
})

test.each([
  ['idle', 0, 0.5, '·····│     '],
  ['half the average', 0.25, 0.5, '███··│     '],
  ['the average', 0.5, 0.5, '█████│     '],
  ['above it', 0.7, 0.5, '█████│██   '],
  ['far above it', 5, 0.5, '█████│█████'],
  ['the only connection of the cluster', 0.003, 0.001, '·····│     '],
  ['nearly idle, with an average of zero', 0.01, 0, '█····│     '],
  ['all idle', 0, 0, '·····│     '],
])('load against the average: %s', (_name, load, average, bar) => {
  expect(balance(load, average)).toBe(bar)
})

test.each([
  [0, '0'],
  [99_999, '99999'],
  [99_999.6, '100k'],
  [999_499, '999k'],
  [999_500, '1.0M'],
])('%d is written as %s', (value, written) => {
  expect(shortCount(value)).toBe(written)
})

test('a chart averages adjacent values to fit, with a complete last bucket', () => {
  expect(squeezed([9, 1, 3, 5, 7], 3)).toEqual([9, 2, 6])
  expect(squeezed([null, null, 1, null], 2)).toEqual([null, 1])
  expect(squeezed([], 5)).toEqual([])
})

test("a nearly idle node's chart stays at the bottom", () => {
  const lines = loadChart({ ...history, load: [0.001, 0.002] }, AT, 60, 2).map(textOf)
  expect(lines.slice(0, 2)).toEqual([' 0.1', '   0  ▁▁'])
})

test('a chart leaves gaps for missing data and shows small values', () => {
  const lines = loadChart({ ...history, load: [0, null, 0.5, 1] }, AT, 60, 2).map(textOf)
  expect(lines).toEqual([' 1.0     █', '   0  ▁ ██', '      since 03:08  (4 min)'])
})
