/** Checks that the BIRD and FRR configurations in the manual match those that the lab runs. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { birdConfig } from '../../lab/bird.ts'
import { frrConfig } from '../../lab/frr.ts'

const HOST = {
  routerId: '10.1.0.1',
  ipv4: '10.1.0.254',
  ipv6: { router: 'fe80::254', interface: 'eth0' },
  anycast: ['203.0.113.10', '2001:db8::10'],
}

it.each([
  ['BIRD', birdConfig(HOST)],
  ['FRR', frrConfig(HOST, 10)],
])("the lab's %s configuration matches the manual", (_, config) => {
  const page = readFileSync(join(import.meta.dirname, '../../docs/anycast.md'), 'utf8')
  expect(page).toContain(`\n\`\`\`\n${config}\`\`\`\n`)
})

it('the configuration for FRR 8 omits only `redistribute local`', () => {
  expect(frrConfig(HOST, 8)).toBe(frrConfig(HOST, 10).replaceAll(/^ *redistribute local .*\n/gmu, ''))
})
