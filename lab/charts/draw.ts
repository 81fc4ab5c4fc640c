/**
 * Renders line charts from plain data to one SVG, using echarts without a browser. The output is deterministic, with no
 * animation, date or machine-specific content.
 */
import { LineChart, type LineSeriesOption } from 'echarts/charts'
import {
  GridComponent,
  type GridComponentOption,
  LegendComponent,
  type LegendComponentOption,
  TitleComponent,
  type TitleComponentOption,
} from 'echarts/components'
import { type ComposeOption, init, use } from 'echarts/core'
import { SVGRenderer } from 'echarts/renderers'

export interface Axis {
  /** Name with its unit: `time since the death, s`. */
  readonly name: string
  /** Least value: 0 unless given, and on a logarithmic axis whatever suits the lines. */
  readonly min?: number
  /** Greatest value: whatever suits the lines, unless given. */
  readonly max?: number
  /** Whether the axis is logarithmic, for ratios: twice as much is as far everywhere. Values must be above 0. */
  readonly log?: boolean
}

export interface ChartLine {
  /** Name in the legend: lines of one name are one entry. */
  readonly name: string
  /** Points, joined in this order. */
  readonly points: readonly (readonly [x: number, y: number])[]
  /** Colour; told apart from its neighbours unless given. */
  readonly colour?: string
  /** Whether the line is dashed, for references: what is ideal, or what others have measured. */
  readonly dashed?: boolean
  /** Whether each point has a mark, another one for each line: for few points that were measured one by one. */
  readonly symbols?: boolean
  /** Whether values hold until the next point. */
  readonly steps?: boolean
}

export interface Panel {
  readonly title: string
  readonly x: Axis
  readonly y: Axis
  readonly lines: readonly ChartLine[]
}

/** Colours of Okabe and Ito, told apart by most who see colours otherwise. */
export const LINE_COLOURS = ['#0072b2', '#d55e00', '#009e73', '#cc79a7', '#e69f00', '#56b4e9', '#7a5195'] as const

export const PAPER_COLOUR = '#ffffff'
export const INK = '#222831'
export const FAINT = '#5b6573'
export const GRID_LINES = '#e4e7eb'

type Options = ComposeOption<LineSeriesOption | GridComponentOption | LegendComponentOption | TitleComponentOption>

interface Picture {
  /** Heading; a picture without one stands on a page that has the caption beside it. */
  readonly title?: string
  readonly detail?: string
  readonly panels: readonly Panel[]
  /** Figures in words, in the place of a last panel. */
  readonly notes?: Notes
  /** Prefix of the ids in the picture, for documents that hold several. */
  readonly id?: string
}

interface Notes {
  readonly title: string
  readonly rows: readonly (readonly [name: string, value: string])[]
}

const FONT = 'Helvetica, Arial, sans-serif'
const TEXT = { fontFamily: FONT, color: INK }
/** Height of a row of notes and width of its name, in pixels. */
const NOTE_HEIGHT = 18
const NOTE_NAME_WIDTH = 180

export function drawPanels(picture: Picture): string {
  const layout = layOut(picture.panels, { heading: picture.title !== undefined, notes: picture.notes !== undefined })
  use([LineChart, GridComponent, LegendComponent, TitleComponent, SVGRenderer])
  const chart = init(null, null, { renderer: 'svg', ssr: true, width: layout.width, height: layout.height })
  try {
    chart.setOption(optionsOf(picture, layout))
    return portableSvg(chart.renderToSVGString(), picture.id ?? 'picture')
  } finally {
    // An instance that is not disposed of keeps the process alive.
    chart.dispose()
  }
}

