/**
 * A cgroup (v2) below that of this process. It has no controllers, and only groups processes for eBPF programs. Its name
 * has the PID of its creator, so that the leftover of a crash can be recognized.
 */
import { closeSync, existsSync, mkdirSync, readdirSync, rmdirSync, writeFileSync } from 'node:fs'
import koffi from 'koffi'
import { openFile } from '../files/open-file.ts'
import { readTextOr } from '../files/optional-file.ts'
import { describeErrno, errno, setns, unshare } from './libc.ts'

/** Kernel ABI constants (x86-64 and arm64). */
const [FSOPEN, FSCONFIG, FSMOUNT] = [430, 431, 432]
const FSCONFIG_CMD_CREATE = 6
const CLOEXEC = 1
const CLONE_NEWCGROUP = 0x0200_0000

const PREFIX = 'dpr-checks-'

const libc = koffi.load('libc.so.6')
const callWithName = libc.func('syscall', 'long', ['long', 'str', 'long']) as (...args: unknown[]) => number
const call = libc.func('syscall', 'long', Array<string>(6).fill('long')) as (...args: number[]) => number

export class ChildCgroup {
  /** Valid only in this process. */
  readonly path: string
  readonly #mount = mountOwnCgroup()

  /** @throws Error without CAP_SYS_ADMIN, or if the cgroup cannot be created */
  constructor() {
    this.path = `/proc/self/fd/${this.#mount}/${PREFIX}${process.pid}`
    try {
      removeUnused(this.#mount)
      mkdirSync(this.path, { recursive: true })
    } catch (error) {
      closeSync(this.#mount)
      throw error
    }
  }

  /** Moves the remaining processes back, and removes the cgroup. */
  close(): void {
    removeUnused(this.#mount)
    closeSync(this.#mount)
  }
}

/** Removes what crashed processes have left below the cgroup of this process. systemd does that for its units. */
export function removeLeftoverCgroups(): void {
  attempt(() => {
    const mount = mountOwnCgroup()
    removeUnused(mount)
    closeSync(mount)
  })
}

/**
 * Returns a detached mount of this process's cgroup, because /sys/fs/cgroup may be absent or have version 1. It is made
 * in a temporary cgroup namespace, since a mount in the initial one would reset the options of the host's mount.
 */
function mountOwnCgroup(): number {
  using namespace = openFile('/proc/thread-self/ns/cgroup', 'r')
  let context: number | undefined
  try {
    checked('unshare', unshare(CLONE_NEWCGROUP))
    context = checked('fsopen', callWithName(FSOPEN, 'cgroup2', CLOEXEC))
    checked('fsconfig', call(FSCONFIG, context, FSCONFIG_CMD_CREATE, 0, 0, 0))
    return checked('fsmount', call(FSMOUNT, context, CLOEXEC, 0, 0, 0))
  } finally {
    setns(namespace.fd, CLONE_NEWCGROUP)
    if (context !== undefined) closeSync(context)
  }
}

function checked(name: string, result: number): number {
  if (result < 0) throw new Error(`cannot mount cgroup2: ${name}: ${describeErrno(errno())}`)
  return result
}

/** Removes the cgroups of this process and of processes that have ended. */
function removeUnused(mount: number): void {
  const parent = `/proc/self/fd/${mount}`
  for (const name of readdirSync(parent).filter((one) => one.startsWith(PREFIX))) {
    const creator = Number(name.slice(PREFIX.length))
    if (creator !== process.pid && existsSync(`/proc/${creator}`)) continue
    for (const pid of readTextOr(`${parent}/${name}/cgroup.procs`).match(/[1-9]\d*/gu) ?? [])
      attempt(() => writeFileSync(`${parent}/cgroup.procs`, pid))
    attempt(() => rmdirSync(`${parent}/${name}`))
  }
}

function attempt(step: () => void): void {
  try {
    step()
  } catch {
    // A process has just exited or forked. A leftover cgroup has no programs, and the next cleanup removes it.
  }
}
