/** Daemon shutdown: exit requests, the waits of a graceful stop, and supervisor notifications. */
import { execFile, spawn } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { DrainJson } from '../../../../node/base/schema/drain-api.ts'
import { createLogger } from '../../../../node/base/log.ts'
import { supervisorOf } from '../../../../node/host/process/supervisor.ts'
import { HANDOVER_MAX_MS } from '../../../../node/features/ownership/vips/vip-transfer.ts'
import { actionRoutes, type RouteActions } from '../../../../node/interfaces/api/routes.ts'
import { exitOf, ExitRequests, isSupervised, throttle } from '../../../../node/host/process/exits.ts'
import { waitUntilDrained } from '../../../../node/daemon/graceful-stop.ts'
import { scratchDirectory } from '../../../scratch.ts'

describe('exit mode', () => {
  it.each([
    ['SIGTERM', true, 'restart'],
    ['SIGTERM', false, 'stop'],
    ['SIGINT', true, 'stop'],
    ['SIGINT', false, 'stop'],
    ['SIGHUP', true, 'stop'],
  ] as const)('%s, supervised: %s: %s', (signal, supervised, exit) => expect(exitOf(signal, supervised)).toBe(exit))

  const rows: { name: string; env: Record<string, string>; flag?: boolean; is: boolean }[] = [
    { name: 'no variable and no flag', env: {}, is: false },
    { name: 'systemd with Type=notify', env: { NOTIFY_SOCKET: '/run/systemd/notify' }, is: true },
    { name: 'a systemd unit or login without notification', env: { INVOCATION_ID: 'a1' }, is: false },
    { name: 'the variable', env: { DPR_SUPERVISED: '1' }, is: true },
    { name: 'DPR_SUPERVISED overrides NOTIFY_SOCKET', env: { NOTIFY_SOCKET: '@n', DPR_SUPERVISED: '0' }, is: false },
    { name: 'the flag overrides both variables', env: { DPR_SUPERVISED: '0' }, flag: true, is: true },
    { name: 'an empty variable counts as unset', env: { DPR_SUPERVISED: '', NOTIFY_SOCKET: '' }, is: false },
  ]
  it.each(rows)('supervised: $is: $name', ({ env, flag, is }) => expect(isSupervised(env, flag)).toBe(is))

  it('the first request sets the mode; a second one cancels the drain, but a repeated command does not', () => {
    const exits = new ExitRequests(() => 0)
    exits.ask({ exit: 'stop', by: 'SIGINT' })
    expect([exits.asked.aborted, exits.hurried.aborted]).toEqual([true, false])
    exits.ask({ exit: 'stop', by: 'dpr node stop' }, 'same')
    expect(exits.hurried.aborted).toBe(false)
    exits.ask({ exit: 'restart', by: 'SIGTERM' })
    expect([exits.hurried.aborted, exits.request]).toEqual([true, { exit: 'stop', by: 'SIGINT' }])
  })
})

describe('dpr node stop', () => {
  type Words = { drainMs?: number }

  function stopAt() {
    let nowMs = 5_000
    const exits = new ExitRequests(() => nowMs)
    const parts = { exits, drainTimeoutMs: () => 60_000 } as RouteActions
    const stop = actionRoutes(parts)['/v1/stop']!.post!
    return { exits, stop, wait: (ms: number) => (nowMs += ms) }
  }

  const rows: { name: string; first: Words; again: Words; leftMs: number; hurried?: boolean }[] = [
    {
      name: 'without a timeout keeps the remaining drain time',
      first: { drainMs: 3_600_000 },
      again: {},
      leftMs: 3_590_000,
    },
    { name: 'with a shorter timeout shortens the drain', first: {}, again: { drainMs: 5_000 }, leftMs: 5_000 },
    {
      name: 'with a longer timeout does not extend the drain',
      first: { drainMs: 20_000 },
      again: { drainMs: 90_000 },
      leftMs: 10_000,
    },
    { name: 'with a zero timeout ends the drain', first: {}, again: { drainMs: 0 }, leftMs: 0, hurried: true },
  ]
  it.each(rows)('repeated $name', ({ first, again, leftMs, hurried = false }) => {
    const { exits, stop, wait } = stopAt()
    stop(first)
    wait(10_000)
    expect(stop(again)).toMatchObject({ drainMs: leftMs })
    expect([exits.leftMs(60_000), exits.hurried.aborted]).toEqual([leftMs, hurried])
  })

  it('is rejected during a restart, which would not revert the host changes', () => {
    const { exits, stop } = stopAt()
    exits.ask({ exit: 'restart', by: 'SIGTERM' })
    expect(() => stop({})).toThrow(expect.objectContaining({ code: 'E_STOPPING' }))
    expect(exits.hurried.aborted).toBe(false)
  })
})

