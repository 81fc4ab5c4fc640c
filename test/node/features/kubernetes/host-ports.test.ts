/** How a node finds, reports and guards its ports. */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { createServer, type AddressInfo } from 'node:net'
import type { IPod } from 'kubernetes-models/v1'
import { describe, expect, it, onTestFinished } from 'vitest'
import type { Member, Membership } from '../../../../gossip/types.ts'
import { dnatPortsIn } from '../../../../node/features/kubernetes/dnat-rules.ts'
import { HostPorts, hostPortsOf } from '../../../../node/features/kubernetes/host-ports.ts'
import { PortReports, type PortUser } from '../../../../node/features/kubernetes/port-reports.ts'
import { portGuardOf, portsOfOwnPods } from '../../../../node/features/kubernetes/port-users.ts'
import { memberOf } from '../../members.ts'
import { FakeApiServer } from './fake-api-server.ts'
import { configOf, finish, NODE_IPS, nodeOf, serviceOf, servicesOf, type ServiceFields } from './fixtures.ts'

const [IP1, IP2] = ['10.1.0.1', '10.1.0.2']
const config = configOf(NODE_IPS)

it('finds the sockets at the node IP, and remembers a server while it restarts', async () => {
  const [NODE_IP, OTHER_IP] = ['127.0.0.2', '127.0.0.3']
  const servers = [NODE_IP, OTHER_IP].map((address) => createServer().listen(0, address))
  const udp = createSocket('udp4').bind(0, NODE_IP)
  await Promise.all([...servers, udp].map((one) => once(one, 'listening')))
  const ids = [...servers.map((one) => `tcp/${(one.address() as AddressInfo).port}`), `udp/${udp.address().port}`]
  const objects = { services: [], slices: [], nodes: [nodeOf('n1', { internalIps: [NODE_IP] })] }
  let nowMs = 0
  const client = (await FakeApiServer.start()).client()
  const ports = new HostPorts({ config, client, objects: () => objects, failed: () => undefined, nowMs: () => nowMs })
  onTestFinished(() => ports.close())
  const foundAt = async (atMs: number) => {
    nowMs = atMs
    const used = await ports.current()
    return ids.map((id) => used.has(id))
  }
  expect(await foundAt(0)).toEqual([true, false, true])
  const isExcluded = (address: string) => ports.excludes(serviceOf('a', { ports: [ids[0]!], at: [address] }))
  expect([isExcluded(NODE_IP), isExcluded(IP2)]).toEqual([false, true])
  await Promise.all([...servers, udp].map((one) => once(one.close(), 'close')))
  expect(await foundAt(29_000), 'a UDP socket that was seen once was a client').toEqual([true, false, false])
  expect(await foundAt(30_000)).toEqual([false, false, false])
})

it.each<[string, object, object | undefined]>([
  ['a containerPort', { containers: [{ ports: [{ containerPort: 80 }] }] }, undefined],
  ['a hostPort', { containers: [{}, { ports: [{ hostPort: 80, hostIP: '0.0.0.0' }] }] }, [{ id: 'tcp/80' }]],
  [
    'a sidecar at one address',
    { containers: [], initContainers: [{ ports: [{ hostPort: 53, protocol: 'UDP', hostIP: IP1 }] }] },
    [{ id: 'udp/53', ip: IP1 }],
  ],
])('the hostPorts of a pod: %s', (_name, spec, expected) => {
  expect(hostPortsOf({ spec } as IPod)?.ports).toEqual(expected)
})

const INGRESS = { selector: { app: 'ingress' } }
it.each<[string, ServiceFields[], boolean]>([
  ['no Service', [], false],
  ['its own Service', [INGRESS], true],
  ['no selector', [{}], false],
  ['another selector', [{ selector: { app: 'ingress', tier: 'b' } }], false],
  ['another namespace', [{ ...INGRESS, key: 'bank/a' }], false],
  ['another Service waits too', [{}, INGRESS], false],
  ['its own Service has the port', [{ ...INGRESS, at: [IP2] }, {}], true],
])("whether a pod's hostPort is free for Services: %s", (_name, fields, isFree) => {
  const pods = new Map([['tcp/80', { namespace: 'shop', labels: INGRESS.selector, isHostNetwork: false, ports: [] }]])
  expect(finish(portsOfOwnPods(config, servicesOf(...fields), pods)).has('tcp/80')).toBe(isFree)
})

