/**
 * Opens a datapath with three workers in a user namespace that can create devices but cannot load eBPF programs. Prints
 * the resulting datapath state.
 */
import { execFileSync } from 'node:child_process'
import { parseMac } from '../../system/ip/bytes.ts'
import { WorkerDatapath } from '../../datapath/tun/worker-datapath.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'

execFileSync('ip', ['link', 'set', 'lo', 'up'])
const datapath = new WorkerDatapath({
  device: 'dpr0',
  links: [{ name: 'lo', ifindex: 1, mac: parseMac('00:00:00:00:00:00'), address: parseIpv4('127.0.0.1') }],
  flowTableEntries: 1_024,
  hashKey: new Uint8Array(16),
  announce: { scheduleMs: [0], everyMs: 5_000 },
  workers: 3,
})
await datapath.open()
const devices = execFileSync('ip', ['-o', 'link'], { encoding: 'utf8' })
console.log(JSON.stringify({ workers: datapath.workers(), hasDevice: devices.includes(' dpr0: ') }))
await datapath.close()
