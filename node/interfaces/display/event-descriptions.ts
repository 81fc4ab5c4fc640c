/**
 * Short description and severity of each event type. docs/reference/events.md has details. This module does no I/O and
 * also runs in the browser.
 */
import { conditionType } from '../../base/conditions/table.ts'
import type { MergedEventJson } from '../../base/schema/cluster-api.ts'
import type { EventType } from '../../base/event-log.ts'
import { firstWord, type Severity } from '../../base/format.ts'

type EventFields = Pick<MergedEventJson, 'type' | 'why'>

export const EVENT_DESCRIPTIONS: Readonly<Record<EventType, { says: string; tone?: Exclude<Severity, 'good'> }>> = {
  'member-joined': { says: 'the reporting node saw a peer for the first time since its own start' },
  'member-alive': { says: 'a node is responding again' },
  'member-suspect': {
    says: 'a peer missed a gossip probe',
    tone: 'warning',
  },
  'member-dead': { says: 'the reporting node gets no gossip from a peer', tone: 'bad' },
  'member-restarting': { says: 'a daemon has announced a restart, and its peers wait for it' },
  'cut-off': { says: 'running nodes lost contact with each other', tone: 'bad' },
  reconnected: { says: 'nodes that had lost contact reach each other again' },
  'member-left': { says: 'a node shut down gracefully' },
  'member-forgotten': { says: 'a dead or stopped node was removed from the member list' },
  'member-recalled': { says: 'a removed node was restored to the member list' },
  'condition-raised': { says: 'the node detected a fault', tone: 'warning' },
  'condition-cleared': { says: 'a fault has ended' },
  stranger: { says: 'a peer with the wrong cluster key, or not in gossip.allow, tried to join', tone: 'warning' },
  twin: { says: 'two nodes have the same node id because an identity file was copied', tone: 'bad' },
  path: { says: 'the forwarding path between two nodes changed' },
  wireguard: { says: 'the WireGuard device, its key or its use has changed' },
  'reached-at': { says: 'the address at which peers reach this node changed' },
  claimed: { says: 'the node claimed a VIP' },
  released: { says: 'the node released a VIP' },
  announcer: { says: 'a VIP moved to another node' },
  'claim-refused': {
    says: 'the node did not claim an unowned VIP because another host may be using it',
    tone: 'warning',
  },
  'claim-doubted': { says: 'a node claims a VIP but does not respond on that address', tone: 'warning' },
  lapsed: { says: 'the node detected that it was isolated and stopped announcing its VIPs', tone: 'bad' },
  resumed: { says: 'the node resumed announcing its VIPs' },
  'address-conflict': { says: 'another machine is using a VIP', tone: 'bad' },
  moved: { says: 'a floating IP arrived at its new owner' },
  'move-failed': { says: 'the node could not move a floating IP', tone: 'warning' },
  names: { says: 'the DNS records were updated' },
  'handoff-begun': { says: 'a new VIP owner started syncing flows from its peers' },
  'handoff-ended': { says: 'a new VIP owner finished syncing flows' },
  'flow-disputed': { says: 'two nodes claim the same flows', tone: 'warning' },
  'flows-held': { says: 'packets for an unresponsive node are held instead of reset', tone: 'warning' },
  'flows-reset': {
    says: 'connections to a host that has rebooted or answers no probe were reset so that clients can reconnect',
    tone: 'bad',
  },
  started: { says: 'the daemon started serving' },
  draining: { says: 'the node stopped accepting new connections', tone: 'warning' },
  undrained: { says: 'the node accepts new connections again' },
  restarting: { says: 'the daemon is restarting; existing connections continue' },
  stopping: { says: 'the daemon is stopping' },
  reloaded: { says: 'the configuration was reloaded' },
  unsure: { says: 'the daemon stalled, so its cluster state may be stale', tone: 'warning' },
  resources: { says: 'the host is running out of a resource', tone: 'warning' },
  health: { says: 'the health of a backend server changed' },
  primary: { says: "a service's primary, active node or backups changed" },
  'split-brain': { says: 'several nodes pass the check of a single-primary service; DPR does no fencing', tone: 'bad' },
  ejected: { says: 'connections to a backend node fail, so new connections go to other nodes', tone: 'bad' },
  restored: { says: 'an ejected node was restored' },
  'load-source': { says: 'the load source changed, failed or recovered' },
  policy: { says: "the cluster's balancing policy was changed" },
  document: { says: 'the shared document changed' },
  ban: { says: 'clients were banned or unbanned on this node' },
}

/** Splits a health event such as `mail is failing: timed out` into the service and the text after "is". */
export function healthChangeOf({ type, why }: EventFields): { service: string; change: string } | undefined {
  const parts =
    type === 'health'
      ? /^(\S+(?: \(removed[ \d]*\))?) is ((?:healthy|failing|refused|not selected)\b.*)$/su.exec(why)
      : null
  return parts === null ? undefined : { service: parts[1]!, change: parts[2]! }
}

/** Whether an event is about a condition that an event of another type reports too. */
export function repeatsEvent({ type, why }: EventFields): boolean {
  return type.startsWith('condition-') && conditionType(firstWord(why).replace(':', ''))?.hasEvent === true
}

/** Returns the service whose health or roles an event is about. */
export function serviceOfEvent(event: EventFields): string | undefined {
  const { type, why } = event
  if (type !== 'primary' && type !== 'split-brain') return healthChangeOf(event)?.service
  return / single-primary service (\S+), /u.exec(why)?.[1] ?? firstWord(why)
}

/**
 * Returns an event as it is listed. The address of a health event moves into the text, because a node also checks its
 * own server for the addresses of other nodes, and those nodes are not the event's subject.
 */
export function listedEvent<Event extends EventFields & { address: string | null }>(event: Event): Event {
  const { type, address, why } = event
  return type === 'health' && address !== null ? { ...event, address: null, why: checkedText(why, address) } : event
}

/** Adds the checked addresses to the text of a health event. */
export function checkedText(why: string, addresses: string): string {
  return `${why} (local server, for connections to ${addresses})`
}

/** The text that begins a drain. Other `draining` events are warnings. */
export const DRAIN_BEGUN = /^drain requested/u

/** Returns an event's severity, or undefined for an informational event. */
export function severityOfEvent({ type, why }: EventFields): Exclude<Severity, 'good'> | undefined {
  if (type === 'draining' && DRAIN_BEGUN.test(why)) return undefined
  if (type === 'health' && why.endsWith('(while drained)')) return undefined
  // Skip the service's name, which may contain any word.
  if (type === 'health' && /failing|refused/u.test(healthChangeOf({ type, why })?.change ?? why)) return 'bad'
  if (type === 'primary') return / has no /u.test(why) ? 'bad' : / backup/u.test(why) ? 'warning' : undefined
  // A recovery has the same event type as the failure, but is only informational. It is recognized by its text, which
  // ends in "again".
  return why.endsWith('again') ? undefined : describeEventType(type)?.tone
}

/** Describes an event type. Returns undefined for a type that only a newer version knows. */
export function describeEventType(type: string): (typeof EVENT_DESCRIPTIONS)[EventType] | undefined {
  return Object.hasOwn(EVENT_DESCRIPTIONS, type) ? EVENT_DESCRIPTIONS[type as EventType] : undefined
}
