/**
 * Loads the daemon's configuration from one YAML file. Environment variables override the file, and flags override
 * both. The result is validated once and frozen. All errors are reported together, each with its location
 * (file:line:column, variable or flag), key, value and a suggested fix. keys.ts defines the keys.
 */
import { readFile } from '../../../system/files/reads.ts'
import { NodeError, errnoOf, remedyForUnreadable, type Problem } from '../errors.ts'
import { decodeText, escapeInvisible } from '../text.ts'
import { describeFindings, PROBLEMS_SHOWN_MAX, shown, type Place } from './findings.ts'
import type { KeyFlag } from './key-notes.ts'
import { CONFIG_FILE_DEFAULT, KEYS, configSchema, kubernetesConfigSchema, schemaAt, type ConfigFile } from './keys.ts'
import { withPoolRanges } from './kubernetes-keys.ts'
import { migrateConfig } from './migration.ts'
import { splitReference, withNamedCheck } from './named-checks.ts'
import type { KeyPath, RuleProblem, Sections } from './rule.ts'
import { checkRules } from './rules.ts'
import { formatService, remedyForService } from './service-syntax.ts'
import { deepFreeze, valueAt } from './tree.ts'
import { readTexts } from './spellings.ts'
import { withPlaceholder } from './placeholder.ts'
import { adaptedWireguardDevice } from './wireguard-device.ts'
import { withOddCharacter } from './odd-character.ts'
import { encryptionOf } from './encryption.ts'
import { hasOnlyServices, parseYaml, type YamlFile } from './yaml-file.ts'

export { valueAt }

/** Maximum file size. A configuration has only a few dozen lines, so a file above this size cannot be one. */
const CONFIG_BYTES_MAX = 1_048_576
const KEEP_SERVICES =
  'list at least one, even after dpr config apply, because the node falls back to them without a shared document; ' +
  'dpr config show prints the current ones'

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
 * Reads and validates the configuration.
 * @throws NodeError E_CONFIG_MISSING if the file is missing or unreadable, E_CONFIG_INVALID with all errors
 */
export function loadConfig({ file, env, flags }: LoadConfigInput): ConfigFile {
  const path = file ?? configFileOf(env)
  return parseConfig(readText(path), path, env, flags)
}

export type ValidSections = Sections & Pick<ConfigFile, 'runtimeDirectory' | 'stateDirectory'>

/** The lines that identify the node and its files. They are used even if the rest is not valid YAML. */
const LOCATING_LINES = /^(?:name|clusterKeyFile|stateDirectory|runtimeDirectory): .*$/gmu

/** Reads the top-level keys that are valid by themselves. A file that cannot be read counts as empty. */
export function loadValidSections(path: string, env: Environment, flags: FlagValues = {}): ValidSections {
  const sectionsOf = (text: string): Sections => {
    const file = parseYaml(text, path)
    if ('problems' in file) {
      const lines = [...new Set(text.match(LOCATING_LINES))].filter((line) => 'value' in parseYaml(line, path))
      return sectionsOf(lines.join('\n') === text ? '{}' : lines.join('\n'))
    }
    const { sections } = readSections(applyOverrides(migrateConfig(file.value).value, file.place, env, flags).value)
    // Unless the node has other service addresses, missing ranges are unknown rather than empty.
    const hasOthers = sections.publishNodeAddress === true || sections.floatingIps !== undefined
    if (sections.publishedRanges?.length === 0 && !hasOthers) delete sections.publishedRanges
    return sections
  }
  const runtimeDirectory = configSchema.shape.runtimeDirectory.parse(undefined)
  const stateDirectory = configSchema.shape.stateDirectory.parse(undefined)
  try {
    return { runtimeDirectory, stateDirectory, ...sectionsOf(readText(path)) }
  } catch (error) {
    if (!(error instanceof NodeError)) throw error
    return { runtimeDirectory, stateDirectory, ...sectionsOf('{}') }
  }
}

/** Returns the configuration path to use when `--config` is not given. */
export function configFileOf(env: Environment): string {
  return env['DPR_CONFIG'] || CONFIG_FILE_DEFAULT
}

