import { expect, test } from 'vitest'
import { responseExcerpt } from '../../../../node/host/checks/response-excerpt.ts'

const BLOCKED = "Host '10.1.0.1' is blocked because of many connection errors; unblock with 'mariadb-admin flush-hosts'"

test.each([
  ['a line', Buffer.from('-ERR no\r\n'), '"-ERR no\\r\\n"'],
  ['UTF-8', Buffer.from('überlastet'), '"überlastet"'],
  ['UTF-8 that is cut within a character', Buffer.from('忙'.repeat(70)), `"${'忙'.repeat(66)}"…`],
  ['a MySQL error', Buffer.from(`i\0\0\0\xffi\x04${BLOCKED}`, 'latin1'), `"i·i·${BLOCKED}"`],
  ['terminal controls', Buffer.from('not available\x1b[2J\x9b\u202e'), '"not available·[2J·"'],
  ['binary data', Buffer.from('4450818200010000', 'hex'), 'hex 4450818200010000'],
  ['long binary data', Buffer.alloc(33), `hex ${'00'.repeat(32)}…`],
])('%s', (_, response, text) => {
  expect(responseExcerpt(response)).toBe(text)
})
