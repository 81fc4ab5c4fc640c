/**
 * The servers listen on port 8080, and a DNAT rule sends only some clients of port 80 there. The daemon's probes do not
 * match the rule.
 */
import { afterAll, beforeAll, describe, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { expectBackends } from './backends.ts'
import { countNames } from './nginx.ts'

const SERVER = `require('node:http').createServer((_, response) => response.end(process.env.DPR_HOST + '\\\\n')).listen(8080)`
const [VIP, VIP6] = ['10.1.0.101', '2001:db8:0:1::101']

const BY_SOURCE =
  'ip saddr 10.9.0.0/24 tcp dport 80 redirect to :8080; ip6 saddr 2001:db8:0:9::/64 tcp dport 80 redirect to :8080'

describe.each([
  { name: 'REDIRECT for some source networks, without a health check', rules: BY_SOURCE, check: 'none' },
  { name: 'REDIRECT for some source networks, with a health check', rules: BY_SOURCE, check: { type: 'web' } },
  {
    name: 'DNAT for one interface',
    rules: `iifname eth0 tcp dport 80 dnat ip to ${VIP}:8080; iifname eth0 tcp dport 80 dnat ip6 to [${VIP6}]:8080`,
  },
])('$name', ({ rules, check }) => {
  const name = `redirect${process.pid}`
  let lab: Lab

  beforeAll(async () => {
    const table = `table inet site { chain pre { type nat hook prerouting priority -100; ${rules}; }; }`
    const server = `nft '${table}' && exec ${process.execPath} -e "${SERVER}"`
    const services = [{ protocol: 'tcp', port: 80, ...(check && { check }) }]
    const overrides = { h1: { services }, h2: { services } }
    lab = await labUp({ name, segments: 1, hostsPerSegment: 2, family: 'both', policy: 'ring', server, overrides })
  })
  afterAll(() => labDown(name))

  async function expectServedBy(hosts: readonly string[]): Promise<void> {
    await expectBackends(lab, { address: VIP }, hosts)
    await expectBackends(lab, { address: VIP6 }, hosts, async () => Object.keys(await countNames(lab, `[${VIP6}]`, 12)))
  }

  it('is balanced over the nodes whose server is running', async () => {
    const warnings = async () => (await lab.status('h2')).warnings.join('\n')
    await expectServedBy(['h1', 'h2'])
    await lab.killServer('h2')
    await expectServedBy(['h1'])
    if (!check) await eventually('a warning', warnings, (text) => text.includes('nothing is listening on this port'))
    await lab.startServer('h2')
    await expectServedBy(['h1', 'h2'])
    await eventually('no warning', warnings, (text) => !text.includes('tcp/80'))
  })
})
