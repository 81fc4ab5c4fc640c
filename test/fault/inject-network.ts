/**
 * Injects network faults in the switch, so hosts cannot see why their frames are lost. A rule drops frames on a host's
 * switch port, either at ingress (from the host) or at egress (to the host), outside the host's own filters.
 */
import { inNamespace, runOk } from '../../lab/command.ts'
import { GOSSIP_PORT, ROUTER_LINK_ADDRESS } from '../../lab/spec.ts'
import { type FaultCluster, pause } from './cluster.ts'
import { DEFAULTS } from '../../node/base/config/keys.ts'

const TABLE = 'dpr_fault'
/** Matches of tunnels on the wire, in clear and encrypted. */
const TUNNELS = ['ip protocol 4', `udp dport ${DEFAULTS.wireguard.port}`]

export type Direction = 'from' | 'to'

/** Matches of frames that a rule drops, as nftables writes them. */
export const MATCH = {
  everything: '',
  /** Match of a share of all frames. */
  share: (percent: number) => `numgen random mod 1000 < ${Math.round(percent * 10)}`,
  gossip: `tcp dport ${GOSSIP_PORT}`,
  gossipAnswers: `tcp sport ${GOSSIP_PORT}`,
  ping: 'icmp type echo-request',
  /** Match of redirected packets and probes of the way, but neither ARP nor gossip. */
  datapath: ['ip daddr { 10.1.0.96/27, 10.2.0.96/27, 10.99.0.1 }', ...TUNNELS],
} as const

export interface DropRule {
  host: string
  direction: Direction
  match: string
  /** Time after which the kernel stops applying the rule, so that a starved test process cannot prolong the fault. */
  forMs?: number
}

/** Drops frames until the returned function is called; several sets of rules may be in force at a time. */
export async function drop(cluster: FaultCluster, rules: readonly DropRule[]): Promise<() => Promise<void>> {
  const table = `${TABLE}_${(serial += 1)}`
  const chains = rules.map(
    ({ host, direction, match, forMs }, i) => `${forMs === undefined ? '' : timer(`t${i}`, forMs)}  chain c${i} {
    type filter hook ${direction === 'from' ? 'ingress' : 'egress'} device "${host}" priority 0; policy accept;
    ${forMs === undefined ? '' : `meta mark @t${i}`} ${match} counter drop
  }`,
  )
  await nft(cluster, `table netdev ${table} {\n${chains.join('\n')}\n}\n`)
  return once(() => nft(cluster, `delete table netdev ${table}\n`))
}
let serial = 0

/** A set that matches every frame until its only element expires. No frame in the switch has a mark. */
function timer(name: string, ms: number): string {
  return `  set ${name} { type mark; flags timeout; elements = { 0 timeout ${ms}ms }; }\n`
}

/** Rules that drop everything that one host sends to another, directly or through the router. */
export function between(cluster: FaultCluster, from: string, to: string): DropRule[] {
  const { mac, address } = cluster.lab.host(from)
  return [`ether saddr ${mac}`, `ip saddr ${address}`].map((match) => ({ host: to, direction: 'to', match }))
}

/**
 * Loses a share of the frames between any two of these hosts, each way. Frames pass two ports, so each port loses 1 − √(1 −
 * share); that is also what is lost between a host and the router or a client.
 */
export function lose(cluster: FaultCluster, hosts: readonly string[], percent: number): Promise<() => Promise<void>> {
  const match = MATCH.share(100 * (1 - Math.sqrt(1 - percent / 100)))
  return drop(
    cluster,
    hosts.flatMap((host) => [
      { host, direction: 'from', match },
      { host, direction: 'to', match },
    ]),
  )
}

