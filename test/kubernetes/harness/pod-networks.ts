/**
 * The pod networks of a test cluster, all dual-stack. `bridge` is the bridge CNI plugin with static routes. The others
 * are emulations: no daemon of flannel or Calico runs, and a script sets up what the daemon would.
 */
import { ipv4Of, ipv6Of, NODES, numberOf, POD_RANGES, podRangesOf, type NodeName } from './network.ts'

export const POD_NETWORKS = ['bridge', 'flannel', 'calico'] as const
export type PodNetworkName = (typeof POD_NETWORKS)[number]

interface PodNetwork {
  /** The CNI configuration without `ipam`. */
  plugin: object
  /** Shell commands that run on a node at each boot. */
  commands: (node: NodeName) => string[]
}

const FAMILIES = [
  { iptables: 'iptables', ipOf: ipv4Of, multicast: '224.0.0.0/4', vxlan: 'flannel.1' },
  { iptables: 'ip6tables', ipOf: ipv6Of, multicast: 'ff00::/8', vxlan: 'flannel-v6.1' },
].map((family, at) => ({
  ...family,
  allPods: POD_RANGES.split(',')[at]!,
  podsOf: (node: NodeName) => podRangesOf(node)[at]!,
}))
type Family = (typeof FAMILIES)[number]

const othersThan = (node: NodeName): NodeName[] => NODES.filter((other) => other !== node)

const routesViaNodeIps = (node: NodeName, { podsOf, ipOf }: Family): string[] =>
  othersThan(node).map((other) => `ip route add ${podsOf(other)} via ${ipOf(other)}`)

/** Without a fixed MAC address, the bridge loses its address with its last pod, and the CNI plugin then fails. */
const addBridge = (node: NodeName): string => `ip link add cni0 address 02:44:00:00:00:0${numberOf(node)} type bridge`
const BRIDGE_PLUGIN = { type: 'bridge', bridge: 'cni0', isGateway: true, hairpinMode: true }

function restore({ iptables }: Family, tables: Record<string, string[]>): string {
  const lines = Object.entries(tables).flatMap(([table, rules]) => [`*${table}`, ...rules, 'COMMIT'])
  return [`${iptables}-restore --noflush <<END`, ...lines, 'END'].join('\n')
}

const MASQUERADE = `table inet pods {
  chain postrouting {
    type nat hook postrouting priority 110
    ip saddr 10.244.0.0/16 ip daddr != 10.244.0.0/16 masquerade
    ip6 saddr fd00:244::/48 ip6 daddr != fd00:244::/48 masquerade
  }
}`

/**
 * flannel's VXLAN backend with `--ip-masq`, after its pkg/backend/vxlan and pkg/trafficmngr/iptables. The FORWARD policy
 * is DROP, as on a host with Docker, so that only flannel's and kube-proxy's rules admit packets.
 */
function flannel(node: NodeName, family: Family): string[] {
  const { vxlan, ipOf, podsOf, allPods, multicast } = family
  const macOf = (one: NodeName): string => `02:f1:00:00:0${FAMILIES.indexOf(family)}:0${numberOf(one)}`
  const gatewayOf = (one: NodeName): string => podsOf(one).split('/')[0]!
  const tunnel = `id 1 local ${ipOf(node)} dev eth0 dstport 8472 nolearning`
  return [
    `ip link add ${vxlan} address ${macOf(node)} up type vxlan ${tunnel}`,
    `ip address add ${gatewayOf(node)} dev ${vxlan} nodad`,
    ...othersThan(node).flatMap((other) => [
      `ip neighbor add ${gatewayOf(other)} lladdr ${macOf(other)} dev ${vxlan} nud permanent`,
      `bridge fdb add ${macOf(other)} dev ${vxlan} dst ${ipOf(other)}`,
      `ip route add ${podsOf(other)} via ${gatewayOf(other)} dev ${vxlan} onlink`,
    ]),
    restore(family, {
      nat: [
        ':FLANNEL-POSTRTG -',
        '-A POSTROUTING -j FLANNEL-POSTRTG',
        '-A FLANNEL-POSTRTG -m mark --mark 0x4000/0x4000 -j RETURN',
        `-A FLANNEL-POSTRTG -s ${podsOf(node)} -d ${allPods} -j RETURN`,
        `-A FLANNEL-POSTRTG -s ${allPods} -d ${podsOf(node)} -j RETURN`,
        `-A FLANNEL-POSTRTG ! -s ${allPods} -d ${podsOf(node)} -j RETURN`,
        `-A FLANNEL-POSTRTG -s ${allPods} ! -d ${multicast} -j MASQUERADE --random-fully`,
        `-A FLANNEL-POSTRTG ! -s ${allPods} -d ${allPods} -j MASQUERADE --random-fully`,
      ],
      filter: [
        ':FORWARD DROP',
        ':FLANNEL-FWD -',
        '-A FORWARD -j FLANNEL-FWD',
        `-A FLANNEL-FWD -s ${allPods} -j ACCEPT`,
        `-A FLANNEL-FWD -d ${allPods} -j ACCEPT`,
      ],
    }),
  ]
}

