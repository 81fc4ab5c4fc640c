/**
 * Reports IP address conflicts: another host sends ARP or NDP packets for a VIP that this node announces. Raises a
 * warning in `dpr status` and records an event, with the address and MAC. The datapath has already defended the address
 * (RFC 5227, 2.4) and stores the latest conflict.
 *
 * During a failover two nodes may briefly announce the same VIP, so a conflict with a peer is reported only if it
 * persists.
 */
import type { DatapathState } from '../../../../datapath/datapath.ts'
import type { Member } from '../../../../gossip/types.ts'
import type { EventLog } from '../../../base/event-log.ts'
import type { Warnings } from '../../../base/warnings.ts'

/** How long a conflict with a peer is tolerated, ms. */
const HANDOVER_MS = 10_000
/**
 * Time without a conflicting packet after which a conflict is cleared. A conflict that persists is seen again well
 * within this time, because hosts send an ARP request for their router about once a minute.
 */
const OVER_MS = 300_000
/** Maximum number of tracked conflicts. The oldest is evicted. */
const CLAIMS_MAX = 64

interface RivalClaim {
  firstMs: number
  lastMs: number
  isTold: boolean
}

export interface ConflictSources {
  conflict: DatapathState['conflict']
  members: readonly Member[]
  /** Formats a service address; undefined if it has been removed from the cluster. */
  addressOf: (number: number) => string | undefined
}

export class ConflictWatch {
  readonly #warnings: Warnings
  readonly #eventLog: Pick<EventLog, 'note'>
  /** Conflicts by address and MAC. */
  readonly #claims = new Map<string, RivalClaim>()
  #seenMs = 0

  constructor(warnings: Warnings, eventLog: Pick<EventLog, 'note'>) {
    this.#warnings = warnings
    this.#eventLog = eventLog
  }

  /** Warns about a new conflict and clears expired conflicts. Call it every second. */
  check({ conflict, members, addressOf }: ConflictSources, nowMs: number): void {
    for (const [key, { lastMs }] of this.#claims) if (nowMs - lastMs >= OVER_MS) this.#forget(key)
    if (conflict === undefined || conflict.atMs === this.#seenMs) return
    this.#seenMs = conflict.atMs
    const address = addressOf(conflict.address)
    if (address === undefined) return
    const { mac, atMs } = conflict
    const key = `${address} ${mac}`
    const claim = this.#claims.getOrInsert(key, { firstMs: atMs, lastMs: atMs, isTold: false })
    claim.lastMs = atMs
    if (this.#claims.size > CLAIMS_MAX) this.#forget(this.#claims.keys().next().value!)
    const member = members.find(({ record }) => record.attachments.some((attachment) => attachment.mac === mac))
    if (claim.isTold || (member !== undefined && atMs - claim.firstMs < HANDOVER_MS)) return
    claim.isTold = true
    const who = member === undefined ? `${mac}, a host outside the cluster,` : `${member.record.name} (${mac})`
    const why =
      `address conflict: ${who} also uses VIP ${address}, which this node announces; ` +
      'some clients reach that host instead'
    this.#warnings.raise('address-conflict', why, { ...identityOf(key), event: 'address-conflict' })
    this.#eventLog.note({ type: 'address-conflict', address, ...(member && { member: member.record.name }), why })
  }

  #forget(key: string): void {
    this.#claims.delete(key)
    this.#warnings.clear('address-conflict', identityOf(key))
  }
}

/** @param key the VIP and the MAC address */
function identityOf(key: string): { subject: string; key: string } {
  return { subject: key.split(' ')[0]!, key }
}
