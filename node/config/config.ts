/**
 * The daemon's configuration: one YAML file, environment variables over it, flags over both, checked once and frozen. A
 * problem names its place (file:line:column, variable or flag), the key, the value and what would be right; all
 * problems are reported together. The keys themselves are in keys.ts.
 */
import { closeSync, constants, fstatSync, openSync, readFileSync } from 'node:fs'
import { isAlias, isMap, isScalar, isSeq, parseDocument, visit, type Document, type Node } from 'yaml'
import type { z } from 'zod'
import { NodeError, errnoOf, remedyForUnreadable, type Problem } from '../errors.ts'
import { decodeText, seen } from '../text.ts'
import { nearest } from './did-you-mean.ts'
import { CONFIG_FILE_DEFAULT, KEYS, configSchema, knownKeys, type Config, type KeyFlag } from './keys.ts'
import { checkRules, type KeyPath, type RuleProblem, type Sections } from './rules.ts'
import { serviceWord, remedyForService } from './service-words.ts'
import { withStandIn } from './stand-in.ts'
import { adaptedWireguardDevice } from './wireguard-device.ts'
import { asWritten, nameSlips, type Mended, type Verdict } from './slips.ts'

/** Largest file that is read: a configuration is a few dozen lines; whatever is larger is another file. */
const CONFIG_BYTES_MAX = 1_048_576
/** Largest number of problems that are shown: more are one problem, the wrong file. */
const PROBLEMS_SHOWN_MAX = 50
const VALUE_CHARACTERS_MAX = 60
/** Deepest chain of aliases that stand for aliases: a hand-written file has one or two levels. */
const ALIAS_DEPTH_MAX = 16

export type Environment = Readonly<Record<string, string | undefined>>
/** Values of flags by long name; undefined = not given. */
export type FlagValues = Readonly<Record<string, string | undefined>>

export interface LoadConfigInput {
  /** Path of the file; default: DPR_CONFIG, then /etc/dpr/config.yaml. */
  file?: string | undefined
  env: Environment
  flags: FlagValues
}

/**
 * Reads and checks the configuration.
 * @throws NodeError E_CONFIG_MISSING if there is no readable file, E_CONFIG_INVALID with every problem
 */
export function loadConfig({ file, env, flags }: LoadConfigInput): Config {
  const path = file ?? configFileOf(env)
  return parseConfig(readText(path), path, env, flags)
}

/** File that is read where no other is named. */
export function configFileOf(env: Environment): string {
  return env['DPR_CONFIG'] || CONFIG_FILE_DEFAULT
}

/**
 * Checks the text of a configuration. Only the default of `wireguard.device` depends on the host.
 * @param name how messages call the text: its path
 * @throws NodeError E_CONFIG_INVALID with every problem
 */
export function parseConfig(text: string, name: string, env: Environment = {}, flags: FlagValues = {}): Config {
  const at = (offset: number): string => {
    const before = text.slice(0, offset)
    return `${name}:${before.split('\n').length}:${offset - before.lastIndexOf('\n')}`
  }
  const look = (written: Mended): Examined => examine(written, at, env, flags)
  const found = look(asWritten(text))
  if (found.config !== undefined) return found.config
  // Zeros are what a crash leaves of a file that was being written.
  if (/^[\s\0]*$/u.test(text)) {
    throw invalid(name, [{ message: `${name} is empty`, remedy: 'write another one with dpr init --force' }])
  }
  throw invalid(name, nameSlips(text, found, look, at))
}

interface Examined extends Verdict {
  /** Complete configuration, if there is no problem. */
  config?: Config
}

type At = (offset: number) => string

function examine({ text, origin }: Mended, at: At, env: Environment, flags: FlagValues): Examined {
  const file = parseYaml(text, (offset) => at(origin(offset)))
  if ('problems' in file) return { ...file, isYaml: false }
  const { value, place, unread } = applyOverrides(file.value, file.place, env, flags)
  const whole = configSchema.safeParse(value)
  const problems = [
    ...unread,
    ...firstAtEachPlace(whole.error?.issues ?? []).flatMap((issue) => issueProblems(issue, issue.path, value, place)),
    ...checkRules(wellFormedSections(value)).map((found) => ruleProblem(found, value, place)),
  ]
  const config = problems.length === 0 && whole.data !== undefined ? withStandIn(whole.data) : undefined
  return {
    ...(config !== undefined && { config: deepFreeze(withAdaptedDevice(config, value)) }),
    problems,
    isYaml: true,
  }
}

