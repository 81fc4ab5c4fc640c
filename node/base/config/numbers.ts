/** Reads numbers as people type them: `1_000`, `1,000`, `0,05`, `1e3`, `0x50`, `080` or `1.5s`. Pure. */

export const UNITS_MS: ReadonlyMap<string, number> = new Map([
  ['us', 0.001],
  ['ms', 1],
  ['s', 1_000],
  ['m', 60_000],
  ['min', 60_000],
  ['h', 3_600_000],
  ['d', 86_400_000],
])

/** Longer than any number, and short enough for the patterns below. */
const CHARACTERS_MAX = 64
/** A leading zero does not mean octal, as in YAML 1.2. */
const DECIMAL = /^(?:[+-]?(?:\d+(?:_\d+)*(?:[.,]\d+|\.)?|\.\d+)(?:e[+-]?\d+)?|0x[\da-f]+|0o[0-7]+)$/iu
/** Groups of three digits. A fraction has another separator. */
const GROUPED = /^(?<whole>[+-]?[1-9]\d{0,2}([.,'’\p{Zs}])\d{3}(?:\2\d{3})*)(?:(?!\2)[.,](?<fraction>\d+))?$/u

/**
 * Returns what a text can mean. That is two numbers for `1.000` and `1,000`, of which the first is one thousand.
 * @param unitMs the unit of the result, if the text is a duration and may end in another unit
 */
export function readingsOf(text: string, unitMs?: number): number[] {
  if (text.length > CHARACTERS_MAX) return []
  const [, amount = '', unit = ''] = /^(.*\d)\s*([a-z]+)$/u.exec(text) ?? []
  const scale = UNITS_MS.get(unit)
  if (unitMs !== undefined && scale !== undefined) {
    // In binary arithmetic, 1.1 × 1000 is not 1100.
    return readingsOf(amount).map((one) => Number(((one * scale) / unitMs).toPrecision(15)))
  }
  const { whole, fraction = '0' } = GROUPED.exec(text)?.groups ?? {}
  return [
    ...(whole === undefined ? [] : [Number(`${whole.replaceAll(/[^\d-]/gu, '')}.${fraction}`)]),
    ...(DECIMAL.test(text) ? [Number(text.replaceAll('_', '').replace(',', '.'))] : []),
  ]
}

/** Writes a number so that it has one reading: 1.125 becomes `1.1250`. */
export function numberText(value: number): string {
  return GROUPED.test(String(value)) ? `${value}0` : String(value)
}
