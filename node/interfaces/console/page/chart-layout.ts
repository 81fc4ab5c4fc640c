/** Scales the series of a line chart (chart.ts) and builds their SVG paths. Pure. */
export const HEIGHT = 100

type Values = readonly (number | null)[]

/**
 * @param topMin lowest top of the y axis, so that values near zero do not fill the chart
 * @returns the highest value, and one SVG path per series
 */
export function layOutChart(series: readonly Values[], topMin: number): { peak: number; paths: string[] } {
  const peak = Math.max(0, ...series.flat().filter((value) => value !== null))
  return { peak, paths: series.map((values) => lineOf(values, Math.max(peak, topMin))) }
}

/** Builds the SVG path of a series, with gaps where data is missing. */
function lineOf(values: Values, top: number): string {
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