/** Lets the host's rules decide the name of the WireGuard device, if the node has one and the configuration does not name it. */
function withAdaptedDevice(config: Config, given: unknown): Config {
  const isNamed = (given as { wireguard?: { device?: string } | null }).wireguard?.device !== undefined
  if (isNamed || config.encryption === 'none') return config
  return { ...config, wireguard: { ...config.wireguard, device: adaptedWireguardDevice() } }
}

/** First issue at each place: a value of the wrong type may break further checks, which were meant for the right one. */
function firstAtEachPlace(issues: readonly z.core.$ZodIssue[]): z.core.$ZodIssue[] {
  const places = new Map<string, z.core.$ZodIssue>()
  for (const issue of issues) {
    const place = JSON.stringify(issue.path)
    if (!places.has(place)) places.set(place, issue)
  }
  return [...places.values()]
}

/** Every top-level key that is right by itself, defaults included: what the rules can be asked about. */
function wellFormedSections(value: unknown): Sections {
  const given: Record<string, unknown> = typeof value === 'object' && value !== null ? { ...value } : {}
  const sections: Record<string, unknown> = {}
  for (const [key, schema] of Object.entries(configSchema.shape)) {
    const parsed = schema.safeParse(Object.hasOwn(given, key) ? given[key] : undefined)
    if (parsed.success) sections[key] = parsed.data
  }
  return sections
}

function invalid(name: string, problems: readonly Problem[]): NodeError {
  const count = problems.length === 1 ? 'one problem' : `${problems.length} problems`
  return new NodeError('E_CONFIG_INVALID', `${name}: ${count}`, { problems: problems.slice(0, PROBLEMS_SHOWN_MAX) })
}

function deepFreeze<T>(value: T): T {
  if (typeof value !== 'object' || value === null) return value
  for (const child of Object.values(value)) deepFreeze(child)
  return Object.freeze(value)
}

function readText(path: string): string {
  let descriptor: number | undefined
  try {
    // A named pipe would hold up a start until somebody writes to it, and a running daemon for ever.
    descriptor = openSync(path, constants.O_RDONLY | constants.O_NONBLOCK)
    const stats = fstatSync(descriptor)
    if (!stats.isFile() && !stats.isDirectory()) {
      throw new NodeError('E_CONFIG_MISSING', `${path} is no file`, { remedy: 'name the configuration file' })
    }
    if (stats.size > CONFIG_BYTES_MAX) {
      throw new NodeError('E_CONFIG_INVALID', `${path} has ${stats.size} bytes, more than ${CONFIG_BYTES_MAX}`, {
        remedy: 'name the configuration file',
      })
    }
    return decodeText(readFileSync(descriptor))
  } catch (error) {
    if (error instanceof NodeError) throw error
    const errno = errnoOf(error) ?? 'error'
    const what = errno === 'ENOENT' ? `no configuration file at ${seen(path)}` : `cannot read ${path} (${errno})`
    throw new NodeError('E_CONFIG_MISSING', what, { cause: error, ...remedyForUnreadable(errno) })
  } finally {
    if (descriptor !== undefined) closeSync(descriptor)
  }
}

// -- the file, and where in it each value stands ---------------------------------------------------------------------

interface Place {
  /** Place of a value: `FILE:LINE:COLUMN`, or `from DPR_NAME`, or `from --name`. */
  where(at: KeyPath): string
  /** Place of a key itself instead of its value; the unknown key of a mapping is shown where it stands. */
  whereKey(at: KeyPath): string
  /** Number that was meant where a comma parts keys: `0.05` for the key 5 in `{ tolerance: 0,05 }`. */
  decimal(at: KeyPath): string | undefined
}

/** Reads YAML. A text that is none has only problems: nothing else can be checked then. */
function parseYaml(text: string, at: At): { value: unknown; place: Place } | { problems: Problem[] } {
  const document = parseDocument(text, { prettyErrors: false })
  const broken = (offset: number, why: string): Problem => ({
    message: `${at(offset)}: this is no valid YAML (${why})`,
    remedy: 'correct the syntax there: spaces for indentation, one colon and a space after each key',
  })
  const problems = document.errors.map((error): Problem => {
    const offset = error.pos[0]
    if (error.code !== 'DUPLICATE_KEY') return broken(offset, error.message.replace(/; please use .*$/u, ''))
    const key = /^[\w.-]+/u.exec(text.slice(offset))?.[0] ?? 'this key'
    return { message: `${at(offset)}: ${key} is there a second time`, remedy: 'remove one of the two' }
  })
  const syntax = problems.find((_problem, index) => document.errors[index]!.code !== 'DUPLICATE_KEY')
  // Later mistakes of syntax mostly follow from the first one.
  if (problems.length > 0) return { problems: syntax === undefined ? problems : [syntax] }
  const place: Place = {
    where: (path) => at(offsetOf(document, path, 'value')),
    whereKey: (path) => at(offsetOf(document, path, 'key')),
    decimal: (path) => decimalAt(text, offsetOf(document, path, 'key')),
  }
  try {
    return { value: document.toJS() ?? {}, place }
  } catch (error) {
    // There is an alias without an anchor, or aliases that would expand without end.
    return { problems: [broken(danglingAlias(document), error instanceof Error ? error.message : 'aliases')] }
  }
}

