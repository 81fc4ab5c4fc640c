/**
 * Load sources: readers for kernel statistics, and for a file or HTTP endpoint provided by the local server. Each read
 * is limited in size and time, and returns a number or an error message. own-load.ts does the common processing:
 * smoothing, the reported load and the local limit.
 *
 * To add a source:
 *
 *  1. Add its name to `LOAD_SOURCES` in node/base/config/keys.ts, and document what `load.fullAt` means for it.
 *  2. In `loadFits` in node/base/config/rules.ts, list its required keys (`needs`) and optional keys (`has`). Include
 *     `fullAtFlows`, or that key is rejected.
 *  3. Write a reader below and add it to `SOURCES`. Type checking fails until you do.
 *  4. Run `npm run reference` to update the key table in docs/reference/config-balancing.md. Update by hand the
 *     table of sources below it, and docs/load-balancing.md.
 *
 * Peers treat the source name as opaque text.
 *
 * All input here is untrusted. /proc/stat, /proc/pressure and cgroup v2's cpu.stat are cumulative counters, so a value
 * needs two samples, and their meters keep the previous one.
 */
import { constants, readFileSync, readSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { openFile } from '../../../system/files/open-file.ts'
import { httpGet, nameIn, WITHOUT_STATUS } from './http-get.ts'
import type { Config } from '../../base/config/keys.ts'
import { errnoOf, messageOf } from '../../base/errors.ts'
import { withoutEcho } from '../../base/secrets.ts'
import { decodeText } from '../../base/text.ts'

export type LoadReading = { value: number } | { problem: string }

/** Reads a source once; undefined if there is no new value. Never rejects. */
export type ReadSource = (nowMs: number, signal: AbortSignal) => Promise<LoadReading | undefined>

type Load = Config['load']
/** Reads a source. A thrown error is converted to a `problem` reading. */
type Read = (nowMs: number, signal: AbortSignal) => LoadReading | undefined | Promise<LoadReading | undefined>

/** Readers for all sources except flows and requests, which the datapath counts. */
const SOURCES: Readonly<
  Record<Exclude<Load['source'], 'flows' | 'requests'>, (load: Load, timeoutMs: number) => Read>
> = {
  cpu: cpuReader,
  psi: pressureReader,
  http: urlReader,
  file: fileReader,
}

/** Maximum input size: enough for a number or a small JSON object. */
const TEXT_BYTES_MAX = 4_096
const EXCERPT_CHARACTERS_MAX = 24
/**
 * Number of bytes read from a kernel file. /proc/stat is long on a host with many cores, but only its first line is
 * needed.
 */
const KERNEL_BYTES_MAX = 1_024
const CGROUP = '/sys/fs/cgroup'
/** Accepted number format, with limited length. */
const NUMBER = /^[+-]?\d{1,20}(?:\.\d{1,20})?(?:[eE][+-]?\d{1,3})?$/u
/** Minimum interval between samples. Shorter intervals would mostly measure clock granularity. */
const SAMPLE_GAP_MS_MIN = 20
/** Response timeout of the source `http`: half of the time for which a reading is used. */
const URL_TIMEOUT_MS = 2_500

/** @returns undefined for the load sources `flows` and `requests` */
export function sourceReader(load: Load, timeoutMs = URL_TIMEOUT_MS): ReadSource | undefined {
  if (load.source === 'flows' || load.source === 'requests') return undefined
  const read = SOURCES[load.source](load, timeoutMs)
  return async (nowMs, signal) => {
    try {
      return await read(nowMs, signal)
    } catch (error) {
      return { problem: errnoOf(error) ?? messageOf(error) }
    }
  }
}

// -- cpu --------------------------------------------------------------------------------------------------------------

/** Reads CPU utilization, relative to the cgroup's CPU quota if there is one, otherwise to all cores. */
function cpuReader(): Read {
  const cores = quota()
  if (cores === undefined) {
    const meter = new CpuMeter()
    return () => meter.read(kernelText('/proc/stat'))
  }
  const meter = new QuotaMeter()
  return (nowMs) => meter.read(kernelText(`${CGROUP}/cpu.stat`), cores, nowMs)
}

/**
 * Returns the container's CPU quota in cores; undefined without a quota. The host's root cgroup has no cpu.max file.
 */
function quota(): number | undefined {
  try {
    return quotaCores(readFileSync(`${CGROUP}/cpu.max`, 'latin1'))
  } catch {
    return undefined
  }
}

/** Parses `cpu.max` into a number of cores; undefined if unlimited. */
export function quotaCores(text: string): number | undefined {
  const [, quota, period] = /^(\d+) (\d+)\s*$/u.exec(text) ?? []
  const cores = Number(quota) / Number(period)
  return Number.isFinite(cores) && cores > 0 ? cores : undefined
}

/** Non-idle share of all cores, from /proc/stat (proc(5)). Steal time counts as busy. */
export class CpuMeter {
  readonly #meter = new Meter()

  read(text: string): LoadReading | undefined {
    const line = /^cpu +([\d ]+)/u.exec(text)?.[1]
    const ticks = line?.trim().split(/ +/u).map(Number) ?? []
    if (ticks.length < 4) return { problem: '/proc/stat has no aggregate cpu line' }
    // The fields are user, nice, system, idle, iowait, irq, softirq and steal. Guest time is already included in user.
    const used = ticks.slice(0, 8)
    const total = used.reduce((sum, value) => sum + value, 0)
    const idle = (used[3] ?? 0) + (used[4] ?? 0)
    const rate = this.#meter.rate(total - idle, total, 1)
    return rate === undefined ? undefined : { value: rate }
  }
}

/** A container's CPU usage (cpu.stat) as a share of its quota (cpu.max). */
export class QuotaMeter {
  readonly #meter = new Meter()

  read(stat: string, cores: number, nowMs: number): LoadReading | undefined {
    const micros = Number(/^usage_usec (\d+)$/mu.exec(stat)?.[1])
    if (!Number.isFinite(micros)) return { problem: 'no usage_usec in cpu.stat' }
    const rate = this.#meter.rate(micros / 1_000, nowMs, SAMPLE_GAP_MS_MIN)
    return rate === undefined ? undefined : { value: rate / cores }
  }
}

// -- psi --------------------------------------------------------------------------------------------------------------

function pressureReader(): Read {
  const meter = new PressureMeter()
  return (nowMs) => meter.read(kernelText('/proc/pressure/cpu'), nowMs)
}

/** Share of time in which some task waited for a CPU, from /proc/pressure/cpu (Documentation/accounting/psi.rst). */
export class PressureMeter {
  readonly #meter = new Meter()

  read(text: string, nowMs: number): LoadReading | undefined {
    const micros = Number(/^some .*\btotal=(\d+)$/mu.exec(text)?.[1])
    if (!Number.isFinite(micros)) return { problem: '/proc/pressure/cpu has no "some" total' }
    const rate = this.#meter.rate(micros / 1_000, nowMs, SAMPLE_GAP_MS_MIN)
    return rate === undefined ? undefined : { value: rate }
  }
}

// -- http -------------------------------------------------------------------------------------------------------------

function urlReader({ url: text, key }: Load, timeoutMs: number): Read {
  return async (_nowMs, signal) => {
    const url = new URL(text!)
    const tls = url.protocol === 'https:' ? { isNamed: true, verifies: true } : undefined
    const server = { endpoints: { address: nameIn(url.host) }, port: Number(url.port || (tls ? 443 : 80)), tls }
    const page = { host: url.host, path: `${url.pathname}${url.search}` }
    const { head, error, body } = await httpGet({ ...server, ...page, timeoutMs, signal }, 'body')
    if (head === 'timeout') return { problem: `timed out after ${timeoutMs} ms` }
    if (typeof head === 'string') throw error ?? new Error(WITHOUT_STATUS[head])
    if (head.status !== 200) return { problem: `status ${head.status}` }
    if (body === undefined) return { problem: 'the response has a malformed head' }
    if (body.bytes.length > TEXT_BYTES_MAX) return { problem: `more than ${TEXT_BYTES_MAX} bytes` }
    if (!body.isWhole) return { problem: 'the response is incomplete' }
    return readNumber(decodeText(body.bytes), key, [url.search.slice(1), ...url.searchParams.values()])
  }
}

// -- file -------------------------------------------------------------------------------------------------------------

/**
 * Reads a file that the server writes. An unchanged file yields no new value, so that a dead server's last value
 * expires.
 */
function fileReader({ path, key }: Load): Read {
  let seen = ''
  return async () => {
    // Open with O_NONBLOCK in case the path is a named pipe.
    await using file = await open(path!, constants.O_RDONLY | constants.O_NONBLOCK)
    const found = await file.stat()
    if (!found.isFile()) return { problem: 'not a regular file' }
    const { ino, size, mtimeMs, ctimeMs } = found
    const version = `${ino} ${size} ${mtimeMs} ${ctimeMs}`
    if (version === seen) return undefined
    const bytes = Buffer.alloc(TEXT_BYTES_MAX + 1)
    const { bytesRead } = await file.read(bytes, 0, bytes.length, 0)
    seen = version
    if (bytesRead > TEXT_BYTES_MAX) return { problem: `more than ${TEXT_BYTES_MAX} bytes` }
    return readNumber(decodeText(bytes.subarray(0, bytesRead)), key)
  }
}

// -- shared helpers --------------------------------------------------------------------------------------------------

/** Reads a procfs or cgroup file synchronously. The kernel generates it in memory, so the read does not block. */
function kernelText(path: string): string {
  using file = openFile(path, 'r')
  const bytes = Buffer.alloc(KERNEL_BYTES_MAX)
  return bytes.toString('latin1', 0, readSync(file.fd, bytes, 0, bytes.length, 0))
}

/** Turns a counter into a rate. The first sample, and the first after a counter reset, yield no rate. */
class Meter {
  #last: { counter: number; per: number } | undefined

  /** @param per the denominator: elapsed time or clock ticks */
  rate(counter: number, per: number, apartMin: number): number | undefined {
    const last = this.#last
    if (last === undefined || counter < last.counter || per < last.per) {
      this.#last = { counter, per }
      return undefined
    }
    if (per - last.per < apartMin) return undefined
    this.#last = { counter, per }
    return (counter - last.counter) / (per - last.per)
  }
}

/**
 * Parses a server's load value: a plain number, or JSON with the number at `key`.
 * @param key dot-separated path into the JSON object
 * @param secrets what the server may repeat of the request
 */
export function readNumber(text: string, key: string | undefined, secrets: readonly string[] = []): LoadReading {
  const shortened = (some: string): string =>
    withoutEcho(some.slice(0, EXCERPT_CHARACTERS_MAX), secrets) + (some.length > EXCERPT_CHARACTERS_MAX ? '…' : '')
  const excerpt = (some: string): string => JSON.stringify(shortened(some))
  if (text.trim() === '') return { problem: 'the content is empty' }
  if (key === undefined) {
    const number = text.trim()
    if (NUMBER.test(number)) return { value: Number(number) }
    const why = /^[+-]?\d+,\d+$/u.test(number) ? ': use a decimal point instead of a comma' : ''
    return { problem: `${excerpt(number)} is not a number${why}` }
  }
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch {
    return { problem: `${excerpt(text)} is not valid JSON` }
  }
  for (const name of key.split('.')) {
    const isMapping = typeof value === 'object' && value !== null && Object.hasOwn(value, name)
    value = isMapping ? (value as Record<string, unknown>)[name] : undefined
  }
  if (typeof value === 'number') return { value }
  return {
    problem:
      value === undefined ? `key ${key} not found` : `key ${key} is ${shortened(JSON.stringify(value))}, not a number`,
  }
}
