/**
 * Generates the commands that create a lab's network. The functions are pure, so the commands can be tested without
 * running them.
 *
 *   dpr-NAME-client         dpr-NAME-router            dpr-NAME-switch              dpr-NAME-h1 …
 *     eth0 10.9.0.9 ────────── client .254
 *                              lan-a 10.1.0.254 ─────── rt-a ┐ bridge br-a
 *                                                       h1   ┘ ───────────────────── eth0 10.1.0.1
 *
 * The switch has its own namespace, so a test can take a port down (`ip link set h1 down`) or force flooding
 * (`ageing_time 0`) without touching a host. Both ends of every veth are created inside namespaces, so they never
 * appear in the machine's network. Commands are batched: a four-host lab needs about 25 short-lived processes.
 */
import {
  areIpv6Alone,
  blockOfOne,
  CLIENT_ADDRESS,
  CLIENT_ADDRESS_IPV6,
  CLIENT_GATEWAY,
  labHosts,
  namespaceOf,
  serviceAddressesOf,
  ROUTER_LINK_ADDRESS,
  segmentName,
  type LabHostPlan,
  type LabSpec,
} from './spec.ts'

/** Settings inside one namespace, made in this order. */
export interface NamespacePlan {
  readonly namespace: string
  /** Settings, `key=value`, made before links exist so that these inherit them; unknown keys (without IPv6) are ignored. */
  readonly sysctls: readonly string[]
  /** Lines for `ip -batch`. */
  readonly ip: readonly string[]
  /** Lines for `tc -batch`. */
  readonly tc: readonly string[]
  /** Rules for nft; absent: none. */
  readonly nft?: string
}

export interface TopologyPlan {
  /** Lines for `ip -batch`: the namespaces. */
  readonly namespaces: readonly string[]
  /** Lines for `ip -batch`: veth pairs, born with both ends in their namespaces. */
  readonly links: readonly string[]
  readonly inside: readonly NamespacePlan[]
}

const SCOPES = ['all', 'default'] as const
const NO_IPV6 = SCOPES.map((scope) => `net.ipv6.conf.${scope}.disable_ipv6=1`)
/** Settings for IPv6: no address is in a lab twice, and nobody waits for a second to find out. */
const WITH_IPV6 = SCOPES.flatMap((scope) => ['accept_dad', 'accept_ra'].map((key) => `net.ipv6.conf.${scope}.${key}=0`))

/**
 * The kernel's defaults, spelled out: namespaces inherit the machine's IPv4 settings, and a daemon must find here what
 * it would find on a fresh host, whatever this machine is tuned to.
 */
const FRESH_HOST = SCOPES.flatMap((scope) => [
  `net.ipv4.conf.${scope}.rp_filter=0`,
  `net.ipv4.conf.${scope}.arp_ignore=0`,
  `net.ipv4.conf.${scope}.arp_announce=0`,
])

/** Settings of the router: it must not check reverse paths, since other segments' hosts reply from foreign source addresses. */
const ROUTER = ['net.ipv4.ip_forward=1', 'net.ipv4.conf.all.rp_filter=0', 'net.ipv4.conf.default.rp_filter=0']

/** Settings of a provider's router: hosts on a segment reach each other through it alone; it would tell them of a shorter way. */
const NO_REDIRECTS = SCOPES.map((scope) => `net.ipv4.conf.${scope}.send_redirects=0`)

/** Settings of the client, for many short connections from one address: every port, and TIME_WAIT reused. */
const CLIENT = ['net.ipv4.ip_local_port_range=1024 65535', 'net.ipv4.tcp_tw_reuse=1']

/** Settings of servers: they accept bursts as a tuned web server would, rather than measure the default backlog. */
const SERVER = ['net.core.somaxconn=4096', 'net.ipv4.tcp_max_syn_backlog=4096']

/** Settings of the switch, which knows no IP: with br_netfilter loaded, the kernel would run every frame through its filters. */
const SWITCH = ['iptables', 'ip6tables', 'arptables'].map((tables) => `net.bridge.bridge-nf-call-${tables}=0`)

