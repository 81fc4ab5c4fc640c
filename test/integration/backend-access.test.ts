/** A backend node applies its access list to the clients that an entry node without the list tunnels to it. */
import { once } from 'node:events'
import { expect, it, onTestFinished } from 'vitest'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6, SERVICE_PORT, urlOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { metric, sh } from './hosts.ts'

const EXCLUDED = ['10.9.0.10', `${CLIENT_ADDRESS_IPV6}0`]
const curl = (client: string, vip: string) => ['curl', '-sSf', '-m', '120', '--interface', client, urlOf(vip)]

it.for([
  ['UDP tunnels and a target port', { datapath: 'bpf' }, { tunnels: 'udp' }, { targetPort: SERVICE_PORT }],
  ['WireGuard and the TUN datapath', { datapath: 'tun', encryption: 'all' }, {}, {}],
] as const)('%s', { tags: 'long' }, async ([, options, config, settings]) => {
  const name = uniqueName()
  const service = { protocol: 'tcp', port: SERVICE_PORT, nodes: ['h2'], ...settings }
  const overrides = {
    h1: { ...config, services: [service] },
    h2: { ...config, services: [{ ...service, allow: [CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6] }] },
  }
  onTestFinished(() => labDown(name))
  const shape = { network: 'provider', segments: 1, hostsPerSegment: 2, family: 'both', gossipPreset: 'wan' } as const
  const lab = await labUp({ name, ...shape, ...options, overrides })
  await sh(lab, 'client', `ip address add ${EXCLUDED[0]}/24 dev eth0; ip address add ${EXCLUDED[1]}/64 dev eth0 nodad`)
  const drops = () => metric(lab, 'h2', 'dpr_packets_dropped_total{reason="denied"}')
  for (const [family, admitted] of [CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6].entries()) {
    const address = lab.host('h1')[family === 0 ? 'published' : 'published6'][0]!
    expect((await lab.exec('client', curl(admitted, address))).stdout).toMatch(/^h2/u)
    const before = await drops()
    const child = lab.spawn('client', curl(EXCLUDED[family]!, address), 'ignore')
    const exited = once(child, 'exit')
    await eventually('dropped retransmissions', drops, (count) => count > before + 2 || child.exitCode !== null)
    child.kill()
    expect(await exited).toEqual([null, 'SIGTERM'])
  }
})