/** Waits until a node is drained; `looks`: what is left at each look, of which the last one stays. */
function waitFor(
  looks: Partial<DrainJson>[],
  options: {
    timeoutMs?: number
    hurryAt?: number
    /** Number of looks at which a member is still restarting. */
    returningFor?: number
    untaken?: string[][]
    hurryAtHandover?: number
    /** Number of looks at which routers still send packets here. */
    passing?: number
    /** Time that the first of those checks takes. */
    firstPassingMs?: number
  } = {},
) {
  let look = -1
  let nowMs = 0
  const hurry = new AbortController()
  const told: string[] = []
  const ends: DrainJson[] = []
  const warned: unknown[] = []
  let handoverLook = -1
  const left = async (): Promise<DrainJson> => {
    look++
    // A second passes from one look to the next, without anybody waiting for it.
    nowMs += 1_000
    if (look === options.hurryAt) hurry.abort('SIGTERM')
    const now = looks[Math.min(look, looks.length - 1)]!
    const all = {
      draining: true,
      forMs: null,
      stopping: true,
      ended: false,
      local: 0,
      redirected: 0,
      announces: [],
      untaken: [],
      takers: ['h2'],
    }
    return { ...all, ...now }
  }
  const untaken = (): string[] => {
    handoverLook++
    nowMs += 1_000
    if (handoverLook === options.hurryAtHandover) hurry.abort('SIGINT')
    return options.untaken?.[Math.min(handoverLook, options.untaken.length - 1)] ?? []
  }
  const returning = (): string[] => (look < (options.returningFor ?? 0) ? ['h3'] : [])
  let passed = 0
  const isPassingOn = async (): Promise<boolean> => {
    nowMs += passed === 0 ? (options.firstPassingMs ?? 1_000) : 1_000
    return passed++ < (options.passing ?? 0)
  }
  const cut = async (): Promise<DrainJson> => ({ ...(await left()), redirected: 0 })
  const ended = waitUntilDrained({
    drain: {
      beginStop: () => told.push('begun'),
      left,
      returning,
      untaken,
      isForwarding: isPassingOn,
      countAtStop: cut,
      endStop: (last) => ends.push(last),
    },
    leftMs: () => Math.max(0, (options.timeoutMs ?? 60_000) - nowMs),
    heardMs: 0,
    hurried: hurry.signal,
    log: createLogger({ level: 'warn', format: 'json' }, { write: (line) => warned.push(JSON.parse(line)) }),
    supervisor: { extend: () => told.push('extend'), status: () => undefined },
    nowMs: () => nowMs,
  })
  return ended.then((result) => {
    expect(ends).toEqual([result])
    // The last look is the one at the connections that are cut.
    return { result, looks: look, handoverLooks: handoverLook + 1, passed, told, warned }
  })
}

describe('a stop waits', () => {
  it('until no connections remain, and reports progress', async () => {
    const { result, told } = await waitFor([{ local: 3 }, { local: 2, redirected: 1 }, { redirected: 1 }, {}])
    expect(result).toMatchObject({ local: 0, redirected: 0 })
    expect(told).toEqual(['begun', 'extend', 'extend'])
  })

  it('until the drain timeout at most', async () => {
    const { result, looks } = await waitFor([{ local: 3 }], { timeoutMs: 3_000 })
    expect([result.local, looks]).toEqual([3, 3])
  })

  it('until the operator cancels the wait', async () => {
    const { result, looks } = await waitFor([{ local: 3 }], { hurryAt: 2 })
    expect([result.local, looks]).toEqual([3, 3])
  })

  it('not at all if no peer can take over', async () => {
    expect(await waitFor([{ local: 3, takers: [] }])).toMatchObject({ result: { local: 3 }, looks: 1 })
  })

  it('not at all if the drain timeout is 0', async () => {
    expect(await waitFor([{ local: 3 }], { timeoutMs: 0 })).toMatchObject({ result: { local: 3 }, looks: 1 })
  })

  it('only while a peer can take over, because all nodes may stop at once', async () => {
    const { result, looks } = await waitFor([{ local: 3 }, { local: 3 }, { local: 3, takers: [] }])
    expect([result.local, looks]).toEqual([3, 3])
  })

  it('for a restarting peer as for a running one', async () => {
    const alone = { takers: [] }
    const back = await waitFor([{ local: 3, ...alone }, { local: 3, ...alone }, { local: 1 }, {}], { returningFor: 2 })
    expect([back.result.local, back.warned]).toEqual([0, []])
    const late = await waitFor([{ local: 3, ...alone }], { returningFor: 3 })
    expect([late.result.local, late.looks]).toEqual([3, 4])
  })
})