it.each([
  ['ip cni_hostport', 'hostports', 'tcp dport 80 dnat to 10.244.0.2:8080', 'tcp/80'],
  ['inet own', 'pre', 'udp dport { 53, 70-71 } redirect to :5353', 'udp/53 udp/70 udp/71'],
  ['inet own', 'pre', 'meta l4proto { tcp, udp } th dport 53 dnat ip to 10.2.0.1', 'tcp/53 udp/53'],
  ['ip nat', 'DOCKER', 'iifname != "docker0" tcp dport 81 counter packets 0 bytes 0 ', 'tcp/81'],
  ['ip nat', 'DOCKER', `ip daddr ${IP1} tcp dport 81 counter packets 0 bytes 0 `, 'tcp/81'],
  ['ip nat', 'DOCKER', 'ip daddr 127.0.0.1 tcp dport 81 counter packets 0 bytes 0 ', ''],
  ['ip nat', 'KUBE-SERVICES', `ip daddr ${IP1} tcp dport 22 counter packets 0 bytes 0 jump KUBE-EXT-A`, ''],
  ['ip nat', 'POSTROUTING', 'tcp dport 81 counter packets 0 bytes 0 ', ''],
  ['ip nat', 'PREROUTING', 'tcp dport 22 counter packets 0 bytes 0 return', ''],
  ['ip filter', 'INPUT', 'tcp dport 22 counter packets 0 bytes 0 ', ''],
  ['inet dpr_ports', 'guard', 'tcp dport 22 dnat ip to ip daddr', ''],
])('DNAT rules: table %s, chain %s, %s', (table, chain, rule, expected) => {
  const ruleset = `table ${table} {\n\tchain ${chain} {\n\t\t${rule}\n\t}\n}\n`
  expect([...finish(dnatPortsIn(ruleset, new Set([IP1])))].join(' ')).toBe(expected)
})

it.each<[string, ServiceFields[], guarded: string, translated: string]>([
  ['no Services', [], '22 7600 8080 10250', ''],
  [
    'an added port',
    [{ ports: ['tcp/80', 'tcp/22'], assigned: { addresses: [IP1], ports: ['tcp/80'] } }],
    '22 7600 8080 10250',
    '80',
  ],
  ['a Service that had the port first', [{ ports: ['tcp/8080'], at: [IP1, IP2] }], '22 7600 10250', '8080'],
  ['a Service on the other nodes', [{ ports: ['tcp/8080'], at: [IP2] }], '22 7600 8080 10250', '8080'],
  ['a NodePort', [{ loadBalancerClass: '', nodePorts: ['tcp/8080'] }], '22 7600 10250', '8080'],
  ['another load balancer', [{ loadBalancerClass: 'b', ports: ['tcp/8080'], at: [IP1] }], '22 7600 10250', '8080'],
])('the guard: %s', (_name, fields, guarded, translated) => {
  const nodes = [nodeOf('n1'), nodeOf('n2', { externalIps: ['not an address'] })]
  const local = { listening: new Set(['tcp/8080', 'tcp/9090']), translated: new Set(['tcp/9090']) }
  const guard = finish(portGuardOf(config, { services: servicesOf(...fields), slices: [], nodes }, local))
  const tcp = (ports: typeof guard.guarded) =>
    ports.flatMap((one) => (one.protocol === 'tcp' ? one.port : [])).join(' ')
  expect([guard.own, guard.peers, tcp(guard.guarded), tcp(guard.translated)]).toEqual([
    [IP1],
    [IP2],
    guarded,
    translated,
  ])
})

it('guards an entry of reservedPorts only while a process listens, so that an unseen DNAT rule keeps working', () => {
  const reserving = configOf(NODE_IPS, 'reservedPorts: [2222, 7000]')
  const local = { listening: new Set(['tcp/2222']), translated: new Set<string>() }
  const { guarded } = finish(portGuardOf(reserving, { services: [], slices: [], nodes: [nodeOf('n1')] }, local))
  expect(guarded.flatMap(({ protocol, port }) => (protocol === 'tcp' ? port : []))).toEqual([22, 2_222, 7_600, 10_250])
})

describe('reports', () => {
  function start() {
    const state = { nowMs: 0, failure: '', asked: 0, ports: new Map<string, PortUser>([['udp/65535', 'a hostPort']]) }
    const members: Member[] = [memberOf('n1', {}, { self: true }), memberOf('n2')]
    const handlers: (() => Promise<Uint8Array>)[] = []
    const membership = {
      members: () => members,
      onAsk: (_topic: unknown, handler: () => Promise<Uint8Array>) => void handlers.push(handler),
      ask: () => {
        state.asked++
        return state.failure ? Promise.reject(Object.assign(new Error(), { code: state.failure })) : handlers[0]!()
      },
    } as unknown as Membership
    const reports = new PortReports(
      membership,
      () => Promise.resolve(state.ports),
      () => state.nowMs,
    )
    const ofPeerAt = async (nowMs: number, services = servicesOf()) => {
      state.nowMs = nowMs
      return (await reports.after(services)).get('n2')
    }
    return { state, ofPeerAt }
  }

  it('are requested for a new port at once, and otherwise periodically', async () => {
    const { state, ofPeerAt } = start()
    const [working, waiting] = [() => servicesOf({ at: [IP1] }), servicesOf({})]
    expect(await ofPeerAt(0)).toEqual({ ports: state.ports, isCurrent: true })
    const counts: number[] = []
    for (const [atMs, services] of [
      [1, working()],
      [2, waiting],
      [3, waiting],
      [10_002, working()],
    ] as const) {
      await ofPeerAt(atMs, services)
      counts.push(state.asked)
    }
    expect(counts).toEqual([1, 2, 2, 3])
  })

  it('a node that does not respond keeps its last report', async () => {
    const { state, ofPeerAt } = start()
    await ofPeerAt(0)
    state.failure = 'E_ASK_TOO_LATE'
    expect(await ofPeerAt(10_000)).toEqual({ ports: state.ports, isCurrent: false })
  })
})
