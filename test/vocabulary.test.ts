/**
 * Rejects retired words in the manual, in file names, in the product's comments, messages and identifiers, and in the
 * headers and titles of lab and test files. docs/concepts.md defines the terms to use.
 */
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseSync, type ESTree } from 'rolldown/utils'
import { expect, test } from 'vitest'

const ROOT = join(import.meta.dirname, '..')
const PRODUCT = '{node,gossip,datapath,system,policy,cli}'

/** Each retired word, as a regular expression, with its replacement. Words that also have an ordinary use are absent. */
const RETIRED: Readonly<Record<string, string>> = {
  anew: 'again, re-create',
  'announcers?': 'VIP owner',
  book: 'event log',
  'conversations?': 'UDP session',
  'dear(?:er|est)?': 'expensive',
  'doubt(?:s|ed|ful)?': 'unverified claim, warning',
  'errands?': 'indirect probe',
  '(?:flows?|packets?) of (?:ipv4|ipv6|tcp|udp)': 'IPv6 packet, UDP flow',
  ill: 'unhealthy',
  'inlets?': 'WireGuard ingress device',
  'knock(?:s|ed|ing)?': 'probe',
  lasting: 'persistent, long-lived',
  'liars?': 'malicious node',
  'meetings?': 'endpoint verification',
  'mend(?:s|ed|ing)?': 'fix, repair',
  'orphans?': 'flow miss',
  'published address(?:es)?': 'VIP',
  'rumou?rs?': 'update',
  'stable tables?': 'Maglev table',
  'stand ins?(?! for)': 'placeholder, fallback',
  'stor(?:y|ies)': 'event summary',
  'strangers?': 'unauthenticated peer, conflicting host, attacker',
  'surveys?': 'cluster query',
  'tellers?': 'DNS updater',
  'troubles?': 'problem',
  'twins?': 'duplicate node id',
  unjudged: 'without a daemon',
  unsure: 'stale',
  'vain since': 'unanswered since',
}
const ANY_RETIRED = new RegExp(`\\b(?:${Object.keys(RETIRED).join('|')})\\b`, 'gu')

/**
 * Released names that contain a retired word: JSON fields, event types, metrics, labels, log fields, eBPF programs and
 * protocol topics. They are allowed in code and in backticks, but not as words of a sentence.
 */
const RELEASED = new Set(
  `accusationsFromStrangers anew announcer attachment-trouble claim-doubted dpr-inlet dpr_decap_inlet
   dpr_inlet dpr_inlet_end dpr_names_teller dpr_published_addresses dpr_strangers_total dpr_twins_total
   dpr_unsure DprServerIll DprStranger errands errandsDeclined ipip-stranger isDoubted liar
   names_teller orphan-absent orphan-asked orphan-guessed orphan-held orphan-local orphan-previous
   orphan-unanswered orphan-unasked orphansAbsent orphansAsked orphansDenied orphansDisputed
   orphansDropped orphansFound orphansGuessed orphansHeard orphansHeld orphansInferred orphansLocal
   orphansPrevious orphansUnanswered orphansUnasked orphansUnproven probe-stranger published_addresses
   stranger strangers_total survey toNewAnnouncer troubles twin twins_total unsure
   dpr_unjudged meeting unjudged`.split(/\s+/u),
)

const wordsOf = (text: string): string =>
  text
    .replaceAll(/([a-z\d])([A-Z])/gu, '$1 $2')
    .replaceAll(/[\s*_-]+/gu, ' ')
    .toLowerCase()
const retiredIn = (text: string): string[] => wordsOf(text).match(ANY_RETIRED) ?? []
const withoutReleased = (code: string): string =>
  code.replaceAll(/[\w-]+/gu, (name) => (RELEASED.has(name) ? '·' : name))

/** In prose, a released name must be code: in backticks, in a code block, or after `dpr bench`. */
function retiredInProse(text: string): string[] {
  const compounds = text.replaceAll(/\b\w*(?:[a-z][A-Z]|_)\w*/gu, withoutReleased)
  return retiredIn(compounds.replaceAll(/```[^]*?```|`[^`]*`|dpr bench \w+/gu, withoutReleased))
}

/** Comments and strings with spaces are prose. Everything else is code. */
function retiredInTypeScript(source: string): string[] {
  const { program, comments } = parseSync('source.ts', source)
  const found = comments.flatMap(({ value }) => retiredInProse(value))
  const visit = (node: unknown): void => {
    if (typeof node !== 'object' || node === null) return
    const text = textOf(node as ESTree.Node)
    found.push(...(text.includes(' ') ? retiredInProse(text) : retiredIn(withoutReleased(text))))
    Object.values(node).forEach(visit)
  }
  visit(program)
  return found
}

function textOf(node: ESTree.Node): string {
  if (node.type === 'TemplateElement') return node.value.cooked ?? ''
  if (node.type === 'Literal') return String(node.value)
  return node.type === 'Identifier' || node.type === 'PrivateIdentifier' ? node.name : ''
}

function retiredInC(source: string): string[] {
  const parts = source.split(/(\/\*[^]*?\*\/)/u)
  return parts.flatMap((part, index) => (index % 2 === 1 ? retiredInProse(part) : retiredIn(withoutReleased(part))))
}

function retiredInHeaderAndTitles(source: string): string[] {
  const header = /^\/\*[^]*?\*\//u.exec(source)?.[0] ?? ''
  const titles = source.matchAll(/(?:\b(?:test|it|describe)|[\])]\))\(\s*(['"`])(.*?)\1,/gu)
  return [header, ...[...titles].map(([, , title]) => title!)].flatMap(retiredInProse)
}

