import { describe, expect, it } from 'vitest'
import {
  layOut,
  routeArrows,
  type Arrow,
  type PlacedHost,
  type Redirect,
} from '../../../../node/interfaces/console/page/topology-layout.ts'

function groupsOf(counts: readonly number[]): { segment: string; hosts: string[] }[] {
  return counts.map((count, place) => ({
    segment: `lan-${place}`,
    hosts: Array.from({ length: count }, (_, i) => `h${place}-${i}`),
  }))
}

function isApart(a: PlacedHost, b: PlacedHost): boolean {
  return a.x + a.width <= b.x || b.x + b.width <= a.x || a.y + a.height <= b.y || b.y + b.height <= a.y
}

/** The first `senders` nodes each redirect to all other nodes. */
function mesh(names: readonly string[], senders: number): Redirect[] {
  return names
    .slice(0, senders)
    .flatMap((from) => names.filter((to) => to !== from).map((to) => ({ from, to, text: '123' })))
}

/** A square as wide as the thickest stroke. */
function dotAt({ x, y }: { x: number; y: number }): PlacedHost {
  return { x: x - 2, y: y - 2, width: 4, height: 4 }
}

/** Covers an arrow's line with overlapping squares. */
function strokeOf({ points }: Arrow): PlacedHost[] {
  return points.slice(1).flatMap((end, i) => {
    const start = points[i]!
    const steps = Math.ceil(Math.hypot(end.x - start.x, end.y - start.y) / 3) || 1
    return Array.from({ length: steps + 1 }, (_, step) =>
      dotAt({ x: start.x + ((end.x - start.x) * step) / steps, y: start.y + ((end.y - start.y) * step) / steps }),
    )
  })
}

describe('topology diagram layout', () => {
  it.each([
    { counts: [3], width: 1_240 },
    { counts: [3, 3], width: 1_240 },
    { counts: [3, 3], width: 360 },
    { counts: [26, 26, 26, 22], width: 1_240 },
    { counts: [100], width: 360 },
    { counts: Array.from({ length: 100 }, () => 3), width: 1_400 },
  ])('fits $counts into $width px without overlap or clipping', ({ counts, width }) => {
    const { hosts, segments, height } = layOut(groupsOf(counts), width)
    const tiles = [...hosts.values()]
    expect(tiles).toHaveLength(counts.reduce((sum, count) => sum + count, 0))
    for (const places of [tiles, segments]) {
      for (const [i, one] of places.entries()) {
        expect(one.x + one.width).toBeLessThanOrEqual(width)
        expect(one.y + one.height).toBeLessThanOrEqual(height)
        expect(places.slice(i + 1).every((other) => isApart(one, other))).toBe(true)
      }
    }
  })

  it('a hundred nodes fit on two screens', () => {
    expect(layOut(groupsOf([50, 50]), 1_240).height).toBeLessThan(900)
  })

  it.each([
    { name: 'one entry node in a single row', counts: [3, 3], width: 1_240, senders: 1 },
    { name: 'a full mesh in a single row', counts: [3, 3], width: 1_240, senders: 6 },
    { name: 'stacked segments', counts: [3, 2, 4, 1], width: 900, senders: 4 },
    { name: 'a segment with several rows', counts: [20], width: 1_240, senders: 3 },
    { name: 'a phone screen', counts: [3, 3], width: 360, senders: 6 },
    { name: 'compact tiles', counts: [26, 26, 5, 3], width: 1_240, senders: 1 },
  ])('no arrow crosses a segment title, a flow count or a tile: $name', ({ counts, width, senders }) => {
    const layout = layOut(groupsOf(counts), width)
    const redirects = mesh([...layout.hosts.keys()], senders)
    const arrows = routeArrows(layout, redirects)
    const labels = arrows.flatMap(({ label }) => label ?? [])
    // The padding and line height of .segment in style.css, with a name that fills the frame.
    const titles = layout.segments.map(({ x, y, width }) => ({ x: x + 15, y: y + 9, width: width - 30, height: 19 }))
    // Arrows start and end on the border of a tile.
    const tiles = [...layout.hosts.values()].map((tile) => ({ ...tile, y: tile.y + 3, height: tile.height - 6 }))
    const strokes = arrows.flatMap(strokeOf)
    const crossed = (boxes: PlacedHost[]) => boxes.filter((box) => strokes.some((dot) => !isApart(dot, box))).length
    expect({ titles: crossed(titles), labels: crossed(labels), tiles: crossed(tiles) }).toEqual({
      titles: 0,
      labels: 0,
      tiles: 0,
    })
    for (const [i, label] of labels.entries()) {
      expect([...labels.slice(i + 1), ...titles, ...tiles].every((other) => isApart(label, other))).toBe(true)
    }
    expect(strokes.every(({ x, y }) => x >= 0 && x <= width && y >= 0 && y <= layout.height)).toBe(true)
  })

  it('each arrow joins its two tiles and has its own count, with up to three entry nodes', () => {
    const layout = layOut(groupsOf([3, 3, 4]), 1_240)
    const redirects = mesh([...layout.hosts.keys()], 3)
    const arrows = routeArrows(layout, redirects)
    for (const [i, { from, to }] of redirects.entries()) {
      const { points, label } = arrows[i]!
      expect(isApart(dotAt(points[0]!), layout.hosts.get(from)!)).toBe(false)
      expect(isApart(dotAt(points.at(-1)!), layout.hosts.get(to)!)).toBe(false)
      expect(label).toBeDefined()
    }
  })

  it('arrows keep their routes when the order of the flow counts changes', () => {
    const layout = layOut(groupsOf([3, 3]), 1_240)
    const redirects = mesh([...layout.hosts.keys()], 3)
    expect(routeArrows(layout, redirects.toReversed()).toReversed()).toEqual(routeArrows(layout, redirects))
  })

  it.each(['h0-1', 'h1-0'])('the two directions between h0-0 and %s use separate tracks', (other) => {
    const [there, back] = routeArrows(layOut(groupsOf([2, 2]), 500), mesh(['h0-0', other], 2))
    const tracks = ({ points }: Arrow): number[] => points.slice(1, -1).map(({ y }) => y)
    expect(tracks(there!).filter((y) => tracks(back!).includes(y))).toEqual([])
  })
})
