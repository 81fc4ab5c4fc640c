/**
 * The nftables half of routed clients, on a host with a bridge, Docker's rules and strict rp_filter. No eBPF program runs:
 * the peer has the MAC to which the kernel forwards the connections that leave.
 */
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import type { RoutedPlan, RoutedRule } from '../../../datapath/host/routed-rules.ts'
import { untilPasses } from '../../patience.ts'
import { ECHO_PEER, echoPeer, type EchoPeer, type EchoRequest } from './echo-peer.ts'
import { createTestHost, HOST_ADDRESS, type HostProgram, type TestHost } from './namespaces.ts'

const V4 = { name: 'ip', vip: '10.77.0.101', node: HOST_ADDRESS, box: '172.17.0.2', database: '172.18.0.2', bits: 32 }
const V6 = { name: 'ip6', vip: 'fd77::101', node: 'fd77::1', box: 'fd17::2', database: '[fd18::2]', bits: 128 }
const VIPS = [V4.vip, V6.vip]
const PROTOCOLS = ['tcp', 'udp'] as const
const PEER_ONLY_PORT = 81
/** Longer than a SYN retransmission. */
const UNANSWERED = { waitMs: 1_500 }
const HOST_RULES = `add table inet site; delete table inet site; table inet site {
  chain published { type nat hook prerouting priority -100; }
  chain programs { type nat hook output priority -100; }
  chain input { type filter hook input priority 0; }
  chain forward { type filter hook forward priority 0; policy drop; ct state established,related accept; iifname br17 accept; }
  chain out { type nat hook postrouting priority 100; iifname br17 oifname eth0 masquerade; }
}`

let host: TestHost
let program: HostProgram
let box: EchoPeer
let local: EchoPeer

async function container(subnet: number): Promise<EchoPeer> {
  const child = host.start(['unshare', '--net', ...ECHO_PEER])
  const peer = echoPeer(child)
  await peer({ name: 'container', ports: [8080], udpAt: ['::'] })
  host.run(`set -e; ip link add br${subnet} up type bridge mcast_snooping 0 nf_call_iptables 1 nf_call_ip6tables 1
    ip address add 172.${subnet}.0.1/16 dev br${subnet}; ip address add fd${subnet}::1/64 dev br${subnet}
    ip link add veth${subnet} master br${subnet} up type veth peer name eth0 netns ${child.pid}
    nsenter -n -t ${child.pid} sh -ec 'ip link set eth0 up
      ip address add 172.${subnet}.0.2/16 dev eth0; ip route add default via 172.${subnet}.0.1
      ip address add fd${subnet}::2/64 dev eth0 nodad; ip route add default via fd${subnet}::1'`)
  return peer
}

const addVips = (verb = 'add') =>
  host.run([V4, V6].map(({ vip, bits }) => `ip address ${verb} ${vip}/${bits} dev lo`).join(';'))
const nft = (script: string) => host.run(`nft '${script}'`)

/** Requests one plan for each decision, without waiting in between. */
function route(...decisions: (Partial<RoutedRule> & Pick<RoutedRule, 'action'>)[]) {
  const plans = decisions.map((decision): RoutedPlan => ({
    interfaces: ['eth0'],
    addresses: VIPS.map((address) => ({ address, interface: 'eth0', owner: 'other' })),
    rules: PROTOCOLS.map((protocol) => ({ addresses: VIPS, protocol, ports: [{ first: 80, last: 80 }], ...decision })),
    nodeIps: [V4.node, V6.node],
    leaseSeconds: 1,
    isStarting: false,
  }))
  return program.must({ do: 'routeClients', plans })
}

