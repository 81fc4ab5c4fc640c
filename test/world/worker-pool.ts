/** Runs jobs in worker processes, which stay warm. A worker answers each message with one message. */
import { type ChildProcess, fork, type Serializable } from 'node:child_process'

export interface PoolOptions<Job, Result> {
  workerPath: string
  /** Options of Node.js. */
  execArgv?: string[]
  workers: number
  /** The time after which a job counts as an endless loop. */
  limitMsOf: (job: Job) => number
  /** Gets an error if the job has ended its worker. @returns false to start no further job */
  onResult: (job: Job, result: Result | Error) => boolean
}

export async function runInWorkers<Job extends Serializable, Result>(
  jobs: readonly Job[],
  { workerPath, execArgv = [], workers, limitMsOf, onResult }: PoolOptions<Job, Result>,
): Promise<void> {
  const waiting = jobs.toReversed()
  const work = async (): Promise<void> => {
    let worker: ChildProcess | undefined
    for (let job = waiting.pop(); job !== undefined; job = waiting.pop()) {
      if (worker?.connected !== true) worker = fork(workerPath, { execArgv })
      const result = await ask<Result>(worker, job, limitMsOf(job))
      if (result instanceof Error) worker = undefined
      if (!onResult(job, result)) waiting.length = 0
    }
    if (worker?.connected) worker.disconnect()
  }
  await Promise.all(Array.from({ length: workers }, work))
}

async function ask<Result>(worker: ChildProcess, job: Serializable, limitMs: number): Promise<Result | Error> {
  const { promise, resolve } = Promise.withResolvers<Result | Error>()
  const timer = setTimeout(() => {
    resolve(new Error(`the run has not ended after ${Math.round(limitMs / 1_000)} s`))
    worker.kill('SIGKILL')
  }, limitMs)
  worker.removeAllListeners('exit').removeAllListeners('error')
  worker.once('exit', (code, signal) => resolve(new Error(`the run has ended its process with ${signal ?? code}`)))
  worker.on('error', resolve).once('message', resolve).send(job)
  return promise.finally(() => clearTimeout(timer))
}
