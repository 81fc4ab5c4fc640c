/**
 * A client for socket options that Node does not expose. Run it in a lab's client namespace:
 *
 *   upload ADDRESS PATH FILE      HTTP PUT with IPv4 options in every packet; prints the response header
 *   datagrams ADDRESS PORT LOCAL  one UDP GSO packet (UDP_SEGMENT) from port LOCAL; prints the replies as JSON
 */
import { readFileSync } from 'node:fs'
import koffi from 'koffi'
import { put16, put32 } from '../../system/ip/bytes.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'

/** Numbers from the kernel's ABI. */
const AF_INET = 2
const SOCK_STREAM = 1
const SOCK_DGRAM = 2
const SOL_SOCKET = 1
const SO_RCVTIMEO = 20
const IPPROTO_IP = 0
const IP_OPTIONS = 4
const SOL_UDP = 17
const UDP_SEGMENT = 103
/** IP options: three of "no operation", then the end of the list; eight bytes with the padding. */
const OPTIONS = Buffer.from([1, 1, 1, 0])
const SEGMENT_BYTES = 1_400
const SEGMENTS = 40
const LAST_BYTES = 333

const libc = koffi.load(null)
const socket = libc.func('int socket(int, int, int)') as (domain: number, type: number, protocol: number) => number
type WithAddress = (fd: number, address: Buffer, bytes: number) => number
const connect = libc.func('int connect(int, void *, uint)') as WithAddress
const bind = libc.func('int bind(int, void *, uint)') as WithAddress
const setsockopt = libc.func('int setsockopt(int, int, int, void *, uint)') as (
  fd: number,
  level: number,
  name: number,
  value: Buffer,
  bytes: number,
) => number
type Transfer = (fd: number, bytes: Buffer, length: number, flags: number) => number
const send = libc.func('long send(int, void *, size_t, int)') as Transfer
const recv = libc.func('long recv(int, void *, size_t, int)') as Transfer

function demand(what: string, result: number): number {
  if (result < 0) throw new Error(`${what}: errno ${koffi.errno()}`)
  return result
}

function address(host: number, port: number): Buffer {
  const bytes = Buffer.alloc(16)
  bytes.writeUInt16LE(AF_INET, 0)
  put16(bytes, 2, port)
  put32(bytes, 4, host)
  return bytes
}

function open(type: number): number {
  const fd = demand('socket', socket(AF_INET, type, 0))
  const patience = Buffer.alloc(16)
  patience.writeBigInt64LE(10n, 0)
  demand('SO_RCVTIMEO', setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, patience, patience.length))
  return fd
}

function upload(to: string, path: string, file: string): void {
  const body = readFileSync(file)
  const fd = open(SOCK_STREAM)
  demand('IP_OPTIONS', setsockopt(fd, IPPROTO_IP, IP_OPTIONS, OPTIONS, OPTIONS.length))
  demand('connect', connect(fd, address(parseIpv4(to), 80), 16))
  const head = `PUT ${path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: ${body.length}\r\n\r\n`
  let left = Buffer.concat([Buffer.from(head), body])
  while (left.length > 0) left = left.subarray(demand('send', send(fd, left, left.length, 0)))
  const answer = Buffer.alloc(4_096)
  console.log(answer.toString('latin1', 0, demand('recv', recv(fd, answer, answer.length, 0))))
}

function datagrams(to: string, port: number, localPort: number): void {
  const fd = open(SOCK_DGRAM)
  demand('bind', bind(fd, address(0, localPort), 16))
  demand('connect', connect(fd, address(parseIpv4(to), port), 16))
  const size = Buffer.alloc(4)
  size.writeInt32LE(SEGMENT_BYTES, 0)
  demand('UDP_SEGMENT', setsockopt(fd, SOL_UDP, UDP_SEGMENT, size, size.length))
  const all = Buffer.alloc((SEGMENTS - 1) * SEGMENT_BYTES + LAST_BYTES)
  for (let i = 0; i < all.length; i++) all[i] = (Math.imul(i, 2_654_435_761) >>> 13) ^ localPort
  demand('send', send(fd, all, all.length, 0))
  const answers = Array.from({ length: SEGMENTS }, () => {
    const answer = Buffer.alloc(256)
    return answer.toString('latin1', 0, demand('recv', recv(fd, answer, answer.length, 0)))
  })
  const sent = Array.from({ length: SEGMENTS }, (_, i) =>
    all.subarray(i * SEGMENT_BYTES, (i + 1) * SEGMENT_BYTES).toString('base64'),
  )
  console.log(JSON.stringify({ sent, answers }))
}

const [what, ...args] = process.argv.slice(2)
if (what === 'upload') upload(args[0]!, args[1]!, args[2]!)
else datagrams(args[0]!, Number(args[1]), Number(args[2]))
