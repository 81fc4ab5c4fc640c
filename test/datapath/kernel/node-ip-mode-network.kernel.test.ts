/**
 * Tests node-IP mode on real interfaces. The client connects to h1, the server runs on h2, and h1 relays every reply.
 * No worker runs, so any punted packet is lost.
 *
 *     client ──▶ h1 ══ tunnel ══▶ h2
 *            ◀──    ══ tunnel ══◀
 */
import { execFileSync } from 'node:child_process'
import { createServer, type Server } from 'node:net'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { readDatapathState } from '../../../datapath/counters.ts'
import type { DatapathCounters } from '../../../datapath/datapath.ts'
import { removeEgress, programPosition } from '../../../datapath/kernel/loader/classifier.ts'
import { filterProgram, putFilter } from '../../../datapath/kernel/loader/tc-filter.ts'
import { BYPASS_PREFERENCE, IPV6_PROGRAM_PREFERENCE, PROGRAMS_NAME } from '../../../datapath/linux/tc.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { parseIpv4, parseIpv6 } from '../../../system/ip/ip-text.ts'
import { ipv6Number } from '../../../system/ip/ipv6-number.ts'
import type { SnapshotAddress } from '../../../datapath/snapshot.ts'
import { B, member } from '../../../lab/harness/core-harness.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { namespaceFile } from '../../../lab/processes.ts'
import { SERVICE_PORT } from '../../../lab/spec.ts'
import { eventually } from '../../patience.ts'
import { Connection, enter } from '../../stock-kernels/guest/traffic.ts'

const H1 = '10.1.0.1'
const H2 = '10.1.0.2'
const CLIENT = '10.1.0.9'
const ALIAS_OF_H1 = '250.1.0.1'
const [H1_IPV6, CLIENT_IPV6] = ['2001:db8::1', '2001:db8::9']
const ALIAS_IPV6_OF_H1 = 'a001:db8::1'
const TICK_MS = 20
const BYTES = 3_000_000
/** MTU of the client, which leaves room for the outer header. Hosts lower the MSS by a rule, which is not part of this. */
const CLIENT_MTU = 1_400

const names = { net: 'net', client: 'client', h1: 'h1', h2: 'h2' } as const
type Name = keyof typeof names
const namespaceOf = (name: Name): string => `dprown-${process.pid}-${name}`
const run = (name: Name, command: string): string =>
  execFileSync('ip', ['netns', 'exec', namespaceOf(name), 'sh', '-ec', command], { encoding: 'utf8' })

/** Server on h2; undefined where the network could not be built. */
let server: Server | undefined
let timer: NodeJS.Timeout | undefined
const beganMs = performance.now()
let h1: KernelHarness
let h2: KernelHarness

function connectToNetwork(name: 'client' | 'h1' | 'h2', address: string, ipv6: string): void {
  const mtu = name === 'client' ? CLIENT_MTU : 1_500
  run(name, `ip link add eth0 type veth peer name ${name} netns ${namespaceOf('net')}`)
  run('net', `ip link set ${name} master br0 up`)
  run(name, `ip link set lo up; ip address add ${address}/24 dev eth0; ip address add ${ipv6}/64 dev eth0 nodad`)
  run(name, `ip link set eth0 mtu ${mtu} up`)
}

function numbered(address: string): { address: number; ipv6: Uint8Array } {
  const ipv6 = parseIpv6(address)!
  return { address: ipv6Number(ipv6, 0), ipv6 }
}

function linkOf(name: Name): { name: string; ifindex: number; mac: Uint8Array } {
  const [found] = JSON.parse(run(name, 'ip -j link show eth0')) as { ifindex: number; address: string }[]
  return { name: 'eth0', ifindex: found!.ifindex, mac: parseMac(found!.address) }
}

/** Puts the programs on the interface of a host; this thread stays in its namespace. */
function begin(name: 'h1' | 'h2', address: string, other: string, addresses: SnapshotAddress[]): KernelHarness {
  enter(namespaceFile(namespaceOf(name)))
  const own = { ...linkOf(name), address: parseIpv4(address) }
  const h = new KernelHarness({ ring: Uint16Array.of(B) }, 1_024, { own: address, link: own })
  const byTunnel = { mode: 'ipip', ifindex: 0, mac: new Uint8Array(6), macs: [] } as const
  const members = [member('a', address, { mode: 'self' }), member('b', other, { ...byTunnel, macs: [] })]
  const services = [{ protocol: 6, port: SERVICE_PORT, table: 0 } as const]
  h.change({ members, services, addresses })
  run(name, 'tc qdisc add dev eth0 clsact')
  const place = { ifindex: own.ifindex, priority: BYPASS_PREFERENCE }
  expect(putFilter(place, h.programs.fd('dpr_tc')!, PROGRAMS_NAME).reason).toBe('')
  const ipv6Place = { ifindex: own.ifindex, priority: IPV6_PROGRAM_PREFERENCE, isIpv6: true } as const
  expect(putFilter(ipv6Place, h.programs.fd('dpr_tc')!, PROGRAMS_NAME).reason).toBe('')
  h.programs.attachEgress(own)
  return h
}

