/** Validation rules for `services`: ports, VIPs, limits and health checks. */
import { readEndpoint } from '../../../gossip/endpoint.ts'
import { formatPortRange, hasPort, nameOfEntry, overlaps, portsOfEntry, type PortRange } from './ports.ts'
import { gatesFit, PRIMARY_RULES } from './primary-rules.ts'
import {
  blockContains,
  eachService,
  EVERYWHERE,
  repeated,
  type KeyPath,
  type Rule,
  type RuleProblem,
  type Sections,
  type ServiceEntry,
} from './rule.ts'

const SSH_PORT = 22
/** The default of net.ipv4.ip_local_port_range. The daemon warns if this host's range is different and overlaps. */
const EPHEMERAL_PORTS: PortRange = { first: 32_768, last: 60_999 }
/** Maximum combinations of a VIP and a port or range. The eBPF datapath has space for twice as many. */
export const FRONTENDS_MAX = 8_192
/** Maximum entries in all allow and deny lists. Services with identical lists share them. */
export const PREFIXES_MAX = 16_384
/** NAT mode is frozen at the features and limits of the version that introduced it. */
export const NAT_SERVICES_MAX = 64
const NOT_WITH_NAT = [
  'ports',
  'vips',
  'nodes',
  'affinity',
  'allow',
  'deny',
  'backups',
  'mode',
  'failClosed',
  'onMarkedDown',
  'targetPort',
] as const

/** One port or range of a service. */
interface Frontend {
  service: ServiceEntry
  index: number
  range: PortRange
  path: KeyPath
}

function frontendsOf(services: Sections['services'] = []): Frontend[] {
  return services.flatMap((service, index) =>
    portsOfEntry(service).map((range, place) => {
      const path = ['services', index, ...(service.ports === undefined ? ['port'] : ['ports', place])]
      return { service, index, range, path }
    }),
  )
}

const portOrPorts = eachService(({ port, ports }) => {
  if (port === undefined && ports === undefined) {
    return [{ path: ['port'], because: '', remedy: 'set port, or ports for several ports or a range' }]
  }
  if (port === undefined || ports === undefined) return []
  return [{ path: ['port'], because: 'but ports is set too', remedy: 'move it into ports' }]
})

const affinityOrPolicy = eachService(({ affinity, policy }) =>
  affinity === undefined || policy === undefined
    ? []
    : [{ path: ['policy'], because: 'but affinity replaces the policy', remedy: 'remove one of the two' }],
)

const vipsAreInRanges = eachService(({ vips }, { publishedRanges, floatingIps }) => [
  ...(vips ?? []).flatMap((vip, place) =>
    publishedRanges === undefined ||
    floatingIps?.addresses.includes(vip) === true ||
    publishedRanges.some((range) => blockContains(range, vip))
      ? []
      : [
          {
            path: ['vips', place],
            because: `outside publishedRanges (${publishedRanges.join(', ') || 'which is empty'})`,
            remedy: 'list only VIPs. To offer the service on node IPs, remove vips',
          },
        ],
  ),
  ...repeated(
    vips,
    (vip) => vip,
    (place) => ['vips', place],
  ),
])

const NAT_REMEDY = 'use another addressing mode on every node'

const natServicesFit: Rule = ({ addressing, services = [] }) =>
  addressing === 'nat' && services.length > NAT_SERVICES_MAX
    ? [{ path: ['addressing'], because: `which supports at most ${NAT_SERVICES_MAX} services`, remedy: NAT_REMEDY }]
    : []

const natHasPlainPorts: Rule = (sections) => {
  if (sections.addressing !== 'nat') return []
  return eachService((service) =>
    NOT_WITH_NAT.filter((key) => service[key] !== undefined).map((key) => ({
      path: [key],
      because: 'but addressing nat does not support this key',
      remedy: `remove it, or ${NAT_REMEDY}`,
    })),
  )(sections)
}

const namesOnce: Rule = ({ services }) =>
  repeated(
    services,
    ({ name }) => name,
    (index) => ['services', index, 'name'],
  )

