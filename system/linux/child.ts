/**
 * Starts every child process of the daemon, with posix_spawn(3) on the thread pool. `node:child_process` blocks its
 * caller until the program is loaded, which takes as long as a slow disk likes. It also uses fork(2), whose
 * copy-on-write faults cost a large daemon more CPU time than the child itself.
 */
import { readlinkSync } from 'node:fs'
import { readlink } from 'node:fs/promises'
import { Socket } from 'node:net'
import { constants } from 'node:os'
import { getSystemErrorName, promisify } from 'node:util'
import koffi from 'koffi'
import { queueOf } from '../files/queues.ts'
import { close, errno, NativeMemory, O_CLOEXEC, O_RDWR } from './libc.ts'

const libc = koffi.load('libc.so.6')
const call = (name: string, ...args: string[]) => libc.func(name, 'int', args) as (...args: unknown[]) => number
const pipe2 = call('pipe2', 'uintptr_t', 'int')
const waitpid = call('waitpid', 'int', 'uintptr_t', 'int')
const spawn = libc.func('posix_spawn', 'int', ['uintptr_t', 'str', 'uintptr_t', 'uintptr_t', 'char **', 'char **'])
const spawnInPool = promisify(spawn.async)
const ofActions = (name: string, ...args: string[]) => call(`posix_spawn_file_actions_${name}`, 'uintptr_t', ...args)
const actionsInit = ofActions('init')
const actionsDestroy = ofActions('destroy')
const actionsDup = ofActions('adddup2', 'int', 'int')
const actionsOpen = ofActions('addopen', 'int', 'str', 'int', 'int')
const actionsCloseFrom = (() => {
  try {
    return ofActions('addclosefrom_np', 'int')
  } catch {
    return undefined // before glibc 2.34
  }
})()
const setFlags = call('posix_spawnattr_setflags', 'uintptr_t', 'short')

const WNOHANG = 1
const [SETPGROUP, SETSIGDEF, SETSIGMASK, SETSID] = [0x02, 0x04, 0x08, 0x80]
const NETWORK_NAMESPACE = '/proc/thread-self/ns/net'
/** Polling interval for the exit of a child. It matters only in worker threads, which receive no SIGCHLD. */
const REAP_EVERY_MS = 50

/** Scratch buffers. `actions`, `attributes` and `started` belong to the one start that is in progress. */
const actions = new NativeMemory(256)
const attributes = new NativeMemory(512)
const started = new NativeMemory(4)
const numbers = new NativeMemory(128)

call('posix_spawnattr_init', 'uintptr_t')(attributes.address)
numbers.bytes.fill(0xff)
call('posix_spawnattr_setsigdefault', 'uintptr_t', 'uintptr_t')(attributes.address, numbers.address)

export interface ChildOptions {
  env: Readonly<Record<string, string | undefined>>
  /** The child's descriptors, from 0. A number is a descriptor of this process, which stays open during the start. */
  stdio: readonly ('pipe' | 'ignore' | number)[]
  /** Whether the child leads a session. It always leads a process group, so that Ctrl-C does not interrupt it. */
  detached?: boolean
}

export interface ChildExit {
  /** Null if the child was killed by a signal. */
  code: number | null
  signal: NodeJS.Signals | null
}

export interface Child {
  readonly pid: number
  /** This process's ends of the pipes, by the child's descriptor. The caller destroys them. */
  readonly pipes: readonly (Socket | undefined)[]
  /** Does not keep this process alive. */
  readonly exited: Promise<ChildExit>
  /** Like `exited`, but keeps this process alive. */
  readonly wait: () => Promise<ChildExit>
  /** Sends SIGKILL to the child's process group. */
  readonly kill: () => void
}

const running = new Map<number, (exit: ChildExit) => void>()
let lastStart: Promise<unknown> | undefined
let namespaceOfPool: Promise<string> | undefined