/** Number of the client's subnet. */
const CLIENT_NETWORK = 9

/** The nodes that are no hosts. */
export const HELPERS = ['client', 'router', 'switch'] as const

/** Every namespace of the lab, helpers first. */
export function namespacesOf(spec: LabSpec): string[] {
  return [...HELPERS.map((node) => namespaceOf(spec.name, node)), ...labHosts(spec).map((host) => host.namespace)]
}

/** Whether a namespace belongs to the lab of that name; finds what a lab that nobody remembers has left behind. */
export function belongsTo(labName: string, namespace: string): boolean {
  const prefix = `dpr-${labName}-`
  return namespace.startsWith(prefix) && /^(?:client|router|switch|h\d{1,3})$/.test(namespace.slice(prefix.length))
}

export function topologyPlan(spec: LabSpec): TopologyPlan {
  const hosts = labHosts(spec)
  const numbers = Array.from({ length: spec.segments }, (_, index) => index + 1)
  const inSwitch = namespaceOf(spec.name, 'switch')
  const inRouter = namespaceOf(spec.name, 'router')
  const inClient = namespaceOf(spec.name, 'client')
  const veth = (name: string, namespace: string, peer: string, peerNamespace: string, mac = '') =>
    `link add ${name} mtu ${spec.mtu} ${mac === '' ? '' : `address ${mac} `}netns ${namespace} ` +
    `type veth peer name ${peer} mtu ${spec.mtu} netns ${peerNamespace}`

  return {
    namespaces: namespacesOf(spec).map((namespace) => `netns add ${namespace}`),
    links: [
      veth('eth0', inClient, 'client', inRouter),
      ...numbers.map((n) => veth(segmentName(n), inRouter, routerPort(n), inSwitch)),
      ...hosts.map((host) => veth('eth0', host.namespace, host.name, inSwitch, host.mac)),
    ],
    inside: [
      switchPlan(spec, inSwitch, numbers, hosts),
      routerPlan(spec, inRouter, numbers, hosts),
      {
        namespace: inClient,
        sysctls: [...ipv6(spec), ...CLIENT],
        ip: [
          ...up('lo'),
          ...up('eth0', `${CLIENT_ADDRESS}/24`, ...(hasIpv6(spec) ? [`${CLIENT_ADDRESS_IPV6}/64`] : [])),
          ...routes(spec, CLIENT_GATEWAY),
        ],
        tc: [],
      },
      ...hosts.map((host) => hostPlan(spec, host)),
    ],
  }
}

/** The switch's port towards the router, one per segment: `rt-a`. */
function routerPort(segmentNumber: number): string {
  return segmentName(segmentNumber).replace('lan', 'rt')
}

function switchPlan(spec: LabSpec, namespace: string, numbers: number[], hosts: LabHostPlan[]): NamespacePlan {
  const bridge = (n: number) => segmentName(n).replace('lan', 'br')
  const port = (name: string, n: number) => `link set ${name} master ${bridge(n)} up`
  return {
    namespace,
    sysctls: [...NO_IPV6, ...SWITCH],
    ip: [
      ...up('lo'),
      ...numbers.flatMap((n) => [
        `link add ${bridge(n)} mtu ${spec.mtu} type bridge stp_state 0 mcast_snooping 0`,
        `link set ${bridge(n)} up`,
        port(routerPort(n), n),
      ]),
      ...hosts.map((host) => port(host.name, host.segmentNumber)),
      ...(isRented(spec) ? hosts.map((host) => `link set ${host.name} type bridge_slave isolated on`) : []),
    ],
    tc: spec.linkMbit === undefined ? [] : hosts.map((host) => limit(host.name, spec.linkMbit)),
  }
}

