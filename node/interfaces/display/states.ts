/**
 * Node states, with the label, severity and explanation shared by `dpr peers`, `dpr status --cluster`, `dpr top` and
 * the console. A node can be in several states at once; tables show the most severe one. This module does no I/O and
 * also runs in the browser.
 */
import type { ClusterHostJson } from '../../base/schema/cluster-api.ts'
import type { PeerJson, ServiceJson, ServiceRole } from '../../base/schema/control-api.ts'
import { duration, someOf, type Severity } from '../../base/format.ts'
import { isPassive } from '../../base/role-texts.ts'
import { isOlder } from './versions.ts'

/** A node as the queried node knows it from gossip, plus the node's own status report if one was requested. */
export type KnownHost = PeerJson & Partial<Pick<ClusterHostJson, 'own' | 'silent' | 'perSecond'>>

interface StateMeaning {
  /**
   * Severity. A `bad` (critical) state needs action by an operator. A `warning` state is temporary, is intentional, or
   * only shifts load to other nodes.
   */
  tone: Severity
  /** Whether the node accepts new connections. */
  serves: boolean
  explanation: string
}

/** All states, most severe first. Each one is documented in docs/troubleshooting.md. */
export const HOST_STATES = {
  dead: {
    tone: 'bad',
    serves: false,
    explanation: 'the queried node gets no gossip and no other answer from the node',
  },
  'no gossip': {
    tone: 'bad',
    serves: false,
    explanation: "the queried node gets no gossip from the node, although something answers at the node's address",
  },
  'restart loop': { tone: 'bad', serves: false, explanation: 'the daemon is restarted again and again' },
  refusing: {
    tone: 'bad',
    serves: false,
    explanation: 'all backend servers on the node refuse connections, so its traffic goes to other nodes',
  },
  failing: {
    tone: 'bad',
    serves: false,
    explanation: 'all services on the node fail their health checks, so its traffic goes to other nodes',
  },
  ejected: {
    tone: 'bad',
    serves: false,
    explanation: 'connections redirected to the node fail, so they go to other nodes until a retry succeeds',
  },
  'fail-open': {
    tone: 'bad',
    serves: true,
    explanation: 'load balancing is off on the node; all incoming traffic goes to its local servers',
  },
  overloaded: { tone: 'warning', serves: true, explanation: "the node's load is above 1.00 (full capacity)" },
  unreachable: {
    tone: 'warning',
    serves: false,
    explanation:
      'no new connections are redirected to the node: the path to it is down, or it does not accept all VIPs',
  },
  suspect: {
    tone: 'warning',
    serves: false,
    explanation: 'the node missed its probes and will be declared dead unless it responds soon',
  },
  'partly refusing': {
    tone: 'warning',
    serves: true,
    explanation: 'some backend servers on the node refuse connections',
  },
  'partly failing': {
    tone: 'warning',
    serves: true,
    explanation: 'some services on the node fail their health checks',
  },
  restarting: {
    tone: 'warning',
    serves: false,
    explanation: 'the daemon is restarting, and its peers are waiting for it',
  },
  connecting: {
    tone: 'warning',
    serves: false,
    explanation: 'the queried daemon has just started, and has not met the node yet',
  },
  stalled: {
    tone: 'warning',
    serves: true,
    explanation:
      'the daemon stalled and its cluster state may be stale, so it announces no VIPs and redirects no new connections',
  },
  unresponsive: {
    tone: 'warning',
    serves: true,
    explanation: 'the node is alive in gossip but did not respond to the status request',
  },
  draining: {
    tone: 'warning',
    serves: false,
    explanation: 'the node gets new connections only as the last resort; existing connections continue',
  },
  'older version': {
    tone: 'warning',
    serves: true,
    explanation: 'the node runs an older version than the queried node',
  },
  left: { tone: 'warning', serves: false, explanation: 'the node shut down gracefully' },
  alive: { tone: 'good', serves: true, explanation: 'the node is healthy' },
} as const satisfies Readonly<Record<string, StateMeaning>>

export type StateLabel = keyof typeof HOST_STATES
const ORDER = Object.keys(HOST_STATES) as StateLabel[]

export interface HostState extends StateMeaning {
  word: StateLabel
  /** Names of the affected services; empty if the state is not about services. */
  services: readonly string[]
  /** Node-specific details, such as a duration, value or reason. May be empty. */
  details: string
}

/** A node with its states, most severe first. */
export type HostWithStates = KnownHost & {
  states: readonly [HostState, ...HostState[]]
  /**
   * Whether `load` is measured in requests in flight. This is true for all nodes if the queried node uses load source
   * `requests`.
   */
  isRequestScale: boolean
}