function decimalAt(text: string, offset: number): string | undefined {
  const start = text.lastIndexOf('\n', offset - 1) + 1
  const whole = /\d+(?=,$)/u.exec(text.slice(start, offset))?.[0]
  const fraction = /^\d+/u.exec(text.slice(offset))?.[0]
  return whole === undefined || fraction === undefined ? undefined : `${whole}.${fraction}`
}

/** Offset of the deepest part of the path that exists: a missing key is shown at the mapping that lacks it. */
function offsetOf(document: Document, path: KeyPath, wanted: 'key' | 'value'): number {
  let node: unknown = document.contents
  let offset = startOf(node) ?? 0
  for (const [depth, step] of path.entries()) {
    node = followAliases(document, node)
    if (isMap(node)) {
      const pair = node.items.find(({ key }) => isScalar(key) && String(key.value) === String(step))
      if (pair === undefined) return offset
      const isLast = depth === path.length - 1
      const key = startOf(pair.key) ?? offset
      offset = isLast && wanted === 'key' ? key : (startOf(pair.value) ?? key)
      node = pair.value
    } else if (isSeq(node)) {
      const item: unknown = node.items[Number(step)]
      if (item === undefined) return offset
      offset = startOf(item) ?? offset
      node = item
    } else return offset
  }
  return offset
}

/** Offset of the first alias without an anchor, else of the beginning. */
function danglingAlias(document: Document): number {
  let offset: number | undefined
  visit(document, {
    Alias(_key, alias) {
      if (alias.resolve(document) !== undefined) return undefined
      offset = startOf(alias)
      return visit.BREAK
    },
  })
  return offset ?? 0
}

function followAliases(document: Document, node: unknown): unknown {
  let target = node
  for (let depth = 0; isAlias(target) && depth < ALIAS_DEPTH_MAX; depth++) target = target.resolve(document)
  return target
}

function startOf(node: unknown): number | undefined {
  return (node as Node | null | undefined)?.range?.[0]
}

// -- variables and flags over the file --------------------------------------------------------------------------------

/**
 * Lays variables and flags over the file's tree, which is left as it is. An empty variable counts as unset, an empty
 * flag does not. Returns the new tree, a `Place` that knows which values came from where, and what is wrong with values
 * that were left out of the tree.
 */
function applyOverrides(value: unknown, place: Place, env: Environment, flags: FlagValues) {
  const origins = new Map<string, string>()
  const unread: Problem[] = []
  let tree = value
  for (const { path, flag } of KEYS) {
    if (flag === undefined) continue
    const fromEnv = flag.env === undefined ? undefined : env[flag.env] || undefined
    const given = flags[flag.name] ?? fromEnv
    if (given === undefined) continue
    const misspelt = flag.kind === 'services' ? misspeltServices(given, `from --${flag.name}`) : []
    if (misspelt.length > 0) {
      unread.push(...misspelt)
      continue
    }
    const changed = withValue(tree, path, convert[flag.kind](given))
    if (changed === undefined) continue
    tree = changed
    origins.set(path.join('.'), `from ${flags[flag.name] === undefined ? flag.env : `--${flag.name}`}`)
  }
  const overridden = (path: KeyPath): string | undefined => {
    for (let length = path.length; length > 0; length--) {
      const origin = origins.get(path.slice(0, length).join('.'))
      if (origin !== undefined) return origin
    }
    return undefined
  }
  const combined: Place = {
    where: (path) => overridden(path) ?? place.where(path),
    whereKey: (path) => overridden(path) ?? place.whereKey(path),
    decimal: (path) => place.decimal(path),
  }
  return { value: tree, place: combined, unread }
}

/** Problems of services that can be told in the words of the flag; of others the schema says what is wrong. */
function misspeltServices(given: string, where: string): Problem[] {
  return items(given).flatMap((item) => {
    const remedy = /^(?:tcp|udp)\/\d+$/u.test(item) ? undefined : remedyForService(item, serviceWord)
    return remedy === undefined ? [] : [{ message: `${where}: ${shown(item)} is no service`, remedy }]
  })
}

