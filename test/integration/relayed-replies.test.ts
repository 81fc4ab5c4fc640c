/**
 * Flows with fixed client ports move between h1, the entry node, and h2. On h1, DNAT takes port 80 to the server, and
 * another process holds that port, as docker-proxy does. Port 81 has no DNAT.
 */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6 } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { untilPasses } from '../patience.ts'
import { sh, untilConverged } from './hosts.ts'
import { enableUfw } from './matrix/firewalls.ts'

const PEER = join(import.meta.dirname, 'relayed-replies.py')
const HOSTS = ['h1', 'h2']
const CLIENTS = { '10.1.0.1': CLIENT_ADDRESS, '2001:db8:0:1::1': CLIENT_ADDRESS_IPV6 }
const SERVERS: Record<string, string[]> = { h1: ['h1 8080 81', 'proxy 80'], h2: ['h2 80 81'] }
const CHECKED = [
  { protocol: 'tcp', check: { type: 'tcp' } },
  { protocol: 'udp', check: { type: 'udp', send: 'ping' } },
]
const ALL = ['tcp', 'udp', 'fragments']
const UDP = ['udp', 'fragments']
/** A relayed SYN-ACK is invalid, because conntrack has not seen the SYN. */
const SYN_ACKS = 'tcp flags & (syn | ack) == syn | ack accept'
const ROWS = [
  { name: 'no output rules', output: 'accept', port: 80, kinds: ALL },
  { name: 'untracked packets are dropped', output: 'ct state untracked drop; accept', port: 80, kinds: ALL },
  { name: 'only new and established', output: `${SYN_ACKS}; ct state new,established accept`, port: 80, kinds: ALL },
  { name: 'only established', output: 'ct state established,related accept', port: 81, kinds: UDP },
  { name: 'masquerading', output: 'accept', port: 81, kinds: ALL, snat: 'oif eth0 th sport 81 masquerade random' },
  { name: 'only untracked', output: 'ct state untracked accept', port: 81, kinds: ALL, raw: 'th sport 81 notrack' },
  { name: "another port's notrack rule", output: 'accept', port: 80, kinds: ALL, raw: 'th sport 81 notrack' },
]

describe.each(['tun', 'bpf'] as const)('%s datapath', (datapath) => {
  const name = `rel${process.pid}`
  let lab: Lab
  let servers: ChildProcess[] = []
  let sourcePort = 20_000

  beforeAll(async () => {
    const services = [80, 81].flatMap((port) => CHECKED.map((service) => ({ ...service, port })))
    const overrides = { h1: { services }, h2: { services } }
    const shape = { network: 'provider', family: 'both', segments: 1, hostsPerSegment: 2 } as const
    lab = await labUp({ name, ...shape, datapath, overrides, gossipPreset: 'wan', servers: false, daemons: false })
    for (const host of HOSTS) await lab.startDaemon(host)
    await serveOnlyOn('h1')
  })
  afterAll(() => labDown(name))

  /** UDP sessions leave a node only when its server refuses them. */
  async function serveOnlyOn(host: string): Promise<void> {
    for (const server of servers) server.kill()
    await Promise.all(servers.map((server) => once(server, 'exit')))
    servers = SERVERS[host]!.map((words) => lab.spawn(host, ['python3', PEER, 'serve', ...words.split(' ')]))
    await Promise.all(servers.map(({ stdout }) => once(stdout!, 'data')))
    for (const one of HOSTS) {
      const health = async () => new Set((await lab.status(one)).checks.map((check) => check.health === 'healthy'))
      await untilPasses(async () => expect(await health()).toEqual(new Set([one === host])))
    }
    await untilConverged(lab, HOSTS)
  }

  // The eBPF datapath leaves only a few replies to the packet thread.
  const rows = datapath === 'tun' ? ROWS : ROWS.slice(0, 1)

  it.each(rows)('clients keep their ports and reach the server: $name', async (row) => {
    const { output, port, kinds, raw = '', snat = '' } = row
    await sh(
      lab,
      'h1',
      `nft 'flush ruleset; table inet host {
        chain published { type nat hook prerouting priority -100; meta l4proto { tcp, udp } th dport 80 redirect to 8080; }
        chain early { type filter hook output priority raw; ${raw}
        }
        chain leaving { type nat hook postrouting priority 100; ${snat}
        }
        chain replies { ${output}; drop; }
        chain output { type filter hook output priority 0; oif eth0 meta l4proto { tcp, udp } th sport ${port} jump replies; }
      }'`,
    )
    await moveFlows(port, kinds)
  })

  // Last, because the legacy rules stay.
  it.each(datapath === 'tun' ? ['nft', 'legacy'] : [])('ufw with iptables-%s denies outgoing flows', async (kind) => {
    await sh(lab, 'h1', 'nft flush ruleset')
    const setUp = `for tool in iptables ip6tables; do
        for suffix in '' -save -restore; do ln -sf xtables-${kind}-multi /usr/sbin/$tool$suffix; done
      done
      ufw default deny outgoing`
    await enableUfw(lab, 'h1', ['81', `out to ${lab.host('h2').address}`], setUp)
    await moveFlows(81, UDP)
  })

  async function moveFlows(port: number, kinds: readonly string[]): Promise<void> {
    await untilPasses(() => sh(lab, 'h1', 'nft list chain ip6 dpr_guard relayed'))
    const first = (sourcePort += 20)
    // The second group begins on h2, so h1 has no entries for it. Port 81 has only flows that begin on h1.
    const groups = port === 80 ? [first, first + 10] : [first]
    for (const [step, host] of ['h1', 'h2', 'h1'].entries()) {
      await serveOnlyOn(host)
      for (const source of step === 0 ? [first] : groups) {
        for (const [address, client] of Object.entries(CLIENTS)) {
          const answers = await sh(lab, 'client', `python3 ${PEER} ask ${address} ${port} ${source} ${kinds.join(' ')}`)
          expect(answers, `step ${step}`).toBe(kinds.map((kind) => `${kind} ${host} ${client}\n`).join(''))
        }
      }
    }
  }
})
