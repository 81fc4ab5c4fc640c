/**
 * Texts and table columns for the status of services (services.ts), shared by the CLI and the console. This module does
 * no I/O and also runs in the browser.
 */
import type { ServiceNodeJson, ServiceStatusJson } from '../../base/schema/cluster-api.ts'
import type { ServiceSettingsJson } from '../../base/schema/control-api.ts'
import { UNKNOWN } from '../../base/conditions/table.ts'
import { duration, someOf, type Severity } from '../../base/format.ts'
import { activeTextOf, isPassive } from '../../base/role-texts.ts'

/** Maximum number of VIPs, ports or nodes in a table cell. */
const CELL_ITEMS_MAX = 3
const NONE = '-'

/** The states in texts, worst first. */
const TONES = {
  down: 'bad',
  'not answering': 'bad',
  'may not answer': 'warning',
  [UNKNOWN]: 'warning',
  degraded: 'warning',
  unverified: 'warning',
  up: 'good',
} as const
export const SHOWN_STATES = Object.keys(TONES)

type ServiceState = Pick<ServiceStatusJson, 'state' | 'unknown' | 'downAt' | 'unanswered' | 'unverified'>

/** Combines the health of the servers with the evidence from the clients' path. */
export function shownState({ state, unknown, unanswered, unverified }: ServiceState): keyof typeof TONES {
  if (unknown) return UNKNOWN
  if (state === 'down' || unanswered === undefined) return state === 'up' && unverified ? 'unverified' : state
  return unanswered.confirmed ? 'not answering' : 'may not answer'
}

export function serviceTone(service: ServiceState): Severity {
  return TONES[shownState(service)]
}

export interface StatusColumn<Row> {
  title: string
  /** @param policy the cluster's policy */
  text: (row: Row, policy: string) => string
  tone?: (row: Row) => Severity
}

/** Columns of a table with one row per service. */
export const SERVICE_STATUS_COLUMNS = {
  service: { title: 'Service', text: ({ service }) => service },
  state: { title: 'State', text: stateText, tone: serviceTone },
  healthy: { title: 'Healthy', text: countText },
  ports: { title: 'Ports', text: (one) => portsText(one, CELL_ITEMS_MAX) },
  vips: { title: 'VIPs', text: (one) => vipsText(one, CELL_ITEMS_MAX) },
  policy: { title: 'Policy', text: policyText },
  access: { title: 'Access', text: (one) => accessText(one) || NONE },
  notes: {
    title: 'Notes',
    text: (one) => [podCountText(one), rolesText(one), notesText(one)].filter(Boolean).join('; ') || NONE,
  },
} as const satisfies Readonly<Record<string, StatusColumn<ServiceStatusJson>>>

/** Columns of a table with one row per node of a service. */
export const SERVICE_NODE_COLUMNS = {
  node: { title: 'Node', text: ({ name }) => name },
  role: {
    title: 'Role',
    text: ({ role, backup }) => (backup && role !== 'backup' ? [role, '(backup)'].join(' ').trim() : (role ?? NONE)),
  },
  health: { title: 'Health', text: (node) => conditionsOf(node).join(', ') || healthyText(node), tone: toneOfNode },
  pods: { title: 'Pods', text: ({ endpoints }) => String(endpoints ?? NONE) },
  since: { title: 'Duration', text: (node) => (node.sinceMs === null || isDead(node) ? NONE : duration(node.sinceMs)) },
  share: { title: 'Fixed share', text: ({ share }) => (share === undefined ? NONE : shareText(share)) },
  reason: { title: 'Reason', text: ({ reason }) => reason ?? NONE },
} as const satisfies Readonly<Record<string, StatusColumn<ServiceNodeJson>>>

/** Returns the node columns that apply to a service. */
export function nodeColumnsOf(service: ServiceStatusJson): (keyof typeof SERVICE_NODE_COLUMNS)[] {
  if (service.nodes.some(({ role }) => role)) return ['node', 'role', 'health', 'since', 'share', 'reason']
  if (service.kubernetes !== true) return ['node', 'health', 'since', 'share', 'reason']
  return isByPods(service) ? ['node', 'health', 'pods'] : ['node', 'health']
}

/** Formats `up`, `degraded`, `not answering` or `down at 10.1.0.102`. */
export function stateText(service: ServiceState): string {
  const { state, unknown, downAt, unanswered } = service
  const [text, at] =
    state === 'down' || downAt ? [unknown ? UNKNOWN : 'down', downAt] : [shownState(service), unanswered?.at]
  return at === undefined ? text : `${text} at ${someOf(at, CELL_ITEMS_MAX)}`
}

