/** Runs the image's entrypoint without a container. test/docker/image.kernel.test.ts runs it with real daemons. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { beforeAll, expect, onTestFinished, test } from 'vitest'
import { writeInto } from '../../../lab/package/tree.ts'
import { untilPasses } from '../../patience.ts'
import { temporaryDirectory } from '../../temporary.ts'

const ENTRYPOINT = join(import.meta.dirname, '../../../lab/package/image/entrypoint.sh')
const SUPERVISED = { DPR_SUPERVISED: '1' }
const directory = temporaryDirectory('entrypoint')

beforeAll(() => {
  writeInto(join(directory, 'dpr'), '#!/bin/sh\nexit "$CODE"\n', 0o755)
  // Without a PID namespace, the entrypoint would find the guards of other tests.
  writeInto(join(directory, 'grep'), '#!/bin/sh\nexit 1\n', 0o755)
  writeInto(join(directory, 'old.yaml.removed'), '')
})

function start(command: readonly string[], env: object = {}) {
  const child = spawn('sh', [ENTRYPOINT, ...command], {
    cwd: directory,
    env: { PATH: `${directory}:${process.env['PATH']}`, DPR_CONFIG: 'config.yaml', ...env },
  })
  onTestFinished(() => void child.kill())
  let output = ''
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk) => (output += String(chunk)))
  return {
    child,
    printed: (text: string) => untilPasses(() => expect(output).toContain(text)),
    code: once(child, 'exit').then(([code]) => code as number),
  }
}

test('the command gets standard input and SIGINT', async () => {
  const { child, printed, code } = start(['cat'])
  child.stdin.write('token\n')
  await printed('token')
  child.kill('SIGINT')
  expect(await code).toBe(130)
})

test.each([
  ['a crash', 'node start', SUPERVISED, 1],
  ['a configuration error', 'node start', SUPERVISED, 3],
  ['a restart', 'node start', SUPERVISED, 0],
  ['a restart with --supervised', 'node start --supervised', {}, 0],
  ['a stop on Kubernetes', 'node start', { ...SUPERVISED, KUBERNETES_SERVICE_HOST: '192.0.2.1' }, 80],
  ['the help', 'node start --help', {}, 0],
  ['another command on a removed node', 'join', { DPR_CONFIG: 'old.yaml' }, 0],
])('the container ends after %s', async (_, command, env, code) => {
  expect(await start(['dpr', ...command.split(' ')], { ...env, CODE: code }).code).toBe(code)
})

test.each([
  ['a stop', { ...SUPERVISED, CODE: 80 }, 'is stopped'],
  ['the stop of an unsupervised daemon', { CODE: 0 }, 'is stopped'],
  ['the start of a removed node', { DPR_CONFIG: 'old.yaml', CODE: 3 }, 'was removed'],
])('the container waits for SIGTERM after %s', async (_, env, text) => {
  const { child, printed, code } = start(['dpr', 'node', 'start'], env)
  await printed(text)
  expect(child.kill()).toBe(true)
  expect(await code).toBe(0)
})
