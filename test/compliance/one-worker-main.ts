/**
 * Opens a datapath with three workers in a user namespace that can create devices but cannot load eBPF programs. Prints
 * the resulting datapath state.
 */
import { execFileSync } from 'node:child_process'
import { parseIpv4, parseMac } from '../../datapath/packet/bytes.ts'
import { TunEngine } from '../../datapath/tun/tun-engine.ts'

execFileSync('ip', ['link', 'set', 'lo', 'up'])
const engine = new TunEngine({
  device: 'dpr0',
  links: [{ name: 'lo', ifindex: 1, mac: parseMac('00:00:00:00:00:00'), address: parseIpv4('127.0.0.1') }],
  flowTableEntries: 1_024,
  hashKey: new Uint8Array(16),
  announce: { scheduleMs: [0], everyMs: 5_000 },
  workers: 3,
})
await engine.open()
const devices = execFileSync('ip', ['-o', 'link'], { encoding: 'utf8' })
console.log(JSON.stringify({ workers: engine.workers(), hasDevice: devices.includes(' dpr0: ') }))
await engine.close()
