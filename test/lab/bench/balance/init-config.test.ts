import { expect, test } from 'vitest'
import { parse } from 'yaml'
import { BALANCE_LAB } from '../../../../lab/bench/balance/real.ts'
import { hostConfig } from '../../../../lab/files.ts'
import { INIT_SECTIONS } from '../../../../lab/init-config.ts'
import { labHosts, labSpec } from '../../../../lab/spec.ts'
import { initSections } from '../../../cli/init-sections.ts'

test('INIT_SECTIONS and the benchmark have what dpr init writes, except the keys that depend on the machine', async () => {
  const written = await initSections('tcp/80')
  expect(INIT_SECTIONS).toEqual({ ...written, datapath: undefined })
  const spec = labSpec(BALANCE_LAB)
  const configured = labHosts(spec).map((host): unknown => parse(hostConfig(spec, host)))
  expect(configured).toMatchObject([INIT_SECTIONS, INIT_SECTIONS, INIT_SECTIONS, INIT_SECTIONS])
})
