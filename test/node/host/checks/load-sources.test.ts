/**
 * Load sources against real kernel files, and against a file and an HTTP endpoint with valid and invalid content. Also
 * covers parsing.
 */
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { execFileSync } from 'node:child_process'
import { symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Config } from '../../../../node/base/config/keys.ts'
import {
  CpuMeter,
  PressureMeter,
  quotaCores,
  QuotaMeter,
  readNumber,
  sourceReader,
  type LoadReading,
} from '../../../../node/host/checks/load-sources.ts'
import { temporaryDirectory } from '../../../temporary.ts'

const directory = temporaryDirectory('load')
let page: { status: number; body: string } = { status: 200, body: '3' }
const server = createServer((_, response) => response.writeHead(page.status).end(page.body))
let url = ''
beforeAll(async () => {
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/load?x=1`
})
afterAll(() => {
  server.close()
})

function load(changes: Partial<Config['load']>): Config['load'] {
  return { source: 'flows', intervalMs: 500, ...changes }
}

function look(changes: Partial<Config['load']>): () => Promise<LoadReading | undefined> {
  const read = sourceReader(load(changes), 300_000)!
  return () => read(0, new AbortController().signal)
}

describe('reading', () => {
  it('an HTTP endpoint may return a number or JSON; anything else is an error', async () => {
    const read = look({ source: 'http', url })
    expect(await read()).toEqual({ value: 3 })
    page = { status: 200, body: '{"queue": {"length": 7}}' }
    expect(await look({ source: 'http', url, key: 'queue.length' })()).toEqual({ value: 7 })
    expect(await read()).toHaveProperty('problem')
    page = { status: 200, body: '<!doctype html><title>hello</title>' }
    expect(await read()).toHaveProperty('problem')
    page = { status: 503, body: '3' }
    expect(await read()).toEqual({ problem: 'status 503' })
    page = { status: 200, body: '1'.repeat(1_000_000) }
    expect(await read()).toEqual({ problem: 'more than 4096 bytes' })
    expect(await look({ source: 'http', url: 'http://127.0.0.1:1/' })()).toEqual({ problem: 'ECONNREFUSED' })
  })

  it('a file yields a value only when it has changed', async () => {
    const path = join(directory, 'load')
    const read = look({ source: 'file', path })
    expect(await read()).toEqual({ problem: 'ENOENT' })
    writeFileSync(path, '12\n')
    expect(await read()).toEqual({ value: 12 })
    expect(await read()).toBeUndefined()
    writeFileSync(path, '12.5\n')
    expect(await read()).toEqual({ value: 12.5 })
    writeFileSync(path, '0,5\n')
    expect(await read()).toEqual({ problem: '"0,5" is not a number: use a decimal point instead of a comma' })
    writeFileSync(path, Buffer.from('\ufeff13\r\n', 'utf16le'))
    expect(await read()).toEqual({ value: 13 })
    writeFileSync(path, 'x'.repeat(100_000))
    expect(await read()).toEqual({ problem: 'more than 4096 bytes' })
  })

  it('a path that is not a regular file fails without blocking', async () => {
    const pipe = join(directory, 'pipe')
    execFileSync('mkfifo', [pipe])
    expect(await look({ source: 'file', path: pipe })()).toEqual({ problem: 'not a regular file' })
    expect(await look({ source: 'file', path: directory })()).toEqual({ problem: 'not a regular file' })
    const endless = join(directory, 'zero')
    symlinkSync('/dev/zero', endless)
    expect(await look({ source: 'file', path: endless })()).toEqual({ problem: 'not a regular file' })
  })

  it('the kernel sources return a share of the cores', async () => {
    const read = sourceReader(load({ source: 'cpu' }))!
    const signal = new AbortController().signal
    await read(0, signal)
    let reading: LoadReading | undefined
    for (let nowMs = 100; reading === undefined && nowMs < 10_000_000; nowMs += 100) reading = await read(nowMs, signal)
    const value = reading !== undefined && 'value' in reading ? reading.value : NaN
    expect(value).toBeGreaterThanOrEqual(0)
    expect(value).toBeLessThanOrEqual(1.5)
  })
})

it('JSON with a byte-order mark, in a file and over HTTP', async () => {
  const path = join(directory, 'load.json')
  const body = '\ufeff{"load": 4}'
  writeFileSync(path, body)
  page = { status: 200, body }
  expect(await look({ source: 'file', path, key: 'load' })()).toEqual({ value: 4 })
  expect(await look({ source: 'http', url, key: 'load' })()).toEqual({ value: 4 })
})

describe('/proc/stat', () => {
  const stat = (ticks: number[]) => `cpu  ${ticks.join(' ')}\ncpu0 1 2 3 4\nintr 5\n`

  it('returns the non-idle share of all cores, starting with the second sample', () => {
    const meter = new CpuMeter()
    expect(meter.read(stat([100, 0, 100, 800, 0, 0, 0, 0, 0, 0]))).toBeUndefined()
    // The next reading is 100 ticks later: 20 user, 10 system, 5 stolen, 60 idle, 5 waiting for a disk.
    expect(meter.read(stat([120, 0, 110, 860, 5, 0, 0, 5, 9, 9]))).toEqual({ value: 0.35 })
    expect(meter.read(stat([120, 0, 110, 860, 5, 0, 0, 5, 9, 9])), 'no time has passed').toBeUndefined()
    expect(meter.read(stat([130, 0, 110, 860, 5, 0, 0, 5, 9, 9]))).toEqual({ value: 1 })
  })

  it('restarts when a counter goes backwards, as idle time can after a CPU is unplugged', () => {
    const meter = new CpuMeter()
    meter.read(stat([100, 0, 0, 900]))
    expect(meter.read(stat([90, 0, 0, 900]))).toBeUndefined()
    expect(meter.read(stat([95, 0, 0, 905]))).toEqual({ value: 0.5 })
  })

  it('returns 0 for idle cores without restarting', () => {
    const meter = new CpuMeter()
    meter.read(stat([100, 0, 0, 900]))
    expect(meter.read(stat([100, 0, 0, 1_000]))).toEqual({ value: 0 })
  })

  it('fails on invalid content', () => {
    expect(new CpuMeter().read('')).toEqual({ problem: '/proc/stat has no aggregate cpu line' })
  })
})

it('a CPU quota yields usage divided by the quota', () => {
  expect(quotaCores('200000 100000\n')).toBe(2)
  expect(quotaCores('max 100000\n')).toBeUndefined()
  const meter = new QuotaMeter()
  expect(meter.read('usage_usec 1000000\nuser_usec 5\n', 2, 0)).toBeUndefined()
  expect(meter.read('usage_usec 2000000\n', 2, 1_000)).toEqual({ value: 0.5 })
  expect(meter.read('nothing', 2, 2_000)).toHaveProperty('problem')
})

it('PSI yields the share of time in which a task waited', () => {
  const text = (total: number) => `some avg10=1.00 avg60=2.00 avg300=3.00 total=${total}\nfull avg10=0.00 total=9\n`
  const meter = new PressureMeter()
  expect(meter.read(text(1_000_000), 0)).toBeUndefined()
  expect(meter.read(text(1_250_000), 500)).toEqual({ value: 0.5 })
  expect(meter.read(text(1_260_000), 519)).toBeUndefined()
  expect(meter.read(text(1_260_000), 520)).toEqual({ value: 0.5 })
  expect(meter.read('', 600)).toHaveProperty('problem')
})

it.each([
  ['', 'load', 'the content is empty'],
  ['{"load": "0.75"}', 'load', 'key load is "0.75", not a number'],
  ['{}', 'load', 'key load not found'],
])('explains what is wrong with %j', (text, key, problem) => expect(readNumber(text, key)).toEqual({ problem }))

describe('parsing a load value', () => {
  const rows: { text: string; key?: string; value: number | undefined }[] = [
    { text: '12', value: 12 },
    { text: ' 0.75\n', value: 0.75 },
    { text: '-3', value: -3 },
    { text: '1e3', value: 1_000 },
    { text: '', value: undefined },
    { text: 'NaN', value: undefined },
    { text: 'Infinity', value: undefined },
    { text: '0x10', value: undefined },
    { text: '12 13', value: undefined },
    { text: '12%', value: undefined },
    { text: '<html>502</html>', value: undefined },
    { text: '9'.repeat(100), value: undefined },
    { text: '{"load": {"now": 0.5}}', key: 'load.now', value: 0.5 },
    { text: '{"load": {"now": "0.5"}}', key: 'load.now', value: undefined },
    { text: '{"load": null}', key: 'load.now', value: undefined },
    { text: '{}', key: '__proto__.x', value: undefined },
    { text: '{"a": [1, 2]}', key: 'a.length', value: 2 },
    { text: '7', key: 'a', value: undefined },
    { text: '{', key: 'a', value: undefined },
  ]
  it.each(rows)('$text at $key is $value', ({ text, key, value }) => {
    const reading = readNumber(text, key)
    if (value === undefined) expect(reading).toHaveProperty('problem')
    else expect(reading).toEqual({ value })
  })
})
