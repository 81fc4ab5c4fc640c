/**
 * A host with strict rp_filter and two uplinks. All clients reach it on eth0, but it routes some of them through eth1.
 *
 *   h1 ─┬─ eth0 ─ router ─ client     the default route
 *       └─ eth1 ─ second ┘            routes to the asymmetric clients
 */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { logLines, sh, untilAnswerFrom, untilEligible } from './hosts.ts'

const [FAR, NEAR] = ['198.18.1.1', '198.18.2.1']
const SECOND_GATEWAY = '10.8.0.254'
/** Records each SYN that has passed rp_filter. */
const ARRIVALS = `table ip site { set arrivals { type ipv4_addr . ifname; flags dynamic; }
  chain input { type filter hook input priority filter; tcp dport 80 tcp flags syn add @arrivals { ip saddr . iifname }; }; }`

describe.each([
  ['node-IP mode', 'tun', { network: 'provider' }],
  ['floating-VIP mode', 'bpf', {}],
] as const)('%s, %s datapath', (_mode, datapath, options) => {
  const name = uniqueName()
  let lab: Lab
  /** The address of h1, and that of h2, which redirects to h1. */
  let addresses: string[]

  beforeAll(async () => {
    const services = [{ protocol: 'tcp', port: 80, nodes: ['h1'] }]
    const overrides = { h1: { services }, h2: { services } }
    const layout = { segments: 1, hostsPerSegment: 2, encryption: 'none' } as const
    lab = await labUp({ ...options, ...layout, name, datapath, overrides, daemons: false })
    addresses = lab.hosts.map(({ published }) => published[0]!)
    await sh(lab, 'client', 'ip route add local 198.18.0.0/16 dev lo')
    await sh(
      lab,
      'router',
      `nft flush ruleset # the provider's source address filter
      ip route add 198.18.0.0/16 via ${CLIENT_ADDRESS}
      ip link add second up type veth peer name eth1 netns ${lab.namespace('h1')}
      ip address add ${SECOND_GATEWAY}/24 dev second`,
    )
    await sh(
      lab,
      'h1',
      `ip address add 10.8.0.1/24 dev eth1; ip link set eth1 up; sysctl -qw net.ipv4.conf.all.rp_filter=1
      ip route add 198.18.1.0/24 via ${SECOND_GATEWAY}; nft '${ARRIVALS}'`,
    )
    // In node-IP mode, replies to redirected clients are translated only on attached interfaces.
    if ('network' in options) addresses.pop()
    for (const host of lab.hosts) await lab.startDaemon(host.name)
    await untilEligible(lab, ['h2'])
    for (const address of addresses) await untilAnswerFrom(lab, address, 'h1')
  })
  afterAll(() => labDown(name))

  /** Connects from both clients, and returns the interfaces on which their SYNs arrived. No SYN may be lost. */
  async function arrivals(): Promise<string[]> {
    await sh(lab, 'h1', 'nft flush set ip site arrivals')
    const lostSyns = () => sh(lab, 'client', "nstat -asz TcpExtTCPSynRetrans | awk '/Syn/ { print $2 }'")
    const before = await lostSyns()
    for (const client of [FAR, NEAR]) {
      for (const address of addresses) {
        expect(await sh(lab, 'client', `curl -sSm 20 --interface ${client} http://${address}/`)).toBe('h1\n')
      }
    }
    expect(await lostSyns(), 'lost SYNs').toBe(before)
    const listing = await sh(lab, 'h1', 'nft list set ip site arrivals')
    return Array.from(
      listing.matchAll(/(198\.18\.\S+) \. "(\w+)"/gu),
      ([, client, link]) => `${client} ${link}`,
    ).toSorted()
  }

  it('only the asymmetric client arrives on dpr0, from its first SYN', async () => {
    expect(await arrivals()).toEqual([`${FAR} dpr0`, `${NEAR} eth0`])
  })

  it.each([
    ['a new route', `ip route add 198.18.2.0/24 via ${SECOND_GATEWAY}`, 'dpr0', 'dpr0'],
    ['a deleted route', 'ip route del 198.18.1.0/24', 'eth0', 'dpr0'],
    ['loose rp_filter', 'sysctl -qw net.ipv4.conf.eth0.rp_filter=2', 'eth0', 'eth0'],
    ['strict rp_filter', 'sysctl -qw net.ipv4.conf.eth0.rp_filter=1', 'eth0', 'dpr0'],
  ])('the daemon follows %s', async (_change, command, far, near) => {
    const updates = () => logLines(lab, 'h1').filter(({ event }) => event === 'rp-filter').length
    const before = updates()
    await sh(lab, 'h1', command)
    await eventually('updates of the asymmetric clients', updates, (count) => count > before)
    expect(await arrivals()).toEqual([`${FAR} ${far}`, `${NEAR} ${near}`])
  })
})
