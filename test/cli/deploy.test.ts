/** `dpr node deploy` and `dpr node weight`: the command line, and the client against one node's deploy logic. */
import { readdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as fc from 'fast-check'
import { expect, onTestFinished, test } from 'vitest'
import { DeployCommand } from '../../cli/commands/node/deploy-command.ts'
import { DeployPidFile } from '../../node/host/process/deploy-pid-file.ts'
import { DeployClient, type DeployClientOptions } from '../../node/interfaces/api/deploy-client.ts'
import { createControlServer } from '../../node/host/http/control-server.ts'
import { NodeError, errnoOf } from '../../node/base/errors.ts'
import { DeployNode } from '../node/features/maintenance/deploy/deploy-node.ts'
import { scratchDirectory } from '../scratch.ts'
import { runDpr } from './run-dpr.ts'

/** A client on h1. Its command lasts until the second step in phase `running`. */
function clientOf(options: Partial<DeployClientOptions> = {}) {
  const node = new DeployNode()
  const ended = Promise.withResolvers<{ exitCode: number; text: string }>()
  const command = { interruptedBy: undefined as string | undefined, run: () => ended.promise }
  const hooks = new Map<string | undefined, () => void>()
  const client = new DeployClient({
    id: 'a deploy',
    async post({ why = '', ...request }) {
      if (node.daemon === undefined) throw new NodeError('E_SOCKET_UNREACHABLE', 'no daemon')
      return node.daemon.deploy.step({ why, ...request })
    },
    countLocal: async () => node.connections,
    async pause() {
      if (node.phase === 'running') ended.resolve({ exitCode: 0, text: 'exited with 0' })
      hooks.get(node.phase)?.()
      node.clock.run(250)
    },
    nowMs: () => node.clock.now(),
    command,
    force: false,
    drainMs: Infinity,
    healthMs: 5_000,
    say: () => undefined,
    ...options,
  })
  const run = async () => [await client.run().catch(errnoOf), node.phase, node.isDrained]
  return { client, node, command, hooks, run }
}

test.each([
  ['waiting', 'E_DEPLOY_CANCELED', 'canceled', false],
  ['drained', 'E_DEPLOY_CANCELED', 'canceled', false],
  ['starting', 'E_DEPLOY_CANCELED', 'canceled', false],
  ['running', 'E_DEPLOY_UNHEALTHY', 'failed', true],
  ['rejoining', undefined, 'done', false],
])('Ctrl-C in phase %s ends with %s', async (phase, ...outcome) => {
  const { command, hooks, run } = clientOf()
  hooks.set(phase, () => (command.interruptedBy = 'SIGINT'))
  expect(await run()).toEqual(outcome)
})

test.each(['drained', 'running'])('an undrain in phase %s cancels the deploy', async (phase) => {
  const { node, hooks, run } = clientOf()
  hooks.set(phase, () => node.daemon!.deploy.undrain())
  expect(await run()).toEqual(['E_DEPLOY_CANCELED', 'canceled', false])
})

test('the command runs after the drain timeout, and the result counts the open connections', async () => {
  const { client, node, run } = clientOf({ drainMs: 3_000 })
  node.connections = 2
  expect(await run()).toEqual([undefined, 'done', false])
  expect(client.result).toMatchObject({ commandExitCode: 0, openConnections: 2 })
})

test('the node stays drained after the health timeout', async () => {
  const { client, node, run } = clientOf()
  node.isHealthy = false
  expect(await run()).toEqual(['E_DEPLOY_UNHEALTHY', 'failed', true])
  expect(client.result?.failure).toMatch(/^not healthy after .*: web$/u)
})

test('the deploy fails if the daemon does not return after the command', async () => {
  const { node, hooks, run } = clientOf()
  hooks.set('running', () => (node.daemon = undefined))
  expect(await run()).toEqual(['E_DEPLOY_UNHEALTHY', 'running', true])
})

test.each([
  ['node deploy', 'must follow --'],
  ['node deploy systemctl restart nginx', 'must follow --'],
  ['node deploy true -- true', 'must follow --'],
  ['node deploy -- /nonexistent/program', 'not an executable program'],
  ['node deploy --timeout 5 -- true', 'a duration with a unit'],
  ['node weight web', 'either a percentage or --clear'],
  ['node weight web 5 --clear', 'either a percentage or --clear'],
  ['node weight --clear', 'needs a service'],
  ['node weight web 101', 'from 0 to 100'],
  ['node weight web 0.05', 'at most one decimal'],
])('dpr %s is a usage error', async (line, text) => {
  const env = { DPR_SOCKET: join(scratchDirectory('deploy'), 'control.sock') }
  expect(await runDpr(line.split(' '), env)).toMatchObject({ exitCode: 2, stderr: [expect.stringContaining(text)] })
})

test('a daemon without the routes is reported as too old, and the command does not run', async () => {
  const socket = join(scratchDirectory('deploy'), 'control.sock')
  const server = createControlServer(socket, {})
  await server.start()
  onTestFinished(() => server.stop())
  const result = await runDpr(['node', 'deploy', '--socket', socket, '--', 'echo', '--help'])
  expect(result).toEqual({ exitCode: 22, stdout: '', stderr: [expect.stringContaining('older than this command')] })
})

test('a deploy is refused only while an earlier command runs', async () => {
  const directory = scratchDirectory('deploy')
  const [socket, proceed] = [join(directory, 'control.sock'), join(directory, 'proceed')]
  const script = `until [ -e ${proceed} ] || [ ! -d ${directory} ]; do sleep 0.02; done`
  const running = new DeployCommand('sh', ['-c', script], false, new DeployPidFile(socket)).run()
  const link = join(scratchDirectory('deploy'), 'link.sock')
  writeFileSync(socket, '')
  symlinkSync(socket, link)
  const deploy = () => runDpr(['node', 'deploy', '--socket', link, '--', 'true'])
  expect(await deploy()).toMatchObject({
    exitCode: 104,
    stderr: [expect.stringContaining('still running, as process')],
  })
  writeFileSync(proceed, '')
  await running
  expect(readdirSync(directory).toSorted()).toEqual(['control.sock', 'proceed'])
  expect(await deploy()).toMatchObject({ exitCode: 20 })
})

test('a damaged PID file or a reused process id refuses no deploy', async () => {
  const directory = scratchDirectory('deploy')
  const pidFile = new DeployPidFile(join(directory, 'control.sock'))
  const reused = fc.constantFrom(`${process.pid} 0\n`, `${process.pid} `, '0 0\n', `${'9'.repeat(400)} 1\n`)
  const property = fc.property(fc.oneof(reused, fc.uint8Array(), fc.string()), (content) => {
    writeFileSync(join(directory, 'deploy-command.pid'), content)
    expect(() => pidFile.refuseIfRunning()).not.toThrow()
  })
  await fc.assert(property, { seed: 1 })
})
