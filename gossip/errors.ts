/**
 * Operational gossip errors: external problems that an operator can fix. Malicious or malformed input does not raise
 * these errors. It is rejected and counted instead.
 */

export type GossipErrorCode =
  | 'E_GOSSIP_PORT_IN_USE'
  | 'E_GOSSIP_ADDRESS_UNAVAILABLE'
  | 'E_GOSSIP_LISTEN'
  | 'E_GOSSIP_CLUSTER_KEY'
  | 'E_GOSSIP_IDENTITY'
  | 'E_GOSSIP_SEED'
  | 'E_GOSSIP_FACTS'
  | 'E_GOSSIP_CONFIG'
  | 'E_GOSSIP_SETTING'
  | RpcErrorCode

/** Reason why an RPC to a member failed. */
export type RpcErrorCode =
  'E_ASK_UNREACHABLE' | 'E_ASK_NO_HANDLER' | 'E_ASK_TOO_LATE' | 'E_ASK_REFUSED' | 'E_ASK_FAILED'

export class GossipError extends Error {
  readonly code: GossipErrorCode
  /** Suggested fix. */
  readonly remedy: string

  constructor(code: GossipErrorCode, message: string, remedy: string, cause?: unknown) {
    super(message, cause === undefined ? undefined : { cause })
    this.name = 'GossipError'
    this.code = code
    this.remedy = remedy
  }
}
