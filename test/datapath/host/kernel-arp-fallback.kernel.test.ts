/**
 * The kernel answers ARP for the VIPs while no daemon runs, until its lifetime expires or another host announces the
 * VIP.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, it } from 'vitest'
import { createKernelArpFallback, type KernelArpFallback } from '../../../datapath/host/interfaces.ts'
import type { Commands } from '../../../system/linux/command.ts'
import { announceFromClient } from './frames.ts'
import { createTestHost, DEVICE, type TestHost } from './namespaces.ts'
import { eventually } from '../../patience.ts'

const P1 = '10.77.0.101'
const P2 = '10.77.0.102'
let host: TestHost
let placeholder: KernelArpFallback

beforeEach(() => {
  host = createTestHost()
  host.run(`sysctl -qw net.ipv4.conf.all.arp_ignore=1; for a in ${P1} ${P2}; do ip address add $a/32 dev lo; done`)
  const run: Commands['run'] = async (tool, args, input = '') =>
    host.run(`${tool} ${args.join(' ')} <<'END'\n${input}END\n`)
  placeholder = createKernelArpFallback({ path: '', run, missing: async () => [] })
})
afterEach(() => host.destroy())

/** Whether a client that knows nothing finds out who has the address; it asks three times within a second. */
function isFound(address: string): boolean {
  const neighbour = host.runInClient(
    `cd /proc/sys/net/ipv4/neigh/eth0; echo 100 >retrans_time_ms
    ip neigh flush dev eth0; bash -c 'echo >/dev/udp/${address}/9'
    sleep 0.5; ip neigh show ${address}`,
  )
  return neighbour.includes(host.eth0.mac)
}

it('answers ARP until stopped, and keeps the VIP on lo', async () => {
  expect(isFound(P1)).toBe(false)
  await placeholder.begin(['eth0'], [P1, P2], 60)
  expect([P1, P2].map(isFound)).toEqual([true, true])
  await placeholder.end([P1])
  expect([P1, P2].map(isFound)).toEqual([false, true])
  expect(host.run('ip address show dev lo')).toContain(P1)
})

it('stops when the lifetime expires', async () => {
  await placeholder.begin(['eth0'], [P1], 1)
  await eventually('the address is gone', () => !host.run('ip address show dev eth0').includes(P1), Boolean)
  expect(isFound(P1)).toBe(false)
})

it('does not remove a permanent address added by another program', async () => {
  host.run(`ip address add ${P1}/32 dev eth0`)
  await placeholder.end([P1])
  expect(isFound(P1)).toBe(true)
})

it('stops answering when another host announces the VIP, until this node announces it again', async () => {
  const before = host.state()
  const program = host.program()
  const announce = () => program.must({ do: 'announced', announced: { interfaces: [host.eth0], addresses: [P1, P2] } })
  await announce()
  await placeholder.begin(['eth0'], [P1, P2], 60)
  // Announcements of this host itself may come back to it, by another of its interfaces.
  await announceFromClient(host, P2, host.eth0.mac)
  await announceFromClient(host, P1)
  // A real owner would renew the entry, which otherwise expires on a slow machine. The deletion fails without one.
  host.run(`nft 'delete element arp dpr_yield taken { ${P1} }; add element arp dpr_yield taken { ${P1} timeout 1h }'`)
  expect([P1, P2].map(isFound)).toEqual([false, true])
  // The host is compared with its plan now and then: announcements that were heard still count.
  await program.must({
    do: 'update',
    plan: { device: DEVICE, interfaces: [], vips: [P1, P2], clamps: [] },
  })
  expect(isFound(P1)).toBe(false)
  await announce()
  expect([P1, P2].map(isFound)).toEqual([true, true])
  await placeholder.end([P1, P2])
  await program.must({ do: 'undo' })
  expect(host.state()).toBe(before)
})

it.each([
  [2, '12s'],
  [200, '52s'],
])('with %i VIPs, the kernel yields one for %s, which is two rounds of announcements', async (count, timeout) => {
  const addresses = Array.from({ length: count }, (_, i) => `10.77.0.${i + 1}`)
  const program = host.program()
  await program.must({ do: 'announced', announced: { interfaces: [host.eth0], addresses } })
  expect(host.run('nft list chain arp dpr_yield hearing')).toContain(`timeout ${timeout} }`)
  await program.must({ do: 'undo' })
})

it('works on a kernel without nftables ARP support', async () => {
  const before = host.state()
  const nft = join(host.runtimeDirectory, 'nft')
  const script = `#!/bin/sh
    text=$(cat)
    case $text in *arp*) echo 'Error: Operation not supported' >&2; exit 1 ;; esac
    printf '%s\\n' "$text" | ${host.run('command -v nft').trim()} "$@"`
  writeFileSync(nft, script, { mode: 0o755 })
  const program = host.program({ path: `${host.runtimeDirectory}:${process.env['PATH']}` })
  await program.must({ do: 'announced', announced: { interfaces: [host.eth0], addresses: [P1] } })
  expect(host.run('nft list tables')).toBe('')
  await program.must({ do: 'undo' })
  expect(host.state()).toBe(before)
})
