/** One flow, as the datapath reports it. */
import {
  TCP_CLOSE_WAIT,
  TCP_CLOSING,
  TCP_ESTABLISHED,
  TCP_FIN_WAIT1,
  TCP_FIN_WAIT2,
  TCP_LAST_ACK,
  TCP_SYN_RECV,
} from '../../system/sockets/local-sockets.ts'

/** State names used in flow listings and flow handoff. */
export const FLOW_STATES = ['half-open', 'established', 'fin', 'rst', 'unconfirmed', 'confirmed'] as const

export type FlowState = (typeof FLOW_STATES)[number]

/** A flow's 5-tuple. Addresses are unsigned 32-bit numbers. */
export interface FlowTuple {
  protocol: 6 | 17
  clientAddress: number
  /** For a trace: the 16 bytes of an IPv6 client that the datapath may not have seen. */
  clientIpv6?: Uint8Array
  clientPort: number
  vip: number
  servicePort: number
}

export function isSameFlow(a: FlowTuple, b: FlowTuple): boolean {
  return (
    a.protocol === b.protocol &&
    a.clientAddress === b.clientAddress &&
    a.clientPort === b.clientPort &&
    a.vip === b.vip &&
    a.servicePort === b.servicePort
  )
}

/** A flow table entry in the format used for flow handoff. */
export interface FlowEntry extends FlowTuple {
  /** Member index of the backend node; this node's own index for a local flow. */
  destination: number
  state: FlowState
}

/**
 * Maps socket states to flow states. A flow stays established until the client closes, even if the server has closed.
 */
export const SOCKET_STATE_NAMES: Readonly<Record<number, FlowState>> = {
  [TCP_SYN_RECV]: 'half-open',
  [TCP_ESTABLISHED]: 'established',
  [TCP_FIN_WAIT1]: 'established',
  [TCP_FIN_WAIT2]: 'established',
  [TCP_CLOSE_WAIT]: 'fin',
  [TCP_LAST_ACK]: 'fin',
  [TCP_CLOSING]: 'fin',
}

export interface ProbedConnection {
  /** Addresses in the flow table's format. */
  client: number
  vip: number
  /** Client port in the upper 16 bits, service port in the lower 16 bits. */
  ports: number
  /** Addresses of an IPv6 connection, 16 bytes each. */
  ipv6?: { client: Uint8Array; vip: Uint8Array }
  /** Set if the socket is on a backend node. */
  isRedirected?: true
  /** The client's last ACK number and next sequence number, if they are known. */
  sequences?: { lastAck: number; next: number }
}
