/** Builders for test frames. IPv4 header checksums are valid; L4 checksums are not. */
import { once } from 'node:events'
import { join } from 'node:path'
import { gratuitousRequest } from '../../../datapath/packet/arp.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { unsolicitedAdvertisement } from '../../../datapath/packet/nd.ts'
import { CLIENT_ADDRESS, CLIENT_MAC, HOST_MAC, type TestHost } from './namespaces.ts'
import { checksum } from '../../integration/pcap.ts'

export interface FrameSpec {
  mac?: string
  etherType?: number
  from?: string
  to: string
  protocol: number
  /** Flags and fragment offset, as on the wire. */
  fragment?: number
  /** IP options, a multiple of 4 bytes. */
  options?: Buffer
  payload: Buffer
}

export function frame({ mac = HOST_MAC, etherType = 0x0800, from = CLIENT_ADDRESS, to, ...ip }: FrameSpec): string {
  const options = ip.options ?? Buffer.alloc(0)
  const header = Buffer.concat([Buffer.alloc(20), options])
  header.writeUInt8(0x40 | (header.length >> 2), 0)
  header.writeUInt16BE(header.length + ip.payload.length, 2)
  header.writeUInt16BE(0x1234, 4)
  header.writeUInt16BE(ip.fragment ?? 0, 6)
  header.writeUInt8(64, 8)
  header.writeUInt8(ip.protocol, 9)
  Buffer.from([...from.split('.'), ...to.split('.')].map(Number)).copy(header, 12)
  header.writeUInt16BE(checksum(header), 10)
  const type = Buffer.alloc(2)
  type.writeUInt16BE(etherType)
  const macs = Buffer.from((mac + CLIENT_MAC).replaceAll(':', ''), 'hex')
  return Buffer.concat([macs, type, header, ip.payload]).toString('hex')
}

export const SYN = 0x02
export const ACK = 0x10

export function tcp(
  { sourcePort = 40_000, port = 80, flags = SYN, options = Buffer.alloc(0) },
  from: string,
  to: string,
) {
  const segment = Buffer.alloc(20 + options.length)
  segment.writeUInt16BE(sourcePort, 0)
  segment.writeUInt16BE(port, 2)
  segment.writeUInt32BE(1_000, 4)
  segment.writeUInt32BE(flags & ACK ? 2_000 : 0, 8)
  segment.writeUInt8(segment.length << 2, 12)
  segment.writeUInt8(flags, 13)
  segment.writeUInt16BE(65_535, 14)
  options.copy(segment, 20)
  const pseudo = Buffer.from([...from.split('.'), ...to.split('.'), 0, 6, 0, segment.length].map(Number))
  segment.writeUInt16BE(checksum(Buffer.concat([pseudo, segment])), 16)
  return segment
}

/** Says on the wire, as somebody beside the host, that he has an address: by ARP, or by neighbour discovery. */
export async function announceFromClient(host: TestHost, address: string, mac = CLIENT_MAC): Promise<void> {
  const ipv6 = parseIpv6(address)
  const own = parseMac(mac)
  const said = ipv6 === undefined ? gratuitousRequest(own, parseIpv4(address)) : unsolicitedAdvertisement(own, ipv6)
  const [link] = JSON.parse(host.runInClient('ip -j link show eth0')) as { ifindex: number }[]
  const sender = [process.execPath, join(import.meta.dirname, 'send-frames.ts'), String(link!.ifindex)]
  const [code] = await once(host.start([...sender, Buffer.from(said).toString('hex')], 'client'), 'close')
  if (code !== 0) throw new Error(`the announcement was not sent: ${code}`)
}
