/**
 * Sources by which a host's load can be measured: the kernel's files, a file or an HTTP endpoint of the server. Each is
 * read once when asked, bounded in bytes and time, and gives a number, or in words why there is none. What follows from
 * the numbers (smoothing, the reported load, the local limit) is in own-load.ts and the same for all.
 *
 * To add a source:
 *
 *  1. put its name into `LOAD_SOURCES` of node/config/keys.ts, and say there what is full of it (`load.fullAt`);
 *  2. in `loadFits` of node/config/rules.ts say which keys it must have (`needs`) and which it may have (`has`: `fullAtFlows`
 *     for every source, or it is refused);
 *  3. write a function below that reads it, and name that in `SOURCES`: until then types do not pass;
 *  4. run `npm run reference`, which writes the new value into the table of keys in docs/reference/config.md. By hand: the
 *     table of sources below that one, "What load is" in docs/guide.md, and the comment in cli/config-template.ts.
 *
 * Members hear the name as text, whatever it is.
 *
 * Everything that is read here was written by somebody else. /proc/stat, /proc/pressure and cgroup v2's cpu.stat count
 * up, so a value needs two looks: their meters remember one.
 */
import { closeSync, constants, openSync, readFileSync, readSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { boundedGet } from './bounded-get.ts'
import type { Config } from '../config/keys.ts'
import { errnoOf } from '../errors.ts'
import { decodeText } from '../text.ts'

export type LoadReading = { value: number } | { problem: string }

/** Looks at a source once; undefined if there is nothing new. Never rejects. */
export type ReadSource = (nowMs: number, signal: AbortSignal) => Promise<LoadReading | undefined>

type Load = Config['load']
/** Reads a source. An error that it throws is a reading, too. */
type Read = (nowMs: number, signal: AbortSignal) => LoadReading | undefined | Promise<LoadReading | undefined>

/** Readers of all sources but flows and requests, which the datapath counts. */
const SOURCES: Readonly<Record<Exclude<Load['source'], 'flows' | 'requests'>, (load: Load) => Read>> = {
  cpu: cpuReader,
  psi: pressureReader,
  http: urlReader,
  file: fileReader,
}

/** Longest text that is read: a number, or a JSON object of a screen or two. */
const TEXT_BYTES_MAX = 4_096
/** Part of a kernel's file that is read: of /proc/stat the first line is all that counts, and with many cores it has more. */
const KERNEL_BYTES_MAX = 1_024
const CGROUP = '/sys/fs/cgroup'
/** Form of a number: what is longer is none. */
const NUMBER = /^[+-]?\d{1,20}(?:\.\d{1,20})?(?:[eE][+-]?\d{1,3})?$/u
/** Shortest time between two looks: closer ones measure the clock's grain. */
const LOOKS_APART_MS_MIN = 20

/** @returns undefined where flows or requests are the load */
export function sourceReader(load: Load): ReadSource | undefined {
  if (load.source === 'flows' || load.source === 'requests') return undefined
  const read = SOURCES[load.source](load)
  return async (nowMs, signal) => {
    try {
      return await read(nowMs, signal)
    } catch (error) {
      return { problem: errnoOf(error) ?? (error instanceof Error ? error.message : String(error)) }
    }
  }
}

// -- cpu --------------------------------------------------------------------------------------------------------------

/** Reads the use of the processor: in a container with a quota, its share of that; else of the machine's cores. */
function cpuReader(): Read {
  const cores = quota()
  if (cores === undefined) {
    const meter = new CpuMeter()
    return () => meter.read(kernelText('/proc/stat'))
  }
  const meter = new QuotaMeter()
  return (nowMs) => meter.read(kernelText(`${CGROUP}/cpu.stat`), cores, nowMs)
}

/** Quota of a container, in cores; undefined without one: the root of the machine's own hierarchy has no such file. */
function quota(): number | undefined {
  try {
    return quotaCores(readFileSync(`${CGROUP}/cpu.max`, 'latin1'))
  } catch {
    return undefined
  }
}

/** Cores that `cpu.max` grants; undefined: no less than there are. */
export function quotaCores(text: string): number | undefined {
  const [, quota, period] = /^(\d+) (\d+)\s*$/u.exec(text) ?? []
  const cores = Number(quota) / Number(period)
  return Number.isFinite(cores) && cores > 0 ? cores : undefined
}

/** Share of all cores that was not idle, of /proc/stat (proc(5)). Time that the hypervisor took is not ours: busy. */
export class CpuMeter {
  readonly #meter = new Meter()

  read(text: string): LoadReading | undefined {
    const line = /^cpu +([\d ]+)/u.exec(text)?.[1]
    const ticks = line?.trim().split(/ +/u).map(Number) ?? []
    if (ticks.length < 4) return { problem: 'no line of all cores in /proc/stat' }
    // The numbers are user nice system idle iowait irq softirq steal; guest time is in user already.
    const used = ticks.slice(0, 8)
    const total = used.reduce((sum, value) => sum + value, 0)
    const idle = (used[3] ?? 0) + (used[4] ?? 0)
    const rate = this.#meter.rate(total - idle, total, 1)
    return rate === undefined ? undefined : { value: rate }
  }
}

/** Share of its quota that a container used, which may be less than the machine: used ÷ granted, of its cpu.stat and cpu.max. */
export class QuotaMeter {
  readonly #meter = new Meter()

  read(stat: string, cores: number, nowMs: number): LoadReading | undefined {
    const micros = Number(/^usage_usec (\d+)$/mu.exec(stat)?.[1])
    if (!Number.isFinite(micros)) return { problem: 'no usage_usec in cpu.stat' }
    const rate = this.#meter.rate(micros / 1_000, nowMs, LOOKS_APART_MS_MIN)
    return rate === undefined ? undefined : { value: rate / cores }
  }
}

// -- psi --------------------------------------------------------------------------------------------------------------

function pressureReader(): Read {
  const meter = new PressureMeter()
  return (nowMs) => meter.read(kernelText('/proc/pressure/cpu'), nowMs)
}

/** Share of time in which somebody waited for a core, of /proc/pressure/cpu (Documentation/accounting/psi.rst). */
export class PressureMeter {
  readonly #meter = new Meter()

  read(text: string, nowMs: number): LoadReading | undefined {
    const micros = Number(/^some .*\btotal=(\d+)$/mu.exec(text)?.[1])
    if (!Number.isFinite(micros)) return { problem: 'no total of "some" in /proc/pressure/cpu' }
    const rate = this.#meter.rate(micros / 1_000, nowMs, LOOKS_APART_MS_MIN)
    return rate === undefined ? undefined : { value: rate }
  }
}

// -- http -------------------------------------------------------------------------------------------------------------

function urlReader({ url: text, key, timeoutMs }: Load): Read {
  return async (_nowMs, signal) => {
    const url = new URL(text!)
    const scheme = url.protocol === 'https:' ? 'https' : 'http'
    const answer = await boundedGet({
      scheme,
      address: url.hostname.replace(/^\[|\]$/gu, ''),
      port: Number(url.port || (scheme === 'https' ? 443 : 80)),
      path: `${url.pathname}${url.search}`,
      host: url.host,
      insecure: false,
      timeoutMs,
      bytesMax: TEXT_BYTES_MAX,
      signal,
    })
    if (answer === undefined) return { problem: `no answer in ${timeoutMs} ms` }
    if (answer.status !== 200) return { problem: `status ${answer.status}` }
    if (answer.cut) return { problem: `more than ${TEXT_BYTES_MAX} bytes` }
    return readNumber(decodeText(answer.body), key)
  }
}

// -- file -------------------------------------------------------------------------------------------------------------

/**
 * Reads a file of the server. A dead server writes nothing any more, so only a file that has changed since the last
 * look is news.
 */
function fileReader({ path, key }: Load): Read {
  let seen = ''
  return async () => {
    // The file is opened without waiting for the other end, should it be a pipe.
    const file = await open(path!, constants.O_RDONLY | constants.O_NONBLOCK)
    try {
      const found = await file.stat()
      if (!found.isFile()) return { problem: 'no plain file' }
      const { ino, size, mtimeMs, ctimeMs } = found
      const version = `${ino} ${size} ${mtimeMs} ${ctimeMs}`
      if (version === seen) return undefined
      const bytes = Buffer.alloc(TEXT_BYTES_MAX + 1)
      const { bytesRead } = await file.read(bytes, 0, bytes.length, 0)
      seen = version
      if (bytesRead > TEXT_BYTES_MAX) return { problem: `more than ${TEXT_BYTES_MAX} bytes` }
      return readNumber(decodeText(bytes.subarray(0, bytesRead)), key)
    } finally {
      await file.close()
    }
  }
}

// -- for several ------------------------------------------------------------------------------------------------------

/** Text of a file that the kernel makes in memory while it is read: nothing to wait for. */
function kernelText(path: string): string {
  const descriptor = openSync(path, 'r')
  try {
    const bytes = Buffer.alloc(KERNEL_BYTES_MAX)
    return bytes.toString('latin1', 0, readSync(descriptor, bytes, 0, bytes.length, 0))
  } finally {
    closeSync(descriptor)
  }
}

/** Turns a counter into a rate; the first look, and one after the counter went backwards, give none. */
class Meter {
  #last: { counter: number; per: number } | undefined

  /** @param per what the counter is divided by: elapsed time, or ticks */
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
 * Reads what a server wrote: a number alone, or JSON with the number at `key`.
 * @param key names separated by dots
 */
export function readNumber(text: string, key: string | undefined): LoadReading {
  if (text.trim() === '') return { problem: 'there is nothing in it' }
  if (key === undefined) {
    const number = text.trim()
    if (NUMBER.test(number)) return { value: Number(number) }
    const why = /^[+-]?\d+,\d+$/u.test(number) ? ', for its comma: decimals have a point' : ''
    return { problem: `${excerpt(number)} is no number${why}` }
  }
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch {
    return { problem: `${excerpt(text)} is no JSON` }
  }
  for (const name of key.split('.')) {
    const isMapping = typeof value === 'object' && value !== null && Object.hasOwn(value, name)
    value = isMapping ? (value as Record<string, unknown>)[name] : undefined
  }
  if (typeof value === 'number') return { value }
  return {
    problem: value === undefined ? `nothing at ${key}` : `${shortened(JSON.stringify(value))} at ${key}, no number`,
  }
}

function excerpt(text: string): string {
  return JSON.stringify(shortened(text))
}

function shortened(text: string): string {
  return text.length > 24 ? `${text.slice(0, 24)}…` : text
}
