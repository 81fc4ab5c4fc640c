/**
 * Flow states and their idle timeouts. With DSR, the entry node sees only the client's packets.
 *
 * TCP        SYN                     ACK, data             a packet ≥ 2 s later
 *   (none) ───────▶ young ──1 s──▶ half-open ───────▶ opened ────────────▶ established ──FIN──▶ fin ──┐
 *                     └──────────ACK───────────────────▶│ ▲                  ▲  │                │    │ later data
 *                                                   FIN │ │ later data       │  └──RST──▶ rst    │    │
 *                                                       ▼ │                  └────────────────────┼────┘
 *                                                     ended ──────────a packet ≥ 2 s later────────┘
 *   established ──ECMP moves it to another entry node──▶ strayed ──a packet──▶ established
 * UDP     first packet                    a packet ≥ 2 s after the first
 *   (none) ───────▶ young ──1 s──▶ unconfirmed ───────▶ confirmed ──idle for 10 s──▶ idle
 *                                                            ▲─────────packet─────────┘
 *
 * The state also determines the eviction order when the table is full. See flow-table.ts.
 */
import type { FlowState } from '../flows/flow.ts'
import { SESSION_IDLE_MS } from '../flows/limits.ts'

export const FREE = 0
/** Half-open for less than a second. Counts toward the local limit, so that a burst of SYNs cannot overshoot it. */
export const YOUNG = 1
export const HALF_OPEN = 2
/** A SYN and an ACK were seen. The flow is counted as active, although both packets could be spoofed. */
export const OPENED = 3
/** The client was still sending two seconds after the handshake, or the kernel's socket list has the connection. */
export const ESTABLISHED = 4
/**
 * A redirected anycast flow that ECMP has moved to another entry node. This node detects the move when the other node
 * sends a flow lookup. The entry keeps its backend node, because ECMP may move the flow back at any time.
 */
export const STRAYED = 5
export const FIN = 6
/** FIN received in the `OPENED` state, which usually means a short connection. */
export const ENDED = 7
export const RST = 8
/** UDP flow less than a second old. It is counted as an active flow, because the server is probably answering it. */
export const UDP_YOUNG = 9
/** UDP flow with a single packet or burst: a one-off request, or flood traffic. */
export const UDP_UNCONFIRMED = 10
/** UDP session with recent client traffic. */
export const UDP_CONFIRMED = 11
/** Idle UDP session. It keeps its backend node but is not counted as an active flow. */
export const UDP_IDLE = 12
export const STATE_COUNT = 13

/**
 * Idle timeout per state, in ms. The established timeout exceeds the two-hour TCP keepalive time. An idle UDP session
 * lasts five minutes (RFC 4787, REQ-5), and a single-packet UDP flow 30 s, as in Linux.
 */
export const FLOW_TIMEOUT_MS: Readonly<Record<number, number>> = Object.freeze({
  [YOUNG]: 1_000,
  [HALF_OPEN]: 60_000,
  [OPENED]: 2.25 * 3_600_000,
  [ESTABLISHED]: 2.25 * 3_600_000,
  [STRAYED]: 2.25 * 3_600_000,
  [FIN]: 120_000,
  [ENDED]: 120_000,
  [RST]: 10_000,
  [UDP_YOUNG]: 1_000,
  [UDP_UNCONFIRMED]: 30_000,
  [UDP_CONFIRMED]: 10_000,
  [UDP_IDLE]: SESSION_IDLE_MS,
})

/** A UDP packet confirms its flow if it arrives at least this long after the first packet. */
export const UDP_CONFIRMED_AFTER_MS = 2_000

/** State transitions on timeout. Flows in all other states are removed on timeout. */
export const NEXT_STATE: Readonly<Record<number, number>> = Object.freeze({
  [YOUNG]: HALF_OPEN,
  [UDP_YOUNG]: UDP_UNCONFIRMED,
  [UDP_CONFIRMED]: UDP_IDLE,
})

/**
 * A TCP flow in `OPENED` or `ENDED` is treated as established if a packet arrives at least this long after the flow
 * entered that state.
 */
export const ESTABLISHED_AFTER_MS = 2_000

/** True for states that a single spoofed packet can create. */
export function isUnproven(state: number): boolean {
  return state <= HALF_OPEN || state === UDP_YOUNG || state === UDP_UNCONFIRMED
}

export const STATE_NAMES: Readonly<Record<number, FlowState>> = {
  [YOUNG]: 'half-open',
  [HALF_OPEN]: 'half-open',
  [OPENED]: 'established',
  [ESTABLISHED]: 'established',
  [STRAYED]: 'established',
  [FIN]: 'fin',
  [ENDED]: 'fin',
  [RST]: 'rst',
  [UDP_YOUNG]: 'unconfirmed',
  [UDP_UNCONFIRMED]: 'unconfirmed',
  [UDP_CONFIRMED]: 'confirmed',
  [UDP_IDLE]: 'confirmed',
}
/** Maps a state name to the initial state of a handed-off flow. */
export const STATE_CODES: Readonly<Record<FlowState, number>> = {
  'half-open': HALF_OPEN,
  established: ESTABLISHED,
  fin: FIN,
  rst: RST,
  unconfirmed: UDP_UNCONFIRMED,
  confirmed: UDP_CONFIRMED,
}
