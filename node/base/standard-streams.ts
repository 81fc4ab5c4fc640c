/**
 * Standard output and standard error as log destinations: they never block, and they are flushed at exit. If a stream
 * is the systemd journal, each line gets a syslog priority such as `<4>`, which journald removes (sd-daemon(3)).
 */
import { fstatSync } from 'node:fs'
import { createOutput } from './log-output.ts'
import { targetOf } from './log-targets.ts'

const PRIORITIES = { fatal: 2, error: 3, warn: 4, info: 6, debug: 7, trace: 7 } as const
export type Level = keyof typeof PRIORITIES

class StandardStream {
  /** Formats the log record that reports dropped lines. */
  formatReport: (record: { level: Level; time: string }) => string = JSON.stringify
  readonly write: (line: string, level: Level) => void
  readonly flush: () => void

  constructor(descriptor: 1 | 2) {
    const prefix = isJournal(descriptor) ? (level: Level) => `<${PRIORITIES[level]}>` : () => ''
    const output = createOutput(targetOf(descriptor), (lines) => {
      const time = new Date().toISOString()
      const msg = `lost ${lines} log ${lines === 1 ? 'line' : 'lines'}, because the output was too slow or failed`
      const record = { level: 'warn', time, event: 'log-lines-dropped', lines, msg } as const
      return `${prefix('warn')}${this.formatReport(record)}\n`
    })
    this.write = (line, level) => output.write(`${prefix(level)}${line}`)
    this.flush = () => output.flushAtExit()
  }
}

/** By device and inode. Descriptors with the same destination share a stream, which keeps their lines in order. */
const streams = new Map<string, StandardStream>()

export function standardStream(descriptor: 1 | 2): StandardStream {
  if (streams.size === 0) process.once('exit', flushStandardStreams)
  const identity = identityOf(descriptor)
  if (!streams.has(identity)) streams.set(identity, new StandardStream(descriptor))
  return streams.get(identity)!
}

/** Waits for a short time until the queued lines are written. Runs by itself at exit. */
export function flushStandardStreams(): void {
  for (const stream of streams.values()) stream.flush()
}

/** Child processes inherit JOURNAL_STREAM even if their output is redirected, so its presence means nothing. */
export function isJournal(descriptor: 1 | 2): boolean {
  return process.env['JOURNAL_STREAM'] === identityOf(descriptor)
}

/** Sends all that this process prints to standard error, also through oclif or Node.js, to its stream. */
export function redirectStandardError(): void {
  process.stderr._write = (chunk: Buffer | string, _encoding, done) => {
    const text = chunk.toString()
    const level = text.startsWith('dpr: E_') ? 'error' : /^dpr: |Warning: /u.test(text) ? 'warn' : 'info'
    for (const line of text.match(/[^\n]+/gu) ?? []) standardStream(2).write(`${line}\n`, level)
    done()
  }
}

function identityOf(descriptor: number): string {
  const { dev, ino } = fstatSync(descriptor, { bigint: true })
  return `${dev}:${ino}`
}
