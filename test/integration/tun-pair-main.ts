/** `tun-pair-main.ts NAME NAME` joins two new TUN devices like the ends of a VPN. */
import { readSync, writeSync } from 'node:fs'
import { openTun } from '../../datapath/tun/tap.ts'

const POLL_MS = 10
const [near, far] = process.argv.slice(2).map((name) => openTun(name).fd) as [number, number]
const packet = Buffer.alloc(65_536)

function copy(from: number, to: number): void {
  try {
    for (;;) writeSync(to, packet, 0, readSync(from, packet))
  } catch {
    // The queue is empty, or a device is still down.
  }
}

setInterval(() => {
  copy(near, far)
  copy(far, near)
}, POLL_MS)
