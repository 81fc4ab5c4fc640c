/**
 * Reads the YAML of a configuration file or a services file, and locates its keys and values. The library only parses:
 * the type of its key decides what a scalar means (spellings.ts). Aliases and merge keys (yaml.org/type/merge.html) are
 * resolved here, because the library's conversion loses the typed text and takes quadratic time. Pure.
 */
import { isAlias, isMap, isNode, isScalar, isSeq, Lexer, parseDocument, Scalar, type Node, type YAMLMap } from 'yaml'
import type { Problem } from '../errors.ts'
import { HIDDEN } from '../secrets.ts'
import { escapeInvisible } from '../text.ts'
import { nearest } from './did-you-mean.ts'
import { PROBLEMS_SHOWN_MAX, shortened, type Place } from './findings.ts'
import { configSchema, knownKeys } from './keys.ts'
import type { KeyPath } from './rule.ts'
import { Ambiguous, isMapping, itemSlot, keySlot, readEscapes, readTyped, takesNumber, type Slot } from './spellings.ts'

/** Where the YAML library's messages go on to quote the file, which may have a secret there. */
const QUOTED_SOURCE = /(?:; please use|(?<=\S): |(?<=escape sequence|YAML version|unresolved plain scalar) | \S*!).*/isu
/** Maximum values as written, because the parser needs 1 KB for each. Services of 1 MiB as JSON have fewer. */
export const WRITTEN_VALUES_MAX = 300_000
/** The tokens that a value or key follows. */
const INDICATORS = new Set(',:?-[{')
/** Maximum values after aliases are expanded. It lets all 1,024 services share a list of 1,024 entries. */
const VALUES_MAX = 1_200_000
/** A text counts as one more value for each this many characters. */
const VALUE_CHARACTERS = 64
/** Deeper than any key. What lies below is left out, so that nested aliases cannot exhaust the stack. */
const DEPTH_MAX = 16
/** Top-level keys that only hold anchors, as in Docker Compose and GitLab CI. */
const EXTENSION_KEY = /^(?:x-|\.)/u
/** Maximum other top-level keys that hold anchors. Each is compared with all known keys. */
const ANCHOR_KEYS_MAX = 1_024
const PAYLOAD_KEYS = new Set(['send', 'expect'])

export interface YamlFile {
  /** A bare list counts as the value of `services`. */
  value: unknown
  place: Place
}

/** Parses YAML. If its syntax or structure is invalid, returns only those errors, because nothing can be validated. */
export function parseYaml(text: string, name: string): YamlFile | { problems: Problem[] } {
  const at = (offset: number): string => {
    const before = text.slice(0, offset)
    return `${name}:${before.split('\n').length}:${offset - before.lastIndexOf('\n')}`
  }
  if (text.length > WRITTEN_VALUES_MAX && hasTooManyValues(text)) {
    const message = `${name} has too many values: the limit is ${WRITTEN_VALUES_MAX}`
    return { problems: [{ message, remedy: 'use shorter lists, or share them with YAML aliases' }] }
  }
  const { contents, errors } = parseDocument(text, { prettyErrors: false, uniqueKeys: false, logLevel: 'error' })
  // Report only the first syntax error. Later ones usually follow from it.
  const [syntax] = errors
  if (syntax !== undefined) {
    const why = escapeInvisible(syntax.message.replace(QUOTED_SOURCE, ''))
    const remedy =
      syntax.code === 'MULTIPLE_DOCS'
        ? 'remove this line, and merge the documents'
        : 'fix the syntax: indent with spaces, and put a colon and a space after each key'
    return { problems: [{ message: `${at(syntax.pos[0])}: this is not valid YAML (${why})`, remedy }] }
  }
  const tree = new YamlTree(contents)
  const faults = tree.faults.toSorted((a, b) => a.offset - b.offset).slice(0, PROBLEMS_SHOWN_MAX + 1)
  if (faults.length > 0)
    return { problems: faults.map(({ offset, what, remedy }) => ({ message: `${at(offset)}: ${what}`, remedy })) }
  const place: Place = {
    where: (path) => at(tree.offsetOf(path, 'value')),
    whereKey: (path) => at(tree.offsetOf(path, 'key')),
  }
  return { value: tree.read() ?? {}, place }
}

function hasTooManyValues(text: string): boolean {
  const indicators = Iterator.from(new Lexer().lex(text)).filter((token) => INDICATORS.has(token))
  return indicators.drop(WRITTEN_VALUES_MAX).next().done !== true
}

/** Whether a file is meant as a services file: it has `services`, or a typo of it, and no other key of a node. */
export function hasOnlyServices({ value }: YamlFile): boolean {
  const keys = isMapping(value) ? Object.keys(value) : []
  const guesses = new Set(keys.slice(0, PROBLEMS_SHOWN_MAX).map((key) => nearest(key, knownKeys([]))))
  guesses.delete(undefined)
  return guesses.size === 1 && guesses.has('services')
}

