/**
 * Calls functions in a child process. The child's module passes an object of functions to `serve`, and exports the
 * object's type for the parent.
 */
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { availableParallelism } from 'node:os'
import { extname, join } from 'node:path'
import { pauseRun, type Scope, scoped } from './context.ts'
import type { Simulator } from './simulator-main.ts'
import { inNamespace } from '../command.ts'
import { describeError } from '../errors.ts'
import { unlessEnded } from '../waiting.ts'

const STDERR_CHARACTERS_MAX = 4_000
/** Default limit for one call. It only catches hangs. */
const CALL_MS = 180_000
/** Time for the members in several children to converge, on few cores. */
const CONVERGE_MS = 240_000
/** Limit for one simulation. A thousand nodes for ten virtual minutes need a good part of it. */
const SIMULATION_MS = 4 * 3_600_000
const NODE = [process.execPath, '--disable-sigusr1', '--disable-warning=ExperimentalWarning']

type Functions = Readonly<Record<string, (...args: never[]) => unknown>>
type Request = { id: number; name: string; args: never[] }
type Response = { id: number; result?: unknown; error?: string }

interface ChildOptions {
  /** Network namespace of the child. The default is that of this process. */
  readonly namespace?: string
  /** Whether the child has its own session, like a daemon. See `Lab.spawnService`. */
  readonly isService?: boolean
  readonly timeoutMs?: number | undefined
}

/** Returns the file of a module in lab/bench: `.ts` in a checkout, `.js` in a package. */
export function programPath(module: string): string {
  return join(import.meta.dirname, module + extname(import.meta.filename))
}

export class Child<Api extends Functions> {
  readonly #process: ChildProcess
  readonly #signal: AbortSignal
  readonly #timeoutMs: number
  /** Resolves with an error message when the child has exited. */
  readonly #exited: Promise<string>
  readonly #pending = new Map<number, (response: Response) => void>()
  #calls = 0

  /** Starts a child that is killed when the scope ends. @param module see `programPath` */
  constructor(scope: Scope, module: string, { namespace, isService = false, timeoutMs = CALL_MS }: ChildOptions = {}) {
    const [execPath, ...execArgv] = namespace === undefined ? NODE : inNamespace(namespace, NODE)
    this.#signal = scope.signal
    this.#timeoutMs = timeoutMs
    this.#process = fork(programPath(module), {
      execPath: execPath!,
      execArgv,
      detached: isService,
      serialization: 'advanced',
      stdio: ['ignore', 'inherit', 'pipe', 'ipc'],
    })
    let stderr = ''
    this.#process.stderr!.on('data', (chunk) => (stderr = (stderr + String(chunk)).slice(-STDERR_CHARACTERS_MAX)))
    this.#process.on('message', (response: Response) => this.#pending.get(response.id)?.(response))
    // Unlike `exit`, `close` waits for the end of the error output.
    this.#exited = once(this.#process, 'close').then(() => `${module} exited: ${stderr.trim()}`, describeError)
    scope.defer(() => this.#process.kill('SIGKILL') && this.#exited)
  }

  get pid(): number {
    return this.#process.pid!
  }

  /** @throws Error if the function throws, the child exits, or the call times out */
  async call<Name extends keyof Api & string>(name: Name, ...args: Parameters<Api[Name]>) {
    const id = ++this.#calls
    const { promise, resolve } = Promise.withResolvers<Response>()
    const timer = setTimeout(resolve, this.#timeoutMs, { id, error: `${name} took longer than ${this.#timeoutMs} ms` })
    this.#pending.set(id, resolve)
    void this.#exited.then((error) => resolve({ id, error }))
    // Sending fails only if the child is gone, which `#exited` reports.
    this.#process.send({ id, name, args }, () => undefined)
    const { result, error } = await unlessEnded(this.#signal, promise).finally(() => {
      clearTimeout(timer)
      this.#pending.delete(id)
    })
    if (error !== undefined) throw new Error(error)
    return result as Awaited<ReturnType<Api[Name]>>
  }
}

/** Serves the parent's calls, and exits with the parent. */
export function serve(functions: Functions): void {
  const respond = async ({ id, name, args }: Request): Promise<Response> => {
    try {
      return { id, result: await functions[name]!(...args) }
    } catch (error) {
      return { id, error: describeError(error) }
    }
  }
  process.on('message', (request: Request) => void respond(request).then((response) => process.send!(response)))
  process.on('disconnect', () => process.exit())
}

/** Polls the `report` function of several children until every report is as wanted. */
export async function untilReported<Api extends Functions>(
  scope: Scope,
  children: readonly Child<Api>[],
  isWanted: (report: Awaited<ReturnType<Api['report']>>) => boolean,
  pollMs = 1_000,
): Promise<void> {
  for (const deadline = performance.now() + CONVERGE_MS; ; await pauseRun(scope, pollMs)) {
    const reports = await Promise.all(
      children.map((child) => child.call('report', ...([] as Parameters<Api['report']>))),
    )
    if (reports.every(isWanted)) return
    if (performance.now() > deadline) throw new Error(`the members did not converge: ${JSON.stringify(reports)}`)
  }
}

/** Distributes simulations in their order over one process per core, up to `processesMax`. */
export async function simulateAll<Job>(
  parent: Scope,
  jobs: readonly Job[],
  run: (simulator: Child<Simulator>, job: Job) => Promise<void>,
  processesMax = Infinity,
): Promise<void> {
  const queue = jobs.values()
  const work = async (scope: Scope): Promise<void> => {
    const child = new Child<Simulator>(scope, 'simulator-main', { timeoutMs: SIMULATION_MS })
    for (const job of queue) await run(child, job)
  }
  const length = Math.min(availableParallelism(), processesMax, jobs.length)
  await scoped(parent, (scope) => Promise.all(Array.from({ length }, () => work(scope))))
}
