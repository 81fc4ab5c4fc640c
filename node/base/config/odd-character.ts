/** Names a pasted character that looks like ASCII or like nothing, because its errors would be hard to explain. Pure. */
import type { Problem } from '../errors.ts'

const KINDS: readonly [characters: RegExp, is: string, remedy: string][] = [
  [/[^\P{Z} ]/u, 'a nonstandard space', 'type an ordinary space'],
  [/[\p{Pi}\p{Pf}„‚′″´`]/u, 'a typographic or Markdown quotation mark', 'type " instead, or delete it'],
  [/[^\P{Pd}-]|−/u, 'a typographic dash', 'type an ordinary hyphen'],
  [/\ufffd/u, 'a character that is not valid UTF-8', 'save the file as UTF-8'],
  [/[^\P{C}\t\r]/u, 'an invisible character', 'delete it, or retype the line'],
  [/[\p{sc=Cyrillic}\p{sc=Greek}\uff01-\uff5e]/u, 'a non-ASCII character', 'retype it with an English keyboard layout'],
]
/** Skips quoted text, where such a character is deliberate or part of a secret, and comments. */
const ODD = new RegExp(`"[^"]*"|'[^']*'|(?<![^ \t])#.*|(${KINDS.map(([{ source }]) => source).join('|')})`, 'gsu')

/**
 * Puts the first odd character before the problems of a file, if it is in the line of one of them.
 * @param isYaml false after a syntax error, whose cause can be in any line
 */
export function withOddCharacter(problems: readonly Problem[], text: string, name: string, isYaml: boolean): Problem[] {
  for (const [index, line] of text.split('\n').entries()) {
    const found = line.matchAll(ODD).find(([, odd]) => odd !== undefined)
    if (found === undefined) continue
    const where = `${name}:${index + 1}:`
    if (isYaml && !problems.some(({ message }) => message.startsWith(where))) continue
    const [, is, remedy] = KINDS.find(([characters]) => characters.test(found[0]))!
    const code = found[0].codePointAt(0)!.toString(16).toUpperCase().padStart(4, '0')
    return [{ message: `${where}${found.index + 1}: found ${is} (U+${code})`, remedy }, ...problems]
  }
  return [...problems]
}
