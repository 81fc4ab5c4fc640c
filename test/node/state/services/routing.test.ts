/** From the configured services and the member records to the datapath's frontends and backend nodes. */
import { describe, expect, it } from 'vitest'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import type { Member } from '../../../../gossip/types.ts'
import { frontendsOf, type ServiceTables } from '../../../../node/routing/frontends.ts'
import type { Service } from '../../../../node/state/services/service.ts'
import { ServiceStore } from '../../../../node/state/services/store.ts'
import { ServiceTable } from '../../../../node/state/services/table.ts'
import { serviceConditions } from '../../../../node/state/services/warnings.ts'
import { withWithdrawn } from '../../../../node/state/services/withdrawn.ts'
import type { ServiceGroup } from '../../../../node/state/service-state.ts'
import { ServiceStateTracker, type ServiceStates } from '../../../../node/state/service-states.ts'
import { memberOf } from '../../members.ts'
import { A, B, C, memberWith, servicesFrom, type NodeState } from './fixtures.ts'
import { textsOf } from '../../base/conditions.ts'

const tcp = (...entries: string[]): readonly Service[] =>
  servicesFrom(entries.map((keys) => `{ protocol: tcp, ${keys} }`).join())
const cluster = (services: readonly Service[], ...states: NodeState[]): Member[] =>
  states.map((state, i) => memberWith(`h${i + 1}`, services, state))
const refuses = (name: string): NodeState => ({ health: new Map([[name, 'refused']]) })

function statesOf(services: readonly Service[], members: Member[], tracker = new ServiceStateTracker(), nowMs = 0) {
  const nodes = members.map(({ record }, index) => {
    return { id: record.id, index, record, hasIpv4: true, hasIpv6: record.name !== 'h3', missingVips: [] }
  })
  const addresses = { isIpv4: true, isIpv6: false, reachable: new Set([A, B, C]), arriving: new Set([A, B, C]) }
  const context = { nodes, self: members[0]!.record, ...addresses, slowStartMs: 10_000 }
  return tracker.update(new ServiceStore(services).current, context, nowMs)
}

/** Returns the number of each service's group. Equal groups have the same number, and the primary group has 0. */
function groupNumbers({ primary, states }: ServiceStates): number[] {
  const keys = [...new Set([primary.key, ...states.map(({ group }) => group.key)])]
  return states.map(({ group }) => keys.indexOf(group.key))
}

/** Returns the names of the nodes that may serve a connection, looked up as the datapath does. */
function backends(services: readonly Service[], members: Member[], vip: string, port: number): string {
  const { table, states } = statesOf(services, members)
  const groups: ServiceGroup[] = []
  const tableOf = (group: ServiceGroup) => ({ index: groups.push(group) - 1 })
  const tablesOf = (name: string): ServiceTables => {
    const { group, byVip } = states[table.placeOf(name)]!
    const own = tableOf(group)
    return { table: own, ipv6Table: own, byVip: new Map([...byVip].map(([at, one]) => [at, tableOf(one)])) }
  }
  const entries = frontendsOf(table, tablesOf).services.filter(
    (entry) => entry.port <= port && port <= (entry.lastPort ?? entry.port),
  )
  const own = entries.filter(({ address }) => address === ipNumber(vip))
  expect(own.length).toBeLessThan(2)
  const entry = own[0] ?? entries.find(({ address }) => address === undefined)
  if (entry === undefined) return 'no service'
  return members.flatMap(({ record }, i) => (groups[entry.table]!.backends.has(i) ? record.name : [])).join(' ')
}

it.each([
  ['tcp, ports: [80, 443, 9000]', [80, 443]],
  ['tcp, port: 8443, check: none', [8443]],
  ['tcp, port: 3000, check: { type: web }', [3000]],
  ['tcp, port: 81, targetPort: 8080', [81]],
  ['tcp, port: 9000, check: { type: http }', []],
  ['tcp, port: 5432, check: { type: web, port: 8008 }', []],
  ['tcp, ports: [8080-8090]', []],
  ['udp, port: 443', []],
])('the web ports of { protocol: %s } are %j', (keys, ports) => {
  const tables = { table: { index: 0 }, ipv6Table: { index: 0 }, byVip: new Map() }
  const { services } = frontendsOf(new ServiceTable(servicesFrom(`{ protocol: ${keys} }`)), () => tables)
  expect(services.filter(({ isWeb }) => isWeb).map(({ port }) => port)).toEqual(ports)
})