/**
 * Determines the states of each node.
 * @param hosts all nodes. The states `older version` and `unreachable` are relative to the queried node
 */
export function withStates(hosts: readonly KnownHost[]): HostWithStates[] {
  const asked = hosts.find(({ self }) => self)
  const version = asked?.own?.version ?? ''
  const hasPaths = asked === undefined || !isStarting(asked)
  const isRequestScale = asked?.requests !== undefined
  return hosts.map((known) => {
    const host = { ...known, isRequestScale }
    const all = statesOf(host, version, hasPaths && !isStarting(host))
    if (host.restartLoop !== undefined) all.push(stateOf('restart loop', `${host.restartLoop} restarts`))
    const [first = stateOf('alive'), ...others] = all.toSorted((a, b) => rankOf(a) - rankOf(b))
    return { ...host, states: [first, ...others] }
  })
}

/** Rank of a state; 0 is the most severe. */
export function rankOf({ word }: Pick<HostState, 'word'>): number {
  return ORDER.indexOf(word)
}

/**
 * Formats a node's states: `alive`, `dead (no answer)`, `overloaded (load 1.31), partly refusing (tcp/80 refused for
 * 12.0 s)`
 */
export function statesText({ states }: Pick<HostWithStates, 'states'>): string {
  return states.map(({ word, details }) => (details === '' ? word : `${word} (${details})`)).join(', ')
}

/** Whether a node is starting or restarting, or has just done so and may not have probed its paths yet. */
export function isStarting(host: PeerJson): boolean {
  return host.restarting === true || (host.status === 'alive' && host.startForMs !== undefined)
}

/** Whether a node is dead in gossip, and is not expected in a moment. */
export function isLost({ status, restarting, unmet }: PeerJson): boolean {
  return status === 'dead' && !restarting && !unmet
}

export function isGone({ status }: Pick<PeerJson, 'status'>): boolean {
  return status === 'dead' || status === 'left'
}

/**
 * Whether the load is above 1.00 after rounding for display. A load of 1.004 is shown as `1.00`, so it is not an
 * overload.
 */
export function isOverloaded(load: number): boolean {
  return Math.round(load * 100) > 100
}

type ScaledHost = Omit<HostWithStates, 'states'>

/**
 * Whether the displayed load indicates overload. Always false with load source `requests`, which defines no full load.
 */
export function isAboveFull(host: ScaledHost): boolean {
  return !host.isRequestScale && !measuresRequests(host) && isOverloaded(host.load)
}

export function measuresRequests(host: KnownHost): boolean {
  return host.measuresRequests === true || host.own?.loadSource === 'requests'
}

/**
 * Removes dead or departed nodes that have the same name as a live node. A reinstalled host gets a new node id, and its
 * old id must not show up as a second node.
 */
export function withoutReplacedNodes<Host extends PeerJson>(hosts: readonly Host[]): Host[] {
  const liveNames = new Set(hosts.filter((host) => !isGone(host)).map(({ name }) => name))
  return hosts.filter((host) => !isGone(host) || !liveNames.has(host.name))
}

/** Maximum number of services in the details of a state. */
const DETAILS_MAX = 3

function stateOf(word: StateLabel, details = '', services: readonly string[] = []): HostState {
  return { word, ...HOST_STATES[word], details, services }
}

function statesOf(host: ScaledHost, version: string, hasPaths: boolean): HostState[] {
  const { status, own, silent } = host
  // Load and service health are irrelevant for a node that is absent.
  if (isLost(host)) return [lostState(host)]
  if (status === 'left') return [stateOf('left')]
  if (host.restarting === true) return [stateOf('restarting')]
  if (host.unmet) return [stateOf('connecting')]
  const states = status === 'suspect' ? [stateOf('suspect')] : []
  const unhealthy = serviceHealthState(host)
  if (host.draining) {
    // Stopping the backend server during a drain is normal, so an unhealthy service is shown only as a detail of the
    // `draining` state.
    const { drainingForMs = null } = host
    const since = drainingForMs === null ? [] : [`for ${duration(drainingForMs)}`]
    states.push(stateOf('draining', [...since, ...(unhealthy === undefined ? [] : [unhealthy.details])].join(', ')))
  } else if (unhealthy !== undefined) states.push(unhealthy)
  if (host.ejections !== undefined) {
    const details = host.ejections.map(({ service, family, stage }) => `${service} ${family}: ${stage}`)
    states.push({ ...stateOf('ejected', someOf(details, DETAILS_MAX)), serves: host.eligible })
  }
  // A draining node gets no new connections, so overload is not reported.
  if (!host.draining) states.push(...overload(host))
  if (own) {
    // A stopping node removes its steering filters at the end of its drain.
    if (own.steering === 'open' && !host.draining) states.push(stateOf('fail-open'))
    if (own.unsure) states.push(stateOf('stalled'))
    if (isOlder(own.version, version)) states.push(stateOf('older version', own.version))
  } else if (silent) states.push(stateOf('unresponsive', silent))
  // A node that runs no service is never eligible, but still works as an entry node.
  const isWanted = servicesRunBy(host).length > 0
  const isCutOff = hasPaths && isWanted && !host.self && !host.eligible && states.every(({ serves }) => serves)
  // In node-IP mode, an unreachable node still serves the clients that connect to its node IP.
  const hasClients = (host.ownAddresses?.length ?? 0) > 0
  return isCutOff ? [...states, { ...stateOf('unreachable'), serves: hasClients }] : states
}

