/** Lists the open TCP connections that DNAT sends to a server without a socket here, such as a container. */
import { translatedOf, type TranslatedConnection } from './client-connections.ts'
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
  return found.filter((_, i) => !isCheckSocket(scope.own, client[i]!, vip[i]!) && isSelected(client[i]!, ports[i]!))
}
