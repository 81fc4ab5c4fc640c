/** Formats a server's unexpected response for the status and the log. */
import { withoutEcho } from '../../base/secrets.ts'

const HEX_BYTES_MAX = 32
/** Enough for an error message with its remedy. */
const TEXT_BYTES_MAX = 200
/** Control and format characters other than white space, and the replacement of invalid UTF-8. */
const UNPRINTABLE = /[[\p{C}\p{Zl}\p{Zp}\ufffd]--[\t\n\r]]+/gv
/** Binary data rarely has such a run by chance. */
const WORDS = /[\x20-\x7e]{12}/u

/**
 * Returns quoted text, or hex if there is no text. A binary part, such as the header of a MySQL error, becomes `·`.
 * @param payloads the check's own payloads, which the server may repeat
 */
export function responseExcerpt(response: Buffer, payloads: readonly Buffer[] = []): string {
  const more = (shown: number): string => (response.length > shown ? '…' : '')
  // With `stream`, a character that the limit has cut is left out.
  const raw = new TextDecoder().decode(response.subarray(0, TEXT_BYTES_MAX), {
    stream: response.length > TEXT_BYTES_MAX,
  })
  const text = raw.replaceAll(UNPRINTABLE, '·')
  if (text === raw || WORDS.test(text)) {
    const secrets = payloads.flatMap((payload) => [
      payload.toString().replaceAll(UNPRINTABLE, '·'),
      payload.toString('hex'),
    ])
    return JSON.stringify(withoutEcho(text, secrets)) + more(TEXT_BYTES_MAX)
  }
  // Binary fields have no boundaries by which a short echo could be found.
  if (payloads.length > 0) return `${response.length} bytes of binary data`
  return `hex ${response.toString('hex', 0, HEX_BYTES_MAX)}${more(HEX_BYTES_MAX)}`
}
