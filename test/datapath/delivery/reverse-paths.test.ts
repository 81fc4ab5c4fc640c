/** The planning of the `asymmetric` map, with a function in place of the kernel. */
import { expect, it } from 'vitest'
import { planReversePaths, type Verdict } from '../../../datapath/delivery/reverse-paths.ts'
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'

const [FIRST, SECOND] = [parseIpv4('10.1.0.1'), parseIpv4('10.1.0.2')]
const prefix = (text: string) => ({ address: parseIpv4(text.split('/')[0]!), length: Number(text.split('/')[1]) })

function plan(routes: readonly string[], sources: readonly string[], drops: Verdict): string[] | undefined {
  const routing = { destinations: routes.map(prefix), sources: sources.map(prefix), local: [prefix('10.1.0.0/24')] }
  return planReversePaths(routing, [2], [FIRST, SECOND], drops)?.map(
    ({ destination, clients, isDropped }) =>
      `${formatIpv4(destination)} ${formatIpv4(clients.address)}/${clients.length} ${isDropped}`,
  )
}

it.each<[string, string[], string[], Verdict, string[]]>([
  ['symmetric routes need no entry', ['10.1.0.0/24'], [], () => false, []],
  [
    'a prefix is judged by an address outside its longer prefixes',
    ['20.0.0.0/8', '20.0.0.0/16'],
    [],
    (_ifindex, _local, client) => formatIpv4(client) === '20.1.0.0',
    ['0.0.0.0 20.0.0.0/8 true', '0.0.0.0 20.0.0.0/16 false'],
  ],
  [
    'an address with a rule of its own hides the common entries',
    [],
    ['10.1.0.1/32'],
    (_ifindex, local) => local === SECOND,
    ['0.0.0.0 0.0.0.0/0 true', '10.1.0.1 0.0.0.0/0 false'],
  ],
])('%s', (_name, routes, sources, drops, expected) => {
  expect(plan(routes, sources, drops)).toEqual(expected)
})

it('gives up on a large routing table before it asks the kernel', () => {
  const routes = Array.from({ length: 20_000 }, (_, i) => `20.${i >> 8}.${i & 255}.0/24`)
  expect(plan(routes, [], () => expect.unreachable())).toBeUndefined()
})
