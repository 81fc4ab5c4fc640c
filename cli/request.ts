/**
 * Classifies a command line before any command is loaded: a command, help, the version, or an unknown command. oclif
 * could find the command itself, but only by loading all of them.
 */
import { nearest } from '../node/base/config/did-you-mean.ts'

export type Request =
  | { kind: 'command'; id: string; argv: string[] }
  /** Help for all commands, a topic or one command. `argv` is what to pass to oclif. */
  | { kind: 'help'; argv: string[]; ids: string[] }
  | { kind: 'version' }
  | { kind: 'unknown'; message: string; remedy: string }

/** Parsing takes time with the square of this number: a fraction of a second here, but minutes at ten times as many. */
const ARGUMENTS_MAX = 5_000
const HELP_FLAGS = new Set(['--help', '-h'])
const VERSION_ARGS = new Set(['--version', '-v', '-V', 'version'])
/** Common synonyms for commands, used for "did you mean" suggestions. */
const MEANT: ReadonlyMap<string, string> = new Map([
  ['nodes', 'peers'],
  ['members', 'peers'],
  ['hosts', 'peers'],
  ['connections', 'flows'],
  ['logs', 'events'],
  ['info', 'status'],
  ['check', 'doctor'],
  ['setup', 'init'],
  ['leave', 'node remove'],
])

/** @param ids ids of all commands, with words separated by colons */
export function resolveRequest(ids: readonly string[], argv: readonly string[]): Request {
  if (argv.length > ARGUMENTS_MAX) {
    const message = `the command line has ${argv.length} arguments, but the limit is ${ARGUMENTS_MAX}`
    return { kind: 'unknown', message, remedy: 'give at most 1000 addresses at a time, for example with xargs -n 1000' }
  }
  const first = argv[0]
  if (first === undefined) return { kind: 'help', argv: ['--help'], ids: [...ids] }
  if (VERSION_ARGS.has(first)) return { kind: 'version' }
  if (first === 'help') return resolveRequest(ids, [...argv.slice(1).filter((word) => !HELP_FLAGS.has(word)), '--help'])
  const words = leadingWords(argv)
  const helpWanted = beforeDashes(argv).some((word) => HELP_FLAGS.has(word))
  if (words.length === 0) return helpWanted ? { kind: 'help', argv: ['--help'], ids: [...ids] } : misplacedFlag(first)

  const id = longestId(ids, words)
  if (id !== undefined) {
    if (helpWanted) return { kind: 'help', argv: [id, '--help'], ids: [id] }
    return { kind: 'command', id, argv: argv.slice(id.split(':').length) }
  }
  const topic = words.join(':')
  const below = ids.filter((candidate) => candidate.startsWith(`${topic}:`))
  if (below.length > 0 && (helpWanted || argv.length === words.length)) {
    return { kind: 'help', argv: [topic, '--help'], ids: below }
  }
  return below.length > 0 ? incomplete(words, below) : unknownCommand(ids, words)
}

/** Whether the command line has `--json`, even if it is otherwise invalid. */
export function wantsJson(argv: readonly string[]): boolean {
  return beforeDashes(argv).includes('--json')
}

/** Ids of the commands that must be loaded for a request. */
export function neededIds(request: Request): string[] {
  if (request.kind === 'command') return [request.id]
  return request.kind === 'help' ? request.ids : []
}

function leadingWords(argv: readonly string[]): string[] {
  const end = argv.findIndex((word) => word.startsWith('-'))
  return argv.slice(0, end === -1 ? argv.length : end)
}

function beforeDashes(argv: readonly string[]): readonly string[] {
  const end = argv.indexOf('--')
  return end === -1 ? argv : argv.slice(0, end)
}

function longestId(ids: readonly string[], words: readonly string[]): string | undefined {
  for (let length = words.length; length > 0; length--) {
    const id = words.slice(0, length).join(':')
    if (ids.includes(id)) return id
  }
  return undefined
}

function misplacedFlag(flag: string): Request {
  return {
    kind: 'unknown',
    message: `${flag} was given before a command`,
    remedy: `put flags after the command, as in dpr COMMAND ${flag}; dpr --help lists the commands`,
  }
}

function incomplete(words: readonly string[], below: readonly string[]): Request {
  const topic = words.join(' ')
  const commands = below.map((id) => `dpr ${spaced(id)}`)
  return { kind: 'unknown', message: `dpr ${topic} needs a command`, remedy: `use ${commands.join(' or ')}` }
}

function unknownCommand(ids: readonly string[], words: readonly string[]): Request {
  const { typed, guess } = guessCommand(ids.map(spaced), words)
  return {
    kind: 'unknown',
    message: `unknown command "${words.slice(0, typed).join(' ')}"`,
    remedy: guess === undefined ? 'dpr --help lists the commands' : `did you mean dpr ${guess}?`,
  }
}

/**
 * Suggests the command that the user probably meant. `typed` is the number of leading words that form the mistyped
 * command name; the remaining words are arguments.
 */
function guessCommand(known: readonly string[], words: readonly string[]): { typed: number; guess?: string } {
  const [first, second] = words as [string, ...string[]]
  // If the second word is a command by itself, suggest that command: `node status` → `status`.
  if (second !== undefined && known.includes(second)) return { typed: 2, guess: second }
  // Find the command that is closest to the first two words: `node strat` → `node start`. The match can also be a
  // one-word command, if the second word is an argument: `perrs x` → `peers`.
  const pair = second === undefined ? undefined : nearest(`${first} ${second}`, known)
  if (pair !== undefined) return { typed: pair.includes(' ') ? 2 : 1, guess: pair }
  // Try the first word as a subcommand (`stop`), as the start of a command (`stat`) or as a synonym (`nodes`).
  const subcommand = known.find((command) => command.endsWith(` ${first}`))
  const begun = known.filter((command) => first.length > 1 && command.startsWith(first) && !command.includes(' '))
  const near = nearest(first, [...known, 'version', ...MEANT.keys()]) ?? ''
  const meant = [subcommand, begun.length === 1 ? begun[0] : undefined, MEANT.get(near) ?? near]
  const guess = meant.find((command) => command === 'version' || known.includes(command ?? ''))
  return guess === undefined ? { typed: 2 } : { typed: 1, guess }
}

function spaced(id: string): string {
  return id.replaceAll(':', ' ')
}
