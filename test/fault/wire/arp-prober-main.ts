/**
 * Sends ARP requests for every VIP on every bridge, several times per second. Run `node arp-prober-main.ts '{…}'` in the
 * switch's namespace. Prints one JSON line per round, and exits when its input closes. It uses its own packet socket so
 * that it does not depend on the system under test.
 */
import koffi from 'koffi'
import { question } from './frames.ts'

export interface AskerOrder {
  everyMs: number
  links: { ifindex: number; mac: string; addresses: string[] }[]
}

export interface AskedRound {
  round: number
  atMs: number
}

const AF_PACKET = 17
const SOCK_RAW = 3

const libc = koffi.load('libc.so.6')
const socket = libc.func('int socket(int, int, int)') as (domain: number, type: number, protocol: number) => number
const sendto = libc.func('long sendto(int, void *, size_t, int, void *, uint)') as (
  descriptor: number,
  frame: Buffer,
  length: number,
  flags: number,
  address: Buffer,
  addressLength: number,
) => number

const order = JSON.parse(process.argv[2]!) as AskerOrder
const descriptor = socket(AF_PACKET, SOCK_RAW, 0)
let round = 0

function ask(): void {
  process.stdout.write(`${JSON.stringify({ round, atMs: performance.timeOrigin + performance.now() })}\n`)
  for (const { ifindex, mac, addresses } of order.links) {
    const to = Buffer.alloc(20)
    to.writeUInt16LE(AF_PACKET, 0)
    to.writeInt32LE(ifindex, 4)
    for (const address of addresses) {
      const frame = question(mac, round, address)
      // A bridge without ports may refuse the frame: nobody is there to be asked.
      sendto(descriptor, frame, frame.length, 0, to, to.length)
    }
  }
  round += 1
}

const timer = setInterval(ask, order.everyMs)
process.stdin.on('end', () => clearInterval(timer))
process.stdin.resume()
