/**
 * Holds both ends of many TCP connections to port 80 of one address until stdin closes. Arguments: `ADDRESS COUNT`. It
 * uses blocking libc calls, because creating a Node socket object per connection would take a minute.
 */
import koffi from 'koffi'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { HELD_PORT } from './many-sockets.ts'

const AF_INET = 2
const SOCK_STREAM = 1
const BACKLOG = 128
/** Addresses of clients, which take turns on them, so that ports suffice. */
const CLIENTS = ['127.0.0.1', '127.0.0.2', '127.0.0.3', '127.0.0.4']

const libc = koffi.load('libc.so.6')
const socket = libc.func('int socket(int, int, int)') as (domain: number, type: number, protocol: number) => number
const bind = libc.func('int bind(int, uint8_t *, uint32_t)') as (
  fd: number,
  address: Uint8Array,
  bytes: number,
) => number
const listen = libc.func('int listen(int, int)') as (fd: number, backlog: number) => number
const connect = libc.func('int connect(int, uint8_t *, uint32_t)') as typeof bind
const accept = libc.func('int accept(int, void *, void *)') as (fd: number, address: null, bytes: null) => number

function endpoint(address: string, port: number): Uint8Array {
  const bytes = new Uint8Array(16)
  const view = new DataView(bytes.buffer)
  view.setUint16(0, AF_INET, true)
  view.setUint16(2, port)
  view.setUint32(4, parseIpv4(address))
  return bytes
}

function must(what: string, result: number): number {
  if (result < 0) throw new Error(`${what} failed, errno ${koffi.errno()}`)
  return result
}

const [address = '', count = ''] = process.argv.slice(2)
const server = must('socket', socket(AF_INET, SOCK_STREAM, 0))
must('bind', bind(server, endpoint(address, HELD_PORT), 16))
must('listen', listen(server, BACKLOG))
for (let i = 0; i < Number(count); i++) {
  const client = must('socket', socket(AF_INET, SOCK_STREAM, 0))
  must('bind', bind(client, endpoint(CLIENTS[i % CLIENTS.length]!, 0), 16))
  must('connect', connect(client, endpoint(address, HELD_PORT), 16))
  must('accept', accept(server, null, null))
}
console.log('held')
process.stdin.resume()
process.stdin.on('end', () => process.exit())
