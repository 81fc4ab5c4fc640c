/**
 * Layout of the topology diagram. Node tiles are grouped by segment. Arrows run in a band above each row of tiles and
 * in the gaps between columns, so they never cross a tile, a segment title or a flow count. Does no I/O.
 *
 *     lan-a                          segment title
 *       ┌─────────────┬──────────┐   band, with one track per entry node
 *       │             ▼ 18       ▼ 19
 *     [ h1     ]  [ h2     ]  [ h3     ]
 */

export interface PlacedHost {
  x: number
  y: number
  width: number
  height: number
}

export interface Group {
  segment: string
  hosts: readonly string[]
}

export interface TopologyLayout {
  isCompact: boolean
  height: number
  segments: (PlacedHost & { segment: string })[]
  hosts: ReadonlyMap<string, PlacedHost>
}

/** Above this number of nodes, tiles are compact, so that a hundred fit on the screen. */
const LARGE_MAX = 36
/**
 * Tile sizes in px. `above` is the space above each row of tiles. `tracks` is the minimum and maximum distance of a
 * horizontal arrow line from that row.
 */
const LARGE = { least: 138, most: 172, height: 84, gap: 28, above: 50, tracks: [24, 44] } as const
const SMALL = { least: 96, most: 112, height: 40, gap: 12, above: 20, tracks: [11, 16] } as const
const PADDING = 14
/** Height of a segment's title, including the padding above it (style.css). */
const TITLE = 30
const BETWEEN = 16

/** Places segments from left to right, and wraps to a new row when the width is used up. */
export function layOut(groups: readonly Group[], width: number): TopologyLayout {
  const isCompact = groups.reduce((sum, { hosts }) => sum + hosts.length, 0) > LARGE_MAX
  const { least, most, height, gap, above } = isCompact ? SMALL : LARGE
  const availableWidth = width - 2 * PADDING + gap
  const columnsMax = Math.max(1, Math.floor(availableWidth / (least + gap)))
  const tile = { width: Math.max(least, Math.min(most, Math.floor(availableWidth / columnsMax) - gap)), height, gap }
  const segments: TopologyLayout['segments'] = []
  const hosts = new Map<string, PlacedHost>()
  let [left, top, rowHeight] = [0, 0, 0]
  for (const { segment, hosts: names } of groups) {
    const columns = Math.min(columnsMax, Math.max(1, names.length))
    const rows = Math.ceil(names.length / columns)
    const box = {
      width: columns * (tile.width + tile.gap) - tile.gap + 2 * PADDING,
      height: TITLE + rows * (above + tile.height) + PADDING,
    }
    if (left > 0 && left + box.width > width) {
      top += rowHeight + BETWEEN
      left = 0
      rowHeight = 0
    }
    segments.push({ segment, x: left, y: top, ...box })
    for (const [place, name] of names.entries()) {
      hosts.set(name, {
        x: left + PADDING + (place % columns) * (tile.width + tile.gap),
        y: top + TITLE + above + Math.floor(place / columns) * (above + tile.height),
        width: tile.width,
        height: tile.height,
      })
    }
    left += box.width + BETWEEN
    rowHeight = Math.max(rowHeight, box.height)
  }
  return { isCompact, height: top + rowHeight, segments, hosts }
}

interface Point {
  x: number
  y: number
}

/** Flows that one node redirects to another. */
export interface Redirect {
  from: string
  to: string
  /** The flow count, formatted for display. */
  text: string
}

export interface Arrow {
  /** Corners of the line, from the entry node to the backend node. */
  points: readonly Point[]
  /** Bounding box of the label that shows the flow count; undefined if the label does not fit. */
  label: PlacedHost | undefined
}

/**
 * Horizontal offsets from a tile's left edge, in px. Outgoing arrows start at `EXIT_X`, and the first incoming arrow
 * ends at `ENTRY_X`.
 */
const [EXIT_X, ENTRY_X] = [16, 40]
const TRACK_GAP_MAX = 8
/** Distance between a vertical line and the tile next to it. */
const GUTTER = 6
/** Space kept free around a line, for its stroke and arrowhead. */
const CLEARANCE = 5
const LETTER = { width: 7, height: 13 }

