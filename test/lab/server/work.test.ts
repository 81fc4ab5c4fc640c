/** Tests `GET /work`: the queue in virtual time, then over real connections. */
import { once } from 'node:events'
import { get, type ClientRequest, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { labServer } from '../../../lab/server/server.ts'
import { WAITING_MAX, Workers } from '../../../lab/server/work.ts'
import { exponential, randomStream } from '../../../lab/simulate/random.ts'

/** A step of a script: at this time something happens, or we look. */
type Step = [atMs: number, what: `${string}+${number}` | `-${string}` | 'look', finished?: string]

const scripts: [string, { workers: number; speed: number }, Step[]][] = [
  [
    'one worker serves in the order of arrival',
    { workers: 1, speed: 1 },
    [
      [0, 'a+10'],
      [1, 'b+10'],
      [2, 'c+1'],
      [9.9, 'look', ''],
      [10, 'look', 'a'],
      [20, 'look', 'b'],
      [21, 'look', 'c'],
    ],
  ],
  [
    'several workers serve requests concurrently',
    { workers: 2, speed: 1 },
    [
      [0, 'a+10'],
      [0, 'b+4'],
      [0, 'c+4'],
      [4, 'look', 'b'],
      [8, 'look', 'c'],
      [10, 'look', 'a'],
    ],
  ],
  [
    'a faster worker needs less time',
    { workers: 1, speed: 4 },
    [
      [0, 'a+10'],
      [2.5, 'look', 'a'],
    ],
  ],
  [
    'a late timer costs no capacity: the next request starts at the planned completion time',
    { workers: 1, speed: 1 },
    [
      [0, 'a+10'],
      [0, 'b+10'],
      [0, 'c+10'],
      [29, 'look', 'a b'],
      [30, 'look', 'c'],
    ],
  ],
  [
    'an idle worker waits for the next request and accumulates no credit',
    { workers: 1, speed: 1 },
    [
      [0, 'a+10'],
      [50, 'b+10'],
      [59, 'look', 'a'],
      [60, 'look', 'b'],
    ],
  ],
  [
    'a client that leaves the queue costs nothing',
    { workers: 1, speed: 1 },
    [
      [0, 'a+10'],
      [0, 'b+10'],
      [0, 'c+10'],
      [5, '-b'],
      [20, 'look', 'a c'],
    ],
  ],
  [
    'a request in service completes even if the client disconnects',
    { workers: 1, speed: 1 },
    [
      [0, 'a+10'],
      [0, 'b+10'],
      [12, '-b'],
      [12, 'c+10'],
      [29, 'look', 'a b'],
      [30, 'look', 'c'],
    ],
  ],
]

describe('the queue', () => {
  test.each(scripts)('%s', (_, capacity, steps) => {
    const workers = new Workers<string>(capacity)
    for (const [atMs, what, finished] of steps) {
      const [name = '', serviceMs] = what.split('+')
      if (what === 'look') expect(workers.takeFinished(atMs).join(' '), `at ${atMs} ms`).toBe(finished)
      else if (serviceMs === undefined) workers.leave(name.slice(1), atMs)
      else workers.add(name, Number(serviceMs), atMs)
    }
  })

  test('the queue is limited, and a canceled request frees its slot', () => {
    const workers = new Workers<number>({ workers: 3, speed: 1 })
    for (let i = 0; i < 3 + WAITING_MAX; i++) expect(workers.add(i, 10, 0)).toBe(true)
    expect(workers.add(-1, 10, 0)).toBe(false)
    workers.leave(3, 0)
    expect(workers.add(-2, 10, 0)).toBe(true)
  })

  test.each([
    [1, 1],
    [4, 1],
    [3, 0.5],
  ])('%d workers of speed %d reach exactly their capacity under backlog, with randomly late timers', (count, speed) => {
    const random = randomStream(3, 'late')
    const workers = new Workers<number>({ workers: count, speed })
    const service = Array.from({ length: 2_000 }, () => exponential(random, 10))
    service.forEach((ms, i) => workers.add(i, ms, 0))
    let servedMs = 0
    let [nowMs, finished] = [0, 0]
    while (finished < 1_900) {
      nowMs = workers.nextEndMs! + exponential(random, 30)
      for (const i of workers.takeFinished(nowMs)) {
        servedMs += service[i]!
        finished++
      }
    }
    // The work that is in service at the moment is the only difference.
    expect(Math.abs(servedMs - nowMs * count * speed)).toBeLessThan(count * Math.max(...service))
  })
})

describe('over real connections', () => {
  const server = labServer('h1', { workers: 1, speed: 10 })
  let base = ''

  beforeAll(async () => {
    await once(server.listen(0, '127.0.0.1'), 'listening')
    base = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  })
  afterAll(() => {
    server.closeAllConnections()
    server.close()
  })

  function send(path: string): ClientRequest {
    return get(`${base}${path}`, { agent: false }).on('error', () => undefined)
  }

  async function answer(request: ClientRequest): Promise<{ status: number | undefined; bytes: number }> {
    const [response] = (await once(request, 'response')) as [IncomingMessage]
    let bytes = 0
    response.on('data', (chunk: Buffer) => (bytes += chunk.length))
    await once(response, 'end')
    return { status: response.statusCode, bytes }
  }

  test.each([0, 1, 65_536, 65_537, 1_000_000])('responds with %d bytes', async (bytes) => {
    expect(await answer(send(`/work?bytes=${bytes}`))).toEqual({ status: 200, bytes })
  })

  test('responds sequentially at the configured speed', async () => {
    const slow = labServer('h2', { workers: 1, speed: 0.1 })
    await once(slow.listen(0, '127.0.0.1'), 'listening')
    onTestFinished(() => void slow.close())
    const url = `http://127.0.0.1:${(slow.address() as AddressInfo).port}/work?ms=20`
    const startMs = performance.now()
    await Promise.all([answer(get(url, { agent: false })), answer(get(url, { agent: false }))])
    expect(performance.now() - startMs).toBeGreaterThan(395)
  })

  test('POST /capacity replaces the worker pool, and rejects invalid parameters', async () => {
    const resized = labServer('h2', { workers: 1, speed: 0.000_1 })
    await once(resized.listen(0, '127.0.0.1'), 'listening')
    onTestFinished(() => void resized.close())
    const status = async (method: string, path: string): Promise<number | undefined> => {
      const url = `http://127.0.0.1:${(resized.address() as AddressInfo).port}${path}`
      return (await answer(get(url, { method, agent: false }))).status
    }
    for (const query of ['', 'workers=0&speed=1', 'workers=1.5&speed=1', 'workers=1&speed=0']) {
      expect(await status('POST', `/capacity?${query}`)).toBe(400)
    }
    expect(await status('POST', '/capacity?workers=1&speed=1000')).toBe(200)
    // The old pool would take hours for this request.
    expect(await status('GET', '/work?ms=1000')).toBe(200)
  })

  test('a client that disconnects while queued is not served', async () => {
    const first = answer(send('/work?ms=3000'))
    // An answer shows that the server has seen what was sent before.
    await answer(send('/'))
    const impatient = send('/work?ms=600000')
    await answer(send('/'))
    impatient.destroy()
    await first
    expect(await answer(send('/work?ms=1'))).toEqual({ status: 200, bytes: 0 })
  })
})