beforeAll(async () => {
  host = createTestHost({ ipv6: true })
  host.run(`set -e; cd /proc/sys/net; echo 0 >ipv6/conf/default/accept_dad; echo 2 >ipv4/conf/all/arp_announce
    echo 1 | tee ipv4/ip_forward ipv4/conf/all/rp_filter ipv6/conf/all/forwarding ipv6/conf/eth0/use_oif_addrs_only
    ip address add ${V6.node}/64 dev eth0 nodad`)
  host.runInClient(`set -e; ip link set eth0 address 02:44:50:52:00:01
    ip address add ${V4.vip} dev eth0; ip address add ${V6.vip}/64 dev eth0 nodad
    for node in ${V4.node} ${V6.node}; do ip neighbour add $node dev eth0 lladdr ${host.eth0.mac}; done`)
  addVips()
  nft(HOST_RULES)
  program = host.program({ env: { ROUTES_CLIENTS: '1' } })
  box = await container(17)
  await container(18)
  local = echoPeer(host.start(ECHO_PEER))
  await local({ name: 'local', ports: [80], udpAt: VIPS })
  await echoPeer(host.start(ECHO_PEER))({ name: 'target', ports: [5432], udpAt: [V4.node, V6.node] })
  await echoPeer(host.start(ECHO_PEER, 'client'))({ name: 'peer', ports: [80, PEER_ONLY_PORT], udpAt: VIPS })
})
afterEach(async () => {
  await program.must({ do: 'undo' })
  nft(HOST_RULES)
  host.runInClient('ip route flush exact 0/0; ip -6 route flush exact ::/0')
  const left = host.run('nft list tables; ip route show table all; ip neighbour')
  expect(left).not.toMatch(/dpr|0\.78\.0\.1|4450/u)
})
afterAll(() => host.destroy())

// These run first, while conntrack has no connection that has left.
describe('while every client stays', { tags: 'long' }, () => {
  const hooks = () => nft('list table inet dpr_ports').match(/\w+ hook \w+/gu)
  const request = { protocol: 'tcp', address: V4.vip, port: 80 } as const

  it('a host with NAT gets no chain that every packet passes', async () => {
    await route({ action: 'stay' })
    expect(hooks()).toEqual(['nat hook prerouting'])
  })

  it('a plan that a newer one has replaced is never installed', async () => {
    await route({ action: 'leave' }, { action: 'stay' })
    expect(hooks()).toEqual(['nat hook prerouting'])
  })

  it('a stateless router gets no conntrack, and keeps its connections and the lease', async () => {
    nft('delete table inet site')
    for (const action of ['stay', 'leave', 'stay', 'stay'] as const) {
      await route({ action })
      expect(await box({ ...request, session: 'stateless' })).toBe(`local ${V4.box}`)
    }
    expect(nft('list tables')).not.toContain('dpr_ports')
    await route({ action: 'stay', failsClosed: true })
    expect(nft('list table inet dpr_ports')).not.toMatch(/\b(?:ct|nat)\b/u)
    expect(await box(request)).toBe(`local ${V4.box}`)
    await program.must({ do: 'open', holdResets: false })
    await untilPasses(async () => expect(await box({ ...request, ...UNANSWERED })).toBe('timeout'))
  })
})

