/** Reads the YAML of a configuration file or a services file, and locates its keys and values. Pure. */
import { isAlias, isMap, isScalar, isSeq, parseDocument, visit, type Document, type Node } from 'yaml'
import type { Problem } from '../errors.ts'
import { escapeInvisible } from '../text.ts'
import { PROBLEMS_SHOWN_MAX, shortened, type Place } from './findings.ts'
import type { KeyPath } from './rule.ts'

/** Where the YAML library's messages go on to quote the file, which may have a secret there. */
const QUOTED_SOURCE = /(?:; please use|(?<=\S): |(?<=escape sequence|YAML version|unresolved plain scalar) | \S*!).*/isu
/** Maximum depth of nested YAML aliases. A hand-written file has one or two levels. */
const ALIAS_DEPTH_MAX = 16
/** Maximum expansions of one YAML anchor. Every service may use the same anchor, for example for its health check. */
const ALIAS_USES_MAX = 4_096
/** More than one alias for each key of each service. Resolving them takes quadratic time. */
const ALIASES_MAX = 20_000

/** Formats an offset in a text as `FILE:LINE:COLUMN`. */
export type At = (offset: number) => string

export function locator(text: string, name: string): At {
  return (offset) => {
    const before = text.slice(0, offset)
    return `${name}:${before.split('\n').length}:${offset - before.lastIndexOf('\n')}`
  }
}

/** Parses YAML. On a syntax error, returns only the errors, because nothing else can be validated. */
export function parseYaml(text: string, at: At): { value: unknown; place: Place } | { problems: Problem[] } {
  const document = parseDocument(text, { prettyErrors: false, uniqueKeys: false, logLevel: 'error' })
  const broken = (offset: number, why: string): Problem => ({
    message: `${at(offset)}: this is not valid YAML (${escapeInvisible(why.replace(QUOTED_SOURCE, ''))})`,
    remedy: 'fix the syntax: indent with spaces, and put a colon and a space after each key',
  })
  // Report only the first syntax error. Later ones usually follow from it.
  const [syntax] = document.errors
  if (syntax !== undefined) {
    const problem = broken(syntax.pos[0], syntax.message)
    const remedy = syntax.code === 'MULTIPLE_DOCS' ? 'remove this line, and merge the documents' : problem.remedy
    return { problems: [{ ...problem, remedy }] }
  }
  const { duplicates, dangling = 0, aliases } = scan(document)
  const problems = duplicates.slice(0, PROBLEMS_SHOWN_MAX + 1).map((offset): Problem => {
    const key = /^["']?([\w./-]+)["']?:/u.exec(text.slice(offset))?.[1] ?? 'this key'
    return { message: `${at(offset)}: ${shortened(key)} is a duplicate key`, remedy: 'remove one of the two' }
  })
  if (aliases > ALIASES_MAX)
    problems.push({ message: `${at(0)}: there are ${aliases} YAML aliases`, remedy: `use at most ${ALIASES_MAX}` })
  if (problems.length > 0) return { problems }
  const place: Place = {
    where: (path) => at(offsetOf(document, path, 'value')),
    whereKey: (path) => at(offsetOf(document, path, 'key')),
    decimal: (path) => decimalAt(text, offsetOf(document, path, 'key')),
  }
  // A server id is text even if it looks like a number, so 007 must not become 7.
  const server: unknown = document.getIn(['floatingIps', 'server'], true)
  if (isScalar(server) && typeof server.value === 'number') server.value = server.source
  try {
    return { value: document.toJS({ maxAliasCount: ALIAS_USES_MAX }) ?? {}, place }
  } catch (error) {
    // The conversion fails if a YAML alias has no anchor, or if aliases expand without limit.
    return { problems: [broken(dangling, error instanceof Error ? error.message : 'aliases')] }
  }
}

function decimalAt(text: string, offset: number): string | undefined {
  const start = text.lastIndexOf('\n', offset - 1) + 1
  const whole = /\d+(?=,$)/u.exec(text.slice(start, offset))?.[0]
  const fraction = /^\d+/u.exec(text.slice(offset))?.[0]
  return whole === undefined || fraction === undefined ? undefined : `${whole}.${fraction}`
}

/**
 * Returns the position of a key or its value in the text. If the key is missing, returns the position of its nearest
 * existing parent.
 */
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

/**
 * Finds the offsets of duplicate keys and of the first alias without an anchor. The library's own searches take
 * quadratic time.
 */
function scan(document: Document): { duplicates: number[]; dangling: number | undefined; aliases: number } {
  const anchors = new Set<string | undefined>()
  const duplicates: number[] = []
  let dangling: number | undefined
  let aliases = 0
  visit(document, {
    Alias(_key, alias) {
      aliases++
      if (!anchors.has(alias.source)) dangling ??= startOf(alias)
    },
    Value(_key, node) {
      anchors.add(node.anchor)
      if (!isMap(node)) return
      const keys = new Set<unknown>()
      for (const key of node.items.map((pair) => pair.key).filter(isScalar)) {
        if (keys.has(key.value)) duplicates.push(startOf(key) ?? 0)
        keys.add(key.value)
      }
    },
  })
  return { duplicates: duplicates.toSorted((a, b) => a - b), dangling, aliases }
}

function followAliases(document: Document, node: unknown): unknown {
  let target = node
  for (let depth = 0; isAlias(target) && depth < ALIAS_DEPTH_MAX; depth++) target = target.resolve(document)
  return target
}

function startOf(node: unknown): number | undefined {
  return (node as Node | null | undefined)?.range?.[0]
}
