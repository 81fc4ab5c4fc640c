/**
 * The error class of node/ and cli/, and error formatting. Any error is reported as an exit code and one stderr line
 * per problem: `dpr: E_CODE: problem; remedy`.
 */
import { ERROR_CODES, isErrorCode, type ErrorCode } from './error-codes.ts'
import { withoutCredentials } from './secrets.ts'

/** A single problem. One error can report several, as configuration validation does. */
export interface Problem {
  /** The problem and its location, as a clause without a final period. */
  message: string
  remedy: string
}

export interface NodeErrorOptions {
  /** Overrides the default remedy from the error table. */
  remedy?: string | undefined
  cause?: unknown
  /** All problems (at least one). If set, the error's own message is only a summary. */
  problems?: readonly Problem[]
}

/**
 * An operational error. Its exit code and default remedy come from the table in error-codes.ts. Its texts may quote
 * input, so evident credentials are removed.
 */
export class NodeError extends Error {
  readonly code: ErrorCode
  readonly remedy: string
  readonly exitCode: number
  readonly problems: readonly Problem[]

  constructor(code: ErrorCode, message: string, options: NodeErrorOptions = {}) {
    super(withoutCredentials(message), options.cause === undefined ? undefined : { cause: options.cause })
    this.name = 'NodeError'
    this.code = code
    this.remedy = withoutCredentials(options.remedy ?? ERROR_CODES[code].remedy)
    this.exitCode = ERROR_CODES[code].exitCode
    this.problems = (options.problems ?? [{ message, remedy: this.remedy }]).map((problem) => ({
      ...problem,
      message: withoutCredentials(problem.message),
      remedy: withoutCredentials(problem.remedy),
    }))
  }
}

/** Returns the exit code for any thrown value: from the error table if its `code` is listed there, otherwise 1. */
export function exitCodeOf(error: unknown): number {
  return ERROR_CODES[codeOf(error)].exitCode
}

/** Formats an error for stderr, with one line per problem. */
export function errorLines(error: unknown): string[] {
  const code = codeOf(error)
  return problemsOf(error).map(({ message, remedy }) => `dpr: ${code}: ${oneLine(message)}; ${oneLine(remedy)}`)
}

/** Formats an error as one line of JSON, with its code, exit code and problems. */
export function errorJson(error: unknown): string {
  const problems = problemsOf(error).map(({ message, remedy }) => ({
    message: oneLine(message),
    remedy: oneLine(remedy),
  }))
  return JSON.stringify({ error: { code: codeOf(error), exitCode: exitCodeOf(error), problems } })
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error)
}

/** Returns the `code` of a system error (ENOENT, EACCES, …), or undefined. */
export function errnoOf(error: unknown): string | undefined {
  const code = error instanceof Error && 'code' in error ? error.code : undefined
  return typeof code === 'string' ? code : undefined
}

/**
 * Returns the remedy for a file that exists but is unreadable. Returns `{}` for a missing file, so that the error keeps
 * its default remedy of creating the file.
 */
export function remedyForUnreadable(errno: string): { remedy?: string } {
  if (['ENOENT', 'ENOTDIR', 'EISDIR'].includes(errno)) return {}
  const isDenied = errno === 'EACCES' || errno === 'EPERM'
  return {
    remedy: isDenied ? 'run this as root, or as a user who may read the file' : 'check the path and the file system',
  }
}

function codeOf(error: unknown): ErrorCode {
  const code = errnoOf(error)
  return isErrorCode(code) ? code : 'E_INTERNAL'
}

/**
 * Returns an error's problems (at least one). An error that is not a `NodeError` yields one problem, with the error's
 * message and its `remedy` field. Without that field, the default remedy is used.
 */
export function problemsOf(error: unknown): readonly Problem[] {
  if (error instanceof NodeError) return error.problems
  const message = error instanceof Error ? error.message || error.name : String(error)
  const remedy = error instanceof Error && 'remedy' in error && typeof error.remedy === 'string' ? error.remedy : ''
  return [{ message, remedy: remedy || ERROR_CODES[codeOf(error)].remedy }]
}

/**
 * Formats an error and its remedy as one sentence. Drops everything after the message's first line, such as command
 * output.
 */
export function sentenceOf(error: unknown): string {
  return problemsOf(error)
    .map(({ message, remedy }) => `${message.split('\n', 1)[0]}; ${clause(remedy)}`)
    .join('; ')
}

/** Converts a sentence to a clause: `Run it as root.` → `run it as root` */
export function clause(sentence: string): string {
  return sentence.replace(/\.$/u, '').replace(/^[A-Z](?=[a-z ])/u, (letter) => letter.toLowerCase())
}

/** Joins multi-line text, such as command output, so that log collectors see one line per problem. */
function oneLine(text: string): string {
  return text
    .split(/\s*[\r\n]+\s*/u)
    .filter((line) => line !== '')
    .join(' | ')
    .replace(/[.;]$/u, '')
}
