/**
 * The procedure in docs/migrating.md. Neither MetalLB nor kube-vip runs: the test writes the statuses as they do, and
 * the addresses on n1's interface stand for their speaker.
 */
import { expect, test } from 'vitest'
import { expectNodes, underLoad } from '../harness/client.ts'
import { untilProxiesSynced } from '../harness/kube-proxy.ts'
import { NODES } from '../harness/network.ts'
import { SERVICES, type Service } from '../harness/services.ts'
import { expectNoFailures, type Site } from '../harness/site.ts'
import { installFor } from './removal.ts'

const FINALIZER = 'service.kubernetes.io/load-balancer-cleanup'
const LIST_ADDRESSES =
  '{range .items[?(@.spec.type=="LoadBalancer")]}{.metadata.namespace}/{.metadata.name} {.status.loadBalancer.ingress[*].ip}{"\\n"}{end}'
const VALUES = {
  pool: [],
  includeUnclassed: true,
  pools: [
    { name: 'general', addresses: ['10.77.1.100-10.77.1.110'] },
    { name: 'special', addresses: ['10.77.1.120/30'], autoAssign: false },
  ],
}

const SHARED = { 'metallb.io/loadBalancerIPs': '10.77.1.106', 'metallb.io/allow-shared-ip': 'dns' }
const KUBE_VIP = { 'kube-vip.io/loadbalancerIPs': '10.77.1.108' }
const EXISTING: [address: string, policy: string, annotations: Record<string, string>][] = [
  ['10.77.1.104', 'Local', {}],
  ['10.77.1.106', 'Cluster', SHARED],
  ['10.77.1.106', 'Cluster', SHARED],
  ['10.77.1.107', 'Cluster', { 'metallb.universe.tf/allow-shared-ip': 'mail' }],
  ['10.77.1.107', 'Cluster', { 'metallb.universe.tf/allow-shared-ip': 'mail' }],
  ['10.77.1.122', 'Local', { 'metallb.universe.tf/address-pool': 'special' }],
  ['10.77.1.108', 'Cluster', KUBE_VIP],
  ['10.77.1.108', 'Cluster', KUBE_VIP],
]

export function migrationTests(site: Site): void {
  async function speaker(verb: 'add' | 'delete'): Promise<void> {
    const commands = [...new Set(EXISTING.map(([address]) => `address ${verb} ${address}/32 dev eth0\n`))]
    await site.cluster.exec('n1', ['ip', '-batch', '-'], commands.join(''))
  }

  test('every Service of MetalLB and kube-vip keeps its address without a change', async () => {
    const { api, cluster, services } = site
    const list = () => cluster.kubectl('get', 'services', '-A', '-o', `jsonpath=${LIST_ADDRESSES}`)
    const existing: (Service & { address: string })[] = []
    for (const [address, externalTrafficPolicy, annotations] of EXISTING) {
      const service = await services.create({
        annotations,
        spec: { loadBalancerClass: undefined, externalTrafficPolicy },
      })
      await services.writeStatus(service, [address])
      existing.push({ ...service, address })
    }
    const last = existing.at(-1)!
    await services.patch(last, { metadata: { finalizers: [FINALIZER] } })
    await speaker('add')
    await untilProxiesSynced(api, NODES)
    const before = await list()
    expect(before).toContain(`default/${last.name} ${last.address}`)

    const load = await underLoad({ address: existing[0]!.address, port: existing[0]!.http }, async () => {
      try {
        await installFor(site, VALUES)
      } finally {
        await speaker('delete')
      }
      for (const service of existing) await services.untilInForce(service)
    })
    expect(await list()).toBe(before)
    for (const { address, http } of existing) {
      await expectNodes({ address, port: http }, ['n1', 'n2'])
    }

    const addressesWith = async (annotations: Record<string, string>) =>
      (await services.serve({ annotations, spec: { loadBalancerClass: undefined } })).addresses
    expect(await addressesWith({ 'metallb.io/loadBalancerIPs': '10.77.1.109' })).toEqual(['10.77.1.109'])
    expect(
      await addressesWith({ 'metallb.io/allow-shared-ip': 'mail', 'metallb.io/loadBalancerIPs': '10.77.1.107' }),
    ).toEqual(['10.77.1.107'])
    expect((await addressesWith({ 'metallb.io/address-pool': 'special' })).join()).toMatch(/^10\.77\.1\.12[013]$/u)

    const patch = { metadata: { '$deleteFromPrimitiveList/finalizers': [FINALIZER] } }
    await cluster.kubectl('patch', 'service', last.name, '-p', JSON.stringify(patch))
    await services.delete(last)
    await expect(api('GET', `${SERVICES}/${last.name}`)).rejects.toThrow('not found')
    expectNoFailures(site, 'migration', load)
  })
}