describe('a stop releases a VIP', () => {
  const P = '10.1.0.101'

  it('after a peer has taken it over, even with a drain timeout of 0', async () => {
    for (const timeoutMs of [60_000, 0]) {
      const { handoverLooks, warned, told } = await waitFor([{}], { timeoutMs, untaken: [[P], [P], []] })
      expect([handoverLooks, warned, told]).toEqual([3, [], ['begun', 'extend', 'extend']])
    }
  })

  it('immediately if no peer can take it over', async () => {
    expect(await waitFor([{ takers: [] }])).toMatchObject({ handoverLooks: 1, warned: [] })
  })

  it('with a warning after the second candidate has also failed to take it over', async () => {
    const { handoverLooks, warned } = await waitFor([{}], { untaken: [[P]] })
    expect(handoverLooks * 1_000).toBeGreaterThanOrEqual(HANDOVER_MAX_MS)
    expect(handoverLooks * 1_000).toBeLessThanOrEqual(HANDOVER_MAX_MS + 1_000)
    expect(warned).toMatchObject([{ event: 'handover', untaken: [P], why: 'timed out' }])
  })

  it('when the operator cancels the wait', async () => {
    const { handoverLooks, warned } = await waitFor([{}], { untaken: [[P]], hurryAtHandover: 1 })
    expect(handoverLooks).toBe(2)
    expect(warned).toMatchObject([{ event: 'handover', why: 'second shutdown request: SIGINT' }])
  })
})

describe('a stop keeps forwarding anycast traffic after the routes are withdrawn', () => {
  it('until no more packets arrive', async () => {
    expect(await waitFor([{}], { passing: 3 })).toMatchObject({ passed: 4, warned: [] })
  })

  it('for 30 s at most', async () => {
    const { passed, warned } = await waitFor([{}], { passing: Infinity, firstPassingMs: 28_000 })
    expect([passed, warned]).toMatchObject([3, [{ event: 'handover' }]])
  })
})

describe('supervisor notifications', () => {
  it('follow sd_notify(3) and use half of the watchdog timeout', () => {
    const told: string[] = []
    const env = { NOTIFY_SOCKET: '/n', WATCHDOG_USEC: '30000000', WATCHDOG_PID: String(process.pid) }
    const supervisor = supervisorOf(env, (message) => told.push(message))
    supervisor.ready()
    supervisor.alive()
    supervisor.reloading(12.7)
    supervisor.status('a\nb')
    supervisor.extend(5_250)
    supervisor.stopping()
    expect(supervisor.aliveEveryMs).toBe(15_000)
    expect(told).toEqual([
      'READY=1',
      'WATCHDOG=1',
      'RELOADING=1\nMONOTONIC_USEC=12',
      'STATUS=a b',
      'EXTEND_TIMEOUT_USEC=5250000',
      'STOPPING=1',
    ])
    expect(supervisorOf({ ...env, WATCHDOG_PID: '1' }, () => undefined).aliveEveryMs).toBeUndefined()
  })

  it.each([
    ['a path', (dir: string) => join(dir, 'notify')],
    ['an abstract name', (dir: string) => `@${dir}`],
  ])('are sent as datagrams: %s', async (_, addressIn) => {
    const dir = scratchDirectory('notify')
    const address = addressIn(dir)
    const script = `import socket,sys
s=socket.socket(socket.AF_UNIX,socket.SOCK_DGRAM)
s.bind(sys.argv[1].replace('@','\\0',1)); print('bound',flush=True)
for _ in range(2): print(s.recv(999).decode(),flush=True)`
    const listener = spawn('python3', ['-c', script, address], { stdio: ['ignore', 'pipe', 'inherit'] })
    onTestFinished(() => void listener.kill('SIGKILL'))
    let heard = ''
    const bound = new Promise<void>((resolve) => listener.stdout.once('data', () => resolve()))
    const ended = new Promise((resolve) => listener.once('close', resolve))
    listener.stdout.on('data', (chunk: Buffer) => (heard += chunk.toString()))
    await bound
    const supervisor = supervisorOf({ NOTIFY_SOCKET: address })
    supervisor.ready()
    supervisor.stopping()
    await ended
    expect(heard).toBe('bound\nREADY=1\nSTOPPING=1\n')
  })

  it('cause no error or descriptor leak if no supervisor is listening', async () => {
    const supervisor = supervisorOf({ NOTIFY_SOCKET: '/nowhere/notify' })
    for (let i = 0; i < 50; i++) supervisor.ready()
    supervisorOf({}).ready()
    supervisorOf({ NOTIFY_SOCKET: 'relative' }).ready()
    const { stdout } = await promisify(execFile)('ls', [`/proc/${process.pid}/fd`])
    expect(stdout.trim().split('\n').length).toBeLessThan(200)
  })
})

it('throttling runs a single call immediately, limits a burst, and never loses the last call', () => {
  vi.useFakeTimers()
  onTestFinished(() => void vi.useRealTimers())
  let asked = 0
  let heeded = 0
  let done = 0
  const ask = throttle(500, () => {
    done++
    heeded = asked
  })
  const request = (): void => {
    asked++
    ask()
  }
  request()
  expect(done).toBe(1)
  for (let ms = 0; ms < 5_000; ms++) {
    request()
    vi.advanceTimersByTime(1)
  }
  expect(done).toBe(11)
  vi.advanceTimersByTime(500)
  expect(heeded).toBe(asked)
  const before = done
  vi.advanceTimersByTime(10_000)
  expect(done).toBe(before)
  request()
  expect(done).toBe(before + 1)
})
