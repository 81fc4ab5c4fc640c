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
import { checkedText, DRAIN_BEGUN, healthChangeOf, repeatsEvent, severityOfEvent } from './event-descriptions.ts'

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
  'cut-off': 'down',
  'member-alive': 'up',
  reconnected: 'up',
  'member-joined': 'up',
  started: 'up',
  restarting: 'restart',
  'member-restarting': 'restart',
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
/** Types of events that follow from the transition of the member that they name. */
const CONSEQUENCES: ReadonlySet<string> = new Set(['path', 'flows-held', 'flows-reset'])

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
    if (isFirstOwner(event, events) || repeatsEvent(event)) continue
    const turn = transitionOf(event)
    const host = turn && (isDiscovery(event, events) ? event.host : subjectOf(event))
    const recent = drafts.filter((one) => event.at - one.events.at(-1)!.at <= PAUSE_MS)
    // Only the latest summary of a node can continue, so that the list ends with the node's current state.
    const latest = recent.findLast((one) => one.host === host)
    const draft =
      turn === undefined
        ? recent.findLast((one) => belongsTo(one, event))
        : latest && continues(latest, turn, event)
          ? latest
          : undefined
    if (draft === undefined)
      drafts.push({ host, turn, addresses: new Set(event.address === null ? [] : [event.address]), events: [event] })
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

function reportersOf({ host, also }: MergedEventJson): string[] {
  return [host, ...also]
}

function transitionOf({ type, member, why }: MergedEventJson): Transition | undefined {
  // A partition without a single minority node is no transition of one node.
  if ((type === 'cut-off' || type === 'reconnected') && member === null) return undefined
  return type === 'draining' && !DRAIN_BEGUN.test(why) ? undefined : TRANSITIONS[type]
}

/**
 * Whether a `member-joined` event only means that a starting node has met an existing member. Both nodes may log a join
 * of the other, and the newcomer is the one that started later.
 */
function isDiscovery(join: MergedEventJson, events: readonly MergedEventJson[]): boolean {
  if (join.type !== 'member-joined') return false
  const isNear = (at: number): boolean => Math.abs(at - join.at) <= PAUSE_MS
  const near = events.filter(({ at }) => isNear(at))
  const isBack = (name: string): boolean => near.some(({ type, member }) => type === 'member-alive' && member === name)
  // Gossip begins before `started` is logged, so a daemon's first event also marks a start.
  const starts = events.filter(({ type, seq, at }) => (type === 'started' || seq === 1) && at <= join.at + PAUSE_MS)
  const startOf = (name: string): number | undefined => starts.findLast(({ host }) => host === name)?.at
  const peer = subjectOf(join)
  const peerStart = startOf(peer)
  const seenByPeer = near.filter((one) => one.type === 'member-joined' && reportersOf(one).includes(peer))
  return reportersOf(join).every((reporter) => {
    const start = startOf(reporter)
    if (start === undefined) return false
    if (peerStart !== undefined && !isBack(peer)) return start >= peerStart
    // The peer is no newcomer, or its events are missing. Check that the reporter is arriving.
    return isNear(start) || isBack(reporter) || seenByPeer.some(({ member }) => member === reporter)
  })
}

/** Whether an event only means that a starting daemon has learned who owns a VIP. */
function isFirstOwner({ type, host, also, seq, at }: MergedEventJson, events: readonly MergedEventJson[]): boolean {
  const isStart = (one: MergedEventJson): boolean =>
    one.type === 'started' && one.host === host && one.seq > seq && one.at >= at && one.at - at <= PAUSE_MS
  return type === 'announcer' && also.length === 0 && events.some(isStart)
}

/** Whether a transition of a node is part of the node's latest summary. */
function continues({ turn, events }: Draft, next: Transition, event: MergedEventJson): boolean {
  const has = (type: string): boolean => events.some((one) => one.type === type)
  // A node logs each of its own transitions once, and a restart ends with the start.
  if ((event.member === null && has(event.type)) || (next === 'down' && has('started'))) return false
  return next === turn || FOLLOW_UPS[turn!]?.includes(next) === true
}

/** Whether an event that is no transition is part of a summary. */
function belongsTo({ host, turn, addresses, events }: Draft, event: MergedEventJson): boolean {
  const [first] = events
  if (event.type === 'health') return first!.type === 'health' && isSameHealthChange(events, event)
  if (OF_ADDRESSES.has(event.type)) {
    // A node that is going away gains no VIP by that, so it has returned.
    if (turn !== undefined && DEPARTURES.has(turn) && newOwnerOf(event) === host) return false
    if (event.address !== null && addresses.has(event.address))
      return OF_ADDRESSES.has(first!.type) || turn !== undefined
    return host !== undefined && isNamed(host, event)
  }
  if (turn !== undefined) {
    // A starting node logs its first path to each peer. Later path events read `mac → closed: …`.
    const isFirstPath = event.type === 'path' && !event.why.includes('→')
    if (isFirstPath && event.host === host) return turn === 'up' || turn === 'restart'
    const staysUp = turn === 'up' || turn === 'drain' || turn === 'undrain'
    return event.member === host && CONSEQUENCES.has(event.type) && !(staysUp && event.why.includes('→ closed'))
  }
  const isRepeated = events.some((one) => one.address === event.address && reportersOf(one).includes(event.host))
  return !isRepeated && event.type === first!.type && event.why === first!.why && event.member === first!.member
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
  const nodes = new Set(events.flatMap((event) => (event.member === null ? reportersOf(event) : event.member)))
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
  const others = events.flatMap((event) => [...reportersOf(event), ...(event.member === null ? [] : [event.member])])
  return {
    at: first!.at,
    text: textOf(draft),
    tone: tones.includes('bad') ? 'bad' : tones.includes('warning') ? 'warning' : undefined,
    hosts: [...new Set(host === undefined ? others : [host, ...others])],
    events,
  }
}

function textOf(draft: Draft): string {
  const { host, turn, addresses, events } = draft
  if (events[0]!.type === 'health') return healthText(draft)
  const moves = movesOf(events, host)
  if (host !== undefined && turn !== undefined) return [transitionText(host, turn, events), ...moves].join('; ')
  if (moves.length > 0) return moves.join('; ')
  const { type, member, why } = events[0]!
  if (type === 'cut-off' || type === 'reconnected') return why
  const about = [member, addresses.size > 0 ? someOf([...addresses], 2) : null].filter((one) => one !== null)
  return `${about.length > 0 ? about.join(' ') : someOf([...new Set(events.flatMap(reportersOf))])}: ${why}`
}

function transitionText(host: string, turn: Transition, events: readonly MergedEventJson[]): string {
  const has = (type: string): boolean => events.some((event) => event.type === type && subjectOf(event) === host)
  const merged = events.find(({ type }) => type === 'cut-off' || type === 'reconnected')
  if (merged !== undefined && turn !== 'restart') return merged.why
  switch (turn) {
    case 'down': {
      // The reporting nodes may be the ones that are cut off.
      const type = has('member-dead') ? 'member-dead' : 'member-suspect'
      const reporters = new Set(events.flatMap((event) => (event.type === type ? reportersOf(event) : [])))
      return `${someOf([...reporters].toSorted())} ${has('member-dead') ? 'lost contact with' : 'missed a reply from'} ${host}`
    }
    case 'up':
      return has('member-alive') ? `${host} is back` : has('member-joined') ? `${host} joined` : `${host} started`
    case 'restart':
      if (has('started') || has('member-alive')) return `${host} was restarted`
      return has('member-dead') ? `${host} has not returned from its restart` : `${host} is restarting`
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
