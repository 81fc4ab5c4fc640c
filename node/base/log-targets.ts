/**
 * Writes log lines to a descriptor without blocking. Pipes and sockets have a non-blocking mode. Files and terminals go
 * through a relay process. A thread would not do: a write to a frozen file system cannot be interrupted, so the daemon
 * could neither exit nor be killed, and would keep its lock and its devices.
 */
import { spawn } from 'node:child_process'
import { constants, fstatSync, openSync, readSync, writeSync } from 'node:fs'
import { Socket } from 'node:net'
import { isatty } from 'node:tty'
import { startChild } from '../../system/linux/child.ts'
import { closing, socketPair } from '../../system/linux/libc.ts'
import { errnoOf } from './errors.ts'
import type { LogTarget } from './log-output.ts'

/**
 * Copies lines from a socket to standard output, and answers each with 1 if it was written, or else 0. At its start and
 * after a failed write, it ends a torn last line of the file. It ignores the signals that a supervisor sends to all of
 * the daemon's processes, and exits after the daemon's last line.
 */
const RELAY_SCRIPT = `
trap '' HUP INT PIPE TERM XFSZ
log=/proc/$$/fd/1 written=0
while IFS= read -r line; do
  start=
  if [ $written = 0 ] && [ -f $log ] && [ -s $log ] && [ -n "$(tail -c 1 $log)" ]; then start='\\n'; fi
  printf "$start%s\\n" "$line" && written=1 || written=0
  printf $written >&0
done`
const RELAY_ARGUMENTS = ['-c', `cd /${RELAY_SCRIPT}`, 'dpr-log']
const RELAY_OPTIONS = { detached: true, env: { PATH: '/usr/bin:/bin' } }

export function targetOf(descriptor: 1 | 2): LogTarget {
  const stats = fstatSync(descriptor)
  if (stats.isFile() || isatty(descriptor)) return relayTarget(descriptor)
  // Accessing the stream makes Node.js switch a pipe or socket to non-blocking mode.
  const { fd } = descriptor === 1 ? process.stdout : process.stderr
  try {
    // Another process that shares the pipe may switch it back, but cannot change a descriptor that was opened again.
    if (stats.isFIFO()) return directTarget(openSync(`/proc/self/fd/${fd}`, constants.O_WRONLY | constants.O_NONBLOCK))
  } catch {
    // The pipe belongs to another user, or has no reader.
  }
  return directTarget(fd)
}

/** @param descriptor in non-blocking mode */
export function directTarget(descriptor: number): LogTarget {
  const results: boolean[] = []
  /** Whether the last write took only a part of a line, and whether the rest of that line then failed. */
  let [isMidLine, isTorn] = [false, false]
  return {
    write(bytes) {
      try {
        if (isTorn) writeSync(descriptor, '\n')
        isTorn = false
        const written = writeSync(descriptor, bytes)
        isMidLine = written < bytes.length
        if (!isMidLine) results.push(true)
        return written
      } catch (error) {
        if (errnoOf(error) === 'EAGAIN') return 0
        isTorn ||= isMidLine
        isMidLine = false
        results.push(false)
        return bytes.length
      }
    },
    results: () => results.splice(0),
  }
}

/** Uses the relay's socket synchronously, so that it also works in the `exit` handler. */
function relayTarget(descriptor: number): LogTarget {
  const answers = Buffer.alloc(1_024)
  let socket = startRelay(descriptor)
  let unanswered = 0
  let isMidLine = false
  // Node.js closes the socket when the relay has ended, or has failed to start.
  const fd = (): number => (socket && (Reflect.get(socket, '_handle') as { fd: number } | null))?.fd ?? -1
  return {
    write(bytes) {
      if (fd() < 0 && unanswered === 0 && !isMidLine) socket = restartRelay(descriptor)
      const taken = fd() < 0 ? bytes.length : orZero(() => writeSync(fd(), bytes))
      if (taken === bytes.length) unanswered++
      if (taken > 0) isMidLine = taken < bytes.length
      return taken
    },
    results() {
      if (unanswered === 0) return []
      const text =
        fd() < 0
          ? '0'.repeat(unanswered)
          : answers.toString(
              'latin1',
              0,
              orZero(() => readSync(fd(), answers)),
            )
      unanswered -= text.length
      return Array.from(text, (answer) => answer === '1')
    },
  }
}

/** Starts at once, so that the relay exists if the daemon's start fails. */
function startRelay(descriptor: number): Socket | undefined {
  try {
    const relay = spawn('/bin/sh', RELAY_ARGUMENTS, { ...RELAY_OPTIONS, stdio: ['pipe', descriptor, 'ignore'] })
    relay.on('error', () => undefined).unref()
    return (relay.stdin as Socket).unref()
  } catch {
    // The host is out of memory or descriptors. The next line tries again.
    return undefined
  }
}

/** Does not block. Lines wait in the socket until the relay runs. */
function restartRelay(descriptor: number): Socket | undefined {
  const ends = socketPair()
  if (ends === undefined) return undefined
  const socket = new Socket({ fd: ends[0], readable: false }).unref()
  const run = async (): Promise<unknown> => {
    using _ = closing(ends[1])
    const child = await startChild('/bin/sh', RELAY_ARGUMENTS, {
      ...RELAY_OPTIONS,
      stdio: [ends[1], descriptor, 'ignore'],
    })
    return await child.exited
  }
  const close = (): unknown => socket.destroy()
  run().then(close, close)
  return socket
}

/** The socket is busy, or the relay has ended and Node.js is about to notice. */
function orZero(transfer: () => number): number {
  try {
    return transfer()
  } catch {
    return 0
  }
}
