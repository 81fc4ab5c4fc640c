/** Announce and release hooks, run as real processes in a temporary directory. */
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { AddressHooks, HOOKS_AT_ONCE_MAX } from '../../../../../node/features/ownership/vips/address-hooks.ts'
import { runProgram } from '../../../../../node/host/process/hook-program.ts'
import { eventually, untilPasses } from '../../../../patience.ts'
import { temporaryDirectory } from '../../../../temporary.ts'

const directory = temporaryDirectory('hooks')
/** Fake timers: a hook's time limit passes only when a test says so, since on a busy machine any hook may take seconds. */
beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] }))
afterEach(() => void vi.useRealTimers())

function script(name: string, body: string): string {
  const path = join(directory, name)
  writeFileSync(path, `#!/bin/sh\ncd ${directory}\n${body}\n`, { mode: 0o755 })
  return path
}

/** Whether a process runs; one that has ended and that nobody has waited for yet does not. */
function isRunning(pid: number): boolean {
  try {
    return !/^State:\s+Z/m.test(readFileSync(`/proc/${pid}/status`, 'utf8'))
  } catch {
    return false
  }
}

/** Returns the failure of a hook that has ended while somebody holds its output open, for which the daemon waits a moment. */
async function failed(run: Promise<string | undefined>): Promise<string | undefined> {
  let isOver = false
  void run.finally(() => (isOver = true))
  await untilPasses(() => {
    vi.advanceTimersByTime(1)
    expect(isOver).toBe(true)
  })
  return run
}

const RUN = { hook: 'announce', address: '10.1.0.101', epoch: 4, reason: 'took-over' } as const

