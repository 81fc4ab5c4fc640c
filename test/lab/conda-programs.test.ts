/** The cache of conda-forge programs. A script stands in for micromamba, so that no network is needed. */
import { execFile } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, it } from 'vitest'
import { scratchDirectory } from '../scratch.ts'

const MODULE = JSON.stringify(join(import.meta.dirname, '../../lab/conda-programs.ts'))
const MICROMAMBA = `#!/bin/sh -e
echo "$8" >>"$HOME/fetched"
mkdir "$4" "$4/bin"
echo partial >"$4/bin/caddy"
$MIDWAY
echo whole >"$4/bin/caddy"`

function emptyCache() {
  const home = scratchDirectory('conda')
  writeFileSync(join(home, 'micromamba'), MICROMAMBA, { mode: 0o755 })
  return {
    fetched: () => readFileSync(join(home, 'fetched'), 'utf8'),
    async readProgram(midway: string) {
      const env = { HOME: home, PATH: `${home}:${process.env['PATH']}`, MIDWAY: midway }
      const script = `fs.readFileSync(require(${MODULE}).CADDY.fetch(), 'utf8')`
      return (await promisify(execFile)(process.execPath, ['-p', script], { env })).stdout.trim()
    },
  }
}

it('concurrent processes fetch a program once, and each gets all of it', async () => {
  const cache = emptyCache()
  expect(await Promise.all([cache.readProgram('sleep 1'), cache.readProgram('sleep 1')])).toEqual(['whole', 'whole'])
  expect(cache.fetched()).toBe('caddy\n')
})

it('an interrupted fetch does not count as cached', async () => {
  const cache = emptyCache()
  await expect(cache.readProgram('exit 1')).rejects.toThrow('micromamba create')
  expect(await cache.readProgram('true')).toBe('whole')
})
