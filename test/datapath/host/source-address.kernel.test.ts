/** The host's source address on an interface without an address, as Calico gives each pod. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, it } from 'vitest'
import { untilPasses } from '../../patience.ts'
import { firstInCi } from '../../long.ts'
import { createTestHost, DEVICE, HOST_ADDRESS, setUpSteering, type TestHost } from './namespaces.ts'

const [VIP, ALIAS, VIP6] = ['10.77.0.101', '250.77.0.1', 'fd00:244::65']
const [POD, POD6] = ['10.244.0.5', 'fd00:244::5']

let host: TestHost
beforeEach(() => {
  host = createTestHost({ ipv6: true })
  host.run(`
    sysctl -qw net.ipv6.conf.default.accept_dad=0
    ip link add cali0 up type veth peer pod0; ip link set pod0 up
    ip route add ${POD} dev cali0 scope link; ip route add ${POD6} dev cali0`)
})
afterEach(() => host.destroy())

const start = () =>
  setUpSteering(host.program(), { device: DEVICE, interfaces: [host.eth0], vips: [VIP, ALIAS, VIP6], clamps: [] }, [
    'repair',
  ])
const sourceTo = (address: string) => /src (\S+)/u.exec(host.run(`ip route get ${address}`))![1]

it.each([
  ['with', 'ip address add 2001:db8:77::1/64 dev eth0 nodad'],
  ['without', 'true'],
])('is never a VIP or an alias address on a host %s a global IPv6 address', async (_name, setUp) => {
  host.run(setUp)
  await untilPasses(() => expect(host.run('ip -6 address show dev cali0 -tentative')).toContain('fe80:'))
  const before = [POD, POD6].map(sourceTo)
  await start()
  expect([POD, POD6].map(sourceTo)).toEqual(before)
})

firstInCi().each([
  ['an upgrade', ''],
  ['an interrupted upgrade', `ip address add ${VIP} peer 127.68.80.82/32 dev lo scope host noprefixroute`],
])('is the node IP after %s, during which the VIPs stay local', async (_name, leftover) => {
  await (await start()).kill()
  const narrow = host.run('ip -4 -o address show dev lo').split('\n').toSorted()
  for (const address of [VIP, ALIAS])
    host.run(`ip address del ${address}/32 dev lo; ip address add ${address}/32 dev lo`)
  // The kernel deletes this route as soon as its source address is not local.
  host.run(`${leftover}\nip route add 10.244.0.6 dev cali0 src ${VIP}`)
  expect(sourceTo(POD)).toBe(VIP)
  const program = await start()
  expect([POD, '10.244.0.6'].map(sourceTo)).toEqual([HOST_ADDRESS, VIP])
  expect(host.run('ip -4 -o address show dev lo').split('\n').toSorted()).toEqual(narrow)
  await program.must({ do: 'undo' })
  expect(host.run('ip -4 -o address show dev lo').match(/inet \S+/gu)).toEqual(['inet 127.0.0.1/8'])
})

it('is the node IP after an upgrade during which a VIP expires, and that VIP does not become permanent', async () => {
  await (await start()).kill()
  host.run(`ip address del ${VIP}/32 dev lo; ip address add ${VIP}/32 dev lo valid_lft 600 preferred_lft 600`)
  host.run(`ip address del ${ALIAS}/32 dev lo; ip address add ${ALIAS}/32 dev lo`)
  const ip = host.run('command -v ip').trim()
  const expiring = `#!/bin/sh
    case "$*" in *-batch*) ${ip} address del ${VIP}/32 dev lo 2>/dev/null;; esac
    exec ${ip} "$@"`
  writeFileSync(join(host.runtimeDirectory, 'ip'), expiring, { mode: 0o755 })
  await host.program({ path: `${host.runtimeDirectory}:${process.env['PATH']}` }).must({ do: 'repair' })
  const entries = host.run('ip -4 -o address show dev lo').split('\n')
  expect(entries.filter((line) => line.includes(VIP) && !line.includes('dynamic'))).toEqual([])
  expect(sourceTo(POD)).toBe(HOST_ADDRESS)
})
