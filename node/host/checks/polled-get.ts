/**
 * A plain HTTP request of the `web` check, for a server that responds within milliseconds. One or two polls then cost
 * far less than a Node.js socket.
 */
import * as libc from '../../../system/linux/libc.ts'
import { connectVerdict } from './check-basics.ts'
import { ADDRESS_BYTES, errnoName, openTcpSocket, socketAddress } from './half-open-check.ts'
import { markLocal } from './local-socket.ts'
import { ResponseReader } from './response-reader.ts'
import { requestText, type WebReply, type WebRequest } from './web-connection.ts'

/** No verdict waits for the body, which may be an endless stream. */
const POLL_MS_MAX = { head: 32, body: 1_000 }
const BUFFER_BYTES = 16_384

const memory = new libc.NativeMemory(BUFFER_BYTES)
const buffer = Buffer.from(memory.bytes.buffer, memory.bytes.byteOffset, BUFFER_BYTES)

/** Behaves like `WebConnection.get` on a new connection. */
export function polledGet(request: WebRequest): Promise<WebReply> {
  const { endpoints, port, timeoutMs, signal } = request
  const { promise, resolve } = Promise.withResolvers<WebReply>()
  const reader = new ResponseReader()
  const endMs = performance.now() + timeoutMs
  let unsent = requestText(request, false)
  const fd = openTcpSocket(endpoints.address)
  const end = (head: WebReply['head'], code?: string): void => {
    if (fd >= 0) libc.close(fd)
    resolve({
      head,
      verdict: code === undefined ? undefined : connectVerdict(Object.assign(new Error(code), { code })),
    })
  }
  const poll = (pauseMs: number): void => {
    for (;;) {
      // send(2) also reports the outcome of the TCP handshake.
      const bytes =
        unsent === ''
          ? libc.recvfrom(fd, memory.address, BUFFER_BYTES, 0, 0, 0)
          : libc.send(fd, memory.address, buffer.write(unsent, 'latin1'), 0)
      if (bytes < 0) break
      if (bytes === 0) return end('closed')
      const progress = unsent === '' ? reader.read(buffer.toString('latin1', 0, bytes)) : 'partial'
      unsent = unsent.slice(bytes)
      if (reader.head) resolve({ head: reader.head })
      if (progress !== 'partial') return end('not-http')
    }
    const code = errnoName()
    if (code !== 'EAGAIN') end('closed', code)
    else if (signal.aborted || performance.now() >= endMs) end('timeout')
    else if (reader.head) setTimeout(poll, pauseMs, Math.min(POLL_MS_MAX.body, 2 * pauseMs)).unref()
    else setTimeout(poll, pauseMs, Math.min(POLL_MS_MAX.head, 2 * pauseMs))
  }
  if (fd >= 0) markLocal(fd)
  const isBound = fd >= 0 && libc.bind(fd, socketAddress(endpoints.localAddress, 0), ADDRESS_BYTES) === 0
  const code =
    isBound && libc.connect(fd, socketAddress(endpoints.address, port), ADDRESS_BYTES) === 0 ? '' : errnoName()
  if (code === '' || code === 'EINPROGRESS') poll(1)
  else end('closed', code)
  return promise
}
