/**
 * The legitimate client in a flood benchmark. It transfers data continuously on established flows and keeps opening new
 * connections. Started by flood.ts.
 */
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { connect } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { serve } from '../child.ts'
import { pattern } from '../../harness/packets.ts'
import { SERVICE_PORT } from '../../spec.ts'

export interface LoadOutcome {
  flows: { host: string; intact: boolean; bytes: number; error: string }[]
  /** Response times of the new connections that succeeded, and errors of the others. */
  openedMs: number[]
  failures: string[]
}

/** An established flow sends one chunk in each interval. A new connection sends a single small one. */
const FLOW = { chunkBytes: 16_384, intervalMs: 50, timeoutMs: 60_000 }
const NEW_CONNECTION = { chunkBytes: 1_000, intervalMs: 0, timeoutMs: 15_000 }
const OPEN_EVERY_MS = 100

/** Connects and waits for the server's name. @returns a function that sends the data and verifies the server's hash */
async function open(host: string, { chunkBytes, intervalMs, timeoutMs }: typeof FLOW, chunks: number) {
  const [body, bytes, sent] = [pattern(chunkBytes), chunkBytes * chunks, createHash('sha256')]
  const socket = connect({ host, port: SERVICE_PORT, noDelay: true })
  let response = ''
  let error = ''
  socket.on('data', (data: Buffer) => (response += data.toString()))
  socket.on('error', (cause: NodeJS.ErrnoException) => (error = cause.code ?? cause.message))
  socket.setTimeout(timeoutMs, () => socket.destroy(new Error('timeout')))
  const closed = once(socket, 'close').catch(() => undefined)
  socket.write(`${bytes}\n`)
  while (!response.includes('\n') && !socket.destroyed) await sleep(2)
  return async (): Promise<LoadOutcome['flows'][number]> => {
    for (let i = 0; i < chunks && !socket.destroyed; i++) {
      sent.update(body)
      if (!socket.write(body)) await Promise.race([once(socket, 'drain').catch(() => undefined), closed])
      if (intervalMs > 0) await sleep(intervalMs)
    }
    await closed
    const [server = '', hash = ''] = response.split('\n')
    return { host: server, intact: hash === sent.digest('hex'), bytes, error }
  }
}

async function openRepeatedly(host: string, seconds: number): Promise<Omit<LoadOutcome, 'flows'>> {
  const outcome = { openedMs: [] as number[], failures: [] as string[] }
  const attempt = async (): Promise<void> => {
    const startedMs = performance.now()
    const { intact, error } = await (await open(host, NEW_CONNECTION, 1))()
    if (intact) outcome.openedMs.push(performance.now() - startedMs)
    else outcome.failures.push(error || 'no response')
  }
  const attempts: Promise<void>[] = []
  const untilMs = performance.now() + seconds * 1_000
  for (; performance.now() < untilMs; await sleep(OPEN_EVERY_MS)) attempts.push(attempt())
  await Promise.all(attempts)
  return outcome
}

let outcome: Promise<LoadOutcome> | undefined

const client = {
  /** Returns when all flows are established. */
  async start(host: string, flowCount: number, seconds: number): Promise<void> {
    const chunks = Math.ceil((seconds * 1_000) / FLOW.intervalMs)
    const senders = await Promise.all(Array.from({ length: flowCount }, () => open(host, FLOW, chunks)))
    const flows = Promise.all(senders.map((send) => send()))
    outcome = openRepeatedly(host, seconds).then(async (opened) => ({ flows: await flows, ...opened }))
  },
  finish: () => outcome!,
}
export type FloodClient = typeof client
serve(client)
