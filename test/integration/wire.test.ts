/**
 * Checks packet captures: replies use direct server return, MAC forwarding leaves the payload unchanged, and IPIP
 * conforms to RFC 2003.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { ipv4HeaderValid } from '../../datapath/packet/checksum.ts'
import { ADDRESS_PROBE_SEQUENCE } from '../../datapath/packet/probes-layout.generated.ts'
import { put16, put32, u16, u32 } from '../../system/ip/bytes.ts'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { fixTcpChecksum } from '../../lab/harness/packets.ts'
import { formatIpv4, parseIpv4 } from '../../system/ip/ip-text.ts'
import { expectBackends } from './backends.ts'
import { DropWatch } from './drops.ts'
import { settledStatus } from './hosts.ts'
import { countNames, NGINX_SERVER, serverFile, sha256, upload } from './nginx.ts'
import { capture, checksum, destination, hex, protocol, source, type Frame } from './pcap.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'
import { FORWARDS_MAX } from '../../datapath/rules/loop-guard.ts'
import { temporaryDirectory } from '../temporary.ts'

const name = `wire${process.pid}`
const directory = temporaryDirectory('wire')
let lab: Lab
let drops: DropWatch
let address: string

beforeAll(async () => {
  // The lab is the paper's centralized router: h1 serves nothing itself, so everything at its VIP is redirected.
  lab = await labUp({ name, policy: 'router', server: NGINX_SERVER })
  address = lab.host('h1').published[0]!
  drops = await DropWatch.begin(lab)
})
afterAll(() => labDown(name))

/** Packet after one hop into a tunnel: TTL one less, all checksums complete. */
function afterHop(packet: Uint8Array): Uint8Array {
  const out = packet.slice()
  out[8] = out[8]! - 1
  put16(out, 10, 0)
  put16(out, 10, checksum(out.subarray(0, 20)))
  fixTcpChecksum(out)
  return out
}

/** Packet in a tunnel by RFC 2003, 3.1, field by field; the identification is the sender's choice. */
function encapsulated(inner: Uint8Array, from: string, to: string, id: number): Uint8Array {
  const out = new Uint8Array(20 + inner.length)
  out[0] = 0x45
  out[1] = inner[1]!
  put16(out, 2, out.length)
  put16(out, 4, id)
  put16(out, 6, u16(inner, 6) & 0x4000)
  out[8] = 64
  out[9] = 4
  put32(out, 12, parseIpv4(from))
  put32(out, 16, parseIpv4(to))
  put16(out, 10, checksum(out.subarray(0, 20)))
  out.set(inner, 20)
  return out
}

/**
 * Packet without what every hop changes, TTL and the header's checksum: both become zero, and the checksum must have been right.
 */
function hopless(packet: Uint8Array): Uint8Array {
  expect(ipv4HeaderValid(packet, 0, (packet[0]! & 15) * 4)).toBe(true)
  const copy = packet.slice()
  for (const at of [8, 10, 11]) copy[at] = 0
  return copy
}

/** Peers probe the VIP every few seconds, and its owner's stack answers. */
function answersAddressProbe(frame: Frame): boolean {
  const isToNode = lab.hosts.some((host) => host.address === destination(frame))
  return isToNode && protocol(frame) === 6 && u32(frame.ip, 20 + 8) === ADDRESS_PROBE_SEQUENCE + 1
}

