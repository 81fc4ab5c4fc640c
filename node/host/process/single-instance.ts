/**
 * Allows only one daemon per network namespace, because two daemons would steer the same frames to different devices.
 * The lock is an abstract Unix socket (unix(7)). It is scoped to the network namespace, and the kernel releases it when
 * the process exits, so it never goes stale.
 */
import { connect, createServer } from 'node:net'
import { readTextOr } from '../../../system/files/optional-file.ts'
import { startTicksOf } from '../../../system/linux/process-start.ts'
import { NodeError, errnoOf } from '../../base/errors.ts'

const LOCK_NAME = 'dpr-node'

export interface SingleInstance {
  /** Releases the lock. Idempotent. */
  release(): Promise<void>
}

/**
 * Acquires the lock until `release` is called or the process exits. The lock does not keep the process alive.
 * @throws NodeError E_ALREADY_RUNNING
 */
export async function acquireSingleInstance(name = LOCK_NAME): Promise<SingleInstance & AsyncDisposable> {
  const server = createServer((socket) => socket.destroy())
  await new Promise<void>((resolve, reject) => {
    server.once('error', (error) => reject(lockError(error, name)))
    server.listen({ path: `\0${name}` }, resolve)
  })
  server.unref()
  const release = () => new Promise<void>((resolve) => server.close(() => resolve()))
  return { release, [Symbol.asyncDispose]: release }
}

/** Whether a daemon is running in this network namespace, including one that is starting or shutting down. */
export function isInstanceAlive(name = LOCK_NAME): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ path: `\0${name}` })
    socket.once('connect', () => {
      socket.destroy()
      resolve(true)
    })
    // Any other error, such as a full listen queue, means that a process holds the socket.
    socket.once('error', (error) => resolve(errnoOf(error) !== 'ECONNREFUSED'))
  })
}

/**
 * Returns a check of whether a daemon's process still runs. Its id means nothing in another PID namespace, where the
 * check uses the lock, which the daemon releases as its last cleanup step.
 */
export function watchInstance(pid: number): () => Promise<boolean> {
  const startTicks = startTicksOf(pid)
  const isVisible = startTicks !== undefined && readTextOr(`/proc/${pid}/cmdline`).includes('\0node\0start')
  return async () => (isVisible ? startTicksOf(pid) === startTicks : isInstanceAlive())
}

function lockError(error: Error, name: string): Error {
  if (errnoOf(error) !== 'EADDRINUSE') return error
  return new NodeError(
    'E_ALREADY_RUNNING',
    `another daemon is already running on this host (it holds the socket @${name})`,
    {
      remedy: `use it (dpr status), or stop it first; ss -xlp src unix:@${name} shows its process`,
      cause: error,
    },
  )
}
