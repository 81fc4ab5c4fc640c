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

const [A, B] = ['192.0.2.1', '192.0.2.2']

it.each([
  [{}, { allow: [A] }, 'new'],
  [{ allow: [A, B], deny: [A] }, { allow: [B], deny: [A, B] }, 'new'],
  [{ allow: [A] }, {}, 'old'],
  [{ allow: [A] }, { allow: [B] }, 'old'],
  [{ deny: [A] }, {}, 'old'],
])('in a move from %j to %j, the old server is behind the %s lists', (before, after, which) => {
  const [from, to] = [tableOf([{ ...PROXY, ...before }]), tableOf([{ ...PROXY, ...after, nodes: ['h2'] }])]
  const { allow, deny } = stagedServices({ from, earlier: [], hasSwitched: false }, to, { name: 'h1' })[0]!
  expect({ allow, deny }).toEqual(which === 'old' ? before : after)
})
