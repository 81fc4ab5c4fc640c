/** In node-IP mode, a node that loses an address or a default route leaves DNS in that address family, and returns. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { sh, untilStatus } from './hosts.ts'

const NAME = `offline${process.pid}`
const ALL = ['10.1.0.1', '10.1.0.2', '2001:db8:0:1::1', '2001:db8:0:1::2']

const directory = temporaryDirectory('offline')
const [hook, runs] = [join(directory, 'hook'), join(directory, 'runs')]
let lab: Lab

beforeAll(async () => {
  writeFileSync(hook, `#!/bin/sh\necho "$*" >> ${runs}\n`, { mode: 0o700 })
  writeFileSync(runs, '')
  // Only h2 has the hook, so the DNS updater is the affected node.
  const overrides = { h2: { hooks: { names: hook } } }
  lab = await labUp({ name: NAME, network: 'provider', segments: 1, hostsPerSegment: 2, family: 'both', overrides })
  await untilNamed(ALL)
})
afterAll(() => labDown(NAME))

async function untilNamed(addresses: readonly string[]): Promise<void> {
  const last = () => readFileSync(runs, 'utf8').trimEnd().split('\n').at(-1)!.split(' ').toSorted().join()
  await eventually(`DNS has ${addresses.join()}`, last, (text) => text === addresses.join())
}

const routeOf = (family: string) => [
  `ip ${family} route save default > ${directory}/route; ip ${family} route del default`,
  `ip ${family} route restore < ${directory}/route`,
]

it.each([
  ['its IPv6 address', ALL[3]!, `ip address del ${ALL[3]}/128 dev eth0`, `ip address add ${ALL[3]}/128 dev eth0 nodad`],
  ['its IPv6 default route', ALL[3]!, ...routeOf('-6')],
  ['its IPv4 default route', ALL[1]!, ...routeOf('-4')],
])('a node loses %s', async (_name, address, lose, restore) => {
  await sh(lab, 'h2', lose)
  await untilNamed(ALL.filter((one) => one !== address))
  const warning = `removed from DNS, because the node has lost this address or its default route: ${address} (h2)`
  await untilStatus(lab, 'h2', ({ warnings }) => warnings.some((one) => one.startsWith(warning)))
  await sh(lab, 'h2', restore)
  await untilNamed(ALL)
  const { warnings } = await lab.status('h2')
  expect(warnings.join()).not.toContain('default route')
})
