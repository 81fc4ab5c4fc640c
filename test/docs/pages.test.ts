/** Checks the manual's page lengths, and that links and names in the manual and the source code have a target. */
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { basename, dirname, join, relative } from 'node:path'
import { expect, test } from 'vitest'
import { REPORTS, TABLE_BENCHES } from '../../lab/bench/benches.ts'

const ROOT = join(import.meta.dirname, '../..')
const PAGE_LINES_MAX = 220
const SOURCES = ['policy', 'gossip', 'datapath', 'system', 'node', 'cli', 'lab', 'test']

const filesIn = (directory: string, ending: RegExp, recursive = true): string[] =>
  readdirSync(join(ROOT, directory), { recursive, encoding: 'utf8' })
    .filter((name) => ending.test(name))
    .map((name) => join(ROOT, directory, name))
const pages = [...filesIn('.', /\.md$/u, false), ...filesIn('docs', /\.md$/u), ...filesIn('examples', /\.md$/u)]
const textOf = (file: string): string => readFileSync(file, 'utf8')

/** Returns a page's anchors as GitHub generates them: ``## Reading `dpr peers` `` becomes `reading-dpr-peers`. */
function anchorsOf(page: string): Set<string> {
  const headings = textOf(page)
    .replaceAll(/^```.*?^```/gmsu, '')
    .matchAll(/^#+ (.*)$/gmu)
  return new Set(
    [...headings, ...textOf(page).matchAll(/<a id="([\w-]+)">/gu)].map(([, text]) =>
      text!
        .toLowerCase()
        .replaceAll(/[^\p{L}\p{N}_ -]/gu, '')
        .replaceAll(' ', '-'),
    ),
  )
}

/** Whether a link such as `monitoring.md#floods`, relative to docs/, has no target. */
function isMissing(link: string): boolean {
  const [page, anchor] = link.split('#')
  return !anchorsOf(join(ROOT, 'docs', page!)).has(anchor!)
}

test.each(pages.map((page) => [relative(ROOT, page), page]))('%s has no broken links', (_name, page) => {
  const broken = [...textOf(page).matchAll(/\]\((?!https?:)([^)#\s]*)(?:#([^)\s]+))?\)/gu)].flatMap(
    ([link, path, anchor]) => {
      const target = path === '' ? page : join(dirname(page), path!)
      const isThere = existsSync(target) && (anchor === undefined || anchorsOf(target).has(anchor))
      return isThere ? [] : [link]
    },
  )
  expect(broken).toEqual([])
})

test(`no page in docs/ has more than ${PAGE_LINES_MAX} lines`, () => {
  const tooLong = filesIn('docs', /\.md$/u)
    .map((page) => ({ page: relative(ROOT, page), lines: textOf(page).trimEnd().split('\n').length }))
    .filter(({ lines }) => lines > PAGE_LINES_MAX)
  expect(tooLong).toEqual([])
})

test('pages mentioned in the source code exist', () => {
  const missing = SOURCES.flatMap((directory) => filesIn(directory, /\.(?:ts|c|h|sh)$/u)).flatMap((file) =>
    [...textOf(file).matchAll(/\bdocs\/[\w/.-]*\w/gu)]
      .filter(([path]) => !path.endsWith('.ts') && !existsSync(join(ROOT, path)))
      .map(([path]) => `${relative(ROOT, file)}: ${path}`),
  )
  expect(missing).toEqual([])
})

test('anchors linked from the alert rules exist', () => {
  const rules = textOf(join(ROOT, 'examples/monitoring/alerts.yaml'))
  const links = [...rules.matchAll(/(?:\bdocs|\}\})\/([\w/-]+\.md#[\w-]+)/gu)].map(([, link]) => link!)
  expect(links.length).toBeGreaterThan(40)
  expect(links.filter(isMissing)).toEqual([])
})

test('anchors linked from the alert rules of earlier releases exist', () => {
  const runbooks = ['a-node-is-ejected', 'events', 'log-events', 'reading-dpr-peers', 'reading-dpr-status']
  const inIndex = ['firewalls', 'floods', 'what-load-is']
  const links = [...runbooks.map((one) => `troubleshooting.md#${one}`), ...inIndex.map((one) => `guide.md#${one}`)]
  expect(links.filter(isMissing)).toEqual([])
})

test('the index links to every user page', () => {
  const index = textOf(join(ROOT, 'docs/guide.md'))
  const names = filesIn('docs', /\.md$/u, false).map((page) => basename(page))
  expect(names.filter((name) => !index.includes(`](${name})`))).toEqual(['guide.md'])
})

test('benchmarks and npm scripts mentioned in the manual exist', () => {
  const { scripts } = JSON.parse(textOf(join(ROOT, 'package.json'))) as { scripts: Record<string, string> }
  const benches = new Set([...Object.keys(REPORTS), ...TABLE_BENCHES.map(({ name }) => name), 'all'])
  const text = pages.map(textOf).join('\n')
  const named = (pattern: RegExp) => [...text.matchAll(pattern)].map(([, name]) => name!)
  expect(named(/dpr bench ([a-z][\w-]*)/gu).filter((name) => !benches.has(name))).toEqual([])
  expect(named(/npm run ([a-z][\w:-]*)/gu).filter((name) => !(name in scripts))).toEqual([])
})
