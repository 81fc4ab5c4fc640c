/** Runs tcpdump inside a lab and parses the capture (libpcap format, microsecond timestamps, Ethernet). */
import { readFileSync } from 'node:fs'
import { once } from 'node:events'
import { u32 } from '../../system/ip/bytes.ts'
import type { Lab } from '../../lab/lab.ts'
import { formatIpv4 } from '../../system/ip/ip-text.ts'
import { eventually } from '../patience.ts'

const FILE_HEADER_BYTES = 24
const RECORD_HEADER_BYTES = 16
const MAGIC = 0xa1b2c3d4
/**
 * In immediate mode, each packet takes the whole snapshot length in the buffer. The kernel allocates the buffer without
 * yielding the CPU, so three buffers of 128 MiB stall every daemon on a small virtual machine for 0.4 s.
 */
const SNAPSHOT_BYTES = 4_000
const BUFFERED_PACKETS = 2_048

export interface Frame {
  atUs: number
  destinationMac: string
  sourceMac: string
  etherType: number
  /** IP packet without Ethernet padding, up to the snapshot length; empty for other frames. */
  ip: Uint8Array
}

export const source = ({ ip }: Frame): string => formatIpv4(u32(ip, 12))
export const destination = ({ ip }: Frame): string => formatIpv4(u32(ip, 16))
export const protocol = ({ ip }: Frame): number => ip[9]!
export const hex = (bytes: Uint8Array): string => Buffer.from(bytes).toString('hex')

/** Checksum of RFC 1071, word by word; independent of the code under test. */
export function checksum(bytes: Uint8Array, start = 0): number {
  let sum = start
  for (let i = 0; i < bytes.length; i += 2) sum += (bytes[i]! << 8) + (bytes[i + 1] ?? 0)
  while (sum > 0xffff) sum = (sum & 0xffff) + (sum >>> 16)
  return ~sum & 0xffff
}

/** Starts a capture on a node's interface; the returned function ends it and gives the frames. */
export async function capture(
  lab: Lab,
  node: string,
  file: string,
  filter: string,
  device = 'eth0',
  snapshotBytes = SNAPSHOT_BYTES,
): Promise<() => Promise<Frame[]>> {
  const argv = [
    'tcpdump',
    '-i',
    device,
    '-n',
    '-s',
    String(snapshotBytes),
    '-U',
    '--immediate-mode',
    '-Z',
    'root',
    '-B',
    String((snapshotBytes * BUFFERED_PACKETS) / 1_024),
    '-w',
    file,
    ...filter.split(' '),
  ]
  const child = lab.spawn(node, argv, ['ignore', 'ignore', 'pipe'])
  const closed = once(child, 'close')
  let words = ''
  await new Promise<void>((resolve, reject) => {
    child.stderr!.on('data', (chunk: Buffer) => {
      words += chunk.toString()
      if (words.includes('listening on')) resolve()
    })
    child.on('close', () => reject(new Error(`tcpdump: ${words}`)))
  })
  return async () => {
    // tcpdump discards unread packets when it ends, and sleeps only if there are none.
    const stat = () => readFileSync(`/proc/${child.pid}/stat`, 'latin1')
    await eventually('the state of tcpdump', stat, (text) => text.includes(') S '))
    child.kill('SIGINT')
    await closed
    if (!/^0 packets dropped by kernel/mu.test(words)) throw new Error(`the capture is incomplete: ${words}`)
    return readFrames(readFileSync(file))
  }
}

export function readFrames(file: Buffer): Frame[] {
  if (file.readUInt32LE(0) !== MAGIC) throw new Error('not a little-endian microsecond capture')
  const frames: Frame[] = []
  for (let at = FILE_HEADER_BYTES; at + RECORD_HEADER_BYTES <= file.length;) {
    const captured = file.readUInt32LE(at + 8)
    const atUs = file.readUInt32LE(at) * 1_000_000 + file.readUInt32LE(at + 4)
    const bytes = file.subarray(at + RECORD_HEADER_BYTES, at + RECORD_HEADER_BYTES + captured)
    at += RECORD_HEADER_BYTES + captured
    if (bytes.length < 14) continue
    const etherType = bytes.readUInt16BE(12)
    const ip =
      etherType === 0x0800 ? new Uint8Array(bytes.subarray(14, 14 + bytes.readUInt16BE(16))) : new Uint8Array(0)
    frames.push({ atUs, destinationMac: mac(bytes, 0), sourceMac: mac(bytes, 6), etherType, ip })
  }
  return frames
}

function mac(bytes: Buffer, at: number): string {
  return bytes
    .toString('hex', at, at + 6)
    .match(/../g)!
    .join(':')
}
