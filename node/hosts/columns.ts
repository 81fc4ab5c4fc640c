/**
 * Columns of tables about hosts: one list for `dpr peers`, `dpr status --cluster`, `dpr top` and the console. Each of
 * these chooses some columns and draws them in its own way. Pure, and run by browsers as well.
 */
import type { RatesJson } from '../api/control-api.ts'
import { shortCount, duration, type Tone } from '../words.ts'
import { newPerSecond, sentFlows, sentText } from './figures.ts'
import { hasRequests, meanCount, requestsOf, responseTime, slowestMs } from './requests.ts'
import { isAboveFull, isGone, measuresRequests, rankOf, type KnownHost, statesText, type ToldHost } from './states.ts'

export interface HostColumn {
  /** Title of the column; terminals write it in capitals. */
  title: string
  /** Whether the cells stand at the right of the column, digit below digit. */
  isNumber?: true
  /** Value that hosts are sorted by: texts from A on, numbers from the highest on. */
  value: (host: ToldHost) => string | number
  /** Text that is shown; `-` where there is nothing to say. */
  words: (host: ToldHost) => string
  /** Tone of the words, where they say more than a fact. */
  tone?: (host: ToldHost) => Tone | undefined
}

const NONE = '-'
/** Largest number of hosts that are named in the list of those to whom one sends flows. */
const SENT_MAX = 3

const STATUS = {
  title: 'Status',
  // The worst status comes first.
  value: ({ states }: ToldHost) => -rankOf(states[0]),
  tone: ({ states }: ToldHost) => states[0].tone,
}

export const HOST_COLUMNS = {
  host: { title: 'Host', value: ({ name }) => name, words: ({ name }) => name },
  /** Name of the host, where the others are told apart from the node that is asked. */
  member: {
    title: 'Host',
    value: ({ name }) => name,
    words: ({ name, self }) => (self ? `${name} (this node)` : name),
  },
  /** The worst state in a word. */
  status: { ...STATUS, words: ({ states }) => states[0].word },
  /** All states, with what there is to say of them. */
  states: { ...STATUS, words: statesText },
  load: {
    title: 'Load',
    isNumber: true,
    // Loads are sorted as they are shown: what looks the same keeps its place.
    value: (host) => (isGone(host) ? -1 : Math.round(host.load * 100)),
    words: (host) =>
      isGone(host) ? NONE : `${host.isRequestScale && !measuresRequests(host) ? '~' : ''}${host.load.toFixed(2)}`,
    tone: (host) => (!isGone(host) && isAboveFull(host) ? 'doubtful' : undefined),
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
    title: 'Sent on',
    value: sentFlows,
    words: ({ own }) => sentText(own?.sent ?? [], SENT_MAX) || NONE,
  },
  new: number('New/s', ({ perSecond }) => (perSecond ? newPerSecond(perSecond) : undefined)),
  packets: rate('Packets/s', 'packets'),
  drops: { ...rate('Drops/s', 'dropped'), tone: ({ perSecond }) => (perSecond?.dropped ? 'doubtful' : undefined) },
  dropped: number('Dropped', ({ own }) => own?.counters.dropped),
  announces: {
    title: 'Announces',
    value: (host) => announced(host).length,
    words: (host) => announced(host).join(', ') || NONE,
  },
  up: {
    title: 'Up',
    isNumber: true,
    value: ({ own }) => own?.uptimeMs ?? -1,
    words: ({ own }) => (own ? duration(own.uptimeMs) : NONE),
  },
  version: {
    title: 'Version',
    value: ({ own }) => own?.version ?? '',
    words: ({ own }) => own?.version ?? NONE,
  },
  warnings: number('Warnings', ({ own }) => own?.warnings.length),
  address: { title: 'Address', value: ({ address }) => address, words: ({ address }) => address },
  // These columns say what the node that is asked has to do with the host.
  fromHere: number('From here', ({ flows }) => flows),
  mode: {
    title: 'Mode',
    value: ({ mode }) => mode ?? '',
    words: ({ mode, encrypted, tunnelPort }) => {
      if (mode === null) return NONE
      return `${mode}${encrypted ? ' in WireGuard' : tunnelPort === undefined ? '' : ' in UDP'}`
    },
  },
  eligible: {
    title: 'New flows',
    value: ({ eligible }) => Number(eligible),
    words: ({ eligible }) => (eligible ? 'yes' : 'no'),
  },
  homes: {
    title: 'Homes',
    value: ({ homes }) => homes.length,
    words: ({ homes }) => homes.join(', ') || NONE,
  },
  report: {
    title: 'Report',
    isNumber: true,
    value: ({ reportAgeMs }) => reportAgeMs,
    words: ({ self, reportAgeMs }) => (self ? NONE : `${duration(reportAgeMs)} ago`),
  },
} as const satisfies Readonly<Record<string, HostColumn>>

export type HostColumnName = keyof typeof HOST_COLUMNS

const REQUEST_COLUMNS: ReadonlySet<string> = new Set<HostColumnName>(['requests', 'mean', 'p50', 'p99', 'capacity'])

/** Leaves out the request columns unless a node has request figures. */
export function columnsFor<Name extends string>(names: readonly Name[], hosts: readonly KnownHost[]): readonly Name[] {
  return hasRequests(hosts) ? names : names.filter((name) => !REQUEST_COLUMNS.has(name))
}

/** @param read undefined: it is not known */
function number(title: string, read: (host: ToldHost) => number | undefined, format = shortCount): HostColumn {
  return {
    title,
    isNumber: true,
    value: (host) => read(host) ?? -1,
    words(host) {
      const value = read(host)
      return value === undefined ? NONE : format(value)
    },
  }
}

/**
 * Addresses that a host announces, by its own account, or by what the node that is asked has heard: then with the epoch
 * of each claim.
 */
function announced(host: ToldHost): readonly string[] {
  if (host.own) return host.own.announces
  // The record of a host that is gone may still say what it announced when it was there.
  if (isGone(host)) return []
  const claims = host.announces.map(({ address, epoch }) => `${address} (epoch ${epoch})`)
  const routed = (host.anycast ?? []).map((address) => `${address} (anycast)`)
  return [...claims, ...routed, ...(host.ownAddresses ?? []).map((address) => `${address} (its own)`)]
}

function rate(title: string, name: keyof RatesJson): HostColumn {
  return number(title, ({ perSecond }) => perSecond?.[name])
}
