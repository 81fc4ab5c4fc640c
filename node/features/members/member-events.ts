/** Turns membership events into log lines, event log entries and metrics. */
import type { Member, MembershipEvent, DeadReason, MemberStatus } from '../../../gossip/types.ts'
import type { EventLog } from '../../base/event-log.ts'
import { memberAddress } from '../../base/config/placeholder.ts'
import { duration } from '../../base/format.ts'
import type { Logger } from '../../base/log.ts'

/**
 * Reports member changes and rejected peers. Gossip declares a restarting peer suspect and dead like any other, which is
 * reported only if its restart lease expires. forgetting.ts reports the members that `dpr peers forget` removes.
 */
export class MemberLog {
  readonly #log: Logger
  readonly #eventLog: Pick<EventLog, 'note'>
  /** The peers that are away for a restart, by id, each with its latest state. */
  readonly #restarting = new Map<string, { member: Member; timer: NodeJS.Timeout }>()

  constructor(log: Logger, eventLog: Pick<EventLog, 'note'>) {
    this.#log = log
    this.#eventLog = eventLog
  }

  note(event: MembershipEvent): void {
    switch (event.type) {
      case 'joined':
        return this.#joined(event.member)
      case 'status':
        return this.#changed(event.member, event.from)
      case 'forgotten': {
        const { name, id, reason } = event
        this.#endRestart(id)
        if (reason === 'dismissed') return
        this.#log.info(
          { event: 'member-forgotten', member: name, id, reason },
          `${name} was removed from the member list`,
        )
        const why = reason === 'long gone' ? 'expired after a long absence' : 'is no longer on the allow-list'
        return this.#eventLog.note({ type: 'member-forgotten', member: name, why: `${name} (${id}) ${why}` })
      }
      case 'stranger':
        this.#log.warn(
          { event: 'stranger', address: event.address, reason: event.reason },
          'gossip connection rejected',
        )
        return this.#eventLog.note({ type: 'stranger', why: `${event.address}: ${event.reason}` })
      case 'twin':
        this.#log.error({ event: 'twin', address: event.address }, 'duplicate node id: another node uses this identity')
        return this.#eventLog.note({ type: 'twin', why: `another node at ${event.address} uses this node's identity` })
      case 'facts':
        return this.#log.debug({ event: 'member-facts', member: event.member.record.name }, 'member record changed')
    }
  }

  stop(): void {
    for (const id of this.#restarting.keys()) this.#endRestart(id)
  }

  #joined({ record, status, isRestored }: Member): void {
    if (isRestored) return
    const { name, id, incarnation, software } = record
    const isHere = status === 'alive'
    const why = `at ${memberAddress(record)}, version ${software}${isHere ? '' : ', but absent when first seen'}`
    this.#log.info(
      { event: 'member-joined', member: name, id, incarnation },
      `${name} ${isHere ? 'joined' : 'is absent'}`,
    )
    this.#eventLog.note({ type: 'member-joined', member: name, why })
  }

  #changed(member: Member, from: MemberStatus): void {
    const { name, id, restartLeaseMs, accepts } = member.record
    const isAway = member.status === 'suspect' || member.status === 'dead'
    const restart = this.#restarting.get(id)
    if (isAway && restart !== undefined) restart.member = member
    // A starting daemon has a lease too, but accepts no address, and has no reason to be away.
    else if (isAway && from === 'alive' && restartLeaseMs > 0 && accepts.length > 0) {
      const overdue = `did not return within ${duration(restartLeaseMs)} of its restart`
      const timer = setTimeout(() => this.#report(this.#endRestart(id)!, 'restarting', overdue), restartLeaseMs)
      this.#restarting.set(id, { member, timer })
      this.#log.info({ event: 'member-restarting', member: name, id }, `${name} is restarting`)
      this.#eventLog.note({ type: 'member-restarting', member: name, why: 'its daemon has announced a restart' })
    } else {
      const before = this.#endRestart(id) === undefined ? from : 'restarting'
      this.#report(member, before, statusWhy(member, before))
    }
  }

  #endRestart(id: string): Member | undefined {
    const restart = this.#restarting.get(id)
    clearTimeout(restart?.timer)
    this.#restarting.delete(id)
    return restart?.member
  }

  #report({ record: { name, id, incarnation }, status, deadReason }: Member, from: Before, why: string): void {
    this.#log.info(
      { event: 'member-status', member: name, id, from, status, deadReason, incarnation },
      `${name}: ${why}`,
    )
    this.#eventLog.note({ type: `member-${status}`, member: name, why })
  }
}

type Before = MemberStatus | 'restarting'

function statusWhy({ record, status, deadReason }: Member, from: Before): string {
  if (status === 'alive')
    return from === 'restarting' ? 'back from its restart' : from === 'left' ? 'rejoined' : 'answers gossip again'
  if (status === 'suspect') return 'missed a gossip probe'
  // `draining` alone does not prove a drain: a member that aborted its startup also sets it. Such a member is
  // recognized by its nonzero restart lease.
  const isAfterDrain = record.draining && record.restartLeaseMs === 0
  if (status === 'left') return `left gracefully${isAfterDrain ? ' after draining' : ''}`
  return `no gossip: ${deadReason === 'daemon-only' ? 'its gossip port refuses connections' : 'no response in time'}`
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
