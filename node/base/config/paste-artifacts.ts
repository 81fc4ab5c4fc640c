/**
 * Detects copy-and-paste artifacts from wikis, chats and word processors in a configuration: curly quotes, non-breaking
 * spaces, lookalike letters and Markdown code fences. YAML accepts most of them as text, so the resulting errors are
 * misleading or numerous.
 *
 * If a configuration has errors, the artifacts are removed and the text is validated again. Errors that disappear were
 * caused by an artifact, so the artifact is reported instead. A valid configuration is never searched for artifacts.
 */
import type { Problem } from '../errors.ts'

/**
 * Longer texts are not searched for artifacts. Each artifact requires two more validations of the whole text, and
 * during a reload these validations block the daemon.
 */
const TEXT_CHARACTERS_MAX = 16_384
/** Maximum number of artifacts reported at once. */
const ARTIFACTS_MAX = 20

interface Cut {
  from: number
  to: number
  instead: string
}

/** One reported artifact. Removing it may take several edits. */
interface PasteArtifact extends Problem {
  cuts: readonly Cut[]
}

export interface RepairedText {
  text: string
  /** Maps an offset in the repaired text to the offset in the original text. */
  origin: (offset: number) => number
}

const LOOKALIKES = new Map(
  [
    ['аеорсухіѕјһԁԛԝАВЕКМНОРСТУХІЅЈ', 'aeopcyxisjhdqwABEKMHOPCTYXISJ'],
    ['οναΑΒΕΖΗΙΚΜΝΟΡΤΥΧ', 'ovaABEZHIKMNOPTYX'],
  ].flatMap(([foreign, latin]) => foreign!.split('').map((letter, index) => [letter, latin![index]!] as const)),
)

interface Kind {
  characters: RegExp
  is: string
  instead: string | ((character: string) => string)
  remedy: string
}

