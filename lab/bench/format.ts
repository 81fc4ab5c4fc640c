/** Number formats for tables and progress lines. */

export type Format = (value: number) => string

/** Fixed number of decimals, followed by an optional unit. @param scale factor from the measured unit to the shown one */
export function fixed(digits: number, unit = '', scale = 1): Format {
  return (value) => `${(value * scale).toFixed(digits)} ${unit}`.trim()
}

/** Integer with thousands separators. */
export const count: Format = (value) => Math.round(value).toLocaleString('en-US')
export const perSecond: Format = (value) => `${count(value)}/s`
export const percent: Format = (share) => fixed(share < 0.1 ? 1 : 0, '%', 100)(share)
export const percentOfCore = fixed(2, '%', 100)
export const ratio = fixed(3)
/** Formats bytes per second. */
export const gigabits = fixed(2, 'Gbit/s', 8e-9)
