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
import { Session } from 'node:inspector/promises'
import { setFlagsFromString } from 'node:v8'
import { runOn } from './labs.ts'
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
const RESPONSE_MS = 120_000

type Result = { exceptionDetails?: { text: string }; usedSize?: number; backingStorageSize?: number }
type Post = (method: string, params?: object) => Promise<Result>

/** Allows forced collections. Must be called before the worker is started, which has no `gc` otherwise. */
export function allowCollection(): void {
  setFlagsFromString('--expose-gc')
}

/** Connects to the worker, which must be running and the only one. @returns a function that measures both isolates */
export async function inspectIsolates(): Promise<() => Promise<Record<'main' | 'worker', IsolateHeap>>> {
  const session = new Session()
  session.connect()
  const attached = once(session, 'NodeWorker.attachedToWorker')
  await session.post('NodeWorker.enable', { waitForDebuggerOnStart: false })
  const [{ params: worker }] = (await attached) as [{ params: { sessionId: string } }]
  const toMain: Post = async (method, params) => (await session.post(method, params)) as unknown as Result
  // Requests are sequential and no notifications are enabled, so the next message is the response.
  const toWorker: Post = async (method, params) => {
    const received = once(session, 'NodeWorker.receivedMessageFromWorker', { signal: AbortSignal.timeout(RESPONSE_MS) })
    const message = JSON.stringify({ id: 1, method, params })
    await session.post('NodeWorker.sendMessageToWorker', { sessionId: worker.sessionId, message })
    const [{ params: response }] = (await received) as [{ params: { message: string } }]
    const { result, error } = JSON.parse(response.message) as { result: Result; error?: { message: string } }
    if (error !== undefined) throw new Error(`${method}: ${error.message}`)
    return result
  }
  return async () => ({
    // The main thread's context predates `gc`, but it has an event loop.
    main: await collected(toMain, () => toMain('HeapProfiler.collectGarbage')),
    // The second collection frees what finalizers kept.
    worker: await collected(toWorker, () => evaluate(toWorker, 'gc(); gc(); 0')),
  })
}

async function evaluate(post: Post, expression: string): Promise<void> {
  const { exceptionDetails } = await post('Runtime.evaluate', { expression })
  if (exceptionDetails !== undefined) throw new Error(`${expression}: ${exceptionDetails.text}`)
}

async function collected(post: Post, collect: () => Promise<unknown>): Promise<IsolateHeap> {
  await evaluate(post, PLANT)
  const { usedSize: plantedBytes } = await post('Runtime.getHeapUsage')
  await evaluate(post, DROP)
  await collect()
  const { usedSize, backingStorageSize } = await post('Runtime.getHeapUsage')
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
  return Number(await runOn(lab, host, [process.execPath, '--input-type=module', '-e', ASK_DAEMON])) / 2 ** 20
}
