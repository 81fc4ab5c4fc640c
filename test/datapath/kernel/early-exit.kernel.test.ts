/** Which packets skip the pipeline and DPR's later tc filters. Test runs of a program take place on `lo`. */
import { execFileSync } from 'node:child_process'
import { afterEach, describe, expect, it, onTestFinished } from 'vitest'
import { putFilter } from '../../../datapath/kernel/loader/tc-filter.ts'
import { LastFilters } from '../../../datapath/kernel/state/last-filters.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { P1, vip } from '../../../lab/harness/core-harness.ts'
import { frameOf, KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { icmpError, pattern, tcpPacket, udpPacket, useFamily } from '../../../lab/harness/packets.ts'
import { receive } from '../../../system/linux/netlink.ts'

const TC_ACT_OK = 0
const OWN = '10.1.0.1'
const LINKS = [{ ifindex: 1 }]
const SSH = { destination: OWN, destinationPort: 22, flags: 'A' }
const FROM_SSH = { source: OWN, sourcePort: 22, destination: '10.9.0.9', destinationPort: 80, flags: 'A' }
const tc = (line: string) => execFileSync('tc', line.split(' '))

function host() {
  const h = new KernelHarness()
  const alias = { ...vip('250.1.0.1'), own: vip(OWN), role: 'announcer', flowMisses: { do: 'local' } } as const
  h.change({ addresses: [...h.snapshot.addresses, alias] })
  const filters = new LastFilters(h.memory.exits)
  onTestFinished(() => {
    filters.close()
    h.close()
  })
  filters.tick(LINKS, 0)
  h.keepUp()
  // The pipeline punts a mid-stream packet without a flow.
  function skips(packet: Uint8Array, program: 'dpr_tc' | 'dpr_egress' = 'dpr_tc'): boolean {
    return runBpfProgram(h.programs.fd(program)!, frameOf(packet)).verdict === TC_ACT_OK
  }
  return { h, filters, skips }
}

enterOwnNetworkNamespace()
afterEach(() => useFamily(4))

describe.each([4, 6] as const)('IPv%i', (family) => {
  it.each([
    ['TCP to another port', true, () => tcpPacket(SSH)],
    ['UDP to the port of a TCP service', true, () => udpPacket({ ...SSH, destinationPort: 80 })],
    ['a response of another web server', true, () => tcpPacket({ ...SSH, sourcePort: 80 })],
    ['a packet for a container', true, () => tcpPacket({ ...SSH, destination: '172.17.0.2' })],
    ['a service port', false, () => tcpPacket({ ...SSH, destinationPort: 80 })],
    ['another port of a VIP', false, () => tcpPacket({ ...SSH, destination: P1 })],
    ['a reply from a VIP', false, () => tcpPacket({ ...SSH, source: P1 })],
    ['an unknown alias address', false, () => tcpPacket({ ...SSH, destination: '250.1.0.7' })],
    ['a fragment', false, () => udpPacket({ ...SSH, moreFragments: true, payload: pattern(8) })],
    ['an ICMP error', false, () => icmpError(SSH, 3, 4, tcpPacket(FROM_SSH))],
  ])('incoming: %s: %s', (_, expected, packet) => {
    useFamily(family)
    expect(host().skips(packet())).toBe(expected)
  })

  it('outgoing: TCP from the node IP, but not from a VIP or an alias address', () => {
    useFamily(family)
    const { skips } = host()
    const results = [OWN, P1, '250.1.0.7'].map((source) => skips(tcpPacket({ ...FROM_SSH, source }), 'dpr_egress'))
    expect(results).toEqual([true, false, false])
  })
})

it('ends at once for the ports of a new service, and does not resume after its removal', () => {
  const { h, skips } = host()
  for (const services of [[{ protocol: 6 as const, port: 22, lastPort: 23, table: 0 }], h.snapshot.services]) {
    h.change({ services })
    const results = [21, 22, 23, 24].map((destinationPort) => skips(tcpPacket({ ...SSH, destinationPort })))
    expect(results).toEqual([true, false, false, true])
  }
})

it('ends without a worker', () => {
  const { h, skips } = host()
  h.stopWorker()
  expect(skips(tcpPacket(SSH))).toBe(false)
})

it.each([
  ['an earlier filter', 100, undefined, true],
  ['a steering filter', 48_103, undefined, true],
  ['the fallback decapsulator', 48_120, 'dpr-decap', true],
  ['a later u32 filter', 49_152, undefined, false],
  ['a foreign program among those of DPR', 48_117, 'monitor', false],
  ['the last filter of a VPN interface', 48_123, 'dpr-delivery', false],
])('with %s', (_, priority, name, expected) => {
  tc('qdisc add dev lo clsact')
  onTestFinished(() => void tc('qdisc del dev lo clsact'))
  const { h, filters, skips } = host()
  if (name === undefined) tc(`filter add dev lo ingress protocol ip pref ${priority} u32 match u32 0 0 classid 1:1`)
  else putFilter({ ifindex: 1, priority }, h.programs.fd('dpr_tc')!, name)
  expect(receive(filters.fd)).toBeGreaterThan(0)
  filters.notified(0)
  expect(skips(tcpPacket(SSH))).toBe(false)
  filters.tick(LINKS, 1_000)
  expect([skips(tcpPacket(SSH)), skips(tcpPacket(FROM_SSH), 'dpr_egress')]).toEqual([expected, true])
})
