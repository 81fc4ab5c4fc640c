/** Hosts without Kubernetes must not load its code. */
import { execFile } from 'node:child_process'
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, it } from 'vitest'

const ROOT = join(import.meta.dirname, '../../../..')

it('the daemon and the CLI import the folder in one place only, on demand', () => {
  const imports = globSync('{node,cli}/**/*.ts', { cwd: ROOT }).flatMap((file) => {
    const text = readFileSync(join(ROOT, file), 'utf8').replaceAll(/^import type [^']*'.*'$/gmu, '')
    const found = text.match(/(?:from |import ?\(?)'(?:\.[^']*\/kubernetes\/|kubernetes-models)[^']*'/gu) ?? []
    return found.map((statement) => `${file}: ${statement}`)
  })
  expect(imports).toEqual(["node/daemon/start/service-source.ts: import('../../features/kubernetes/source.ts'"])
})

it('only a configuration with the kubernetes section triggers that import', async () => {
  const script = `
    import { registerHooks } from 'node:module'
    registerHooks({
      resolve(specifier, context, next) {
        if (specifier.includes('kubernetes/')) throw new Error(specifier)
        return next(specifier, context)
      },
    })
    const { createServiceSource } = await import('./node/daemon/start/service-source.ts')
    for (const config of [{}, { kubernetes: {} }])
      console.log(await createServiceSource({ config }).catch(({ message }) => message))`
  const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', script], { cwd: ROOT })
  expect(stdout).toBe('undefined\n../../features/kubernetes/source.ts\n')
})