/**
 * Returns one arrow per redirect. If two flow count labels would overlap, only the label of the earlier redirect is
 * shown.
 */
export function routeArrows(layout: TopologyLayout, redirects: readonly Redirect[]): Arrow[] {
  const lines = routeLines(layout, redirects)
  const taken = lines.flatMap((points) => points.slice(1).map((end, i) => boxAround(points[i]!, end, CLEARANCE)))
  return lines.map((points, at) => {
    const head = points.at(-1)!
    const width = redirects[at]!.text.length * LETTER.width
    const label = { x: head.x + CLEARANCE + 1, y: head.y - LETTER.height - 2, width, height: LETTER.height }
    if (layout.isCompact || taken.some((other) => isOver(label, other))) return { points, label: undefined }
    taken.push(label)
    return { points, label }
  })
}

function routeLines({ isCompact, segments, hosts }: TopologyLayout, redirects: readonly Redirect[]): Point[][] {
  const [nearest, farthest] = (isCompact ? SMALL : LARGE).tracks
  const tiles = [...hosts.values()]
  const titles = segments.map(({ x, y, width }) => ({ x: x + PADDING, y, width: width - 2 * PADDING, height: TITLE }))
  // Order by position instead of by flow count, so that arrows do not swap places between updates.
  const ends = redirects.map(({ from, to }) => [hosts.get(from)!, hosts.get(to)!] as const)
  const ordered = ends.toSorted(([a], [b]) => a.y - b.y || a.x - b.x)
  const sourcesWhere = (isMatch: (from: PlacedHost, to: PlacedHost) => boolean): PlacedHost[] => [
    ...new Set(ordered.filter(([from, to]) => isMatch(from, to)).map(([from]) => from)),
  ]
  const trackY = (source: PlacedHost, rowY: number): number => {
    const sources = sourcesWhere((from, to) => from.y === rowY || to.y === rowY)
    const step = Math.min(TRACK_GAP_MAX, (farthest - nearest) / Math.max(1, sources.length - 1))
    return rowY - nearest - step * sources.indexOf(source)
  }
  return ends.map(([from, to]) => {
    const sources = sourcesWhere((_from, target) => target === to)
    const startX = from.x + EXIT_X
    const endX = to.x + ENTRY_X + ((to.width - ENTRY_X) * sources.indexOf(from)) / sources.length
    const start = { x: startX, y: trackY(from, from.y) }
    const end = { x: endX, y: trackY(from, to.y) }
    const between = from.y === to.y ? [] : changeRow(start, end, [...tiles, ...titles])
    return [{ x: startX, y: from.y }, start, ...between, end, { x: endX, y: to.y }]
  })
}

/**
 * Connects an arrow's horizontal lines in two rows with a vertical line. Uses the free gap between tiles that gives the
 * shortest detour. The gap at the left edge is always free.
 */
function changeRow(start: Point, end: Point, obstacles: readonly PlacedHost[]): Point[] {
  const detour = (x: number): number => Math.abs(x - start.x) + Math.abs(x - end.x)
  const gaps = new Set(obstacles.flatMap(({ x, width }) => [x - GUTTER, x + width + GUTTER]))
  const free = [...gaps]
    .toSorted((a, b) => detour(a) - detour(b))
    .find((x) => {
      const line = boxAround({ x, y: start.y }, { x, y: end.y }, GUTTER / 2)
      return !obstacles.some((other) => isOver(line, other))
    })
  const x = free ?? PADDING - GUTTER
  return [
    { x, y: start.y },
    { x, y: end.y },
  ]
}

function boxAround(a: Point, b: Point, margin: number): PlacedHost {
  return {
    x: Math.min(a.x, b.x) - margin,
    y: Math.min(a.y, b.y) - margin,
    width: Math.abs(a.x - b.x) + 2 * margin,
    height: Math.abs(a.y - b.y) + 2 * margin,
  }
}

function isOver(a: PlacedHost, b: PlacedHost): boolean {
  return a.x < b.x + b.width && b.x < a.x + a.width && a.y < b.y + b.height && b.y < a.y + a.height
}
