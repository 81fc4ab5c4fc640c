/**
 * The host plan: the desired network configuration of the host as plain data, and its validation. Every value is
 * validated before it is passed to a command.
 */
import { isIPv4 } from 'node:net'
import { HostError } from '../../system/errors.ts'
import { isCanonicalIpv6 } from '../../system/ip/ip-text.ts'
import type { NodePort } from '../linux/node-ports.ts'

export type { NodePort }

/** An interface of this host that DPR uses (an entry of `attachments`). */
export interface HostInterface {
  name: string
  ifindex: number
  mac: string
  /** This host's IP address on the interface. It can be a tunnel endpoint. */
  address: string
  /** True for the WireGuard ingress device; see wireguard.ts. */
  isWgIngress?: true
  /** True if DPR adds an Ethernet header to the interface's packets. `mac` is then a placeholder; see vpn.h. */
  isVpn?: true
  /**
   * True if IP protocols 4 and 41 on this interface belong to the kernel's own tunnel devices. Those packets are then
   * neither steered nor UDP-encapsulated, so DPR's unencrypted tunnels must all use UDP (`hasUdpTunnels`).
   */
  hasForeignIpip?: true
}

/** Anycast VIPs that the operator's routing daemon should announce from this host. */
export interface RoutePlan {
  addresses: readonly string[]
  /** Those of `addresses` that a peer can serve. They are withdrawn if the daemon stalls. */
  replaceable?: readonly string[]
  /** How long the routes stay after the daemon exits. */
  leaseSeconds: number
  /** The same for a stall; `leaseSeconds` if absent. The route watchdog has a minimum. */
  stallSeconds?: number
}

/** A port that accepts new connections at a VIP. */
export interface OpenPort {
  address: string
  protocol: NodePort['protocol']
  port: number
}

/** The interface whose subnet contains a floating VIP. */
export interface VipLink {
  address: string
  ifindex: number
  /** Whether a delivery fallback may use another NIC. Only NICs that the operator has listed may be used. */
  hasFallbacks: boolean
}

/** MSS clamp for a VIP. */
export interface MssClamp {
  /** The VIP. */
  address: string
  /** MSS in bytes. */
  mss: number
  /** Whether the client's MSS is clamped too, because replies from this address are tunneled. */
  isBothWays?: true
}

export interface HostPlan {
  /** The TUN device, for example dpr0. It must exist and be up before `steer`. */
  device: string
  interfaces: readonly HostInterface[]
  /**
   * All service addresses, whether or not this node announces them. They are added to `lo` and steered. IPv6 addresses
   * must be in canonical form (RFC 5952).
   */
  vips: readonly string[]
  /** Anycast VIPs. Those that this node announces are also listed in `routes`. */
  anycast?: readonly string[]
  /** Set only on a host with several interfaces. */
  vipLinks?: readonly VipLink[]
  /** MSS clamps by VIP. */
  clamps: readonly MssClamp[]
  /** Anycast VIPs that this node announces. If absent, routes left by a previous daemon expire. */
  routes?: RoutePlan
  /**
   * Service ports whose traffic to this node's IPs is steered to the datapath. Used in node-IP mode, and in NAT mode,
   * where peers redirect connections to these ports.
   */
  nodePorts?: readonly NodePort[]
  /** The ports on which UDP servers get their requests at a VIP (udp-replies.ts). */
  udpPorts?: readonly NodePort[]
  /** Node-IP mode: this node's client-facing IPs. `nodePorts` lists their service ports. */
  ownAddresses?: readonly string[]
  /** Whether tunnels are UDP-encapsulated. If so, the previous daemon's UDP tunnel programs stay attached. */
  hasUdpTunnels?: true
  /** Whether some VIPs are floating IPs. If so, the previous daemon's floating IP filter stays attached. */
  hasFloatingIps?: true
  /**
   * If present, the VIPs accept new connections only on these ports, and only for servers behind DNAT or IPVS
   * (port-filter.ts). Alias addresses are not filtered. At `ownAddresses`, the filter covers only `nodePorts`.
   */
  openPorts?: readonly OpenPort[]
  /** Whether some service places the connections that this host's own programs open to a VIP. */
  hasLocalClients?: true
  /** Whether that applies to all services and to the VIPs' other ports (`localClients`). */
  placesAllLocalClients?: true
  /** Kubernetes in node-IP mode. Applies only together with `openPorts`. */
  portGuard?: PortGuard
}

