/** Finds and probes the containers behind the published ports of a Linux host. See docs/design/published-ports.md. */
import { readFile } from 'node:fs/promises'
import { connect } from 'node:net'
import { SocketLookup } from '../../../datapath/kernel/socket-lookup.ts'
import type { ServiceEndpoint } from '../../../datapath/tun/hairpin-device.ts'
import { readTextOr } from '../../../system/files/optional-file.ts'
import { ipBytes, isIpv6Text } from '../../../system/ip/ip-text.ts'
import { isAddressMissing } from '../../../system/linux/local-address.ts'
import { addressesIn, hasPeerNamespace, peerNamespaces } from '../../../system/linux/peer-namespaces.ts'
import { halfOpenCheck } from '../checks/half-open-check.ts'
import { keepLocal } from '../checks/local-socket.ts'
import { deleteUntranslatedSessions } from '../../../system/sockets/untranslated-sessions.ts'
import type { ContainerPort, ContainerProbes, ProbeResult } from '../probes.ts'
import { dnatTarget } from './dnat-target.ts'
import { processesNamed, readDockerProxies, type DockerProxy } from './docker-proxies.ts'

const TIMEOUT_MS = 300

type SendDatagram = (to: ServiceEndpoint, source?: string) => Promise<ProbeResult>

export function containerProbes(sendDatagram: SendDatagram): ContainerProbes & { close: () => void } {
  const sockets = new SocketLookup()
  let engines: Promise<string[]> | undefined
  return {
    releaseSessions: deleteUntranslatedSessions,
    mayExist: () => Number(readTextOr('/proc/sys/net/ipv4/ip_forward')) === 1 && hasPeerNamespace(),
    locator,
    hasSocket(target) {
      const results = target.namespaces.map((id) => sockets.has(id, target))
      return results.includes(undefined) ? undefined : results.includes(true)
    },
    async probe(target, source) {
      if (target.protocol === 'udp') return sendDatagram(target, source)
      const { outcome } = await halfOpenCheck({ timeoutMs: TIMEOUT_MS }, target, target.port)
      if (outcome === 'refused' && target.via && (await acceptsThroughDnat(target.via))) return 'open'
      return outcome === 'passed' ? 'open' : outcome === 'refused' ? 'closed' : undefined
    },
    async forwardsTo(endpoint, target) {
      if (endpoint.protocol === 'tcp') return !isAddressMissing(endpoint.address) && closesAtOnce(endpoint)
      // Where Docker's processes are visible, this socket is not docker-proxy's, and a datagram would reach a server.
      if ((await (engines ??= processesNamed('dockerd').catch(() => []))).length > 0) return false
      const before = await udpSocketsTo(target)
      return (await sendDatagram(endpoint)) === undefined && !(await udpSocketsTo(target)).isSubsetOf(before)
    },
    close: () => sockets.close(),
  }
}

function locator(): (endpoint: ServiceEndpoint) => Promise<ContainerPort | undefined> {
  let proxies: DockerProxy[] | undefined
  let peers: { id: number; addresses: string[] }[] | undefined
  return async (endpoint) => {
    const { protocol, address, port } = endpoint
    const translated = await dnatTarget(endpoint)
    const isProxied = translated?.address === address && translated.port === port
    const bound = [address, isIpv6Text(address) ? '::' : '0.0.0.0']
    const holdsPort = ({ from }: DockerProxy) =>
      from.protocol === protocol && from.port === port && bound.includes(from.address)
    const to = isProxied ? (proxies ??= await readDockerProxies()).find(holdsPort)?.to : translated
    // REDIRECT leads to a loopback address, which every namespace has.
    if (to === undefined || [address, '127.0.0.1', '::1'].includes(to.address)) return undefined
    peers ??= peerNamespaces().map((id) => ({ id, addresses: addressesIn(id) }))
    const namespaces = peers.filter(({ addresses }) => addresses.includes(to.address)).map(({ id }) => id)
    return namespaces.length === 0 ? undefined : { ...to, namespaces, isProxied, ...(!isProxied && { via: endpoint }) }
  }
}

/** The rule may have changed, or this host's firewall may reject only direct connections to the container. */
async function acceptsThroughDnat(via: ServiceEndpoint): Promise<boolean> {
  const { address, port } = via
  const { outcome } = await halfOpenCheck({ timeoutMs: TIMEOUT_MS }, { address, localAddress: address }, port)
  return outcome === 'passed' && (await dnatTarget(via))?.address !== address
}

/** Whether a server closes a new connection without any data, after an outgoing connection has failed. */
function closesAtOnce({ address, port }: ServiceEndpoint): Promise<boolean> {
  const before = failedConnects()
  const socket = keepLocal(connect({ host: address, port, localAddress: address, timeout: TIMEOUT_MS }))
  return new Promise<boolean>((resolve) => {
    for (const event of ['end', 'data', 'timeout', 'error'])
      socket.on(event, () => resolve(event === 'end' && failedConnects() > before))
  }).finally(() => socket.destroy())
}

/** Reads the counter TcpAttemptFails. */
function failedConnects(): number {
  return Number(/^Tcp:(?: -?\d+){6} (\d+)/mu.exec(readTextOr('/proc/net/snmp'))?.[1])
}

/** Returns this host's UDP sockets that are connected to an IPv4 endpoint. */
async function udpSocketsTo({ address, port }: ServiceEndpoint): Promise<Set<string>> {
  const remote = `${Buffer.from(ipBytes(address)).swap32().toString('hex')}:${port.toString(16).padStart(4, '0')}`
  return new Set((await readFile('/proc/net/udp', 'latin1')).match(new RegExp(`:\\w{4} ${remote}`, 'giu')))
}
