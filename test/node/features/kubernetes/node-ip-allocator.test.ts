/** The assignment of node IPs, and the protection of the hosts' own ports. */
import { describe, expect, it } from 'vitest'
import type { Member } from '../../../../gossip/types.ts'
import { FRONTENDS_MAX } from '../../../../node/base/config/service-rules.ts'
import {
  assignNodeIps,
  type HostFacts,
  type NodeIpInputs,
} from '../../../../node/features/kubernetes/node-ip-allocator.ts'
import type { KubeNode } from '../../../../node/features/kubernetes/nodes.ts'
import type { PortReport } from '../../../../node/features/kubernetes/port-reports.ts'
import { isOurs } from '../../../../node/features/kubernetes/scope.ts'
import { memberOf } from '../../members.ts'
import {
  configOf,
  finish,
  manyPorts,
  NODE_IPS,
  nodeOf,
  outcomesOf,
  servicesOf,
  sliceOf,
  type ServiceFields,
} from './fixtures.ts'

const [IP1, IP2] = ['10.1.0.1', '10.1.0.2']
const BOTH = `${IP1} ${IP2}`
const CONFIG = configOf(`${NODE_IPS}\ntunnels: udp\nmetrics: { listen: "0.0.0.0:9600" }`, 'reservedPorts: [2222]')
const HOST: HostFacts = { isIpvs: false, isBehindNat: false }
const N2: PortReport = {
  ports: new Map([
    ['tcp/8080', 'a process'],
    ['tcp/8081', 'a hostPort'],
  ]),
  isCurrent: true,
}
const API_SERVER = sliceOf('kubernetes', {}, { apiServers: [IP2], apiPorts: ['tcp/8443'] })

type Inputs = Partial<NodeIpInputs & NodeIpInputs['objects'] & { n2: PortReport }>

function assign(fields: ServiceFields[], inputs: Inputs = {}) {
  const { nodes = [nodeOf('n1'), nodeOf('n2', { kubeletPort: 11_250 })], slices = [API_SERVER], n2 = N2 } = inputs
  const objects = { services: servicesOf(...fields), slices, nodes }
  const members = [memberOf('n1'), memberOf('n2')]
  const reports = new Map([
    ['n1', { ports: new Map(), isCurrent: true }],
    ['n2', n2],
  ])
  const ours = objects.services.filter((service) => isOurs(service, CONFIG.kubernetes))
  return finish(assignNodeIps(ours, { config: CONFIG, objects, members, reports, host: HOST, ...inputs }))
}

describe('ports', () => {
  it.each([
    ['tcp/22', 'SSH'],
    ['tcp/8443', 'the API server'],
    ['tcp/10250', 'the kubelet'],
    ['tcp/11250', 'the kubelet'],
    ['tcp/7600', 'DPR'],
    ['udp/7600', 'DPR'],
    ['tcp/9600', 'DPR'],
    ['udp/2222', 'an entry of reservedPorts'],
    ['tcp/8080', 'a process on n2'],
    ['tcp/8081', 'a hostPort on n2'],
  ])('a Service with %s, which %s uses, gets no address and blocks no other Service', (id, user) => {
    const decisions = assign([{ ports: ['tcp/80', id] }, {}])
    expect(outcomesOf(decisions)).toEqual(['PortConflict', BOTH])
    expect(decisions[0]!.problems[0]!.message).toContain(`${user} uses ${id}`)
  })

  const edited = (port: string) => ({ ports: ['tcp/81', port], assigned: { addresses: [IP1], ports: ['tcp/81'] } })
  it.each<[string, ServiceFields[], string[]]>([
    ['protocols are separate', [{}, { ports: ['udp/80', 'udp/22'] }], [BOTH, BOTH]],
    ['the older of two Services gets a port', [{}, {}], [BOTH, 'PortConflict']],
    ['a new Service does not displace another', [{}, { at: [IP1] }], ['PortConflict', BOTH]],
    ['an edited Service does not displace another', [edited('tcp/80'), { at: [IP1] }], ['PortConflict', BOTH]],
    ['an edit that adds SSH withdraws the addresses', [edited('tcp/22')], ['PortConflict']],
    [
      'a later listener does not displace a Service',
      [{ ports: ['tcp/8080'], at: [IP1, IP2] }],
      [`${BOTH} PortConflict`],
    ],
    ['nor does a later reservation', [{ ports: ['tcp/2222', 'tcp/8443'], at: [IP1] }], [`${BOTH} PortConflict`]],
    ['a node that joins keeps its port', [{ ports: ['tcp/8080'], at: [IP1] }], [`${IP1} PortConflict`]],
    [
      'a status without node IPs gives no right to a port',
      [{ ports: ['tcp/22'], at: ['10.1.0.97'] }],
      ['PortConflict'],
    ],
    [
      "another load balancer's status is adopted",
      [{ ports: ['tcp/8081'], assigned: { addresses: [IP1, IP2], ports: [] } }],
      [`${BOTH} PortConflict`],
    ],
    ['unused well-known ports', [{ ports: ['tcp/179', 'tcp/2379', 'tcp/6443', 'udp/9600'] }], [BOTH]],
    ['a NodePort', [{}, { loadBalancerClass: '', nodePorts: ['tcp/80'] }], ['PortConflict']],
    ['its own NodePort', [{ nodePorts: ['tcp/80'] }], [BOTH]],
    ['an external IP', [{}, { loadBalancerClass: '', externalIps: [IP2] }], ['PortConflict']],
    ['another load balancer at a node IP', [{}, { loadBalancerClass: 'b', at: [IP2] }], ['PortConflict']],
    ['another load balancer at a VIP', [{}, { loadBalancerClass: 'b', at: ['10.1.0.97'] }], [BOTH]],
    ["MetalLB's annotation", [{ requested: ['10.1.0.97'], hasForeignRequest: true }], [`${BOTH} AddressNotInPool`]],
    ['SCTP', [{ ports: ['sctp/7'] }], ['UnsupportedProtocol']],
    ['a requested address', [{ requested: ['10.1.0.97'] }], ['AddressNotInPool']],
    ['a later request keeps the addresses', [{ requested: ['10.1.0.97'], at: [IP1] }], [BOTH]],
    ['no Node has the IP family', [{ families: ['IPv6'] }, {}], ['NoEligibleNodes', BOTH]],
    ['too many ports', [{ ports: manyPorts(FRONTENDS_MAX + 1) }, {}], ['LimitExceeded', BOTH]],
  ])('%s', (_name, services, outcomes) => {
    expect(outcomesOf(assign(services))).toEqual(outcomes)
  })

  it.each<[string, string, Inputs, string]>([
    ['WireGuard with encryption', 'udp/51820', { config: configOf(`${NODE_IPS}\nencryption: all`) }, 'PortConflict'],
    ['WireGuard by default', 'udp/51820', {}, 'PortConflict'],
    ['WireGuard with none', 'udp/51820', { config: configOf(`${NODE_IPS}\nencryption: none`) }, BOTH],
    [
      'WireGuard before the switch',
      'udp/51820',
      { members: [memberOf('n1', { encryptionStage: 'pending' }), memberOf('n2')] },
      BOTH,
    ],
    ['an API server on another host', 'tcp/8443', { slices: [{ ...API_SERVER, apiServers: ['10.9.0.1'] }] }, BOTH],
    ['a node without a report', 'tcp/80', { n2: { ports: undefined, isCurrent: true } }, BOTH],
    ['a node without a report may run etcd', 'tcp/2379', { n2: { ports: undefined, isCurrent: true } }, 'PortConflict'],
    ['a node is added only after its report', 'tcp/80', { n2: { ...N2, isCurrent: false } }, IP1],
    ['an excluded node', 'tcp/8080', { nodes: [nodeOf('n1'), nodeOf('n2', { isExcluded: true })] }, IP1],
  ])('%s', (_name, port, inputs, outcome) => {
    expect(outcomesOf(assign([{ ports: [port] }], inputs))).toEqual([outcome])
  })

  it('kube-proxy in IPVS mode gets no node IP', () => {
    const decisions = assign([{}, { ports: ['tcp/81'], at: [IP1] }], { host: { ...HOST, isIpvs: true } })
    expect(outcomesOf(decisions)).toEqual(['UnsupportedProxyMode', 'UnsupportedProxyMode'])
  })
})

