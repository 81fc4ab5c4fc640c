/** JSON types of the control API routes that take a node out of service. */

/** How long `dpr node drain` and `dpr node deploy` wait for connections by default. */
export const DRAIN_WAIT_MS = 300_000

/** Response to `GET /v1/drain`, `POST /v1/drain` and `POST /v1/undrain`. */
export interface DrainJson {
  /** Whether this node is draining. It then gets only the new flows of `lastResort`. */
  draining: boolean
  /** Time since the operator requested the drain, in ms; null if no drain was requested. */
  forMs: number | null
  /** Whether the daemon exits when the drain completes or times out. */
  stopping: boolean
  /** Whether the daemon has stopped waiting for connections to finish. If true, the flow counts are final. */
  ended: boolean
  /**
   * Number of local flows: open TCP sockets plus active UDP sessions, or the sticky clients that entry nodes still send
   * here, if those are more. While `dpr node deploy --service` drains only some services, only those count. A
   * stop also counts the connections of this node's local clients.
   */
  local: number
  /** Number of redirected flows that this node still forwards to peers. */
  redirected: number
  /** VIPs that this node announces. */
  announces: string[]
  /** VIPs that a peer could take over, but that this node still owns. */
  untaken: string[]
  /** Peers that can accept new flows from this node. */
  takers: string[]
  /** The services that this drained node still serves, because no undrained node is healthy. Absent if none. */
  lastResort?: string[]
}
