import { expect, it } from 'vitest'
import { CaptureReader, question, roundAddress } from './frames.ts'

/** Makes a capture file with one SLL2 record for each packet. */
function capture(...packets: { etherType: number; body: Buffer }[]): Buffer {
  const head = Buffer.alloc(24)
  head.writeUInt32LE(0xa1b2c3d4, 0)
  head.writeUInt32LE(276, 20)
  const records = packets.map(({ etherType, body }) => {
    const link = Buffer.alloc(20)
    link.writeUInt16BE(etherType, 0)
    link.writeUInt32BE(7, 4)
    Buffer.from('026470720102', 'hex').copy(link, 12)
    const record = Buffer.alloc(16)
    record.writeUInt32LE(1_700, 0)
    record.writeUInt32LE(500_000, 4)
    record.writeUInt32LE(link.length + body.length, 8)
    return Buffer.concat([record, link, body])
  })
  return Buffer.concat([head, ...records])
}

const asked = question('02:64:70:72:ff:01', 300, '10.1.0.101').subarray(14)
const reset = Buffer.from('4500002800004000400600000a0100650a0900090050123400000001000000005004000000000000', 'hex')

it('parses ARP and RST packets from a stream split at any offset', () => {
  const bytes = capture({ etherType: 0x0806, body: asked }, { etherType: 0x0800, body: reset })
  for (let cut = 0; cut <= bytes.length; cut += 7) {
    const reader = new CaptureReader()
    expect([...reader.take(bytes.subarray(0, cut)), ...reader.take(bytes.subarray(cut))]).toEqual([
      {
        type: 'arp',
        atMs: 1_700_500,
        ifindex: 7,
        frameMac: '02:64:70:72:01:02',
        isReply: false,
        senderMac: '02:64:70:72:ff:01',
        sender: roundAddress(300),
        targetMac: '00:00:00:00:00:00',
        target: '10.1.0.101',
      },
      {
        type: 'reset',
        atMs: 1_700_500,
        ifindex: 7,
        frameMac: '02:64:70:72:01:02',
        from: '10.1.0.101',
        fromPort: 80,
        to: '10.9.0.9',
        toPort: 0x1234,
      },
    ])
  }
})

it('parses IPv6 RST packets', () => {
  const addresses = ['20010db8000000010000000000000101', '20010db8000000090000000000000009'].join('')
  const body = Buffer.concat([Buffer.from(`6000000000140640${addresses}`, 'hex'), reset.subarray(20)])
  expect(new CaptureReader().take(capture({ etherType: 0x86dd, body }))).toMatchObject([
    { type: 'reset', from: '2001:db8:0:1::101', to: '2001:db8:0:9::9', toPort: 0x1234 },
  ])
})

it('ignores truncated packets and TCP packets without RST', () => {
  const ack = Buffer.from(reset)
  ack[33] = 0x10
  const bytes = capture({ etherType: 0x0806, body: asked.subarray(0, 20) }, { etherType: 0x0800, body: ack })
  expect(new CaptureReader().take(bytes)).toEqual([])
})

it('gives every round a unique address', () => {
  const all = new Set(Array.from({ length: 18_000 }, (_, round) => roundAddress(round)))
  expect(all.size).toBe(18_000)
})
