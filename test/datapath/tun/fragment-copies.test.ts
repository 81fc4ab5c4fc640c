import { expect, it } from 'vitest'
import { FragmentCopies } from '../../../datapath/tun/fragment-copies.ts'
import { PACKET_CALLS } from '../../../system/linux/libc.ts'

it.each([
  ['other datagrams in between', 1_500, [1]],
  ['no overwritten copy', 65_000, []],
])('finds the fragments of a datagram while the ring wraps: %s', (_, otherBytes, wanted) => {
  const copies = new FragmentCopies(PACKET_CALLS)
  const first = Buffer.alloc(1_500, 1)
  for (let id = 0; id < 70; id += 2) {
    copies.add(7, id, first.subarray(0, 20), first.subarray(20))
    copies.add(8, id, new Uint8Array(otherBytes))
    copies.add(7, id + 1, new Uint8Array(otherBytes))
    copies.add(7, id, new Uint8Array(100))
    const found = copies
      .earlier(7, id)
      .map(({ at, bytes }) => first.equals(copies.memory.bytes.subarray(at, at + bytes)))
    expect(found.map(Number)).toEqual(wanted)
  }
})
