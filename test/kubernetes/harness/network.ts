/**
 * The network of a test cluster. Every host is a network namespace, and no route leads out of the cluster.
 *
 *   client 198.51.100.2 ── router ── 10.77.0.0/22 ─────┬─ cp  10.77.0.10  control plane
 *          2001:db8:c::2             2001:db8:77::/64  └─ nN  10.77.0.N   node, with pods in 10.244.N.0/24
 */
import { inNamespace, run, runOk } from '../../../lab/command.ts'

export const NODES = ['n1', 'n2', 'n3'] as const
export type NodeName = (typeof NODES)[number]
/** Hosts that run programs of Kubernetes. */
export type Machine = NodeName | 'cp'
export type Host = Machine | 'router' | 'client'
export const HOSTS: readonly Host[] = ['router', 'client', 'cp', ...NODES]

export const CLIENT = { ipv4: '198.51.100.2', ipv6: '2001:db8:c::2' }
/** Further addresses of the client, for tests that need many clients. */
export const OTHER_CLIENTS = Array.from({ length: 24 }, (_, i) => `198.51.100.${100 + i}`)
export const POD_RANGES = '10.244.0.0/16,fd00:244::/48'
export const CLUSTER_IP_RANGES = '10.96.0.0/16,fd00:96::/112'

export const numberOf = (machine: Machine): number => (machine === 'cp' ? 10 : Number(machine.slice(1)))
export const ipv4Of = (machine: Machine): string => `10.77.0.${numberOf(machine)}`
export const ipv6Of = (machine: Machine): string => `2001:db8:77::${numberOf(machine)}`
export const podRangesOf = (node: NodeName): [string, string] => [
  `10.244.${numberOf(node)}.0/24`,
  `fd00:244:0:${numberOf(node)}::/64`,
]

const SECOND_LAN = [...NODES, 'client'] as const
const FORWARDING = ['net.ipv4.ip_forward=1', 'net.ipv6.conf.all.forwarding=1']

export class Network {
  readonly #name: string

  constructor(name: string) {
    this.#name = name
  }

  namespace(host: Host): string {
    return `${this.#name}-${host}`
  }

  /** Creates the router, which is also the switch, and the client. */
  async create(): Promise<void> {
    await this.#addHost('router', FORWARDING)
    await this.#addHost('client', [])
    await this.#ip('router', [
      'link add switch address 02:77:00:00:00:fe up type bridge mcast_snooping 0',
      'address add 10.77.0.254/22 dev switch',
      'address add 2001:db8:77::fe/64 dev switch nodad',
      `link add client up type veth peer eth0 netns ${this.namespace('client')}`,
      'address add 198.51.100.1/24 dev client',
      'address add 2001:db8:c::1/64 dev client nodad',
    ])
    const addresses = [...[CLIENT.ipv4, ...OTHER_CLIENTS].map((address) => `${address}/24`), `${CLIENT.ipv6}/64`]
    await this.#configure('client', addresses, ['198.51.100.1', '2001:db8:c::1'])
  }

  /** Connects a machine to the switch. */
  async add(machine: Machine, rpFilter = 0): Promise<void> {
    const bridged = ['net.bridge.bridge-nf-call-iptables=1', 'net.bridge.bridge-nf-call-ip6tables=1']
    const byte = String(numberOf(machine)).padStart(2, '0')
    await this.#addHost(machine, machine === 'cp' ? [] : [...FORWARDING, ...bridged], rpFilter)
    const peer = `eth0 address 02:77:00:00:00:${byte} netns ${this.namespace(machine)}`
    await this.#ip('router', [`link add to-${machine} master switch up type veth peer ${peer}`])
    const addresses = [`${ipv4Of(machine)}/22`, `${ipv6Of(machine)}/64`]
    await this.#configure(machine, addresses, ['10.77.0.254', '2001:db8:77::fe'])
  }

  /** Connects the nodes and the client with a second LAN, 10.88.0.0/24, on their interfaces eth1. */
  async addSecondLan(): Promise<void> {
    await this.#ip('router', ['link add second up type bridge mcast_snooping 0'])
    for (const host of SECOND_LAN) {
      const peer = `eth1 netns ${this.namespace(host)}`
      await this.#ip('router', [`link add second-${host} master second up type veth peer ${peer}`])
      const address = `10.88.0.${host === 'client' ? 200 : numberOf(host)}/24`
      await this.#ip(host, [`address add ${address} dev eth1`, 'link set eth1 up'])
    }
  }

  async removeSecondLan(): Promise<void> {
    await this.#ip('router', [...SECOND_LAN.map((host) => `link delete second-${host}`), 'link delete second'])
  }

  async unplug(machine: Machine): Promise<void> {
    await this.#ip('router', [`link delete to-${machine}`])
  }

  /** Deletes a host's namespace, if it exists. */
  async remove(host: Host): Promise<void> {
    await run(['ip', 'netns', 'delete', this.namespace(host)])
  }

  async #addHost(host: Host, sysctls: readonly string[], rpFilter = 0): Promise<void> {
    await runOk(['ip', 'netns', 'add', this.namespace(host)])
    const defaults = ['all', 'default'].flatMap((scope) => [
      `net.ipv6.conf.${scope}.accept_dad=0`,
      `net.ipv4.conf.${scope}.rp_filter=${rpFilter}`,
    ])
    await runOk(inNamespace(this.namespace(host), ['sysctl', '-qw', ...defaults, ...sysctls]))
    await this.#ip(host, ['link set lo up'])
  }

  async #configure(host: Host, addresses: readonly string[], gateways: readonly string[]): Promise<void> {
    await this.#ip(host, [
      ...addresses.map((address) => `address add ${address} dev eth0${address.includes(':') ? ' nodad' : ''}`),
      'link set eth0 up',
      ...gateways.map((gateway) => `route add default via ${gateway}`),
    ])
  }

  async #ip(host: Host, commands: readonly string[]): Promise<void> {
    await runOk(['ip', '-n', this.namespace(host), '-batch', '-'], { input: `${commands.join('\n')}\n` })
  }
}