const DIAL_DETAILS = {
  refused: 'connection refused',
  'no-handshake': 'no handshake',
  'handshake-failed': 'handshake failed',
}

/** Returns the result of the latest dial to a dead peer, by the queried node or else by the peers. */
export function dialOf({ contact, deadReason }: PeerJson): NonNullable<PeerJson['contact']>['dial'] {
  return contact?.dial ?? (deadReason === 'daemon-only' ? 'refused' : undefined)
}

function lostState(host: PeerJson): HostState {
  const dial = dialOf(host) ?? 'no-answer'
  if (dial !== 'no-answer') return stateOf('no gossip', DIAL_DETAILS[dial])
  return (host.contact?.host ?? 'silent') === 'silent'
    ? stateOf('dead', 'no answer')
    : stateOf('no gossip', 'host answers')
}

function overload(host: ScaledHost): HostState[] {
  const { load, own } = host
  if (own?.requests?.refusing === true) {
    const explanation = 'every node responds more slowly than load.refuseAboveMs, so excess new connections are refused'
    return [{ ...stateOf('overloaded', 'admission control'), explanation }]
  }
  if (isAboveFull(host)) return [stateOf('overloaded', `load ${load.toFixed(2)}`)]
  // If the queried node measures requests and this node does not, the displayed load is only an estimate. In that case,
  // rely on the overload that the node itself reports.
  if (!host.isRequestScale || measuresRequests(host) || typeof own?.overloadedForMs !== 'number') return []
  const explanation = "the node's load is above 1.00 according to its own load source"
  return [{ ...stateOf('overloaded', `by ${own.loadSource}`), explanation }]
}

function serviceHealthState(host: KnownHost): HostState | undefined {
  const services = servicesRunBy(host)
  const unhealthy = services.filter((one) => one.health !== 'healthy' && !isPassive(one))
  if (unhealthy.length === 0) return undefined
  const word = unhealthy.every(({ health }) => health === 'refused') ? 'refusing' : 'failing'
  const details = unhealthy
    .slice(0, DETAILS_MAX)
    .map((one) => (one.missing === true ? `${one.service} not configured` : `${one.service} ${serviceState(one).text}`))
  return stateOf(
    services.some(({ health }) => health === 'healthy') ? `partly ${word}` : word,
    someOf(details, DETAILS_MAX, unhealthy.length),
    unhealthy.map(({ service }) => service),
  )
}

export function servicesRunBy({ services }: Pick<PeerJson, 'services'>): ServiceJson[] {
  return services.filter(({ excluded }) => excluded !== true)
}

/** Formats a service's health: `healthy`, `not checked`, `on standby`, `refused for 12.0 s` */
export function serviceState({ health, sinceMs, checked = true, unverified, excluded, role }: ServiceFacts): {
  text: string
  tone: Severity
} {
  if (excluded === true) return { text: 'not run on this node', tone: 'good' }
  if (unverified) return { text: 'unverified', tone: 'warning' }
  if (role !== undefined && (health === 'healthy' || isPassive({ role, health })))
    return { text: ROLE_STATES[role], tone: 'good' }
  if (health === 'healthy') return { text: checked ? health : 'not checked', tone: 'good' }
  return { text: `${health}${sinceMs === null ? '' : ` for ${duration(sinceMs)}`}`, tone: 'bad' }
}

export interface ServiceFacts {
  health: string
  sinceMs: number | null
  /** Whether the service has a health check. Without one, the service is healthy as long as a socket is listening. */
  checked?: boolean
  unverified?: true | undefined
  excluded?: true
  role?: ServiceRole
}

const ROLE_STATES: Readonly<Record<ServiceRole, string>> = {
  primary: 'healthy (primary)',
  active: 'healthy (active)',
  standby: 'on standby',
  backup: 'on standby (backup)',
  idle: 'idle on the primary',
}
