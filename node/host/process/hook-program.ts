/**
 * Runs an operator-supplied hook or health check program. The program gets its own process group, so a timeout also
 * kills its children. Otherwise a leftover child, such as a cloud API call, could apply an outdated change later.
 */
import { constants } from 'node:fs'
import { open } from 'node:fs/promises'
import { setPriority } from 'node:os'
import type { Readable } from 'node:stream'
import koffi from 'koffi'
import { startChild, type Child, type ChildExit } from '../../../system/linux/child.ts'
import { errnoOf, messageOf } from '../../base/errors.ts'
import { withoutArguments } from '../../base/secrets.ts'

const setScheduler = koffi.load('libc.so.6').func('int sched_setscheduler(int, int, int *)')
const SCHED_OTHER = 0

/** Number of bytes of a shebang line that the kernel reads (BINPRM_BUF_SIZE). */
const INTERPRETER_BYTES_MAX = 256
/** Maximum number of characters logged from a failed hook's output. */
const OUTPUT_MAX = 500
/** Time to wait for remaining output after the hook exits. A background child could keep the pipe open forever. */
const OUTPUT_WAIT_MS = 50
/**
 * A shell drops the daemon's protection (priority.ts) and tuning (cli/dpr), and then becomes the program. The shell
 * cannot change its own CPU priority, and waits for a line that says that the daemon has done so.
 */
const UNPROTECT =
  'unset UV_THREADPOOL_SIZE MALLOC_ARENA_MAX MALLOC_MMAP_THRESHOLD_; ' +
  'read -r dpr_line </proc/self/oom_score_adj && [ "$dpr_line" -ge 0 ] || echo 0 >/proc/self/oom_score_adj; ' +
  'read -r dpr_line && cd / && '
const EXEC = 'exec "$@" </dev/null'
const ENTER_CGROUP = `echo 0 >&3 && ${EXEC} 3>&-`
/** The shell's messages start with this name. */
const SHELL_NAME = 'cannot start'
/** The shell's exit codes for a program that cannot be executed or found. */
const START_ERRORS: Readonly<Record<number, string>> = { 126: 'EACCES', 127: 'ENOENT' }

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
export async function runProgram(program: HookProgram): Promise<ProgramFailure | undefined> {
  const { path, args, timeoutMs, signal, killsLeftovers = false, onOutput, cgroupFd } = program
  let child: Child
  try {
    const script = UNPROTECT + (cgroupFd === undefined ? EXEC : ENTER_CGROUP)
    child = await startChild('/bin/sh', ['-c', script, SHELL_NAME, path, ...args], {
      env: { ...process.env, ...program.env },
      stdio: ['pipe', 'pipe', 'pipe', ...(cgroupFd === undefined ? [] : [cgroupFd])],
      detached: true,
    })
  } catch (error) {
    return { why: messageOf(error).replace('/bin/sh', () => withoutArguments(path)), errno: errnoOf(error) }
  }
  const [stdin, stdout, stderr] = [child.pipes[0]!, child.pipes[1]!, child.pipes[2]!]
  const [readStdout, readStderr] = [captureOutput(stdout), captureOutput(stderr)]
  const closed = Promise.all([stdout, stderr].map((pipe) => new Promise((resolve) => pipe.once('close', resolve))))
  lowerPriority(child.pid)
  if (signal?.aborted === true) child.kill()
  stdin.end('\n')

  let late = false
  const timer = setTimeout(() => {
    late = true
    child.kill()
  }, timeoutMs)
  signal?.addEventListener('abort', child.kill)
  const exit = await child.wait()
  clearTimeout(timer)
  signal?.removeEventListener('abort', child.kill)
  if (killsLeftovers) child.kill()

  const outputTimer = setTimeout(() => [stdout, stderr].forEach((pipe) => pipe.destroy()), OUTPUT_WAIT_MS)
  await closed
  clearTimeout(outputTimer)
  stdin.destroy()
  onOutput?.(readStdout())
  const text = readStderr().trim() || readStdout().trim()
  const errno = text.startsWith(`${SHELL_NAME}:`) ? START_ERRORS[exit.code ?? 0] : undefined
  if (errno !== undefined) return startFailure(path, text, errno)
  const how = late ? `timed out after ${timeoutMs} ms` : howItEnded(exit)
  return how === undefined ? undefined : { why: text === '' ? how : `${how}: ${text}` }
}

function lowerPriority(pid: number): void {
  setScheduler(pid, SCHED_OTHER, [0])
  try {
    setPriority(pid, 0)
  } catch {
    // The daemon's own priority is below normal, or the shell has been killed.
  }
}

/** The shell's message is left out, because a path with arguments in it may hold a secret. */
async function startFailure(path: string, message: string, likely: string): Promise<ProgramFailure> {
  const errno = /no such file|not found/iu.test(message)
    ? 'ENOENT'
    : /allocate memory/iu.test(message)
      ? 'ENOMEM'
      : likely
  const why = errno === 'EACCES' && !message.includes('denied') ? `failed:${message.split(':').at(-1)}` : errno
  return {
    why: `spawn ${withoutArguments(path)} ${why}${errno === 'ENOENT' ? await interpreterFault(path) : ''}`,
    errno,
  }
}

/**
 * Explains why starting an existing script failed with ENOENT: the interpreter in its shebang line is missing, for
 * example `/bin/sh\r` in a file with Windows line endings. Returns '' if the file is not a script.
 */
async function interpreterFault(path: string): Promise<string> {
  try {
    await using file = await open(path, constants.O_RDONLY | constants.O_NONBLOCK)
    const { buffer, bytesRead } = await file.read(Buffer.alloc(INTERPRETER_BYTES_MAX))
    const [, interpreter] = /^#!([^\n]*)\n/u.exec(buffer.toString('latin1', 0, bytesRead)) ?? []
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
function captureOutput(stream: Readable): () => string {
  let text = ''
  stream.setEncoding('utf8')
  stream.on('data', (readOutput: string) => (text = (text + readOutput.slice(0, OUTPUT_MAX)).slice(0, OUTPUT_MAX)))
  return () => text
}

function howItEnded({ code, signal }: ChildExit): string | undefined {
  if (signal !== null) return `killed by ${signal}`
  return code === 0 ? undefined : `exit code ${code}`
}
