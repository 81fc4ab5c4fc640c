/** The kernel's socket tables: the connections and listeners of the local servers. */
import type { ListenerTable } from '../../system/sockets/listeners.ts'
import type { SocketTranslations, SocketScope } from '../../system/sockets/local-sockets.ts'
import type { readActivity } from '../../system/sockets/server-activity.ts'
import type { SocketSource } from '../../system/sockets/socket-reader.ts'
import type { ProbeServer } from '../../datapath/paths/translated-servers.ts'

export type ListenerSource = Pick<ListenerTable, 'read' | 'close'>

/**
 * Result of resetting connections. `ended` is the number that were reset. `left` is the number that were not, because
 * they had already closed or the kernel lacks support.
 */
export interface EndedSockets {
  ended: number
  left: number
}

/** A TCP connection from a program, container or routed client of this host to a service address. */
export interface LocalClient {
  client: number
  /** The client's address after the host's own NAT. */
  source: number
  vip: number
  /** In the flow table's format. */
  ports: number
  isEstablished: boolean
  /** A peer that this node has selected, or this node. `other` is the VIP's owner, or unknown. */
  server: { index: number; generation: number } | 'here' | 'other'
  /** The client's address, and the ports, as a local server's socket has them. */
  atServer: { client: number; ports: number }
  /** Whether the datapath translates the ports for the local server. */
  hasTargetPort: boolean
}

/** The local clients' connections, without health checks. The methods reject if the kernel cannot list them. */
export interface LocalClientTable {
  list(addresses: readonly number[]): Promise<LocalClient[]>
  /** Resets both ends of the selected connections. @returns their number */
  end(addresses: readonly number[], isSelected: (client: LocalClient) => boolean): Promise<number>
  close(): Promise<void>
}

export interface HostSockets {
  /**
   * Returns a factory for readers of the connections. Each reader serves one listing at a time.
   * @param ask finds out whether the containers behind DNAT rules still exist; the readers share the results
   */
  readonly readers: (translations: SocketTranslations | undefined, ask?: ProbeServer) => () => SocketSource
  /** Returns a text that changes with the number of TCP sockets. It is much cheaper than a listing. */
  readonly counts: () => Promise<string>
  /** Creates a reader of the listening sockets. */
  readonly listeners: () => ListenerSource
  /** Shows whether the servers on some TCP ports answer their connections. */
  readonly activity: typeof readActivity
  /** Resets the connections in a scope, or only the selected ones. See `SockDiag.end`. */
  readonly end: (scope: SocketScope, isSelected?: (client: number, ports: number) => boolean) => Promise<EndedSockets>
  readonly localClients: () => LocalClientTable
  /** Returns the text of a sysctl below net.ipv4; empty if it cannot be read. */
  readonly sysctl: (name: string) => string
}
