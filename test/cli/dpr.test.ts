import { copyFileSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { COMMANDS } from '../../cli/commands.ts'
import { asMissingPackage } from '../../cli/usage-errors.ts'
import { createControlServer } from '../../node/host/http/control-server.ts'
import { ERROR_CODES } from '../../node/base/error-codes.ts'
import { VERSION } from '../../node/base/version.ts'
import type { HttpServer } from '../../node/host/servers.ts'
import { peer, status } from '../node/interfaces/api/control-fixtures.ts'
import { temporaryDirectory } from '../temporary.ts'
import { runDpr, runScript, startDpr } from './run-dpr.ts'
import { queryRoutes } from '../../node/interfaces/api/routes.ts'

const ROOT = join(import.meta.dirname, '../..')

const dir = temporaryDirectory('cli')
let socketPath: string
let server: HttpServer

const PEERS = [peer('h1', { self: true, mode: 'self' }), peer('h2', { status: 'suspect' })]

beforeAll(async () => {
  socketPath = join(dir, 'control.sock')
  server = createControlServer(socketPath, queryRoutes({ peers: () => PEERS, status: () => status() }))
  await server.start()
})
afterAll(() => server.stop())

describe('querying a daemon', () => {
  test('prints peers and status as tables, without colors if stdout is not a terminal', async () => {
    const peers = await startDpr(['peers', '--socket', socketPath])
    expect(peers).toMatchObject({ exitCode: 0, stderr: [] })
    expect(peers.stdout.split('\n')[2]).toMatch(/^h2 +suspect +10\.1\.0\.1 +0\.25 +12 +mac +yes /u)
    expect(peers.stdout).not.toContain('\u001B')
    const shown = await runDpr(['status'], { DPR_SOCKET: socketPath })
    expect(shown).toMatchObject({ exitCode: 0, stderr: [] })
    expect(shown.stdout).toMatch(/^steering +on$/mu)
  })

  test('--json prints the control API response unchanged', async () => {
    const peers = await runDpr(['peers', '--json', '--socket', socketPath])
    expect(JSON.parse(peers.stdout)).toEqual(PEERS)
    const shown = await runDpr(['status', '--json'], { DPR_SOCKET: socketPath })
    expect(JSON.parse(shown.stdout)).toEqual(status())
  })
})

describe('an error produces one stderr line and an exit code', () => {
  const rows: [line: string, exitCode: number, stderr: string[]][] = [
    [
      'peers --socket /nowhere/s',
      20,
      [
        'dpr: E_SOCKET_UNREACHABLE: GET /v1/peers on /nowhere/s: the socket does not exist; check that the daemon is running (systemctl status dpr, or the log of its container), or set the socket path with --socket or DPR_SOCKET',
      ],
    ],
    ['peers --jsn', 2, ['dpr: E_USAGE: dpr peers: unknown flag --jsn; did you mean --json?']],
    [
      'peers --jsn --scket=/x --frobnicate',
      2,
      [
        'dpr: E_USAGE: dpr peers: unknown flag --jsn; did you mean --json?',
        'dpr: E_USAGE: dpr peers: unknown flag --scket; did you mean --socket?',
        'dpr: E_USAGE: dpr peers: unknown flag --frobnicate; see dpr peers --help',
      ],
    ],
    ['peers x', 2, ['dpr: E_USAGE: dpr peers: unexpected argument x; see dpr peers --help']],
    ['status --socket', 2, ['dpr: E_USAGE: dpr status: Flag --socket expects a value; see dpr status --help']],
    [
      'peers —json',
      2,
      ['dpr: E_USAGE: dpr peers: —json begins with a typographic dash; retype it with plain hyphens: --json'],
    ],
    ['node start --nam h1', 2, ['dpr: E_USAGE: dpr node start: unknown flag --nam; did you mean --name?']],
    ['perrs', 2, ['dpr: E_USAGE: unknown command "perrs"; did you mean dpr peers?']],
    ['node', 0, []],
    [
      'node --name h1',
      2,
      [
        'dpr: E_USAGE: dpr node needs a command; use dpr node start or dpr node drain or dpr node undrain or dpr node deploy or dpr node weight or dpr node stop or dpr node remove or dpr node retire-vip or dpr node reload or dpr node rotate-key or dpr node open or dpr node boot',
      ],
    ],
    [
      'node start --config /nowhere/c.yaml',
      3,
      [
        'dpr: E_CONFIG_MISSING: no configuration file at /nowhere/c.yaml; create one with dpr init, or set its path with --config or DPR_CONFIG',
      ],
    ],
  ]
  test.each(rows)('dpr %s', async (line, exitCode, stderr) => {
    expect(await runDpr(line.split(' '))).toMatchObject({ exitCode, stderr })
  })

  test('the same holds in a separate process', async () => {
    const [line, exitCode, stderr] = rows[0]!
    expect(await startDpr(line.split(' '))).toEqual({ exitCode, stdout: '', stderr })
  })

  test('each configuration problem gets a line that names its source', async () => {
    const file = join(dir, 'bad.yaml')
    writeFileSync(file, 'name: h1\npublishedRanges: ["10.1.0.96/28"]\nservices: [{ protocol: tcp, port: 0 }]\n')
    const env = { DPR_CONFIG: file, DPR_GOSSIP_PORT: 'x', DPR_NODE_ADDRESS: '10.1.0.2', DPR_STATE_DIRECTORY: dir }
    const { exitCode, stderr } = await runDpr(['node', 'start', '--node-address', 'h1'], env)
    expect(exitCode).toBe(4)
    expect(stderr).toEqual([
      'dpr: E_CONFIG_INVALID: from --node-address: nodeAddress is "h1"; use a unicast IPv4 address such as 10.1.0.1',
      'dpr: E_CONFIG_INVALID: from DPR_GOSSIP_PORT: gossip.port is "x"; use an integer from 1 to 65535',
      `dpr: E_CONFIG_INVALID: ${file}:3:35: services[0].port is 0; use an integer from 1 to 65535`,
    ])
  })

  test('with DPR_DEBUG=1 the stack follows the line', async () => {
    const { stderr } = await runDpr(['peers', '--socket', '/nowhere/s'], { DPR_DEBUG: '1' })
    expect(stderr[0]).toMatch(/^dpr: E_SOCKET_UNREACHABLE: /u)
    expect(stderr.slice(1).join('\n')).toContain('control-client.ts')
  })
})

describe('with --json', () => {
  test.each([
    ['status --json --socket /nowhere/s', 'E_SOCKET_UNREACHABLE', 20],
    ['status --jsn --json', 'E_USAGE', 2],
    ['perrs --json', 'E_USAGE', 2],
  ])('%s: stdout stays empty, and a JSON line follows the error lines', async (line, code, exitCode) => {
    const { stdout, stderr, ...result } = await runDpr(line.split(' '))
    expect({ stdout, ...result }).toEqual({ stdout: '', exitCode })
    const { error } = JSON.parse(stderr.at(-1)!) as { error: { problems: { message: string; remedy: string }[] } }
    expect(error).toMatchObject({ code, exitCode })
    expect(error.problems.map(({ message, remedy }) => `dpr: ${code}: ${message}; ${remedy}`)).toEqual(
      stderr.slice(0, -1),
    )
  })
})

describe('output to a full disk', () => {
  const full = [expect.stringMatching(/^dpr: E_FILE_UNWRITABLE: cannot write all of the output \(ENOSPC\); /u)]
  test.each(['--version', '--help', 'status', 'peers --json'])('dpr %s', async (line) => {
    const { exitCode, stderr } = await runScript(`"$DPR" ${line} > /dev/full`, { DPR_SOCKET: socketPath })
    expect({ exitCode, stderr: stderr.slice(0, 1) }).toEqual({ exitCode: 24, stderr: full })
  })

  test('a closed pipe is not an error', async () => {
    const piped = await runScript('{ "$DPR" peers; echo "$?" >&2; } | true', { DPR_SOCKET: socketPath })
    expect(piped.stderr).toEqual(['0'])
  })

  test('a partial write is an error', async () => {
    // The shell limits its files to 512 bytes.
    const script = `trap '' XFSZ; ulimit -f 1; "$DPR" init --help > ${join(dir, 'part')}`
    const { exitCode, stderr } = await runScript(script, { NODE_DISABLE_COMPILE_CACHE: '1' })
    expect({ exitCode, stderr }).toEqual({ exitCode: 24, stderr: [expect.stringContaining('(EFBIG)')] })
  })
})

test('a clone without npm packages prints the install command instead of a stack trace', async () => {
  const clone = join(dir, 'clone')
  mkdirSync(join(clone, 'cli'), { recursive: true })
  for (const name of ['dpr', 'main.ts']) copyFileSync(join(ROOT, 'cli', name), join(clone, 'cli', name))
  expect(await runScript(`${clone}/cli/dpr status`)).toEqual({
    exitCode: ERROR_CODES.E_PACKAGES_MISSING.exitCode,
    stdout: '',
    stderr: [`dpr: E_PACKAGES_MISSING: ${clone} has no npm packages yet; run cd ${clone} && npm ci --omit=dev`],
  })
})

test('an installation for another CPU architecture reports the mismatch', async () => {
  const tools = join(dir, 'tools')
  mkdirSync(join(dir, 'other/cli'), { recursive: true })
  copyFileSync(join(ROOT, 'cli/dpr'), join(dir, 'other/cli/dpr'))
  // The PATH has only a few tools, since the host may have a Node that would do.
  const script = `mkdir '${tools}'; for name in sh readlink dirname uname; do ln -s "$(command -v $name)" '${tools}'; done
    PATH='${tools}' '${dir}/other/cli/dpr' status`
  const { exitCode, stderr } = await runScript(script)
  expect(stderr).toEqual([
    expect.stringMatching(/^dpr: E_NODE_MISSING: .+; install the DPR package for this CPU architecture/u),
  ])
  expect(exitCode).toBe(ERROR_CODES.E_NODE_MISSING.exitCode)
})

test('names a missing npm package, even if the Node.js error is wrapped', () => {
  const error = new Error(
    "[MODULE_NOT_FOUND] … Cannot find package 'yaml' imported from /opt/dpr/node/config/config.ts",
  )
  expect(asMissingPackage(error)).toMatchObject({
    code: 'E_PACKAGES_MISSING',
    message: 'the npm package yaml is not installed',
  })
  const figures = new Error("Cannot find package 'echarts' imported from /opt/dpr/lab/charts/draw.ts")
  expect(asMissingPackage(figures)).toMatchObject({ remedy: expect.stringContaining('without --omit=dev') as string })
  const other = new Error('x')
  expect(asMissingPackage(other)).toBe(other)
})

describe('help and version', () => {
  test('--version', async () => {
    const { stdout, exitCode } = await startDpr(['--version'])
    expect(exitCode).toBe(0)
    // The commit follows after a plus sign, and there may be a new one by now.
    const [, version] = /^dpr ([\d.]+)(?:\+\w+)? \(Node \d+\.\d+\.\d+, linux-/u.exec(stdout) ?? []
    expect(version).toBe(VERSION.split('+')[0])
  })

  test('--help starts with the first steps and lists every command once', async () => {
    const { stdout, exitCode } = await runDpr(['--help'])
    expect(exitCode).toBe(0)
    const listed = [...stdout.matchAll(/^ {2}([a-z][a-z -]*?) {2,}[A-Z]/gmu)].map(([, name]) => name!)
    expect(stdout).toMatch(/^GETTING STARTED\n {2}init /mu)
    expect(listed.slice(0, 7)).toEqual(['init', 'doctor', 'node start', 'token', 'join', 'status', 'peers'])
    expect(listed.at(-1)).toBe('bench')
    // The subcommands of lab and bench are listed in the help of their topic.
    const all = Object.keys(COMMANDS).map((id) => id.replace(/^(lab|bench):.*/u, '$1').replace(':', ' '))
    expect(listed.toSorted()).toEqual([...new Set(all)].toSorted())
    expect((await runDpr([])).stdout).toBe(stdout)
  })

  test('the help of a command lists its flags', async () => {
    const { stdout, exitCode } = await runDpr(['node', 'start', '--help'])
    expect(exitCode).toBe(0)
    for (const flag of ['--config', '--name', '--node-address', '--gossip-port', '--seeds', '--log-level']) {
      expect(stdout).toContain(flag)
    }
  })
})
