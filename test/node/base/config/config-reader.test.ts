import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { configReader } from '../../../../node/base/config/config-reader.ts'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { problemsOf } from '../../../../node/base/errors.ts'
import { withoutBlocking } from '../../../../system/files/reads.ts'
import { temporaryDirectory } from '../../../temporary.ts'

const path = join(temporaryDirectory('config-reader'), 'config.yaml')
const NODE = 'nodeAddress: 10.1.0.1\npublishedRanges: [10.1.0.96/27]\n'
const ENV = { DPR_NAME: 'from-env' }
const listOf = (length: number): string => Array.from({ length }, (_, i) => `100.64.${i >> 8}.${i & 255}`).join(', ')
const fileOf = (length: number): string => `${NODE}services: [{ protocol: tcp, port: 80, deny: [${listOf(length)}] }]`

it('a small file needs no thread, however long its comments are', async () => {
  writeFileSync(path, '# comment\n'.repeat(2_000) + fileOf(10))
  const read = configReader(path, ENV, {})
  let runs = 0
  expect(await withoutBlocking(() => (runs++, read()))).toEqual(parseConfig(fileOf(10), path, ENV))
  expect(runs, 'one run to fetch the file, and one to parse it').toBe(2)
})

it('a thread validates a large file once, with the same result and the same errors', async () => {
  const reader = configReader(path, ENV, {})
  const read = () => withoutBlocking(reader)
  writeFileSync(path, fileOf(1_024))
  let response: { config?: unknown } = {}
  process.once('worker', (worker) => worker.once('message', (message: object) => (response = message)))
  const config = await read()
  expect(config).toBe(response.config)
  expect(config).toStrictEqual(parseConfig(fileOf(1_024), path, ENV))
  expect(Object.isFrozen(config.services[0])).toBe(true)
  expect(await read()).toBe(config)

  writeFileSync(path, fileOf(1_025))
  const problems = await Promise.try(() => parseConfig(fileOf(1_025), path, ENV)).catch(problemsOf)
  await expect(read()).rejects.toMatchObject({ code: 'E_CONFIG_INVALID', problems })
})
