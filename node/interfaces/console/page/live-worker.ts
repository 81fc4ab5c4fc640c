/**
 * Shared worker that reads one update stream and forwards it to all console tabs. The tabs share a stream because a
 * browser allows only six connections per host. live.ts has the code that runs in each tab.
 */
import type { LiveJson } from '../../../base/schema/cluster-api.ts'
import { clusterStates, Refused } from './api-client.ts'

/**
 * Messages from a tab. `listen` subscribes with a valid token. `here` is a periodic heartbeat, because the worker is
 * not notified when a tab closes.
 */
export type ToLiveWorker = { type: 'listen'; token: string | null } | { type: 'here' } | { type: 'stop' }
export type FromLiveWorker = { type: 'live'; live: LiveJson } | { type: 'ended'; status: number; message: string }

/** The worker treats a tab as closed after this long without a heartbeat (three heartbeat intervals). */
const GONE_MS = 45_000
/** The worker treats the stream as stale after this long without an update. The daemon sends an update every second. */
const STREAM_TIMEOUT_MS = 5_000

/** Time of each tab's last message. */
const windows = new Map<MessagePort, number>()
let reading: { token: string | null; stop: AbortController } | undefined
/** The latest cluster state, including events. `latestMs` is its arrival time. */
let latest: LiveJson | undefined
let latestMs = 0

function broadcast(message: FromLiveWorker): void {
  for (const [port, heardMs] of windows) {
    if (Date.now() - heardMs > GONE_MS) windows.delete(port)
    else port.postMessage(message)
  }
}

async function read(token: string | null): Promise<void> {
  reading?.stop.abort()
  const mine = { token, stop: new AbortController() }
  reading = mine
  latestMs = Date.now()
  let ended: FromLiveWorker = { type: 'ended', status: 0, message: 'the daemon closed the connection' }
  try {
    for await (const live of clusterStates(token, mine.stop.signal)) {
      latest = { ...live, events: live.events ?? latest?.events ?? [] }
      latestMs = Date.now()
      broadcast({ type: 'live', live })
      if (windows.size === 0) break
    }
  } catch (error) {
    const status = error instanceof Refused ? error.status : 0
    ended = { type: 'ended', status, message: error instanceof Error ? error.message : String(error) }
  }
  mine.stop.abort()
  // A newer stream has replaced this one.
  if (reading !== mine) return
  reading = undefined
  latest = undefined
  broadcast(ended)
  windows.clear()
}

function onMessage(port: MessagePort, message: ToLiveWorker): void {
  if (message.type === 'stop') {
    windows.delete(port)
    if (windows.size === 0) reading?.stop.abort()
    return
  }
  if (message.type === 'here' && !windows.has(port)) return
  windows.set(port, Date.now())
  if (message.type === 'here') return
  const isAlive = reading?.token === message.token && Date.now() - latestMs < STREAM_TIMEOUT_MS
  if (!isAlive) void read(message.token)
  else if (latest !== undefined) port.postMessage({ type: 'live', live: latest } satisfies FromLiveWorker)
}

addEventListener('connect', (event) => {
  const [port] = (event as MessageEvent).ports
  port!.addEventListener('message', ({ data }: MessageEvent<ToLiveWorker>) => onMessage(port!, data))
  port!.start()
})
