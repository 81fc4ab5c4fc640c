/**
 * Reads the text that a user typed, in a file, flag or variable, by the type of its key. `1.10` is a number for
 * `tolerance` and text for a label, and `no` is a boolean only for a boolean key. A text with one evident meaning gets
 * that meaning, and a text with two is refused. The schema reports all other invalid values. Pure.
 */
import { z } from 'zod'
import { bare } from './keys.ts'
import { numberText, readingsOf } from './numbers.ts'

/** Less than a payload or argument may have, so that one which is too long is never trimmed to fit. */
const TRIMMED_BYTES_MAX = 1_024
const BOOLEANS = new Map(Object.entries({ true: true, yes: true, on: true, false: false, no: false, off: false }))

export type Mapping = Readonly<Record<string, unknown>>

export function isMapping(value: unknown): value is Mapping {
  return typeof value === 'object' && value !== null && Object.getPrototypeOf(value) === Object.prototype
}

/** Takes the place of a text that must not be guessed at. No schema accepts it, and its error has this remedy. */
export class Ambiguous {
  readonly text: string
  readonly remedy: string

  constructor(text: string, remedy: string) {
    this.text = text
    this.remedy = remedy
  }
}

/** The key that a value belongs to. The items of a list have the name of the list. */
export interface Slot {
  name: string
  /** Undefined for an unknown key. */
  schema: z.core.$ZodType | undefined
}

/** The schemas of which a value must match one. */
function typesOf({ schema }: Slot): readonly unknown[] {
  const type = bare(schema)
  return type instanceof z.ZodUnion ? type.options.map(bare) : [type]
}

export function keySlot(parent: Slot, name: string): Slot {
  const schemas = typesOf(parent).map((type) => {
    if (type instanceof z.ZodRecord) return type.valueType
    return type instanceof z.ZodObject && Object.hasOwn(type.shape, name) ? type.shape[name] : undefined
  })
  return { name, schema: schemas.find(Boolean) }
}

export function itemSlot(list: Slot): Slot {
  return { name: list.name, schema: typesOf(list).find((type) => type instanceof z.ZodArray)?.element }
}

export function takesNumber(slot: Slot): boolean {
  return typesOf(slot).some((type) => type instanceof z.ZodNumber)
}

/** Reads every text in a tree of values, such as those of flags. */
export function readTexts(slot: Slot, value: unknown): unknown {
  if (typeof value === 'string') return readTyped(slot, value)
  if (slot.schema === undefined) return value
  if (Array.isArray(value)) return value.map((item) => readTexts(itemSlot(slot), item))
  if (!isMapping(value)) return value
  return Object.fromEntries(Object.entries(value).map(([key, child]) => [key, readTexts(keySlot(slot, key), child)]))
}

export function readTyped(slot: Slot, typed: string): unknown {
  const { schema } = slot
  if (schema === undefined || Buffer.byteLength(typed) > TRIMMED_BYTES_MAX) return typed
  const accepts = (value: unknown): boolean => z.safeParse(schema, value).success
  const text = typed.trim()
  for (const type of typesOf(slot)) {
    const meant = type instanceof z.ZodNumber ? readNumber(slot.name, type, text, accepts) : readWord(type, text)
    if (meant !== undefined) return meant
  }
  return text !== typed && !accepts(typed) && accepts(text) ? text : typed
}

function readWord(type: unknown, text: string): unknown {
  if (type instanceof z.ZodBoolean) return BOOLEANS.get(text.toLowerCase())
  const words = type instanceof z.ZodEnum ? type.options : type instanceof z.ZodLiteral ? [...type.values] : []
  return words.find((word) => String(word).toLowerCase() === text.toLowerCase())
}

/** Chooses between two readings by the range of the key: `tolerance: 1.125` cannot mean 1125. */
function readNumber(name: string, type: z.ZodNumber, text: string, accepts: (value: number) => boolean): unknown {
  // `25,465` is two ports, and not 25465.
  if (/ports?$/iu.test(name) && /^\d+[,\s]+\d[\d,\s]*$/u.test(text))
    return new Ambiguous(text, 'write one port without a separator; a service lists several as ports: [80, 443]')
  if (/^[\d.,]+ ?%$/u.test(text)) return new Ambiguous(text, 'write a number without %, such as 0.05 for 5%')
  const unitMs = name.endsWith('Ms') ? 1 : name.endsWith('Seconds') ? 1_000 : undefined
  const readings = readingsOf(text, unitMs)
  const [grouped, decimal] = readings as [number, number?]
  const hasUnit = /[a-z]$/u.test(text)
  // Programs print integers as `1.000`, but nobody writes an integer with a decimal comma.
  if (decimal === undefined || (type.format === 'safeint' && text.includes(',') && !hasUnit)) return grouped
  if (!accepts(decimal)) return accepts(grouped) ? grouped : undefined
  const both = readings.map(numberText).join(' or ')
  if (accepts(grouped)) return new Ambiguous(text, `write ${both}, because it can mean either`)
  // `timeoutMs: 120.000` is more likely a time that is too long than 120 ms.
  if (unitMs === undefined || hasUnit) return decimal
  return new Ambiguous(text, `it can mean ${both}; write the number without a separator, and at most ${type.maxValue}`)
}

const ESCAPED: Readonly<Record<string, string>> = { r: '\r', n: '\n', t: '\t', 0: '\0', '\\': '\\' }
const ESCAPE = /\\(?:[rnt\\]|0(?!\d)|x[0-7][\da-fA-F])/gu
/** What a path, a pattern or JSON text is unlikely to contain: CRLF, a byte in hex, or a terminator. */
const EVIDENT_ESCAPE = /\\(?:r\\n|x[\da-fA-F]{2}|[rn0]$)/u
const POSSIBLE_ESCAPE = /\\(?:[rnt\\0]|x[\da-fA-F]{2}|u[\da-fA-F]{4})/u
const ESCAPE_REMEDY = String.raw`put it in double quotes, where \n is a line feed and \\ is a backslash; binary data needs the hex key`

/** Reads a payload that is not in double quotes, where YAML leaves `\r\n` as four characters. */
export function readEscapes(text: string): string | Ambiguous {
  if (!POSSIBLE_ESCAPE.test(text)) return text
  if (!EVIDENT_ESCAPE.test(text) || text.replaceAll(ESCAPE, '').includes('\\'))
    return new Ambiguous(text, ESCAPE_REMEDY)
  return text.replaceAll(ESCAPE, (one) => ESCAPED[one[1]!] ?? String.fromCharCode(Number.parseInt(one.slice(2), 16)))
}
