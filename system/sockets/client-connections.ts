/**
 * Lists the TCP connections that this host's own clients have to some addresses: the sockets of its programs
 * (sock-diag.ts), and the conntrack entries of its containers and routed clients (conntrack.ts).
 */
import { u32 } from '../ip/bytes.ts'
import { isIpv6Number } from '../ip/ipv6-number.ts'
import * as libc from '../linux/libc.ts'
import { eachAttribute, NetlinkDump, type DumpHandler } from '../linux/netlink.ts'
import { isForwarding } from '../linux/sysctl.ts'
import { selectConnections, type TrackedConnection } from './conntrack.ts'
import { SocketScope, TCP_CLOSE_WAIT, TCP_ESTABLISHED, TCP_FIN_WAIT1, TCP_FIN_WAIT2 } from './local-sockets.ts'
import { CLIENT_LABELS, isLeaving } from './routed-connections.ts'
import { destroyRequest, dumpRequest, failure, INET_DIAG_MSG_BYTES, numberOf } from './sock-diag.ts'

/** Kernel ABI constants. */
const TCP_SYN_SENT = 2
const TCP_LISTEN = 10
/** The extension INET_DIAG_TCLASS also adds INET_DIAG_CLASS_ID, which defaults to the socket's priority. */
const WITH_CLASS = 1 << 5
const INET_DIAG_CLASS_ID = 17
const INODE_AT = 68

const WAITING = [TCP_SYN_SENT, TCP_ESTABLISHED, TCP_FIN_WAIT1, TCP_FIN_WAIT2, TCP_CLOSE_WAIT]

/** Both ends of a connection. The addresses are numbers, and `ports` has the client's port in its upper half. */
export interface Ends {
  client: number
  vip: number
  ports: number
}

export type AddressedEnds = Ends & { ipv6?: { client: Uint8Array; vip: Uint8Array } }

export interface TranslatedConnection extends Ends {
  /** The ends after netfilter's NAT. */
  translated: AddressedEnds
  /** The ends before the datapath's own NAT, if that has changed them. */
  onWire?: AddressedEnds
}

export interface ClientConnection extends TranslatedConnection {
  /** False during the handshake, and after a FIN. */
  isEstablished: boolean
  origin: { kind: 'program'; priority: number; destroy: DumpHandler['request'] } | { kind: 'routed'; stays: boolean }
}

/** Calls must not overlap. They throw HostError E_SOCKET_TABLE. */
export class ClientConnections {
  readonly #dump = new NetlinkDump(libc.NETLINK_SOCK_DIAG, failure)

  async list(addresses: ReadonlySet<number>): Promise<ClientConnection[]> {
    const sockets = await this.sockets(addresses)
    // A server's socket has such a remote address too if its client is local.
    const listeners = sockets.length === 0 ? [] : await this.sockets(undefined, [TCP_LISTEN])
    const listening = new Set(listeners.map(({ ports }) => ports >>> 16))
    return [...sockets.filter(({ ports }) => !listening.has(ports >>> 16)), ...(await routedConnections(addresses))]
  }

  /** Lists the sockets that a process has open, by remote address. Each socket's own end is the `client`. */
  async sockets(remotes: ReadonlySet<number> | undefined, states = WAITING): Promise<ClientConnection[]> {
    const found: ClientConnection[] = []
    const scope = new SocketScope(remotes ?? [], [])
    const detail = { states: states.reduce((mask, state) => mask | (1 << state), 0), extensions: WITH_CLASS }
    for (const family of [libc.AF_INET, libc.AF_INET6]) {
      const [before, numberAt] = [found.length, family === libc.AF_INET ? u32 : numberOf]
      await this.#dump.run({
        request: (sequence) => dumpRequest(family, scope, sequence, detail, 'remote'),
        take(_type, bytes, at, end) {
          if (end - at < INET_DIAG_MSG_BYTES) return false
          const [client, vip] = [numberAt(bytes, at + 8), numberAt(bytes, at + 24)]
          if (remotes?.has(vip) !== false && u32(bytes, at + INODE_AT) !== 0)
            found.push(readSocket({ client, vip, ports: u32(bytes, at + 4) }, bytes.slice(at, end)))
          return true
        },
        again: () => void found.splice(before),
      })
    }
    return found
  }

  /** Destroys a program's socket, which sends a RST. @returns false if there is none, or the kernel lacks support */
  async destroy({ origin }: ClientConnection): Promise<boolean> {
    if (origin.kind !== 'program') return false
    // The request also fails if the port has been reused.
    return await this.#dump
      .run({ request: origin.destroy, take: () => false, again: () => undefined })
      .catch(() => false)
  }

  close(): void {
    this.#dump.close()
  }
}

function readSocket(ends: Ends, message: Uint8Array): ClientConnection {
  const view = new DataView(message.buffer)
  let priority = 0
  eachAttribute(view, INET_DIAG_MSG_BYTES, message.length, (type, from) => {
    if (type === INET_DIAG_CLASS_ID) priority = view.getUint32(from, true)
  })
  const ipv6 = { client: message.subarray(8, 24), vip: message.subarray(24, 40) }
  return {
    ...ends,
    translated: isIpv6Number(ends.vip) ? { ...ends, ipv6 } : ends,
    isEstablished: message[1] === TCP_ESTABLISHED,
    origin: { kind: 'program', priority, destroy: destroyRequest(message, 0) },
  }
}

async function routedConnections(addresses: ReadonlySet<number>): Promise<ClientConnection[]> {
  if (!isForwarding()) return []
  const found = new Map<string, ClientConnection>()
  await selectConnections('list', (entry) => {
    const { original, tcp, hasLabel } = entry
    const stays = hasLabel(CLIENT_LABELS.stays)
    if (tcp === undefined || !addresses.has(original.destination) || !(stays || isLeaving(entry))) return false
    const connection = translatedOf(entry)
    const [isEstablished, origin] = [tcp === 'established', { kind: 'routed', stays } as const]
    found.set([connection.client, connection.vip, connection.ports].join(), { ...connection, isEstablished, origin })
    return false
  })
  return [...found.values()]
}

export function translatedOf({ original, reply, replyIpv6 }: TrackedConnection): TranslatedConnection {
  const translated = {
    client: reply.destination,
    vip: reply.source,
    ports: reply.destinationPort * 0x1_0000 + reply.sourcePort,
    ...(isIpv6Number(original.source) && { ipv6: replyIpv6() }),
  }
  const ports = original.sourcePort * 0x1_0000 + original.destinationPort
  return { client: original.source, vip: original.destination, ports, translated }
}
