/** Provides cluster state updates to one tab, from the shared worker (live-worker.ts) or from a direct stream. */
import type { LiveJson } from '../../../base/schema/cluster-api.ts'
import { clusterStates, Refused } from './api-client.ts'
import type { FromLiveWorker, ToLiveWorker } from './live-worker.ts'

const HERE_MS = 15_000
const WORKER = '/interfaces/console/page/live-worker.ts'

/** Whether this tab uses a direct stream, because shared workers are unsupported or failed to start. */
let isAlone = typeof SharedWorker === 'undefined'

/**
 * @param version the daemon's version, so that tabs from before an upgrade use a separate worker
 * @throws Refused, or Error with a user-facing message
 */
export async function* liveClusterStates(
  version: string,
  token: string | null,
  signal: AbortSignal,
): AsyncGenerator<LiveJson, void> {
  if (!isAlone) {
    try {
      yield* shared(version, token, signal)
    } catch (error) {
      // A browser sends the login credentials for the reverse proxy only with requests from tabs, not from workers. If
      // the worker gets a 401, this tab therefore opens its own stream.
      if (token !== null || !(error instanceof Refused) || error.status !== 401) throw error
      isAlone = true
    }
  }
  yield* clusterStates(token, signal)
}

async function* shared(version: string, token: string | null, signal: AbortSignal): AsyncGenerator<LiveJson, void> {
  const worker = new SharedWorker(WORKER, { type: 'module', name: `dpr ${version}` })
  const received: FromLiveWorker[] = []
  let wake = (): void => undefined
  const take = (message: FromLiveWorker): void => {
    received.push(message)
    wake()
  }
  worker.port.addEventListener('message', ({ data }: MessageEvent<FromLiveWorker>) => take(data))
  worker.addEventListener('error', () => {
    isAlone = true
    take({ type: 'ended', status: 0, message: 'the shared worker failed to start' })
  })
  const post = (message: ToLiveWorker): void => worker.port.postMessage(message)
  const leave = (): void => post({ type: 'stop' })
  const here = setInterval(() => post({ type: 'here' }), HERE_MS)
  const abort = (): void => wake()
  signal.addEventListener('abort', abort)
  addEventListener('pagehide', leave)
  worker.port.start()
  post({ type: 'listen', token })
  try {
    for (;;) {
      signal.throwIfAborted()
      const message = received.shift()
      if (message === undefined) {
        await new Promise<void>((resolve) => {
          wake = resolve
        })
      } else if (message.type === 'live') yield message.live
      else if (message.status > 0) throw new Refused(message.status, message.message)
      else throw new Error(message.message)
    }
  } finally {
    clearInterval(here)
    signal.removeEventListener('abort', abort)
    removeEventListener('pagehide', leave)
    leave()
    worker.port.close()
  }
}
