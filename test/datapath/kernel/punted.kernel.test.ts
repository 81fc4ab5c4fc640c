/** Tests punted packets in the worker's packet loop, while the eBPF programs keep processing other packets. */
import { afterEach, expect, it } from 'vitest'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import * as libc from '../../../system/linux/libc.ts'
import { VNET_HEADER_BYTES } from '../../../datapath/linux/vnet-header.ts'
import { u32 } from '../../../system/ip/bytes.ts'
import { PacketLoop } from '../../../datapath/tun/packet-loop.ts'
import { B, C } from '../../../lab/harness/core-harness.ts'
import { frameOf, KernelHarness, OWN_MAC } from '../../../lab/harness/kernel-harness.ts'
import { pattern, udpPacket } from '../../../lab/harness/packets.ts'
import { closePairs, pair } from '../tun/socket-pairs.ts'

const OUTER_DESTINATION = 16
const FRAME_BYTES_MAX = 2_000
const memory = new libc.NativeMemory(FRAME_BYTES_MAX)

afterEach(() => {
  KernelHarness.closeAll()
  closePairs()
})

/** Packet loop of a harness, with sockets in place of the device and the network. */
class Loop {
  readonly #h: KernelHarness
  readonly #loop: PacketLoop
  readonly #device: number
  readonly #raw: number

  constructor(h: KernelHarness) {
    const [tapFd, device] = pair()
    const [rawFd, raw] = pair()
    this.#h = h
    this.#device = device
    this.#raw = raw
    this.#loop = new PacketLoop({
      core: h.core,
      kernel: h.link,
      mirror: h.kernelFlows,
      values: h.shared.values,
      tapFd,
      tapMac: OWN_MAC,
      packetFd: rawFd,
      rawFd,
      clientFd: rawFd,
      rawIpv6Fd: -1,
      wireguard: { fd: -1 },
      macOfInterface: new Map(),
      nodeAddress: parseIpv4('10.1.0.1'),
      tunnelMtu: new Int32Array(1_024).fill(1_500),
      share: 0,
      icmpPerSecond: 100,
      probed: () => undefined,
    })
  }

  /** Has the loop read a packet. @returns the member to whose address its tunnel leads */
  read(packet: Uint8Array): number {
    const frame = frameOf(packet)
    memory.bytes.fill(0, 0, VNET_HEADER_BYTES)
    memory.bytes.set(frame, VNET_HEADER_BYTES)
    const bytes = VNET_HEADER_BYTES + frame.length
    expect(libc.write(this.#device, memory.address, bytes)).toBe(bytes)
    expect(this.#loop.run(this.#h.nowMs)).toBe(1)
    expect(libc.read(this.#raw, memory.address, FRAME_BYTES_MAX)).toBeGreaterThan(packet.length)
    const address = u32(memory.bytes, OUTER_DESTINATION)
    return this.#h.snapshot.members.findIndex((member) => member?.address === address)
  }
}

it('a UDP session keeps its backend node when the packet that confirms it is punted', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B, C), localLimit: 0 })
  h.changeMember(B, { mode: 'ipip', ifindex: 0, mac: new Uint8Array(6), macs: [] })
  const loop = new Loop(h)
  const small = udpPacket({ sourcePort: 7, payload: pattern(30) })
  // It may meet a link too narrow for it, and the programs cut nothing.
  const large = udpPacket({ sourcePort: 7, payload: pattern(900), dontFragment: false })
  h.keepUp()
  expect(h.sendUnread(small)).toBe('ipip b')
  expect(h.sendUnread(large)).toBe('punted')
  expect(loop.read(large)).toBe(B)
  expect(h.sendUnread(small)).toBe('ipip b')
  h.keepUp()
  expect(h.core.flows.entries).toBe(1)
  const [entry] = h.core.flows.used()
  expect(h.core.flows.destination[entry!]).toBe(B)
  expect(h.sendUnread(small)).toBe('ipip b')
})
