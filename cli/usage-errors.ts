/**
 * Converts oclif's flag and argument errors to DPR's error format: one line with an error code, the invalid flag or
 * argument, and the most similar valid flag.
 */
import { stripVTControlCharacters } from 'node:util'
import { Errors } from '@oclif/core'
import { NodeError } from '../node/base/errors.ts'
import { nearest } from '../node/base/config/did-you-mean.ts'

/** Matches a typographic dash at the start of a flag. Word processors and wikis substitute it for `--`. */
const TYPOGRAPHIC_FLAG = /^-?[‐‑‒–—―−]+-?/u

/** The charting package. It is only a development dependency. */
const FIGURES = 'echarts'

/** The fields of oclif's parse errors that are used here. oclif does not export these classes. */
interface ParseError {
  /** Unknown flags, as typed. */
  flags?: unknown
  /** Unexpected arguments as typed, or the definitions of missing arguments. */
  args?: unknown
  parse?: { input?: { flags?: Record<string, unknown> } }
}

/**
 * Converts an oclif parse error to E_USAGE, and returns any other error unchanged.
 * @param command the command's name, for the `--help` hint
 */
export function asUsageError(error: unknown, command: string): unknown {
  const isComplaint = error instanceof Errors.CLIError && !(error instanceof Errors.ExitError)
  if (!isComplaint || error instanceof Errors.ModuleLoadError) return error
  const { flags, args, parse }: ParseError = error as ParseError
  const help = `see dpr ${command} --help`
  if (Array.isArray(flags) && flags.length > 0) {
    return unknownFlags(flags.map(String), Object.keys(parse?.input?.flags ?? {}), command, help)
  }
  if (Array.isArray(args) && args.length > 0) {
    const unexpected = args.filter((arg) => typeof arg === 'string')
    const flag = unexpected.find((arg) => TYPOGRAPHIC_FLAG.test(arg))
    if (flag !== undefined) {
      const remedy = `retype it with plain hyphens: ${flag.replace(TYPOGRAPHIC_FLAG, '--')}`
      return new NodeError('E_USAGE', `dpr ${command}: ${flag} begins with a typographic dash`, { remedy })
    }
    const missing = args.filter(isArgumentSpec).map(({ name }) => name.toUpperCase())
    const what = unexpected.length > 0 ? `unexpected argument ${unexpected.join(' ')}` : `missing ${missing.join(' ')}`
    return new NodeError('E_USAGE', `dpr ${command}: ${what}`, { remedy: help })
  }
  return new NodeError('E_USAGE', `dpr ${command}: ${plainText(error.message)}`, { remedy: help, cause: error })
}

/**
 * Converts a failed package import to E_PACKAGES_MISSING, and returns any other error unchanged. This happens when `git
 * pull` adds a dependency.
 */
export function asMissingPackage(error: unknown): unknown {
  const name = error instanceof Error ? /Cannot find package '([^']+)'/u.exec(error.message)?.[1] : undefined
  if (name === undefined) return error
  const remedy =
    name === FIGURES
      ? 'it is needed for charts; run npm ci without --omit=dev in the directory of the clone'
      : undefined
  return new NodeError('E_PACKAGES_MISSING', `the npm package ${name} is not installed`, { cause: error, remedy })
}

/** Strips the heading, colors and help hint from an oclif message. */
function plainText(message: string): string {
  return stripVTControlCharacters(message)
    .replace(/\s*See more help with --help\s*/u, '')
    .replace(/^The following errors? occurred:\s*/u, '')
    .replaceAll(/All of the following must be provided when using (--\S+): /gu, '$1 needs ')
    .replaceAll(' cannot also be provided when using ', ' cannot be combined with ')
}

function unknownFlags(flags: readonly string[], known: readonly string[], command: string, help: string): NodeError {
  const problems = flags.map((typed) => {
    const flag = typed.replace(/=.*$/su, '')
    const guess = nearest(flag.replace(/^-+/u, ''), known)
    return {
      message: `dpr ${command}: unknown flag ${flag}`,
      remedy: guess === undefined ? help : `did you mean --${guess}?`,
    }
  })
  return new NodeError('E_USAGE', `dpr ${command}: unknown flags`, { problems })
}

function isArgumentSpec(arg: unknown): arg is { name: string } {
  return typeof arg === 'object' && arg !== null && 'name' in arg && typeof arg.name === 'string'
}