describe('backend nodes', () => {
  it('are selected by name or label, per VIP and port', () => {
    const services = tcp(
      'port: 443',
      `port: 443, vips: [${A}], nodes: [h2]`,
      `ports: [443, 5000-5100], vips: [${B}], nodes: [role=mail, h1]`,
    )
    const members = cluster(services, {}, { labels: { role: 'web' } }, { labels: { role: 'mail' } })
    const at = (vip: string, port: number) => backends(services, members, vip, port)
    expect([at(A, 443), at(B, 443), at(C, 443)]).toEqual(['h2', 'h1 h3', 'h1 h2 h3'])
    expect([at(B, 5_100), at(B, 5_101), at(A, 5_000)]).toEqual(['h1 h3', 'no service', 'no service'])
  })

  it('exclude a node only at the VIP where its server refuses, and never override the service of that VIP', () => {
    const services = tcp('name: web, ports: [80, 443]', `port: 443, vips: [${A}], nodes: [h2]`)
    const unserved = [{ name: 'web', protocol: 'tcp' as const, port: 80, health: 'healthy' as const, addresses: [A] }]
    const members = cluster(services, {}, { ...refuses('web'), unserved })
    const at = (vip: string, port: number) => backends(services, members, vip, port)
    expect([at(A, 80), at(B, 80), at(A, 443), at(B, 443)]).toEqual(['h1', 'h1 h2', 'h2', 'h1 h2'])
  })

  it.each([
    ['name: web, port: 80, affinity: client', 'h1 h2'],
    ['ports: [80, 81]', 'h1'],
    ['ports: [80-81]', 'h1'],
  ])('include a node that lists all ports, but not the name: %s', (keys, expected) => {
    const services = tcp(keys)
    expect(backends(services, [memberWith('h1', services), memberOf('h2')], A, 80)).toBe(expected)
  })

  it('include nodes that still have the same definition under its old name', () => {
    const keys = `ports: [100-200], vips: [${A}], nodes: [h2]`
    const [before, after] = [tcp(keys), tcp(`name: ftp, ${keys}`)]
    expect(backends(after, [memberWith('h1', after), memberWith('h2', before)], A, 150)).toBe('h2')
  })

  it('include selected nodes that still have the port without its new name', () => {
    const [before, after] = [tcp('port: 25'), tcp('name: mail, port: 25, nodes: [h2]')]
    const members = [memberWith('h1', after), memberWith('h2', before), memberWith('h3', before)]
    expect(backends(after, members, A, 25)).toBe('h2')
    expect(backends(before, members, A, 25)).toBe('h2 h3')
  })
})

it('a record lists only the ports that a node serves on all VIPs', () => {
  const services = tcp('ports: [80, 100-200]', 'port: 25, nodes: [h2]', `port: 443, vips: [${A}]`)
  expect(memberWith('h1', services).record.services).toEqual([
    { protocol: 'tcp', port: 80, health: 'healthy' },
    { protocol: 'tcp', port: 25, health: 'refused' },
  ])
})

describe('services share a routing table', () => {
  const three = tcp('port: 80', 'port: 443', 'port: 8443')

  it.each<[string, readonly Service[], NodeState[], number[]]>([
    ['while they are equally healthy', three, [{}, {}], [0, 0, 0]],
    ['unless one is down on a node', three, [{}, refuses('tcp/8443')], [0, 0, 1]],
    ['unless one has a fixed share', three, [{}, { shares: { 'tcp/443': 0.05 } }], [0, 1, 0]],
    [
      'unless their placement differs',
      tcp('port: 1', 'port: 2, policy: ring', 'port: 3, affinity: client'),
      [{}],
      [0, 1, 2],
    ],
    [
      'if they select the same nodes',
      tcp('port: 1, nodes: [h2]', 'port: 2, nodes: [a=b]', 'port: 3'),
      [{}, { labels: { a: 'b' } }],
      [1, 1, 0],
    ],
  ])('%s', (_name, services, states, groupOf) => {
    expect(groupNumbers(statesOf(services, cluster(services, ...states)))).toEqual(groupOf)
  })

  it('but a recovered service has its own until slow start ends', () => {
    const tracker = new ServiceStateTracker()
    statesOf(three, cluster(three, {}, refuses('tcp/8443')), tracker, 1_000)
    const recovered = statesOf(three, cluster(three, {}, {}), tracker, 5_000)
    const { group, staleMs } = recovered.states[2]!
    expect([groupNumbers(recovered), staleMs]).toEqual([[0, 0, 1], 15_000])
    expect([...group.backends.values()].map(({ sinceMs }) => sinceMs)).toEqual([-Infinity, 5_000])
    const ramped = statesOf(three, cluster(three, {}, {}), tracker, 15_000)
    expect([groupNumbers(ramped), ramped.states[2]!.staleMs]).toEqual([[0, 0, 0], Infinity])
  })
})