/** A copy of the tree with one value replaced; undefined if something on the way is no mapping (reported elsewhere). */
function withValue(tree: unknown, key: readonly string[], value: unknown): unknown {
  const [step, ...rest] = key
  if (step === undefined) return value
  if (tree === undefined || tree === null) return withValue({}, key, value)
  if (typeof tree !== 'object' || Array.isArray(tree)) return undefined
  const parent = tree as Record<string, unknown>
  const child = withValue(Object.hasOwn(parent, step) ? parent[step] : undefined, rest, value)
  return child === undefined ? undefined : { ...parent, [step]: child }
}

const convert = {
  text: (given: string): unknown => given,
  // Text that is no number stays text, so that the schema's message shows it as it was given.
  number: (given: string): unknown => (/^\s*-?\d+(?:\.\d+)?\s*$/u.test(given) ? Number(given) : given),
  list: (given: string): unknown => items(given),
  services: (given: string): unknown =>
    items(given).map((item) => {
      const [protocol, ...port] = item.split('/')
      return port.length === 0 ? { protocol } : { protocol, port: convert.number(port.join('/')) }
    }),
} satisfies Record<KeyFlag['kind'], (given: string) => unknown>

/** Items of a list that a flag or variable gives: none of them can hold a space or a semicolon. */
export function items(given: string): string[] {
  return given.split(/[\s,;]+/u).filter((item) => item !== '')
}

// -- messages: PLACE: KEY is VALUE; WHAT WOULD BE RIGHT -----------------------------------------------------------------

/** Problems of one issue: an issue about unknown keys may name several. */
function issueProblems(issue: z.core.$ZodIssue, path: KeyPath, tree: unknown, place: Place): Problem[] {
  if (issue.code === 'unrecognized_keys') {
    return issue.keys.map((key) => unknownKeyProblem(key, path, place))
  }
  const value = valueAt(tree, path)
  const key = keyText(path)
  if (value === null) {
    const isSection = knownKeys(path).length > 0
    const message = `${place.whereKey(path)}: ${key} has ${isSection ? 'nothing below it' : 'no value'}`
    return [{ message, remedy: isSection ? 'indent its keys below it, or remove the line' : issue.message }]
  }
  const what =
    value === undefined ? `${key} is missing` : path.length === 0 ? 'this is no mapping' : `${key} is ${shown(value)}`
  return [{ message: `${place.where(path)}: ${what}`, remedy: issue.message }]
}

function ruleProblem(found: RuleProblem, tree: unknown, place: Place): Problem {
  const { path, because, remedy } = found
  const value = shown(valueAt(tree, path))
  return { message: `${place.where(path)}: ${keyText(path)} is ${value}, ${because}`, remedy }
}

function unknownKeyProblem(key: string, parent: KeyPath, place: Place): Problem {
  const known = knownKeys(parent)
  const guess = nearest(key, known)
  const path = [...parent, key]
  const decimal = place.decimal(path)
  if (decimal !== undefined) {
    const message = `${place.whereKey(path)}: ${key} is taken for another key, since a comma stands before it`
    return { message, remedy: `write a number with a point: ${decimal}` }
  }
  const sections = parent.length > 0 ? [] : known.filter((section) => knownKeys([section]).includes(key))
  const [section, ...inner] = key.split('.')
  let remedy = `use one of ${known.join(', ')}`
  // The key is written as messages and documents name keys.
  if (inner.length > 0 && known.includes(section!)) remedy = `write ${inner.join('.')} within ${section}`
  else if (sections.length > 0) remedy = `indent it below ${sections.join(' or ')}, where it belongs`
  else if (guess !== undefined) remedy = `did you mean ${keyText([...parent, guess])}?`
  return { message: `${place.whereKey(path)}: ${keyText(path)} is no known key`, remedy }
}

/** Key as messages name it: `gossip.seeds[0]` */
function keyText(path: KeyPath): string {
  return path
    .map((step, index) => (typeof step === 'number' ? `[${step}]` : `${index === 0 ? '' : '.'}${String(step)}`))
    .join('')
}

export function valueAt(tree: unknown, path: KeyPath): unknown {
  let value = tree
  for (const step of path) {
    if (typeof value !== 'object' || value === null || !Object.hasOwn(value, step)) return undefined
    value = (value as Record<PropertyKey, unknown>)[step]
  }
  return value
}

function shown(value: unknown): string {
  if (typeof value === 'number') return String(value)
  const text = seen(JSON.stringify(value) ?? String(value))
  return text.length > VALUE_CHARACTERS_MAX ? `${text.slice(0, VALUE_CHARACTERS_MAX)}…` : text
}