describe.each([V4, V6])('a container that connects to $vip', { tags: 'long' }, (family) => {
  const { name, vip, node } = family
  const ask = (more: Partial<EchoRequest> = {}, client = box) =>
    client({ protocol: 'tcp', address: vip, port: 80, ...more, ...(more.session && { session: more.session + vip }) })
  const publish = (port: number, chain = 'published') =>
    nft(`add rule inet site ${chain} fib daddr type local tcp dport ${port} dnat ${name} to ${family.database}:8080`)
  const [STAYED, LEFT] = [`local ${family.box}`, `peer ${node}`]

  it.each(PROTOCOLS)('keeps its node when the decision changes (%s)', async (protocol) => {
    const bytes = protocol === 'tcp' ? 2_000_000 : 5_000
    const [first, second] = [1, 2].map((number) => ({ protocol, bytes, session: protocol + number }))
    await route({ action: 'stay' })
    expect(await ask(first)).toBe(STAYED)
    await route({ action: 'leave' })
    expect([await ask(first), await ask(second)]).toEqual([STAYED, LEFT])
    await route({ action: 'stay' })
    // The second update would remove rules that no connection needs.
    await route({ action: 'stay' })
    expect([await ask(second), await ask({ protocol })]).toEqual([LEFT, STAYED])
  })

  it('moves a UDP session that has lost its server', async () => {
    const session = { protocol: 'udp', session: 'moved' } as const
    await route({ action: 'stay' })
    expect(await ask(session)).toBe(STAYED)
    await route({ action: 'try-peer', stale: 'staying' })
    expect(await ask(session)).toBe(LEFT)
    await route({ action: 'stay', stale: 'leaving' })
    expect(await ask(session)).toBe(STAYED)
  })

  it('continues a UDP session with the owner after a stop', async () => {
    const session = { protocol: 'udp', session: 'stopped' } as const
    await route({ action: 'stay' })
    expect(await ask(session)).toBe(STAYED)
    addVips('delete')
    await program.must({ do: 'undo' })
    const answer = await ask(session)
    addVips()
    expect(answer).toBe(LEFT)
  })

  it.each([true, false])('keeps connections that are older than the rules (masqueraded: %s)', async (isMasqueraded) => {
    if (!isMasqueraded) nft('flush chain inet site out')
    host.runInClient(`ip route add default via ${node}`)
    const [here, there] = ['here', 'there'].map((place) => ({ session: `${place} ${isMasqueraded}` }))
    const left = isMasqueraded ? LEFT : `peer ${family.box}`
    expect(await ask(here)).toBe(STAYED)
    addVips('delete')
    const before = await ask(there)
    await route({ action: 'leave' })
    addVips()
    expect([before, await ask(there), await ask(), await ask(here)]).toEqual([left, left, left, STAYED])
  })

  it('reaches a target port from the address that a peer would see', async () => {
    await route({ action: 'stay', targetPort: 5432, isMasqueraded: true })
    expect(await ask({ bytes: 2_000_000 })).toBe(`target ${node}`)
    expect(await ask({ protocol: 'udp', bytes: 5_000 })).toBe(`target ${family.box}`)
    nft(`add rule inet site input iifname br17 ${name} saddr ${family.box} tcp dport 5432 drop`)
    expect(await ask(UNANSWERED)).toBe('timeout')
  })

  it.each([
    ['is not masqueraded', 'flush chain inet site out'],
    ['is dropped in FORWARD', 'insert rule inet site forward drop'],
    ['is rejected in FORWARD', 'insert rule inet site forward reject'],
  ])('keeps its local server and its address if it %s', async (_title, rule) => {
    nft(rule)
    await route({ action: 'stay', isMasqueraded: true })
    expect(await ask()).toBe(STAYED)
    await route({ action: 'try-peer' })
    expect(await ask()).toBe(STAYED)
    await route({ action: 'leave', failsClosed: true })
    expect(await ask(UNANSWERED)).toMatch(/^(?:timeout|ECONNREFUSED)$/u)
  })

  it('keeps its local server without a return route if it reuses the port of a closed connection', async () => {
    nft('flush chain inet site out')
    await route({ action: 'stay' })
    expect(await ask({ localPort: 2_000 })).toBe(STAYED)
    await untilPasses(() => expect(host.run('ss -Htn state time-wait dport 2000')).toContain(vip))
    await route({ action: 'try-peer' })
    expect(await ask({ localPort: 2_000 })).toBe(STAYED)
  })

  it('reaches the peer after a lost SYN if it is not masqueraded and has no local server', async () => {
    nft('flush chain inet site out')
    host.runInClient(`ip route add default via ${node}
      nft 'table ${name} loss { chain input { type filter hook input priority 0
        tcp dport ${PEER_ONLY_PORT} limit rate 1/day burst 1 packets counter drop; }; }'`)
    await route({ action: 'try-peer', ports: [{ first: PEER_ONLY_PORT, last: PEER_ONLY_PORT }] })
    expect(await ask({ port: PEER_ONLY_PORT })).toBe(`peer ${family.box}`)
    expect(host.runInClient(`nft list table ${name} loss`)).toContain('counter packets 1 ')
  })

  it.each([
    ['has no return route', 'flush chain inet site out'],
    ['is dropped in FORWARD', 'insert rule inet site forward drop'],
  ])('repeats a datagram to a working local server if it %s', async (session, rule) => {
    nft(rule)
    await route({ action: 'try-peer' })
    const udp = { protocol: 'udp', ...UNANSWERED } as const
    expect([await ask({ ...udp, session }), await ask({ ...udp, session }), await ask(udp)]).toEqual([
      'timeout',
      STAYED,
      STAYED,
    ])
  })

  it.each([true, false])('keeps sending datagrams to a peer that answers (masqueraded: %s)', async (isMasqueraded) => {
    if (!isMasqueraded) nft('flush chain inet site out')
    host.runInClient(`ip route add default via ${node}`)
    await route({ action: 'try-peer' })
    expect(await ask({ protocol: 'udp' })).toMatch(/^peer/u)
    await untilPasses(async () => expect(nft(`list set inet dpr_ports waiting_${name}`)).not.toContain(family.box))
    expect(await ask({ protocol: 'udp' })).toMatch(/^peer/u)
  })

  it.each([{}, { targetPort: 5432 }])('loses a fail-closed UDP session with the lease: %o', async (target) => {
    const udp = { protocol: 'udp', session: `lease ${target.targetPort}`, ...UNANSWERED } as const
    await route({ action: 'stay', failsClosed: true, ...target })
    expect(await ask(udp)).toContain(family.box)
    await program.must({ do: 'open', holdResets: false })
    await untilPasses(async () => expect(await ask(udp)).toBe('timeout'))
  })

  it('reaches a published port only while it stays', async () => {
    publish(5432)
    await route({ action: 'stay', targetPort: 5432 })
    expect(await ask()).toBe(`container ${family.box}`)
    publish(80)
    publish(80, 'programs')
    await route({ action: 'stay' })
    expect([await ask(), await ask({}, local)]).toEqual([`container ${family.box}`, `container ${vip}`])
    await route({ action: 'leave' })
    // A program's packets must reach `lo`, where the datapath would place them.
    expect([await ask(), await ask({}, local)]).toEqual([LEFT, `local ${vip}`])
  })

  it.each([true, false])('stays only if a peer would drop its source (masqueraded: %s)', async (isMasqueraded) => {
    if (!isMasqueraded) nft('flush chain inet site out')
    host.runInClient(`ip route add default via ${node}`)
    await route({ action: 'try-peer', keepsMasqueraded: true })
    expect(await ask()).toBe(isMasqueraded ? STAYED : `peer ${family.box}`)
  })

  it('stops reaching a fail-closed server when the lease has expired', async () => {
    await route({ action: 'stay', failsClosed: true })
    expect(await ask()).toBe(STAYED)
    await program.must({ do: 'open', holdResets: false })
    await untilPasses(async () => expect(await ask()).toBe(LEFT))
  })

  it('does not reach a standby on a host that does not forward', async () => {
    const forward = (on: number) => host.run(`sysctl -qw net.ipv4.ip_forward=${on} net.ipv6.conf.all.forwarding=${on}`)
    forward(0)
    await route({ action: 'leave', failsClosed: true })
    expect(nft('list table inet dpr_ports')).not.toMatch(/\b(?:ct|nat)\b/u)
    expect(await ask(UNANSWERED)).toBe('timeout')
    forward(1)
    await route({ action: 'leave', failsClosed: true })
    expect(await ask()).toBe(LEFT)
  })
})
