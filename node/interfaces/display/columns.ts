/**
 * Column definitions for the node tables in `dpr peers`, `dpr status --cluster`, `dpr top` and the console. Each view
 * selects its own columns and renders them itself. This module does no I/O and also runs in the browser.
 */
import type { RatesJson } from '../../base/schema/cluster-api.ts'
import { shortCount, duration, someOf, type Severity } from '../../base/format.ts'
import { newPerSecond, sentFlows, sentText } from './stats.ts'
import { nodeRolesText } from '../../base/role-texts.ts'
import { hasRequests, meanCount, requestsOf, responseTime, slowestMs } from './requests.ts'
import {
  isAboveFull,
  isGone,
  measuresRequests,
  rankOf,
  type KnownHost,
  statesText,
  type HostWithStates,
} from './states.ts'

export interface HostColumn {
  /** Column title. Terminals print it in upper case. */
  title: string
  /** Numeric columns are right-aligned. */
  isNumber?: true
  /** Sort key. Strings sort in ascending order, numbers in descending order. */
  value: (host: HostWithStates) => string | number
  /** Cell text, or `-` if there is no value. */
  text: (host: HostWithStates) => string
  /** Severity that determines the cell's color, if any. */
  tone?: (host: HostWithStates) => Severity | undefined
}

/** Maximum number of VIPs in a cell. */
const VIPS_MAX = 8
const NONE = '-'
/** Maximum number of backend nodes listed in the "Redirected" column. */
const SENT_MAX = 3

const STATUS = {
  title: 'Status',
  // Sort the most severe status first.
  value: ({ states }: HostWithStates) => -rankOf(states[0]),
  tone: ({ states }: HostWithStates) => states[0].tone,
}

export const HOST_COLUMNS = {
  host: { title: 'Node', value: ({ name }) => name, text: ({ name }) => name },
  /** Node name, with a marker on the queried node. */
  member: {
    title: 'Node',
    value: ({ name }) => name,
    text: ({ name, self }) => (self ? `${name} (this node)` : name),
  },
  /** The most severe state only. */
  status: { ...STATUS, text: ({ states }) => states[0].word },
  /** All states, with details. */
  states: { ...STATUS, text: statesText },
  role: {
    title: 'Role',
    value: ({ services }) => nodeRolesText(services),
    text: ({ services }) => nodeRolesText(services) || NONE,
  },
  load: {
    title: 'Load',
    isNumber: true,
    // Sort by the rounded value, so that rows with the same displayed load do not swap places.
    value: (host) => (isGone(host) ? -1 : Math.round(host.load * 100)),
    text: (host) =>
      isGone(host) ? NONE : `${host.isRequestScale && !measuresRequests(host) ? '~' : ''}${host.load.toFixed(2)}`,
    tone: (host) => (!isGone(host) && isAboveFull(host) ? 'warning' : undefined),
  },
  requests: number('In flight', (host) => requestsOf(host)?.inFlight, meanCount),
  mean: number('Mean time', (host) => requestsOf(host)?.meanMs ?? undefined, responseTime),
  p50: number('p50', (host) => slowestMs(host, 'p50Ms'), responseTime),
  p99: number('p99', (host) => slowestMs(host, 'p99Ms'), responseTime),
  capacity: number(
    'Capacity',
    (host) => requestsOf(host)?.capacity,
    (value) => value.toFixed(2),
  ),
  flows: number('Flows', ({ own }) => own?.activeFlows),
  sent: {
    title: 'Redirected',
    value: sentFlows,
    text: ({ own }) => sentText(own?.sent ?? [], SENT_MAX) || NONE,
  },
  new: number('New/s', ({ perSecond }) => (perSecond ? newPerSecond(perSecond) : undefined)),
  packets: rate('Packets/s', 'packets'),
  drops: { ...rate('Drops/s', 'dropped'), tone: ({ perSecond }) => (perSecond?.dropped ? 'warning' : undefined) },
  dropped: number('Dropped', ({ own }) => own?.counters.dropped),
  announces: {
    title: 'Announces',
    value: (host) => announced(host).length,
    text: (host) => someOf(announced(host), VIPS_MAX) || NONE,
  },
  up: {
    title: 'Uptime',
    isNumber: true,
    value: ({ own }) => own?.uptimeMs ?? -1,
    text: ({ own }) => (own ? duration(own.uptimeMs) : NONE),
  },
  version: {
    title: 'Version',
    value: ({ own }) => own?.version ?? '',
    text: ({ own }) => own?.version ?? NONE,
  },
  warnings: number('Warnings', ({ own }) => own?.warnings.length),
  address: { title: 'Address', value: ({ address }) => address, text: ({ address }) => address },
  labels: { title: 'Labels', value: labelsText, text: (host) => labelsText(host) || NONE },
  // The following columns show each peer from the queried node's point of view.
  fromHere: number('Flows sent', ({ flows }) => flows),
  mode: {
    title: 'Mode',
    value: ({ mode }) => mode ?? '',
    text: ({ mode, encrypted, tunnelPort }) => {
      if (mode === null) return NONE
      return `${mode}${encrypted ? ' in WireGuard' : tunnelPort === undefined ? '' : ' in UDP'}`
    },
  },
  eligible: {
    title: 'Eligible',
    value: ({ eligible }) => Number(eligible),
    text: ({ eligible }) => (eligible ? 'yes' : 'no'),
  },
  homes: {
    title: 'Preferred VIPs',
    value: ({ homes }) => homes.length,
    text: ({ homes }) => someOf(homes, VIPS_MAX) || NONE,
  },
  report: {
    title: 'Updated',
    isNumber: true,
    value: ({ reportAgeMs }) => reportAgeMs,
    text: ({ self, reportAgeMs }) => (self ? NONE : `${duration(reportAgeMs)} ago`),
  },
} as const satisfies Readonly<Record<string, HostColumn>>

