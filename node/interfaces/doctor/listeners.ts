/**
 * Checks listening sockets. The gossip port must be free, and each service needs a server that listens on every
 * destination address that its connections can have.
 */
import { readFile } from 'node:fs/promises'
import { formatIpv6, isIpv6Text } from '../../../system/ip/ip-text.ts'
import { gossipPortConflict } from '../../base/config/gossip-port.ts'
import { isIn, parseIp, parseIpBlock, parseIpv4Address, parseIpv4Block } from '../../base/config/ip.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { hostAddress } from '../../base/config/placeholder.ts'
import { isInstanceAlive } from '../../host/process/single-instance.ts'
import { someOf } from '../../base/format.ts'
import { targetPortAdvice } from '../../features/health/checks/node-ip-servers.ts'
import { localServices } from '../../features/health/checks/service-addresses.ts'
import { singlePorts } from '../../state/services/service.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { familiesOf, servedFamilies, type AddressConfig, type ServedFamily } from './client-addresses.ts'
import { mayBeTranslated, type FirewallTable } from '../../host/firewall/rules.ts'
import { orOk, problem, warning, type CheckResult } from './check.ts'

export interface Listener {
  protocol: 'tcp' | 'udp'
  /** Bound address; `*` for the wildcard address. */
  address: string
  port: number
  /** True for an IPv6 socket. */
  ipv6?: true
}

/** Socket states of listeners in /proc/net/tcp and /proc/net/udp: TCP_LISTEN for TCP, unconnected for UDP. */
const LISTENING = { tcp: '0A', udp: '07' } as const
const MAPPED_PREFIX = '0000000000000000FFFF0000'

export async function readListeningProcesses(): Promise<Listener[]> {
  const found: Listener[] = []
  for (const protocol of ['tcp', 'udp'] as const) {
    // The `tcp6` and `udp6` files do not exist on a kernel without IPv6.
    for (const file of [protocol, `${protocol}6`]) {
      found.push(...listenersIn(await readFile(`/proc/net/${file}`, 'latin1').catch(() => ''), protocol))
    }
  }
  return found
}

/** Reads lines like `0: 0100007F:1F90 00000000:0000 0A …`; addresses are little-endian words in hex. */
export function listenersIn(text: string, protocol: Listener['protocol']): Listener[] {
  return [...text.matchAll(/^\s*\d+: ([0-9A-F]+):([0-9A-F]{4}) \S+ ([0-9A-F]{2}) /gmu)].flatMap((match) => {
    const [, hex = '', port = '', state] = match
    if (state !== LISTENING[protocol]) return []
    const word = hex.startsWith(MAPPED_PREFIX) ? hex.slice(MAPPED_PREFIX.length) : hex
    const bytes = word.match(/.{8}/gu)!.flatMap((four) => [...Buffer.from(four, 'hex')].toReversed())
    const isIpv6 = bytes.length === 16
    const own = isIpv6 ? formatIpv6(Uint8Array.from(bytes)) : bytes.join('.')
    const address = /^0+$/u.test(word) ? '*' : own
    return [{ protocol, address, port: Number.parseInt(port, 16), ...(isIpv6 && { ipv6: true as const }) }]
  })
}

export async function checkGossipPort(config: ConfigFile): Promise<readonly CheckResult[]> {
  return evaluateGossipPort(await readListeningProcesses(), config, await isInstanceAlive())
}

export function evaluateGossipPort(
  listeners: readonly Listener[],
  config: Pick<ConfigFile, 'nodeAddress' | 'nodeAddressIpv6' | 'gossip' | 'services'>,
  isDaemonAlive: boolean,
): readonly CheckResult[] {
  const { port } = config.gossip
  const conflict = gossipPortConflict(config)
  const shared = conflict === undefined ? [] : [warning(conflict.found, conflict.remedy)]
  if (isDaemonAlive) return orOk(shared, `${port} (the daemon is running)`)
  const taken = listeners.some(
    (one) => one.protocol === 'tcp' && one.port === port && ['*', hostAddress(config)].includes(one.address),
  )
  const remedy = `stop that process (ss -ltnp sport = :${port} shows it) or choose another gossip.port`
  return orOk(taken ? [problem(`another process is listening on port ${port}`, remedy)] : shared, `${port} is free`)
}

export interface ServerFacts {
  listeners: readonly Listener[]
  config: AddressConfig & Pick<ConfigFile, 'services' | 'name' | 'labels'>
  /** Firewall rules. A port with a DNAT rule, for example to a container, needs no listener on the host. */
  tables: readonly FirewallTable[]
  /**
   * Whether DPR's eBPF programs can rewrite the destination of redirected connections from an alias address to this
   * node's IP.
   */
  isTransparent: boolean
}

/** Maximum number of ports or addresses listed in one finding. */
const NAMED_MAX = 16

