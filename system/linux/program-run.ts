/** Runs a program to its end, and collects its output. */
import type { Socket } from 'node:net'
import koffi from 'koffi'
import { startChild, startError, type ChildExit, type ChildOptions } from './child.ts'
import { close, ENOMEM, errno } from './libc.ts'

const libc = koffi.load('libc.so.6')
const memfdCreate: (name: string, flags: number) => number = libc.func('memfd_create', 'int', ['str', 'uint32'])
const pwrite = libc.func('long pwrite(int, void *, size_t, long)') as (...args: unknown[]) => number
const MFD_CLOEXEC = 1

export interface ProgramRun {
  env: ChildOptions['env']
  /** Text that the program gets as its stdin. */
  input?: string | undefined
  /** Time after which the program is killed. */
  timeoutMs: number
  /** Size limit for each of stdout and stderr. The program is killed if it exceeds the limit. */
  outputBytesMax: number
}

export interface ProgramEnd extends ChildExit {
  stdout: string
  stderr: string
  /** Whether the program was killed for exceeding the timeout or the output limit. */
  killed: boolean
}

/**
 * Runs the program at path `file` in this thread's network namespace.
 * @throws Error with a Node-style `code` if the program cannot be started
 */
export async function runProgram(file: string, args: readonly string[], options: ProgramRun): Promise<ProgramEnd> {
  using stdin = memoryFile(options.input ?? '', file)
  const child = await startChild(file, args, { env: options.env, stdio: [stdin.fd, 'pipe', 'pipe'] })
  let killed = false
  const kill = (): void => {
    killed = true
    child.kill()
  }
  const timer = setTimeout(kill, options.timeoutMs)
  const read = (descriptor: number) => readAll(child.pipes[descriptor]!, options.outputBytesMax, kill)
  const [stdout, stderr] = await Promise.all([read(1), read(2)])
  const exit = await child.wait()
  clearTimeout(timer)
  return { ...exit, stdout, stderr, killed }
}

/** Like `runProgram` for a program in `env.PATH`. A missing program exits with 127. */
export function runFromPath(command: readonly string[], options: ProgramRun): Promise<ProgramEnd> {
  return runProgram('/usr/bin/env', command, options)
}

/** Unlike a pipe, a file gives the program its whole input even if this process dies. */
function memoryFile(text: string, program: string): Disposable & { fd: number } {
  const fd = memfdCreate('stdin', MFD_CLOEXEC)
  if (fd < 0) throw startError(errno(), program)
  const bytes = Buffer.from(text)
  if (pwrite(fd, bytes, bytes.length, 0) === bytes.length) return { fd, [Symbol.dispose]: () => void close(fd) }
  close(fd)
  throw startError(ENOMEM, program)
}

function readAll(stream: Socket, bytesMax: number, tooMuch: () => void): Promise<string> {
  const chunks: Buffer[] = []
  let bytes = 0
  stream.on('data', (chunk: Buffer) => {
    bytes += chunk.length
    if (bytes > bytesMax) tooMuch()
    else chunks.push(chunk)
  })
  return new Promise((resolve) => stream.once('close', () => resolve(Buffer.concat(chunks).toString())))
}
