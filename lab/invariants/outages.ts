/**
 * Decides which connections may be lost. docs/design/testing.md defines
 * when a backend and an entry path are alive.
 */

/** The longest isolation that a host's connections must survive. Peers may reset them after `resetAfterMs` (5 s). */
export const ISOLATION_MS_MAX = 4_000
/** A connection that receives data this long after an outage has survived that outage. Allows for repeated RSTs. */
const SURVIVED_AFTER_MS = 10_000

/** Time that a restarted daemon gets to report its UDP sessions. */
const SYNC_MS = 10_000

export interface Span {
  fromMs: number
  /** Undefined while it lasts. */
  toMs: number | undefined
}

export function overlaps(span: Span, fromMs: number, toMs: number): boolean {
  return span.fromMs <= toMs && (span.toMs ?? Infinity) >= fromMs
}

export interface Outage extends Span {
  host: string
  /**
   * `server`: the backend server was killed. `host`: the host was off or isolated. `stop`: `dpr node stop`.
   * `path`: the entry node of one connection and this host, its backend node, could exchange no packets.
   * `ineligible`: peers had a reason to send the node no new connections, which excuses no lost one.
   */
  what: 'server' | 'host' | 'stop' | 'path' | 'ineligible'
  /** The affected services, if not all. */
  services?: readonly string[]
}

export interface FlowHistory {
  service?: string
  backend: string
  /** The entry node in node-IP mode. Undefined in the other modes, in which any node can become the entry node. */
  entry: string | undefined
  startedMs: number
  /** When data from the backend last arrived. */
  receivedMs: number
  pathOutages?: readonly Outage[]
  /** When the connection failed. */
  failedMs: number
}

/** Whether an outage of its backend, entry node or path explains the failure of a connection. */
export function isExcused(flow: FlowHistory, outages: readonly Outage[]): boolean {
  return outagesOf(flow, outages).length > 0
}

/** Returns the outages that can explain the failure of a connection. */
export function outagesOf(flow: FlowHistory, outages: readonly Outage[]): Outage[] {
  return [...outages, ...(flow.pathOutages ?? [])].filter(
    (outage) =>
      affects(outage, flow) &&
      outage.fromMs <= flow.failedMs &&
      flow.startedMs <= (outage.toMs ?? Infinity) &&
      flow.receivedMs <= (outage.toMs ?? Infinity) + SURVIVED_AFTER_MS,
  )
}

function affects({ host, what, services }: Outage, { service = '', backend, entry }: FlowHistory): boolean {
  if (what === 'ineligible' || services?.includes(service) === false) return false
  if (what === 'server') return host === backend
  // Direct connections to a node IP do not need the daemon.
  if (what === 'stop' && entry === backend) return false
  return host === backend || host === entry
}

/**
 * Whether a UDP session moved because its backend node could not report it in time. Only a running daemon can tell a new
 * entry node about its sessions.
 * @param movedMs when the client gave up on the session
 * @param startedMs when the backend node's daemon started serving
 */
export function isUnreported(movedMs: number, startedMs: number): boolean {
  return movedMs < startedMs + SYNC_MS
}