/**
 * Starts the program at path `file` in this thread's network namespace. Starts take turns, so that a slow disk occupies
 * only one thread of the pool.
 * @throws Error with a Node-style `code` if the program cannot be started
 */
export function startChild(file: string, args: readonly string[], options: ChildOptions): Promise<Child> {
  if (lastStart === undefined) process.on('SIGCHLD', reap)
  const child = Promise.resolve(lastStart).then(() => start(file, args, options))
  lastStart = child.then(
    () => undefined,
    () => undefined,
  )
  return child
}

async function start(file: string, args: readonly string[], { env, stdio, detached }: ChildOptions): Promise<Child> {
  const variables = Object.entries(env).flatMap(([name, value]) => (value === undefined ? [] : [`${name}=${value}`]))
  if ([...args, ...variables].some((text) => text.includes('\0'))) throw startError(constants.errno.EINVAL, file)
  // A command such as `dpr doctor` moves only its main thread into another namespace. The daemon never does.
  const canUsePool = (await (namespaceOfPool ??= readlink(NETWORK_NAMESPACE))) === readlinkSync(NETWORK_NAMESPACE)
  const ownEnds: number[] = []
  const childEnds: number[] = []
  actionsInit(actions.address)
  try {
    for (const [target, source] of stdio.entries()) {
      if (source === 'pipe') {
        if (pipe2(numbers.address, O_CLOEXEC) < 0) throw startError(errno(), file)
        ownEnds[target] = numbers.view.getInt32(target === 0 ? 4 : 0, true)
        childEnds[target] = numbers.view.getInt32(target === 0 ? 0 : 4, true)
      }
      if (source === 'ignore') actionsOpen(actions.address, target, '/dev/null', O_RDWR, 0)
      else actionsDup(actions.address, childEnds[target] ?? source, target)
    }
    // While its program loads, the child must not keep a socket, a device or the guard's pipe open.
    actionsCloseFrom?.(actions.address, stdio.length)
    setFlags(attributes.address, SETSIGDEF | SETSIGMASK | (detached === true ? SETSID : SETPGROUP))
    const argv = [file, ...args, null]
    const parameters = [started.address, file, actions.address, attributes.address, argv, [...variables, null]]
    const failure = (
      canUsePool ? await queueOf('start', file)(() => spawnInPool(...parameters)) : spawn(...parameters)
    ) as number
    if (failure !== 0) throw startError(failure, file)
  } catch (error) {
    ownEnds.forEach((end) => close(end))
    throw error
  } finally {
    actionsDestroy(actions.address)
    childEnds.forEach((end) => close(end))
  }
  const pipes = ownEnds.map((fd, target) =>
    new Socket({ fd, readable: target !== 0, writable: target === 0 }).on('error', () => undefined),
  )
  return childOf(started.view.getInt32(0, true), pipes)
}

function childOf(pid: number, pipes: Child['pipes']): Child {
  const exited = new Promise<ChildExit>((resolve) => running.set(pid, resolve))
  reap()
  return {
    pid,
    pipes,
    exited,
    wait() {
      const poll = setInterval(reap, REAP_EVERY_MS)
      return exited.finally(() => clearInterval(poll))
    },
    kill() {
      try {
        process.kill(-pid, 'SIGKILL')
      } catch {
        // The process group has just exited.
      }
    },
  }
}

function reap(): void {
  for (const [pid, resolve] of running) {
    if (waitpid(pid, numbers.address, WNOHANG) !== pid) continue
    running.delete(pid)
    const status = numbers.view.getInt32(0, true)
    const number = status & 0x7f
    const [signal = `SIG${number}`] = Object.entries(constants.signals).find(([, one]) => one === number) ?? []
    resolve(number === 0 ? { code: status >> 8, signal: null } : { code: null, signal: signal as NodeJS.Signals })
  }
}

export function startError(number: number, file: string): Error {
  const code = getSystemErrorName(-number)
  return Object.assign(new Error(`spawn ${file} ${code}`), { code })
}
