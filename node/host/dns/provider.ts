/**
 * The interface between the reconciler (reconciler.ts) and the systems that hold DNS records (this folder). Every
 * provider that can read its records passes test/compliance/dns-provider-suite.ts.
 */
import { NodeError } from '../../base/errors.ts'

export const ADDRESS_TYPES = ['A', 'AAAA'] as const
export type AddressType = (typeof ADDRESS_TYPES)[number]

/** An A or AAAA RRset: all addresses of one type for a name. */
export interface AddressSet {
  name: string
  type: AddressType
  ttlSeconds: number
  /** Addresses in canonical notation; empty if the RRset does not exist. */
  addresses: readonly string[]
}

export interface RecordChange {
  /** The RRset as returned by the latest `read`. */
  before: AddressSet
  /** The new addresses, at least one. */
  addresses: readonly string[]
}

export interface Records {
  /** One A and one AAAA RRset for each configured name. */
  sets: readonly AddressSet[]
  /** Whether the provider is still distributing this node's last change to its name servers. */
  isPending?: boolean
}

/** All methods reject with a NodeError, whose texts contain no credentials, and stop early when the signal aborts. */
export interface DnsProvider {
  /** TTL of the records that `write` creates. */
  readonly ttlSeconds: number
  /** Whether a change is pending until a later `read` says otherwise. */
  readonly propagates?: boolean
  /** Absent if the provider cannot read records. `write` then gets all RRsets, including the unchanged ones. */
  read?(signal: AbortSignal): Promise<Records>
  /**
   * Replaces RRsets. A provider that can read records makes each change conditional, so that a delayed request cannot
   * overwrite a newer change or empty an RRset.
   * @throws RecordConflict if an RRset has changed since it was read
   */
  write(changes: readonly RecordChange[], signal: AbortSignal): Promise<void>
}

export interface ReadableProvider extends DnsProvider {
  read(signal: AbortSignal): Promise<Records>
  /** Proves that the credentials may change the records, without changing them. */
  check(signal: AbortSignal): Promise<void>
}

/** A conditional change was rejected. The next attempt must read the records again. */
export class RecordConflict extends NodeError {
  constructor(provider: string, name: string) {
    super(
      'E_NAMES_SERVER',
      `${provider} rejected a change of ${name}, because the record had changed since it was read`,
      {
        remedy: 'check whether another program manages this record',
      },
    )
  }
}

export function cnameConflict(provider: string, name: string): NodeError {
  const message = `${provider} has a CNAME record for ${name}, which cannot coexist with A or AAAA records`
  return new NodeError('E_NAMES_SERVER', message, { remedy: 'remove the CNAME' })
}

export function typeOf(address: string): AddressType {
  return address.includes(':') ? 'AAAA' : 'A'
}

export function sameAddresses(a: readonly string[], b: readonly string[]): boolean {
  const others = new Set(b)
  return a.length === b.length && a.every((address) => others.has(address))
}
