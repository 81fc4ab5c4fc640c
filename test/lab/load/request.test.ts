/** Tests HTTP response parsing with arbitrary chunk boundaries. */
import { once } from 'node:events'
import { createServer, type AddressInfo } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { AnswerReader, getOnce, requestOnce } from '../../../lab/load/request.ts'

const ANSWER = 'HTTP/1.1 200 OK\r\nDate: today\r\nX-Dpr-Host: h3\r\nContent-Length: 5\r\n\r\nhello'

test('a response may be split into two chunks at any offset', () => {
  for (let cut = 0; cut <= ANSWER.length; cut++) {
    const answer = new AnswerReader()
    for (const piece of [ANSWER.slice(0, cut), ANSWER.slice(cut)]) answer.read(Buffer.from(piece))
    expect([answer.host, answer.fault()], `cut at ${cut}`).toEqual(['h3', undefined])
  }
})

test.each([
  ['nothing at all', '', 'truncated'],
  ['unterminated headers', ANSWER.slice(0, 40), 'truncated'],
  ['a body that is too short', ANSWER.slice(0, -1), 'truncated'],
  ['a refusal', ANSWER.replace('200 OK', '503 No'), 'status-503'],
  ['another protocol', `${'x'.repeat(100)}\r\n\r\n`, 'truncated'],
  ['a response delimited by connection close', 'HTTP/1.0 200 OK\r\n\r\nhello', undefined],
])('%s', (_, text, fault) => {
  const answer = new AnswerReader()
  answer.read(Buffer.from(text))
  expect(answer.fault()).toBe(fault)
})

const wait = new AbortController().signal

async function serverThat(answers: (write: (text: string) => void, end: () => void) => void): Promise<number> {
  const server = createServer((socket) => {
    socket.on('error', () => undefined)
    socket.once('data', () =>
      answers(
        (text) => socket.write(text),
        () => socket.end(),
      ),
    )
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void server.close())
  return (server.address() as AddressInfo).port
}

test('over real connections: success, truncation, timeout, refusal and abort', async () => {
  const get = (port: number, timeoutMs: number, abort = wait) =>
    getOnce({ address: '127.0.0.1', port, path: '/', timeoutMs }, abort)
  const whole = await serverThat((write, end) => (write(ANSWER), end()))
  expect(await get(whole, 10_000)).toEqual({ ok: true, host: 'h3' })
  const half = await serverThat((write, end) => (write(ANSWER.slice(0, -2)), end()))
  expect(await get(half, 10_000)).toEqual({ ok: false, kind: 'truncated', host: 'h3' })
  const silent = await serverThat(() => undefined)
  expect(await get(silent, 50)).toEqual({ ok: false, kind: 'timeout', host: null })
  expect(await get(silent, 10_000, AbortSignal.timeout(50))).toEqual({ ok: false, kind: 'stopped', host: null })
  expect(await get(1, 10_000)).toEqual({ ok: false, kind: 'ECONNREFUSED', host: null })
})

test('a request that is reset before the response reports its client port', async () => {
  let clientPort: number | undefined
  const server = createServer((socket) => {
    clientPort = socket.remotePort
    socket.once('data', () => socket.resetAndDestroy())
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void server.close())
  const url = new URL(`http://127.0.0.1:${(server.address() as AddressInfo).port}/`)
  const outcome = await requestOnce(url, 120_000, wait)
  expect(outcome).toEqual({ ok: false, kind: 'ECONNRESET', host: null, clientPort })
})
