/** Two nodes whose switch ports are isolated from each other see each other's VIPs through a Linux router. */
import { expect, it, onTestFinished } from 'vitest'
import { labDown, labUp } from '../../lab/up.ts'
import type { EventJson } from '../../node/base/schema/control-api.ts'
import { longIf } from '../long.ts'
import { eventually } from '../patience.ts'
import { answerFrom, dprJson, sh, untilConverged, untilStatus } from './hosts.ts'

const HOSTS = ['h1', 'h2']
const DEAD_MAC = '02:00:00:00:00:99'
const RESTRICTED = { services: [{ protocol: 'tcp', port: 80, allow: ['10.9.0.0/24', '2001:db8:0:9::/64'] }] }

for (const [index, [title, datapath, config]] of (
  [
    ['the eBPF datapath', 'bpf', {}],
    ['the TUN datapath', 'tun', { datapath: { engine: 'tun', workers: 4 } }],
    ['an access list that excludes the nodes', 'bpf', RESTRICTED],
  ] as const
).entries()) {
  it(`with ${title}, a partition moves no VIP until its owner dies`, longIf(index > 0), async () => {
    const name = `view${index}-${process.pid}`
    onTestFinished(() => labDown(name))
    const overrides = { h1: config, h2: config }
    const lab = await labUp({
      name,
      segments: 1,
      hostsPerSegment: 2,
      family: 'both',
      datapath,
      overrides,
      daemons: false,
    })
    await sh(lab, 'router', 'sysctl -w net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.all.send_redirects=1')
    for (const host of HOSTS) await sh(lab, host, `ip address add 2001:db8:0:1::${host[1]}/64 dev eth0 nodad`)
    await Promise.all(HOSTS.map((host) => lab.startDaemon(host)))
    await untilConverged(lab, HOSTS)
    const vipsOf = (host: string) => [...lab.host(host).published, ...lab.host(host).published6]
    const servers = () =>
      Promise.all(HOSTS.flatMap(vipsOf).map((vip) => answerFrom(lab, vip.includes(':') ? `[${vip}]` : vip, 60)))

    const verdictsOf = async (host: string) =>
      (await dprJson<EventJson[]>(lab, host, 'events')).filter(
        ({ type }) => type === 'claim-refused' || type === 'claimed',
      )
    // A node that starts late takes its VIPs back from the other.
    const earlier = await Promise.all(HOSTS.map(verdictsOf))
    for (const host of HOSTS) await sh(lab, 'switch', `ip link set ${host} type bridge_slave isolated on`)
    for (const [at, host] of HOSTS.entries()) {
      const peer = HOSTS[1 - at]!
      const verdicts = async () =>
        (await verdictsOf(host)).slice(earlier[at]!.length).filter(({ member }) => member === peer)
      const events = await eventually(`${host} decides`, verdicts, ({ length }) => length >= 2)
      expect(events.map(({ why }) => why)).toEqual(vipsOf(peer).map(() => 'another node answers its clients'))
    }
    expect(await servers()).toEqual(['h1', 'h1', 'h2', 'h2'])

    await lab.killHost('h1')
    await untilStatus(lab, 'h2', ({ announces }) => announces.length === 4)
    expect(await servers()).toEqual(['h2', 'h2', 'h2', 'h2'])
    if (index === 0) return

    // The bridge plays a neighbor that misses more announcements than the four initial ones.
    await sh(lab, 'switch', 'sysctl -w net.ipv6.conf.br-a.disable_ipv6=0; ip address add 10.1.0.77/24 dev br-a')
    for (let i = 0; i < 6; i++) {
      for (const vip of vipsOf('h1'))
        await sh(lab, 'switch', `ip neighbour replace ${vip} lladdr ${DEAD_MAC} dev br-a nud stale`)
      const entries = () => sh(lab, 'switch', 'ip neighbour show dev br-a')
      await eventually('the neighbor follows', entries, (text) => !text.includes(DEAD_MAC))
    }
  })
}