/**
 * Calico's iptables dataplane without encapsulation, host endpoints or NetworkPolicies, after its felix/rules. Static
 * routes replace BGP. With the default mark mask, 0x10000 means "accepted", and 0x40000 "from a pod".
 */
function calico(node: NodeName, family: Family): string[] {
  const { podsOf, allPods, iptables } = family
  const clearMarks = '-j MARK --set-xmark 0/0xf0000'
  const markAccepted = '-j MARK --set-xmark 0x10000/0x10000'
  const ifAccepted = '-m mark --mark 0x10000/0x10000'
  const icmpTypes = iptables === 'ip6tables' ? [130, 131, 132, 133, 135, 136] : []
  return [
    `ip route add blackhole ${podsOf(node)}`,
    ...routesViaNodeIps(node, family),
    restore(family, {
      raw: [
        `-A PREROUTING ${clearMarks}`,
        '-A PREROUTING -i cali+ -j MARK --set-xmark 0x40000/0x40000',
        '-A PREROUTING -m mark --mark 0x40000/0x40000 -m rpfilter --validmark --invert -j DROP',
        `-A OUTPUT ${clearMarks}`,
      ],
      mangle: [
        '-A PREROUTING -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT',
        `-A POSTROUTING ${ifAccepted} -j RETURN`,
        `-A POSTROUTING ${clearMarks}`,
      ],
      nat: [`-A POSTROUTING -s ${allPods} ! -d ${allPods} -j MASQUERADE --random-fully`],
      filter: [
        ':cali-workload -',
        '-A cali-workload -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT',
        '-A cali-workload -m conntrack --ctstate INVALID -j DROP',
        `-A cali-workload ${markAccepted}`,
        ...icmpTypes.map((type) => `-A INPUT -i cali+ -p ipv6-icmp --icmpv6-type ${type} -j ACCEPT`),
        '-A INPUT -i cali+ -j cali-workload',
        '-A INPUT -i cali+ -j ACCEPT',
        `-A INPUT ${clearMarks}`,
        '-A FORWARD -j MARK --set-xmark 0/0xe0000',
        '-A FORWARD -i cali+ -j cali-workload',
        '-A FORWARD -o cali+ -j cali-workload',
        `-A FORWARD ${ifAccepted} -j ACCEPT`,
        `-A FORWARD ${markAccepted}`,
        `-A OUTPUT ! -o cali+ ${clearMarks}`,
      ],
    }),
  ]
}

export const POD_NETWORK: Readonly<Record<PodNetworkName, PodNetwork>> = {
  bridge: {
    plugin: BRIDGE_PLUGIN,
    commands: (node) => [
      addBridge(node),
      ...FAMILIES.flatMap((family) => routesViaNodeIps(node, family)),
      `nft '${MASQUERADE}'`,
    ],
  },
  flannel: {
    // VXLAN over IPv6 takes 70 bytes.
    plugin: { ...BRIDGE_PLUGIN, mtu: 1_430 },
    commands: (node) => [addBridge(node), ...FAMILIES.flatMap((family) => flannel(node, family))],
  },
  calico: { plugin: { type: 'calico' }, commands: (node) => FAMILIES.flatMap((family) => calico(node, family)) },
}
