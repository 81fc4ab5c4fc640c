/**
 * Runs an operator-supplied hook or health check program. The program gets its own process group, so a timeout also
 * kills its children. Otherwise a leftover child, such as a cloud API call, could apply an outdated change later.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { constants, readSync } from 'node:fs'
import type { Readable } from 'node:stream'
import { openFile } from '../../../system/files/open-file.ts'
import { errnoOf, messageOf } from '../../base/errors.ts'
import { withoutArguments } from '../../base/secrets.ts'

/** Number of bytes of a shebang line that the kernel reads (BINPRM_BUF_SIZE). */
const INTERPRETER_BYTES_MAX = 256
/** Maximum number of characters logged from a failed hook's output. */
const OUTPUT_MAX = 500
/** Time to wait for remaining output after the hook exits. A background child could keep the pipe open forever. */
const OUTPUT_WAIT_MS = 50
/** Enters the cgroup before the program runs, which `spawn` cannot do. */
const ENTER_CGROUP = 'echo 0 >&3 && exec "$@" 3>&-'
/** The shell's messages start with this name. */
const SHELL_NAME = 'cannot start'

export interface HookProgram {
  path: string
  args: readonly string[]
  /** Variables added to the daemon's environment. */
  env: Readonly<Record<string, string>>
  timeoutMs: number
  /** Aborting kills the hook and its children. */
  signal?: AbortSignal
  /** Whether to kill background children when the program exits. */
  killsLeftovers?: boolean
  /** Descriptor of `cgroup.procs` of the cgroup in which the program runs. */
  cgroupFd?: number
  /** Receives the start of the standard output when the program has ended. */
  onOutput?: (text: string) => void
}

export interface ProgramFailure {
  why: string
  /** Error code, if the program could not be started. */
  errno?: string | undefined
}

/**
 * Runs the hook. The promise never rejects. The hook fails if it exits with a nonzero code, is killed by a signal,
 * times out or cannot be started.
 * @returns the reason for the failure, or undefined on success
 */
export async function runHookProgram(program: HookProgram): Promise<string | undefined> {
  return (await runProgram(program))?.why
}

/** Like `runHookProgram`, but also reports the error code if the program cannot be started. */
export function runProgram(program: HookProgram): Promise<ProgramFailure | undefined> {
  const { path, args, env, timeoutMs, signal, killsLeftovers = false, onOutput, cgroupFd } = program
  return new Promise((resolve) => {
    let child: ChildProcess
    try {
      const options = { env: { ...process.env, ...env }, cwd: '/', detached: true }
      const stdio = ['ignore', 'pipe', 'pipe'] as const
      child =
        cgroupFd === undefined
          ? spawn(path, args, { ...options, stdio: [...stdio] })
          : spawn('/bin/sh', ['-c', ENTER_CGROUP, SHELL_NAME, path, ...args], {
              ...options,
              stdio: [...stdio, cgroupFd],
            })
    } catch (error) {
      // `spawn` throws for a few causes, such as lack of memory or permissions. It reports most as `error` events.
      resolve({ why: messageOf(error), errno: errnoOf(error) })
      return
    }
    const readStdout = captureOutput(child.stdout)
    const outputs = [captureOutput(child.stderr), readStdout]
    let late = false
    const timer = setTimeout(() => {
      late = true
      killGroup(child.pid)
    }, timeoutMs)
    const abort = (): void => killGroup(child.pid)
    signal?.addEventListener('abort', abort)
    const end = (how: string | undefined, errno?: string): void => {
      clearTimeout(timer)
      signal?.removeEventListener('abort', abort)
      child.stdout?.destroy()
      child.stderr?.destroy()
      onOutput?.(readStdout())
      const text = outputs.map((readOutput) => readOutput().trim()).find((readOutput) => readOutput !== '')
      const hint = text?.startsWith(`${SHELL_NAME}:`) && !text.includes('denied') ? interpreterFault(path) : ''
      resolve(how === undefined ? undefined : { why: text === undefined ? how : `${how}: ${text}${hint}`, errno })
    }
    child.once('error', (error) => {
      const message = error.message.replace(path, () => withoutArguments(path))
      end(`${message}${errnoOf(error) === 'ENOENT' ? interpreterFault(path) : ''}`, errnoOf(error))
    })
    child.once('exit', (code, signal) => {
      if (killsLeftovers) killGroup(child.pid)
      const how = late ? `timed out after ${timeoutMs} ms` : howItEnded(code, signal)
      const outputTimer = setTimeout(() => end(how), OUTPUT_WAIT_MS)
      child.once('close', () => {
        clearTimeout(outputTimer)
        end(how)
      })
    })
  })
}

/**
 * Explains why starting an existing script failed with ENOENT: the interpreter in its shebang line is missing, for
 * example `/bin/sh\r` in a file with Windows line endings. Returns '' if the file is not a script.
 */
function interpreterFault(path: string): string {
  try {
    using file = openFile(path, constants.O_RDONLY | constants.O_NONBLOCK)
    const bytes = Buffer.alloc(INTERPRETER_BYTES_MAX)
    const [, interpreter] = /^#!([^\n]*)\n/u.exec(bytes.toString('latin1', 0, readSync(file.fd, bytes))) ?? []
    if (interpreter === undefined) return ''
    return interpreter.endsWith('\r')
      ? ': the script has Windows line endings (CR LF)'
      : `: check that the interpreter ${interpreter.trim()} exists`
  } catch {
    return ''
  }
}

/**
 * Captures the start of a stream's output. The rest is read and discarded, so that the hook never blocks on a write.
 */
function captureOutput(stream: Readable | null | undefined): () => string {
  let text = ''
  // The stream is missing if the process ran out of file descriptors.
  stream?.setEncoding('utf8')
  stream?.on('data', (readOutput: string) => (text = (text + readOutput.slice(0, OUTPUT_MAX)).slice(0, OUTPUT_MAX)))
  stream?.on('error', () => undefined)
  return () => text
}

function killGroup(pid: number | undefined): void {
  if (pid === undefined) return
  try {
    process.kill(-pid, 'SIGKILL')
  } catch {
    // The process group has just exited.
  }
}

function howItEnded(code: number | null, signal: NodeJS.Signals | null): string | undefined {
  if (signal !== null) return `killed by ${signal}`
  return code === 0 ? undefined : `exit code ${code}`
}
