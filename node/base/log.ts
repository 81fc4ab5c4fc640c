/**
 * The daemon's logger. Each event is one line, with its name in `event` and its details in further fields. The format
 * is either JSON or a compact human-readable line.
 *
 *     log.info({ event: 'member-joined', member: 'h2', address: '10.1.0.2' }, 'h2 joined')
 */
import pino from 'pino'
import type { Logger } from 'pino'
import { standardStream, type Level } from './standard-streams.ts'
import { escapeInvisible } from './text.ts'

export type { Logger } from 'pino'

interface LogSettings {
  readonly level: string
  readonly format: 'json' | 'pretty'
}

interface Sink {
  write(line: string, level: Level): void
}

/** @param sink destination of the lines, which end with a newline; defaults to a non-blocking writer on stdout */
export function createLogger({ level, format }: LogSettings, sink: Sink = standardOutput(format)): Logger {
  const render = format === 'json' ? (line: string) => escapeInvisible(line.trimEnd()) : prettyOf
  // Each line of pino starts with {"level":"warn" or the like.
  const target = { write: (line: string) => sink.write(`${render(line)}\n`, line.split('"', 4)[3] as Level) }
  return pino(
    {
      level,
      base: null,
      timestamp: pino.stdTimeFunctions.isoTime,
      formatters: { level: (label) => ({ level: label }) },
      serializers: { error: pino.stdSerializers.err, err: pino.stdSerializers.err },
    },
    target,
  )
}

interface LogRecord {
  level: string
  time: string
  event?: string
  msg?: string
  [field: string]: unknown
}

function prettyOf(line: string): string {
  return prettyLine(JSON.parse(line) as LogRecord)
}

/** Formats a human-readable line: `12:00:00.123 WARN member-suspect h2 is suspect member=h2 sinceMs=1200` */
export function prettyLine({ level, time, event, msg, ...fields }: LogRecord): string {
  const facts = Object.entries(fields).map(([key, value]) => `${key}=${prettyValue(value)}`)
  const line = [`${time.slice(11, 23)} ${level.toUpperCase().padEnd(5)}`, event, msg, facts.join(' ')]
    .filter((part) => part !== undefined && part !== '')
    .join('  ')
  // Escape control characters: the line may contain untrusted text and be shown in a terminal.
  return escapeInvisible(line)
}

function prettyValue(value: unknown): string {
  if (typeof value === 'object' && value !== null && 'message' in value) return JSON.stringify(value.message)
  const isPlainWord = typeof value === 'string' && /^[^\s"=]+$/u.test(value)
  return isPlainWord ? value : JSON.stringify(value)
}

function standardOutput(format: LogSettings['format']): Sink {
  const stream = standardStream(1)
  if (format === 'pretty') stream.formatReport = prettyLine
  return stream
}
