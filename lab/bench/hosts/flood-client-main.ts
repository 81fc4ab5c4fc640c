/**
 * The legitimate client in a flood benchmark. It transfers data continuously on established flows and keeps opening new
 * connections. Usage: `node flood-client-main.ts '{"address": …}'`. Prints "ready" once all flows are established, and
 * one JSON line at the end.
 */
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { pattern } from '../../harness/packets.ts'

export interface LoadOrder {
  address: string
  port: number
  flows: number
  /** Size of a chunk of each flow, and the time from one to the next. */
  chunkBytes: number
  chunkEveryMs: number
  /** Time between new connections; 0: none. */
  openEveryMs: number
  seconds: number
}

export interface LoadOutcome {
  flows: { host: string; intact: boolean; bytes: number; error: string }[]
  /** New connections: how long each took to its answer, ms; and what went wrong with the others. */
  openedMs: number[]
  failures: string[]
}

const CONNECT_TIMEOUT_MS = 15_000
const END_TIMEOUT_MS = 60_000

async function talk(order: LoadOrder, bytes: number, chunks: number, started: () => void, atOnce: boolean) {
  const body = pattern(bytes)
  const sent = createHash('sha256')
  const socket: Socket = connect({ host: order.address, port: order.port })
  socket.setNoDelay(true)
  let said = ''
  let error = ''
  socket.on('data', (data: Buffer) => (said += data.toString()))
  socket.on('error', (cause: NodeJS.ErrnoException) => (error = cause.code ?? cause.message))
  socket.setTimeout(atOnce ? CONNECT_TIMEOUT_MS : END_TIMEOUT_MS, () => socket.destroy(new Error('timeout')))
  const closed = once(socket, 'close').catch(() => undefined)
  socket.write(`${bytes * chunks}\n`)
  const isOver = (): boolean => error !== '' || socket.destroyed
  while (!said.includes('\n') && !isOver()) await sleep(2)
  started()
  for (let i = 0; i < chunks && !isOver(); i++) {
    sent.update(body)
    if (!socket.write(body)) await Promise.race([once(socket, 'drain').catch(() => undefined), closed])
    if (!atOnce) await sleep(order.chunkEveryMs)
  }
  await closed
  const [host = '', hash = ''] = said.split('\n')
  return { host, intact: hash === sent.digest('hex'), bytes: bytes * chunks, error }
}

async function open(order: LoadOrder, outcome: LoadOutcome): Promise<void> {
  const fromMs = performance.now()
  const { intact, error } = await talk(order, 1_000, 1, () => undefined, true)
  if (intact) outcome.openedMs.push(performance.now() - fromMs)
  else outcome.failures.push(error === '' ? 'no response' : error)
}

async function run(order: LoadOrder): Promise<LoadOutcome> {
  const chunks = Math.ceil((order.seconds * 1_000) / order.chunkEveryMs)
  let standing = 0
  const begun = Promise.withResolvers<void>()
  const started = (): void => {
    if (++standing === order.flows) begun.resolve()
  }
  const flows = Array.from({ length: order.flows }, () => talk(order, order.chunkBytes, chunks, started, false))
  await begun.promise
  process.stdout.write('ready\n')
  const outcome: LoadOutcome = { flows: [], openedMs: [], failures: [] }
  const halfOpen: Promise<void>[] = []
  const untilMs = performance.now() + order.seconds * 1_000
  while (order.openEveryMs > 0 && performance.now() < untilMs) {
    halfOpen.push(open(order, outcome))
    await sleep(order.openEveryMs)
  }
  outcome.flows = await Promise.all(flows)
  await Promise.all(halfOpen)
  return outcome
}

const outcome = await run(JSON.parse(process.argv[2]!) as LoadOrder)
process.stdout.write(`${JSON.stringify(outcome)}\n`)
process.exit()