/** Blocks gossip, and the frames that match `also`, to and from a host; everything else passes. */
export function blockGossip(
  cluster: FaultCluster,
  host: string,
  also: readonly string[] = [],
): Promise<() => Promise<void>> {
  return drop(
    cluster,
    (['from', 'to'] as const).flatMap((direction) =>
      [MATCH.gossip, MATCH.gossipAnswers, ...also].map((match) => ({ host, direction, match })),
    ),
  )
}

/** Blocks packets that are redirected to a host; everything else arrives. */
export function blockDatapath(cluster: FaultCluster, host: string): Promise<() => Promise<void>> {
  // Only packets from members' MACs are redirected: clients' own packets come from the router.
  const fromMembers = 'ether saddr & ff:ff:ff:ff:00:00 == 02:64:70:72:00:00'
  return drop(
    cluster,
    MATCH.datapath
      .map((match) => ({ host, direction: 'to' as const, match: `${fromMembers} ${match}` }))
      .concat(
        // Tunnelled packets from the other segment come through the router.
        TUNNELS.map((match) => ({ host, direction: 'to' as const, match })),
      ),
  )
}

/** Moves ports to the bridge beside their segment's, as if the switch fell apart. The router stays where it was. */
export async function split(cluster: FaultCluster, hosts: readonly string[]): Promise<() => Promise<void>> {
  const ports = hosts.map((name) => ({ name, bridge: `br-${cluster.lab.host(name).segment.replace('lan-', '')}` }))
  const move = (suffix: string) =>
    runOk(['ip', '-n', cluster.lab.namespace('switch'), '-batch', '-'], {
      input: ports.map(({ name, bridge }) => `link set ${name} master ${bridge}${suffix}\n`).join(''),
    }).then(() => undefined)
  await move('-x')
  return once(async () => {
    await move('')
    cluster.healed()
  })
}

/** Separates the segments from each other; the clients reach both. */
export async function splitSegments(cluster: FaultCluster): Promise<() => Promise<void>> {
  const rules = `table ip ${TABLE}_segments {
  chain forward {
    type filter hook forward priority 0; policy accept;
    iifname "lan-a" oifname "lan-b" counter drop
    iifname "lan-b" oifname "lan-a" counter drop
  }
}
`
  await nft(cluster, rules, 'router')
  return once(async () => {
    await nft(cluster, `delete table ip ${TABLE}_segments\n`, 'router')
    cluster.healed()
  })
}

/** Takes a host's switch port down and up again, some times. */
export async function flap(cluster: FaultCluster, host: string, times: number, everyMs: number): Promise<void> {
  for (let i = 0; i < times; i++) {
    await cluster.lab.killHost(host)
    await pause(everyMs / 2)
    await cluster.lab.restoreHost(host)
    cluster.healed()
    await pause(everyMs / 2)
  }
}

/** Takes the host's own interface down and up again, some times: its routes go with it and come back. */
export async function flapInside(cluster: FaultCluster, host: string, times: number, everyMs: number): Promise<void> {
  const { gateway } = cluster.lab.host(host)
  const gateways = cluster.lab.spec.family === '4' ? [gateway] : [gateway, ROUTER_LINK_ADDRESS]
  const routes = gateways.map((address) => `ip route replace default via ${address} dev eth0`)
  for (let i = 0; i < times; i++) {
    await cluster.sh(host, 'ip link set eth0 down')
    await pause(everyMs / 2)
    await cluster.sh(host, ['ip link set eth0 up', ...routes].join('; '))
    cluster.healed()
    await pause(everyMs / 2)
  }
}

export async function changeMac(cluster: FaultCluster, host: string, mac: string): Promise<void> {
  await cluster.sh(host, `ip link set eth0 address ${mac}`)
}

async function nft(cluster: FaultCluster, input: string, node = 'switch'): Promise<void> {
  await runOk(inNamespace(cluster.lab.namespace(node), ['nft', '-f', '-']), { input })
}

function once(undo: () => Promise<void>): () => Promise<void> {
  let done: Promise<void> | undefined
  return () => (done ??= undo())
}
