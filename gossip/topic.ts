/**
 * RPC topics. A topic defines the maximum request and response sizes and parses requests. A member that sends an
 * oversized message is disconnected before the message is parsed. A request that cannot be parsed may come from another
 * version, so it only gets an error response.
 *
 * Never lower the size limits, and keep messages within the previous version's limits. Otherwise old and new versions
 * would disconnect each other during a rolling upgrade, which would split the cluster.
 */
export interface Topic<Request> {
  /** Topic name: at most 32 lowercase letters, digits, dots and dashes. */
  readonly name: string
  readonly requestBytes: number
  readonly responseBytes: number
  /**
   * Parses a request. Returns undefined if this version does not understand it. May throw an error that describes the
   * problem.
   */
  readonly read: (bytes: Uint8Array) => Request | undefined
}

/**
 * CPU accounting for an RPC request. The synchronous part of the handler is charged automatically. This interface
 * charges any further work.
 */
export interface CpuAccount {
  /** Runs work after the handler's first `await` and charges its CPU time. */
  work<Result>(act: () => Result): Result
  /** Charges CPU time in ms that was spent on another thread or on work shared between callers. */
  add(ms: number): void
}

/** No-op CPU accounting, for requests from this node to itself. */
export const NO_CPU_ACCOUNT: CpuAccount = { work: (act) => act(), add: () => undefined }