export type HostColumnName = keyof typeof HOST_COLUMNS

/** The sortable columns that `dpr top` and the console have in common, in display order. */
export const MAIN_COLUMNS = [
  'host',
  'status',
  'load',
  'requests',
  'p50',
  'p99',
  'capacity',
  'flows',
  'sent',
  'new',
  'packets',
] as const satisfies readonly HostColumnName[]

const REQUEST_COLUMNS: ReadonlySet<string> = new Set<HostColumnName>(['requests', 'mean', 'p50', 'p99', 'capacity'])

/** Omits the columns for request statistics, labels and roles if no node has any. */
export function columnsFor<Name extends string>(names: readonly Name[], hosts: readonly KnownHost[]): readonly Name[] {
  return names.filter((name) => {
    if (name === 'labels') return hosts.some(({ labels }) => labels !== undefined)
    if (name === 'role') return hosts.some(({ services }) => nodeRolesText(services) !== '')
    return !REQUEST_COLUMNS.has(name) || hasRequests(hosts)
  })
}

/** Formats a node's labels: `role=mail, zone=a` */
export function labelsText({ labels = {} }: KnownHost): string {
  return Object.entries(labels)
    .map(([key, value]) => `${key}=${value}`)
    .join(', ')
}

/** @param read returns undefined if the value is unknown */
function number(title: string, read: (host: HostWithStates) => number | undefined, format = shortCount): HostColumn {
  return {
    title,
    isNumber: true,
    value: (host) => read(host) ?? -1,
    text(host) {
      const value = read(host)
      return value === undefined ? NONE : format(value)
    },
  }
}

/**
 * Lists the addresses that a node announces. Uses the node's status report if available. Otherwise uses the VIP claims
 * that the node has gossiped, and shows the epoch of each claim.
 */
function announced(host: HostWithStates): readonly string[] {
  if (host.own) return host.own.announces
  // The gossip record of a node that is dead or has left may still contain its old claims.
  if (isGone(host)) return []
  const claims = host.announces.map(({ address, epoch }) => `${address} (epoch ${epoch})`)
  const routed = (host.anycast ?? []).map((address) => `${address} (anycast)`)
  return [...claims, ...routed, ...(host.ownAddresses ?? []).map((address) => `${address} (node IP)`)]
}

function rate(title: string, name: keyof RatesJson): HostColumn {
  return number(title, ({ perSecond }) => perSecond?.[name])
}
