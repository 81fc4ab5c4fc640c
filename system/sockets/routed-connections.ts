/** The conntrack entries of routed clients (docs/design/routed-clients.md). */
import type { Tuple, TrackedConnection } from './conntrack.ts'
import { selectConnections } from './conntrack.ts'
import type { SocketScope } from './local-sockets.ts'

/** Conntrack labels, as bit numbers. Unlike the conntrack mark, a label is set without touching the others. */
export const CLIENT_LABELS = {
  stays: 120,
  leaves: 121,
  /** The connection may still stay if it cannot leave. */
  isTrial: 122,
  /** The packet only shows whether the host masquerades its client. */
  isProbe: 123,
  /** The connection stays, with the source address that it would have on a peer. */
  isMasqueraded: 124,
  /** A peer has redirected the connection back to this host. */
  cameBack: 125,
} as const

const IPPROTO_TCP = 6

export function isLeaving({ hasLabel }: TrackedConnection): boolean {
  return hasLabel(CLIENT_LABELS.leaves) && !hasLabel(CLIENT_LABELS.stays)
}

/**
 * Lists the TCP connections in a scope that netfilter has translated to a target port. Their sockets look like those of
 * direct clients. In each `reply`, the source is the socket's own end.
 * @throws HostError E_SOCKET_TABLE
 */
export function targetedConnections(scope: SocketScope): Promise<{ original: Tuple; reply: Tuple }[]> {
  return selectConnections(
    'list',
    ({ original, hasLabel, hasDnat }) =>
      hasDnat &&
      hasLabel(CLIENT_LABELS.stays) &&
      original.protocol === IPPROTO_TCP &&
      scope.hasServicePort(original.destinationPort) &&
      scope.vipAt(original.destination) !== undefined,
  )
}
