/** `dpr status --wait` against a scripted daemon. */
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { timeoutError, waitUntilSettled } from '../../cli/convergence-wait.ts'
import type { ConvergenceJson } from '../../node/base/schema/convergence-api.ts'
import { createControlServer } from '../../node/host/http/control-server.ts'
import { withConditions } from '../../node/interfaces/status/cluster-conditions.ts'
import { temporaryDirectory } from '../temporary.ts'
import { runDpr } from './run-dpr.ts'

const socket = join(temporaryDirectory('wait'), 'control.sock')
const SETTLED: ConvergenceJson = { settled: true, nodes: ['h1', 'h2', 'h3'], unverified: [], pending: [] }
const pending = ['h1', 'h2'].map((node) => ({ node, about: 'paths', why: 'probing the path to h3' }))
const PENDING = { ...SETTLED, settled: false, pending }
const UNOWNED = { address: '10.1.0.101', homes: ['h4'], announcer: null, forMs: 2_000, why: 'h4 is dead' }

/** Starts a daemon that gives these responses, and repeats the last. Without any, it lacks the route. */
async function serve(...responses: (ConvergenceJson | Error)[]): Promise<void> {
  const get = (): ConvergenceJson => {
    const next = responses.length > 1 ? responses.shift()! : responses[0]!
    if (next instanceof Error) throw next
    return next
  }
  const server = createControlServer(socket, {
    '/v1/cluster/status': {
      get: () => withConditions({ by: 'h1', hosts: [], services: [], addresses: [UNOWNED] } as never),
    },
    ...(responses.length > 0 && { '/v1/cluster/convergence': { get } }),
  })
  await server.start()
  onTestFinished(() => server.stop())
}

const wait = (...flags: string[]) => runDpr(['status', '--wait', '--socket', socket, ...flags])

test('waits for a daemon that starts late and fails a request', async () => {
  const result = waitUntilSettled(socket, 3, 300_000)
  await serve(new Error('closing'), PENDING, SETTLED)
  expect(await result).toMatchObject(SETTLED)
})

test('succeeds despite problems, and lists them', async () => {
  await serve(SETTLED)
  const { exitCode, stdout } = await wait()
  expect(exitCode).toBe(0)
  expect(stdout).toMatch(/^settled on h1, h2, h3\nproblem: 10\.1\.0\.101.* no node announces/u)
})

test.each([
  ['pending work', PENDING, 'h1, h2: probing the path to h3'],
  ['missing nodes', { ...SETTLED, nodes: ['h1'] }, '1 of 3 nodes alive: h1'],
  ['a missing daemon', undefined, 'no response from the local daemon'],
])('a timeout names %s', async (_, response, text) => {
  if (response !== undefined) await serve(response)
  const flags = ['--nodes', '3', '--timeout', '0s']
  const stderr: unknown[] = [expect.stringContaining(`dpr: E_NOT_SETTLED: ${text}`)]
  expect(await wait(...flags)).toEqual({ exitCode: 120, stdout: '', stderr })
  expect(JSON.parse((await wait(...flags, '--json')).stdout)).toMatchObject({ settled: false, problems: null })
})

test('a timeout in a large cluster fits on a screen', () => {
  const many = Array.from({ length: 300 }, (_, i) => ({ node: `h${i}`, about: 'owners', why: `VIP ${i}` }))
  expect(timeoutError(many).problems.slice(20)).toMatchObject([{ message: 'and 280 more, which --json lists' }])
})

test('fails at once if the local daemon is too old', async () => {
  await serve()
  expect(await wait('--timeout', '1d')).toMatchObject({ exitCode: 22, stderr: [expect.stringContaining('restart it')] })
})

test.each([
  '--wait --timeout 5',
  '--wait --timeout=-1s',
  '--wait --nodes 0',
  '--wait --nodes h1',
  '--timeout 5s',
  '--nodes 3',
])('rejects %s', async (flags) => {
  expect(await runDpr(['status', '--socket', socket, ...flags.split(' ')])).toMatchObject({ exitCode: 2, stdout: '' })
})
