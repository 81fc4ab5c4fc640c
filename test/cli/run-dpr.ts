/**
 * Runs `dpr` as a user would. Each start costs half a second of CPU time, so `runDpr` runs many command lines in one
 * shared process. Tests of process behavior, such as output redirection, use a separate process through `startDpr` or
 * `runScript`.
 */
import { execFile, fork, type ChildProcess } from 'node:child_process'
import { join } from 'node:path'
import type { CommandLine, Ended } from './command-lines-main.ts'

export const DPR = join(import.meta.dirname, '../../cli/dpr')
/** Time limit for a program that hangs: a busy machine takes long for each start. */
const TIMEOUT_MS = 300_000

export interface DprResult {
  exitCode: number
  stdout: string
  /** Lines of standard error, without the final newline. */
  stderr: string[]
}

/** Runs a command line in the shared process. @param env the only variables besides PATH that the command sees */
export const runDpr = sharedDpr()

/** Returns a `runDpr` with a process of its own, optionally in a network namespace. */
export function sharedDpr(namespace?: string) {
  let shared: ChildProcess | undefined
  let last: Promise<unknown> = Promise.resolve()
  const child = () => (shared ??= startShared(namespace).once('exit', () => (shared = undefined)))
  return (args: readonly string[], env: Record<string, string> = {}): Promise<DprResult> => {
    const answer = last.then(() => ask(child(), { args: [...args], env: { PATH: process.env['PATH']!, ...env } }))
    last = answer.catch(() => undefined)
    return answer
  }
}

/** Runs a command line in a process of its own. */
export function startDpr(args: readonly string[], env: Record<string, string> = {}): Promise<DprResult> {
  return run(DPR, args, env)
}

/** Runs a shell script, for what only a shell can arrange; `$DPR` is the program. */
export function runScript(script: string, env: Record<string, string> = {}): Promise<DprResult> {
  return run('sh', ['-c', script], { DPR, ...env })
}

function ask(child: ChildProcess, line: CommandLine): Promise<DprResult> {
  return new Promise((resolve, reject) => {
    const gone = (): void => reject(new Error(`dpr ${line.args.join(' ')}: the process is gone`))
    child.once('exit', gone)
    child.once('message', (message) => {
      child.off('exit', gone)
      const { exitCode, stdout, stderr } = message as Ended
      resolve({ exitCode, stdout, stderr: linesOf(stderr) })
    })
    child.send(line)
  })
}

function startShared(namespace: string | undefined): ChildProcess {
  const env = { PATH: process.env['PATH'], DPR_CALLED_AS: DPR, NODE_COMPILE_CACHE: process.env['NODE_COMPILE_CACHE'] }
  const [execPath, ...execArgv] = [
    ...(namespace === undefined ? [] : ['ip', 'netns', 'exec', namespace]),
    process.execPath,
  ]
  const child = fork(join(import.meta.dirname, 'command-lines-main.ts'), [], { env, execPath, execArgv, stdio: 'pipe' })
  // The child ends when this process does.
  child.unref()
  child.channel!.unref()
  return child
}

function run(program: string, args: readonly string[], env: Record<string, string>): Promise<DprResult> {
  return new Promise((resolve, reject) => {
    const options = { env: { PATH: process.env['PATH'], ...env }, timeout: TIMEOUT_MS }
    execFile(program, [...args], options, (error, stdout, stderr) => {
      const exitCode = error === null ? 0 : error.code
      if (typeof exitCode !== 'number') reject(error ?? new Error('no exit code'))
      else resolve({ exitCode, stdout, stderr: linesOf(stderr) })
    })
  })
}

function linesOf(text: string): string[] {
  return text.split('\n').filter((line) => line !== '')
}
