/**
 * Groups related events into one-sentence summaries. A drain, node failure or VIP failover makes every node log several
 * events, but is shown as a single line. This module does no I/O and also runs in the browser.
 *
 *   draining          h1            ┐
 *   handoff-begun     10.1.0.101 h2 │
 *   claimed           10.1.0.101 h2 ├─▶ h1 was drained; h2 now owns 10.1.0.101
 *   released          10.1.0.101 h1 │
 *   `announcer`       10.1.0.101 h3 ┘
 */
import type { MergedEventJson } from '../../base/schema/cluster-api.ts'
import { someOf, type Severity } from '../../base/format.ts'
import { checkedText, healthChangeOf, severityOfEvent } from './event-descriptions.ts'

export interface EventSummary {
  /** Time of the first event, in Unix milliseconds. */
  at: number
  text: string
  /** Highest severity among the events; undefined if all are informational. */
  tone: Exclude<Severity, 'good'> | undefined
  /** Nodes that the events are about, and nodes that reported them. */
  hosts: readonly string[]
  /** The summarized events, oldest first. */
  events: readonly MergedEventJson[]
}

/** Maximum gap between two events of the same summary. */
const PAUSE_MS = 10_000

/** A lifecycle transition of a node. */
type Transition = 'down' | 'up' | 'restart' | 'stop' | 'drain' | 'undrain'

const TRANSITIONS: Readonly<Record<string, Transition>> = {
  'member-suspect': 'down',
  'member-dead': 'down',
  'member-alive': 'up',
  'member-joined': 'up',
  started: 'up',
  restarting: 'restart',
  stopping: 'stop',
  'member-left': 'stop',
  draining: 'drain',
  undrained: 'undrain',
}
/** For each transition, the other transitions that may follow it within the same summary. */
const FOLLOW_UPS: Partial<Record<Transition, readonly Transition[]>> = { restart: ['down', 'up'], stop: ['down'] }
const DEPARTURES: ReadonlySet<Transition> = new Set(['down', 'stop', 'drain'])
/**
 * Types of VIP events. Such an event is added to the summary of a node's transition (a drain, for example) only if the
 * event mentions that node.
 */
const OF_ADDRESSES: ReadonlySet<string> = new Set([
  'claimed',
  'released',
  'announcer',
  'handoff-begun',
  'handoff-ended',
])

interface Draft {
  /** The node that made the transition; undefined for a VIP move or any other event. */
  host: string | undefined
  turn: Transition | undefined
  addresses: Set<string>
  events: MergedEventJson[]
}

/** Summarizes events. Both the input and the result are ordered oldest first. */
export function eventSummariesOf(events: readonly MergedEventJson[]): EventSummary[] {
  const drafts: Draft[] = []
  for (const event of events) {
    const draft = drafts.findLast((one) => event.at - one.events.at(-1)!.at <= PAUSE_MS && belongsTo(one, event))
    if (draft === undefined) drafts.push(beginning(event))
    else {
      draft.events.push(event)
      if (event.address !== null) draft.addresses.add(event.address)
    }
  }
  return drafts.map(summarize)
}

/** The node that an event is about: the named member, or else the reporting node. */
function subjectOf({ member, host }: MergedEventJson): string {
  return member ?? host
}

function beginning(event: MergedEventJson): Draft {
  const turn = TRANSITIONS[event.type]
  return {
    host: turn && subjectOf(event),
    turn,
    addresses: new Set(event.address === null ? [] : [event.address]),
    events: [event],
  }
}

function belongsTo({ host, turn, addresses, events }: Draft, event: MergedEventJson): boolean {
  const [first] = events
  if (event.type === 'health') return first!.type === 'health' && isSameHealthChange(events, event)
  const next = TRANSITIONS[event.type]
  if (next !== undefined) {
    return (
      turn !== undefined && host === subjectOf(event) && (next === turn || FOLLOW_UPS[turn]?.includes(next) === true)
    )
  }
  if (OF_ADDRESSES.has(event.type)) {
    // A node that is going away gains no VIP by that, so it has returned.
    if (turn !== undefined && DEPARTURES.has(turn) && newOwnerOf(event) === host) return false
    if (event.address !== null && addresses.has(event.address))
      return OF_ADDRESSES.has(first!.type) || turn !== undefined
    return host !== undefined && isNamed(host, event)
  }
  // Add any other event about the same node, such as a path event after the node came back, or a flow event after it
  // went down.
  if (host !== undefined && event.member === host) return true
  return event.type === first!.type && event.why === first!.why && event.member === first!.member
}