/**
 * Parses and validates configuration text. Only the default of `wireguard.device` depends on the host.
 * @param name the file path to show in error messages
 * @throws NodeError E_CONFIG_INVALID with all errors
 */
export function parseConfig(
  text: string,
  name: string,
  env: Environment = {},
  flags: FlagValues = {},
  device = adaptedWireguardDevice,
): ConfigFile {
  // A crash during a write can leave a file full of NUL bytes.
  if (/^[\s\0]*$/u.test(text)) {
    throw invalid(name, [{ message: `${name} is empty`, remedy: 'create a new configuration with dpr init --force' }])
  }
  const file = parseYaml(text, name)
  if ('problems' in file) throw invalid(name, withOddCharacter(file.problems, text, name, false))
  const { config, problems } = examine(file, env, flags, device)
  if (config !== undefined) return config
  if (!hasOnlyServices(file)) throw invalid(name, withOddCharacter(problems, text, name, true))
  const message = `${name} has none of a node's keys, such as name and nodeAddress`
  throw invalid(name, [{ message, remedy: 'add them; a services file is for dpr config apply' }])
}

/** Returns the complete configuration if validation finds no errors. */
function examine(
  file: YamlFile,
  env: Environment,
  flags: FlagValues,
  device: () => string,
): { config?: ConfigFile; problems: Problem[] } {
  const { value: overridden, place, unread } = applyOverrides(migrateConfig(file.value).value, file.place, env, flags)
  const value = withPoolRanges(overridden)
  const { plain, sections, unresolved } = readSections(value)
  const whole = (valueAt(value, ['kubernetes']) === undefined ? configSchema : kubernetesConfigSchema).safeParse(plain)
  const findings = [...(whole.error?.issues ?? []), ...unresolved, ...checkRules(sections)]
  // It is tempting to delete the services of the file once they are not in force.
  const noServices = whole.error?.issues.find(({ path }) => path.join() === 'services')
  if (noServices && sections.operatorKeys && valueAt(value, ['services', 0]) === undefined)
    Object.assign(noServices, { message: KEEP_SERVICES })
  const problems = [...unread, ...describeFindings(findings, value, place)]
  const config =
    problems.length === 0 && whole.data !== undefined
      ? withPlaceholder({ ...whole.data, services: sections.services ?? whole.data.services })
      : undefined
  return { ...(config !== undefined && { config: deepFreeze(withAdaptedDevice(config, value, device)) }), problems }
}

/** Returns the valid sections with their named checks resolved, and the tree without references for the schema. */
function readSections(value: unknown): { plain: unknown; sections: Sections; unresolved: RuleProblem[] } {
  const written = valueAt(value, ['services'])
  const split = Array.isArray(written) ? written.map(splitReference) : []
  const plain = split.length === 0 ? value : { ...(value as object), services: split.map(({ rest }) => rest) }
  const sections = wellFormedSections(plain)
  const unresolved = split.flatMap(({ problems }) => problems)
  const checks = new Map(Object.entries(sections.checks ?? {}))
  sections.services &&= sections.services.map((entry, index) => {
    const { service, problems } = withNamedCheck({ service: entry, use: split[index]!.use, index }, checks, sections)
    // Malformed `checks` have their own errors.
    if ('checks' in sections) unresolved.push(...problems)
    return service
  })
  return { plain, sections, unresolved }
}

/**
 * If encryption is on and `wireguard.device` is not set, uses the device name that the host's firewall or routing rules
 * expect.
 */
function withAdaptedDevice(config: ConfigFile, given: unknown, device: () => string): ConfigFile {
  const isNamed = (given as { wireguard?: { device?: string } | null }).wireguard?.device !== undefined
  if (isNamed || encryptionOf(config) === 'none') return config
  return { ...config, wireguard: { ...config.wireguard, device: device() } }
}

/**
 * Returns the top-level sections that pass schema validation, with defaults applied. The rules in rules.ts run only on
 * these sections.
 */
function wellFormedSections(value: unknown): Sections {
  const given: Record<string, unknown> = typeof value === 'object' && value !== null ? { ...value } : {}
  const sections: Record<string, unknown> = {}
  for (const [key, schema] of Object.entries(configSchema.shape)) {
    const parsed = schema.safeParse(Object.hasOwn(given, key) ? given[key] : undefined)
    if (parsed.success) sections[key] = parsed.data
  }
  return sections
}

