/** Access lists that an entry node lacks, and the warnings about services that differ. */
import { expect, it, onTestFinished, vi } from 'vitest'
import { SimulatedDatapath } from '../../lab/world/datapath/datapath.ts'
import { publicKeyOf } from '../../node/features/configuration/operator-key.ts'
import { type Cluster, inCluster } from './cluster.ts'
import { applyOn, keyOf, TRUST } from './documents.ts'

const WEB = { name: 'web', protocol: 'tcp', port: 80 }
/** Admits client 0 of `Cluster.request`. */
const allow = ['192.0.2.10']

const setServices = (c: Cluster, names: string[], ...services: object[]) =>
  Promise.all(names.map((name) => c.reload(name, { services })))

/** Sends requests of some clients to h1 for 20 s. @returns the nodes that answered */
async function answersOf(c: Cluster, clients: number[]): Promise<Set<string | undefined>> {
  const requests = []
  for (let i = 0; i < 200; i++) {
    requests.push(c.request(undefined, clients[i % clients.length]))
    await c.pass(100)
  }
  return new Set(await Promise.all(requests))
}

it.for([
  { mode: 'floating-vip', datapath: 'bpf' },
  { mode: 'node-ip', datapath: 'tun' },
  { mode: 'floating-ip', datapath: 'bpf' },
] as const)('backend nodes drop excluded clients, and raise no alarm: %o', { tags: 'long' }, (spec) =>
  inCluster(spec, async (c) => {
    const web = { ...WEB, nodes: ['h2', 'h3'] }
    await setServices(c, ['h1'], web)
    await setServices(c, ['h2', 'h3'], { ...web, allow })
    await c.pass(2_000)
    expect(await answersOf(c, [1, 2, 3, 4, 5])).toEqual(new Set([undefined]))
    expect(await c.conditions(['h1'])).toBe('web: allow differs on h2, h3; use the same services on every node')
    expect(await answersOf(c, [0])).toEqual(new Set(['h2', 'h3']))
    expect(await c.events('ejected')).toEqual([])
    expect((await c.status('h2')).drops['denied']).toBeGreaterThan(0)
  }),
)

it.for(['floating-vip', 'node-ip'] as const)('%s: a node is not ejected for its list', { tags: 'long' }, (mode) =>
  inCluster({ mode }, async (c) => {
    await setServices(c, ['h2'], { ...WEB, allow })
    await setServices(c, ['h1', 'h3'], WEB)
    await c.pass(2_000)
    expect(await answersOf(c, [1, 2, 3, 4, 5])).not.toContain('h2')
    expect(await c.events('ejected')).toEqual([])
  }),
)

it('a broken node is ejected although another key differs', { tags: 'long' }, () =>
  inCluster({}, async (c) => {
    await setServices(c, ['h1', 'h3'], { ...WEB, allow })
    await setServices(c, ['h2'], { ...WEB, allow, affinity: 'client' })
    c.drop(({ from, to }) => from === 'h2' && !c.names.includes(to))
    await answersOf(c, [0])
    expect(await c.events('ejected')).toContainEqual(expect.stringContaining('h2 is ejected'))
  }),
)

it('the warnings name keys, nodes and services with a target port', { tags: 'long' }, () =>
  inCluster({}, async (c) => {
    await setServices(c, ['h1'], WEB)
    await setServices(c, ['h2'], { ...WEB, targetPort: 80, deny: allow })
    await setServices(c, ['h3'], WEB, { name: 'admin', protocol: 'tcp', port: 81, targetPort: 82 })
    await c.pass(3_000)
    expect((await c.conditions(['h1'])).split('\n')).toEqual([
      'web: deny, targetPort differ on h2; use the same services on every node',
      'h3 has services web, admin; this node has web',
    ])
  }),
)

it('an applied change raises no warning, unless a node does not follow', { tags: 'long' }, () =>
  inCluster({ config: TRUST }, async (c) => {
    const differs = async () => /differ|has services|has operatorKeys/u.test(await c.conditions(['h1', 'h2']))
    for (const services of [[{ ...WEB, name: 'site', allow }], null, [WEB]]) {
      await applyOn(c, 'h1', services)
      expect(await c.watch(3_000, differs)).toEqual([false])
    }
    await c.reload('h3', { operatorKeys: undefined })
    await applyOn(c, 'h1', [{ ...WEB, allow }])
    expect(await c.watch(3_000, differs)).toEqual([false])
    await c.reload('h3', { operatorKeys: [publicKeyOf(keyOf('other'))] })
    await c.pass(30_000)
    expect(await c.conditions(['h1'])).toMatch(/h3 has operatorKeys [^]*web: allow differs on h3; .* dpr config apply/u)
  }),
)

it('the key is named for a node that returns with its old file', { tags: 'long' }, () =>
  inCluster({ config: { services: [WEB] } }, async (c) => {
    const boot = c.powerOff('h1')
    await setServices(c, ['h2', 'h3'], { ...WEB, allow })
    await c.pass(10_000)
    boot()
    await c.pass(6_000)
    expect(await c.conditions(['h2'])).toContain('web: allow differs on h1')
  }),
)

it('a restarted backend node exempts its peers before it has met them', { tags: 'long' }, () =>
  inCluster({ datapath: 'bpf', config: { services: [{ ...WEB, allow }] } }, async (c) => {
    await c.pass(10_000)
    const start = c.crash('h2')
    const publish = vi.spyOn(SimulatedDatapath.prototype, 'publish')
    onTestFinished(() => publish.mockRestore())
    for (const name of ['h1', 'h3']) c.crash(name)
    start()
    await c.pass(10_000)
    const exempt = publish.mock.calls.map(([{ nodeSources }]) => nodeSources?.join())
    expect(new Set(exempt)).toEqual(new Set(['10.1.0.1,10.1.0.2,10.1.0.3']))
  }),
)