function optionsOf(picture: Picture, { places, notes }: Layout): Options {
  const { panels } = picture
  const styles = lineStyles(panels)
  return {
    animation: false,
    backgroundColor: PAPER_COLOUR,
    textStyle: TEXT,
    title: [
      ...heading(picture),
      ...panels.map(({ title }, i) => panelTitle(title, places[i]!)),
      ...(notes === undefined || picture.notes === undefined ? [] : notesOf(picture.notes, notes)),
    ],
    legend: places.flatMap(({ legend }) =>
      legend.map(({ name, left, top }) => ({
        // Where points have no mark, the library would put a dot all the same.
        itemStyle: { opacity: styles.get(name)!.symbol === 'none' ? 0 : 1 },
        data: [name],
        left,
        top,
        padding: 0,
        itemWidth: 26,
        itemHeight: 9,
        selectedMode: false as const,
        textStyle: { ...TEXT, fontSize: 12 },
      })),
    ),
    grid: places.map(({ plot }) => plot),
    xAxis: panels.map(({ x, lines }, index) => axisOption(index, x, valuesOf(lines, 0), 30)),
    yAxis: panels.map(({ y, lines }, index) => axisOption(index, y, valuesOf(lines, 1), 50)),
    series: panels.flatMap((panel, index) =>
      panel.lines.map((line) => ({
        type: 'line' as const,
        name: line.name,
        xAxisIndex: index,
        yAxisIndex: index,
        data: line.points.map((point) => [...point]),
        ...(line.steps === true ? { step: 'end' as const } : {}),
        ...drawn(styles.get(line.name)!),
      })),
    ),
  }
}

function drawn({ colour, symbol, dashes }: LineStyle) {
  return {
    symbol,
    symbolSize: 7,
    showAllSymbol: true as const,
    // References lie below what is compared with them.
    z: dashes === 'solid' ? 3 : 2,
    lineStyle: { width: 1.8, color: colour, type: dashes === 'solid' ? dashes : [...dashes] },
    itemStyle: { color: colour },
  }
}

function heading({ title, detail }: Picture): TitleComponentOption[] {
  if (title === undefined) return []
  return [
    {
      text: title,
      ...(detail === undefined ? {} : { subtext: detail }),
      padding: 0,
      left: TITLE_LEFT,
      top: 20,
      textStyle: { ...TEXT, fontSize: 20 },
      subtextStyle: { fontFamily: FONT, fontSize: 13, color: FAINT },
    },
  ]
}

function panelTitle(text: string, { left, top }: Pick<Place, 'left' | 'top'>): TitleComponentOption {
  return { text, padding: 0, left: left + TITLE_LEFT, top: top + 12, textStyle: { ...TEXT, fontSize: 15 } }
}

function notesOf({ title, rows }: Notes, place: { left: number; top: number }): TitleComponentOption[] {
  const part = { fontSize: 13, lineHeight: NOTE_HEIGHT }
  return [
    panelTitle(title, place),
    {
      text: rows.map(([name, value]) => `{name|${name}}{value|${value}}`).join('\n'),
      padding: 0,
      left: place.left + TITLE_LEFT,
      top: place.top + 42,
      textStyle: {
        ...TEXT,
        fontSize: 13,
        fontWeight: 'normal',
        rich: { name: { ...part, color: FAINT, width: NOTE_NAME_WIDTH }, value: { ...part, color: INK } },
      },
    },
  ]
}

function valuesOf(lines: readonly ChartLine[], coordinate: 0 | 1): number[] {
  return lines.flatMap(({ points }) => points.map((point) => point[coordinate]))
}

function axisOption(gridIndex: number, axis: Axis, values: readonly number[], nameGap: number) {
  const { min, max, ticks } = scaleOf(axis, values)
  const marked = ticks === undefined ? {} : { customValues: [...ticks] }
  return {
    ...(axis.log === true ? { type: 'log' as const } : { type: 'value' as const }),
    gridIndex,
    name: axis.name,
    nameGap,
    nameLocation: 'middle' as const,
    nameTextStyle: { fontSize: 12.5, color: INK, fontFamily: FONT },
    min,
    ...(max === undefined ? {} : { max }),
    // Whole numbers get no marks between them: there is no half host.
    minInterval: values.every(Number.isInteger) ? 1 : 0,
    axisLine: { show: true, lineStyle: { color: FAINT } },
    axisTick: { show: true, ...marked },
    axisLabel: { fontSize: 11.5, color: FAINT, fontFamily: FONT, hideOverlap: true, ...marked },
    splitLine: { lineStyle: { color: GRID_LINES } },
  }
}

interface Place {
  readonly left: number
  readonly top: number
  readonly plot: { readonly left: number; readonly top: number; readonly width: number; readonly height: number }
  readonly legend: readonly { readonly name: string; readonly left: number; readonly top: number }[]
}

interface Layout {
  readonly width: number
  readonly height: number
  /** Place of each panel. */
  readonly places: readonly Place[]
  readonly notes: { readonly left: number; readonly top: number } | undefined
}

