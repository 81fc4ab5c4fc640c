/** The services file, which `dpr config apply` reads and `dpr config show` writes: `services` in YAML or JSON. */
import type { Problem } from '../errors.ts'
import { someOf } from '../format.ts'
import { HIDDEN } from '../secrets.ts'
import { invalid } from './config.ts'
import { nearest } from './did-you-mean.ts'
import { describeFindings, keyText } from './findings.ts'
import { knownKeys } from './keys.ts'
import { withOddCharacter } from './odd-character.ts'
import { canonicalEntry, readEntries } from './service-entries.ts'
import { ruleProblems } from './service-fallback.ts'
import { SERVICES_BYTES_MAX } from './service-keys.ts'
import { isMapping } from './spellings.ts'
import { parseYaml, type YamlFile } from './yaml-file.ts'

/** Leaves space for indentation and comments. */
export const SERVICES_FILE_BYTES_MAX = 2 * SERVICES_BYTES_MAX
const FORM_REMEDY = 'write services: [{ protocol: tcp, port: 80 }], or start from the output of dpr config show'
const SIZE_REMEDY = 'merge the addresses in allow and deny into blocks, or list fewer services'

/**
 * Validates everything that does not depend on a host, and returns the services in canonical form.
 * @param name the file path to show in error messages
 * @throws NodeError E_CONFIG_INVALID with all errors
 */
export function parseServicesFile(text: string, name: string): unknown[] {
  const bytes = Buffer.byteLength(text)
  if (bytes > SERVICES_FILE_BYTES_MAX) {
    const message = `${name} is too large (${bytes} bytes, limit ${SERVICES_FILE_BYTES_MAX})`
    throw invalid(name, [{ message, remedy: SIZE_REMEDY }])
  }
  if (!/[^\s\0]/u.test(text)) throw invalid(name, [{ message: `${name} is empty`, remedy: FORM_REMEDY }])
  const file = parseYaml(text, name)
  if ('problems' in file) throw invalid(name, withOddCharacter(file.problems, text, name, false))
  const { services, problems } = examine(file, name)
  if (services !== undefined) return services
  throw invalid(name, withOddCharacter(problems, text, name, true))
}

function examine({ value, place }: YamlFile, name: string): { services?: unknown[]; problems: Problem[] } {
  const refusal = (message: string, remedy: string) => ({ problems: [{ message, remedy }] })
  const { services: written, ...others } = isMapping(value) ? value : { services: value }
  // JSON has no comments, so `dpr config show --json` names the version in a key.
  const keys = Object.keys(others).filter((key) => key !== 'basedOn')
  if (keys.length > 0) {
    const names = someOf(keys.map((key) => (/^[\p{L}\d.-]+$/u.test(key) ? keyText([key]) : HIDDEN)))
    return refusal(
      `${place.whereKey([keys[0]!])}: a services file has only the key services, not ${names}`,
      remedyForKeys(keys),
    )
  }
  const list = written ?? []
  if (!Array.isArray(list)) return refusal(`${place.where(['services'])}: this is not a list of services`, FORM_REMEDY)
  if (list.length === 0) return refusal(`${name} is empty: it lists no services`, FORM_REMEDY)
  const tooLarge = refusal(
    `${name} is too large: the limit for the services is ${SERVICES_BYTES_MAX} bytes as JSON`,
    SIZE_REMEDY,
  )
  if (expandsBeyond(list, SERVICES_BYTES_MAX)) return tooLarge
  const { entries, findings } = readEntries(list)
  const whole = entries.filter(({ isPartial }) => isPartial !== true)
  const problems = describeFindings([...findings, ...ruleProblems(whole, {})], { services: list }, place)
  if (problems.length > 0) return { problems }
  const services = entries.map(canonicalEntry)
  return Buffer.byteLength(JSON.stringify(services)) > SERVICES_BYTES_MAX ? tooLarge : { services, problems }
}

function remedyForKeys(keys: readonly string[]): string {
  if (nearest(keys[0]!, ['services']) !== undefined) return 'did you mean services?'
  return keys.every((key) => knownKeys([]).includes(key))
    ? "keep other keys in each node's configuration file; dpr config show prints only the services"
    : FORM_REMEDY
}

/** Whether the values alone exceed a size. YAML aliases can make a short text large. */
function expandsBeyond(root: unknown, bytesMax: number): boolean {
  const values = [root]
  let characters = 0
  for (const value of values) {
    if (typeof value === 'string') characters += value.length
    else if (typeof value === 'object') for (const child of Object.values(value ?? {})) values.push(child)
    if (characters + 2 * values.length > bytesMax) return true
  }
  return false
}
