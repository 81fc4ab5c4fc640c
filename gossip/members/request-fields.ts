/**
 * Request metrics in the tail of a load report (load-report-codec.ts). Older releases relay the tail unchanged and use
 * the report's flow count.
 *
 *     inFlight 2 bytes │ responseMs 2 bytes │ rate 2 bytes │ precision 1 byte        each on a logarithmic scale
 */
import type { RequestFigures } from '../types.ts'

export const REQUEST_BYTES = 7
/** Two bytes cover 0.001 to 4 million in steps of 0.03 %, and one byte covers 0 to 65,000 in steps of 4 %. */
const FINE = { unit: 0.001, steps: 2_048, max: 0xffff }
const COARSE = { unit: 1, steps: 16, max: 0xff }
type Scale = typeof FINE

export function encodeRequests({ inFlight, responseMs, rate, precision }: RequestFigures): Uint8Array {
  const first = encode(inFlight, FINE)
  const second = encode(responseMs, FINE)
  const third = encode(rate, FINE)
  return Uint8Array.of(first >> 8, first, second >> 8, second, third >> 8, third, encode(precision, COARSE))
}

/** Any byte values decode to finite, non-negative numbers. */
export function decodeRequests(bytes: Uint8Array): RequestFigures {
  const word = (i: number): number => decode((bytes[i]! << 8) | bytes[i + 1]!, FINE)
  return { inFlight: word(0), responseMs: word(2), rate: word(4), precision: decode(bytes[6]!, COARSE) }
}

function encode(value: number, { unit, steps, max }: Scale): number {
  return value > 0 ? Math.min(max, Math.round(steps * Math.log2(1 + value / unit))) : 0
}

function decode(code: number, { unit, steps }: Scale): number {
  return unit * (2 ** (code / steps) - 1)
}
