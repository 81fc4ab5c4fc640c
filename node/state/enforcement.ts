/**
 * Finds the peers that must not own a VIP, because they would ignore `failClosed` or `targetPort` of a service at that
 * VIP: their configuration lacks the setting. Pure.
 */
import type { Member, MemberRecord } from '../../gossip/types.ts'
import { needsEnforcement } from '../base/config/gates.ts'
import { hashesOf, serviceOn } from './services/advertised.ts'
import { entryOf, isGossiped, type Service } from './services/service.ts'
import type { ServiceTable } from './services/table.ts'

export function enforcedServices({ all }: Pick<ServiceTable, 'all'>): readonly Service[] {
  return all.filter(
    (service) => isGossiped(service) && needsEnforcement(entryOf(service)) && !service.transition?.isLocal,
  )
}

export class Enforcement {
  readonly #services: readonly Service[]
  readonly #members: readonly Member[]
  readonly #ownIds: ReadonlySet<number>

  /** @param services the result of `enforcedServices` */
  constructor(services: readonly Service[], members: readonly Member[]) {
    this.#services = services
    this.#members = members
    this.#ownIds = new Set(members.find(({ self }) => self)?.record.roles?.map(([id]) => id))
  }

  /** Whether the VIP carries a service that needs enforcement. */
  appliesTo(address: string): boolean {
    return this.#at(address).length > 0
  }

  /**
   * Whether to keep the VIP away from a peer. A peer that has settings which this node lacks is never excluded, because
   * each of the two nodes would take the VIP from the other.
   */
  excludes(address: string, { self, record }: Member): boolean {
    if (self || this.#at(address).every((service) => applies(record, service))) return false
    return (record.roles ?? []).every(([id]) => this.#ownIds.has(id))
  }

  /** Whether each of the VIP's enforced services is healthy on a node that enforces it. */
  isServable(address: string): boolean {
    return this.#at(address).every((service) =>
      this.#members.some(({ status, record }) => {
        const state = status === 'alive' ? serviceOn(record, service) : undefined
        return state?.health === 'healthy' || state?.ipv6 === 'healthy'
      }),
    )
  }

  #at(address: string): Service[] {
    return this.#services.filter(({ vips }) => vips?.includes(address) !== false)
  }
}

/** Whether a peer has a gate for every service for which this node has one, and for others too. */
export function enforcesMore({ roles: theirs = [] }: MemberRecord, { roles: own = [] }: MemberRecord): boolean {
  const ids = new Set(theirs.map(([id]) => id))
  return ids.size > own.length && own.every(([id]) => ids.has(id))
}

function applies({ roles = [], document }: MemberRecord, service: Service): boolean {
  // A peer that follows the shared document is only a moment ahead or behind.
  if ((service.transition || service.isWithdrawn) && (document?.version ?? 0) > 0) return true
  return roles.some(([id]) => id === hashesOf(service).id)
}