const HEADING = 74
const COLUMN = 580
/** Width of a panel that is alone. */
const ALONE = 760
const TITLE_LEFT = 24
const PLOT = { left: 76, right: 30, height: 220 } as const
const LEGEND_TOP = 38
const LEGEND_ROW = 19
/** Room for the labels and the name of the x axis, and air. */
const BELOW_PLOT = 70
/** Width of a line's mark, and the gap to the next entry. */
const LEGEND_MARK = 32
const LEGEND_GAP = 16
/** Width of a 12-pixel letter, on average: wide, since the reader's font may be wider than Helvetica. */
const LETTER = 6.2

/** Places everything, in pixels: panels in two columns, each below its title and its legend. */
function layOut(panels: readonly Panel[], has: { heading: boolean; notes: boolean }): Layout {
  const cells = panels.length + (has.notes ? 1 : 0)
  const columns = Math.min(2, cells)
  const column = columns === 1 ? ALONE : COLUMN
  const legends = panels.map((panel) => legendOf(panel, column - TITLE_LEFT - PLOT.right))
  const places: Place[] = []
  let notes: Layout['notes']
  let top = has.heading ? HEADING : 0
  for (let first = 0; first < cells; first += columns) {
    // Plots of a row are level, whatever is above them.
    const legendRows = Math.max(0, ...legends.slice(first, first + columns).map(({ rows }) => rows))
    const plotTop = top + LEGEND_TOP + legendRows * LEGEND_ROW + 10
    for (let cell = first; cell < Math.min(first + columns, cells); cell++) {
      const left = (cell - first) * column
      const legend = legends[cell]
      if (legend === undefined) {
        notes = { left, top }
        continue
      }
      places.push({
        left,
        top,
        plot: { left: left + PLOT.left, top: plotTop, width: column - PLOT.left - PLOT.right, height: PLOT.height },
        legend: legend.entries.map((entry) => ({
          name: entry.name,
          left: left + TITLE_LEFT + entry.left,
          top: top + LEGEND_TOP + entry.row * LEGEND_ROW,
        })),
      })
    }
    top = plotTop + PLOT.height + BELOW_PLOT
  }
  return { width: columns * column, height: top, places, notes }
}

interface Legend {
  readonly rows: number
  readonly entries: readonly { readonly name: string; readonly left: number; readonly row: number }[]
}

/**
 * Legend of a panel: entries stand one after the other if a row holds them all, else in columns. A line that is alone needs
 * none.
 */
function legendOf({ lines }: Panel, width: number): Legend {
  const names = [...new Set(lines.map(({ name }) => name))]
  if (names.length < 2) return { rows: 0, entries: [] }
  const widths = names.map((name) => LEGEND_MARK + LETTER * name.length + LEGEND_GAP)
  const lefts = widths.map((_, i) => widths.slice(0, i).reduce((sum, each) => sum + each, 0))
  if (lefts.at(-1)! + widths.at(-1)! <= width + LEGEND_GAP) {
    return { rows: 1, entries: names.map((name, i) => ({ name, left: lefts[i]!, row: 0 })) }
  }
  const widest = Math.max(...widths)
  const columns = Math.max(1, Math.floor((width + LEGEND_GAP) / widest))
  const entries = names.map((name, i) => ({ name, left: (i % columns) * widest, row: Math.floor(i / columns) }))
  return { rows: Math.ceil(names.length / columns), entries }
}

const FILLED = ['circle', 'rect', 'triangle', 'diamond'] as const
const HOLLOW = ['emptyCircle', 'emptyRect', 'emptyTriangle', 'emptyDiamond'] as const
const SYMBOLS = [...FILLED, ...HOLLOW] as const
/** Patterns of dashed lines: pixels drawn and left out. */
const DASHES = [
  [7, 4],
  [2, 3],
  [10, 3, 2, 3],
  [12, 5],
] as const

interface LineStyle {
  readonly colour: string
  readonly symbol: string
  readonly dashes: readonly number[] | 'solid'
}

/**
 * Styles that tell lines apart: by colour, by the marks at their points, and references by their dashes. They go by name: a
 * line that is in several panels looks alike in all, and unlike all that share a panel with it.
 */