export function invalid(name: string, problems: readonly Problem[]): NodeError {
  const count =
    problems.length === 1
      ? 'one problem'
      : `${problems.length > PROBLEMS_SHOWN_MAX ? `over ${PROBLEMS_SHOWN_MAX}` : problems.length} problems`
  return new NodeError('E_CONFIG_INVALID', `${name}: ${count}`, { problems: problems.slice(0, PROBLEMS_SHOWN_MAX) })
}

export function readText(
  path: string,
  kind: 'configuration' | 'services' = 'configuration',
  bytesMax = CONFIG_BYTES_MAX,
): string {
  const remedy = `give the path of the ${kind} file`
  try {
    const { stats, bytes } = readFile(path, bytesMax)
    if (!stats.isFile()) {
      throw new NodeError('E_CONFIG_MISSING', `${path} is not a regular file`, { remedy })
    }
    if (bytes === undefined) {
      throw new NodeError('E_CONFIG_INVALID', `${path} is too large (${stats.size} bytes, limit ${bytesMax})`, {
        remedy: kind === 'services' ? `shorten it, or ${remedy}` : remedy,
      })
    }
    return decodeText(bytes)
  } catch (error) {
    if (error instanceof NodeError) throw error
    const errno = errnoOf(error) ?? 'error'
    const what = errno === 'ENOENT' ? `no ${kind} file at ${escapeInvisible(path)}` : `cannot read ${path} (${errno})`
    throw new NodeError('E_CONFIG_MISSING', what, {
      cause: error,
      ...(kind === 'services' && { remedy }),
      ...remedyForUnreadable(errno),
    })
  }
}

// -- overrides from environment variables and flags -------------------------------------------------------------------

/**
 * Applies environment variables and flags to a copy of the parsed file. An empty variable is ignored, but an empty flag
 * overrides the file. Returns the new tree, a `Place` that reports the origin of each value, and
 * errors for overrides that could not be applied.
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
    const slot = { name: path.at(-1)!, schema: schemaAt(path) }
    const changed = withValue(tree, path, readTexts(slot, textsOf[flag.kind](given)))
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
  }
  return { value: tree, place: combined, unread }
}

/**
 * Reports malformed services in a flag, and suggests the correct command-line syntax. The schema reports all other
 * service errors.
 */
function misspeltServices(given: string, where: string): Problem[] {
  return items(given).flatMap((item) => {
    const remedy = /^(?:tcp|udp)\/\d+$/iu.test(item) ? undefined : remedyForService(item, formatService)
    return remedy === undefined ? [] : [{ message: `${where}: ${shown(item)} is not a valid service`, remedy }]
  })
}

/**
 * Returns a copy of the tree with one value replaced. Returns undefined if a parent of the value is not a mapping;
 * schema validation reports that error.
 */
function withValue(tree: unknown, key: readonly string[], value: unknown): unknown {
  const [step, ...rest] = key
  if (step === undefined) return value
  if (tree === undefined || tree === null) return withValue({}, key, value)
  if (typeof tree !== 'object' || Array.isArray(tree)) return undefined
  const parent = tree as Record<string, unknown>
  const child = withValue(Object.hasOwn(parent, step) ? parent[step] : undefined, rest, value)
  return child === undefined ? undefined : { ...parent, [step]: child }
}

/** Splits a flag's value into the texts of the key. */
const textsOf = {
  text: (given: string): unknown => given,
  number: (given: string): unknown => given,
  list: (given: string): unknown => items(given),
  pairs: (given: string): unknown => Object.fromEntries(items(given).map((item) => item.split(/=(.*)/u))),
  services: (given: string): unknown =>
    items(given).map((item) => {
      const [protocol, ...port] = item.split('/')
      return port.length === 0 ? { protocol } : { protocol, port: port.join('/') }
    }),
} satisfies Record<KeyFlag['kind'], (given: string) => unknown>

/** Splits a list given in a flag or variable at commas, semicolons and whitespace. No item can contain these. */
export function items(given: string): string[] {
  return given.split(/[\s,;]+/u).filter((item) => item !== '')
}
