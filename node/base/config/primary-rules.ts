/** Validation rules for the service keys that select a primary, backups or a target port (docs/primary.md). */
import { ROLES_MAX } from '../../../gossip/members/member-record.ts'
import { failsClosed, hasGate, shutsDownSessions } from './gates.ts'
import { hasPort, portsOfEntry } from './ports.ts'
import { eachService, type Rule, type RuleProblem } from './rule.ts'

const problem = (key: string, because: string, remedy: string): RuleProblem[] => [{ path: [key], because, remedy }]

const needsCheck = eachService((service) => {
  // Without a check, a node of an `active-passive` service can still lose its role.
  const resetsOnlyByCheck = shutsDownSessions(service) && service.mode !== 'active-passive'
  const isWritten = service.check !== undefined && service.check.type !== 'none'
  if (isWritten || !(failsClosed(service) || resetsOnlyByCheck)) return []
  const key = service.failClosed === true ? 'failClosed' : service.mode === 'single-primary' ? 'mode' : 'onMarkedDown'
  return problem(key, 'but the service has no check', 'add a check that passes only on the nodes that may serve')
})

const needsTcp = eachService(({ protocol, onMarkedDown }) =>
  protocol === 'udp' && onMarkedDown === 'shutdown-sessions'
    ? problem('onMarkedDown', 'but the service uses UDP', 'remove it')
    : [],
)

const targetPortFits: Rule = (sections) => {
  const { services = [], publishNodeAddress } = sections
  const atNodeIps = services
    .filter(({ vips }) => publishNodeAddress === true && vips === undefined)
    .map((service) => ({ protocol: service.protocol, ports: portsOfEntry(service) }))
  return eachService((service) => {
    const { targetPort } = service
    if (targetPort === undefined) return []
    const ports = portsOfEntry(service)
    if (ports.length > 1 || ports.some(({ first, last }) => first < last))
      return problem('targetPort', 'but the service has several ports or a range', 'use one service for each port')
    if (hasPort(ports, targetPort) && service.vips === undefined) return []
    if (!atNodeIps.some((other) => other.protocol === service.protocol && hasPort(other.ports, targetPort))) return []
    const because =
      'which is a service port at the node IPs, where direct connections to the server must stay untouched'
    return problem('targetPort', because, 'move the other service to another port')
  })(sections)
}

/** Replication connects to the server's port at a node IP, so in node-IP mode clients need another port. */
const sparesReplication = eachService((service, { publishNodeAddress }) => {
  if (publishNodeAddress !== true || service.vips !== undefined) return []
  const { targetPort, ...others } = service
  if (targetPort !== undefined && !hasPort(portsOfEntry(service), targetPort)) return []
  if (service.protocol !== 'tcp' || !hasGate(others)) return []
  const remedy =
    "in node-IP mode, this service would also redirect or refuse direct connections such as replication. Set targetPort to the server's port, and port to another"
  return problem('targetPort', targetPort === undefined ? '' : 'which is the service port', remedy)
})

const nodesFit = eachService(({ nodes, backups = [], mode, failback }) => [
  ...[...new Set(backups).intersection(new Set(nodes))].slice(0, 1).map((both) => ({
    path: ['backups', backups.indexOf(both)],
    because: 'which nodes lists too',
    remedy: 'list a node in only one of the two',
  })),
  ...(mode === 'active-passive' && nodes === undefined
    ? problem('nodes', '', 'list the nodes in the order in which they become active')
    : []),
  ...(failback !== undefined && (mode === 'single-primary' || (mode === undefined && backups.length === 0))
    ? problem(
        'failback',
        'but it applies only with backups or mode active-passive, and not with single-primary',
        'remove it',
      )
    : []),
])

const modeReplacesPolicy = eachService((service) =>
  (['policy', 'affinity'] as const).flatMap((key) =>
    service.mode !== undefined && service[key] !== undefined
      ? problem(key, 'but with mode, one node gets all connections', 'remove it')
      : [],
  ),
)

const needsBpf = eachService((service, { datapath }) =>
  datapath?.engine === 'tun' && (failsClosed(service) || service.targetPort !== undefined)
    ? problem(
        service.targetPort !== undefined ? 'targetPort' : service.failClosed ? 'failClosed' : 'mode',
        'but datapath.engine is tun',
        'use datapath.engine auto or bpf',
      )
    : [],
)

export const gatesFit: Rule = ({ services = [] }) => {
  const { length } = services.filter(hasGate)
  if (length <= ROLES_MAX) return []
  const because = `with ${length} services that have mode, backups, failClosed, onMarkedDown or targetPort, but the limit is ${ROLES_MAX}`
  return [{ path: ['services'], because, remedy: 'split the cluster' }]
}

export const PRIMARY_RULES: readonly Rule[] = [
  needsCheck,
  needsTcp,
  targetPortFits,
  sparesReplication,
  nodesFit,
  modeReplacesPolicy,
  needsBpf,
]
