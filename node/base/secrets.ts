/**
 * Removes secrets from texts that DPR prints. config/secret-values.ts decides which configuration values may be
 * quoted. Pure.
 */

export const HIDDEN = '…'

/** Credentials that are evident from their form. The repetitions are limited, because the text can be any input. */
const CREDENTIALS = [
  // The userinfo and the query of a URL.
  /(?<=:\/\/)[^\s/]{1,1024}(?=@)/gu,
  /(?<=\?)(?<=:\/\/[^\s?]{1,1024}\?)[^\s"]+/gu,
  // The content of a key file, given in place of its path: an operator key, or a cluster key.
  /(?<=BEGIN PRIVATE KEY-{5})[^-]+/gu,
  /(?<=\/base16\/.{0,12})[\da-f]{32,}/gisu,
]

export function withoutCredentials(text: string): string {
  return CREDENTIALS.reduce((rest, pattern) => rest.replaceAll(pattern, HIDDEN), text)
}

/** Hides all after the first word. A program that cannot be found may be a command line with a password. */
export function withoutArguments(program: string): string {
  return program.replace(/\s.*/su, ` ${HIDDEN}`)
}

/** A text that shares this many consecutive characters with a secret repeats it. Fewer often match by chance. */
const ECHO_CHARACTERS = 6
/** One or two characters are no secret. */
const WORD = /[^\s=&]{3,}/gu

/**
 * Hides what a server or program repeats of the secrets that it was given, also in part or in another case. A shorter
 * word of a secret is hidden where it stands alone.
 */
export function withoutEcho(text: string, secrets: readonly string[]): string {
  const fold = (some: string): string => some.replaceAll(/[A-Z]/gu, (letter) => letter.toLowerCase())
  const folded = fold(text)
  const words = [...new Set(secrets.flatMap((secret) => fold(secret).match(WORD) ?? []))]
  const isEcho = new Uint8Array(text.length)
  for (let from = 0; from + ECHO_CHARACTERS <= text.length; from++) {
    const part = folded.slice(from, from + ECHO_CHARACTERS)
    if (words.some((word) => word.includes(part))) isEcho.fill(1, from, from + ECHO_CHARACTERS)
  }
  for (const word of words) {
    if (word.length >= ECHO_CHARACTERS) continue
    for (let at = folded.indexOf(word); at >= 0; at = folded.indexOf(word, at + 1)) {
      const neighbors = folded.charAt(at - 1) + folded.charAt(at + word.length)
      if (!/[a-z\d]/u.test(neighbors)) isEcho.fill(1, at, at + word.length)
    }
  }
  return Array.from(isEcho, (flag, at) => (flag === 0 ? text[at] : isEcho[at - 1] === 1 ? '' : HIDDEN)).join('')
}