const KINDS: readonly Kind[] = [
  { characters: /\u00a0|\u202f|&nbsp;/u, is: 'a non-breaking space', instead: ' ', remedy: 'type an ordinary space' },
  {
    characters: /[\u1680\u2000-\u200a\u205f\u3000]/u,
    is: 'a special-width space',
    instead: ' ',
    remedy: 'type an ordinary space',
  },
  {
    characters: /[\u00ad\u180e\u200b-\u200f\u202a-\u202e\u2060-\u206f\ufeff]/u,
    is: 'an invisible character',
    instead: '',
    remedy: 'delete it, or retype the line',
  },
  {
    characters: /[\u0085\u2028\u2029\v\f]/u,
    is: 'a nonstandard line break',
    instead: '\n',
    remedy: 'replace it with an ordinary line break',
  },
  { characters: /[“”„‟«»″]|&quot;/u, is: 'a typographic quotation mark', instead: '"', remedy: 'replace it with "' },
  { characters: /[‘’‚‛‹›′´`]|&#39;/u, is: 'a typographic quotation mark', instead: "'", remedy: "replace it with '" },
  { characters: /[‐‑‒–—―−]/u, is: 'a typographic dash', instead: '-', remedy: 'type an ordinary hyphen' },
  {
    // `decodeText` substitutes this character for invalid UTF-8.
    characters: /\ufffd/u,
    is: 'a character that is not valid UTF-8',
    instead: 'x',
    remedy: 'save the file as UTF-8, or remove the character',
  },
  {
    characters: /[\uff01-\uff5e]/u,
    is: 'a full-width character',
    instead: (character) => String.fromCharCode(character.charCodeAt(0) - 0xfee0),
    remedy: 'retype it with an English keyboard layout',
  },
  {
    characters: new RegExp(`[${[...LOOKALIKES.keys()].join('')}]`, 'u'),
    is: 'a non-Latin letter that looks like a Latin one',
    instead: (letter) => LOOKALIKES.get(letter)!,
    remedy: 'retype the word with an English keyboard layout',
  },
]
const ANY = new RegExp(KINDS.map(({ characters }) => characters.source).join('|'), 'gu')
const FENCE = /^[ \t]*(?:`{3,}|~{3,}).*$/gmu

export function asWritten(text: string): RepairedText {
  return repair(text, [])
}

export interface Verdict {
  problems: readonly Problem[]
  /** Whether the text is valid YAML. If not, `problems` contains only syntax errors. */
  isYaml: boolean
}

/**
 * Returns errors for the paste artifacts, followed by the errors that the artifacts did not cause.
 * @param before the validation result for the original text, with at least one error
 * @param examine validates a repaired text, and reports locations in the original text
 * @param at formats an offset in the original text for messages
 */
export function reportPasteArtifacts(
  text: string,
  before: Verdict,
  examine: (repaired: RepairedText) => Verdict,
  at: (offset: number) => string,
): readonly Problem[] {
  const found = text.length > TEXT_CHARACTERS_MAX ? [] : findPasteArtifacts(text, at)
  if (found.length === 0) return before.problems
  let slips: readonly PasteArtifact[] = found
  let after = examine(repair(text, slips))
  if (before.isYaml && !after.isYaml) {
    // The repair broke the YAML syntax, so keep only the repairs that do not break it. For example, replacing a curly
    // quote inside a quoted string would end the string early.
    slips = found.filter((slip, index) => index < ARTIFACTS_MAX && examine(repair(text, [slip])).isYaml)
    after = examine(repair(text, slips))
  }
  const left = after.problems
  const differs = ({ problems }: Verdict): boolean => identity(problems) !== identity(left)
  if (!differs(before) || (before.isYaml && !after.isYaml)) return before.problems
  const without = (slip: PasteArtifact): PasteArtifact[] => slips.filter((other) => other !== slip)
  const first = slips.slice(0, ARTIFACTS_MAX)
  const guilty = first.filter((slip) => differs(examine(repair(text, without(slip)))))
  const named = (guilty.length > 0 ? guilty : first).map(({ message, remedy }) => ({ message, remedy }))
  // Prefer the wording that an error had before the repair, because it shows the value as the user wrote it.
  const written = (problem: Problem): Problem =>
    before.problems.find((one) => identity([one]) === identity([problem])) ?? problem
  return [...named, ...left.map(written)]
}

/**
 * Reduces errors to their locations and keys. An error then compares equal before and after a repair, even if the
 * repair changed the invalid value.
 */
function identity(problems: readonly Problem[]): string {
  return problems.map(({ message }) => message.split(' is ', 1)[0]).join('\n')
}

function findPasteArtifacts(text: string, at: (offset: number) => string): PasteArtifact[] {
  const fence = fenceOf(text, at)
  const slips: PasteArtifact[] = fence === undefined ? [] : [fence]
  let start = 0
  for (const line of text.split('\n')) {
    const cuts = [...line.matchAll(ANY)].map(({ 0: found, index }) => ({
      from: start + index,
      to: start + index + found.length,
      instead: insteadOf(found),
    }))
    const [first] = cuts
    const isCutAlready = fence?.cuts.some(({ from, to }) => start >= from && start < to) ?? false
    if (first !== undefined && !isCutAlready && !/^\s*#/u.test(line)) {
      const found = text.slice(first.from, first.to)
      const { is, remedy } = kindOf(found)
      const others = cuts.length > 1 ? `, the first of ${cuts.length} such characters in this line` : ''
      slips.push({ cuts, message: `${at(first.from)}: found ${is} (${nameOf(found)})${others}`, remedy })
    }
    start += line.length + 1
  }
  return slips
}

/** Finds a Markdown code fence. With two fences, the configuration is the text between them. */
function fenceOf(text: string, at: (offset: number) => string): PasteArtifact | undefined {
  const [first, second] = [...text.matchAll(FENCE)].map(({ 0: line, index }) => ({
    from: index,
    to: index + line.length,
  }))
  if (first === undefined) return undefined
  const message = `${at(first.from)}: this line is a Markdown code fence`
  if (second === undefined) return { cuts: [{ ...first, instead: '' }], message, remedy: 'remove it' }
  const cuts = [
    { from: 0, to: first.to, instead: '' },
    { from: second.from, to: text.length, instead: '' },
  ]
  const last = text.slice(0, second.from).split('\n').length
  return { cuts, message, remedy: `remove this line, line ${last}, and any text outside the two` }
}

function kindOf(found: string): Kind {
  return KINDS.find(({ characters }) => characters.test(found))!
}

function insteadOf(found: string): string {
  const { instead } = kindOf(found)
  return typeof instead === 'string' ? instead : instead(found)
}

/** Returns the code point of a character, such as `U+201C`. An HTML entity is returned unchanged. */
function nameOf(found: string): string {
  return found.length > 1 ? found : `U+${found.charCodeAt(0).toString(16).toUpperCase().padStart(4, '0')}`
}

function repair(text: string, slips: readonly PasteArtifact[]): RepairedText {
  const cuts = slips.flatMap((slip) => slip.cuts).toSorted((one, other) => one.from - other.from)
  const parts: string[] = []
  /** Start offset of each part in the repaired text and in the original text. */
  const begins: { repaired: number; written: number }[] = []
  let length = 0
  const add = (part: string, written: number): void => {
    begins.push({ repaired: length, written })
    parts.push(part)
    length += part.length
  }
  let next = 0
  for (const { from, to, instead } of cuts) {
    add(text.slice(next, from), next)
    add(instead, from)
    next = to
  }
  add(text.slice(next), next)
  return {
    text: parts.join(''),
    origin: (offset) => {
      const { repaired, written } = begins.findLast((begin) => begin.repaired <= offset)!
      return written + offset - repaired
    },
  }
}
