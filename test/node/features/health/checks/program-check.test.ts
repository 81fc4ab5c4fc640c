/** Health checks by a program: real shell scripts, and a fake runner for failures that a test cannot cause. */
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { CheckSpec } from '../../../../../node/host/checks/check-basics.ts'
import { ProgramCheck } from '../../../../../node/features/health/checks/program-check.ts'
import { type ProgramFailure, runProgram } from '../../../../../node/host/process/hook-program.ts'
import { untilPasses } from '../../../../patience.ts'
import { scratchDirectory } from '../../../../scratch.ts'

const SPEC: CheckSpec = {
  type: 'program',
  command: '/bin/sh',
  path: '/',
  intervalMs: 1_000,
  timeoutMs: 300_000,
  rise: 2,
  fall: 2,
  insecure: false,
}
const PASSED = { outcome: 'passed', answer: 'exit code 0' }

function run(
  spec: Partial<CheckSpec>,
  signal = new AbortController().signal,
  check = new ProgramCheck('h1', runProgram),
) {
  return check.run({ ...SPEC, ...spec }, '127.0.0.1', { protocol: 'udp', port: 53 }, signal)
}

function script(text: string, ...args: string[]): Partial<CheckSpec> {
  return { args: ['-c', text, 'sh', ...args] }
}

function pidIn(file: string): Promise<string> {
  return untilPasses(() => {
    const text = readFileSync(file, 'utf8')
    expect(text).toMatch(/^\d+\n$/u)
    return text.trim()
  })
}

async function expectEnded(pid: string): Promise<void> {
  const stat = `/proc/${pid}/stat`
  await untilPasses(() => expect(!existsSync(stat) || readFileSync(stat, 'utf8').includes(') Z ')).toBe(true))
}

describe('a check program', () => {
  it.each([
    ['an error message', script('echo ignored; printf "no\\nlead%s\\n" er >&2; exit 2'), 'exit code 2: no leader'],
    ['no argument', script('echo "no $1"; exit 1', '-ps3cret'), 'exit code 1: no …'],
    ['a signal', script('kill -TERM $$'), 'killed by SIGTERM'],
    ['a timeout', { ...script('sleep 600'), timeoutMs: 10 }, 'timed out after 10 ms'],
    ['a missing program', { command: '/nonexistent/check' }, 'spawn /nonexistent/check ENOENT'],
    ['control characters', script('printf "\\033[2J"; exit 1'), String.raw`exit code 1: \u001b[2J`],
    ['long output', script('printf %0200000d 0; exit 1'), `exit code 1: ${'0'.repeat(187)}…`],
    ['shell syntax in an argument', script('echo "${#1}"; exit 1', '$DPR_PORT; *'), 'exit code 1: 12'],
    [
      'the target in its environment',
      { ...script('echo $DPR_HOOK $DPR_NODE $DPR_SERVICE $DPR_PROTOCOL $DPR_ADDRESS $DPR_PORT; exit 1'), port: 54 },
      'exit code 1: check h1 udp/53 udp 127.0.0.1 54',
    ],
  ])('reports %s', async (_name, spec, why) => {
    expect(await run(spec)).toEqual({ outcome: 'failed', why, ...(why.startsWith('timed out') && { isTimeout: true }) })
  })

  it('passes with exit code 0, and leaves no background process', async () => {
    const file = join(scratchDirectory('program'), 'pid')
    expect(await run(script('sleep 600 & echo $! >"$1"', file))).toEqual(PASSED)
    await expectEnded(await pidIn(file))
  })

  it('is killed with its children on abort, before the next run starts', async () => {
    const file = join(scratchDirectory('program'), 'pid')
    const [check, stop] = [new ProgramCheck('h1', runProgram), new AbortController()]
    onTestFinished(() => stop.abort())
    const first = run(script('echo $$ >"$1.sh"; sleep 600 & echo $! >"$1"; wait', file), stop.signal, check)
    const child = await pidIn(file)
    const second = run(script('! kill -0 "$(cat "$1.sh")"', file), undefined, check)
    stop.abort()
    await first
    expect(await second).toEqual(PASSED)
    await expectEnded(child)
  })

  it('says nothing about the server if the host cannot start a process', async () => {
    const check = new ProgramCheck('h1', () => Promise.resolve({ why: 'spawn EAGAIN', errno: 'EAGAIN' }))
    expect(await run({}, undefined, check)).toEqual({ outcome: 'unknown', why: 'cannot run the check (EAGAIN)' })
  })

  it('fails, and is not started again, while it outlives SIGKILL', async () => {
    vi.useFakeTimers()
    onTestFinished(() => void vi.useRealTimers())
    const exit = Promise.withResolvers<ProgramFailure | undefined>()
    let starts = 0
    const check = new ProgramCheck('h1', () => {
      starts++
      return exit.promise
    })
    const results = Promise.all([run({}, undefined, check), run({}, undefined, check)])
    await vi.runAllTimersAsync()
    expect(await results).toEqual([
      { outcome: 'failed', why: 'timed out after 300000 ms', isTimeout: true },
      { outcome: 'failed', why: 'the previous run timed out and cannot be killed' },
    ])
    expect(starts).toBe(1)
    exit.resolve(undefined)
    await exit.promise
    expect(await run({}, undefined, check)).toEqual(PASSED)
  })
})
