/** With whole daemons: when unknown UDP flows stay on the entry node, because the host may already serve them. */
import { expect, it } from 'vitest'
import { addressesOf } from '../../lab/world/spec.ts'
import { ClientMachine } from '../../lab/world/traffic/client-machine.ts'
import { UdpSession } from '../../lab/world/traffic/sessions.ts'
import type { ConvergenceJson } from '../../node/base/schema/convergence-api.ts'
import { type Cluster, inCluster } from './cluster.ts'

const HOSTS = ['h1', 'h2', 'h3']
const VOICE = { services: ['web', 'voice'] } as const

/** Returns a function that opens six sessions through h1, and returns the nodes that serve them. */
function callerOf(cluster: Cluster): () => Promise<string[]> {
  const machine = new ClientMachine(cluster.site.world)
  const to = { service: 'voice' as const, address: addressesOf(cluster.site.world.spec)[0]!, client: 0 }
  return async () => {
    const sessions = Array.from({ length: 6 }, () => new UdpSession(machine, to, () => undefined))
    await cluster.pass(4_000)
    for (const session of sessions) session.finish()
    return [...new Set(sessions.map(({ connection }) => connection!.backend))].toSorted()
  }
}

it.for(['bpf', 'tun'] as const)(
  '%s: a node IP keeps its flows for 10 s after a start, but not after a restart',
  (datapath) =>
    inCluster({ ...VOICE, mode: 'node-ip', datapath }, async (cluster) => {
      const call = callerOf(cluster)
      expect(await call()).toEqual(['h1'])
      const isSettled = async () => (await cluster.get<ConvergenceJson>('h1', 'cluster/convergence')).settled
      await cluster.within(10_000, isSettled)
      expect(await call()).toEqual(HOSTS)
      cluster.terminate('h1')()
      await cluster.pass(6_000)
      expect(await call()).toEqual(HOSTS)
    }),
)

it.for([
  ['drain', undefined],
  ['weights', { service: 'voice', percent: 0 }],
] as const)('a node that is out of service by %s keeps no flows', ([path, body]) =>
  inCluster({ ...VOICE, mode: 'node-ip' }, async (cluster) => {
    await cluster.post('h1', path, body)
    await cluster.pass(100)
    expect(await callerOf(cluster)()).toEqual(['h2', 'h3'])
  }),
)

it('a VIP keeps its flows only after a reload has added their port', () =>
  inCluster(VOICE, async (cluster) => {
    const call = callerOf(cluster)
    const services = cluster.node('h1').config['services'] as { name: string }[]
    const reload = async (wanted: object[]) => {
      for (const host of HOSTS) await cluster.reload(host, { services: wanted })
      await cluster.pass(2_000)
    }
    await reload(services.filter(({ name }) => name !== 'voice'))
    await reload(services)
    expect(await call()).toEqual(['h1'])
    await cluster.pass(4_000)
    await reload([...services, { protocol: 'udp', port: 7_777 }])
    expect(await call()).toEqual(HOSTS)
  }))
