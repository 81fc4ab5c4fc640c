/**
 * Tracks this node's configured VIPs for which a host outside the cluster answers ARP. After a persistent conflict,
 * such a VIP is withheld: it is omitted from the member record, so that no node accepts packets for it. Pure.
 */
import type { Member } from '../../../../gossip/types.ts'
import { present } from '../../../state/claims.ts'
import type { Condition } from '../../../base/conditions/condition.ts'

/** How long a host outside the cluster may use one of this node's VIPs before the VIP is treated as misconfigured. */
const WITHHOLD_MS = 5_000

export class WithheldVips {
  /** Incremented whenever `addresses` changes. */
  version = 0
  readonly #conflicts = new Map<string, { mac: string; sinceMs: number }>()
  readonly #withheld = new Set<string>()

  get addresses(): ReadonlySet<string> {
    return this.#withheld
  }

  /** Whether there is no conflict and no withheld VIP. */
  get isEmpty(): boolean {
    return this.#conflicts.size + this.#withheld.size === 0
  }

  noteConflict(address: string, mac: string, nowMs: number): void {
    this.#conflicts.set(address, { mac, sinceMs: this.#conflicts.get(address)?.sinceMs ?? nowMs })
  }

  endConflict(address: string): void {
    this.#conflicts.delete(address)
  }

  /**
   * Withholds a VIP if its conflict has lasted long enough. Nothing is withheld until a peer has been discovered, because
   * the responding host might be a cluster node.
   */
  withholdIfDue(address: string, members: readonly Member[], nowMs: number): void {
    const sinceMs = this.#conflicts.get(address)?.sinceMs ?? Infinity
    if (this.#withheld.has(address) || nowMs - sinceMs < WITHHOLD_MS) return
    if (!members.some((member) => !member.self && present(member))) return
    this.#withheld.add(address)
    this.version++
  }

  /** Records that a VIP is unused. A withheld VIP is added to the member record again. */
  free(address: string): void {
    this.#conflicts.delete(address)
    if (this.#withheld.delete(address)) this.version++
  }

  /** Forgets VIPs that have been removed from the cluster. */
  keepOnly(addresses: ReadonlySet<string>): void {
    for (const known of [this.#conflicts, this.#withheld]) {
      for (const address of known.keys()) if (!addresses.has(address)) known.delete(address)
    }
  }

  /** Warnings for `dpr status`. */
  get conditions(): Condition[] {
    return [...this.#conflicts].map(([address, { mac }]) => ({
      code: 'address-withheld',
      subject: address,
      text: `VIP ${address} is not announced: another host (${mac}) already answers ARP for it`,
    }))
  }
}
