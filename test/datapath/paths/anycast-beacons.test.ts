import { describe, expect, it } from 'vitest'
import { writeBeacon, readForeignBeacon } from '../../../datapath/paths/anycast-beacons.ts'
import { put16, put32 } from '../../../system/ip/bytes.ts'
import { setIpv4Checksum } from '../../../datapath/packet/checksum.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { sipKey } from '../../../system/siphash.ts'

const [OURS, OLD, THEIRS] = [1, 2, 3].map((byte) => sipKey(new Uint8Array(16).fill(byte))) as [
  Int32Array,
  Int32Array,
  Int32Array,
]
const ADDRESS = '203.0.113.10'

function packet(key: Int32Array, { ttl = 254, about = ADDRESS, bytes = 36 } = {}): Uint8Array {
  const made = writeBeacon(parseIpv4('10.8.0.7'), parseIpv4(about), key)
  put32(made, 16, parseIpv4(ADDRESS))
  made[8] = ttl
  put16(made, 2, bytes)
  setIpv4Checksum(made, 0, 20)
  return made.subarray(0, bytes)
}

describe('a greeting', () => {
  it('a beacon from another cluster identifies its sender', () => {
    expect(readForeignBeacon(packet(THEIRS), [OURS, OLD])).toEqual({ address: ADDRESS, from: '10.8.0.7' })
  })

  it('a beacon from this cluster is ignored, with any of its keys', () => {
    for (const key of [OURS, OLD]) expect(readForeignBeacon(packet(key), [OURS, OLD])).toBeUndefined()
  })

  it('a beacon is valid only for its own VIP', () => {
    expect(readForeignBeacon(packet(OURS, { about: '203.0.113.11' }), [OURS])).toBeDefined()
  })

  it('a beacon from too many hops away is ignored', () => {
    expect(readForeignBeacon(packet(THEIRS, { ttl: 238 }), [OURS])).toBeUndefined()
    expect(readForeignBeacon(packet(THEIRS, { ttl: 239 }), [OURS])).toBeDefined()
  })

  it('only a complete beacon is accepted', () => {
    const other = packet(THEIRS)
    other[20] = 8
    for (const wrong of [packet(THEIRS, { bytes: 35 }), other, other.subarray(0, 30), new Uint8Array(0)])
      expect(readForeignBeacon(wrong, [OURS])).toBeUndefined()
  })
})
