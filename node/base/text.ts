/**
 * Decodes hand-edited text files and escapes invisible characters. Files may be UTF-8, with or without a byte order
 * mark (BOM), or UTF-16, which PowerShell and some Windows editors write. A stored configuration must open in
 * every later release, so none of these forms can be dropped.
 */

/** Decodes a file, strips the BOM and converts CR-only line endings to `\n`. Invalid bytes become U+FFFD. */
export function decodeText(bytes: Uint8Array): string {
  const text = new TextDecoder(encodingOf(bytes)).decode(bytes)
  return text.includes('\n') ? text : text.replaceAll('\r', '\n')
}

function encodingOf([first, second]: Uint8Array): string {
  if (first === 0xff && second === 0xfe) return 'utf-16le'
  if (first === 0xfe && second === 0xff) return 'utf-16be'
  // Detect UTF-16 without a BOM: the file starts with an ASCII character, so one of the first two bytes is zero.
  if (second === 0 && first !== 0) return 'utf-16le'
  return first === 0 && second !== undefined && second !== 0 ? 'utf-16be' : 'utf-8'
}

/**
 * Matches control, invisible and bidirectional formatting characters, all spaces except U+0020 (including the Braille
 * blank), and the replacement character U+FFFD.
 */
const INVISIBLE = /(?! )[\p{Cc}\p{Cf}\p{Cs}\p{Z}\p{Default_Ignorable_Code_Point}\u2800\ufffd]/gu

/**
 * Replaces invisible characters with escape sequences such as `\u202e`. Use this function on text that may come from a
 * peer or a copied file. If the text is a line of JSON, the result parses to the same value.
 */
export function escapeInvisible(line: string): string {
  return line.replaceAll(INVISIBLE, (character) =>
    Array.from({ length: character.length }, (_, unit) => {
      const code = character.charCodeAt(unit).toString(16)
      return `\\u${code.padStart(4, '0')}`
    }).join(''),
  )
}

/** Removes invisible characters and normalizes the rest, so that strings that look the same compare equal. */
export function stripInvisible(text: string): string {
  return text.replaceAll(INVISIBLE, '').normalize('NFKC').trim()
}
