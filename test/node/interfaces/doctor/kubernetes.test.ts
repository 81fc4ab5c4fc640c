/** Doctor findings about a Kubernetes node's service proxy, and about other load balancers in the cluster. */
import type { IService } from 'kubernetes-models/v1'
import { describe, expect, it } from 'vitest'
import { kubernetesSchema } from '../../../../node/base/config/kubernetes-keys.ts'
import { evaluateAddresses } from '../../../../node/interfaces/doctor/interfaces.ts'
import { evaluateKubeProxy, type ProxyFacts } from '../../../../node/interfaces/doctor/kube-proxy.ts'
import { evaluateOtherBalancers } from '../../../../node/interfaces/doctor/other-balancers.ts'
import { iptablesTables } from '../../../../node/host/firewall/iptables-rules.ts'
import { nftTables } from '../../../../node/host/firewall/nft-rules.ts'
import { like, link, said } from './findings.ts'

const POOL = ['10.1.0.96/28']

describe('kube-proxy', () => {
  const usual: ProxyFacts = {
    links: [link('eth0'), link('cni0', { kind: 'bridge' })],
    tables: nftTables('{"nftables": [{"chain": {"family": "ip", "table": "kube-proxy", "name": "services"}}]}'),
    listings: new Map([['eth0', '']]),
    early: new Set(),
    isFiltered: true,
    isNodeIpMode: false,
  }
  const [cilium, ipvs] = [[link('cilium_host')], [link('kube-ipvs0')]]
  const program = 'filter protocol all pref 1 bpf chain 0 handle 0x1 cil_from_netdev-eth0 direct-action'
  it.each<[string, Partial<ProxyFacts>, string[]]>([
    ['nftables mode', {}, ['ok: nftables mode']],
    ['iptables mode', { tables: iptablesTables('*nat\n:KUBE-SERVICES - [0:0]', 'table ip') }, ['ok: iptables mode']],
    ['IPVS mode with a pool', { links: ipvs }, ['warning: kube-proxy is in IPVS mode']],
    ['IPVS mode with node IPs', { links: ipvs, isNodeIpMode: true }, ['problem: kube-proxy is in IPVS mode']],
    ['absent', { tables: [] }, ['warning: found no kube-proxy rules']],
    ['unreadable rules', { tables: undefined }, []],
    ['replaced by Cilium', { links: cilium, tables: [] }, ['problem: Cilium replaces kube-proxy']],
    ['beside Cilium', { links: cilium }, ['warning: Cilium runs beside kube-proxy']],
    [
      'behind a tc program of Cilium',
      { links: cilium, listings: new Map([['eth0', program]]) },
      ['problem: Cilium is'],
    ],
    ['behind a tcx program of Cilium', { links: cilium, early: new Set(['eth0']) }, ['problem: Cilium is installed']],
    ['on a bridge', { links: [link('eth0', { kind: 'bridge' })] }, ['warning: eth0 is a bridge']],
  ])('%s', (_title, facts, expected) => {
    expect(said(evaluateKubeProxy({ ...usual, ...facts }))).toEqual(like(...expected))
  })

  it('in IPVS mode, its copies of the VIPs are no address conflict', () => {
    const links = [{ name: 'kube-ipvs0', addresses: [{ address: '10.1.0.97', prefixLength: 32 }] }]
    const facts = { published: [], publishedRanges: POOL, device: 'dpr0', links, gateways: [], resolvers: [] }
    expect(said(evaluateAddresses(facts))).toEqual(like('ok'))
  })
})

describe('other load balancers', () => {
  const service = (name: string, ip: string, metadata: IService['metadata'] = {}, spec: IService['spec'] = {}) =>
    ({
      metadata: { namespace: 'a', name, ...metadata },
      spec: { type: 'LoadBalancer', ports: [{ port: 80 }], ...spec },
      status: { loadBalancer: { ingress: [{ ip }] } },
    }) as IService
  const metalLb = { annotations: { 'metallb.io/ip-allocated-from-pool': 'lan' } }
  const kubeVip = { annotations: { 'kube-vip.io/vipHost': 'n1' } }
  const cloud = { finalizers: ['service.kubernetes.io/load-balancer-cleanup'] }
  const ours = (metadata = {}, port = 80) =>
    service('own', '10.1.0.97', metadata, { loadBalancerClass: 'dpr', ports: [{ port }] })
  const k3s = { providerID: 'k3s://n1', publishedRanges: [] }

  it.each<[string, IService[], { providerID?: string; publishedRanges?: string[]; includeUnclassed?: true }, string]>([
    ['none', [ours(), service('inner', '', {}, { type: 'ClusterIP' })], {}, 'ok: no other load balancer'],
    ["a leftover annotation on a Service of DPR's class", [ours(metalLb)], {}, 'ok: no other load balancer'],
    ['MetalLB with its own pool', [ours(), service('b', '10.1.0.200', metalLb)], {}, 'ok: MetalLB serves a/b'],
    ["kube-vip in DPR's pool", [service('b', '10.1.0.98', kubeVip)], {}, 'warning: kube-vip uses addresses from'],
    ["an unknown one in DPR's pool", [service('b', '10.1.0.98')], {}, 'warning: another load balancer uses'],
    [
      'MetalLB and DPR on one Service',
      [service('b', '10.1.0.98', metalLb)],
      { includeUnclassed: true },
      'warning: MetalLB has also served a/b',
    ],
    ['ServiceLB on another port', [ours({}, 81), service('b', '10.1.0.1', cloud)], k3s, 'ok: k3s ServiceLB serves a/b'],
    [
      'ServiceLB on the same port',
      [ours(), service('b', '10.1.0.1', cloud)],
      k3s,
      'warning: k3s ServiceLB serves a/b at',
    ],
    ['a cloud', [ours(), service('b', '192.0.2.1', cloud)], { publishedRanges: [] }, 'ok: the cloud controller serves'],
  ])('%s', (_title, services, { providerID = '', publishedRanges = POOL, ...settings }, expected) => {
    const addresses = [{ type: 'InternalIP', address: '10.1.0.1' }]
    const node = {
      apiVersion: 'v1',
      kind: 'Node',
      metadata: { name: 'n1' },
      spec: { providerID },
      status: { addresses },
    } as const
    const config = { publishedRanges, kubernetes: kubernetesSchema.parse(settings) }
    expect(said(evaluateOtherBalancers({ services, nodes: [node] }, config))).toEqual(like(expected))
  })
})
