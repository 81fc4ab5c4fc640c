import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { parse } from 'yaml'
import { BALANCE_LAB } from '../../../../lab/bench/balance/real.ts'
import { hostConfig } from '../../../../lab/files.ts'
import { labHosts, labSpec } from '../../../../lab/spec.ts'
import { runDpr } from '../../../cli/run-dpr.ts'
import { scratchDirectory } from '../../../scratch.ts'

function balancingSections(yaml: string): unknown {
  const { services, policy, capacity, load } = parse(yaml) as Record<string, unknown>
  return { services, policy, capacity, load }
}

test('every host of the benchmark has the services, policy, capacity and load that dpr init writes', async () => {
  const directory = scratchDirectory('init')
  const flags = ['--dir', directory, '--name', 'h1', '--node-address', '10.1.0.1', '--services', 'tcp/80']
  expect(await runDpr(['init', ...flags])).toMatchObject({ exitCode: 0 })
  const written = balancingSections(readFileSync(join(directory, 'config.yaml'), 'utf8'))
  const spec = labSpec(BALANCE_LAB)
  const configured = labHosts(spec).map((host) => balancingSections(hostConfig(spec, host)))
  expect(configured).toEqual([written, written, written, written])
})
