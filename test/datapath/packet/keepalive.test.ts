/** Compares a segment that was cut to a keepalive probe with one that was built as such. */
import { afterEach, expect, it } from 'vitest'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { cutToKeepalive } from '../../../datapath/packet/keepalive.ts'
import { pattern, tcpPacket, useFamily } from '../../../lab/harness/packets.ts'

afterEach(() => useFamily(4))

it.each([4, 6] as const)('an IPv%i probe has no payload and the previous sequence number', (family) => {
  useFamily(family)
  const bytes = tcpPacket({ flags: 'FA', sequence: 0, acknowledgement: 77, payload: pattern(101) })
  const view = new IpView()
  expect(view.parse(bytes, 0, bytes.length)).toBe(0)
  cutToKeepalive(bytes, view)
  expect(bytes.subarray(0, view.totalBytes)).toEqual(
    tcpPacket({ flags: 'A', sequence: 2 ** 32 - 1, acknowledgement: 77 }),
  )
})