/** Formats `2 of 3`, or `? of 3` if the checks cannot tell. */
function countText({ healthy, nodes, unverified }: ServiceStatusJson): string {
  return `${unverified && healthy > 0 ? '?' : healthy} of ${nodes.length}`
}

/** Formats `2 of 3 healthy`, `primary: db2`, `no node runs it` or `no node has a ready pod`. */
export function healthyCountText(service: ServiceStatusJson): string {
  const { nodes, kubernetes } = service
  // In panic mode, an unhealthy node is active.
  const isInPanic = service.state === 'down' && nodes.some(({ selected }) => selected)
  if (nodes.length > 0) return (isInPanic ? undefined : activeTextOf(service)) ?? `${countText(service)} healthy`
  return kubernetes ? 'no node has a ready pod' : 'no node runs it'
}

/** Whether connections to at least one VIP of the service have no healthy node. */
export function hasOutage({ state, downAt }: ServiceStatusJson): boolean {
  return state === 'down' || downAt !== undefined
}

/** Formats `1024 services: 2 down, 1 degraded, 1021 up`. */
export function serviceCountsText(services: readonly ServiceStatusJson[], noun = 'service'): string {
  if (services.length === 0) return `no ${noun}s`
  const counts = [...Map.groupBy(services, shownState)].map(([state, some]) => `${some.length} ${state}`)
  return `${services.length} ${noun}${services.length === 1 ? '' : 's'}: ${counts.join(', ')}`
}

/** Returns the settings of a service as pairs of label and text. */
export function serviceFacts(service: ServiceStatusJson, policy: string): [name: string, text: string][] {
  return [
    ['ports', portsText(service, Infinity)],
    ['VIPs', vipsText(service, Infinity)],
    ['nodes', nodesText(service)],
    ...(service.backups ? [['backups', service.backups.join(', ')] as [string, string]] : []),
    ['policy', policyText(service, policy)],
    ...(optionsText(service) ? [['options', optionsText(service)] as [string, string]] : []),
    ...(service.containers ? [['containers', service.containers.join(', ')] as [string, string]] : []),
    ['access', accessText(service) || 'all clients'],
  ]
}

/** Formats `single-primary, target port 5432, fail closed`. Empty for a service without these settings. */
export function selectionText(settings: ServiceSettingsJson): string {
  const { mode, targetPort } = settings
  return [mode, targetPort && `target port ${targetPort}`, optionsText(settings)].filter(Boolean).join(', ')
}

function optionsText({ failClosed, onMarkedDown, failback }: ServiceSettingsJson): string {
  return [failClosed && 'fail closed', onMarkedDown, failback === false && 'no failback'].filter(Boolean).join(', ')
}

/** Returns the text that a search for a service looks in. */
export function serviceSearchText(one: ServiceStatusJson): string {
  const { service, state, protocol, ports, vips = [], selectors = [], nodes } = one
  const portTexts = ports.map((port) => `${protocol}/${port}`)
  return [service, state, stateText(one), ...portTexts, ...vips, ...selectors, ...nodes.map(({ name }) => name)].join(
    ' ',
  )
}

/** Sorts a service's nodes so that those that need attention come first. */
export function nodesWorstFirst({ nodes }: ServiceStatusJson): ServiceNodeJson[] {
  const order: readonly Severity[] = ['bad', 'warning', 'good']
  return nodes.toSorted((a, b) => order.indexOf(toneOfNode(a)) - order.indexOf(toneOfNode(b)))
}

export function shareText(share: number): string {
  return `${Math.round(share * 1_000) / 10}%`
}

export function podsText(count: number): string {
  return `${count} ${count === 1 ? 'pod' : 'pods'}`
}

/** Whether the service is a Kubernetes Service with `externalTrafficPolicy: Local` that has pods. */
function isByPods({ nodes }: ServiceStatusJson): boolean {
  return nodes.some(({ endpoints }) => endpoints !== undefined)
}

function podCountText(service: ServiceStatusJson): string {
  return isByPods(service) ? podsText(service.nodes.reduce((sum, { endpoints = 0 }) => sum + endpoints, 0)) : ''
}

function nodesText(service: ServiceStatusJson): string {
  if (service.kubernetes !== true) return service.selectors?.join(', ') ?? 'all'
  if (service.nodes.length === 0) return 'none'
  return isByPods(service)
    ? 'those with its pods (externalTrafficPolicy: Local)'
    : 'those that are not cordoned or excluded (externalTrafficPolicy: Cluster)'
}

function portsText({ protocol, ports, targetPort }: ServiceStatusJson, most: number): string {
  return `${protocol}/${someOf(ports, most)}${targetPort === undefined ? '' : ` to ${targetPort}`}`
}

