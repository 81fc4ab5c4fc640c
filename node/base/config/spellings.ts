/**
 * Accepts unambiguous spellings of values, such as `TCP`, `"5432"` and `yes`, as templates and other tools write them.
 * The schema decides what each key expects. Only text that the schema would reject is rewritten. Pure.
 */
import { z } from 'zod'
import { bare } from './keys.ts'

/** Less than a payload or argument may have, so that one which is too long is never trimmed to fit. */
const TEXT_BYTES_MAX = 1_024
/** Excludes `010`, which may be octal, and `1.000`, which may be one thousand. */
const DECIMAL = /^(?![1-9]\d{0,2}\.000$)-?(?:0|[1-9]\d{0,14})(?:\.\d+)?$/u

export type Mapping = Readonly<Record<string, unknown>>

export function isMapping(value: unknown): value is Mapping {
  return typeof value === 'object' && value !== null && Object.getPrototypeOf(value) === Object.prototype
}

/** Returns a copy of `value` in the spelling that the schema accepts. Invalid values are left for it to report. */
export function withStandardSpelling(schema: unknown, value: unknown): unknown {
  if (typeof value !== 'string') return mapChildren(schema, value, withStandardSpelling)
  const type = bare(schema)
  if (!(type instanceof z.ZodType) || Buffer.byteLength(value) > TEXT_BYTES_MAX) return value
  const text = value.replaceAll(/^[ \t]+|(?<![ \t])[ \t]+$/gu, '')
  const meant = meaningOf(type, text)
  if (meant !== undefined) return meant
  return text !== value && !type.safeParse(value).success && type.safeParse(text).success ? text : value
}

function meaningOf(type: unknown, text: string): unknown {
  if (type instanceof z.ZodString) return undefined
  if (type instanceof z.ZodNumber) return DECIMAL.test(text) ? Number(text) : undefined
  if (type instanceof z.ZodUnion)
    return type.options.map((one) => meaningOf(one, text)).find((one) => one !== undefined)
  const word = text.toLowerCase()
  if (type instanceof z.ZodBoolean) {
    return ['true', 'yes', 'on'].includes(word) || (['false', 'no', 'off'].includes(word) ? false : undefined)
  }
  const names = type instanceof z.ZodEnum ? type.options : type instanceof z.ZodLiteral ? [...type.values] : []
  return names.find((name) => String(name).toLowerCase() === word)
}

/** Maps the items or keys of a value, each with its schema. A recursion through it is no deeper than the schema. */
export function mapChildren(
  schema: unknown,
  value: unknown,
  map: (schema: unknown, child: unknown) => unknown,
): unknown {
  if (Array.isArray(value)) {
    const item = itemSchemaOf(schema)
    return item === undefined ? value : value.map((child) => map(item, child))
  }
  if (!isMapping(value)) return value
  const type = bare(schema)
  if (!(type instanceof z.ZodObject || type instanceof z.ZodRecord)) return value
  const schemaOf = (key: string): unknown => (type instanceof z.ZodObject ? type.shape[key] : type.valueType)
  return Object.fromEntries(Object.entries(value).map(([key, child]) => [key, map(schemaOf(key), child)]))
}

/** Returns undefined if the schema accepts no list. */
export function itemSchemaOf(schema: unknown): z.core.$ZodType | undefined {
  const type = bare(schema)
  return (type instanceof z.ZodUnion ? type.options : [type]).find((one) => one instanceof z.ZodArray)?.element
}
