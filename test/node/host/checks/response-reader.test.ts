/** The web check's HTTP parser. */
import { get } from 'node:http'
import { duplexPair } from 'node:stream'
import { expect, it } from 'vitest'
import { ResponseReader } from '../../../../node/host/checks/response-reader.ts'

const OK = 'HTTP/1.1 200 OK\r\n'

it.each<[string, string, string, number?]>([
  ['a length', `${OK}Content-Length: 2\r\n\r\nok`, 'complete', 200],
  ['a short body', `${OK}content-length:3\r\n\r\nok`, 'partial', 200],
  ['chunks', `${OK}Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n`, 'complete', 200],
  ['only the last chunk', `${OK}Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n`, 'complete', 200],
  ['no length and no reason', 'HTTP/1.0 503\r\n\r\nbusy', 'partial', 503],
  ['early hints', 'HTTP/1.1 103 A\r\nLink: b\r\n\r\nHTTP/1.1 204 C\r\n\r\n', 'complete', 204],
  ['a long body', `${OK}\r\n${'a'.repeat(70_000)}`, 'cut', 200],
  ['a long head', `${OK}A: ${'a'.repeat(17_000)}`, 'not-http'],
  ['endless hints', 'HTTP/1.1 103 A\r\n\r\n'.repeat(1_000), 'not-http'],
  ['bare line feeds', 'HTTP/1.1 200 OK\n\n', 'not-http'],
  ['a malformed field', `${OK}a b: c\r\n\r\n`, 'not-http'],
  ['another protocol', '220 ', 'not-http'],
])('reads a response with %s, whole and in pieces', (_, text, expected, status) => {
  for (const size of [text.length, Math.ceil(text.length / 100)]) {
    const reader = new ResponseReader()
    let progress = 'partial'
    for (let at = 0; at < text.length && progress === 'partial'; at += size)
      progress = reader.read(text.slice(at, at + size))
    expect([progress, reader.head?.status]).toEqual([expected, status])
  }
})

const LINES = [
  'HTTP/0.9 200',
  'HTTP/2.0 200 ',
  'HTTP/1.2 200',
  'HTTP/2 200',
  'RTSP/1.0 400',
  'ICE/1.0 200',
  'HTTP/1.1 2000',
]
const LENGTHS = ['', '-1', '+1', '1, 1', '01 ', '1\t', '1\r\nContent-Length: 1', '1\r\nTransfer-Encoding: chunked']
const FIELDS = ['A:', 'A: ü\tb', 'A: \0', 'A: \u007f', 'A: b\rc', 'A: b\r\n c', 'A : b', ': b', 'Transfer-Encoding: a']

it.each([
  ...LINES.map((line) => `${line}\r\n\r\n`),
  ...LENGTHS.map((length) => `${OK}Content-Length: ${length}\r\n\r\n`),
  ...FIELDS.map((field) => `${OK}${field}\r\n\r\n`),
  `\r\n${OK}\r\n`,
  `${OK}no empty line\r\n`,
  `${OK}A: b\r\n`,
])('agrees with node:http on %j', async (text) => {
  const [client, server] = duplexPair()
  const expected = await new Promise((resolve) => {
    server.once('data', () => server.end(text, 'latin1'))
    get({ createConnection: () => client }, ({ statusCode }) => resolve(statusCode)).on('error', ({ message }) =>
      resolve(message.startsWith('Parse Error') ? 'not-http' : 'partial'),
    )
  })
  const reader = new ResponseReader()
  const progress = reader.read(text)
  expect(reader.head?.status ?? progress).toBe(expected)
})
