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
    expect(
      texts.filter((text) => text === 'ours & theirs'),
      'a legend in both panels',
    ).toHaveLength(2)
  })

  it('has a path for every line, and draws dashed lines with dashes', () => {
    const clipped = [...svg.matchAll(/<g clip-path="url\(#figure-2-c\d+\)">\s*<path[^>]*>/gu)].map(([path]) => path)
    expect(clipped).toHaveLength(5)
    expect(clipped.filter((path) => path.includes('stroke-dasharray'))).toHaveLength(1)
  })

  it('is well-formed and deterministic, and renders without a browser', async () => {
    expect(unbalanced(svg)).toEqual([])
    expect(drawPanels({ panels: PANELS, id: 'figure-2' })).toBe(svg)
    const png = await pngOf(svg)
    expect(png.subarray(1, 4).toString()).toBe('PNG')
    const [, width] = /width="(\d+)"/u.exec(svg)!
    expect(png.readUInt32BE(16)).toBe(2 * Number(width))
  })

  it('can be embedded with other charts in one page', () => {
    const ids = (id: string): string[] =>
      [...drawPanels({ panels: PANELS, id }).matchAll(/ id="([^"]*)"/gu)].map(String)
    expect(new Set([...ids('a'), ...ids('b')]).size).toBe(2 * ids('a').length)
  })

  it('has no legend for one line, and non-overlapping entries for many lines', () => {
    expect(textsOf(drawPanels({ panels: [panel('One', [rising('alone')])] }))).not.toContain('alone')
    const names = Array.from({ length: 9 }, (_, i) => `configuration ${'x'.repeat(i)}`)
    const crowded = drawPanels({
      panels: [
        panel(
          'Many',
          names.map((name) => rising(name)),
        ),
      ],
    })
    const places = names.map((name) => {
      const [, x, y] = new RegExp(`translate\\(([\\d.]+) ([\\d.]+)\\)"[^>]*>${name}<`, 'u').exec(crowded)!
      return { left: Number(x), right: Number(x) + 6 * name.length, y: Number(y) }
    })
    const touching = places.filter((a) =>
      places.some((b) => a !== b && a.y === b.y && a.left <= b.left && b.left < a.right),
    )
    expect(touching).toEqual([])
  })
})

describe('a converter failure', () => {
  it('throws an error with the converter output', async () => {
    await expect(pngOf('no picture')).rejects.toThrow(/rsvg-convert/u)
  })
})

describe('line styles', () => {
  const styles = lineStyles([
    panel('1', [rising('a'), rising('b')]),
    panel('2', [rising('c')]),
    panel('3', [rising('c'), rising('a'), rising('r', { dashed: true })]),
  ])
  it('are unique within a panel, even if names are shared between panels', () => {
    const [a, b, c, r] = ['a', 'b', 'c', 'r'].map((name) => styles.get(name)!.colour)
    expect(new Set([a, b]).size).toBe(2)
    expect(new Set([a, c, r]).size).toBe(3)
  })
  it('are reused in panels that share no names', () => {
    const apart = lineStyles([panel('1', [rising('a')]), panel('2', [rising('b')])])
    expect(apart.get('b')).toEqual(apart.get('a'))
  })
})
