/**
 * Tracks whether servers behind DNAT still exist. A container that is removed normally closes its connections, and
 * conntrack sees that. If a container just loses its network, conntrack shows its connections as established for five
 * days.
 *
 *   server is on-link             probed periodically with ARP, which firewalls and load do not block;
 *                                 gone after `TIMEOUTS_MAX` consecutive timeouts
 *   server is behind a router     assumed to exist, because a missing reply would prove nothing
 *   server is no longer on-link   gone, together with its link
 *
 * If the address answers again, the server is considered present, even if it is a new server. That is safe, because a
 * server resets connections that it does not know.
 */
import { HostError } from '../../system/errors.ts'
import { formatIpv4 } from '../../system/ip/ip-text.ts'
import { boottimeMs } from '../../system/linux/libc.ts'
import { NO_MAC } from '../../system/ip/bytes.ts'
import { LinkTable, type KernelLink } from '../../system/linux/links.ts'
import { routeTo, type KernelRoute } from '../../system/linux/routes.ts'

/**
 * Probe interval for a responsive server, in ms. An unresponsive server is probed again on the next call to
 * `probeDue()`.
 */
const ASK_EVERY_MS = 10_000
const ANSWER_MS = 500
const TIMEOUTS_MAX = 3
/** Maximum number of probes per call to `probeDue()`. */
const ASKED_MAX = 64
/** Maximum number of tracked servers. Further servers are assumed to exist. */
const SERVERS_MAX = 4_096
/** Time after which a server without connections is forgotten, ms. */
const KEPT_MS = 120_000

export interface HostTables {
  links: readonly KernelLink[]
  routeTo: (address: number) => KernelRoute | undefined
}

interface Server {
  isGone: boolean
  silences: number
  /** Whether the server has been on-link. */
  wasBeside: boolean
  isAsked: boolean
  dueMs: number
  /** Whether the server has had a connection since the last call to `probeDue()`. */
  isUsed: boolean
  usedMs: number
}

interface Link {
  ifindex: number
  mac: string
  address: string
}

/** Sends an ARP probe. Never rejects. */
export type ProbeServer = (
  link: Link,
  target: string,
  timeoutMs: number,
) => Promise<{ is: 'answers' | 'silent' | 'failed' }>

export interface TranslatedServersOptions {
  ask: ProbeServer
  tables?: () => HostTables
  now?: () => number
}

export class TranslatedServers {
  readonly #servers = new Map<number, Server>()
  readonly #ask: ProbeServer
  readonly #tables: () => HostTables
  readonly #now: () => number

  constructor({ ask, tables = readTables, now = boottimeMs }: TranslatedServersOptions) {
    this.#ask = ask
    this.#tables = tables
    this.#now = now
  }

  /** Whether the server at an address is gone. An unknown server is assumed to exist. Costs one map lookup. */
  isGone(address: number): boolean {
    let server = this.#servers.get(address)
    if (server === undefined) {
      if (this.#servers.size >= SERVERS_MAX) return false
      server = { isGone: false, silences: 0, wasBeside: false, isAsked: false, dueMs: 0, isUsed: true, usedMs: 0 }
      this.#servers.set(address, server)
    }
    server.isUsed = true
    return server.isGone
  }

  /** Probes the servers that are due. Call it after each conntrack dump. */
  probeDue(): void {
    const nowMs = this.#now()
    const due: [number, Server][] = []
    for (const [address, server] of this.#servers) {
      if (server.isUsed) server.usedMs = nowMs
      else if (nowMs - server.usedMs > KEPT_MS) this.#servers.delete(address)
      server.isUsed = false
      if (!server.isAsked && server.dueMs <= nowMs && due.length < ASKED_MAX) due.push([address, server])
    }
    if (due.length === 0) return
    let tables: HostTables
    try {
      tables = this.#tables()
    } catch (error) {
      // Keep the current states if the interfaces cannot be read.
      if (error instanceof HostError) return
      throw error
    }
    for (const [address, server] of due) void this.#find(address, server, tables)
  }

  async #find(address: number, server: Server, tables: HostTables): Promise<void> {
    const link = linkTo(address, tables)
    server.dueMs = this.#now() + ASK_EVERY_MS
    if (link === undefined) {
      server.isGone = server.wasBeside
      return
    }
    server.isAsked = true
    const { is } = await this.#ask(link, formatIpv4(address), ANSWER_MS)
    server.isAsked = false
    if (is === 'failed') return
    server.wasBeside = true
    server.silences = is === 'silent' ? server.silences + 1 : 0
    server.isGone = server.silences >= TIMEOUTS_MAX
    if (is === 'silent') server.dueMs = 0
  }
}

/** Finds the interface to a server. Returns undefined if the address is local or is not on an Ethernet link. */
function linkTo(address: number, { links, routeTo }: HostTables): Link | undefined {
  const dotted = formatIpv4(address)
  if (links.some(({ addresses }) => addresses.some((own) => own.address === dotted))) return undefined
  const route = routeTo(address)
  if (route === undefined || route.isOdd || route.gateway !== 0) return undefined
  const link = links.find(({ ifindex }) => ifindex === route.ifindex)
  if (link === undefined || link.mac === NO_MAC) return undefined
  // Use an ARP probe, which updates no caches and needs no sender address.
  return { ifindex: link.ifindex, mac: link.mac, address: '0.0.0.0' }
}

/** Reads the host's links. @throws HostError E_LINK_TABLE */
function readTables(): HostTables {
  return { links: new LinkTable().read(), routeTo }
}
