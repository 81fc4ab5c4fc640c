/** Gives a lab's hosts their kind of interface. Clients always arrive on eth0, so that all set-ups fit every kind. */
import type { Lab } from '../../../lab/lab.ts'
import { blockOfOne, serviceAddressesOf, ROUTER_LINK_ADDRESS, type LabHostPlan } from '../../../lab/spec.ts'
import { untilPasses } from '../../patience.ts'
import { sh } from '../hosts.ts'
import { isFloatingIp, isNodeIp, type Cluster } from './clusters.ts'
import { startProcess } from './site.ts'

/** Caddy's QUIC packets just fit the link, but not DPR's tunnel. ../vpn.test.ts covers an MTU of 1,280. */
const VPN_MTU = 1_328
export const VPN_PORT = 41_641
/** Added to a segment's number for the subnet of eth1. */
const PRIVATE = 100
export const PRIVATE_NETWORKS = '10.100.0.0/14'

function addressesIn(network: number, last: number | string): [string, string] {
  return [`10.${network}.0.${last}`, `2001:db8:0:${network}::${last}`]
}

export function addressesOn(nic: 'eth0' | 'eth1', { address, segmentNumber }: LabHostPlan): [string, string] {
  return addressesIn(segmentNumber + (nic === 'eth1' ? PRIVATE : 0), address.split('.')[3]!)
}

/** With a second NIC, the node IPs are on eth1, unless clients connect to them. */
export function nodeIpsOf(cluster: Cluster, host: LabHostPlan): string[] {
  const both = addressesOn(cluster.kind === 'second NIC' && !isNodeIp(cluster) ? 'eth1' : 'eth0', host)
  return isFloatingIp(cluster) ? both.slice(0, 1) : both
}

export async function addInterfaces(lab: Lab, cluster: Cluster): Promise<void> {
  for (const host of lab.hosts) {
    if (lab.spec.network === 'own')
      await sh(lab, host.name, `ip address add ${addressesOn('eth0', host)[1]}/64 dev eth0 nodad`)
    if (cluster.kind === 'second NIC') await addNic(lab, host, !isFloatingIp(cluster))
    if (cluster.kind === 'VPN') await replaceByVpn(lab, host)
  }
  if (cluster.kind === 'VPN') await sh(lab, 'client', `ip link set eth0 mtu ${VPN_MTU}`)
}

/** Adds eth1. The routes to the clients and to the peers' eth0 stay on eth0. */
async function addNic(lab: Lab, host: LabHostPlan, hasDefaultRoute: boolean): Promise<void> {
  const bridge = `private${host.segmentNumber}`
  const [own, own6] = addressesOn('eth1', host)
  const [router, router6] = addressesIn(PRIVATE + host.segmentNumber, 254)
  const plug = (node: string, device: string): string =>
    `ip link add ${node}-${device} up master ${bridge} type veth peer name ${device} netns ${lab.namespace(node)}`
  const uplink = `eth${host.segmentNumber}`
  if (lab.hosts.find(({ segment }) => segment === host.segment) === host) {
    await sh(lab, 'switch', `ip link add ${bridge} up type bridge mcast_snooping 0; ${plug('router', uplink)}`)
    await sh(lab, 'router', `ip link set ${uplink} up; ip address add ${router}/24 dev ${uplink}`)
    if (hasDefaultRoute) await sh(lab, 'router', `ip address add ${router6}/64 dev ${uplink} nodad`)
  }
  await sh(lab, 'switch', plug(host.name, 'eth1'))
  await sh(lab, host.name, `ip link set eth1 up; ip address add ${own}/24 dev eth1`)
  if (!hasDefaultRoute) return
  await sh(
    lab,
    host.name,
    `ip address add ${own6}/64 dev eth1 nodad
    ip route add 10.0.0.0/12 via ${host.gateway} dev eth0; ip route add 2001:db8::/60 via ${ROUTER_LINK_ADDRESS} dev eth0
    ip route replace default via ${router}; ip route replace default via ${router6}`,
  )
}

/** Makes eth0 a WireGuard tunnel to the router, over a link of its own. */
async function replaceByVpn(lab: Lab, host: LabHostPlan): Promise<void> {
  const { name, gateway } = host
  const { work } = lab.paths(name)
  const underlay = `192.168.${name.slice(1)}`
  const hub = `vpn-${name}`
  const hubPort = VPN_PORT + Number(name.slice(1))
  const own = serviceAddressesOf(host).map(blockOfOne)
  await sh(
    lab,
    'router',
    `nft flush ruleset; umask 077; wg genkey >${work}/router.key; wg genkey >${work}/${name}.key
    ip link add ${name} up type veth peer name underlay netns ${lab.namespace(name)}
    ip address add ${underlay}.254/24 dev ${name}`,
  )
  await sh(lab, name, `ip link delete eth0; ip link set underlay up; ip address add ${underlay}.1/24 dev underlay`)
  const start = async (node: string, device: string, port: number, peer: string, settings: string): Promise<void> => {
    // wireguard-go names its socket after the device, so each instance gets its own directory.
    const script = `mkdir -p /run/wireguard; mount -t tmpfs tmpfs /run/wireguard; exec wireguard-go -f ${device} >/dev/null 2>&1`
    const { pid } = startProcess(lab, node, ['unshare', '--mount', 'sh', '-ec', script])
    const keys = `private-key ${work}/${node}.key peer $(wg pubkey <${work}/${peer}.key)`
    await untilPasses(() =>
      sh(lab, node, `nsenter -t ${pid} -m wg set ${device} listen-port ${port} ${keys} ${settings}`),
    )
    await sh(lab, node, `ip link set ${device} mtu ${VPN_MTU} up`)
  }
  await start('router', hub, hubPort, name, `endpoint ${underlay}.1:${VPN_PORT} allowed-ips ${own.join()}`)
  await start(name, 'eth0', VPN_PORT, 'router', `endpoint ${underlay}.254:${hubPort} allowed-ips 0.0.0.0/0,::/0`)
  await sh(lab, 'router', own.map((block) => `ip route add ${block} dev ${hub}`).join('\n'))
  await sh(
    lab,
    name,
    `${own.map((block) => `ip address add ${block} dev eth0 nodad`).join('\n')}
    ip route add ${gateway} dev eth0; ip route add default dev eth0; ip -6 route add default dev eth0`,
  )
}
