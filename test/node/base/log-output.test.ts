import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, constants, fstatSync, openSync, readFileSync, readSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect, onTestFinished, test, vi } from 'vitest'
import { createOutput } from '../../../node/base/log-output.ts'
import { directTarget } from '../../../node/base/log-targets.ts'
import { untilPasses } from '../../patience.ts'
import { scratchDirectory } from '../../scratch.ts'
import { logging, loggingArguments, relayOf } from './logging-process.ts'

/** Keeps an output from retrying after its test, when its descriptor belongs to another file. */
function withoutRetries(): void {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  onTestFinished(() => void vi.useRealTimers())
}

test.each(['json', 'pretty'] as const)(
  '%s: every line arrives, in order, even if the process exits at once',
  async (format) => {
    // A hundred lines fit into the kernel's buffer, and wait there for a late reader.
    const child = logging(`for (let i = 0; i < 100; i++) log.info({ event: 'e', i }); process.exit(3)`, { format })
    const [out, [code]] = await Promise.all([text(child.stdout!), once(child, 'exit')])
    expect(code).toBe(3)
    expect([...out.matchAll(/"?\bi"?[:=](\d+)/gu)].map(([, i]) => Number(i))).toEqual(
      Array.from({ length: 100 }, (_, i) => i),
    )
  },
)

test('every line arrives if the process ends by itself', async () => {
  const child = logging(`log.info({ event: 'a' }); log.info({ event: 'b' })`)
  expect((await text(child.stdout!)).match(/"event":"."/gu)).toEqual(['"event":"a"', '"event":"b"'])
})

test('a closed reader causes no exit and no delay', async () => {
  const child = logging(`setTimeout(() => {
      for (let i = 0; i < 10; i++) log.info({ event: 'e', i })
      setTimeout(() => { console.error('alive'); log.info({ event: 'late' }); process.exit(0) }, 100)
    }, 100)`)
  child.stdout!.destroy()
  const [err, [code]] = await Promise.all([text(child.stderr!), once(child, 'exit')])
  expect({ err, code }).toEqual({ err: 'alive\n', code: 0 })
})

test('a stuck reader does not block the process; dropped lines are counted and the rest are intact', async () => {
  const child = logging(`const filler = 'x'.repeat(50_000)
    for (let i = 0; i < 100; i++) log.info({ event: 'e', filler })
    log.info({ event: 'last' })
    const timer = setInterval(() => console.error('alive'), 10)
    process.once('SIGTERM', () => clearInterval(timer))`)
  // Nobody reads yet: pipe and queue hold about 1.2 MB; 5 MB are logged.
  await once(child.stderr!, 'data')
  let out = ''
  for await (const chunk of child.stdout!.setEncoding('utf8') as AsyncIterable<string>) {
    out += chunk
    if (out.slice(-1_000).includes('"last"')) child.kill('SIGTERM')
  }
  const lines = out.trimEnd().split('\n')
  const records = lines.map((line) => JSON.parse(line) as { event: string; filler: string; lines: number })
  const written = records.filter(({ event, filler }) => event === 'e' && filler.length === 50_000).length
  expect(written).toBeGreaterThan(15)
  expect(written + records.find(({ event }) => event === 'log-lines-dropped')!.lines).toBe(100)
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
  { name: 'reads nothing is not waited for', everyMs: Infinity, bytes: 0, isAll: false, tookMs: 500 },
])('at exit, a reader that $name', ({ everyMs, bytes, isAll, tookMs }) => {
  withoutRetries()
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
  const output = createOutput(directTarget(pipe), (lines) => `${lines} lost\n`, clock)
  for (let i = 0; i < 300; i++) output.write(`${String(i).padEnd(999)}\n`)
  output.flushAtExit()
  expect(nowMs).toBe(tookMs)
  take(100_000)
  const lines = read.split('\n').slice(0, -1)
  expect(lines.map(Number)).toEqual(Array.from(lines.keys()))
  expect(lines.length === 300).toBe(isAll)
})