describe('a hook', () => {
  it('gets the address, epoch and reason as arguments and environment variables', async () => {
    const announce = script('tells', 'echo "$* $DPR_HOOK $DPR_ADDRESS $DPR_EPOCH $DPR_REASON $DPR_NODE" > told')
    expect(await new AddressHooks(runProgram, { announce }, 'h1').run(RUN)).toBeUndefined()
    expect(readFileSync(join(directory, 'told'), 'utf8')).toBe(
      '10.1.0.101 4 took-over announce 10.1.0.101 4 took-over h1\n',
    )
  })

  const failures: [name: string, body: string, why: RegExp][] = [
    ['exits with a non-zero code', 'echo no such address >&2; exit 3', /^exit code 3: no such address$/],
    ['is killed', 'kill -9 $$', /^killed by SIGKILL$/],
  ]
  it.each(failures)('fails if it %s', async (name, body, why) => {
    const announce = script(name.replaceAll(' ', '-'), body)
    expect(await new AddressHooks(runProgram, { announce }, 'h1').run(RUN)).toMatch(why)
  })

  it('fails on timeout and is killed with all its child processes', async () => {
    const announce = script('api-call', 'sleep 600 & echo $! > called; wait')
    const failure = new AddressHooks(runProgram, { announce }, 'h1').run(RUN)
    const left = await untilPasses(() =>
      Number(/^\d+(?=\n)/u.exec(readFileSync(join(directory, 'called'), 'utf8'))![0]),
    )
    vi.advanceTimersByTime(1_999)
    expect(isRunning(left)).toBe(true)
    vi.advanceTimersByTime(1)
    expect(await failed(failure)).toBe('timed out after 2000 ms')
    await eventually(
      'the process that it has started',
      () => isRunning(left),
      (running) => !running,
    )
  })

  it('succeeds even if a background child keeps its output open', async () => {
    const announce = script('leaves', 'sleep 600 & echo $! > left')
    expect(await failed(new AddressHooks(runProgram, { announce }, 'h1').run(RUN))).toBeUndefined()
    const left = Number(readFileSync(join(directory, 'left'), 'utf8'))
    expect(isRunning(left)).toBe(true)
    process.kill(left, 'SIGKILL')
  })

  it('fails if the file is missing, but succeeds if no hook is configured', async () => {
    expect(await new AddressHooks(runProgram, { announce: '/no/such/file' }, 'h1').run(RUN)).toMatch(/ENOENT/)
    expect(await new AddressHooks(runProgram, {}, 'h1').run(RUN)).toBeUndefined()
  })

  it.each([
    ['windows', '#!/bin/sh\r\nexit 0\r\n', /ENOENT: the script has Windows line endings \(CR LF\)$/],
    ['elsewhere', '#!/no/such/sh -e\nexit 0\n', /ENOENT: check that the interpreter \/no\/such\/sh -e exists$/],
  ])('explains a missing interpreter: %s', async (name, text, why) => {
    const announce = join(directory, name)
    writeFileSync(announce, text, { mode: 0o755 })
    expect(await new AddressHooks(runProgram, { announce }, 'h1').run(RUN)).toMatch(why)
  })

  it('fails if it cannot be spawned', async () => {
    const announce = script('fine', 'exit 0')
    const reason = 'x'.repeat(1 << 20)
    expect(await new AddressHooks(runProgram, { announce }, 'h1').run({ ...RUN, reason })).toMatch(/E2BIG/)
  })

  it('fails without free file descriptors, and succeeds once some are free', () => {
    const program = `
      import { closeSync, openSync } from 'node:fs'
      import { AddressHooks } from '${new URL('../../../../../node/features/ownership/vips/address-hooks.ts', import.meta.url).pathname}'
      import { runProgram } from '${import.meta.resolve('../../../../../node/host/process/hook-program.ts')}'
      const hooks = new AddressHooks(runProgram, { announce: '${script('fine', 'exit 0')}' }, 'h1')
      const open = []
      try { for (;;) open.push(openSync('/dev/null')) } catch {}
      const first = await hooks.run(${JSON.stringify(RUN)})
      for (const descriptor of open) closeSync(descriptor)
      console.log(JSON.stringify([first, await hooks.run(${JSON.stringify(RUN)}) ?? 'none']))`
    const limited = ['-c', 'ulimit -n 100; exec "$0" --input-type=module -e "$1"', process.execPath, program]
    const told = JSON.parse(execFileSync('sh', limited, { encoding: 'utf8' })) as string[]
    expect(told).toEqual([expect.stringMatching(/EMFILE/), 'none'])
  })

  it('has a concurrency limit when hundreds of VIPs move', { tags: 'long' }, async () => {
    const announce = script('counts', 'touch at-$1; ls | grep -c ^at-10 >> at-once; sleep 0.3; rm at-$1')
    const hooks = new AddressHooks(runProgram, { announce }, 'h1')
    const addresses = Array.from({ length: 3 * HOOKS_AT_ONCE_MAX }, (_, i) => `10.1.0.${i + 1}`)
    const failures = await Promise.all(addresses.map((address) => hooks.run({ ...RUN, address })))
    expect(failures.every((failure) => failure === undefined)).toBe(true)
    const counts = readFileSync(join(directory, 'at-once'), 'utf8').trim().split('\n').map(Number)
    expect(counts).toHaveLength(addresses.length)
    expect(Math.max(...counts)).toBeLessThanOrEqual(HOOKS_AT_ONCE_MAX)
  })

  it('gets three attempts on release, and waits for the previous hook', async () => {
    const announce = script('slow', 'sleep 0.2; echo announce >> order')
    const release = script('third', 'echo release >> order; [ $(grep -c release order) -eq 3 ]')
    const hooks = new AddressHooks(runProgram, { announce, release }, 'h1')
    const both = [hooks.run(RUN), hooks.run({ ...RUN, hook: 'release' })]
    expect(await Promise.all(both)).toEqual([undefined, undefined])
    expect(readFileSync(join(directory, 'order'), 'utf8')).toBe('announce\nrelease\nrelease\nrelease\n')
  })
})
