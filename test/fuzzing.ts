/** Seeded mutations of valid inputs, and the loop that feeds them to a parser. `FUZZ_SEED` and `FUZZ_COUNT` set a run. */
import { expect } from 'vitest'
import { below, pick } from '../lab/harness/mutations.ts'
import { mulberry32 } from '../lab/load/load.ts'
import { errnoOf } from '../node/base/errors.ts'

export const SEED = Number(process.env['FUZZ_SEED'] ?? 20_261)
export const COUNT = Number(process.env['FUZZ_COUNT'] ?? 5_000)

type Random = () => number

export interface Parser {
  /** Inputs that the parser accepts. Together, they should have every optional field. */
  valid: readonly Uint8Array[]
  /** Returns whether the parser has accepted the bytes, and asserts what must hold of its result. */
  parse: (bytes: Uint8Array) => boolean | Promise<boolean>
  /** The encoding, if it is structured and not JSON. */
  codec?: { decode: (bytes: Uint8Array) => unknown; encode: (value: unknown) => Uint8Array }
}

export const json = (value: unknown): Buffer => Buffer.from(JSON.stringify(value))
export const textOf = (bytes: Uint8Array): string => Buffer.from(bytes).toString()

/** Returns undefined if the bytes are not JSON. */
export function fromJson(bytes: Uint8Array): unknown {
  try {
    return JSON.parse(textOf(bytes))
  } catch {
    return undefined
  }
}

/** Numbers at the edges of what one, two and four bytes can say. */
const EDGES = ['00', '01', '7f', '80', 'ff', '0000', '00ff', 'ffff', 'c00c', '00000000', '7fffffff', 'ffffffff']
const BYTES = EDGES.map((hex) => Buffer.from(hex, 'hex'))

/** Copy of a message in which one thing is wrong, now and then some more. */
export function damaged(original: Uint8Array, random: Random): Uint8Array {
  let bytes = Buffer.from(original)
  do {
    const at = below(random, bytes.length + 1)
    const way = below(random, 6)
    if (way === 0 && at < bytes.length) bytes[at]! ^= 1 << below(random, 8)
    else if (way === 1) bytes = bytes.subarray(0, at)
    else if (way === 2) bytes = Buffer.concat([bytes.subarray(0, at), bytes.subarray(at + 1 + below(random, 8))])
    else if (way === 3)
      bytes = Buffer.concat([bytes, Uint8Array.from({ length: below(random, 40) }, () => below(random, 256))])
    else pick(random, BYTES).copy(bytes, at)
  } while (random() < 0.4)
  return bytes
}

const ODD_VALUES: readonly (readonly unknown[])[] = [
  [null, true, false, 0, -1, 0.5, 256, 65_536, 2 ** 32, 2 ** 53, 1e308],
  ['', '1', '__proto__', 'constructor', '\u001B[2J\n', '"; }', '\uD800', '::', '10.0.0.0/33', 'x'.repeat(2_000)],
  [[], [[]], [null], {}, { toString: 0 }, { length: 2 ** 32 }],
]

/** Returns a copy with one field removed, repeated or replaced. Damaged bytes rarely get past the syntax check. */
function reshaped(value: unknown, random: Random): unknown {
  const entries = typeof value === 'object' && value !== null ? Object.entries(value) : []
  if (entries.length === 0 || random() < 0.15) return pick(random, pick(random, ODD_VALUES))
  if (value instanceof Uint8Array) return damaged(value, random)
  const at = below(random, entries.length)
  const entry = entries[at]!
  const kind = below(random, 12)
  if (kind === 0) entries.splice(at, 1)
  else if (kind === 1) entries.push(...Array.from({ length: pick(random, [1, 70]) }, () => entry))
  else entry[1] = reshaped(entry[1], random)
  return Array.isArray(value) ? entries.map(([, one]) => one as unknown) : Object.fromEntries(entries)
}

/** Fails if the parser throws, rejects a valid input, or accepts nearly everything. */
export async function fuzz({ valid, parse, codec }: Parser, count = COUNT): Promise<void> {
  const random = mulberry32(SEED)
  const { decode, encode } = codec ?? { decode: fromJson, encode: json }
  const values = valid.map((bytes) => decode(bytes)).filter((value) => value !== undefined)
  expect(valid.length).toBeGreaterThan(0)
  for (const bytes of valid) expect(await parse(bytes), 'a valid input').toBe(true)
  let refused = 0
  for (let i = 0; i < count; i++) {
    const isReshaped = values.length > 0 && i % 3 === 0
    const bytes = isReshaped ? encode(reshaped(pick(random, values), random)) : damaged(pick(random, valid), random)
    try {
      if (!(await parse(bytes))) refused++
    } catch (error) {
      throw new Error(`FUZZ_SEED=${SEED}, number ${i}: ${Buffer.from(bytes).toString('hex')}`, { cause: error })
    }
  }
  expect(refused, 'refused').toBeGreaterThan(count / 20)
}

/** Returns whether `read` succeeds. It may fail only with this error code. */
export async function succeedsOr(code: string, read: () => unknown): Promise<boolean> {
  try {
    await read()
    return true
  } catch (error) {
    if (errnoOf(error) !== code) throw error
    return false
  }
}