const frontendsFit: Rule = ({ services = [] }) => {
  const total = services.reduce((sum, { ports, vips }) => sum + (ports?.length ?? 1) * (vips?.length ?? 1), 0)
  if (total <= FRONTENDS_MAX) return []
  const because = `with ${total} combinations of a VIP and a port or range, but the limit is ${FRONTENDS_MAX}`
  return [{ path: ['services'], because, remedy: 'merge ports into ranges, or remove vips from some services' }]
}

/** A port belongs to one service per VIP. A service that lists a VIP overrides a service without `vips` there. */
const portsOnce: Rule = (sections) => {
  if (frontendsFit(sections).length > 0) return []
  const frontends = frontendsOf(sections.services)
  const scoped = frontends.flatMap((frontend) =>
    [...new Set(frontend.service.vips ?? [''])].map((vip) => ({ frontend, vip })),
  )
  const problems = new Map<Frontend, RuleProblem>()
  for (const same of Map.groupBy(scoped, ({ frontend, vip }) => `${frontend.service.protocol} ${vip}`).values()) {
    let reach: Frontend | undefined
    for (const { frontend, vip } of same.toSorted((a, b) => a.frontend.range.first - b.frontend.range.first)) {
      if (reach !== undefined && overlaps(reach.range, frontend.range)) {
        const [earlier, later] = reach.index <= frontend.index ? [reach, frontend] : [frontend, reach]
        problems.set(later, overlapProblem(earlier, later, vip))
      }
      if (reach === undefined || frontend.range.last > reach.range.last) reach = frontend
    }
  }
  return frontends.flatMap((frontend) => problems.get(frontend) ?? [])
}

function overlapProblem(earlier: Frontend, later: Frontend, vip: string): RuleProblem {
  if (earlier.index !== later.index && nameOfEntry(earlier.service) === nameOfEntry(later.service)) {
    return { path: ['services', later.index], because: 'listed twice', remedy: 'remove one of the two' }
  }
  const owner = earlier.index === later.index ? 'the same service' : `service ${nameOfEntry(earlier.service)}`
  return {
    path: later.path,
    because: `which overlaps ${formatPortRange(earlier.range)} of ${owner}${vip === '' ? '' : ` at ${vip}`}`,
    remedy:
      earlier.index === later.index ? 'list each port once' : 'change the ports, or give the services different vips',
  }
}

/** SSH servers listen on VIPs too. A range would load balance logins by accident, so port 22 must be listed alone. */
const rangesSpareSsh: Rule = ({ services, publishNodeAddress }) =>
  frontendsOf(services)
    .filter(({ service }) => service.protocol === 'tcp' && (publishNodeAddress !== true || service.vips !== undefined))
    .filter(({ range }) => range.first < range.last && hasPort([range], SSH_PORT))
    .map(({ path }) => ({
      path,
      because: `which includes the SSH port ${SSH_PORT}`,
      remedy: `split the range. To load balance SSH, list ${SSH_PORT} as a single port`,
    }))

const accessListsFit: Rule = ({ services = [] }) => {
  const distinct = new Map(
    services.map(({ allow = [], deny = [] }) => [JSON.stringify([allow, deny]), allow.length + deny.length]),
  )
  const total = distinct.values().reduce((sum, count) => sum + count, 0)
  if (total <= PREFIXES_MAX) return []
  const because = `with ${total} entries in allow and deny, but the limit is ${PREFIXES_MAX}`
  return [
    { path: ['services'], because, remedy: 'merge addresses into blocks, or use identical lists in several services' },
  ]
}