describe('the IP of a node', () => {
  const n2 = (status: Member['status'], restartLeaseMs = 0) => memberOf('n2', { restartLeaseMs }, { status })

  it.each<[string, Member[], Partial<KubeNode>, isAdded: boolean, isKept: boolean]>([
    ['alive', [n2('alive')], {}, true, true],
    ['suspect', [n2('suspect')], {}, true, true],
    ['cordoned', [n2('alive')], { isCordoned: true }, true, true],
    ['reinstalled', [n2('alive'), n2('dead')], {}, true, true],
    ['down for Kubernetes only', [n2('alive')], { isReady: false }, true, true],
    ['down for gossip only', [n2('dead')], {}, false, true],
    ['down for both', [n2('dead')], { isReady: false }, false, false],
    ['the kubelet starts before the daemon', [n2('dead')], { isReady: false, isKubeletStarting: true }, false, true],
    ['unknown to gossip', [], {}, false, true],
    ['restarting', [n2('left', 120_000)], {}, false, true],
    ['stopped', [n2('left')], {}, false, false],
    ['excluded', [n2('alive')], { isExcluded: true }, false, false],
  ])('%s', (_name, members, node, isAdded, isKept) => {
    const services = [{}, { ports: ['tcp/81'], at: [IP1, IP2] }]
    const inputs = { members: [memberOf('n1'), ...members], nodes: [nodeOf('n1'), nodeOf('n2', node)] }
    expect(outcomesOf(assign(services, inputs))).toEqual([isAdded, isKept].map((is) => (is ? BOTH : IP1)))
  })

  const [PUBLIC, IP6] = ['198.51.100.1', 'fd00::1']
  const external = { externalIps: [PUBLIC] }
  it.each<[string, Partial<KubeNode>, type: string, isBehindNat: boolean, outcome: string]>([
    [
      'the first of each family',
      { internalIps: [IP1, '10.9.0.1', IP6, 'fd00::2'] },
      'InternalIP',
      false,
      `${IP1} ${IP6}`,
    ],
    ['an external IP on an interface is not balanced', external, 'InternalIP', false, IP1],
    ['nodeAddressType ExternalIP', external, 'ExternalIP', false, PUBLIC],
    ['no external IP', {}, 'ExternalIP', false, IP1],
    ['no internal IP', { ...external, internalIps: [] }, 'InternalIP', false, PUBLIC],
    ['behind NAT, both are listed', external, 'InternalIP', true, `${PUBLIC} ${IP1}`],
    ['NAT does not apply to IPv6', { externalIps: [PUBLIC, '2001:db8::1'] }, 'InternalIP', true, `${PUBLIC} ${IP1}`],
  ])('%s', (_name, node, type, isBehindNat, outcome) => {
    const config = configOf(NODE_IPS, `nodeAddressType: ${type}`)
    const inputs = { config, nodes: [nodeOf('n1', node)], host: { ...HOST, isBehindNat } }
    expect(outcomesOf(assign([{ families: ['IPv4', 'IPv6'] }], inputs))).toEqual([outcome])
  })
})