describe('on the wire', () => {
  it('the entry node forwards every request packet and sees no reply', () =>
    repeatAfterStall(lab, async () => {
      const stop = await capture(lab, 'h1', join(directory, 'h1.pcap'), 'ip')
      const servers = await Promise.all(['h2', 'h3', 'h4'].map((h) => capture(lab, h, join(directory, h), 'ip')))
      const names = await countNames(lab, address, 30)
      const atRewriter = await stop()
      const atServers = (await Promise.all(servers.map((end) => end()))).flat()
      unlessStalled(() => expect(names['h1']).toBeUndefined())
      const requests = atRewriter.filter((frame) => destination(frame) === address && source(frame) === CLIENT_ADDRESS)
      expect(requests.length, 'SYN, ACK, GET, FIN of each').toBeGreaterThan(30 * 4)
      expect(atRewriter.filter((frame) => source(frame) === address && !answersAddressProbe(frame))).toEqual([])
      const replies = atServers.filter((frame) => source(frame) === address && destination(frame) === CLIENT_ADDRESS)
      expect(replies.length, 'SYN-ACK, answer, FIN of each').toBeGreaterThan(30 * 3)
    }))

  it('mac mode changes only the Ethernet header and the TTL', async () => {
    const stop = await capture(lab, 'h1', join(directory, 'mac.pcap'), 'tcp port 80')
    await expectBackends(lab, { address }, ['h2', 'h3', 'h4'])
    const frames = await stop()
    const { mac: rewriter } = lab.host('h1')
    const { mac: server } = lab.host('h2')
    const arrived = new Set(
      frames.filter(({ destinationMac }) => destinationMac === rewriter).map(({ ip }) => hex(hopless(ip))),
    )
    const forwarded = frames.filter(({ destinationMac }) => destinationMac === server)
    expect(forwarded.length).toBeGreaterThan(12)
    for (const frame of forwarded) {
      expect(frame.sourceMac).toBe(rewriter)
      expect(frame.ip[8], 'hops left').toBe(FORWARDS_MAX)
      expect(arrived.has(hex(hopless(frame.ip))), `unchanged: ${hex(frame.ip)}`).toBe(true)
    }
  })

  it('IPIP packets match RFC 2003 byte for byte', async () => {
    const stop = await capture(lab, 'h1', join(directory, 'ipip.pcap'), 'ip')
    await expectBackends(lab, { address }, ['h2', 'h3', 'h4'])
    const frames = await stop()
    const { mac, address: node } = lab.host('h1')
    const arrived = new Map(
      frames
        .filter((frame) => frame.destinationMac === mac && destination(frame) === address)
        .map(({ ip }) => [hex(afterHop(ip)), ip]),
    )
    // Path probes are tunnelled as well; they have not arrived from a client.
    const tunnelled = frames.filter((frame) => protocol(frame) === 4 && frame.ip[20 + 9] === 6)
    expect(tunnelled.length).toBeGreaterThan(12)
    const ids = new Set<number>()
    for (const { ip } of tunnelled) {
      const inner = ip.slice(20)
      // The kernel may leave the checksum to whoever sends in the end.
      const whole = inner.slice()
      fixTcpChecksum(whole)
      expect(arrived.has(hex(whole)), `an arrived packet, one hop on: ${hex(whole)}`).toBe(true)
      expect(hex(ip)).toBe(hex(encapsulated(inner, node, formatIpv4(u32(ip, 16)), u16(ip, 4))))
      ids.add(u16(ip, 4))
    }
    expect(ids.size, 'identifications do not repeat').toBe(tunnelled.length)
  })

  it('a 50 MB upload passes in both forwarding modes without MTU drops', { tags: 'long' }, async () => {
    const bytes = Buffer.alloc(50 * 1024 * 1024)
    for (let i = 0; i < bytes.length; i += 4) bytes.writeUInt32LE((Math.imul(i, 2_654_435_761) ^ i) >>> 0, i)
    const path = join(directory, 'up50')
    writeFileSync(path, bytes)
    const left = new Set(['h2', 'h3', 'h4'])
    for (let round = 0; round < 12 && left.size > 0; round++) {
      const host = await upload(lab, address, path, `fifty-${round}`)
      expect(sha256(serverFile(lab, host, `fifty-${round}`)), host).toBe(sha256(bytes))
      left.delete(host)
    }
    expect([...left]).toEqual([])
    const { packets } = await settledStatus(lab, 'h1')
    expect(packets.mac).toBeGreaterThan(0)
    expect(packets.ipip).toBeGreaterThan(0)
    expect(await drops.since('h1')).toEqual([])
  })
})