/** The ports on which DPR listens at the node IP. */
function ownPorts({ gossip, tunnels, wireguard, metrics, console, nodeAddress, nodeAddressIpv6 }: Sections) {
  const portOf = (listen: string | undefined): number | undefined => {
    const { address = '', port } = readEndpoint(listen ?? '') ?? {}
    return [nodeAddress, nodeAddressIpv6, ...EVERYWHERE].includes(address) ? port : undefined
  }
  return [
    { protocol: 'tcp', port: gossip?.port, by: 'gossip' },
    { protocol: 'udp', port: wireguard?.port, by: 'WireGuard' },
    { protocol: 'udp', port: tunnels === 'udp' ? gossip?.port : undefined, by: 'UDP tunnels' },
    { protocol: 'tcp', port: portOf(metrics?.listen), by: 'the metrics endpoint' },
    { protocol: 'tcp', port: portOf(console?.listen), by: 'the console' },
  ]
}

const SSH = { protocol: 'tcp', port: SSH_PORT, by: 'SSH (logins would be load balanced across nodes)' }

/** The ports that a range must leave out in node-IP mode. */
export function reservedPorts(sections: Sections, protocol: string): PortRange[] {
  const own = [SSH, ...ownPorts(sections)].filter((one) => one.protocol === protocol)
  return [EPHEMERAL_PORTS, ...own.map(({ port = 0 }) => ({ first: port, last: port }))]
}

/** Only a node's own file may expose DPR's ports to clients. SSH is a valid target, as for a Git server. */
const targetIsNotOwnPort = eachService(({ protocol, targetPort }, sections) =>
  (targetPort === undefined ? [] : ownPorts(sections))
    .filter((own) => own.protocol === protocol && own.port === targetPort)
    .filter(({ by }) => by !== 'WireGuard' || (sections.encryption ?? 'none') !== 'none')
    .map(({ by }) => ({ path: ['targetPort'], because: `which is used by ${by}`, remedy: "use the server's port" })),
)

/** In node-IP mode, a service must not use a port that the host itself needs on the node IP. */
const ownPortsStay: Rule = (sections) => {
  if (sections.publishNodeAddress !== true) return []
  const taken = [SSH, ...ownPorts(sections)]
  return frontendsOf(sections.services).flatMap(({ service, range, path }): RuleProblem[] => {
    if (service.vips !== undefined) return []
    const other = taken.find(({ protocol, port = 0 }) => protocol === service.protocol && hasPort([range], port))
    if (other !== undefined) {
      const which = range.first === range.last ? 'which is' : `which includes port ${other.port},`
      const because = `${which} used by ${other.by}, and publishNodeAddress is true`
      return [{ path, because, remedy: 'change one of the two ports' }]
    }
    if (range.first === range.last || !overlaps(range, EPHEMERAL_PORTS)) return []
    const because =
      `which overlaps the ephemeral ports ${formatPortRange(EPHEMERAL_PORTS)}, and publishNodeAddress is true, so ` +
      "replies to this host's own connections would be load balanced"
    return [{ path, because, remedy: `use a range below ${EPHEMERAL_PORTS.first} or above ${EPHEMERAL_PORTS.last}` }]
  })
}

/**
 * Health check keys and the check types that use them. Setting a key that the check type does not use is an error,
 * because the user would expect the key to have an effect.
 */
const CHECK_KEYS = [
  { key: 'path', types: ['web', 'http', 'https'] },
  { key: 'host', types: ['web', 'http', 'https', 'dns'] },
  { key: 'statuses', types: ['http', 'https'] },
  { key: 'insecure', types: ['https'] },
  { key: 'ca', types: ['https'] },
  { key: 'send', types: ['tcp', 'udp'] },
  { key: 'sendHex', types: ['tcp', 'udp'] },
  { key: 'expect', types: ['tcp', 'udp'] },
  { key: 'expectHex', types: ['tcp', 'udp'] },
  { key: 'command', types: ['program'] },
  { key: 'args', types: ['program'] },
] as const

