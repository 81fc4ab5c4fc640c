/**
 * States of a host, each in one word: the same word, tone and explanation in `dpr peers`, `dpr status --cluster`,
 * `dpr top` and the console. Several states may hold at once; a table shows the worst. Pure, and run by browsers as
 * well.
 */
import type { ClusterHostJson, PeerJson } from '../api/control-api.ts'
import { duration, TOO_OLD, type Tone } from '../words.ts'

/** Host as the gossip of the node that is asked knows it, and by its own account where its daemon was asked as well. */
export type KnownHost = PeerJson & Partial<Pick<ClusterHostJson, 'own' | 'silent' | 'perSecond'>>

interface StateMeaning {
  /** Urgency. `bad`: somebody has to mend it. `doubtful`: it passes, was wanted, or costs others no more than some load. */
  tone: Tone
  /** Whether the host takes new connections. */
  serves: boolean
  explanation: string
}

/** States, the worst first; docs/troubleshooting.md has them all. */
export const HOST_STATES = {
  dead: { tone: 'bad', serves: false, explanation: 'it answers no member' },
  refusing: {
    tone: 'bad',
    serves: false,
    explanation: 'none of its services takes connections: others get its clients',
  },
  failing: { tone: 'bad', serves: false, explanation: 'its services answer wrongly or late: others get its clients' },
  ejected: {
    tone: 'bad',
    serves: false,
    explanation: 'connections that this node sends there fail, so other nodes get them until a retry succeeds',
  },
  'steering open': {
    tone: 'bad',
    serves: true,
    explanation: 'it balances nothing: all that arrives goes to its own servers',
  },
  overloaded: { tone: 'doubtful', serves: true, explanation: 'its load is above 1.00, which is full' },
  'cut off': {
    tone: 'doubtful',
    serves: false,
    explanation: 'no new connections get there from here: packets do not reach it, or it does not accept all addresses',
  },
  suspect: {
    tone: 'doubtful',
    serves: false,
    explanation: 'it did not answer other members in time; in a moment it is alive again, or dead',
  },
  'partly refusing': { tone: 'doubtful', serves: true, explanation: 'some of its services take no connections' },
  'partly failing': { tone: 'doubtful', serves: true, explanation: 'some of its services answer wrongly or late' },
  restarting: { tone: 'doubtful', serves: false, explanation: 'its daemon starts, and others wait for it' },
  unsure: {
    tone: 'doubtful',
    serves: true,
    explanation: 'it stood still and doubts what it knows: it announces nothing, and new connections stay there',
  },
  'no answer': { tone: 'doubtful', serves: true, explanation: 'it is alive, but did not say how it is' },
  draining: { tone: 'doubtful', serves: false, explanation: 'it takes no new connections; those that it has go on' },
  'older version': { tone: 'doubtful', serves: true, explanation: 'the node that was asked runs a newer one' },
  left: { tone: 'doubtful', serves: false, explanation: 'it was stopped, and took leave' },
  alive: { tone: 'good', serves: true, explanation: 'all is well' },
} as const satisfies Readonly<Record<string, StateMeaning>>

export type StateWord = keyof typeof HOST_STATES
const ORDER = Object.keys(HOST_STATES) as StateWord[]

export interface HostState extends StateMeaning {
  word: StateWord
  /** Names of the services that the state is about; else empty. */
  services: readonly string[]
  /** Details of this host: for how long, how much, why. May be empty. */
  details: string
}

/** A host with its states, the worst first. */
export type ToldHost = KnownHost & {
  states: readonly [HostState, ...HostState[]]
  /** Whether `load` is in requests. The queried node's load source decides that for all hosts. */
  isRequestScale: boolean
}

/** @param hosts all that there are: versions and ways are seen from the one that was asked */
export function toldHosts(hosts: readonly KnownHost[]): ToldHost[] {
  const asked = hosts.find(({ self }) => self)
  const version = asked?.own?.version ?? ''
  // A daemon that starts has no way to anybody yet.
  const hasWays = asked?.restarting !== true
  const isRequestScale = asked?.requests !== undefined
  return hosts.map((known) => {
    const host = { ...known, isRequestScale }
    const all = statesOf(host, version, hasWays).toSorted((a, b) => rankOf(a) - rankOf(b))
    const [first = stateOf('alive'), ...others] = all
    return { ...host, states: [first, ...others] }
  })
}

/** Rank of a state; 0 is the worst. */
export function rankOf({ word }: Pick<HostState, 'word'>): number {
  return ORDER.indexOf(word)
}

/** States in words: `alive`, `dead (daemon-only)`, `overloaded (load 1.31), partly refusing (tcp/80 refused for 12.0 s)` */
export function statesText({ states }: Pick<ToldHost, 'states'>): string {
  return states.map(({ word, details }) => (details === '' ? word : `${word} (${details})`)).join(', ')
}

export function isGone({ status }: Pick<PeerJson, 'status'>): boolean {
  return status === 'dead' || status === 'left'
}

/** Whether a load is above 1.00 as it is shown: 1.004 is `1.00`. */
export function isOverloaded(load: number): boolean {
  return Math.round(load * 100) > 100
}

type ScaledHost = Omit<ToldHost, 'states'>

