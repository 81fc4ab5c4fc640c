/** Real daemons behind switch ports that drop the clients' source addresses. h1 redirects every connection to h2. */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { PROBE_CLIENTS } from '../../datapath/packet/path-probe.ts'
import type { Lab } from '../../lab/lab.ts'
import { serviceAddressesOf, urlOf, type LabSpecOptions } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { sh, untilConverged, untilPath } from './hosts.ts'
import { filterSources } from './source-filter.ts'

const PAIR = { segments: 1, hostsPerSegment: 2, encryption: 'none', policy: 'router' } as const
const TUN = { datapath: { engine: 'tun', workers: 2 } }
const NAMES = { ip: 'IPv4', ip6: 'IPv6' } as const

/** A stock firewall's default, and strict reverse path filtering. The counter sees what is sent to a probe's source. */
const HARDENED = `sysctl -qw net.ipv4.conf.all.rp_filter=1
  nft 'table inet site {
    chain input { type filter hook input priority 0; meta l4proto 253 reject; }
    chain copies { type filter hook prerouting priority 0; iifname side meta l4proto 253 counter; }
    chain leaving { type filter hook postrouting priority 0
      ip daddr ${PROBE_CLIENTS.ip} counter name leaked; ip6 daddr ${PROBE_CLIENTS.ip6} counter name leaked; }
    counter leaked {}
  }'`

const reasonFor = (family: string, mode: string): string =>
  `a filter drops ${family} packets with a client's source address over ${mode}`

function inLab(spec: LabSpecOptions): () => Lab {
  const name = uniqueName()
  let lab: Lab
  beforeAll(async () => {
    lab = await labUp({ name, ...PAIR, ...spec })
    for (const host of lab.hosts) await sh(lab, host.name, HARDENED)
  })
  afterAll(() => labDown(name))
  return () => lab
}

async function servers(lab: Lab): Promise<string[]> {
  const urls = serviceAddressesOf(lab.host('h1')).map((address) => `'${urlOf(address)}'`)
  return [...new Set((await sh(lab, 'client', `curl -sSgm 20 ${urls.join(' ')}`)).match(/h\d/gu))]
}

describe.each<[string, LabSpecOptions, ('ip' | 'ip6')[]]>([
  ['dual stack, eBPF to TUN', { family: 'both', datapath: 'bpf', overrides: { h2: TUN } }, ['ip', 'ip6']],
  [
    'IPv6 VIPs only, UDP tunnels',
    { family: '6', overrides: { h1: { tunnels: 'udp' }, h2: { tunnels: 'udp' } } },
    ['ip6'],
  ],
])('%s', (_, spec, families) => {
  const current = inLab(spec)

  it.each(families)('a filter on %s sources makes the nodes use the tunnel, until it is removed', async (family) => {
    const lab = current()
    await untilPath(lab, 'h1', 'h2', { mode: 'mac', open: true })
    await filterSources(lab, [family])
    await untilPath(lab, 'h1', 'h2', { mode: 'ipip', open: true, why: reasonFor(NAMES[family], 'mac') })
    await untilConverged(lab, ['h1', 'h2'])
    await eventually(
      'the servers',
      () => servers(lab),
      (found) => found.join() === 'h2',
    )
    await eventually(
      'the MSS clamp',
      () => sh(lab, 'h2', 'nft list ruleset'),
      (rules) => rules.includes('size set 14'),
    )
    expect(await sh(lab, 'h1', 'dpr doctor --cluster')).toContain(`drops probes from ${NAMES[family]} client addresses`)
    await filterSources(lab, [])
    await untilPath(lab, 'h1', 'h2', { mode: 'mac', open: true })
  })

  it("a host without steering filters sends no ICMP error to a probe's source", async () => {
    const lab = current()
    const counted = (what: string): Promise<string> => sh(lab, 'h2', `nft list ${what}`)
    await untilPath(lab, 'h1', 'h2', { mode: 'mac', open: true })
    // The copies get past the steering filters, as all probes do when a daemon has just died.
    const copy = `${families[0]} saddr ${PROBE_CLIENTS[families[0]!]} dup to "copies"`
    await sh(
      lab,
      'h2',
      `ip link add side up address ${lab.host('h2').mac} type veth peer name copies netns ${lab.namespace('switch')}`,
    )
    await sh(lab, 'h2', 'sysctl -qw net.ipv4.conf.all.rp_filter=0')
    await sh(
      lab,
      'switch',
      `ip link set copies up; nft 'table netdev copy { chain copy { type filter hook ingress device "h1" priority 0; ${copy}; }; }'`,
    )
    await eventually(
      'rejected probes',
      () => counted('chain inet site copies'),
      (text) => /packets [1-9]/u.test(text),
    )
    expect(await counted('counter inet site leaked')).toContain('packets 0 ')
  })
})

describe('NAT mode across a router', () => {
  const current = inLab({ segments: 2, hostsPerSegment: 1, addressing: 'nat' })

  it('the path is closed while the filter exists, and the VIP owner serves', async () => {
    const lab = current()
    await filterSources(lab, ['ip'])
    await untilPath(lab, 'h1', 'h2', { open: false, why: reasonFor('IPv4', 'nat') })
    expect(await servers(lab)).toEqual(['h1'])
    await filterSources(lab, [])
    await untilPath(lab, 'h1', 'h2', { mode: 'nat', open: true })
  })
})
