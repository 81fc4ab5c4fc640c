/** Lists the open TCP connections that DNAT sends to a server without a socket here, such as a container. */
import { networkInterfaces } from 'node:os'
import { ipBytes, ipNumber } from '../ip/ip-text.ts'
import { translatedOf, type AddressedEnds, type TranslatedConnection } from './client-connections.ts'
import { selectConnections } from './conntrack.ts'
import { isCheckSocket, SocketList, TCP_ESTABLISHED, type SocketScope } from './local-sockets.ts'
import { CLIENT_LABELS } from './routed-connections.ts'

/**
 * Leaves out health checks, and the routed clients that client-connections.ts lists.
 * @param isSelected gets the client's address and the ports as the flow table has them
 * @throws HostError E_SOCKET_TABLE
 */
export async function containerConnections(
  scope: SocketScope,
  isSelected: (client: number, ports: number) => boolean,
): Promise<TranslatedConnection[]> {
  const list = new SocketList(scope, 0)
  const found: TranslatedConnection[] = []
  await selectConnections('list', (entry) => {
    const { original, tcp, hasDnat, hasLabel } = entry
    if (tcp === undefined || !hasDnat || hasLabel(CLIENT_LABELS.stays) || hasLabel(CLIENT_LABELS.leaves)) return false
    list.add(original.source, original.sourcePort, original.destination, original.destinationPort, TCP_ESTABLISHED)
    if (list.count > found.length) found.push(translatedOf(entry))
    return false
  })
  const { client, vip, ports } = list.finish()
  const nodeIps = new Map(scope.own.entries().map(([nodeIp, alias]) => [alias, nodeIp]))
  let ipv6Addresses: Map<number, Uint8Array> | undefined
  return found.flatMap((connection, i) => {
    if (isCheckSocket(scope.own, client[i]!, vip[i]!) || !isSelected(client[i]!, ports[i]!)) return []
    const onWire: AddressedEnds = { client: client[i]!, vip: nodeIps.get(vip[i]!) ?? vip[i]!, ports: ports[i]! }
    if (onWire.vip === connection.vip && onWire.ports === connection.ports) return connection
    const { ipv6 } = connection.translated
    const address = ipv6 && (ipv6Addresses ??= localIpv6Addresses()).get(onWire.vip)
    return { ...connection, onWire: address ? { ...onWire, ipv6: { client: ipv6.client, vip: address } } : onWire }
  })
}

/** A scope has only the numbers of its addresses. */
function localIpv6Addresses(): Map<number, Uint8Array> {
  const all = Object.values(networkInterfaces()).flatMap((addresses = []) => addresses)
  return new Map(
    all.flatMap(({ family, address }) => (family === 'IPv6' ? [[ipNumber(address), ipBytes(address)] as const] : [])),
  )
}