/** Whether the displayed load means overload. Load source `requests` has no value at which a node is full. */
export function isAboveFull(host: ScaledHost): boolean {
  return !host.isRequestScale && !measuresRequests(host) && isOverloaded(host.load)
}

export function measuresRequests(host: KnownHost): boolean {
  return host.measuresRequests === true || host.own?.loadSource === 'requests'
}

/**
 * Hosts without dead namesakes: a host that was set up anew has another identity, and the old one is dead, but no
 * second host.
 */
export function withoutNamesakes<Host extends PeerJson>(hosts: readonly Host[]): Host[] {
  const living = new Set(hosts.filter((host) => !isGone(host)).map(({ name }) => name))
  return hosts.filter((host) => !isGone(host) || !living.has(host.name))
}

function stateOf(word: StateWord, details = '', services: readonly string[] = []): HostState {
  return { word, ...HOST_STATES[word], details, services }
}

function statesOf(host: ScaledHost, version: string, hasWays: boolean): HostState[] {
  const { status, own, silent } = host
  // Load and servers of a host that is away or on its way are not worth a word.
  if (status === 'dead') return [stateOf('dead', host.deadReason)]
  if (status === 'left') return [stateOf('left')]
  if (host.restarting === true) return [stateOf('restarting')]
  const states = status === 'suspect' ? [stateOf('suspect')] : []
  const ill = illness(host)
  if (host.draining) {
    // A server may well be stopped while its host is drained.
    const { drainingForMs = null } = host
    const since = drainingForMs === null ? [] : [`for ${duration(drainingForMs)}`]
    states.push(stateOf('draining', [...since, ...(ill === undefined ? [] : [ill.details])].join(', ')))
  } else if (ill !== undefined) states.push(ill)
  if (host.ejections !== undefined) {
    const details = host.ejections.map(({ service, family, stage }) => `${service} ${family}: ${stage}`)
    states.push({ ...stateOf('ejected', details.join(', ')), serves: host.eligible })
  }
  // A host that is drained gets nothing more.
  if (!host.draining) states.push(...overload(host))
  if (own) {
    if (own.steering === 'open') states.push(stateOf('steering open'))
    if (own.unsure) states.push(stateOf('unsure'))
    if (isOlder(own.version, version)) states.push(stateOf('older version', own.version))
  } else if (silent) states.push(silent === TOO_OLD ? stateOf('older version') : stateOf('no answer', silent))
  const isCutOff = hasWays && !host.self && !host.eligible && states.every(({ serves }) => serves)
  // A host that is cut off serves its own clients all the same.
  const hasClients = (host.ownAddresses?.length ?? 0) > 0
  return isCutOff ? [...states, { ...stateOf('cut off'), serves: hasClients }] : states
}

function overload(host: ScaledHost): HostState[] {
  const { load, own } = host
  if (own?.requests?.refusing === true) {
    const explanation = 'every node responds more slowly than load.refuseAboveMs, so excess new connections are refused'
    return [{ ...stateOf('overloaded', 'admission control'), explanation }]
  }
  if (isAboveFull(host)) return [stateOf('overloaded', `load ${load.toFixed(2)}`)]
  // The displayed load is an estimate here, so only the node itself knows whether it is full.
  if (!host.isRequestScale || measuresRequests(host) || typeof own?.overloadedForMs !== 'number') return []
  const explanation = 'its load is above 1.00 by its own load source'
  return [{ ...stateOf('overloaded', `by ${own.loadSource}`), explanation }]
}

function illness({ services }: KnownHost): HostState | undefined {
  const ill = services.filter(({ health }) => health !== 'healthy')
  if (ill.length === 0) return undefined
  const word = ill.every(({ health }) => health === 'refused') ? 'refusing' : 'failing'
  const details = ill.map((one) =>
    one.missing === true ? `has no ${one.service}` : `${one.service} ${serviceState(one).text}`,
  )
  return stateOf(
    ill.length === services.length ? word : `partly ${word}`,
    details.join(', '),
    ill.map(({ service }) => service),
  )
}

/** State in words: `healthy`, `not checked`, `refused for 12.0 s` */
export function serviceState({ health, sinceMs, checked = true }: ServiceFacts): { text: string; tone: Tone } {
  if (health === 'healthy') return { text: checked ? health : 'not checked', tone: 'good' }
  return { text: `${health}${sinceMs === null ? '' : ` for ${duration(sinceMs)}`}`, tone: 'bad' }
}

interface ServiceFacts {
  health: string
  sinceMs: number | null
  /** Whether the service has a check; without one it counts as healthy while somebody listens. */
  checked?: boolean
}

/**
 * Whether a version has a lower number or, of packages, an earlier day: `0.1.0+20261220.2d37f33`. Commits alone do not
 * say which of them is older.
 */
function isOlder(version: string, than: string): boolean {
  const [one, other] = [version, than].map((text) => {
    const parts = /^(\d+)\.(\d+)\.(\d+)(?:[^+]*\+(\d{8})\.)?/u.exec(text) ?? []
    return [1, 2, 3, 4].map((place) => Number(parts[place] ?? NaN))
  }) as [number[], number[]]
  const place = one.findIndex((part, at) => part !== other[at])
  return place !== -1 && one[place]! < other[place]!
}
