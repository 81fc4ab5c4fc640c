/** Formats the errors that the schema and the rules find as `LOCATION: KEY is VALUE; FIX`. Pure. */
import type { z } from 'zod'
import type { Problem } from '../errors.ts'
import { HIDDEN, withoutArguments } from '../secrets.ts'
import { escapeInvisible } from '../text.ts'
import { nearest } from './did-you-mean.ts'
import { knownKeys } from './keys.ts'
import type { KeyPath, RuleProblem } from './rule.ts'
import { isUnquotable, quotableText, secrecyAt } from './secret-values.ts'
import { Ambiguous } from './spellings.ts'
import { valueAt } from './tree.ts'

/** Maximum number of errors shown. More errors usually mean that the wrong file was given. */
export const PROBLEMS_SHOWN_MAX = 50
const VALUE_CHARACTERS_MAX = 60
/** A credential that begins in the shown part of a text is recognized by what follows within this length. */
const SEARCHED_CHARACTERS_MAX = 1_024

export interface Place {
  /** Returns the location of a value: `FILE:LINE:COLUMN`, `from DPR_NAME` or `from --name`. */
  where(at: KeyPath): string
  /** Returns the location of the key rather than its value. Used to report unknown keys. */
  whereKey(at: KeyPath): string
}

/** An error that the schema or a rule has found. */
export type Finding = z.core.$ZodIssue | RuleProblem

/** Describes the findings, up to one more than are shown. @param tree the values as written, with their references */
export function describeFindings(findings: readonly Finding[], tree: unknown, place: Place): Problem[] {
  const seen = new Set<string>()
  const describe = (found: Finding): Problem[] => {
    if ('because' in found) return [ruleProblem(found, tree, place)]
    // A value of the wrong type also fails the key's other checks, and those errors add no information.
    const key = JSON.stringify(found.path)
    if (seen.has(key)) return []
    seen.add(key)
    return issueProblems(found, found.path, tree, place)
  }
  return findings
    .values()
    .flatMap(describe)
    .take(PROBLEMS_SHOWN_MAX + 1)
    .toArray()
}

/** Converts one schema issue to errors. An issue about unknown keys yields one error per key. */
function issueProblems(issue: z.core.$ZodIssue, path: KeyPath, tree: unknown, place: Place): Problem[] {
  if (issue.code === 'unrecognized_keys') {
    return issue.keys.slice(0, PROBLEMS_SHOWN_MAX + 1).map((key) => unknownKeyProblem(key, path, tree, place))
  }
  const value = valueAt(tree, path)
  const key = keyText(path)
  if (value === null) {
    const isSection = knownKeys(path).length > 0
    // A name under `checks` may be the rest of an unquoted payload.
    const name = isSection && path[0] === 'checks' && path.length === 2 ? `checks.${HIDDEN}` : key
    const message = `${place.whereKey(path)}: ${name} has ${isSection ? 'no nested keys' : 'no value'}`
    const orNone = path[0] === 'services' && path[2] === 'check' ? ', write check: none' : ''
    return [{ message, remedy: isSection ? `indent its keys below it${orNone}, or remove the line` : issue.message }]
  }
  const what =
    value === undefined
      ? `${key} is missing`
      : path.length === 0
        ? 'this is not a YAML mapping'
        : `${key} is ${isUnquotable(path) ? 'invalid' : shown(value)}`
  return [
    { message: `${place.where(path)}: ${what}`, remedy: value instanceof Ambiguous ? value.remedy : issue.message },
  ]
}

function ruleProblem(found: RuleProblem, tree: unknown, place: Place): Problem {
  const { path, because, remedy } = found
  const value = valueAt(tree, path)
  const use = path[2] === 'check' && value === undefined ? valueAt(tree, [...path.slice(0, 3), 'use']) : undefined
  // The values of a named check may be secret.
  const what =
    use !== undefined
      ? because === ''
        ? `missing in the check ${shown(use)}`
        : `set by the check ${shown(use)}, ${because}`
      : value === undefined
        ? `missing${because && `, ${because}`}`
        : `${validText(path, value)}, ${because}`
  return { message: `${place.where(path)}: ${keyText(path)} is ${what}`, remedy }
}

/** Quotes a value that the schema has accepted, and so is no key or token that was given by mistake. */
function validText(path: KeyPath, value: unknown): string {
  if (secrecyAt(path) === 'by mistake' && typeof value === 'string') return shown(withoutArguments(value))
  return isUnquotable(path) ? 'set' : shown(value)
}

function unknownKeyProblem(key: string, parent: KeyPath, tree: unknown, place: Place): Problem {
  const known = [...knownKeys(parent), ...(parent[2] === 'check' ? ['use'] : [])]
  const guess = nearest(key, known)
  const path = [...parent, key]
  // YAML also makes a key of `send:TEXT`, and of the part of an unquoted value that follows a comma.
  if (/[\s:=]/u.test(key) || (valueAt(tree, path) === null && guess === undefined)) {
    const [word = ''] = key.split(/[\s:=]/u, 1)
    const message = `${place.whereKey(path)}: ${keyText([...parent, known.includes(word) ? word + HIDDEN : HIDDEN])} is not a known key`
    return { message, remedy: 'put a colon and a space after each key, and quotes around a value with a comma' }
  }
  const sections = parent.length > 0 ? [] : known.filter((section) => knownKeys([section]).includes(key))
  const [section, ...inner] = key.split('.')
  let remedy = `use one of ${known.join(', ')}`
  // The user wrote a dotted key such as `gossip.port`. Messages and the manual use that notation, but the file needs
  // nested keys.
  if (inner.length > 0 && known.includes(section!)) remedy = `nest ${shortened(inner.join('.'))} under ${section}`
  else if (sections.length > 0) remedy = `indent it under ${sections.join(' or ')}`
  else if (guess !== undefined) remedy = `did you mean ${keyText([...parent, guess])}?`
  return { message: `${place.whereKey(path)}: ${keyText(path)} is not a known key`, remedy }
}

/** Formats a key path for messages, such as `gossip.seeds[0]`. */
export function keyText(path: KeyPath): string {
  return path
    .map((step, index) =>
      typeof step === 'number' ? `[${step}]` : `${index === 0 ? '' : '.'}${shortened(String(step))}`,
    )
    .join('')
}

/** Quotes a value for an error. A mapping may be a misplaced check, so its content is left out. */
export function shown(value: unknown): string {
  if (typeof value === 'number') return String(value)
  // Each value takes a character, so the rest is never shown. It may be circular, or nested too deeply for the stack.
  let count = 0
  const head = (one: unknown): unknown => {
    if (count++ > VALUE_CHARACTERS_MAX) return 0
    if (one instanceof Ambiguous) return head(one.text)
    if (Array.isArray(one)) return one.slice(0, VALUE_CHARACTERS_MAX).map(head)
    if (typeof one === 'string') return quotableText(one.slice(0, SEARCHED_CHARACTERS_MAX))
    return typeof one === 'object' && one !== null ? {} : one
  }
  return shortened(JSON.stringify(head(value))?.replaceAll('{}', `{${HIDDEN}}`) ?? 'undefined')
}

export function shortened(whole: string): string {
  const text = escapeInvisible(whole.slice(0, VALUE_CHARACTERS_MAX + 1))
  return text.length > VALUE_CHARACTERS_MAX ? `${text.slice(0, VALUE_CHARACTERS_MAX)}…` : text
}