function routerPlan(spec: LabSpec, namespace: string, numbers: number[], hosts: LabHostPlan[]): NamespacePlan {
  const ofIpv6 = (network: number): string[] =>
    hasIpv6(spec) ? [`${ROUTER_LINK_ADDRESS}/64`, `2001:db8:0:${network}::254/64`] : []
  return {
    namespace,
    sysctls: [
      ...ipv6(spec),
      ...ROUTER,
      ...(isRented(spec) ? NO_REDIRECTS : []),
      ...(hasIpv6(spec) ? ['net.ipv6.conf.all.forwarding=1'] : []),
    ],
    ip: [
      ...up('lo'),
      ...up('client', `${CLIENT_GATEWAY}/24`, ...ofIpv6(CLIENT_NETWORK)),
      ...numbers.flatMap((n) => up(segmentName(n), `10.${n}.0.254/24`, ...ofIpv6(n))),
    ],
    tc: [],
    ...(isRented(spec) && { nft: providerRules(hosts) }),
  }
}

/**
 * Filter rules of a provider, who drops what bears another source than the host's own address, and every protocol that is not
 * everybody's. For IPv6 no setting keeps a router from telling of a shorter way, so a rule does.
 */
function providerRules(hosts: readonly LabHostPlan[]): string {
  const known = hosts.flatMap(({ mac, published }) => published.map((address) => `${mac} . ${address}`))
  const known6 = hosts.flatMap(({ mac, published6 }) => published6.map((address) => `${mac} . ${address}`))
  return `table inet provider {
    chain arriving {
      type filter hook prerouting priority raw
      iifname "client" accept
      ${known.length === 0 ? 'meta protocol ip drop' : `ether saddr . ip saddr != { ${known.join(', ')} } drop`}
      ${known6.length === 0 ? '' : `ip6 saddr != fe80::/10 ether saddr . ip6 saddr != { ${known6.join(', ')} } drop`}
      meta l4proto != { tcp, udp, icmp, ipv6-icmp } drop
    }
    chain leaving {
      type filter hook output priority filter
      icmpv6 type nd-redirect drop
    }
  }`
}

function hostPlan(spec: LabSpec, host: LabHostPlan): NamespacePlan {
  return {
    namespace: host.namespace,
    sysctls: [...ipv6(spec), ...FRESH_HOST, ...SERVER],
    ip: [
      ...up('lo'),
      ...(isRented(spec)
        ? [
            ...up('eth0', ...serviceAddressesOf(host).map(blockOfOne)),
            ...(areIpv6Alone(spec) ? [] : [`route add ${host.gateway} dev eth0 scope link`]),
          ]
        : up('eth0', `${host.address}/24`)),
      ...routes(spec, areIpv6Alone(spec) ? undefined : host.gateway),
    ],
    tc: spec.linkMbit === undefined ? [] : [limit('eth0', spec.linkMbit)],
  }
}

/** Without `nodad`, an IPv6 address is tentative until a kernel worker has run, even with `accept_dad=0`. */
function up(device: string, ...addresses: string[]): string[] {
  const add = (address: string): string => `addr add ${address} dev ${device}${address.includes(':') ? ' nodad' : ''}`
  return [...addresses.map(add), `link set ${device} up`]
}

function isRented({ network }: LabSpec): boolean {
  return network === 'provider'
}

function hasIpv6({ family }: LabSpec): boolean {
  return family !== '4'
}

function ipv6(spec: LabSpec): readonly string[] {
  return hasIpv6(spec) ? WITH_IPV6 : NO_IPV6
}

/** @param gateway of IPv4 */
function routes(spec: LabSpec, gateway: string | undefined): string[] {
  return [
    ...(gateway === undefined ? [] : [`route add default via ${gateway}`]),
    ...(hasIpv6(spec) ? [`route add default via ${ROUTER_LINK_ADDRESS} dev eth0`] : []),
  ]
}

/** A token bucket: burst of 1 ms at 2 Gbit/s, at least two super-packets, and a queue of at most 50 ms. */
function limit(device: string, mbit: number | undefined): string {
  return `qdisc add dev ${device} root tbf rate ${mbit}mbit burst 256kb latency 50ms`
}