/** Checks the single ports of the services that this node runs. Servers open range ports on demand. */
export function evaluateServers(facts: ServerFacts): readonly CheckResult[] {
  const { listeners, config, tables } = facts
  const served = servedFamilies(config)
  const byPort = Map.groupBy(listeners, ({ protocol, port }) => `${protocol}/${port}`)
  const ports = localServices(config, serviceTableOf(config)).flatMap((service) =>
    singlePorts(service).map((port) => ({ service, port })),
  )
  const found = ports.flatMap(({ service, port }): CheckResult[] => {
    const { protocol, vips } = service
    const name = `${protocol}/${port}`
    const packet = { protocol, dport: String(port), daddrtype: 'local', ctstate: 'new', ctstatus: 'none' }
    const sockets = (byPort.get(name) ?? []).flatMap((one) =>
      service.targetPort === undefined ? behindAnchor(one, facts) : one,
    )
    // Connections to a target port arrive at the node IP, whichever VIP the client has used.
    const nodeIpOf = (family: ServedFamily) => addressesOf(sockets, family).find((one) => isNodeIp(one, family, config))
    const families = familiesOf(served, serviceTableOf(config), service, port).filter(
      (family) => service.targetPort === undefined || nodeIpOf(family) === undefined,
    )
    if (families.some(({ nfproto }) => mayBeTranslated(tables, { ...packet, nfproto }))) return []
    const isAtVip = (family: ServedFamily) =>
      addressesOf(sockets, family).some((one) => one === '*' || isVip(one, family, config))
    const [nodeIp] = families.flatMap((family) => (family.hasVips && !isAtVip(family) ? (nodeIpOf(family) ?? []) : []))
    if (nodeIp !== undefined)
      return [warning(`the server for ${name} listens only on ${nodeIp}`, targetPortAdvice(service, port))]
    if (vips !== undefined) {
      const missing = families.flatMap((family) => {
        const bound = new Set(addressesOf(sockets, family))
        return bound.has('*') ? [] : family.vips.filter((vip) => !bound.has(vip))
      })
      if (missing.length === 0) return []
      const remedy = `start the server of ${service.name} and bind it to the service's VIPs`
      return [warning(`nothing is listening on ${name} at ${someOf(missing, NAMED_MAX)}`, remedy)]
    }
    const lacking = families.find((family) => !isCovered(family, addressesOf(sockets, family), facts))
    if (lacking === undefined) return []
    const addresses = addressesOf(sockets, lacking)
    const wildcard = lacking.nfproto === 'ipv4' ? '0.0.0.0' : '[::]'
    if (addresses.length > 0) {
      const remedy = `bind the server to all addresses (${wildcard}): connections to any service address may arrive here`
      return [warning(`the server for ${name} listens only on ${addresses.join(', ')}`, remedy)]
    }
    if (lacking === families[0])
      return [warning(`nothing is listening on ${name}`, `start the server and bind it to all addresses (${wildcard})`)]
    return [warning(`the server for ${name} listens only on IPv4`, 'bind the server to [::] as well')]
  })
  const names = [...new Set(ports.map(({ service, port }) => `${service.protocol}/${port}`))]
  return orOk(
    found,
    names.length === 0 ? 'no port needs a listener on this node' : `listening on ${someOf(names, NAMED_MAX)}`,
  )
}

/** A server on an anchor also gets the connections to the anchor's floating IPs. */
function behindAnchor(socket: Listener, { config, isTransparent }: ServerFacts): Listener[] {
  const anchors = Object.entries((isTransparent && config.floatingIps?.anchors) || {})
  return [socket, ...anchors.flatMap(([address, anchor]) => (anchor === socket.address ? { ...socket, address } : []))]
}

function isVip(address: string, { vips }: ServedFamily, config: AddressConfig): boolean {
  if (address === config.nodeAddress || address === config.nodeAddressIpv6) return false
  return (
    vips.includes(address) ||
    config.publishedRanges.flatMap((range) => parseIpBlock(range) ?? []).some((range) => isIn(range, parseIp(address)!))
  )
}

/** Without `nodeAddressIpv6`, the daemon picks a global address, so any of them counts. */
function isNodeIp(address: string, family: ServedFamily, config: AddressConfig): boolean {
  const configured = family.nfproto === 'ipv4' ? config.nodeAddress : config.nodeAddressIpv6
  if (configured !== undefined) return address === configured
  return isIpv6Text(address) && !address.startsWith('fe80:') && !isVip(address, family, config)
}

/**
 * Returns the bound addresses of one address family. An IPv6 wildcard socket is included for IPv4 too, because it
 * usually accepts both families.
 */
function addressesOf(sockets: readonly Listener[], { nfproto }: ServedFamily): string[] {
  const isOfFamily = ({ address, ipv6 }: Listener): boolean =>
    nfproto === 'ipv4' ? !isIpv6Text(address) : ipv6 === true && address !== '::1'
  return sockets.filter(isOfFamily).map(({ address }) => address)
}

function isCovered(
  family: ServedFamily,
  addresses: readonly string[],
  { config, isTransparent }: ServerFacts,
): boolean {
  const { nfproto, own, hasVips } = family
  if (addresses.includes('*')) return true
  // In node-IP mode, binding the node IP is enough only if eBPF rewrites redirected connections to that address.
  // Otherwise the server would have to bind every peer's alias address.
  if (own !== undefined && !(isTransparent && addresses.includes(own.address))) return false
  if (!hasVips) return true
  return nfproto === 'ipv4' ? coversCluster(addresses, family.vips, config.publishedRanges) : addresses.length > 0
}

/**
 * Guesses whether a server that binds individual addresses covers all VIPs of the cluster. The other nodes' VIPs are
 * unknown here, so the server passes if it binds this node's VIPs and at least one other address in `publishedRanges`.
 */
function coversCluster(here: readonly string[], own: readonly string[], publishedRanges: readonly string[]): boolean {
  const ranges = publishedRanges.flatMap((range) => parseIpv4Block(range) ?? [])
  const countInRanges = (addresses: readonly string[]): number =>
    addresses.filter((address) => ranges.some((range) => isIn(range, parseIpv4Address(address)!))).length
  const possible = ranges.reduce((sum, { prefixLength }) => sum + 2 ** (32 - prefixLength), 0)
  return (
    own.every((address) => here.includes(address)) && countInRanges(here) >= Math.min(possible, countInRanges(own) + 1)
  )
}
