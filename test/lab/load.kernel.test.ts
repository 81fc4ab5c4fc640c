/** Tests the load generator against the built-in server over a real network. */
import { createHash } from 'node:crypto'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { streamBytes } from '../../lab/bytes.ts'
import type { Lab } from '../../lab/lab.ts'
import type { LoadFailure, LoadLine, LoadSecond, LoadSummary } from '../../lab/load/report.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { answering, uniqueName } from './labs.ts'
import { startLoad, SteadyClient } from '../../lab/load/clients.ts'
import type { WorkSummary } from '../../lab/load/work.ts'
import { flowsReport } from '../../lab/demo/report.ts'
import { untilPasses } from '../patience.ts'

const name = uniqueName()
let lab: Lab

beforeAll(async () => {
  const capacity = { workers: 2, speeds: { h2: 0.5 } }
  lab = await labUp({ name, segments: 2, hostsPerSegment: 1, daemons: false, capacity })
  await answering(lab)
})
afterAll(() => labDown(name))

const h1 = 'http://10.1.0.1'
const h2 = 'http://10.2.0.1'

function curl(...args: string[]): Promise<{ code: number; stdout: string }> {
  return lab.exec('client', ['curl', '-s', '-m', '10', ...args])
}

describe('the server', () => {
  test('returns its host name', async () => {
    expect((await curl('-i', `${h1}/`)).stdout).toMatch(/x-dpr-host: h1\r\n[^]*\r\n\r\nh1\n$/)
    expect((await curl(`${h2}/`)).stdout).toBe('h2\n')
  })

  test('sends its name first, then holds the connection for the requested time', async () => {
    const format = '%{time_starttransfer} %{time_total}'
    const [first, total] = (await curl('-o', '/dev/null', '-w', format, `${h1}/hold?ms=3000`)).stdout
      .split(' ')
      .map(Number)
    expect(total).toBeGreaterThanOrEqual(2.99)
    expect(total! - first!).toBeGreaterThan(0.3)
  })

  test('streams the bytes for a seed', async () => {
    const { stdout } = await lab.exec('client', ['sh', '-c', `curl -s '${h1}/bytes?n=300001&seed=9' | sha256sum`])
    expect(stdout.slice(0, 64)).toBe(
      createHash('sha256')
        .update(streamBytes(9, 0, 300_001))
        .digest('hex'),
    )
  })

  test('reports the size and hash of an upload', async () => {
    const body = 'x'.repeat(100_000)
    const { stdout } = await lab.exec('client', ['curl', '-s', '--data-binary', '@-', `${h2}/sink`], { input: body })
    expect(JSON.parse(stdout)).toEqual({ bytes: 100_000, sha256: createHash('sha256').update(body).digest('hex') })
  })

  test.each([
    ['an unknown path', '/x', 404],
    ['a non-numeric hold time', '/hold?ms=1e3', 400],
    ['an excessive hold time', '/hold?ms=99999999', 400],
    ['a negative length', '/bytes?n=-1', 400],
    ['a non-numeric work time', '/work?ms=long', 400],
  ])('refuses %s', async (_, path, status) => {
    expect((await curl('-o', '/dev/null', '-w', '%{http_code}', `${h1}${path}`)).stdout).toBe(String(status))
  })
})

/** Runs a load to its end, or until `stopAfter` says so; returns every line. */
async function load(args: string[], stopAfter?: (line: LoadLine) => boolean): Promise<LoadLine[]> {
  const lines: LoadLine[] = []
  let stopping: Promise<void> | undefined
  const process = startLoad(lab, args, (line) => {
    lines.push(line)
    if (stopAfter?.(line) === true) stopping ??= process.stop(20_000)
  })
  await process.done
  await stopping
  return lines
}

const ofType = <T extends LoadLine>(lines: readonly LoadLine[], type: T['type']) =>
  lines.filter((line): line is T => line.type === type)

