import { describe, expect, it } from 'vitest'
import { drawPanels, type ChartLine, lineStyles, type Panel } from '../../../lab/charts/draw.ts'
import { pngOf } from '../../../lab/charts/png.ts'
import { unbalanced } from './unbalanced.ts'

const rising = (name: string, more: Partial<ChartLine> = {}): ChartLine => ({
  name,
  points: [
    [1, 10],
    [2, 20],
    [5, 40],
  ],
  ...more,
})

const panel = (title: string, lines: ChartLine[]): Panel => ({
  title,
  x: { name: 'hosts' },
  y: { name: 'GET/s' },
  lines,
})

const PANELS = [
  panel('Throughput <peak>', [rising('ours & theirs', { symbols: true }), rising('ideal', { dashed: true })]),
  panel('Time', [rising('ours & theirs'), rising('"none"', { steps: true }), rising('other')]),
]

/** Texts of a picture as a reader sees them. */
function textsOf(svg: string): string[] {
  const entities: Record<string, string> = { '&lt;': '<', '&gt;': '>', '&quot;': '"', '&#39;': "'", '&amp;': '&' }
  return [...svg.matchAll(/<text [^>]*>([^<]*)<\/text>/gu)].map(([, text]) =>
    text!.replaceAll(/&(?:lt|gt|quot|amp|#39);/gu, (entity) => entities[entity]!),
  )
}

describe('a chart', () => {
  const svg = drawPanels({ panels: PANELS, id: 'figure-2' })

  it('shows every title, axis and line by name', () => {
    const texts = textsOf(svg)
    for (const { title, x, y, lines } of PANELS) {
      for (const text of [title, x.name, y.name, ...lines.map(({ name }) => name)]) expect(texts).toContain(text)
    }
  })

  it('is well-formed and deterministic, and renders without a browser', async () => {
    expect(unbalanced(svg)).toEqual([])
    expect(drawPanels({ panels: PANELS, id: 'figure-2' })).toBe(svg)
    const png = await pngOf(svg)
    expect(png.subarray(1, 4).toString()).toBe('PNG')
  })

  it('can be embedded with other charts in one page', () => {
    const ids = (id: string): string[] =>
      [...drawPanels({ panels: PANELS, id }).matchAll(/ id="([^"]*)"/gu)].map(String)
    expect(new Set([...ids('a'), ...ids('b')]).size).toBe(2 * ids('a').length)
  })
})

it('a converter failure throws an error with the converter output', async () => {
  await expect(pngOf('no picture')).rejects.toThrow(/rsvg-convert/u)
})

it('line colors are unique within a panel, even if names are shared between panels', () => {
  const styles = lineStyles([
    panel('1', [rising('a'), rising('b')]),
    panel('2', [rising('c')]),
    panel('3', [rising('c'), rising('a'), rising('r', { dashed: true })]),
  ])
  const [a, b, c, r] = ['a', 'b', 'c', 'r'].map((name) => styles.get(name)!.colour)
  expect(new Set([a, b]).size).toBe(2)
  expect(new Set([a, c, r]).size).toBe(3)
})
