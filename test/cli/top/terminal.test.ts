/** `dpr top` in a real terminal, connected to a fake daemon. */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, test } from 'vitest'
import { untilPasses } from '../../patience.ts'
import { scratchDirectory } from '../../scratch.ts'
import { runDpr } from '../run-dpr.ts'
import { fakeDaemon, happening, host, live, type FakeDaemon } from './fake-cluster.ts'
import { VirtualTerminal } from './virtual-terminal.ts'

const DPR = join(import.meta.dirname, '../../../cli/dpr')
const HOSTS = [host(1, { load: 0.2 }), host(2, { load: 0.9 }), host(3, { load: 0.4 })]

let dir: string
let socket: string
let daemon: FakeDaemon
let shell: ChildProcess | undefined

beforeEach(async () => {
  dir = scratchDirectory('top')
  socket = join(dir, 'control.sock')
  daemon = await fakeDaemon(socket, live(HOSTS))
})
afterEach(async () => {
  shell?.kill()
  shell = undefined
  await daemon.close()
})

/** Opens a shell on a terminal of its own, which says how `dpr top` ended and how it left the terminal. */
async function opened() {
  const top = `sh -c 'echo $$; exec "${DPR}" top --socket "${socket}"'`
  const line = `stty cols 80 rows 24; tty; stty -g; ${top}; echo "ended $?"; stty -g`
  shell = spawn('script', ['-qfc', line, '/dev/null'], {
    stdio: ['pipe', 'pipe', 'ignore'],
    env: { PATH: process.env['PATH'], TERM: 'xterm-256color', SHELL: '/bin/sh' },
  })
  const screen = new VirtualTerminal(24)
  shell.stdout!.setEncoding('utf8').on('data', (text: string) => screen.write(text))
  const isSeen = (text: string | RegExp): boolean =>
    typeof text === 'string' ? screen.text.includes(text) : text.test(screen.text)
  const shows = async (text: string | RegExp): Promise<void> => {
    await untilPasses(() => {
      if (!isSeen(text)) expect(screen.text).toBe(text)
    })
  }
  await shows(/^\d+$/mu)
  const before = screen.text.trimEnd()
  const [tty, modes, pid] = before.split('\n')
  /** Checks that the screen is as if nothing had happened, but for what the shell says afterwards. */
  const ended = async (exitCode: number): Promise<void> => {
    await shows(`${before}\nended ${exitCode}\n${modes}`)
    expect(screen).toMatchObject({ hasOwnScreen: false, isCursorSeen: true })
  }
  return { screen, shows, ended, tty: tty!, pid: Number(pid), type: (keys: string) => shell!.stdin!.write(keys) }
}

test('lists, sorts and opens nodes, follows a resize, and restores the terminal', async () => {
  const { screen, shows, ended, tty, type } = await opened()
  await shows(/> h2 .*\n {2}h3 .*\n {2}h1 /u)
  expect(screen).toMatchObject({ hasOwnScreen: true, isCursorSeen: false })

  type('s')
  await shows(/> h1 .*\n {2}h2 .*\n {2}h3 /u)
  type('\u001B[B\u001B[B')
  await shows(/> h3 /u)
  type('\r')
  await shows(/node IP .*10\.1\.0\.3/u)
  await shows('03:12')
  execFileSync('stty', ['-F', tty, 'cols', '60', 'rows', '12'])
  screen.rows = 12
  await shows(/h3; 1 to 9 of \d+/u)
  type('q')
  await ended(0)
})

test('Ctrl-C exits and restores the terminal', async () => {
  const { shows, ended, type } = await opened()
  await shows('> h2')
  type('\u0003')
  await ended(0)
})

test('so does SIGTERM', { tags: 'long' }, async () => {
  const { shows, ended, pid } = await opened()
  await shows('> h2')
  process.kill(pid, 'SIGTERM')
  await ended(143)
})

test('waits for a restarting daemon and marks the last state as stale', { tags: 'long' }, async () => {
  const { shows, ended, type } = await opened()
  await shows('> h2')
  await daemon.close()
  await shows('STALE')
  await shows('no response from the daemon')
  daemon = await fakeDaemon(socket, live([...HOSTS, host(7)]))
  await shows('4 nodes')
  type('q')
  await ended(0)
})

test('drains this node after confirmation, but not another node', { tags: 'long' }, async () => {
  const { shows, ended, type } = await opened()
  await shows('> h2')
  type('d')
  await shows('run dpr node drain on h2')
  type('sd')
  await shows('drain h1?')
  type('y')
  await shows('draining: 12 local connections')
  expect(daemon.asked.filter((line) => line.startsWith('POST'))).toEqual(['POST /v1/drain'])
  type('q')
  await ended(0)
})

test('prints once to a pipe', async () => {
  daemon.tell(live(Array.from({ length: 100 }, (_, at) => host(at + 1))))
  const { exitCode, stdout, stderr } = await runDpr(['top', '--socket', socket])
  expect({ exitCode, stderr }).toEqual({ exitCode: 0, stderr: [] })
  expect(stdout).toMatch(/^h100 /mu)
  expect(stdout).toContain('VERSION')
  expect(stdout).toContain('lost contact with h4')
  expect(stdout).not.toContain('\u001B')
})

test('escapes control sequences from peers', async () => {
  daemon.tell(live(HOSTS, [happening({ type: 'health', member: null, why: 'gone\u001B[2J\u202Eback' })]))
  const { stdout } = await runDpr(['top', '--once', '--socket', socket])
  expect(stdout).toContain(String.raw`gone\u001b[2J\u202eback`)
})

test('without a daemon, reports an error and leaves the screen unchanged', async () => {
  const { exitCode, stderr } = await runDpr(['top', '--socket', join(dir, 'none.sock')])
  expect(exitCode).not.toBe(0)
  expect(stderr[0]).toMatch(/^dpr: E_SOCKET_UNREACHABLE: /u)
})
