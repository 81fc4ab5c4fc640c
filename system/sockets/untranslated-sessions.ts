/** The conntrack entries that keep UDP sessions from a port's DNAT rule. */
import { ipNumber } from '../ip/ip-text.ts'
import { PROTOCOL_UDP } from '../ip/protocols.ts'
import { selectConnections } from './conntrack.ts'
import { isLeaving } from './routed-connections.ts'

/**
 * Deletes the UDP entries without DNAT at some local ports, whichever side has created them.
 * @throws HostError E_SOCKET_TABLE
 */
export async function deleteUntranslatedSessions(
  endpoints: readonly { address: string; port: number }[],
): Promise<void> {
  const keys = new Set(endpoints.map(({ address, port }) => `${ipNumber(address)} ${port}`))
  await selectConnections('delete', (entry) => {
    const { protocol, source, sourcePort, destination, destinationPort } = entry.original
    if (protocol !== PROTOCOL_UDP || entry.hasDnat || isLeaving(entry)) return false
    return keys.has(`${source} ${sourcePort}`) || keys.has(`${destination} ${destinationPort}`)
  })
}
