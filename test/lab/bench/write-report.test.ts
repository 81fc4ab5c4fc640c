import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { htmlOf, markdownOf } from '../../../lab/bench/report-pages.ts'
import { writeReport } from '../../../lab/bench/write-report.ts'
import { REPORT, RUN } from './reports.ts'
import { unbalanced } from '../charts/unbalanced.ts'

const PICTURES = new Map([
  ['figure-2', '<svg id="second"></svg>'],
  ['figure-3', '<svg id="third"></svg>'],
])
const html = htmlOf(REPORT, RUN, PICTURES)
const markdown = markdownOf(REPORT, RUN)

describe('the HTML page', () => {
  it('is well-formed and self-contained', () => {
    expect(unbalanced(html.replace(/^<!doctype html>/u, ''))).toEqual([])
    expect(html).not.toMatch(/<(?:script|link|img|iframe)|url\((?!#)|@import/u)
  })

  it('escapes text', () => {
    expect(html).toContain('<h1>Ours &amp; &lt;theirs&gt;</h1>')
    expect(html).toContain('<p>&lt;script&gt;alert(&quot;1&quot;)&lt;/script&gt;</p>')
  })

  it('right-aligns only numeric columns', () => {
    expect(html).toContain('<td>a|b</td><td class="right">≥ 1,024</td><td>met</td>')
    expect(html).toContain('<td>c</td><td class="right">–</td><td>0 of 2</td>')
  })

  it('has every chart above its caption', () => {
    expect(html).toMatch(/<svg id="second">.*?Figure 2\. &quot;All&quot; of it\..*?<svg id="third">.*?Figure 3</su)
  })
})

describe('Markdown', () => {
  it('escapes text', () => {
    expect(markdown).toContain('\n- 0.99 of the ideal \\| \\*nearly\\*\n')
    expect(markdown).toContain('\n\\<script\\>alert("1")\\</script\\>\n\n\\- no list\n')
  })

  it('has the table', () => {
    const table = [
      '| what | GET/s | verdict |',
      '| --- | ---: | --- |',
      '| a\\|b | ≥ 1,024 | met |',
      '| c | – | 0 of 2 |',
    ]
    expect(markdown).toContain(`\n${table.join('\n')}\n`)
  })

  it('links to the charts', () => {
    expect(markdown).toContain('(figures/figure-2.png)](figures/figure-2.svg)')
  })
})

describe('both', () => {
  it.each([
    ['seed', '7'],
    ['command', 'dpr bench paper --seed 7'],
    ['took', '67 min'],
    ['versions', 'commit 0123456789ab; Linux 6.18.0; Node 24.21.0; haproxy 2.6.12'],
  ])('include the run metadata: %s', (what, value) => {
    expect(markdown).toMatch(new RegExp(`\\| ${what} \\| [^|]*${value}`, 'u'))
    expect(html).toMatch(new RegExp(`<td>${what}</td><td>[^<]*${value}`, 'u'))
  })

  it.each([
    { name: 'a busy machine', run: { machine: { ...RUN.machine, loadAverage: 3 } }, says: 'not idle' },
    { name: 'high CPU steal time', run: { stealShare: 0.05 }, says: 'CPU steal time was 5.0 %' },
    { name: 'a quick run', run: { quick: true }, says: 'quick run' },
  ])('warn of $name', ({ run, says }) => {
    for (const page of [markdownOf(REPORT, { ...RUN, ...run }), htmlOf(REPORT, { ...RUN, ...run }, PICTURES)]) {
      expect(page).toMatch(new RegExp(`Warning:.*${says}`, 'u'))
    }
    expect(markdown + html).not.toContain('Warning:')
  })
})

it('a report is written completely and replaces all files of the previous report', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-report-'))
  onTestFinished(() => rmSync(directory, { recursive: true }))
  const [first, second] = REPORT.sections
  await writeReport(directory, { ...REPORT, sections: [first!, second!] }, RUN)
  writeFileSync(join(directory, 'figures', 'notes.txt'), 'mine')
  await writeReport(directory, { ...REPORT, sections: [first!] }, RUN)
  expect(readdirSync(directory).toSorted()).toEqual(['figures', 'report.html', 'report.md', 'results.json'])
  expect(readdirSync(join(directory, 'figures')).toSorted()).toEqual(['figure-2.png', 'figure-2.svg', 'notes.txt'])
  const svg = readFileSync(join(directory, 'figures', 'figure-2.svg'), 'utf8')
  expect(readFileSync(join(directory, 'report.html'), 'utf8')).toContain(svg)
  expect(JSON.parse(readFileSync(join(directory, 'results.json'), 'utf8'))).toMatchObject({
    bench: 'paper',
    seed: 7,
    seconds: 4_000,
    options: { datapaths: ['tun'] },
    machine: { cores: 2 },
    doubts: [],
    versions: { Node: '24.21.0', haproxy: '2.6.12' },
    raw: { points: [1, 2, 3] },
  })
})
