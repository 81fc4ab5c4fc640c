import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { acquireSingleInstance, isInstanceAlive } from '../../../../node/host/process/single-instance.ts'

/** Name of this test run's own: the real one may be held by a daemon of this machine. */
const NAME = `dpr-test-${process.pid}`
const MODULE = join(import.meta.dirname, '../../../../node/host/process/single-instance.ts')

test('a second daemon gets an error that explains how to find the first', async () => {
  const held = await acquireSingleInstance(NAME)
  await expect(acquireSingleInstance(NAME)).rejects.toMatchObject({
    code: 'E_ALREADY_RUNNING',
    message: expect.stringContaining(`@${NAME}`),
    remedy: expect.stringContaining('dpr status'),
  })
  await held.release()
})

test('can be acquired again after a release, and a repeated release does not affect the next holder', async () => {
  const held = await acquireSingleInstance(NAME)
  await held.release()
  const next = await acquireSingleInstance(NAME)
  await held.release()
  await expect(acquireSingleInstance(NAME)).rejects.toMatchObject({ code: 'E_ALREADY_RUNNING' })
  await next.release()
})

test('any process can check whether it is held', async () => {
  expect(await isInstanceAlive(NAME)).toBe(false)
  const held = await acquireSingleInstance(NAME)
  expect(await isInstanceAlive(NAME)).toBe(true)
  await held.release()
  expect(await isInstanceAlive(NAME)).toBe(false)
})

test('the kernel releases it when its holder is killed', async () => {
  const hold = `import { acquireSingleInstance, isInstanceAlive } from ${JSON.stringify(MODULE)}
    await acquireSingleInstance(${JSON.stringify(NAME)})
    console.log('held')
    setInterval(() => {}, 1_000)`
  const child = spawn(process.execPath, ['--input-type=module', '-e', hold], { stdio: ['ignore', 'pipe', 'inherit'] })
  try {
    await once(child.stdout, 'data')
    await expect(acquireSingleInstance(NAME)).rejects.toMatchObject({ code: 'E_ALREADY_RUNNING' })
  } finally {
    child.kill('SIGKILL')
    await once(child, 'exit')
  }
  await (await acquireSingleInstance(NAME)).release()
})

test('it does not keep a process alive', async () => {
  const hold = `import { acquireSingleInstance, isInstanceAlive } from ${JSON.stringify(MODULE)}
    await acquireSingleInstance(${JSON.stringify(`${NAME}-b`)})`
  const options = { stdio: 'inherit', timeout: 300_000 } as const
  const child = spawn(process.execPath, ['--input-type=module', '-e', hold], options)
  expect(await once(child, 'exit')).toEqual([0, null])
})