it.each<[string, string[], string[], string[]]>([
  ['a renamed service keeps nothing', ['port: 80'], ['name: web, port: 80'], []],
  [
    'a removed port stays',
    ['name: web, ports: [80, 100-200]'],
    ['name: web, ports: [80, 150-200]'],
    ['web (removed) 100-149'],
  ],
  [
    'a removed VIP stays',
    [`name: a, port: 80, vips: [${A}, ${B}]`],
    [`name: a, port: 80, vips: [${A}]`],
    [`a (removed) 80-80 ${B}`],
  ],
  ['the other VIPs stay', ['port: 80'], [`port: 80, vips: [${A}]`], ['tcp/80 80-80']],
  ['a VIP that all VIPs now include needs nothing', [`port: 80, vips: [${A}]`], ['port: 80'], []],
])('after a reload, %s', (_name, before, after, kept) => {
  const added = withWithdrawn(new ServiceTable(tcp(...after)), tcp(...before)).all.slice(after.length)
  expect(
    added.map(({ name, ports, vips = [] }) =>
      [name, ...ports.map(({ first, last }) => `${first}-${last}`), ...vips].join(' '),
    ),
  ).toEqual(kept)
})

describe('warnings', () => {
  const web = 'name: web, port: 80'
  const primary = `${web}, mode: single-primary, check: { type: tcp }`

  it('name a node that is both a regular node and a backup by its label', () => {
    const services = tcp(`${web}, nodes: [h1, role=db], backups: [h2]`)
    const members = [memberWith('h1', services), memberWith('h2', services, { labels: { role: 'db' } })]
    expect(textsOf(serviceConditions(services, members))).toEqual([
      expect.stringContaining('nodes and backups of web select h2'),
    ])
  })

  it.each(['h1', 'h2'])('ignore a removed port that only %s still has connections to', (name) => {
    const removed = tcp('name: web, ports: [80, 81]').map((one) => ({ ...one, isWithdrawn: true as const }))
    const on = (node: string) => withWithdrawn(new ServiceTable(tcp(web)), node === name ? removed : []).all
    expect(serviceConditions(on('h1'), [memberWith('h1', on('h1')), memberWith('h2', on('h2'))])).toEqual([])
  })

  it.each<[own: string[], peer: string[], warning: string | undefined]>([
    [[`${web}, nodes: [h1, h2]`], [`${web}, nodes: [h2, h1], check: { type: tcp }`], undefined],
    [[`${web}, nodes: [role=web]`], [`${web}, nodes: [role=web]`], 'no node runs web (nodes: role=web)'],
    [[`${web}, nodes: [h1, h9]`], [`${web}, nodes: [h1, h9]`], 'no node matches h9'],
    [[`${web}, affinity: client`], [web], 'h2: different settings for web'],
    [[web, `port: 443, vips: [${A}]`], [web], `h2 has services web; this node has web, tcp/443@${A}`],
    [[web], [web, `port: 443, vips: [${A}]`], 'h2 has services web, 1 that this node lacks; this node has web'],
    [['port: 80'], ['port: 80', 'port: 81'], 'h2 has services tcp/80, tcp/81; this node has tcp/80'],
    [[primary], [primary], undefined],
    [[primary], [web], 'h2: does not enforce failClosed, single-primary or targetPort of web'],
    [[`${web}, targetPort: 81`], [web], 'connections that arrive there may fail'],
    [[`${web}, backups: [h2]`], [web], 'h2: ignores mode, backups and onMarkedDown of web'],
    [[`${web}, backups: [h2]`], [`${web}, backups: [h1]`], 'h2: different settings for web'],
    [[`${web}, backups: [h9]`], [`${web}, backups: [h9]`], 'no node matches h9 in the backups of web'],
  ])('%j beside %j: %s', (own, peer, warning) => {
    const members = [memberWith('h1', tcp(...own)), memberWith('h2', tcp(...peer))]
    expect(textsOf(serviceConditions(tcp(...own), members))).toEqual(
      warning === undefined ? [] : [expect.stringContaining(warning)],
    )
  })
})
