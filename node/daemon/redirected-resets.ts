/**
 * Node-IP mode: a stop breaks the connections that this node has redirected, because no peer can take over its IP. Once
 * the node is leaving, its datapath resets their clients (rules/dead-flows.ts). This module keeps the datapath running
 * until that is done. The backend nodes close their own sockets (../features/flows/resets/stranded-connections.ts).
 */
import type { FlowAccess } from '../../datapath/flows/access.ts'
import { pagesOf } from '../../datapath/flows/pages.ts'
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'

const POLL_MS = 100
/** Minimum wait if there are connections. It covers the datapath's first repetition of each RST, after one second. */
export const REPEAT_MS = 1_200
/** Maximum wait: the time for 300,000 RSTs. */
export const RESETS_MS_MAX = 30_000

export interface RedirectedResets {
  datapath: Pick<FlowAccess, 'exportFlows'>
  /** This node's alias addresses, as numbers. */
  aliases: readonly number[]
  /** Marks the node as leaving, which starts the resets. */
  leave: () => void
  /** Renews the datapath's lease. The control loop has stopped, and the datapath sends no RSTs without a lease. */
  renewLease: () => void
  sleep: (ms: number) => Promise<unknown>
  nowMs: () => number
}

/** Calls `leave`, and waits until the clients of the redirected connections are reset. @returns their number */
export async function resetRedirected(options: RedirectedResets): Promise<number> {
  const { leave, renewLease, sleep, nowMs } = options
  const connections = await countRedirected(options).finally(leave)
  if (connections === 0) return 0
  const begunMs = nowMs()
  do {
    renewLease()
    await sleep(POLL_MS)
  } while (nowMs() - begunMs < REPEAT_MS || (nowMs() - begunMs < RESETS_MS_MAX && (await countRedirected(options)) > 0))
  return connections
}

async function countRedirected({ datapath, aliases }: RedirectedResets): Promise<number> {
  let count = 0
  for (const published of aliases) {
    for await (const page of pagesOf(datapath, { protocol: PROTOCOL_TCP, published, active: true }, () => 0)) {
      count += page.active - page.activeHere
    }
  }
  return count
}
