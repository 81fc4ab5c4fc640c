/** Starts a packet thread (worker.ts), and wakes it through an eventfd, because a message does not interrupt poll(2). */
import { Worker } from 'node:worker_threads'
import { HostError } from '../../system/errors.ts'
import * as libc from '../../system/linux/libc.ts'
import type { WorkerSetup, WorkerThread } from './worker-link.ts'

export interface ThreadSetup extends WorkerSetup {
  /** eventfd that wakes the worker when a message is queued. */
  wakeFd: number
}

/** The worker's entry file: .ts in a checkout and .js in a build. Type stripping does not rewrite URLs. */
const WORKER_URL = new URL(import.meta.url.endsWith('.ts') ? './worker.ts' : './worker.js', import.meta.url)

/** The 64-bit value 1, which is written to the eventfd. */
const wakeValue = new libc.NativeMemory(8)
wakeValue.view.setUint32(0, 1, true)

/** @throws HostError E_ENGINE */
export function startThread(setup: WorkerSetup): WorkerThread {
  let wakeFd = libc.eventfd(0, libc.O_NONBLOCK | libc.O_CLOEXEC)
  if (wakeFd < 0) {
    throw new HostError(
      'E_ENGINE',
      `eventfd: ${libc.describeErrno(libc.errno())}`,
      'Raise the open file limit (ulimit -n, LimitNOFILE).',
    )
  }
  const { index } = setup
  const worker = new Worker(WORKER_URL, {
    workerData: { ...setup, wakeFd } satisfies ThreadSetup,
    name: index === 0 ? 'dpr-tun' : `dpr-tun-${index}`,
  })
  worker.once('exit', () => {
    libc.close(wakeFd)
    wakeFd = -1
  })
  return {
    events: worker,
    post(message, transfer) {
      worker.postMessage(message, transfer)
      if (wakeFd >= 0) libc.write(wakeFd, wakeValue.address, 8)
    },
    terminate: () => void worker.terminate(),
  }
}