describe('the load generator', () => {
  test('open: sends scheduled requests to the URLs in round robin, and counts every response', async () => {
    const args = [
      'open',
      '--url',
      `${h1}/`,
      '--url',
      `${h2}/`,
      '--rate',
      '100',
      '--hold-ms',
      '100',
      '--duration-s',
      '3',
    ]
    const lines = await load(args)
    const [summary] = ofType<LoadSummary>(lines, 'summary')
    expect(summary).toMatchObject({ started: 300, answered: 300, failed: 0, byHost: { h1: 150, h2: 150 } })
    expect(summary!.latencyMs.count).toBe(300)
  })

  test('closed: keeps at most N requests in flight, and stops after the given count', async () => {
    const lines = await load(['closed', '--url', `${h1}/hold?ms=20`, '--concurrency', '4', '--count', '40'])
    expect(ofType<LoadSummary>(lines, 'summary')[0]).toMatchObject({ answered: 40, failed: 0, byHost: { h1: 40 } })
    for (const second of ofType<LoadSecond>(lines, 'second')) expect(second.inFlight).toBeLessThanOrEqual(4)
  })

  test('reports the time, target and serving host of a failed request', async () => {
    const refused = await load(['open', '--url', `${h1}:81/`, '--rate', '20', '--count', '5'])
    const failures = ofType<LoadFailure>(refused, 'failure')
    expect(failures.map(({ kind, host }) => `${kind} ${host}`)).toEqual(Array(5).fill('ECONNREFUSED null'))
    const late = await load([
      'open',
      '--url',
      `${h2}/hold?ms=5000`,
      '--rate',
      '20',
      '--count',
      '2',
      '--timeout-ms',
      '2000',
    ])
    expect(ofType<LoadFailure>(late, 'failure').map(({ kind, host }) => `${kind} ${host}`)).toEqual([
      'timeout h2',
      'timeout h2',
    ])
    expect(ofType<LoadSummary>(late, 'summary')[0]).toMatchObject({ answered: 0, failed: 2, errors: { timeout: 2 } })
  })

  test('counts each second, and on stop starts no new requests, finishes those in flight, and prints the summary', async () => {
    const args = ['open', '--url', `${h1}/`, '--rate', '50', '--hold-ms', '300', '--duration-s', '600']
    const lines = await load(args, (line) => line.type === 'second' && line.second === 3)
    const seconds = ofType<LoadSecond>(lines, 'second').slice(0, 3)
    const total = (key: 'started' | 'answered'): number => seconds.reduce((sum, second) => sum + second[key], 0)
    expect(seconds.map(({ second }) => second)).toEqual([1, 2, 3])
    expect(total('started')).toBeGreaterThan(0)
    expect(total('started')).toBe(total('answered') + seconds[2]!.inFlight)
    const summary = ofType<LoadSummary>(lines, 'summary')[0]!
    expect(summary.started).toBeGreaterThan(0)
    expect(summary).toMatchObject({ failed: 0, answered: summary.started })
  })

  test('reports which parameter is invalid', async () => {
    await expect(load(['open', '--rate', '5'])).rejects.toMatchObject({
      code: 'E_LAB_LOAD',
      message: expect.stringContaining('--url') as string,
    })
  })

  test('get: beyond saturation, each host responds at its capacity and other requests are queued', async () => {
    const args = ['get', '--url', h1, '--url', h2, '--weights', '2,1', '--rate', '1000', '--in-flight-max', '60']
    const lines = await load([...args, '--work-ms', '20', '--bytes', '500', '--warm-up-s', '1', '--duration-s', '4'])
    const summary = ofType<WorkSummary>(lines, 'work-summary')[0]!
    expect(summary).toMatchObject({ requestedPerS: 1_000, failed: 0, bytes: summary.answered * 500 })
    // Two workers with requests of 20 ms answer 100 GET/s; h2 is half as fast, and is asked half as often.
    expect(summary.achievedPerS).toBeGreaterThan(100)
    expect(summary.achievedPerS).toBeLessThan(190)
    expect(summary.byHost['h1']! / summary.byHost['h2']!).toBeCloseTo(2, 0)
    expect(summary.dueMs!.p50).toBeGreaterThan(summary.getMs.p50)
  })

  test('surge: with too many users, throughput equals the server capacity', async () => {
    const args = ['surge', '--url', h1, '--url', h2, '--users', '200', '--time-scale', '10', '--work-ms', '20']
    const lines = await load([...args, '--warm-up-s', '1', '--duration-s', '4'])
    const summary = ofType<WorkSummary>(lines, 'work-summary')[0]!
    expect(summary).toMatchObject({ failed: 0, dueMs: null })
    expect(summary.requestedPerS).toBeGreaterThan(500)
    expect(summary.achievedPerS).toBeGreaterThan(100)
    expect(summary.achievedPerS).toBeLessThan(190)
    expect(summary.byHost['h1']! / summary.byHost['h2']!).toBeCloseTo(2, 0)
  })

  test('steady: connections count as lost on their host while its link is down, and after its server is killed', async () => {
    const client = new SteadyClient(lab, ['10.1.0.1', '10.2.0.1'], { counts: { echo: 6 }, intervalMs: 50 }, 1)
    onTestFinished(() => client.kill())
    const untilLost = (lost: object) => untilPasses(() => expect(flowsReport(client).lostByHost).toEqual(lost))
    await client.untilOpen()
    await lab.killHost('h2')
    await untilLost({ h2: 3 })
    expect(flowsReport(client).stallMsMax).toBeGreaterThanOrEqual(2_000)
    await lab.restoreHost('h2')
    await untilLost({})
    expect(client.seconds.at(-1)!.verifiedBytes).toBeGreaterThan(6 * 64 * 10)
    await lab.killServer('h2')
    await untilPasses(() => expect(client.ended.size).toBe(3))
    await untilLost({ h2: 3 })
    expect(flowsReport(client)).toMatchObject({ opened: 6, corrupted: 0, byHost: { h1: 3, h2: 3 } })
  })
})