const filesOf = (pattern: string): string[] => globSync(pattern, { cwd: ROOT })

function violations(pattern: string, find: (text: string) => string[]): string[] {
  const files = filesOf(pattern).filter((file) => join(ROOT, file) !== import.meta.filename)
  expect(files.length).toBeGreaterThan(0)
  return files.flatMap((file) => {
    const text = readFileSync(join(ROOT, file), 'utf8')
    const words = retiredIn(text).length === 0 ? [] : find(text)
    return [...new Set(words)].map((word) => `${file}: replace "${word}" by ${replacementOf(word)}`)
  })
}

const replacementOf = (word: string): string | undefined =>
  Object.entries(RETIRED).find(([pattern]) => new RegExp(`^${pattern}$`, 'u').test(word))?.[1]

test.each([
  ['a comment', '// The announcer answers.', ['announcer']],
  ['a wrapped phrase', '/** Each published\n * address. */', ['published address']],
  ['a message', 'log(`${name} is ill`)', ['ill']],
  ['an identifier', 'function find(orphanCount: number) {}', ['orphan']],
  ['a private field', 'class A { #inlet = 1 }', ['inlet']],
  ['a released field', 'const owner = row.announcer', []],
  ['a released name in backticks', '// The `announcer` field.', []],
  ['a word that only contains a retired one', '// Troubleshooting history will amend it.', []],
])('the check classifies %s', (_name, source, words) => {
  expect(retiredInTypeScript(source)).toEqual(words)
})

test.each([
  ['the manual', '{*.md,docs/**/*.{md,service},examples/**/*.{md,yaml,j2,json}}', retiredInProse],
  ['TypeScript sources', `${PRODUCT}/**/*.ts`, retiredInTypeScript],
  ['C, CSS and shell sources', `${PRODUCT}/**/*.{c,h,css,sh}`, retiredInC],
  ['headers and titles of lab and test files', '{lab,test}/**/*.{ts,c}', retiredInHeaderAndTitles],
])('no retired word in %s', (_name, pattern, find) => {
  expect(violations(pattern, find)).toEqual([])
})

/**
 * Released fields and ordinary words, each with the sources in which it must not be an identifier. `config.published`
 * and `record.homes` are released formats, and so is the map `published` of the fallback decapsulator.
 */
const RETIRED_IDENTIFIERS: [replacement: string, files: string, pattern: RegExp][] = [
  [
    'vip',
    '{datapath,system,gossip,node/features/{flows,ownership/vips}}/**/!(fallback*).{ts,c,h}',
    /(?<!config\.)\bpublished\b/u,
  ],
  ['servicePort', `${PRODUCT}/**/*.{ts,c,h}`, /\bpublished(?:Port|_port)\b/u],
  ['preferredOwners', 'node/{routing,state,features/{flows,ownership}}/**/!(own-record).ts', /(?<!record\.)\bhomes\b/u],
  ['preferredOwner or entryNode', '{datapath,node}/**/*.ts', /\bhome\b(?!:)|[a-z]Home\b/u],
  ['isStale', 'node/{control,daemon,features,routing,state}/**/*.ts', /\bunsure\b/u],
  ['hashTable', '{policy,datapath/rules,node/routing,node/features/flows/affinity}/**/*.ts', /\bfallback\b/u],
  ['channel', 'gossip/**/*.ts', /\blanes?\b/u],
]
const COMMENTS_AND_STRINGS = /\/\*[^]*?\*\/|\/\/.*|'.*?'|".*?"|`[^`]*`/gu

test.each(RETIRED_IDENTIFIERS)('identifiers say %s', (_replacement, sources, pattern) => {
  const files = filesOf(sources)
  expect(files.length).toBeGreaterThan(20)
  const codeOf = (file: string): string => readFileSync(join(ROOT, file), 'utf8').replaceAll(COMMENTS_AND_STRINGS, '')
  expect(files.flatMap((file) => pattern.exec(codeOf(file))?.map((name) => `${file}: ${name}`) ?? [])).toEqual([])
})

test('no retired word in file names', () => {
  const files = filesOf(`{${PRODUCT},lab,test,docs,examples}/**`)
  expect(files.length).toBeGreaterThan(1_000)
  expect(files.filter((file) => retiredIn(file).length > 0)).toEqual([])
})
