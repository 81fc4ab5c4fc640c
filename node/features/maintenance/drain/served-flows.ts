/** Lists the flows that this node's servers handle, each with its service. */
import { FLOW_STATES } from '../../../../datapath/flows/flow.ts'
import { type FlowPage, type FlowQuery, IPV6_BYTES, pagesOf } from '../../../../datapath/flows/pages.ts'
import { TIME_WORDS } from '../../../../datapath/flows/transfer.ts'
import { isIpv6Number } from '../../../../system/ip/ipv6-number.ts'
import type { Service } from '../../../state/services/service.ts'
import type { ServiceTable } from '../../../state/services/table.ts'

/** A UDP flow is one-way if its server has sent the client nothing for this long. Keepalives are more frequent. */
const ANSWERED_MS = 60_000

export interface ServedFlow {
  service: Service
  /** The client's IPv4 address and 0, or the first 64 bits of its IPv6 address. */
  client: readonly [number, number]
  /** See `FlowPage.isActive`. */
  isActive: boolean
  /** True for an established TCP connection, and for a UDP flow that the server answers and the client may continue. */
  isSession: boolean
  /** For UDP: the time of the client's last packet. */
  lastMs: number
}

export interface ServedFlowsParts {
  datapath: { exportFlows(query: FlowQuery): Promise<FlowPage> }
  self: () => number
  services: () => ServiceTable
  /** Whether a local UDP server has answered a client since this time. True if that is unknown. */
  mayHaveAnswered: (client: number, servicePort: number, sinceMs: number) => boolean
  nowMs: () => number
}

/** Calls `each` for the established TCP flows and the UDP flows, or only for the latter. */
export type ServedFlows = (each: (flow: ServedFlow) => void, only?: 'udp') => Promise<void>

export function servedFlows({ datapath, self, services, mayHaveAnswered, nowMs }: ServedFlowsParts): ServedFlows {
  return async (each, only) => {
    const serviceAt = serviceLookup(services())
    const states = ['unconfirmed', 'confirmed', ...(only === 'udp' ? [] : (['established'] as const))] as const
    for await (const page of pagesOf(datapath, { destination: { index: self(), generation: 0 }, states })) {
      const sinceMs = nowMs() - ANSWERED_MS
      for (const [i, protocol] of page.protocol.entries()) {
        const port = page.ports[i]! & 0xffff
        const service = serviceAt(protocol === 6 ? 'tcp' : 'udp', page.vip[i]!, port)
        if (service === undefined) continue
        const isActive = page.isActive[i] === 1
        const mayContinue = isActive || FLOW_STATES[page.state[i]!] === 'confirmed'
        const isSession = protocol === 6 || (mayContinue && mayHaveAnswered(page.client[i]!, port, sinceMs))
        const lastMs = page.udpTimes?.[i * TIME_WORDS + 1] ?? 0
        each({ service, client: clientOf(page, i), isActive, isSession, lastMs })
      }
    }
  }
}

/** Returns a cached lookup of a flow's service by its protocol, service address and port. */
export function serviceLookup(table: ServiceTable) {
  const found = new Map<number, Service | undefined>()
  return (protocol: Service['protocol'], address: number, port: number): Service | undefined => {
    const key = address * 2 ** 17 + (protocol === 'tcp' ? 0 : 2 ** 16) + port
    return found.getOrInsertComputed(key, () => table.find(protocol, port, table.vipOf(address)))
  }
}

function clientOf({ client, ipv6 }: FlowPage, i: number): ServedFlow['client'] {
  if (ipv6 === undefined || !isIpv6Number(client[i]!)) return [client[i]!, 0]
  const view = new DataView(ipv6.buffer, ipv6.byteOffset + i * IPV6_BYTES)
  return [view.getUint32(0), view.getUint32(4)]
}
