/** Remembers the highest epoch and the latest owners of each VIP. Member records show only the current claims. */
import { VERSION_MAX } from '../../../../gossip/checks.ts'
import type { Claimants } from '../../../state/claims.ts'
import type { Enforcement } from '../../../state/enforcement.ts'

export class OwnerHistory {
  readonly #self: string
  readonly #epochs = new Map<string, number>()
  readonly #lastOwners = new Map<string, string>()
  readonly #lastEnforcers = new Map<string, string>()

  constructor(self: string) {
    this.#self = self
  }

  /** Returns the highest epoch ever seen for the VIP. */
  epoch(address: string): number {
    return this.#epochs.get(address) ?? 0
  }

  /** Returns the id of the VIP's latest owner, even while its daemon restarts and advertises no claims. */
  lastOwner(address: string): string | undefined {
    return this.#lastOwners.get(address)
  }

  /** Returns the id of the VIP's latest owner that enforced its services. */
  lastEnforcer(address: string): string | undefined {
    return this.#lastEnforcers.get(address)
  }

  noteClaims(address: string, { epochMax }: Claimants): void {
    const before = this.epoch(address)
    // `VERSION_MAX` is forgotten once no known node claims it, because no new claim could outrank it.
    this.#epochs.set(address, before >= VERSION_MAX ? epochMax : Math.max(before, epochMax))
  }

  noteOwnClaim(address: string, epoch: number): void {
    this.#epochs.set(address, epoch)
  }

  /** @param isOwner whether this node claims the VIP */
  noteOwner(address: string, { first }: Claimants, isOwner: boolean, enforcement: Enforcement): void {
    const id = isOwner ? this.#self : first?.member.record.id
    if (id === undefined) return
    this.#lastOwners.set(address, id)
    if (!enforcement.appliesTo(address)) this.#lastEnforcers.delete(address)
    else if (isOwner || !enforcement.excludes(address, first!.member)) this.#lastEnforcers.set(address, id)
  }

  /** Forgets all other VIPs. */
  keepOnly(addresses: ReadonlySet<string>): void {
    for (const known of [this.#epochs, this.#lastOwners, this.#lastEnforcers]) {
      for (const address of known.keys()) if (!addresses.has(address)) known.delete(address)
    }
  }
}
