/**
 * Checks that every name that a release offered to users and scripts still exists. released-names.json lists them.
 * Only add to that file. A name that users gain from losing is also listed under `retired`, and needs an upgrade step
 * in the changelog.
 */
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { COMMANDS } from '../cli/commands.ts'
import { TABLE_BENCHES } from '../lab/bench/benches.ts'
import * as LABEL_TABLES from '../node/interfaces/api/metric-values.ts'
import { METRICS } from '../node/interfaces/api/metrics-table.ts'
import { KEYS } from '../node/base/config/keys.ts'
import { ERROR_CODES } from '../node/base/error-codes.ts'
import { EVENT_TYPES } from '../node/base/event-log.ts'

const ROOT = join(import.meta.dirname, '..')
const textOf = (file: string): string => readFileSync(join(ROOT, file), 'utf8')
const RELEASED = JSON.parse(textOf('test/released-names.json')) as Record<string, string[]>

function matchesIn(files: string, pattern: RegExp): string[] {
  return globSync(files, { cwd: ROOT }).flatMap((file) => [...textOf(file).matchAll(pattern)].map(([, name]) => name!))
}

async function flags(): Promise<string[]> {
  const names: string[] = []
  for (const [id, load] of Object.entries(COMMANDS)) {
    const command = (await load()).default
    names.push(...Object.keys({ ...command.baseFlags, ...command.flags }).map((flag) => `${id} --${flag}`))
  }
  return names
}

const CURRENT: Record<string, () => readonly string[] | Promise<string[]>> = {
  commands: () => Object.keys(COMMANDS),
  flags,
  benchmarks: () => TABLE_BENCHES.map(({ name }) => name),
  keys: () => KEYS.map(({ path }) => path.join('.')),
  metrics: () => METRICS.map(({ name, labels }) => `${name}{${labels.join(',')}}`),
  labelValues: () => Object.values(LABEL_TABLES).flatMap((table) => Object.keys(table)),
  eventTypes: () => EVENT_TYPES,
  exitCodes: () => Object.entries(ERROR_CODES).map(([code, { exitCode }]) => `${code} ${exitCode}`),
  routes: () => matchesIn('node/**/*.ts', /'(\/v1\/[\w/-]+|\/metrics)'/gu),
  variables: () => matchesIn('{node,cli}/**/*.ts', /\b(DPR_[A-Z_]+)\b/gu),
  jsonFields: () => matchesIn('node/base/schema/*-api.ts', /(?<=^[^*\n]*)\b(\w+)\??: /gmu),
}

test.each(Object.keys(CURRENT))('all released %s still exist', async (kind) => {
  const current = new Set(await CURRENT[kind]!())
  expect(RELEASED[kind]!.length).toBeGreaterThan(0)
  const missing = RELEASED[kind]!.filter((name) => !current.has(name))
  expect(missing).toEqual(RELEASED[kind]!.filter((name) => RELEASED['retired']!.includes(name)))
})

test('the changelog has an upgrade step for each retired name', () => {
  const steps = matchesIn('CHANGELOG.md', /^### Upgrade steps\n(.*?)^#/gmsu).join('')
  const hasStep = (name: string): boolean => steps.includes(`\`${name.replace('services.[].', '')}\``)
  expect(steps).not.toBe('')
  expect(RELEASED['retired']!.filter((name) => !hasStep(name))).toEqual([])
})
