/**
 * The idle clients of an entry node that loses power get a RST, although no other node has their flows. The time limit
 * is tested in virtual time (../world/resets.test.ts); this test prints the real times.
 */
import { afterEach, expect, it } from 'vitest'
import { SteadyClient } from '../../lab/load/clients.ts'
import { powerOff } from '../../lab/power.ts'
import { anycastOf, type LabSpecOptions } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { sh } from '../integration/hosts.ts'
import { eventually } from '../patience.ts'

const name = `owner${process.pid}`
const TRACKING = 'table inet tracking { chain output { type filter hook output priority 0; ct state new accept; }; }'

let client: SteadyClient | undefined

afterEach(async () => {
  await client?.kill()
  await labDown(name)
})

it.for<[string, number, LabSpecOptions]>([
  ['floating VIPs, eBPF', 10_000, { datapath: 'bpf' }],
  ['floating VIPs, TUN', 10_000, { datapath: 'tun' }],
  ['anycast', 1_000, { arrivals: 'anycast', hostsPerSegment: 3 }],
])('%s: resets %i idle IPv4 and IPv6 clients', { tags: 'long' }, async ([title, idle, spec]) => {
  const lab = await labUp({ name, segments: 1, hostsPerSegment: 2, family: 'both', policy: 'local', ...spec })
  await sh(lab, 'h2', `nft '${TRACKING}'`)
  const { published, published6 } = lab.host('h1')
  const addresses = spec.arrivals === 'anycast' ? anycastOf(lab.spec) : [...published, ...published6]
  client = new SteadyClient(lab, addresses, { counts: { idle }, openPerSecond: 1_000 }, 0)
  const { opened, ended, seconds } = client
  await client.untilOpen(120_000)
  const reports = seconds.length
  await eventually('the connections are 3 s old', () => seconds.length >= reports + 3, Boolean)
  const lost = [...opened.values()].filter(({ host }) => host === 'h1')
  expect(lost.length).toBeGreaterThan(idle / 10)
  const offMs = Date.now()
  await powerOff(lab, 'h1')
  await eventually(
    'clients without a RST',
    () => lost.filter(({ id }) => !ended.has(id)).length,
    (count) => count === 0,
  )
  expect(new Set(ended.values().map(({ how }) => how))).toEqual(new Set(['rst']))
  expect(ended.size).toBe(lost.length)
  const times = [...ended.values()].map(({ atMs }) => Math.round(atMs - offMs))
  console.log(`${title}: ${lost.length} clients were reset after ${Math.min(...times)} to ${Math.max(...times)} ms`)
  // A conntrack entry from a probe would make the next connection from that port miss DNAT.
  const tracked = () =>
    sh(lab, 'h2', String.raw`grep -c 'sport=80 dport=[0-9]* \[UNREPLIED' /proc/net/nf_conntrack || true`)
  await eventually('conntrack entries of probes', tracked, (count) => Number(count) === 0)
})