function vipsText({ vips, exceptVips }: ServiceStatusJson, most: number): string {
  if (vips !== undefined) return someOf(vips, most)
  return exceptVips === undefined ? 'all' : `all except ${someOf(exceptVips, most)}`
}

function policyText(service: ServiceStatusJson, clusterPolicy: string): string {
  const { policy, affinity, kubernetes, nodes, mode } = service
  if (mode !== undefined) return mode
  if (affinity !== undefined) return `${affinity} affinity`
  if (kubernetes && nodes.length === 0) return NONE
  return isByPods(service) ? 'by pods' : (policy ?? clusterPolicy)
}

function accessText({ allowEntries, denyEntries }: ServiceStatusJson): string {
  return [allowEntries && `${allowEntries} allow`, denyEntries && `${denyEntries} deny`].filter(Boolean).join(', ')
}

/** Lists the nodes by role: `primary: db2; standby: db1, db3`. */
function rolesText(service: ServiceStatusJson): string {
  if (service.nodes.length === 0) return ''
  const { primaries = [] } = service
  const others = service.nodes.filter((node) => isPassive(node) && !primaries.includes(node.name))
  const groups = [...Map.groupBy(others, ({ role }) => (role === 'idle' ? 'idle on the primary' : role))]
  const passive = service.state === 'down' ? [] : groups.map(([role, some]) => `${role}: ${namesOf(some)}`)
  return [activeTextOf(service), rivalsText(service), ...passive].filter(Boolean).join('; ')
}

/** Formats `check passes on db1, db2` for a single-primary service with several primaries. */
export function rivalsText({ primaries = [] }: ServiceStatusJson): string | undefined {
  return primaries.length > 1 ? `check passes on ${someOf(primaries, CELL_ITEMS_MAX)}` : undefined
}

/** Lists the nodes that are not plainly healthy: `h2, h3 failing (status 502); h4 draining; h5 share 5%`. */
export function notesText(service: ServiceStatusJson): string {
  if (service.nodes.length === 0) return healthyCountText(service)
  // While no node serves, the check results of the standbys explain why.
  const nodes = service.state === 'down' ? service.nodes.map(withoutStandby) : service.nodes
  const noted = nodes.filter((node) => noteOf(node) !== '')
  const groups = Map.groupBy(nodesWorstFirst({ ...service, nodes: noted }), noteOf)
  const notes = [...groups].map(([note, some]) => `${namesOf(some)} ${note}`)
  if (service.unannounced) notes.unshift(`no node announces ${someOf(service.unannounced, CELL_ITEMS_MAX)}`)
  const more = notes.length > CELL_ITEMS_MAX ? [`${notes.length - CELL_ITEMS_MAX} more`] : []
  return [...notes.slice(0, CELL_ITEMS_MAX), ...more].join('; ')
}

function withoutStandby({ role: _role, ...node }: ServiceNodeJson): ServiceNodeJson {
  return node
}

function namesOf(nodes: readonly ServiceNodeJson[]): string {
  const names = nodes.map(({ name }) => name)
  return someOf(names, CELL_ITEMS_MAX)
}

function noteOf(node: ServiceNodeJson): string {
  const { health, reason, share, unverified } = node
  const note = [...conditionsOf(node), ...(share === undefined ? [] : [`share ${shareText(share)}`])].join(', ')
  return (health === 'healthy' && !unverified) || isPassive(node) || reason === undefined ? note : `${note} (${reason})`
}

function isDead({ status }: ServiceNodeJson): boolean {
  return status === 'dead'
}

/** Returns everything that keeps the node from being plainly healthy. */
function conditionsOf(node: ServiceNodeJson): string[] {
  const { status, health, unhealthyAt, missing, unverified, ejected, draining } = node
  if (isDead(node)) return ['without gossip']
  const at = unhealthyAt === undefined ? '' : ` at ${someOf(unhealthyAt, CELL_ITEMS_MAX)}`
  return [
    health !== 'healthy' && !isPassive(node) && (missing === true ? 'not configured' : `${health}${at}`),
    unverified === true && 'unverified',
    ejected && 'ejected',
    draining && 'draining',
    status !== 'alive' && status,
  ].filter((condition) => condition !== false)
}

function healthyText({ checked, health }: ServiceNodeJson): string {
  if (health !== 'healthy') return 'not selected'
  return checked === false ? 'not checked' : 'healthy'
}

function toneOfNode(node: ServiceNodeJson): Severity {
  if (isDead(node)) return 'bad'
  // Stopping the server during a drain is normal.
  if (node.draining || node.status !== 'alive') return 'warning'
  return (node.health !== 'healthy' && !isPassive(node)) || node.ejected ? 'bad' : node.unverified ? 'warning' : 'good'
}
