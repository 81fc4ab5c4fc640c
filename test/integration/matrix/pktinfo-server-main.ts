/**
 * A dual-stack UDP server that replies through the interface and from the address on which the request arrived, as
 * quic-go does:  pktinfo-server-main.ts NAME PORT
 *
 * It passes the IPV6_PKTINFO of recvmsg(2) unchanged to sendmsg(2), which node:dgram cannot do. Replies are those of
 * udp-server-main.ts.
 */
import koffi from 'koffi'
import { NativeMemory } from '../../../system/linux/libc.ts'
import { formatIpv6 } from '../../../system/ip/ip-text.ts'

const [AF_INET6, SOCK_DGRAM, IPPROTO_IPV6, IPV6_RECVPKTINFO] = [10, 2, 41, 49]
const SOCKADDR_BYTES = 28
const CONTROL_BYTES = 64
const DATAGRAM_BYTES = 2_000

const libc = koffi.load('libc.so.6')
const socket = libc.func('int socket(int, int, int)')
const setsockopt = libc.func('int setsockopt(int, int, int, void *, int)')
const bind = libc.func('int bind(int, void *, int)')
const recvmsg = libc.func('long recvmsg(int, void *, int)')
const sendmsg = libc.func('long sendmsg(int, void *, int)')

const [name, port] = process.argv.slice(2)
const fd = socket(AF_INET6, SOCK_DGRAM, 0) as number
const local = Buffer.alloc(SOCKADDR_BYTES)
local.writeUInt16LE(AF_INET6, 0)
local.writeUInt16BE(Number(port), 2)
if (setsockopt(fd, IPPROTO_IPV6, IPV6_RECVPKTINFO, Int32Array.of(1), 4) !== 0 || bind(fd, local, local.length) !== 0) {
  throw new Error(`cannot listen on udp/${port}: errno ${koffi.errno()}`)
}

const client = new NativeMemory(SOCKADDR_BYTES)
const control = new NativeMemory(CONTROL_BYTES)
const datagram = new NativeMemory(DATAGRAM_BYTES)
const iovec = new NativeMemory(16)
const words = (...values: (number | bigint)[]): BigUint64Array => BigUint64Array.from(values, BigInt)
const setLength = (length: number): void => iovec.bytes.set(new Uint8Array(words(datagram.address, length).buffer))

for (;;) {
  const msghdr = words(client.address, SOCKADDR_BYTES, iovec.address, 1, control.address, CONTROL_BYTES, 0)
  setLength(DATAGRAM_BYTES / 2)
  const length = Number(recvmsg(fd, msghdr, 0))
  if (length < 0) continue
  const isIpv4 = client.bytes[8] === 0
  const address = isIpv4 ? client.bytes.subarray(20, 24).join('.') : formatIpv6(client.bytes, 8)
  const reply = Buffer.concat([Buffer.from(`${name} ${address}\n`), datagram.bytes.subarray(0, length)])
  datagram.bytes.set(reply)
  setLength(reply.length)
  sendmsg(fd, msghdr, 0)
}
