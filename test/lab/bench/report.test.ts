/** Tests the runner for reports, and the pages and files that it writes. */
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { PassThrough } from 'node:stream'
import { expect, test } from 'vitest'
import { htmlOf, markdownOf } from '../../../lab/bench/report-pages.ts'
import { observeRun, type Report } from '../../../lab/bench/report.ts'
import { type BenchRun, runBench } from '../../../lab/bench/run-bench.ts'
import { temporaryDirectory } from '../../temporary.ts'
import { unbalanced } from '../charts/unbalanced.ts'

const root = temporaryDirectory('bench')
const panels = [
  { title: 'P', x: { name: 'x' }, y: { name: 'y' }, lines: [{ name: 'ours', points: [[1, 1] as const] }] },
]
const table = { columns: ['what', 'GET/s', 'verdict'], rows: [['a|b', '≥ 1,024', 'met']] }
const sectionWith = (file: string) => ({
  title: 'One',
  text: ['<script>', '- no list'],
  table,
  figures: [{ file, caption: '"All"', panels }],
})
const REPORT: Report = {
  title: 'A & B',
  summary: ['*1*'],
  sections: [sectionWith('old')],
  raw: [1],
  versions: { wrk: '4' },
}
const INTENT = { bench: 'paper', command: 'dpr bench paper', options: { datapaths: ['tun'] }, seed: 7, quick: false }
const facts = observeRun(INTENT)()

function pagesOf(changes: object, loadAverage = 0.1): { html: string; markdown: string } {
  const run = { ...facts, seconds: 4_000, stealShare: 0, machine: { ...facts.machine, loadAverage }, ...changes }
  return { html: htmlOf(REPORT, run, new Map([['old', '<svg></svg>']])), markdown: markdownOf(REPORT, run) }
}

test('the HTML page is well-formed, self-contained and escaped', () => {
  const { html } = pagesOf({})
  expect(unbalanced(html.replace(/^<!doctype html>/u, ''))).toEqual([])
  expect(html).not.toMatch(/<(?:script|link|img|iframe)|url\((?!#)|@import|Warning:/u)
  expect(html).toMatch(/<h1>A &amp; B.*<td class="right">≥ 1,024<\/td><td>met.*<svg>.*&quot;All&quot;.*67 min/su)
})

test.each([
  '- \\*1\\*',
  '\\<script\\>\n\n\\- no list',
  '| --- | ---: | --- |\n| a\\|b | ≥ 1,024 | met |',
  '(figures/old.png)](figures/old.svg)',
  '| command | dpr bench paper |\n| seed | 7 |',
  '; wrk 4 |',
])('the Markdown page contains %j', (text) => expect(pagesOf({}).markdown).toContain(text))

test.each([
  ['not idle', pagesOf({}, 3)],
  ['CPU steal time was 5.0 %', pagesOf({ stealShare: 0.05 })],
  ['quick run', pagesOf({ quick: true })],
])('both pages warn: %s', (warning, pages) => {
  for (const page of Object.values(pages)) expect(page).toMatch(new RegExp(`Warning:.*${warning}`, 'u'))
})

function runInto(out: string, changes: Partial<BenchRun> = {}, measure = async () => REPORT) {
  const io = { out: join(root, out), signal: new AbortController().signal, stderr: new PassThrough() }
  return runBench({ ...INTENT, lab: 'none', needsRoot: false, ...io, ...changes }, measure)
}

test('a report replaces all files of an earlier report of the same benchmark', { tags: 'long' }, async () => {
  const read = (file: string): string => readFileSync(join(root, 'a/b', file), 'utf8')
  await runInto('a/b')
  writeFileSync(join(root, 'a/b/figures/notes.txt'), '')
  const { summary } = await runInto('a/b', {}, async () => ({ ...REPORT, sections: [sectionWith('new')] }))
  expect(readdirSync(join(root, 'a/b/figures')).toSorted()).toEqual(['new.png', 'new.svg', 'notes.txt'])
  expect(read('report.html')).toContain(read('figures/new.svg'))
  expect(read('report.md')).toContain('new.svg')
  const results = { ...INTENT, summary, raw: [1], versions: { wrk: '4' }, doubts: expect.any(Array) as unknown }
  expect(JSON.parse(read('results.json'))).toMatchObject(results)
  await expect(runInto('a/b', { bench: 'peers' })).rejects.toMatchObject({ code: 'E_FILE_EXISTS' })
})

test.each([
  ['E_FILE_EXISTS', (path: string) => mkdirSync(join(path, 'photos'), { recursive: true })],
  ['E_FILE_UNWRITABLE', (path: string) => writeFileSync(path, '')],
])('an unusable output directory causes %s before the measurement', async (code, create) => {
  create(join(root, code))
  await expect(runInto(code, {}, () => Promise.reject(new Error('measured')))).rejects.toMatchObject({ code })
})

test('an aborted run leaves no output, even if the benchmark ignores the abort', async () => {
  await expect(runInto('aborted', { signal: AbortSignal.abort() })).rejects.toThrow()
  expect(existsSync(join(root, 'aborted'))).toBe(false)
})