export function lineStyles(panels: readonly Panel[]): ReadonlyMap<string, LineStyle> {
  const styles = new Map<string, LineStyle>()
  /** Place of each line so far, among the solid ones or among the dashed. */
  const places = new Map<string, number>()
  for (const line of panels.flatMap(({ lines }) => lines)) {
    if (styles.has(line.name)) continue
    const taken = new Set(rivals(line, panels).map(({ name }) => places.get(name)))
    let place = 0
    while (taken.has(place)) place++
    places.set(line.name, place)
    styles.set(line.name, line.dashed === true ? dashedStyle(line, place) : solidStyle(line, place))
  }
  return styles
}

function rivals({ name, dashed = false }: ChartLine, panels: readonly Panel[]): ChartLine[] {
  return panels
    .filter(({ lines }) => lines.some((line) => line.name === name))
    .flatMap(({ lines }) => lines.filter((line) => (line.dashed ?? false) === dashed))
}

function solidStyle({ colour, symbols }: ChartLine, place: number): LineStyle {
  return {
    colour: colour ?? LINE_COLOURS[place % LINE_COLOURS.length]!,
    symbol: symbols === true ? SYMBOLS[place % SYMBOLS.length]! : 'none',
    dashes: 'solid',
  }
}

function dashedStyle({ colour, symbols }: ChartLine, place: number): LineStyle {
  return {
    colour: colour ?? FAINT,
    symbol: symbols === true ? HOLLOW[place % HOLLOW.length]! : 'none',
    dashes: DASHES[place % DASHES.length]!,
  }
}

interface Scale {
  readonly min: number
  /** Greatest value. Undefined, as ticks: the drawing library finds round numbers by itself on linear axes. */
  readonly max: number | undefined
  readonly ticks: readonly number[] | undefined
}

/** Marks in a decade, from dense to sparse: the first that are not too many are taken. */
const DECADES = [[1, 1.2, 1.5, 2, 3, 4, 5, 7], [1, 2, 5], [1]] as const
const TICKS_MAX = 10

/**
 * Scale of an axis: from where to where it goes, and where it is marked, as far as its panel leaves that open.
 * @param values all that the lines have on this axis
 */
export function scaleOf({ min, max, log = false }: Axis, values: readonly number[]): Scale {
  if (!log) return { min: min ?? 0, max, ticks: undefined }
  const positive = values.filter((value) => value > 0)
  const low = min ?? Math.min(...(positive.length === 0 ? [1] : positive))
  const high = Math.max(max ?? Math.max(low, ...positive), low * 1.01)
  for (const steps of DECADES) {
    const marks = marksAround(low, high, steps)
    const from = min ?? marks.findLast((mark) => mark <= low)!
    const to = max ?? marks.find((mark) => mark >= high)!
    const ticks = marks.filter((mark) => mark >= from && mark <= to)
    if (ticks.length <= TICKS_MAX || steps.length === 1) return { min: from, max: to, ticks }
  }
  throw new RangeError('the last decade of a logarithmic axis has only one tick')
}

/** Marks from the decade of the lowest value to the one above the highest. */
function marksAround(low: number, high: number, steps: readonly number[]): number[] {
  const first = Math.floor(Math.log10(low))
  const decades = Math.floor(Math.log10(high)) + 2 - first
  return Array.from({ length: decades }, (_, i) => steps.map((step) => Number(`${step}e${first + i}`))).flat()
}

/** Shift that centres text: half of what digits and capitals rise above the line they stand on, in most fonts. */
const CENTRED = 'dy="0.36em"'

/**
 * Rids a picture of what echarts writes for browsers: what a mouse does above it, ids that count the pictures of the process,
 * and a way to centre text that other readers of SVG do not know (librsvg, some editors). White, which has two names in it,
 * gets one.
 */
function portableSvg(svg: string, id: string): string {
  return `${svg
    .replace(/<style\s*>.*?<\/style>\n?/su, '')
    .replaceAll(/ (?:class|pointer-events|ecmeta_\w+)="[^"]*"/gu, '')
    .replaceAll('dominant-baseline="central"', CENTRED)
    .replaceAll('="#fff"', `="${PAPER_COLOUR}"`)
    .replaceAll(/(id="|url\(#)zr\d+-/gu, `$1${id}-`)
    .trim()}\n`
}
