import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, constants, openSync, readSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { afterEach, expect, onTestFinished, test } from 'vitest'
import { createOutput } from '../../../node/base/log-output.ts'
import { scratchDirectory } from '../../scratch.ts'

const LOG = join(import.meta.dirname, '../../../node/base/log.ts')

let running: ReturnType<typeof spawn>[] = []
afterEach(() => {
  for (const child of running) child.kill('SIGKILL')
  running = []
})

/** Starts a process that logs: `body` sees `log`. */
function logging(body: string, format: 'json' | 'pretty' = 'json') {
  const script = `import { createLogger } from ${JSON.stringify(LOG)}
    const log = createLogger({ level: 'info', format: '${format}' })
    ${body}`
  const child = spawn(process.execPath, ['--input-type=module', '-e', script], {
    stdio: ['ignore', 'pipe', 'pipe'],
    timeout: 300_000,
  })
  running.push(child)
  return child
}

test.each(['json', 'pretty'] as const)(
  '%s: every line arrives, in order, even if the process exits at once',
  async (format) => {
    // A hundred lines fit into the kernel's buffer, and wait there for a late reader.
    const child = logging(`for (let i = 0; i < 100; i++) log.info({ event: 'e', i }); process.exit(3)`, format)
    const [out, [code]] = await Promise.all([text(child.stdout), once(child, 'exit')])
    expect(code).toBe(3)
    expect([...out.matchAll(/"?\bi"?[:=](\d+)/gu)].map(([, i]) => Number(i))).toEqual(
      Array.from({ length: 100 }, (_, i) => i),
    )
  },
)

test('every line arrives if the process ends by itself', async () => {
  const child = logging(`log.info({ event: 'a' }); log.info({ event: 'b' })`)
  expect((await text(child.stdout)).match(/"event":"."/gu)).toEqual(['"event":"a"', '"event":"b"'])
})

test('a closed reader causes no exit and no delay', async () => {
  const child = logging(`setTimeout(() => {
      for (let i = 0; i < 10; i++) log.info({ event: 'e', i })
      setTimeout(() => { console.error('alive'); log.info({ event: 'late' }); process.exit(0) }, 100)
    }, 100)`)
  child.stdout.destroy()
  const [err, [code]] = await Promise.all([text(child.stderr), once(child, 'exit')])
  expect({ err, code }).toEqual({ err: 'alive\n', code: 0 })
})

test('a stuck reader does not block the process; dropped lines are counted and the rest are intact', async () => {
  const child = logging(`const filler = 'x'.repeat(50_000)
    for (let i = 0; i < 100; i++) log.info({ event: 'e', filler })
    const timer = setInterval(() => console.error('alive'), 10)
    process.once('SIGTERM', () => clearInterval(timer))`)
  // Nobody reads yet: pipe and queue hold about 1.2 MB; 5 MB are logged.
  await once(child.stderr, 'data')
  let out = ''
  for await (const chunk of child.stdout.setEncoding('utf8') as AsyncIterable<string>) {
    out += chunk
    // The line about dropped lines is the last one: after it the process may end.
    if (out.slice(-1_000).includes('log-lines-dropped')) child.kill('SIGTERM')
  }
  const lines = out.trimEnd().split('\n')
  const records = lines.map((line) => JSON.parse(line) as { event: string; filler: string; lines: number })
  const written = records.filter(({ event, filler }) => event === 'e' && filler.length === 50_000).length
  expect(records.at(-1)!.event).toBe('log-lines-dropped')
  expect(written).toBeGreaterThan(15)
  expect(written + records.at(-1)!.lines).toBe(100)
})

test('a process with a stuck reader can still exit', async () => {
  const child = logging(`const filler = 'x'.repeat(1_000)
    for (let i = 0; i < 3_000; i++) log.info({ event: 'e', filler })
    setTimeout(() => process.exit(5), 1_200)`)
  expect(await once(child, 'exit')).toEqual([5, null])
})

test.each([
  { name: 'reads every 150 ms gets all lines', everyMs: 150, bytes: 50_000, isAll: true, tookMs: 750 },
  { name: 'reads too slowly gets 3 s', everyMs: 100, bytes: 4_096, isAll: false, tookMs: 3_000 },
  { name: 'reads nothing is not waited for', everyMs: Infinity, bytes: 0, isAll: false, tookMs: 200 },
])('at exit, a reader that $name', ({ everyMs, bytes, isAll, tookMs }) => {
  const directory = scratchDirectory('log')
  execFileSync('mkfifo', [join(directory, 'pipe')])
  // The pipe is open at both ends, and holds 64 KiB.
  const pipe = openSync(join(directory, 'pipe'), constants.O_RDWR | constants.O_NONBLOCK)
  onTestFinished(() => closeSync(pipe))
  let read = ''
  const take = (most: number): void => {
    const chunk = Buffer.alloc(most)
    read += chunk.toString('latin1', 0, readSync(pipe, chunk))
  }
  let nowMs = 0
  const clock = {
    nowMs: () => nowMs,
    wait: (ms: number) => {
      nowMs += ms
      if (nowMs % everyMs === 0) take(bytes)
    },
  }
  const output = createOutput(pipe, (lines) => `${lines} lost\n`, clock)
  for (let i = 0; i < 300; i++) output.write(`${String(i).padEnd(999)}\n`)
  output.flushAtExit()
  expect(nowMs).toBe(tookMs)
  take(100_000)
  const lines = read.split('\n').slice(0, -1)
  expect(lines.map(Number)).toEqual(Array.from(lines.keys()))
  expect(lines.length === 300).toBe(isAll)
})
