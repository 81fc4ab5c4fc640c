/** Checks which modules each command imports. This keeps `dpr peers` fast without a timing-based test. */
import { readFileSync } from 'node:fs'
import { dirname, join, relative, resolve } from 'node:path'
import { expect, test } from 'vitest'

const ROOT = join(import.meta.dirname, '../..')
/** Static imports of a file: `import … from`, `export … from`, `import '…'`; not `import type`, not `import()`. */
const STATIC_IMPORT = /^(?:import|export)\s+(?!type\b)(?:[^'"]*?\sfrom\s+)?['"]([^'"]+)['"]/gmu

/** Packages and files of ours that a module loads with itself. */
function reach(entry: string): Set<string> {
  const seen = new Set<string>()
  const visit = (path: string): void => {
    const name = relative(ROOT, path)
    if (seen.has(name)) return
    seen.add(name)
    for (const [, specifier] of readFileSync(path, 'utf8').matchAll(STATIC_IMPORT)) {
      if (specifier!.startsWith('.')) visit(resolve(dirname(path), specifier!))
      else seen.add(specifier!)
    }
  }
  visit(join(ROOT, entry))
  return seen
}

/** Folders that are slow to load, except for small files with constants and address parsers. */
const HEAVY_ROOMS =
  /^(?:gossip\/(?!(?:endpoint|checks|members\/ipv6-fields)\.ts)|datapath\/(?!packet\/|addresses\.ts)|lab\/|policy\/(?!types\.ts))/u

test.each([
  'cli/main.ts',
  'cli/commands/peers.ts',
  'cli/commands/status.ts',
  'cli/commands/flows.ts',
  'cli/commands/trace.ts',
  'cli/commands/doctor.ts',
  'cli/commands/node/start.ts',
])('%s loads neither libp2p nor the datapath nor the daemon', (entry) => {
  const packages = [...reach(entry)].filter((name) => !name.startsWith('node:') && !name.endsWith('.ts'))
  // A start reads the configuration next, whose keys say by zod what they may hold.
  const light = ['@oclif/core', ...(entry.endsWith('node/start.ts') ? ['zod'] : [])]
  expect(packages.filter((name) => !light.includes(name))).toEqual([])
  const rooms = [...reach(entry)].filter((name) => HEAVY_ROOMS.test(name))
  expect(rooms).toEqual([])
})

test('dpr doctor imports the datapath but not libp2p', () => {
  const loaded = [...reach('node/interfaces/doctor/doctor.ts')]
  expect(loaded).toContain('datapath/host/dry-run.ts')
  expect(loaded.filter((name) => /libp2p|multiformats/u.test(name))).toEqual([])
})

test('the import scanner finds known imports', () => {
  expect(reach('cli/main.ts')).toContain('node/base/errors.ts')
  expect(reach('node/base/log.ts')).toContain('pino')
})
