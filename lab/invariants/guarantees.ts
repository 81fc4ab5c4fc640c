/** What DPR guarantees for a single fault. The table in docs/failures.md is generated from this one. */

/** The time in which new connections succeed again if faults overlap. It covers a restart lease and a failover. */
export const SERVED_WITHIN_MS = 15_000
/** The time after a partition's end in which there is one owner and one active node again. */
export const REUNITED_MS = 5_000
/** The time in which a service is back once some node can serve it again. */
export const RESUMED_MS = 3_000
/** The rate of new connections to a service for which the budgets hold. */
export const CONNECTS_PER_S = 4

export interface Guarantee {
  event: string
  /** The connections that may be lost. The invariants derive them from the outages. */
  loses: string
  /** After this time, new connections succeed at the first try. Undefined if the fault itself loses packets. */
  servedWithinMs: number | undefined
  /** How many new connections to a service may fail. */
  failedConnects: number
  /** How often a VIP may move, including its failback. A floating IP fails back only in a blind partition. */
  moves: number
}

function row(event: string, loses: string, servedWithinS: number | undefined, failedConnects: number, moves: number) {
  return { event, loses, servedWithinMs: servedWithinS && servedWithinS * 1_000, failedConnects, moves }
}

export const GUARANTEES = {
  unnoticed: row("A daemon restarts or reloads, or the provider's API fails", 'none', 0, 0, 0),
  maintenance: row('A node joins, is drained or deploys', 'none; a deploy ends those that outlast its drain', 0, 0, 2),
  stop: row('A node is stopped', 'those that outlast its drain', 0, 0, 2),
  switchover: row('A database gets another primary', "the old primary's", 4, 16, 0),
  host: row('A host loses power or its link', "the host's own", 3, 4, 2),
  port: row('A host can only send or only receive, or loses the router', "the host's own", 5, 8, 2),
  // Such a host may only have a stalled daemon, so it keeps its pins for 5 s after its death.
  stickyPort: row('The same, for sticky clients', "the host's own", 7, 8, 2),
  daemon: row('A daemon crashes or hangs', 'none', 5, 8, 2),
  // Its host serves meanwhile. The gap comes with the move.
  leasedDaemon: row(
    "The same at a floating IP's owner or an active node, which peers replace after the restart lease",
    "none, or an active node's",
    13,
    8,
    2,
  ),
  server: row('A server dies', "the server's own", 3, 12, 0),
  hungServer: row('A server hangs', "none, or a primary's", 10, 24, 0),
  router: row('The router fails', 'none', 1, 0, 0),
  loss: row('The network loses or delays some packets', 'none', undefined, 2, 0),
  gossip: row('Only gossip is blocked', 'none', 3, 4, 0),
  partition: row('Nodes cannot reach each other', 'those that are redirected across the partition', 7, 8, 2),
  lostPrimary: row(
    'The same, and the entry node loses the active node or primary, [with exceptions](#a-partition-and-a-primary)',
    'the same',
    7,
    28,
    2,
  ),
  lostPathToPrimary: row('The same, but a third node reaches both', 'the same', 11, 36, 2),
  blindPartition: row(
    'Nodes cannot reach each other, even through the gateway',
    "those, and the old owner's",
    10,
    16,
    2,
  ),
} satisfies Record<string, Guarantee>
