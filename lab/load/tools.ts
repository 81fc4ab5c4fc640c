/**
 * Runs third-party load generators in a lab's client namespace and parses their output.
 *
 * wrk sends HTTP GETs from one thread over 50 connections for a fixed time. ab (Debian: apache2-utils) sends sequential
 * GETs over one keep-alive connection and reports latency percentiles. wrk is unsuitable for that, because it corrects
 * for coordinated omission by adding samples for requests that it never sent. curl uploads or downloads one large body
 * over one connection to nginx (server/nginx.ts).
 */
import { once } from 'node:events'
import { writeFileSync, readFileSync, rmSync, closeSync, ftruncateSync, openSync } from 'node:fs'
import { join } from 'node:path'
import type { Lab } from '../lab.ts'
import { unlessEnded } from '../waiting.ts'

export const CONNECTIONS = 50
/** Time that a generator needs beyond its own to connect and to report; a run that takes longer is none. */
const OVERTIME_MS = 15_000

export interface WrkResult {
  requests: number
  requestsPerSecond: number
  socketErrors: number
  /** Answers other than 2xx and 3xx. */
  badAnswers: number
}

/** @throws Error on output without figures */
export function parseWrk(output: string): WrkResult {
  const requests = /^\s*(\d+) requests in /m.exec(output)?.[1]
  const rate = /^Requests\/sec:\s+([\d.]+)$/m.exec(output)?.[1]
  if (requests === undefined || rate === undefined)
    throw new Error(`unexpected wrk output: ${output.trim().slice(-400)}`)
  const errors = /^\s*Socket errors: connect (\d+), read (\d+), write (\d+), timeout (\d+)$/m.exec(output)
  return {
    requests: Number(requests),
    requestsPerSecond: Number(rate),
    socketErrors: (errors ?? []).slice(1).reduce((sum, text) => sum + Number(text), 0),
    badAnswers: Number(/^\s*Non-2xx or 3xx responses: (\d+)$/m.exec(output)?.[1] ?? 0),
  }
}

export async function runWrk(
  lab: Lab,
  url: string,
  seconds: number,
  args: readonly string[],
  signal: AbortSignal,
): Promise<WrkResult> {
  const argv = wrkCommand(url, seconds, args)
  const run = lab.exec('client', argv, { timeoutMs: seconds * 1_000 + OVERTIME_MS })
  const { code, stdout, stderr } = await unlessEnded(signal, run)
  if (code !== 0) throw new Error(`${argv.join(' ')} exited with ${code}: ${stderr.trim()}`)
  return parseWrk(stdout)
}

/** Runs wrk as `runWrk` does, for as long as something else takes, which must not be longer than `secondsMax`. */
export async function runWrkDuring(
  lab: Lab,
  url: string,
  secondsMax: number,
  args: readonly string[],
  act: () => Promise<void>,
): Promise<WrkResult> {
  const child = lab.spawn('client', wrkCommand(url, secondsMax, args), ['ignore', 'pipe', 'inherit'])
  let output = ''
  child.stdout!.setEncoding('utf8').on('data', (text: string) => (output += text))
  const ended = once(child, 'close')
  try {
    await act()
    if (child.exitCode !== null) throw new Error(`wrk exited before the measurement finished: ${output.trim()}`)
  } finally {
    // On this signal wrk stops asking, and says what there was.
    child.kill('SIGINT')
    await ended
  }
  return parseWrk(output)
}

/** Makes wrk ask some 10,000 times a second, instead of as often as it can: each connection waits 4 ms after an answer. */
export function pacedArguments(lab: Lab): readonly string[] {
  const script = join(lab.paths(lab.hosts[0]!.name).directory, 'paced.lua')
  writeFileSync(script, 'function delay()\n  return 4\nend\n', { mode: 0o644 })
  return ['-s', script]
}

function wrkCommand(url: string, seconds: number, args: readonly string[]): string[] {
  return ['wrk', '-t1', `-c${CONNECTIONS}`, `-d${seconds}`, ...args, url]
}

/** Most requests of a run: more than one connection can make in a minute; ab allocates for as many. */
const REQUESTS_MAX = 2_000_000

