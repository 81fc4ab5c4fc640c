/** The places from which clients connect. Containers are masqueraded as by Docker, and routed clients are not. */
import { readFileSync } from 'node:fs'
import { onTestFinished } from 'vitest'
import { PUBLIC_CLIENT_ADDRESS } from '../../../lab/cloud/rules.ts'
import type { Lab } from '../../../lab/lab.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6 } from '../../../lab/spec.ts'
import { eventually } from '../../patience.ts'
import { sh } from '../hosts.ts'
import type { Origin } from './clients.ts'
import { addressesOn } from './interfaces.ts'
import type { Row } from './rows.ts'
import { ENTRY } from './site.ts'

export interface Location {
  origin?: Origin
  /** The client addresses that a server may see. */
  sources: readonly string[]
}

const CONTAINERS = ['172.18.0.', 'fd00:18::']
const ROUTED = ['10.8.0.', '2001:db8:0:8::']
const PREFIX_LENGTHS = [24, 64]

export async function addLocations(lab: Lab): Promise<Record<Row['location'], Location>> {
  const onEth0 = addressesOn('eth0', lab.host(ENTRY))
  const ofHost = [...onEth0, ...addressesOn('eth1', lab.host(ENTRY))]
  await sh(
    lab,
    ENTRY,
    `sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
    nft 'table inet bridged { chain out { type nat hook postrouting priority srcnat; iifname docker0 masquerade; }; }'`,
  )
  if (lab.spec.network === 'own')
    await sh(
      lab,
      'router',
      perFamily(lab, ROUTED, (net, length, i) => `ip route add ${net}0/${length} via ${onEth0[i]}`),
    )
  const container = await addClient(lab, 'docker0', CONTAINERS)
  return {
    'outside client': { sources: [CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6, PUBLIC_CLIENT_ADDRESS] },
    program: { origin: { node: ENTRY, wrapper: [] }, sources: ofHost },
    container: { ...container, sources: [...container.sources, ...ofHost] },
    'routed client': await addClient(lab, 'lan0', ROUTED),
  }
}

/**
 * Makes the node IP the preferred source of the routes to the clients behind the entry node, for one test. Otherwise a
 * wildcard UDP socket replies from the address of the client's gateway, with or without DPR.
 */
export async function preferNodeIp(lab: Lab): Promise<void> {
  const nodeIps = addressesOn('eth0', lab.host(ENTRY))
  const change = async (verb: 'add' | 'delete'): Promise<void> => {
    for (const [device, networks] of Object.entries({ docker0: CONTAINERS, lan0: ROUTED })) {
      const script = perFamily(lab, networks, (net, _, i) => `ip route ${verb} ${net}2 dev ${device} src ${nodeIps[i]}`)
      await sh(lab, ENTRY, script)
    }
  }
  await change('add')
  onTestFinished(() => change('delete'))
}

/** Adds a network namespace behind a new interface of the entry node. */
async function addClient(lab: Lab, device: 'docker0' | 'lan0', networks: readonly string[]): Promise<Location> {
  // The lab ends only the processes in its own namespaces. `cat` ends with the test process.
  const { pid } = lab.spawn(ENTRY, ['unshare', '--net', 'cat'], ['pipe', 'ignore', 'ignore'])
  await eventually(
    'the program in the namespace',
    () => readFileSync(`/proc/${pid}/comm`, 'utf8'),
    (name) => name === 'cat\n',
  )
  const wrapper = ['nsenter', '-t', `${pid}`, '-n']
  const inside = wrapper.join(' ')
  const port =
    device === 'docker0'
      ? `ip link add ${device} up type bridge; ip link add ct0 master ${device}`
      : `ip link add ${device}`
  const addresses = (net: string, length: number): string =>
    `ip address add ${net}1/${length} dev ${device} nodad
    ${inside} ip address add ${net}2/${length} dev eth0 nodad; ${inside} ip route add default via ${net}1`
  // As with Docker, the MTU is set by hand to that of the uplink.
  await sh(
    lab,
    ENTRY,
    `mtu=$(cat /sys/class/net/eth0/mtu)
    ${inside} sysctl -qw net.ipv6.conf.default.accept_dad=0
    ${port} up mtu $mtu type veth peer name eth0 mtu $mtu netns ${pid}
    ${inside} ip link set eth0 up
    ${perFamily(lab, networks, addresses)}`,
  )
  return { origin: { node: ENTRY, wrapper }, sources: networks.map((net) => `${net}2`) }
}

function perFamily(
  lab: Lab,
  networks: readonly string[],
  line: (net: string, length: number, i: number) => string,
): string {
  return networks
    .slice(0, lab.spec.family === '4' ? 1 : 2)
    .map((net, i) => line(net, PREFIX_LENGTHS[i]!, i))
    .join('\n')
}