/** The ports of the nodes' IPs that no DNAT rule may take (port-filter.ts). */
export interface PortGuard {
  /** This node's IPs. */
  own: readonly string[]
  /** The ports that are guarded at `own`. */
  guarded: readonly NodePort[]
  /** The IPs of the other nodes. */
  peers: readonly string[]
  /** The only ports that are not guarded at `peers`. */
  translated: readonly NodePort[]
}

/** Maximum number of VIPs. Each VIP adds one comparison for every ingress frame; see tc.ts. */
const VIPS_MAX = 1_024
const INTERFACES_MAX = 64
/** Minimum MSS that every host must accept (RFC 9293, section 3.7.1). A lower clamp is an error. */
const MSS_MIN = 536
const MSS_MAX = 65_495

/** Validates a plan. @throws HostError E_HOST_PLAN with the reason. */
export function checkPlan(plan: HostPlan, device: string): void {
  const { interfaces, vips, anycast = [], clamps, routes, nodePorts = [], ownAddresses = [], openPorts = [] } = plan
  if (plan.device !== device) refuse(`the plan's device ${plan.device} is not ${device}`)
  if (!isInterfaceName(device)) refuse(`${device} is not a valid device name`)
  if (interfaces.length > INTERFACES_MAX)
    refuse(`too many interfaces: ${interfaces.length} (maximum ${INTERFACES_MAX})`)
  if (vips.length > VIPS_MAX) {
    refuse(`too many service addresses: ${vips.length} (maximum ${VIPS_MAX})`)
  }
  for (const { name, mac, address } of interfaces) {
    if (!isInterfaceName(name)) refuse(`${name} is not a valid interface name`)
    if (!isMacText(mac)) refuse(`${mac} on ${name} is not a valid MAC address`)
    if (!isAddress(address)) refuse(`${address} on ${name} is not a valid IPv4 address`)
  }
  for (const address of vips) {
    if (!isPublishable(address))
      refuse(`VIP ${address} is not a valid IPv4 address or canonical IPv6 address (RFC 5952)`)
    if (interfaces.some((own) => own.address === address)) refuse(`${address} is both a VIP and a node IP`)
  }
  for (const address of anycast) {
    if (!vips.includes(address)) refuse(`anycast address ${address} is not in the list of VIPs`)
  }
  for (const address of routes?.addresses ?? []) {
    if (!anycast.includes(address)) refuse(`a route is requested for ${address}, which is not an anycast VIP`)
  }
  for (const address of ownAddresses)
    if (!isPublishable(address)) refuse(`node IP ${address} is not a valid IP address`)
  const known = new Set(vips)
  for (const { address } of openPorts) {
    if (!known.has(address)) refuse(`a port is opened at ${address}, which is not in the list of VIPs`)
  }
  const ports: readonly NodePort[] = [...nodePorts, ...openPorts, ...(plan.udpPorts ?? [])]
  for (const { port, last = port } of ports) {
    if (!Number.isInteger(port) || port < 1 || port > 65_535) refuse(`${port} is not a valid port`)
    if (!Number.isInteger(last) || last < port || last > 65_535) refuse(`${port}-${last} is not a valid port range`)
  }
  for (const { address, mss } of clamps) {
    if (!isPublishable(address)) refuse(`MSS clamp address ${address} is not a valid IP address`)
    if (!Number.isInteger(mss) || mss < MSS_MIN || mss > MSS_MAX) refuse(`MSS ${mss} for ${address} is out of range`)
  }
}

function refuse(what: string): never {
  throw new HostError('E_HOST_PLAN', what, 'Correct the interface or address in the configuration of this node.')
}

/**
 * Whether a string is a valid interface name. IFNAMSIZ is 16, including the trailing NUL. This is stricter than the
 * kernel: names that would need quoting are rejected.
 */
export function isInterfaceName(name: string): boolean {
  return /^[A-Za-z0-9_][A-Za-z0-9_.+-]{0,14}$/.test(name)
}

/** Whether a string is an IPv4 address in dotted-quad notation. */
export function isAddress(text: string): boolean {
  return isIPv4(text)
}

/** Whether a string is an IPv4 or IPv6 address in the canonical form that `ip` prints. */
export function isPublishable(text: string): boolean {
  return isIPv4(text) || isCanonicalIpv6(text)
}

/** Whether a string is a MAC address: six colon-separated pairs of hex digits. */
export function isMacText(text: string): boolean {
  return /^[0-9a-f]{2}(?::[0-9a-f]{2}){5}$/i.test(text)
}
