/** The TUN datapath's transmit paths, and the steps required before a packet is sent. */
import { expect, it } from 'vitest'
import { DROP } from '../../../datapath/counters.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import * as libc from '../../../system/linux/libc.ts'
import { Transmitter } from '../../../datapath/tun/transmit.ts'
import { IP_AT, SLOT_BYTES, slotsOf } from '../../../datapath/tun/slot.ts'
import { Harness } from '../../../lab/harness/core-harness.ts'
import { tcpPacket } from '../../../lab/harness/packets.ts'

const NO_SOCKET = -1

it('updates the eBPF flow table before local delivery, because the stack may reply immediately', () => {
  const h = new Harness({ localLimit: 3 })
  const written = () => h.shared.values[DROP['local-write-failed']]!
  const atCorrection: number[] = []
  const memory = new libc.NativeMemory(SLOT_BYTES)
  const [slot] = slotsOf(memory, 1)
  const transmitter = new Transmitter({
    core: h.core,
    values: h.shared.values,
    mirror: { correct: () => void atCorrection.push(written()), flush: () => undefined },
    tapFd: NO_SOCKET,
    tapMac: parseMac('02:00:00:00:00:01'),
    packetFd: NO_SOCKET,
    rawFd: NO_SOCKET,
    clientFd: NO_SOCKET,
    rawIpv6Fd: NO_SOCKET,
    wireguard: { fd: NO_SOCKET },
    macOfInterface: new Map(),
    nodeAddress: parseIpv4('10.1.0.1'),
    tunnelMtu: new Int32Array(0),
    share: 0,
    icmpPerSecond: 100,
    framesMax: 1,
  })
  const packet = tcpPacket({ sourcePort: 1 })
  slot!.set(packet, IP_AT)
  h.core.verdictOn(slot!, IP_AT, packet.length, false, true, h.nowMs)
  transmitter.local(slot!, memory.address, 14 + packet.length)
  expect(atCorrection).toEqual([0])
  expect(written()).toBe(1)
})