/** Whether the events and one more report the same change: of one service on any nodes, or of any services on one node. */
function isSameHealthChange(events: readonly MergedEventJson[], event: MergedEventJson): boolean {
  const isSameNode = (one: MergedEventJson): boolean => subjectOf(one) === subjectOf(event)
  // A repeated change follows an opposite one, so it must come later in the list.
  if (events.some((one) => isSameNode(one) && one.why === event.why && one.address === event.address)) return false
  if (events.every(({ why }) => why === event.why)) return true
  const change = healthChangeOf(event)?.change
  return change !== undefined && change === healthChangeOf(events[0]!)?.change && events.every(isSameNode)
}

/** Formats `h1, h2: tcp/443 is failing: status 502`. Addresses differ by node, so several nodes get none. */
function healthText({ events, addresses }: Draft): string {
  const nodes = new Set(events.flatMap((event) => (event.member === null ? [event.host, ...event.also] : event.member)))
  const services = [...new Set(events.flatMap((event) => healthChangeOf(event)?.service ?? []))]
  const first = events[0]!
  const what = services.length > 1 ? `${someOf(services)} are ${healthChangeOf(first)!.change}` : first.why
  const hasAddresses = nodes.size === 1 && addresses.size > 0
  return `${someOf([...nodes])}: ${hasAddresses ? checkedText(what, someOf([...addresses], 2)) : what}`
}

/** Whether a VIP event mentions a node, either as the old or new owner or in the event text. */
function isNamed(name: string, { type, host, member, why }: MergedEventJson): boolean {
  // The reporting node is involved in the event, except for `announcer` events, which every node also reports for other
  // nodes' VIPs.
  const isOwn = type !== 'announcer' && host === name
  return isOwn || member === name || why.split(/[^\w.-]+/u).includes(name)
}

function summarize(draft: Draft): EventSummary {
  const { events, host } = draft
  const [first] = events
  const tones = events.map(severityOfEvent)
  const others = events.flatMap((event) => [
    event.host,
    ...event.also,
    ...(event.member === null ? [] : [event.member]),
  ])
  return {
    at: first!.at,
    text: textOf(draft),
    tone: tones.includes('bad') ? 'bad' : tones.includes('warning') ? 'warning' : undefined,
    hosts: [...new Set(host === undefined ? others : [host, ...others])],
    events,
  }
}

function textOf(draft: Draft): string {
  const { host, turn, events } = draft
  if (events[0]!.type === 'health') return healthText(draft)
  const moves = movesOf(events, host)
  if (host !== undefined && turn !== undefined) return [transitionText(host, turn, events), ...moves].join('; ')
  if (moves.length > 0) return moves.join('; ')
  const { member, address, why, host: reporter, also } = events[0]!
  const about = [member, address].filter((one) => one !== null)
  return `${about.length > 0 ? about.join(' ') : someOf([reporter, ...also])}: ${why}`
}

function transitionText(host: string, turn: Transition, events: readonly MergedEventJson[]): string {
  const has = (type: string): boolean => events.some((event) => event.type === type)
  switch (turn) {
    case 'down':
      return has('member-dead') ? `${host} is dead` : `${host} was briefly unresponsive`
    case 'up':
      return has('member-alive') ? `${host} is back up` : has('member-joined') ? `${host} joined` : `${host} started`
    case 'restart':
      return has('started') || has('member-alive') ? `${host} was restarted` : `${host} is restarting`
    case 'stop':
      return `${host} was stopped`
    case 'drain':
      return `${host} was drained`
    case 'undrain':
  }
  return `${host} accepts new connections again`
}

function newOwnerOf({ type, host, member }: MergedEventJson): string | undefined {
  if (type === 'claimed') return host
  return type === 'announcer' ? (member ?? undefined) : undefined
}

/**
 * Returns a clause such as `h2 now owns 10.1.0.101` for each node that gained VIPs.
 * @param named the node that the summary has already named. Its clause comes first, and says "it"
 */
function movesOf(events: readonly MergedEventJson[], named: string | undefined): string[] {
  const holders = new Map<string, string>()
  for (const event of events) {
    const holder = newOwnerOf(event)
    if (event.address !== null && holder !== undefined) holders.set(event.address, holder)
  }
  const groups = [...Map.groupBy(holders, ([, holder]) => holder)]
  return groups
    .toSorted(([a], [b]) => Number(b === named) - Number(a === named))
    .map(
      ([holder, some]) =>
        `${holder === named ? 'it' : holder} now owns ${someOf(
          some.map(([address]) => address),
          2,
        )}`,
    )
}
