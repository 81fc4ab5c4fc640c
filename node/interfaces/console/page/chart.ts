/** Line chart of the history. The pointer or the arrow keys select the time whose values are shown. */
import { h } from 'preact'
import { useState } from 'preact/hooks'
import { duration } from '../../../base/format.ts'
import { HEIGHT, layOutChart } from './chart-layout.ts'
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
  /** Lowest top of the y axis. It is at least ten times the smallest value that `text` shows. */
  topMin: number
}

export function Chart({ title, series, stepMs, endMs, text, topMin }: ChartProps): View {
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
  const { peak, paths } = layOutChart(
    series.map(({ values }) => values),
    topMin,
  )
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
      series.map(({ name }, index) => h('path', { key: name, class: `line${index}`, d: paths[index] })),
      at !== undefined && h('path', { class: 'cursor', d: `M${shown} 0V${HEIGHT}` }),
    ),
    h(
      'div',
      { class: 'axis' },
      h('span', null, `${duration(count * stepMs)} ago`),
      h('span', null, `max ${text(peak)}`),
    ),
  )
}

function valueText(value: number | null | undefined, text: (value: number) => string): string {
  return value === null || value === undefined ? '–' : text(value)
}
