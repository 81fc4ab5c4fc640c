/**
 * The error class of policy/. A policy never throws for a well-formed view and validated settings. Errors come from
 * invalid settings (from an operator or a peer) or from a bug in the caller.
 */

export type PolicyErrorCode = 'E_POLICY_SETTINGS' | 'E_POLICY_VIEW'

export class PolicyError extends Error {
  override readonly name = 'PolicyError'
  readonly code: PolicyErrorCode
  /** Suggested fix, in one sentence. */
  readonly remedy: string

  constructor(code: PolicyErrorCode, message: string, remedy: string) {
    super(message)
    this.code = code
    this.remedy = remedy
  }
}
