/**
 * The interface between floating IP failover and a provider's API. Every provider passes
 * test/compliance/floating-ip-provider-suite.ts.
 */
import type { NodeError } from '../../base/errors.ts'

/** What a provider may use to find this host among the account's servers. */
export interface HostIdentity {
  /** The node's name in the cluster. */
  name: string
  /** The addresses of the host's interfaces, without VIPs. */
  addresses: readonly string[]
  macs: readonly string[]
}

export interface Assignment {
  /** Id of the server that has the address; undefined if the address is not assigned. */
  server: string | undefined
}

export interface Assignments {
  /** One entry per configured address. An address that the account does not have, or that is blocked, gets an error. */
  byAddress: ReadonlyMap<string, Assignment | NodeError>
  /** Number of requests that the read took, which count against the rate limit. */
  requests: number
}

/**
 * All methods reject with a NodeError, whose texts contain no credentials, and stop early when the signal aborts. They
 * do not repeat a rejected request: the caller retries, and respects `RateLimited`. A server id is printable ASCII of at
 * most `SERVER_ID_MAX` characters.
 */
export interface FloatingIpProvider {
  /** Returns the id of this host's server. */
  identify(host: HostIdentity, signal: AbortSignal): Promise<string>
  /** Reads the assignments of all configured addresses. */
  current(signal: AbortSignal): Promise<Assignments>
  /**
   * Assigns an address to a server, also if another server has it. Resolves when the provider reports that the move has
   * finished, which may be before packets follow. Succeeds if the server has the address already.
   * @param isRepair whether the server has the address but gets no packets, so that it may be unassigned first
   */
  assign(address: string, server: string, signal: AbortSignal, isRepair?: boolean): Promise<void>
  /**
   * Tests whether the credentials may assign the addresses to a server, without moving anything.
   * @returns false if the provider offers no way to test that
   */
  check(server: string, signal: AbortSignal): Promise<boolean>
}
