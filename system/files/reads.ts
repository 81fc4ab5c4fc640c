/**
 * Reads from disks. The functions are synchronous, which suits the CLI and the daemon's start. A running daemon calls
 * them only inside `withoutBlocking`, where they return what the thread pool has fetched.
 */
import * as fs from 'node:fs'
import * as pooled from 'node:fs/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { openFile } from './open-file.ts'
import { queueOf } from './queues.ts'

/** How long `rereading` waits for the disk before it uses the previous result. */
const REREAD_MS = 200
const NOT_FETCHED = new Error('the file has not been read yet')

type Outcome = PromiseSettledResult<unknown>

/** Set while `withoutBlocking` runs its function. */
let run: { fetched: ReadonlyMap<string, Outcome>; missing: Map<string, () => Promise<unknown>> } | undefined

/**
 * Runs a function that reads files, without blocking the thread. A read that has no result yet throws. The thread pool
 * then fetches the missing results, and the function runs again, until it misses nothing. Only that last run counts.
 * @param read must have no side effects
 */
export async function withoutBlocking<Result>(read: () => Result): Promise<Result> {
  const fetched = new Map<string, Outcome>()
  for (;;) {
    const missing = new Map<string, () => Promise<unknown>>()
    run = { fetched, missing }
    try {
      const result = read()
      if (missing.size === 0) return result
    } catch (error) {
      if (missing.size === 0) throw error
    } finally {
      run = undefined
    }
    for (const [key, fetch] of missing) fetched.set(key, (await Promise.allSettled([fetch()]))[0])
  }
}

/** Like `withoutBlocking`, for credentials that each request reads: while the disk is stuck, the last ones are used. */
export function rereading<Result>(read: () => Result): () => Promise<Result> {
  let last: Promise<Result> | undefined
  let pending: Promise<Result> | undefined
  return () => {
    const next = (pending ??= withoutBlocking(read).finally(() => ([last, pending] = [pending, undefined])))
    return Promise.race([next, sleep(REREAD_MS, undefined, { ref: false }).then(() => last ?? next)])
  }
}

let readerCount = 0

/** Joins the blocking and the asynchronous form of a read. `withoutBlocking` uses the second. */
export function reader<Options extends unknown[], Result>(
  now: (path: string, ...options: Options) => Result,
  later: (path: string, ...options: Options) => Promise<Result>,
): (path: string, ...options: Options) => Result {
  const id = readerCount++
  return (path, ...options) => {
    if (run === undefined) return now(path, ...options)
    const key = `${id} ${options.join()} ${path}`
    const outcome = run.fetched.get(key)
    if (outcome?.status === 'fulfilled') return outcome.value as Result
    if (outcome === undefined) run.missing.set(key, () => queueOf('read', path)(() => later(path, ...options)))
    throw outcome?.reason ?? NOT_FETCHED
  }
}

export const stat = reader<[], fs.Stats>(fs.statSync, pooled.stat)
export const lstat = reader<[], fs.Stats>(fs.lstatSync, pooled.lstat)
export const statfs = reader<[], fs.StatsFs>(fs.statfsSync, pooled.statfs)
export const readdir = reader<[], string[]>(fs.readdirSync, pooled.readdir)
export const readlink = reader<[], string>(fs.readlinkSync, pooled.readlink)
export const realpath = reader<[], string>(fs.realpathSync, pooled.realpath)
export const access = reader<[mode: number], void>(fs.accessSync, pooled.access)

export interface FileContent {
  /** Of the open descriptor, because the path may point to another file by now. */
  stats: fs.Stats
  /** Undefined if the file is too large, or not a regular file. */
  bytes: Buffer | undefined
}

/** Without O_NONBLOCK, opening a named pipe would wait for a writer. */
const OPEN = fs.constants.O_RDONLY | fs.constants.O_NONBLOCK

export const readFile = reader<[bytesMax: number, flags?: number], FileContent>(
  (path, bytesMax, flags = 0) => {
    using file = openFile(path, OPEN | flags)
    const stats = fs.fstatSync(file.fd)
    return { stats, bytes: stats.isFile() && stats.size <= bytesMax ? fs.readFileSync(file.fd) : undefined }
  },
  async (path, bytesMax, flags = 0) => {
    await using file = await pooled.open(path, OPEN | flags)
    const stats = await file.stat()
    return { stats, bytes: stats.isFile() && stats.size <= bytesMax ? await file.readFile() : undefined }
  },
)

/** Whether the path leads to a file. */
export function exists(path: string): boolean {
  try {
    return Boolean(stat(path))
  } catch {
    return false
  }
}