test('after the reader of a named pipe was gone, the next reader gets whole lines and the number of lost ones', () => {
  withoutRetries()
  const path = join(scratchDirectory('log'), 'pipe')
  execFileSync('mkfifo', [path])
  const openReader = () => openSync(path, constants.O_RDONLY | constants.O_NONBLOCK)
  let reader = openReader()
  const writer = openSync(path, constants.O_WRONLY | constants.O_NONBLOCK)
  onTestFinished(() => [reader, writer].forEach((each) => closeSync(each)))
  const output = createOutput(directTarget(writer), (lines) => `${lines} lost\n`)
  output.write(`${'x'.repeat(100_000)}\n`)
  closeSync(reader)
  output.write('second\n')
  output.flushAtExit()
  reader = openReader()
  const chunk = Buffer.alloc(100_000)
  const read = () => chunk.toString('latin1', 0, readSync(reader, chunk))
  expect(read()).toMatch(/^x+$/u)
  output.write('third\n')
  output.flushAtExit()
  expect(read()).toBe('\n2 lost\nthird\n')
})

function logFile(content = '') {
  const path = join(scratchDirectory('log'), 'daemon.log')
  writeFileSync(path, content)
  const descriptor = openSync(path, 'a')
  onTestFinished(() => closeSync(descriptor))
  return { descriptor, lines: () => readFileSync(path, 'utf8').split('\n').slice(0, -1) }
}

test('a file gets every line unchanged and in order with standard error, after the torn line of an earlier run', async () => {
  const { descriptor, lines } = logFile('{"torn')
  const odd = String.raw` \n %s $HOME 'ä€ `
  const body = `for (let i = 0; i < 1_000; i++) log.info({ i }, ${JSON.stringify(odd)})
    console.error('dpr: E_X: last'); process.stdin.resume()`
  logging(body, { output: descriptor, errors: descriptor })
  await untilPasses(() => expect(lines().at(-1)).toBe('dpr: E_X: last'))
  const records = lines().slice(1, -1)
  expect(records.map((line) => JSON.parse(line))).toMatchObject(
    Array.from({ length: 1_000 }, (_, i) => ({ i, msg: odd })),
  )
})

test('the log of a file resumes after its relay process was killed', async () => {
  const { descriptor, lines } = logFile()
  const child = logging(`setInterval(() => log.info({ event: 'e' }), 5)`, { output: descriptor })
  await untilPasses(() => expect(lines()).not.toEqual([]))
  const relay = relayOf(child)
  process.kill(relay, 'SIGSTOP')
  // Lines pile up in front of the stopped relay.
  await untilPasses(() =>
    expect(execFileSync('ss', ['-xpH'], { encoding: 'utf8' })).toMatch(new RegExp(`ESTAB +[1-9].*pid=${relay},`, 'u')),
  )
  process.kill(relay, 'SIGKILL')
  await untilPasses(() => expect(lines().join('\n')).toMatch(/"log-lines-dropped","lines":[1-9][^]*"event":"e"/u))
})

test('a terminal that shows nothing blocks neither the process nor its exit', async () => {
  const { descriptor, lines } = logFile()
  const body = `for (let i = 0; i < 3_000; i++) log.info({ filler: 'x'.repeat(1_000) }); process.exit(5)`
  const command = '"$NODE" "$OPTION" -e "$SCRIPT"; echo $? >&3'
  const [OPTION, , SCRIPT] = loggingArguments(body)
  const env = { ...process.env, NODE: process.execPath, OPTION, SCRIPT }
  const terminal = spawn('script', ['-qc', command, '/dev/null'], {
    env,
    stdio: ['pipe', 'pipe', 'ignore', descriptor],
  })
  onTestFinished(() => void terminal.kill('SIGKILL'))
  await untilPasses(() => expect(lines()).toEqual(['5']))
})

test.each([
  { name: 'is the journal', inodeOffset: 0, prefixes: ['<6>', '<4>', '<3>', '<2>', '<4>', '<3>', '<3>'] },
  { name: 'is not the inherited JOURNAL_STREAM', inodeOffset: 1, prefixes: ['', '', '', '', '', '', ''] },
])('priorities on a stream that $name', async ({ inodeOffset, prefixes }) => {
  const { descriptor, lines } = logFile()
  const { dev, ino } = fstatSync(descriptor)
  const body = `for (const level of ['info', 'warn', 'error', 'fatal']) log[level]({ event: 'e' })
    console.error('dpr: cannot install'); console.error('dpr: E_X: two\\nlines')`
  logging(body, { output: descriptor, errors: descriptor, env: { JOURNAL_STREAM: `${dev}:${ino + inodeOffset}` } })
  await untilPasses(() => expect(lines().map((line) => /^(?:<\d>)?/u.exec(line)![0])).toEqual(prefixes))
})