export interface AbResult {
  requests: number
  failed: number
  /** Answers that left the connection open. */
  kept: number
  badAnswers: number
  p50Us: number
  p99Us: number
}

/**
 * @param output what ab prints
 * @param csv what it writes with -e: `percentage,time in ms`, a line for each percentage
 * @throws Error on output without figures
 */
export function parseAb(output: string, csv: string): AbResult {
  const counted = (label: string): number | undefined => {
    const text = new RegExp(`^${label}:\\s+(\\d+)$`, 'm').exec(output)?.[1]
    return text === undefined ? undefined : Number(text)
  }
  const percentileUs = (percent: number): number | undefined => {
    const text = new RegExp(`^${percent},([\\d.]+)$`, 'm').exec(csv)?.[1]
    return text === undefined ? undefined : Number(text) * 1_000
  }
  const [requests, p50Us, p99Us] = [counted('Complete requests'), percentileUs(50), percentileUs(99)]
  if (requests === undefined || p50Us === undefined || p99Us === undefined) {
    throw new Error(`unexpected ab output: ${output.trim().slice(-400)}`)
  }
  const failed = counted('Failed requests') ?? 0
  const kept = counted('Keep-Alive requests') ?? 0
  return { requests, failed, kept, badAnswers: counted('Non-2xx responses') ?? 0, p50Us, p99Us }
}

/** @param csvFile overwritten, and removed afterwards */
export async function runAb(
  lab: Lab,
  url: string,
  seconds: number,
  csvFile: string,
  signal: AbortSignal,
): Promise<AbResult> {
  const argv = ['ab', '-q', '-k', '-c', '1', '-t', String(seconds), '-n', String(REQUESTS_MAX), '-e', csvFile, url]
  const run = lab.exec('client', argv, { timeoutMs: seconds * 1_000 + OVERTIME_MS })
  const { code, stdout, stderr } = await unlessEnded(signal, run)
  if (code !== 0) throw new Error(`${argv.join(' ')} exited with ${code}: ${stderr.trim()}`)
  try {
    return parseAb(stdout, readFileSync(csvFile, 'utf8'))
  } finally {
    rmSync(csvFile, { force: true })
  }
}

const CURL_TIMEOUT_S = 120

export type Direction = 'upload' | 'download'

interface CurlResult {
  status: number
  bytes: number
  bytesPerSecond: number
}

/**
 * @param file local name of what is uploaded; of a download, the name among the server's files
 * @throws Error with curl's words
 */
export async function runCurl(
  lab: Lab,
  direction: Direction,
  address: string,
  file: string,
  signal: AbortSignal,
): Promise<CurlResult> {
  const argv = curlCommand(direction, address, file)
  const run = lab.exec('client', argv, { timeoutMs: CURL_TIMEOUT_S * 2_000 })
  const { code, stdout, stderr } = await unlessEnded(signal, run)
  if (code !== 0) throw new Error(`${direction} to ${address}: ${stderr.trim()}`)
  const [status, bytes, bytesPerSecond] = stdout.trim().split(' ').map(Number)
  return { status: status!, bytes: bytes!, bytesPerSecond: bytesPerSecond! }
}

function curlCommand(direction: Direction, address: string, file: string): string[] {
  const always = ['curl', '-sS', '-m', String(CURL_TIMEOUT_S), '-o', '/dev/null', '-w']
  if (direction === 'download') {
    return [...always, '%{http_code} %{size_download} %{speed_download}', `http://${address}/files/${file}`]
  }
  // Without an Expect header, or curl waits before it sends. The target is the server's page of a few bytes, whose handler
  // discards a body; curl alone would append the file's name to it.
  const put = ['-H', 'Expect:', '--request-target', '/', '-T', file, `http://${address}/`]
  return [...always, '%{http_code} %{size_upload} %{speed_upload}', ...put]
}

/** Makes a new file of zeros that takes no room on the disk: a disk would hide the network. */
export function makeSparse(path: string, bytes: number): void {
  const descriptor = openSync(path, 'wx', 0o644)
  ftruncateSync(descriptor, bytes)
  closeSync(descriptor)
}
