import { describe, expect, test } from 'vitest'
import { decodeText, escapeInvisible, stripInvisible } from '../../../node/base/text.ts'

const TEXT = 'name: h1\n# Büro\n'
const bigEndian = (text: string): Buffer => Buffer.from(text, 'utf16le').swap16()

describe('the same text in different encodings', () => {
  const rows: [name: string, bytes: Buffer][] = [
    ['UTF-8', Buffer.from(TEXT)],
    ['UTF-8 with a byte-order mark', Buffer.from(`\ufeff${TEXT}`)],
    ['UTF-16 with a BOM', Buffer.from(`\ufeff${TEXT}`, 'utf16le')],
    ['UTF-16 without', Buffer.from(TEXT, 'utf16le')],
    ['big-endian UTF-16 with a BOM', bigEndian(`\ufeff${TEXT}`)],
    ['UTF-16, big-endian, without', bigEndian(TEXT)],
    ['CR-only line endings', Buffer.from(TEXT.replaceAll('\n', '\r'))],
  ]
  test.each(rows)('%s', (_name, bytes) => expect(decodeText(bytes)).toBe(TEXT))
})

test('invalid UTF-8 becomes the replacement character', () => {
  expect(decodeText(Buffer.from('Büro', 'latin1'))).toBe('B\ufffdro')
  expect(decodeText(new Uint8Array())).toBe('')
})

test('invisible characters are escaped in messages', () => {
  expect(escapeInvisible('/etc/d\u200bpr\u00a0/Büro – x\ufffd')).toBe(String.raw`/etc/d\u200bpr\u00a0/Büro – x\ufffd`)
})

test.each(['h\u200b1', '\u202eh1', 'h1\u00ad', 'h\ufe0f1', 'h1\u3164', '\u2800h1', ' h1', 'ｈ１', 'h\u{e0041}1'])(
  '%j looks like h1',
  (text) => {
    expect(stripInvisible(text)).toBe('h1')
    if (text !== 'ｈ１' && text !== ' h1') expect(escapeInvisible(text)).toMatch(/^[\x20-\x7e]+$/u)
  },
)
