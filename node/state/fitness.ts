/**
 * Whether a node can serve an address: it receives the clients' packets, and it reaches an eligible backend node. Each
 * node tests itself (../features/ownership/fitness), and advertises the result in its member record. Pure.
 */
import { UNFIT_ADDRESSES_MAX, type AddressSet, type Member, type MemberRecord } from '../../gossip/types.ts'
import { floatingIpOf } from './floating-ips.ts'

/** An address moves only to a node with a higher value. */
export const FITNESS = { cutOff: 0, lacksBackend: 1, fit: 2 } as const
export type Fitness = (typeof FITNESS)[keyof typeof FITNESS]

export function fitnessOf(record: MemberRecord, address: string): Fitness {
  if (includes(record.unfit?.cutOff, address) || floatingIpOf(record, address)?.isCutOff === true) return FITNESS.cutOff
  return includes(record.unfit?.lacksBackend, address) ? FITNESS.lacksBackend : FITNESS.fit
}

export function isFitter(record: MemberRecord, than: MemberRecord, address: string): boolean {
  const other = fitnessOf(than, address)
  // If neither node reaches the router, the router has failed.
  if (other === FITNESS.cutOff && includes(record.unfit?.unconfirmed, address)) return false
  return fitnessOf(record, address) > other
}

/** Whether a live peer's link has passed its test. */
export function isConnected({ self, status, record }: Member, address: string): boolean {
  const isLive = status === 'alive' || status === 'suspect'
  const isTested = record.unfit !== undefined && !includes(record.unfit.unconfirmed, address)
  return !self && isLive && isTested && fitnessOf(record, address) > FITNESS.cutOff
}

export function isUnrouted(record: MemberRecord, address: string): boolean {
  return includes(record.unfit?.unrouted, address)
}

/** @param some the most important addresses first */
export function addressSetOf(some: readonly string[], total: number): AddressSet {
  return some.length > UNFIT_ADDRESSES_MAX && some.length === total ? 'all' : some.slice(0, UNFIT_ADDRESSES_MAX)
}

function includes(set: AddressSet | undefined, address: string): boolean {
  return set === 'all' || set?.includes(address) === true
}
