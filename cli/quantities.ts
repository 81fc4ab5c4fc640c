/** Parsers for flag values: durations (`500ms`, `1.5min`), fractions (`2%`, `0.02`) and integers (`1000`, `1_000`). */
import { UNITS_MS } from '../node/base/config/numbers.ts'
import { NodeError } from '../node/base/errors.ts'

/**
 * Parses a duration. Like all parsers below, throws NodeError E_USAGE with the flag, the value and the expected format.
 */
export function milliseconds(flag: string, text: string): number {
  const [, number, unit] = /^(\d+(?:\.\d+)?)\s*([a-z]+)$/u.exec(text) ?? []
  const scale = unit === undefined ? undefined : UNITS_MS.get(unit)
  if (number === undefined || scale === undefined)
    throw wrong(flag, text, 'a duration with a unit, such as 500ms, 2s or 1min')
  return Number(number) * scale
}

/** Parses a duration, or `none` as Infinity. */
export function timeLimit(flag: string, text: string): number {
  return text === 'none' ? Infinity : milliseconds(flag, text)
}

/** Parses a fraction between 0 and 1. */
export function share(flag: string, text: string): number {
  const [, number, percent] = /^(\d+(?:\.\d+)?)\s*(%?)$/u.exec(text) ?? []
  if (number === undefined) throw wrong(flag, text, 'a percentage or fraction, such as 2% or 0.02')
  return percent === '%' ? Number(number) / 100 : Number(number)
}

export function wholeNumber(flag: string, text: string): number {
  if (!/^\d+(?:_\d+)*$/u.test(text)) throw wrong(flag, text, 'an integer')
  return Number(text.replaceAll('_', ''))
}

/** Parses an integer from 1 to `most`. */
export function countUpTo(flag: string, text: string, most: number): number {
  const value = wholeNumber(flag, text)
  if (value >= 1 && value <= most) return value
  throw wrong(flag, text, `an integer from 1 to ${most}`)
}

/** Parses a comma-separated list of names, or `all`. */
export function namesOf<Name extends string>(flag: string, text: string, names: readonly Name[]): Name[] {
  if (text === 'all') return [...names]
  return text.split(',').map((name) => {
    const known = names.find((each) => each === name.trim())
    if (known === undefined) throw wrong(flag, name.trim(), `one or more of ${names.join(', ')}, or all`)
    return known
  })
}

function wrong(flag: string, text: string, right: string): NodeError {
  const comma = /^\d+,\d/u.test(text) ? ', without a comma' : ''
  return new NodeError('E_USAGE', `--${flag} is ${JSON.stringify(text)}`, { remedy: `use ${right}${comma}` })
}
