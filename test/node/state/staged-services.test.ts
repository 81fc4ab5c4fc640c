import { expect, it } from 'vitest'
import type { ConfigFile } from '../../../node/base/config/keys.ts'
import { stagedServices } from '../../../node/state/services/staged.ts'
import { serviceTableOf } from '../../../node/state/services/table.ts'

const PROXY = { name: 'db', protocol: 'tcp', port: 5_000 }
const PRIMARY = { ...PROXY, mode: 'single-primary', targetPort: 5_432 }
const tableOf = (services: object[]) => serviceTableOf({ services } as Pick<ConfigFile, 'services'>)

it.each([
  ['a proxy is replaced', [PROXY], [PRIMARY], [false, undefined]],
  ['the proxy returns', [PRIMARY], [PROXY], [false, undefined]],
  ['the nodes change', [PRIMARY], [{ ...PRIMARY, nodes: ['h2'] }], [true, 5_432]],
  [
    'another service takes one VIP',
    [PRIMARY],
    [
      { ...PRIMARY, name: 'new' },
      { ...PROXY, vips: ['10.1.0.101'] },
    ],
    [true, 5_432],
  ],
])('a replica is reachable only through a gate while %s', (_title, from, to, gate) => {
  for (const hasSwitched of [false, true]) {
    const [service] = stagedServices({ from: tableOf(from), earlier: [], hasSwitched }, tableOf(to), { name: 'h1' })
    expect([service!.failClosed, service!.transition!.targetPort]).toEqual(gate)
  }
})
