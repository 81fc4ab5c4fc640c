/**
 * The error class of `lab`, for a lab that is invalid or cannot be created, found or removed. Each error has a stable
 * code, a cause and a remedy.
 */

/** Codes of all faults that `lab` reports. They are stable: scripts and the error reference rely on them. */
export type LabErrorCode =
  /** An option of the lab is out of range or contradicts another. */
  | 'E_LAB_SPEC'
  /** Namespaces need root. */
  | 'E_LAB_NOT_ROOT'
  /** A lab of that name is up, or on its way up. */
  | 'E_LAB_EXISTS'
  /** No lab of that name is up. */
  | 'E_LAB_UNKNOWN'
  /** The lab has no host or helper namespace of that name, or not the process that was asked for. */
  | 'E_LAB_NODE'
  /** A command (ip, tc, sysctl) is missing or failed; its own words are in the message. */
  | 'E_LAB_COMMAND'
  /** The cluster did not come to agree, or does not answer, in the time allowed. */
  | 'E_LAB_NOT_READY'
  /** Something of the lab survived its end. */
  | 'E_LAB_LEFTOVERS'
  /** A signal ended the command before its work was done. */
  | 'E_LAB_INTERRUPTED'
  /** The load generator was given a load that it cannot make, or ended before it was told to. */
  | 'E_LAB_LOAD'
  /** There is no room for the lab's files. */
  | 'E_LAB_FULL'

export class LabError extends Error {
  readonly code: LabErrorCode
  /** Clause, without a full stop, that says what the operator can do about the fault. */
  readonly remedy: string

  constructor(code: LabErrorCode, message: string, remedy: string, cause?: unknown) {
    super(message, cause === undefined ? undefined : { cause })
    this.name = 'LabError'
    this.code = code
    this.remedy = remedy
  }
}

/** Message of an error with its cause: what was waited for, and how far it had come. */
export function describeError(error: unknown): string {
  if (!(error instanceof Error)) return String(error)
  return error.cause instanceof Error ? `${error.message} (${error.cause.message})` : error.message
}