const checksFit: Rule = ({ services }) =>
  (services ?? []).flatMap(({ check }, index): RuleProblem[] => {
    if (check === undefined) return []
    const at = (key: string): KeyPath => ['services', index, 'check', key]
    const { type } = check
    const idle = CHECK_KEYS.filter(({ key, types }) => check[key] !== undefined && !types.some((one) => one === type))
    const problems = idle.map(({ key, types }) => ({
      path: at(key),
      because: `but check type ${type} does not use this key`,
      remedy: `remove it, or use type ${types.join(', ').replace(/, (?=\w+$)/u, ' or ')}`,
    }))
    if (check.insecure !== true || check.ca === undefined) return problems
    const because = 'but insecure is true, so the certificate is not verified'
    return [...problems, { path: at('ca'), because, remedy: 'remove one of the two' }]
  })

/** At most 253 characters in labels of at most 63, and not an IPv4 address. */
const DNS_NAME = /^(?![\d.]+$)(?=.{1,253}$)[\w-]{1,63}(?:\.[\w-]{1,63})*\.?$/u

/** A check needs the keys that say what to test, each in only one form. */
const checksAreComplete: Rule = ({ services }) =>
  (services ?? []).flatMap((service, index): RuleProblem[] => {
    const { protocol, check } = service
    if (check === undefined || check.type === 'missing' || check.type === 'none') return []
    const problems: RuleProblem[] = []
    const report = (key: string, because: string, remedy: string): void => {
      problems.push({ path: ['services', index, 'check', key], because, remedy })
    }
    if (check.type === 'program') {
      if (check.command === undefined) report('command', '', 'set command to the absolute path of the check program')
      return problems
    }
    if (check.type === 'dns' && check.host !== undefined && !DNS_NAME.test(check.host)) {
      report('host', 'but a dns check needs a name to resolve', 'use a domain name without a port')
    }
    if (check.type !== 'dns' && (check.type === 'udp') !== (protocol === 'udp') && check.port === undefined) {
      const [types, other] =
        protocol === 'udp' ? ['udp, dns or program', 'TCP'] : ['tcp, web, http, https, dns or program', 'UDP']
      const remedy = `use type ${types}, or set check.port to a ${other} port of the same server`
      report('type', `but the service uses ${protocol.toUpperCase()}`, remedy)
    }
    const [first] = portsOfEntry(service)
    if (check.port === undefined && first !== undefined && first.first < first.last) {
      report('port', '', "set the port to check, or list a single port before the service's port ranges")
    }
    if (check.type !== 'udp' && check.type !== 'tcp') return problems
    if (check.type === 'udp' && check.send === undefined && check.sendHex === undefined) {
      report('send', '', 'set send or sendHex to a request that the server responds to')
    }
    for (const key of ['send', 'expect'] as const) {
      if (check[key] !== undefined && check[`${key}Hex`] !== undefined) {
        report(`${key}Hex`, `but ${key} is set too`, 'remove one of the two')
      }
    }
    return problems
  })

/** A named check must be valid for a simple service, even if no service uses it yet. */
const namedChecksFit: Rule = ({ checks = {} }) =>
  Object.entries(checks).flatMap(([name, check]) =>
    [checksFit, checksAreComplete]
      .flatMap((rule) => rule({ services: [{ protocol: check.type === 'udp' ? 'udp' : 'tcp', port: 1, check }] }))
      .map((problem) => ({ ...problem, path: ['checks', name, ...problem.path.slice(3)] })),
  )

/** The limits on all services together. */
export const LIMIT_RULES: readonly Rule[] = [frontendsFit, accessListsFit, natServicesFit, gatesFit]

/** Each problem of these rules belongs to one service. */
const ENTRY_RULES: readonly Rule[] = [
  portOrPorts,
  namesOnce,
  portsOnce,
  ownPortsStay,
  rangesSpareSsh,
  vipsAreInRanges,
  affinityOrPolicy,
  natHasPlainPorts,
  checksFit,
  checksAreComplete,
  ...PRIMARY_RULES,
]

export const SERVICE_RULES: readonly Rule[] = [...LIMIT_RULES, ...ENTRY_RULES, namedChecksFit]
export const DOCUMENT_RULES: readonly Rule[] = [...ENTRY_RULES, targetIsNotOwnPort]
