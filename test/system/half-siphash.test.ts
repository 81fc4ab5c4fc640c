import { describe, expect, it } from 'vitest'
import { halfSipHash4, halfSipKey, sipKey } from '../../system/siphash.ts'

/** Reference HalfSipHash for any input length: 32-bit words, c rounds per block and d finalization rounds. */
function slowHalfSipHash(key: readonly [number, number], message: Uint8Array, c: number, d: number): number {
  const rotate = (x: number, bits: number): number => ((x << bits) | (x >>> (32 - bits))) >>> 0
  const v = [key[0], key[1], key[0] ^ 0x6c796765, key[1] ^ 0x74656462].map((x) => x >>> 0)
  const round = (): void => {
    v[0] = (v[0]! + v[1]!) >>> 0
    v[1] = (rotate(v[1]!, 5) ^ v[0]) >>> 0
    v[0] = rotate(v[0], 16)
    v[2] = (v[2]! + v[3]!) >>> 0
    v[3] = (rotate(v[3]!, 8) ^ v[2]) >>> 0
    v[0] = (v[0] + v[3]) >>> 0
    v[3] = (rotate(v[3], 7) ^ v[0]) >>> 0
    v[2] = (v[2] + v[1]) >>> 0
    v[1] = (rotate(v[1], 13) ^ v[2]) >>> 0
    v[2] = rotate(v[2], 16)
  }
  const padded = new Uint8Array((message.length & ~3) + 4)
  padded.set(message)
  padded[padded.length - 1] = message.length & 0xff
  const view = new DataView(padded.buffer)
  for (let at = 0; at < padded.length; at += 4) {
    const word = view.getUint32(at, true)
    v[3] = (v[3]! ^ word) >>> 0
    for (let i = 0; i < c; i++) round()
    v[0] = (v[0]! ^ word) >>> 0
  }
  v[2] = (v[2]! ^ 0xff) >>> 0
  for (let i = 0; i < d; i++) round()
  return (v[1]! ^ v[3]!) | 0
}

describe('HalfSipHash-1-3', () => {
  it("matches the Linux kernel's test vector for key 0 … 7 and bytes 0 … 15", () => {
    expect(halfSipHash4({ low: 0x03020100, high: 0x07060504 }, 0x03020100, 0x07060504, 0x0b0a0908, 0x0f0e0d0c)).toBe(
      0x8b31d501 | 0,
    )
  })

  it('agrees with the definition on a thousand inputs', () => {
    let x = 1
    const next = (): number => (x = (Math.imul(x, 1_664_525) + 1_013_904_223) | 0)
    for (let i = 0; i < 1_000; i++) {
      const [low, high, ...words] = [next(), next(), next(), next(), next(), next()] as const
      const message = new Uint8Array(Uint32Array.from(words).buffer)
      expect(halfSipHash4({ low, high }, ...words)).toBe(slowHalfSipHash([low, high], message, 1, 3))
    }
  })

  it('treats signed and unsigned words alike', () => {
    const key = { low: 1, high: 2 }
    expect(halfSipHash4(key, 0xffff_fffe, 1, 0x8000_0000, 3)).toBe(halfSipHash4(key, -2, 1, -0x8000_0000, 3))
  })

  it('derives a different key for each purpose and secret', () => {
    const secret = (fill: number) => sipKey(new Uint8Array(16).fill(fill))
    const keys = [halfSipKey(secret(1), 1), halfSipKey(secret(1), 2), halfSipKey(secret(2), 1)]
    expect(new Set(keys.map(({ low, high }) => `${low} ${high}`)).size).toBe(3)
  })
})
