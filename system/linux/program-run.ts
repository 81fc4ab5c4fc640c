/**
 * Runs a child process with posix_spawn(3). Node uses fork(2), and the resulting copy-on-write faults cost a large
 * daemon more CPU than the child itself. posix_spawn shares the parent's memory until exec.
 */
import { once } from 'node:events'
import { Socket } from 'node:net'
import { constants } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import koffi from 'koffi'
import { close, describeErrno, errno, ENOENT, EINTR, NativeMemory, O_CLOEXEC } from './libc.ts'

const libc = koffi.load('libc.so.6')
const pipe2: (ends: number, flags: number) => number = libc.func('pipe2', 'int', ['uintptr_t', 'int'])
const memfdCreate: (name: string, flags: number) => number = libc.func('memfd_create', 'int', ['str', 'uint32'])
const pwrite: (fd: number, bytes: Uint8Array, count: number, offset: number) => number = libc.func('pwrite', 'long', [
  'int',
  'void *',
  'size_t',
  'long',
])
const waitpid: (pid: number, status: number, options: number) => number = libc.func('waitpid', 'int', [
  'int',
  'uintptr_t',
  'int',
])
const spawnProgram: (
  pid: number,
  file: string,
  actions: number,
  attributes: number,
  argv: (string | null)[],
  environment: (string | null)[],
) => number = libc.func('posix_spawn', 'int', ['uintptr_t', 'str', 'uintptr_t', 'uintptr_t', 'char **', 'char **'])
const ofActions = (name: string, ...args: string[]) =>
  libc.func(`posix_spawn_file_actions_${name}`, 'int', ['uintptr_t', ...args]) as (...args: unknown[]) => number
const actionsInit = ofActions('init')
const actionsDestroy = ofActions('destroy')
const actionsDup = ofActions('adddup2', 'int', 'int')
const ofAttributes = (name: string, ...args: string[]) =>
  libc.func(`posix_spawnattr_${name}`, 'int', ['uintptr_t', ...args]) as (...args: number[]) => number
const attributesInit = ofAttributes('init')
const setFlags = ofAttributes('setflags', 'short')
const setDefaultSignals = ofAttributes('setsigdefault', 'uintptr_t')

const MFD_CLOEXEC = 1
const WNOHANG = 1
const SETPGROUP = 0x02
const SETSIGDEF = 0x04
const SETSIGMASK = 0x08
/** Polling interval for a child that has closed its output but has not exited yet. */
const REAP_EVERY_MS = 2

export interface ProgramRun {
  env: Readonly<Record<string, string | undefined>>
  /** Text that the program gets as its stdin. */
  input?: string | undefined
  /** Time after which the program is killed. */
  timeoutMs: number
  /** Size limit for each of stdout and stderr. The program is killed if it exceeds the limit. */
  outputBytesMax: number
}

export interface ProgramEnd {
  /** Exit code; null if the program was killed by a signal. */
  code: number | null
  signal: NodeJS.Signals | null
  stdout: string
  stderr: string
  /** Whether the program was killed for exceeding the timeout or the output limit. */
  killed: boolean
}

/** Scratch buffers. They can be shared because the calls that use them are synchronous. */
const actions = new NativeMemory(256)
const attributes = new NativeMemory(512)
const allSignals = new NativeMemory(128)
const numbers = new NativeMemory(16)

allSignals.bytes.fill(0xff)
attributesInit(attributes.address)
// Run each child in its own process group, so that Ctrl-C does not interrupt it in the middle of a change.
setFlags(attributes.address, SETPGROUP | SETSIGDEF | SETSIGMASK)
setDefaultSignals(attributes.address, allSignals.address)

/**
 * Runs the program at path `file` in this thread's network namespace.
 * @throws Error with a Node-style `code` if the program cannot be started
 */
export async function runProgram(file: string, args: readonly string[], options: ProgramRun): Promise<ProgramEnd> {
  const { pid, stdout, stderr } = start(file, args, options)
  let killed = false
  const kill = (): void => {
    if (killed) return
    killed = true
    // Kill the whole process group, because the program's children could keep writing output.
    process.kill(-pid, 'SIGKILL')
  }
  const timer = setTimeout(kill, options.timeoutMs)
  try {
    const texts = await Promise.all([stdout, stderr].map((end) => readAll(end, options.outputBytesMax, kill)))
    const status = await reaped(pid)
    const signal = status & 0x7f
    const [name = null] = Object.entries(constants.signals).find(([, number]) => number === signal) ?? []
    return {
      code: signal === 0 ? status >> 8 : null,
      signal: name as NodeJS.Signals | null,
      stdout: texts[0]!,
      stderr: texts[1]!,
      killed,
    }
  } finally {
    clearTimeout(timer)
  }
}

function start(file: string, args: readonly string[], { env, input }: ProgramRun) {
  const opened: number[] = []
  const checked = (result: number, call: string): number => {
    if (result < 0) throw systemError(errno(), call, file)
    return result
  }
  const pipe = (): [read: number, write: number] => {
    checked(pipe2(numbers.address, O_CLOEXEC), 'pipe2')
    const ends: [number, number] = [numbers.view.getInt32(0, true), numbers.view.getInt32(4, true)]
    opened.push(...ends)
    return ends
  }
  const parentEnds: number[] = []
  actionsInit(actions.address)
  try {
    const stdin = checked(memfdCreate('stdin', MFD_CLOEXEC), 'memfd_create')
    opened.push(stdin)
    const bytes = Buffer.from(input ?? '')
    for (let at = 0; at < bytes.length;)
      at += checked(pwrite(stdin, bytes.subarray(at), bytes.length - at, at), 'pwrite')
    const [stdout, stdoutOfChild] = pipe()
    const [stderr, stderrOfChild] = pipe()
    for (const [number, descriptor] of [stdin, stdoutOfChild, stderrOfChild].entries())
      actionsDup(actions.address, descriptor, number)
    const variables = Object.entries(env).flatMap(([name, value]) => (value === undefined ? [] : [`${name}=${value}`]))
    const argv = [file, ...args, null]
    const failure = spawnProgram(numbers.address, file, actions.address, attributes.address, argv, [...variables, null])
    if (failure !== 0) throw systemError(failure, 'posix_spawn', file)
    parentEnds.push(stdout, stderr)
    return {
      pid: numbers.view.getInt32(0, true),
      stdout: new Socket({ fd: stdout }),
      stderr: new Socket({ fd: stderr }),
    }
  } finally {
    actionsDestroy(actions.address)
    for (const descriptor of opened) if (!parentEnds.includes(descriptor)) close(descriptor)
  }
}

function systemError(code: number, call: string, file: string): Error {
  const error = new Error(`${call} ${file}: ${describeErrno(code)}`)
  return Object.assign(error, { code: code === ENOENT ? 'ENOENT' : `errno ${code}` })
}

async function readAll(stream: Socket, bytesMax: number, tooMuch: () => void): Promise<string> {
  const chunks: Buffer[] = []
  let bytes = 0
  stream.on('data', (chunk: Buffer) => {
    bytes += chunk.length
    if (bytes > bytesMax) tooMuch()
    else chunks.push(chunk)
  })
  await once(stream, 'close')
  return Buffer.concat(chunks).toString()
}

async function reaped(pid: number): Promise<number> {
  for (;;) {
    const result = waitpid(pid, numbers.address, WNOHANG)
    if (result === pid) return numbers.view.getInt32(0, true)
    if (result < 0 && errno() !== EINTR) throw systemError(errno(), 'waitpid', String(pid))
    await sleep(REAP_EVERY_MS)
  }
}
