/**
 * Terminates or hangs a worker thread of the daemon in this network namespace, through the daemon's inspector port:
 * `node harm-worker-main.ts end|hang`. The main thread keeps running.
 */
import { setTimeout as sleep } from 'node:timers/promises'

const INSPECTOR = 'http://127.0.0.1:9229/json/list'
const OPEN_WITHIN_MS = 60_000
const HANG_MS = 60_000

const EXPRESSIONS = {
  end: 'process.exit(1)',
  hang: `Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ${HANG_MS})`,
}

interface Message {
  id?: number
  method?: string
  params?: { sessionId?: string; message?: string }
  error?: { message: string }
}

async function debuggerUrl(): Promise<string> {
  const deadline = performance.now() + OPEN_WITHIN_MS
  for (;;) {
    try {
      const list = (await (await fetch(INSPECTOR)).json()) as { webSocketDebuggerUrl: string }[]
      return list[0]!.webSocketDebuggerUrl
    } catch (error) {
      if (performance.now() > deadline) throw error
      await sleep(20)
    }
  }
}

const how = process.argv[2] === 'hang' ? 'hang' : 'end'
const socket = new WebSocket(await debuggerUrl())
const send = (id: number, method: string, params: object) => socket.send(JSON.stringify({ id, method, params }))
const worker = await new Promise<string>((resolve, reject) => {
  socket.addEventListener('open', () => send(1, 'NodeWorker.enable', { waitForDebuggerOnStart: false }))
  socket.addEventListener('error', () => reject(new Error('no connection to the inspector')))
  socket.addEventListener('message', (event) => {
    const message = JSON.parse(String(event.data)) as Message
    if (message.error !== undefined) reject(new Error(message.error.message))
    if (message.method === 'NodeWorker.attachedToWorker') resolve(message.params!.sessionId!)
  })
})
const evaluate = { id: 1, method: 'Runtime.evaluate', params: { expression: EXPRESSIONS[how] } }
send(2, 'NodeWorker.sendMessageToWorker', { sessionId: worker, message: JSON.stringify(evaluate) })
// The awaited answer says that the message was passed on; the expression itself may never return.
await new Promise<void>((resolve) =>
  socket.addEventListener('message', (event) => {
    if ((JSON.parse(String(event.data)) as Message).id === 2) resolve()
  }),
)
await sleep(200)
process.exit(0)
