/**
 * Finds out how this host treats the SYNs of a service, by injecting some ahead of its firewall. The replies are dropped,
 * so neither a client nor the server sees a connection.
 */
import type { Outcome } from '../../../../datapath/delivery/routes.ts'
import { formatIpv4, isIpv6Text, parseIpv4 } from '../../../../system/ip/ip-text.ts'
import { isIpv6Number } from '../../../../system/ip/ipv6-number.ts'
import { TCP_ESTABLISHED, type LocalSockets } from '../../../../system/sockets/local-sockets.ts'
import type { ServerFinding, ServerRequest } from './messages.ts'

/** Documentation addresses (RFC 5737, RFC 3849), which no firewall has singled out. */
const ANY_CLIENT = { ipv4: '203.0.113.255', ipv6: '2001:db8:ffff:ffff::ffff' }

export interface InspectedHost {
  /** Returns undefined if the outcome cannot be observed. */
  inject: (client: string) => Promise<Outcome | undefined>
  listSockets: () => Promise<LocalSockets | undefined>
  isNode: (address: number) => boolean
}

/** The result is `accepts` if the host admits anybody: an unknown source, the failing client, or another real client. */
export async function inspectServer(request: ServerRequest, host: InspectedHost): Promise<ServerFinding> {
  const { address, port, served, prober, client = prober === undefined ? undefined : parseIpv4(prober) } = request
  const isFinal = (one: ServerFinding): boolean => one === 'accepts' || one === 'not-listening' || one === 'unknown'
  if (prober !== undefined && (isIpv6Text(address) || isFinal(findingOf(await host.inject(prober))))) return 'unknown'
  // A real client's address comes last, because the SYN counts against that client's rate limits.
  const general = findingOf(await host.inject(ANY_CLIENT[isIpv6Text(address) ? 'ipv6' : 'ipv4']))
  if (isFinal(general) || client === undefined || isIpv6Text(address)) return general
  const other = served ?? connectedClient(await host.listSockets(), port, host.isNode)
  if (other !== undefined && other !== client) {
    const control = findingOf(await host.inject(formatIpv4(other)))
    if (isFinal(control)) return control
  }
  return findingOf(await host.inject(formatIpv4(client)))
}

function findingOf(outcome: Outcome | undefined): ServerFinding {
  if (outcome === undefined) return 'unknown'
  if (outcome.isAnswered) return 'accepts'
  if (outcome.isReached) return outcome.isRefused ? 'not-listening' : 'no-reply'
  return outcome.isRefused ? 'rejected' : 'dropped'
}

function connectedClient(
  sockets: LocalSockets | undefined,
  port: number,
  isNode: InspectedHost['isNode'],
): number | undefined {
  return sockets?.client.find(
    (client, i) =>
      sockets.state[i] === TCP_ESTABLISHED &&
      (sockets.ports[i]! & 0xffff) === port &&
      !isIpv6Number(client) &&
      !isNode(client),
  )
}
