/** Turns membership events into log lines, event log entries and metrics. */
import type { Member, MembershipEvent, DeadReason, MemberStatus } from '../../../gossip/types.ts'
import type { RecordedEvent } from '../../base/event-log.ts'
import { memberAddress } from '../../base/config/placeholder.ts'
import type { Logger } from '../../base/log.ts'

/**
 * Logs one line per member change or rejected peer. Members removed by `dpr peers forget` are logged in more detail by
 * forgetting.ts.
 */
export function logMembershipEvent(log: Logger, event: MembershipEvent): void {
  switch (event.type) {
    case 'joined': {
      const { name, id, incarnation } = event.member.record
      log.info({ event: 'member-joined', member: name, id, incarnation }, `${name} joined`)
      break
    }
    case 'status': {
      const { record, status, deadReason } = event.member
      const { name, id, incarnation } = record
      log.info(
        { event: 'member-status', member: name, id, from: event.from, status, deadReason, incarnation },
        `${name}: ${status}`,
      )
      break
    }
    case 'forgotten':
      if (event.reason === 'dismissed') break
      log.info(
        { event: 'member-forgotten', member: event.name, id: event.id, reason: event.reason },
        `${event.name} was removed from the member list`,
      )
      break
    case 'stranger':
      log.warn({ event: 'stranger', address: event.address, reason: event.reason }, 'gossip connection rejected')
      break
    case 'twin':
      log.error({ event: 'twin', address: event.address }, 'duplicate node id: another node uses this identity')
      break
    case 'facts':
      log.debug({ event: 'member-facts', member: event.member.record.name }, 'member record changed')
      break
  }
}

/** Builds the event log entry. @returns undefined if the event is too frequent to log or is logged elsewhere */
export function eventLogEntry(event: MembershipEvent): RecordedEvent | undefined {
  if (event.type === 'facts') return undefined
  if (event.type === 'stranger') return { type: 'stranger', why: `${event.address}: ${event.reason}` }
  if (event.type === 'twin') return { type: 'twin', why: `another node at ${event.address} uses this node's identity` }
  if (event.type === 'forgotten') {
    if (event.reason === 'dismissed') return undefined
    const why =
      event.reason === 'long gone'
        ? 'expired after being dead or departed for a long time'
        : 'is no longer on the allow-list'
    return { type: 'member-forgotten', member: event.name, why: `${event.name} (${event.id}) ${why}` }
  }
  const { member } = event
  const { name } = member.record
  if (event.type === 'joined') return { type: 'member-joined', member: name, why: joinedWhy(member) }
  return { type: `member-${member.status}`, member: name, why: statusWhy(member, event.from) }
}

function joinedWhy({ record, status }: Member): string {
  const where = `at ${memberAddress(record)}, version ${record.software}`
  return status === 'alive' ? where : `${where}, already ${status} when first seen`
}

function statusWhy({ record, status, deadReason }: Member, from: Member['status']): string {
  if (status === 'alive') return from === 'suspect' ? 'refuted the suspicion' : `rejoined (previous status: ${from})`
  if (status === 'suspect') return 'not responding to probes'
  // `draining` alone does not prove a drain: a member that aborted its startup also sets it. Such a member is
  // recognized by its nonzero restart lease.
  const isAfterDrain = record.draining && record.restartLeaseMs === 0
  if (status === 'left') return `left gracefully${isAfterDrain ? ' after draining' : ''}`
  if (deadReason === 'daemon-only' && record.restartLeaseMs > 0) return 'the daemon is restarting; the host is up'
  return deadReason === 'daemon-only'
    ? 'gossip port refuses connections: the host is up but the daemon is not running'
    : `no response before the timeout (previous status: ${from})`
}

export type MemberChange = 'joined' | 'alive' | 'suspect' | 'dead' | 'left' | 'facts' | 'forgotten'

/** Counts of membership events since startup, by type. */
export class MemberCounts {
  readonly changes: Record<MemberChange, number> = {
    joined: 0,
    alive: 0,
    suspect: 0,
    dead: 0,
    left: 0,
    facts: 0,
    forgotten: 0,
  }
  readonly deaths: Record<DeadReason, number> = { 'daemon-only': 0, silent: 0 }
  /** Rejected connections. Only those reported within the rate limit are counted. */
  unknownPeers = 0
  /** Reports of another node with this node's identity. */
  duplicateIds = 0

  note(event: MembershipEvent): void {
    switch (event.type) {
      case 'joined':
      case 'facts':
      case 'forgotten':
        this.changes[event.type]++
        break
      case 'status':
        this.changes[event.member.status]++
        if (event.member.deadReason !== undefined) this.deaths[event.member.deadReason]++
        break
      case 'stranger':
        this.unknownPeers++
        break
      case 'twin':
        this.duplicateIds++
        break
    }
  }
}

export function countStatuses(statuses: readonly MemberStatus[]): Record<MemberStatus, number> {
  const counts = { alive: 0, suspect: 0, dead: 0, left: 0 }
  for (const status of statuses) counts[status]++
  return counts
}
