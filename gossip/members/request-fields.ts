/**
 * Request metrics in the tail of a load report (load-report-codec.ts). Peers relay the tail unchanged.
 * Numbers are on logarithmic scales.
 *
 *     tail      counts of the node │ flags 1 byte │ meanMs 2 bytes │ services
 *     counts    inFlight 2 bytes │ responseMs 2 bytes │ rate 2 bytes │ precision 1 byte
 *     flags     bits 0…3: number of services; bit 4: complete; bit 5: the first service has the counts of the node, and omits them
 *     service   key 2 bytes │ connections 2 bytes │ stalled 1 byte │ persistence 1 byte, linear │ counts
 */
import type { RequestCounts, RequestFigures, ServiceCounts } from '../types.ts'

export const REQUEST_BYTES = 7
/** The most services that one report lists. They take 91 of the tail's 127 bytes. */
export const LISTED_SERVICES_MAX = 7
const SERVICE_BYTES = 6
const COUNT_MASK = 0x0f
const COMPLETE = 0x10
const SAME_COUNTS = 0x20
/** Two bytes cover 0.001 to 4 million in steps of 0.03 %, and one byte covers 0 to 65,000 in steps of 4 %. */
const FINE = { unit: 0.001, steps: 2_048, max: 0xffff }
const COARSE = { unit: 1, steps: 16, max: 0xff }
type Scale = typeof FINE

export function encodeRequests(figures: RequestFigures): Uint8Array {
  const { detail } = figures
  const own = countBytes(figures)
  if (detail === undefined) return Uint8Array.from(own)
  const services = detail.services.slice(0, LISTED_SERVICES_MAX)
  const isComplete = detail.isComplete && services.length === detail.services.length
  const mean = encode(detail.meanMs, FINE)
  const bytes = [...own, services.length | (isComplete ? COMPLETE : 0), mean >> 8, mean]
  services.forEach((service, i) => {
    const { key, stalled, persistence } = service
    const connections = encode(service.connections, FINE)
    const counts = countBytes(service)
    bytes.push(key >> 8, key, connections >> 8, connections, encode(stalled, COARSE), Math.round(persistence * 0xff))
    if (i === 0 && counts.every((byte, at) => byte === own[at])) bytes[REQUEST_BYTES]! |= SAME_COUNTS
    else bytes.push(...counts)
  })
  return Uint8Array.from(bytes)
}

/** Any byte values decode to finite, non-negative numbers. A truncated list of services is ignored. */
export function decodeRequests(bytes: Uint8Array): RequestFigures {
  const figures: RequestFigures = countsAt(bytes, 0)
  let at = REQUEST_BYTES + 3
  if (bytes.length < at) return figures
  const flags = bytes[REQUEST_BYTES]!
  const services: ServiceCounts[] = []
  for (let i = 0; i < (flags & COUNT_MASK); i++) {
    const isSame = i === 0 && (flags & SAME_COUNTS) !== 0
    const end = at + SERVICE_BYTES + (isSame ? 0 : REQUEST_BYTES)
    if (end > bytes.length) return figures
    const { inFlight, responseMs, rate, precision } = isSame ? figures : countsAt(bytes, at + SERVICE_BYTES)
    const [key, connections] = [wordAt(bytes, at), decode(wordAt(bytes, at + 2), FINE)]
    const [stalled, persistence] = [decode(bytes[at + 4]!, COARSE), bytes[at + 5]! / 0xff]
    services.push({ key, inFlight, responseMs, rate, precision, connections, stalled, persistence })
    at = end
  }
  figures.detail = {
    services,
    isComplete: (flags & COMPLETE) !== 0,
    meanMs: decode(wordAt(bytes, REQUEST_BYTES + 1), FINE),
  }
  return figures
}

function countBytes({ inFlight, responseMs, rate, precision }: RequestCounts): number[] {
  const [first, second, third] = [encode(inFlight, FINE), encode(responseMs, FINE), encode(rate, FINE)]
  return [first >> 8, first, second >> 8, second, third >> 8, third, encode(precision, COARSE)]
}

function countsAt(bytes: Uint8Array, at: number): RequestCounts {
  return {
    inFlight: decode(wordAt(bytes, at), FINE),
    responseMs: decode(wordAt(bytes, at + 2), FINE),
    rate: decode(wordAt(bytes, at + 4), FINE),
    precision: decode(bytes[at + 6]!, COARSE),
  }
}

function wordAt(bytes: Uint8Array, at: number): number {
  return (bytes[at]! << 8) | bytes[at + 1]!
}

function encode(value: number, { unit, steps, max }: Scale): number {
  return value > 0 ? Math.min(max, Math.round(steps * Math.log2(1 + value / unit))) : 0
}

function decode(code: number, { unit, steps }: Scale): number {
  return unit * (2 ** (code / steps) - 1)
}
