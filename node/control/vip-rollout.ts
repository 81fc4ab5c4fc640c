/**
 * Finds whether peers are still setting up a VIP that this node has added. A busy host takes seconds, in which a service
 * may have no backend node at that VIP. Its clients should then retransmit their SYNs instead of getting a RST. Pure.
 */
import { present } from '../state/claims.ts'
import type { ClusterState } from '../state/cluster-state.ts'
import { lastPathReplyMs } from '../state/path-choice.ts'

/** A peer with other `publishedRanges` never accepts the VIP. */
const ROLLOUT_MS_MAX = 30_000
/** Probes begin with the first common IPv4 VIP, and a peer replies only once it has this node's new record. */
const FIRST_REPLY_MS_MAX = 5_000

export class VipRollout {
  /** When this node accepted each recent VIP. */
  readonly #addedMs = new Map<string, number>()
  /** When some node last lacked one of those VIPs. */
  #incompleteMs = -Infinity

  noteAccepted(before: readonly string[], now: readonly string[], nowMs: number): void {
    for (const vip of new Set(now).difference(new Set(before))) {
      this.#addedMs.set(vip, nowMs)
      this.#incompleteMs = nowMs
    }
  }

  /** Call it in every control loop round. */
  isPending({ known, serviceContext, nowMs }: ClusterState): boolean {
    if (this.#addedMs.size === 0) return false
    for (const [vip, addedMs] of this.#addedMs) if (nowMs - addedMs >= ROLLOUT_MS_MAX) this.#addedMs.delete(vip)
    const vips = [...this.#addedMs.keys()].filter((vip) => serviceContext.arriving.has(vip))
    const peers = known.filter(({ member }) => !member.self && present(member))
    if (peers.some(({ member }) => vips.some((vip) => !member.record.accepts.includes(vip)))) {
      this.#incompleteMs = nowMs
      return true
    }
    return (
      nowMs - this.#incompleteMs < FIRST_REPLY_MS_MAX &&
      peers.some(({ path }) => path?.probed !== undefined && lastPathReplyMs(path) === 0)
    )
  }
}
