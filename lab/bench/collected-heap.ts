/**
 * Measures heap usage after a forced garbage collection, either for every isolate of this process or for the main
 * thread of a running daemon.
 *
 * A datapath worker never returns to its event loop, so this process queries it through the inspector. The evaluated
 * code runs as an interrupt between two statements of the packet loop. The inspector's `collectGarbage` is unsuitable
 * because it waits for the event loop. A heap snapshot also collects, but leaves behind tables larger than the heap. To
 * verify each collection, a few megabytes are allocated first and must be gone afterwards.
 *
 * A daemon must have been started with the inspector enabled. Its worker cannot be queried, so the worker's heap shows
 * up only in resident memory.
 */
import { once } from 'node:events'
import { Session } from 'node:inspector'
import { setFlagsFromString } from 'node:v8'
import type { Lab } from '../lab.ts'

export interface IsolateHeap {
  /** JavaScript heap in use after the collection; and memory of array buffers, which lies outside, bytes. */
  usedBytes: number
  bufferBytes: number
  /** Heap in use before the collection, with what was planted. */
  plantedBytes: number
}

/** Smallest number of bytes that are planted, whatever a word takes. */
export const PLANTED_BYTES_MIN = 8e6
const PLANT = 'globalThis.planted = Array.from({ length: 250000 }, () => [0]); 0'
const DROP = 'globalThis.planted = undefined; 0'
/** Collects twice: what a finalizer keeps goes with the second collection. */
const COLLECT = { method: 'Runtime.evaluate', params: { expression: 'gc(); gc(); 0' } }
const ANSWER_MS = 120_000

interface Answer {
  result?: { exceptionDetails?: { text: string }; usedSize?: number; backingStorageSize?: number }
  error?: { message: string }
}

type Ask = (method: string, params?: object) => Promise<Answer>

/** Allows forced collections. Must be called before the worker is started, which has no `gc` otherwise. */
export function allowCollection(): void {
  setFlagsFromString('--expose-gc')
}

export class IsolateHeaps {
  readonly #session = new Session()
  readonly #pending = new Map<number, (answer: Answer) => void>()
  #workerSession: string | undefined
  #asked = 0

  /** Opens a session with the worker, which must be running and the only one. */
  async open(): Promise<void> {
    const session = this.#session
    session.connect()
    session.on('NodeWorker.receivedMessageFromWorker', ({ params }) => {
      const answer = JSON.parse(params.message) as Answer & { id: number }
      this.#pending.get(answer.id)?.(answer)
    })
    const attached = once(session, 'NodeWorker.attachedToWorker')
    session.post('NodeWorker.enable', { waitForDebuggerOnStart: false })
    const [{ params }] = (await attached) as [{ params: { sessionId: string } }]
    this.#workerSession = params.sessionId
  }

  /** Heap of this thread, whose context is older than `gc`, but which has an event loop. */
  async main(): Promise<IsolateHeap> {
    return collected((method, params) => this.#askMain(method, params), { method: 'HeapProfiler.collectGarbage' })
  }

  async worker(): Promise<IsolateHeap> {
    return collected((method, params) => this.#askWorker(method, params), COLLECT)
  }

  #askMain(method: string, params: object = {}): Promise<Answer> {
    return new Promise((resolve) => {
      this.#session.post(method, params, (error, result) =>
        resolve(error === null ? { result: result ?? {} } : { error }),
      )
    })
  }

  #askWorker(method: string, params: object = {}): Promise<Answer> {
    const id = ++this.#asked
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => reject(new Error(`the worker did not respond to ${method}`)), ANSWER_MS)
      this.#pending.set(id, (answer) => {
        clearTimeout(timer)
        this.#pending.delete(id)
        resolve(answer)
      })
      const message = JSON.stringify({ id, method, params })
      this.#session.post('NodeWorker.sendMessageToWorker', { sessionId: this.#workerSession!, message })
    })
  }
}

async function collected(ask: Ask, collect: { method: string; params?: object }): Promise<IsolateHeap> {
  const run = async (method: string, params?: object): Promise<NonNullable<Answer['result']>> => {
    const { result, error } = await ask(method, params)
    const problem = error?.message ?? result?.exceptionDetails?.text
    if (problem !== undefined) throw new Error(`${method} ${JSON.stringify(params)}: ${problem}`)
    return result!
  }
  await run('Runtime.evaluate', { expression: PLANT })
  const { usedSize: plantedBytes } = await run('Runtime.getHeapUsage')
  await run('Runtime.evaluate', { expression: DROP })
  await run(collect.method, collect.params)
  const { usedSize, backingStorageSize } = await run('Runtime.getHeapUsage')
  return { usedBytes: usedSize!, bufferBytes: backingStorageSize!, plantedBytes: plantedBytes! }
}

/** Wrapper for `Lab.startDaemon` that gives a daemon an inspector, on the loopback of its namespace. */
export const INSPECTED = ['env', 'NODE_OPTIONS=--inspect'] as const

const ASK_DAEMON = `
const until = Date.now() + 10_000
let targets
for (;;) {
  try { targets = await (await fetch('http://127.0.0.1:9229/json/list')).json(); break }
  catch (error) { if (Date.now() > until) throw error; await new Promise((resolve) => setTimeout(resolve, 100)) }
}
const socket = new WebSocket(targets[0].webSocketDebuggerUrl)
await new Promise((resolve, reject) => { socket.onopen = resolve; socket.onerror = reject })
let id = 0
const ask = (method, params) => new Promise((resolve) => {
  const mine = ++id
  socket.addEventListener('message', ({ data }) => { const said = JSON.parse(data); if (said.id === mine) resolve(said.result) })
  socket.send(JSON.stringify({ id: mine, method, params }))
})
for (let i = 0; i < 3; i++) await ask('HeapProfiler.collectGarbage')
const { usedSize } = await ask('Runtime.getHeapUsage')
console.log(usedSize)
process.exit()
`

/** @param host whose daemon was started as `INSPECTED` */
export async function collectedHeapMiB(lab: Lab, host: string): Promise<number> {
  const argv = [process.execPath, '--input-type=module', '-e', ASK_DAEMON]
  const { code, stdout, stderr } = await lab.exec(host, argv, { timeoutMs: 30_000 })
  if (code !== 0) throw new Error(`cannot measure the heap of ${host}: ${stderr.trim()}`)
  return Number(stdout) / 2 ** 20
}