interface Entry {
  key: unknown
  value: unknown
}

/** The nodes of a document, with its aliases and merge keys resolved in one pass. */
class YamlTree {
  readonly faults: { offset: number; what: string; remedy: string }[] = []
  readonly #root: unknown
  /** The latest node with each anchor. Its size is unknown until its end. */
  readonly #anchors = new Map<string, { node: Node; size?: number }>()
  readonly #targets = new Map<unknown, Node>()
  /** The entries of each mapping, including the merged ones. */
  readonly #entries = new Map<unknown, Map<string, Entry>>()
  /** Number of values so far, with aliases expanded. */
  #size = 0
  #last: Node | undefined
  #lastAnchorOffset = -1
  #anchorKeys = 0

  constructor(root: unknown) {
    this.#root = root
    this.#scan(root)
    if (this.#size > VALUES_MAX)
      this.#refuse(this.#last, `the aliases expand to more than ${VALUES_MAX} values`, 'use fewer aliases')
  }

  read(): unknown {
    const file = { name: '', schema: configSchema }
    if (isSeq(this.#root)) return { services: this.#read(this.#root, keySlot(file, 'services'), 1) }
    return this.#read(this.#root, file, 0)
  }

  /** Returns the position of a key or its value. For a missing key, it is that of the nearest existing parent. */
  offsetOf(path: KeyPath, wanted: keyof Entry): number {
    const steps = isSeq(this.#root) ? path.slice(1) : path
    let node = this.#root
    let offset = startOf(node) ?? 0
    for (const [depth, step] of steps.entries()) {
      const parent = this.#resolve(node)
      const entry = isSeq(parent)
        ? { key: undefined, value: parent.items[Number(step)] }
        : this.#entries.get(parent)?.get(String(step))
      if (entry === undefined) break
      const isKey = wanted === 'key' && depth === steps.length - 1
      offset = (isKey ? startOf(entry.key) : undefined) ?? startOf(entry.value) ?? startOf(entry.key) ?? offset
      node = entry.value
    }
    return offset
  }

  #resolve(node: unknown): unknown {
    return this.#targets.get(node) ?? node
  }

  #refuse(node: unknown, what: string, remedy: string): void {
    this.faults.push({ offset: startOf(node) ?? 0, what, remedy })
  }

  // -- structure: aliases, merge keys and duplicates ------------------------------------------------------------------

  #scan(node: unknown): void {
    if (!isNode(node) || this.#size > VALUES_MAX) return
    this.#last = node
    if (isAlias(node)) return this.#scanAlias(node, node.source)
    const anchor: { node: Node; size?: number } = { node }
    if (node.anchor !== undefined) {
      this.#anchors.set(node.anchor, anchor)
      this.#lastAnchorOffset = startOf(node) ?? 0
    }
    const sizeBefore = this.#size++
    if (isScalar(node)) this.#size += Math.floor((node.source?.length ?? 0) / VALUE_CHARACTERS)
    else if (isMap(node)) this.#scanMap(node)
    else for (const item of node.items) this.#scan(item)
    anchor.size = this.#size - sizeBefore
  }

  /** No message names the alias, because it may be a payload that begins with an asterisk. */
  #scanAlias(alias: Node, name: string): void {
    const { node, size } = this.#anchors.get(name) ?? {}
    if (node === undefined) {
      const remedy = 'define the anchor (&NAME) above the alias (*NAME), or put a text that begins with * in quotes'
      return this.#refuse(alias, 'this alias has no anchor', remedy)
    }
    if (size === undefined) return this.#refuse(alias, 'this alias is inside its own anchor', 'remove the alias')
    this.#targets.set(alias, node)
    this.#size += size
  }

  #scanMap(map: YAMLMap): void {
    if (map.flow === true) map.items = withoutSplitNumbers(map.items)
    const entries = new Map<string, Entry>()
    const holders: string[] = []
    let merge: Entry | undefined
    for (const entry of map.items) {
      this.#scan(entry.key)
      this.#scan(entry.value)
      if (this.#size > VALUES_MAX) return
      const key = this.#resolve(entry.key)
      const name = isScalar(key) ? (key.source ?? '') : HIDDEN
      if (name === '<<' && isPlain(key)) {
        if (merge !== undefined) this.#refuse(key, '<< is a duplicate key', 'merge a list: <<: [*first, *second]')
        merge = entry
        continue
      }
      // A key without a colon may be the rest of an unquoted payload.
      const shown = entry.value !== null && /^[\w./-]+$/u.test(name) ? shortened(name) : 'this key'
      if (entries.has(name)) this.#refuse(entry.key, `${shown} is a duplicate key`, 'remove one of the two')
      entries.set(name, entry)
      if (map === this.#root && this.#onlyHoldsAnchors(name, entry)) holders.push(name)
    }
    for (const name of holders) entries.delete(name)
    if (merge !== undefined) this.#merge(entries, merge)
    this.#entries.set(map, entries)
  }

  /** A mapping's own keys win over merged ones, and earlier sources over later ones. */
  #merge(entries: Map<string, Entry>, { key, value }: Entry): void {
    const sources = this.#resolve(value)
    for (const source of isSeq(sources) ? sources.items : [sources]) {
      const target = this.#resolve(source)
      const merged = this.#entries.get(target)
      if (merged !== undefined) for (const [name, entry] of merged) entries.getOrInsert(name, entry)
      // An unresolved alias has its own error.
      else if (!isAlias(target))
        this.#refuse(key, '<< merges only mappings', 'write <<: *NAME, where &NAME is a mapping')
    }
  }

  /** Whether a top-level key, which has just been scanned, is no setting but a place for anchors, such as `defaults`. */
  #onlyHoldsAnchors(name: string, { key }: Entry): boolean {
    if (EXTENSION_KEY.test(name)) return true
    if (this.#lastAnchorOffset <= (startOf(key) ?? Infinity) || knownKeys([]).includes(name)) return false
    if (++this.#anchorKeys > ANCHOR_KEYS_MAX) return false
    const guess = nearest(name, knownKeys([]))
    if (guess === undefined) return true
    const remedy = `write ${guess}, or ${shortened(`x-${name}`)} if the key only holds an anchor`
    this.#refuse(key, `${shortened(name)} is not a known key`, remedy)
    return false
  }

  // -- values ---------------------------------------------------------------------------------------------------------

  /** @param isJson whether the key is in double quotes, as in JSON, which a template may also put into YAML */
  #read(written: unknown, slot: Slot, depth: number, isJson = false): unknown {
    const node = this.#resolve(written)
    if (isScalar(node)) return readScalar(node, slot, isJson)
    if (depth > DEPTH_MAX) return null
    if (isSeq(node)) {
      const item = itemSlot(slot)
      // `[8,080]` is not the ports 8 and 80.
      const isSplit = (one: unknown, index: number): boolean =>
        isPlain(one) && /^0\d\d$/u.test(one.source) && continuesNumber(node.items[index - 1], one)
      if (node.flow === true && takesNumber(item) && node.items.some(isSplit))
        return new Ambiguous('[…]', 'write its numbers without separators or leading zeros')
      return node.items.map((one) => this.#read(one, item, depth + 1, isJson))
    }
    const entries = this.#entries.get(node)?.entries()
    if (entries === undefined) return null
    return Object.fromEntries(
      entries.map(([name, { key, value }]) => {
        const isQuoted = isScalar(key) && key.type === Scalar.QUOTE_DOUBLE
        return [name, this.#read(value, keySlot(slot, name), depth + 1, isQuoted)]
      }),
    )
  }
}

function readScalar({ value, source = '', type }: Scalar, slot: Slot, isJson: boolean): unknown {
  // Templates write null for an unset variable, so it is never text.
  if (value === null) return null
  // A tag such as !!binary has made an object, which no key accepts.
  if (typeof value === 'object') return value
  // A program has written the number, so 1.125 is exact.
  if (isJson && typeof value === 'number' && String(value) === source && takesNumber(slot)) return value
  if (type === Scalar.PLAIN && /^[“”„‘’«].*[“”‘’»]$/su.test(source))
    return new Ambiguous(source, 'replace its typographic quotation marks with "')
  const hasRawEscapes = PAYLOAD_KEYS.has(slot.name) && (type === Scalar.PLAIN || type === Scalar.QUOTE_SINGLE)
  return hasRawEscapes ? readEscapes(source) : readTyped(slot, source)
}

/** Rejoins `{ intervalMs: 1,000 }`, which YAML reads as the value 1 and a key 000 without a value. */
function withoutSplitNumbers<Item extends Entry>(entries: readonly Item[]): Item[] {
  const joined: Item[] = []
  for (const entry of entries) {
    const [start, rest] = [joined.at(-1)?.value, entry.key]
    if (entry.value === null && isPlain(start) && isPlain(rest) && continuesNumber(start, rest)) {
      start.value = start.source = `${start.source},${rest.source}`
      start.range[1] = rest.range[1]
    } else joined.push(entry)
  }
  return joined
}

/** Whether only a comma stands between the digits of two values. */
function continuesNumber(start: unknown, rest: Scalar.Parsed): boolean {
  if (!isPlain(start) || start.range[1] + 1 !== rest.range[0]) return false
  return /^\d/u.test(rest.source) && /^[+-]?\d[\d.,]{0,31}$/u.test(start.source)
}

function isPlain(node: unknown): node is Scalar.Parsed {
  return isScalar(node) && node.type === Scalar.PLAIN
}

function startOf(node: unknown): number | undefined {
  return isNode(node) ? node.range?.[0] : undefined
}