/** Does what workers do between packets: counts include only events that a worker has read. */
function keepUp(): void {
  for (const h of [h1, h2]) {
    h.nowMs = 2_000 + performance.now() - beganMs
    h.keepUp()
  }
}

beforeAll(async () => {
  for (const name of Object.keys(names)) execFileSync('ip', ['netns', 'add', namespaceOf(name as Name)])
  run('net', 'ip link add br0 type bridge; ip link set br0 up')
  connectToNetwork('client', CLIENT, CLIENT_IPV6)
  connectToNetwork('h1', H1, H1_IPV6)
  connectToNetwork('h2', H2, '2001:db8::2')
  run(
    'h2',
    `ip address add ${ALIAS_OF_H1}/32 dev lo; ip address add ${ALIAS_IPV6_OF_H1}/128 dev lo nodad; sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0`,
  )
  // Until its link-local address is usable, a host drops the first SYN or its reply.
  const isReady = (name: Name) => run(name, 'ip -6 address show dev eth0 scope link -tentative') !== ''
  await eventually('IPv6 is ready', () => (['client', 'h1', 'h2'] as const).every(isReady), Boolean)
  const flowMisses = { do: 'local' } as const
  const inner = [{ address: parseIpv4(ALIAS_OF_H1) }, numbered(ALIAS_IPV6_OF_H1)]
  const own = [{ address: parseIpv4(H1) }, numbered(H1_IPV6)]
  const atEntryNode = inner.map((address, i) => ({ ...address, role: 'announcer', own: own[i]!, flowMisses }) as const)
  h1 = begin('h1', H1, H2, atEntryNode)
  const elsewhere = inner.map((address) => ({ ...address, role: 'other', entryNode: B, flowMisses }) as const)
  h2 = begin('h2', H2, H1, elsewhere)
  keepUp()
  timer = setInterval(keepUp, TICK_MS)
  server = createServer({ noDelay: true }, (socket) => {
    socket.on('error', () => undefined)
    socket.write('h2\n')
    socket.pipe(socket)
  }).listen(SERVICE_PORT)
  enter(namespaceFile(namespaceOf('client')))
})

afterAll(() => {
  clearInterval(timer)
  server?.close()
  KernelHarness.closeAll()
  for (const name of Object.keys(names)) execFileSync('ip', ['netns', 'del', namespaceOf(name as Name)])
})

it.each([H1, H1_IPV6])('a client of h1 is served by h2, with GSO packets in both directions: %s', async (address) => {
  const counters = (): [DatapathCounters, DatapathCounters] => {
    keepUp()
    return [readDatapathState(h1.shared).counters, readDatapathState(h2.shared).counters]
  }
  const before = counters()
  const connection = await Connection.open(address)
  expect(connection.host).toBe('h2')
  await connection.exchange(BYTES)
  connection.close()
  const after = counters()
  const [requests, replies] = [after[0].packetsIpip - before[0].packetsIpip, after[0].packetsNat - before[0].packetsNat]
  for (const packets of [requests, replies]) {
    expect(packets).toBeGreaterThan(BYTES / 65_536)
    expect(packets, 'they were joined').toBeLessThan(BYTES / CLIENT_MTU)
  }
  expect([after[0].packetsDropped, after[1].packetsDropped]).toEqual([0, 0])
})

it('the reply program is attached once and does not replace a third-party filter', () => {
  enter(namespaceFile(namespaceOf('h2')))
  const link = linkOf('h2')
  const place = programPosition(link.ifindex, false, true)
  const there = () => run('h2', 'tc filter show dev eth0 egress')
  const id = filterProgram(place)
  expect(there()).toContain(`pref ${BYPASS_PREFERENCE} bpf chain 0 handle 0x1 ${PROGRAMS_NAME}`)
  h2.programs.attachEgress(link)
  expect(filterProgram(place)).toBe(id)
  removeEgress(link)
  expect(there()).toBe('')
  removeEgress(link)

  expect(putFilter(place, h2.programs.fd('dpr_egress')!, 'theirs').errno).toBe(0)
  h2.programs.attachEgress(link)
  removeEgress(link)
  expect(there()).toContain('theirs')
})
