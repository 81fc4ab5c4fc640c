/** Line chart of the history. The pointer or the arrow keys select the time whose values are shown. */
import { h } from 'preact'
import { useState } from 'preact/hooks'
import { duration } from '../../format.ts'
import type { View } from './parts.ts'

export interface Series {
  name: string
  /** Values, oldest first; null where data is missing. */
  values: readonly (number | null)[]
}

interface ChartProps {
  title: string
  series: readonly Series[]
  stepMs: number
  /** Time of the latest value, in Unix milliseconds. */
  endMs: number
  text: (value: number) => string
}

const HEIGHT = 100

export function Chart({ title, series, stepMs, endMs, text }: ChartProps): View {
  const [at, setAt] = useState<number | undefined>(undefined)
  const count = Math.max(...series.map(({ values }) => values.length))
  const known = series.flatMap(({ values }) => values.filter((value) => value !== null))
  if (known.length < 2) {
    return h(
      'figure',
      { class: 'chart' },
      h('figcaption', null, title),
      h('p', { class: 'quiet' }, 'Not enough data yet. One point is recorded per minute.'),
    )
  }
  const top = Math.max(...known) || 1
  const shown = Math.min(count - 1, at ?? count - 1)
  const time = new Date(endMs - (count - 1 - shown) * stepMs).toLocaleTimeString('en-GB', {
    hour: '2-digit',
    minute: '2-digit',
  })
  const follow = (event: PointerEvent): void => {
    const { left, width } = (event.currentTarget as Element).getBoundingClientRect()
    setAt(Math.max(0, Math.min(count - 1, Math.round(((event.clientX - left) / width) * (count - 1)))))
  }
  const step = (event: KeyboardEvent): void => {
    const by = { ArrowLeft: -1, ArrowRight: 1, PageUp: -60, PageDown: 60 }[event.key]
    if (by === undefined) return
    event.preventDefault()
    setAt(Math.max(0, Math.min(count - 1, shown + by)))
  }
  return h(
    'figure',
    { class: 'chart' },
    h(
      'figcaption',
      null,
      title,
      h(
        'span',
        { class: 'reading' },
        h('time', null, at === undefined ? 'now' : time),
        series.map(({ name, values }, index) =>
          h('span', { key: name, class: `line${index}` }, ` ${name} `, h('b', null, valueText(values[shown], text))),
        ),
      ),
    ),
    h(
      'svg',
      {
        viewBox: `0 0 ${Math.max(1, count - 1)} ${HEIGHT}`,
        preserveAspectRatio: 'none',
        tabIndex: 0,
        role: 'slider',
        'aria-label': `${title} over ${duration(count * stepMs)}`,
        'aria-valuemin': 0,
        'aria-valuemax': count - 1,
        'aria-valuenow': shown,
        'aria-valuetext': `${time}: ${series.map(({ name, values }) => `${name} ${valueText(values[shown], text)}`).join(', ')}`,
        onPointerMove: follow,
        onPointerLeave: () => setAt(undefined),
        onKeyDown: step,
      },
      series.map(({ name, values }, index) => h('path', { key: name, class: `line${index}`, d: lineOf(values, top) })),
      at !== undefined && h('path', { class: 'cursor', d: `M${shown} 0V${HEIGHT}` }),
    ),
    h(
      'div',
      { class: 'axis' },
      h('span', null, `${duration(count * stepMs)} ago`),
      h('span', null, `max ${text(top)}`),
    ),
  )
}

function valueText(value: number | null | undefined, text: (value: number) => string): string {
  return value === null || value === undefined ? '–' : text(value)
}

/** Builds the SVG path of a series, with gaps where data is missing. */
function lineOf(values: readonly (number | null)[], top: number): string {
  let isDown = false
  let path = ''
  for (const [x, value] of values.entries()) {
    if (value === null) {
      isDown = false
      continue
    }
    path += `${isDown ? 'L' : 'M'}${x} ${(HEIGHT - (value / top) * (HEIGHT - 4) - 2).toFixed(1)}`
    isDown = true
  }
  return path
}
