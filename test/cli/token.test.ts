/** The `dpr token` commands on a node whose daemon does not run. Daemons: test/integration/join.test.ts. */
import { statSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import type { NewTokenJson, TokensJson } from '../../node/base/schema/token-api.ts'
import { scratchDirectory } from '../scratch.ts'
import { runDpr, startDpr } from './run-dpr.ts'

async function stoppedNode() {
  const dir = scratchDirectory('token')
  await runDpr(['init', '--dir', dir, '--name', 'h1', '--node-address', '10.1.0.1', '--services', 'tcp/80'])
  const env = {
    DPR_CONFIG: join(dir, 'config.yaml'),
    DPR_STATE_DIRECTORY: join(dir, 'state'),
    DPR_RUNTIME_DIRECTORY: dir,
  }
  const token = (...args: string[]) => runDpr(['token', ...args], env)
  const list = async () => (JSON.parse((await token('list', '--json')).stdout) as TokensJson).tokens
  return { env, token, list }
}

test('prints only the token, lists it without its secret, and revokes it by id or by itself', async () => {
  const { env, token, list } = await stoppedNode()
  const first = await token()
  expect(first.stdout).toMatch(/^dpr2\.[\w.-]+\n$/u)
  expect(first.stderr.join()).toContain('no daemon runs')
  expect(statSync(join(env.DPR_STATE_DIRECTORY, 'join-tokens.json')).mode & 0o777).toBe(0o600)
  const second = JSON.parse((await token('--ttl', '0', '--json')).stdout) as NewTokenJson
  const { id } = (await list())[0]!
  expect(first.stderr.join()).toContain(`dpr token revoke ${id}`)
  expect(await token('list')).toEqual({
    exitCode: 0,
    stdout: expect.stringMatching(`^ID .*\n${id} +h1 +\\S+Z +\\S+Z\n${second.id} +h1 +\\S+Z +never\n$`),
    stderr: [expect.stringContaining('the tokens of other nodes are not listed')],
  })
  expect((await token('revoke', id.toUpperCase())).stdout).toContain(`token ${id} revoked on h1`)
  expect((await token('revoke', ...second.token.match(/.{1,70}/gu)!)).stdout).toContain(`token ${second.id} revoked`)
  expect(await list()).toEqual([])
})

test.each([
  ['--ttl 0s', 2, 'too short'],
  ['--ttl 366d', 2, 'too long'],
  ['--ttl 24', 2, 'a duration with a unit'],
  ['lst', 2, 'lst'],
  ['revoke 12345', 2, 'not one token or token id'],
  ['revoke dpr1.abc.01234567', 115, 'rotate-cluster-key'],
  ['revoke 0123456789ab', 57, 'may still be valid'],
])('dpr token %s fails, and creates no token', async (words, exitCode, message) => {
  const { token, list } = await stoppedNode()
  expect(await token(...words.split(' '))).toEqual({ exitCode, stdout: '', stderr: [expect.stringContaining(message)] })
  expect(await list()).toEqual([])
})

test('commands that run at once lose no token', { tags: 'long' }, async () => {
  const { env, list } = await stoppedNode()
  await Promise.all([1, 2, 3, 4].map(() => startDpr(['token'], env)))
  expect(await list()).toHaveLength(4)
})
