/**
 * Computes the addresses that a DNS record should hold, from its current content and the address states
 * (address-states.ts). docs/design/dns-failover.md explains the rules. No I/O.
 *
 * Adding a working address is always safe. Removing a lost or unknown address is not, because this node may be the one
 * that is cut off:
 *
 *     this node's side   removes the address
 *     majority           at once; after 15 s without an answer on its service port if another node has restored it
 *     half               when its service port does not answer
 *     minority           after 30 s without an answer on its service port
 *     alone              never
 *
 * Half and minority stop removing an address that another node has restored, for as long as that node is active.
 */
import { doubledMs } from '../../../../system/backoff.ts'
import { isPublicIpv4 } from '../../../base/config/ip.ts'
import type { AddressStates, TrackedAddress } from './address-states.ts'
import { typeOf, type AddressType } from '../../../host/dns/provider.ts'

const MINORITY_WAIT_MS = 30_000
const RESTORED_WAIT_MS = 15_000
/**
 * Another updater counts as active for this long after its last change. The time doubles with each restoration. It
 * exceeds the interval at which a majority removes an isolated node that keeps adding itself.
 */
const ACTIVE_MS = 45_000

export interface PlanInputs {
  states: Pick<AddressStates, 'addresses' | 'share' | 'confirmedMs' | 'isVerifying'>
  /** Time for which none of the hosts has accepted a connection; undefined if one does, or if that is not known. */
  silentMs: (hosts: readonly string[]) => number | undefined
  now: () => number
}

/** A lost or unknown address that this node has removed. */
interface Removal {
  byMajority: boolean
  /** How often the address has come back, and when; `restoredMs` is undefined while it is out of the record. */
  restorations: number
  restoredMs: number | undefined
}

export class RecordPlan {
  readonly #inputs: PlanInputs
  readonly #removals = new Map<string, Removal>()
  /** Time at which each address that belongs to no node was first seen in the record. */
  #unknownMs: ReadonlyMap<string, number> = new Map()
  #foreignChangeMs = -Infinity
  /** Whether the record has held a private node IP. A public address that appears later is then a manual change. */
  #isPrivateRecord = false

  constructor(inputs: PlanInputs) {
    this.#inputs = inputs
  }

  /** Whether this node has removed an address without the support of a majority. */
  get isUnilateral(): boolean {
    return this.#inputs.states.share !== 'majority' && this.#removals.values().some((one) => !one.byMajority)
  }

  /** The addresses that this node does not remove again, because another node has restored them. */
  get restored(): string[] {
    return [...this.#removals].flatMap(([address, { restoredMs }]) => (restoredMs === undefined ? [] : [address]))
  }

  /**
   * Records the content of the record after a read.
   * @param isForeign whether another writer has changed the record
   */
  noteRead(addresses: ReadonlySet<string>, isForeign: boolean): void {
    const { states, now } = this.#inputs
    const nowMs = now()
    if (isForeign) this.#foreignChangeMs = nowMs
    this.#isPrivateRecord ||= [...addresses].some((address) => states.addresses.get(address)?.privacy === 'auto')
    const unknown = [...addresses].filter((address) => !states.addresses.has(address))
    this.#unknownMs = new Map(unknown.map((address) => [address, this.#unknownMs.get(address) ?? nowMs]))
    for (const [address, removal] of this.#removals) {
      const state = states.addresses.get(address)?.state
      if (state === undefined ? states.share === 'majority' : state !== 'lost') this.#removals.delete(address)
      else if (!addresses.has(address)) removal.restoredMs = undefined
      else if (removal.restoredMs === undefined) {
        removal.restorations++
        removal.restoredMs = nowMs
      }
    }
  }

  /** Records the addresses that a successful change has removed. */
  noteRemoved(addresses: Iterable<string>): void {
    const { states } = this.#inputs
    for (const address of addresses) {
      if ((states.addresses.get(address)?.state ?? 'lost') !== 'lost') continue
      const { restorations = 0 } = this.#removals.get(address) ?? {}
      this.#removals.set(address, { byMajority: this.#isConfirmed(address), restorations, restoredMs: undefined })
    }
  }

  /**
   * Returns the addresses for an RRset. The result is empty only if the RRset is. An address family that the cluster
   * does not use is left unchanged, because its records may be managed elsewhere.
   */
  addressesFor(type: AddressType, current: readonly string[]): readonly string[] {
    const { addresses, share } = this.#inputs.states
    const family = [...addresses.values()].filter(({ address }) => typeOf(address) === type)
    if (family.length === 0) return current
    const present = new Set(current)
    const isPublic = !this.#isPrivateRecord && current.some(isPublicIpv4)
    const allowed = family.filter(({ privacy }) => privacy === undefined || (privacy === 'auto' && !isPublic))
    // Damping must not keep the only working addresses out of the record.
    const best = allowed.some(({ state }) => state === 'serving') ? 'serving' : 'waiting'
    const own = allowed.find(
      ({ state, nodes }) => (state === 'unverified' || state === 'failed') && nodes.some(({ self }) => self),
    )
    // The last survivor has no witness. Its own address is the only one that can work.
    const rescue = own !== undefined && this.#isNoneReachable(current, own.address) ? own : undefined
    const isWanted = ({ address, state }: TrackedAddress): boolean => {
      if (state === best || address === rescue?.address) return true
      if (!present.has(address) || state === 'down' || state === 'failed' || state === 'offline') return false
      return state !== 'lost' || !this.#mayRemove(address)
    }
    const wanted = [
      ...allowed.filter(isWanted).map(({ address }) => address),
      ...current.filter((address) => !addresses.has(address) && !this.#mayRemove(address)),
    ]
    if (share === 'alone') wanted.push(...current.filter((address) => !wanted.includes(address)))
    // Nodes that fail to reach each other cannot tell which of them is cut off.
    const stateOf = (address: string) => addresses.get(address)?.state
    const isDisputed =
      current.length > 0 && current.every((address) => stateOf(address) === 'failed' || stateOf(address) === 'offline')
    const disputed = allowed.filter(({ state, wasVerified }) => isDisputed && state === 'failed' && wasVerified)
    if (rescue !== undefined) return [...new Set([...wanted, ...disputed.map(({ address }) => address)])]
    if (wanted.length > 0) return wanted
    // No address is known to work. An unhealthy node is better than none, and the health checks may be wrong.
    const unhealthy = allowed.filter(({ state, isVerified }) => state === 'down' && isVerified)
    const possible = [
      ...current.filter((address) => stateOf(address) !== 'offline'),
      ...[...unhealthy, ...disputed].map(({ address }) => address),
    ]
    return possible.length > 0 ? [...new Set(possible)] : current
  }

  /** Whether no other address in the record can work: each is offline, or has no responsive node and no open port. */
  #isNoneReachable(current: readonly string[], own: string): boolean {
    const { states, silentMs } = this.#inputs
    const others = [...states.addresses.values()].filter(
      ({ address }) => address !== own && typeOf(address) === typeOf(own),
    )
    if (others.some(({ state }) => state === 'serving' || (state === 'unverified' && states.isVerifying))) return false
    return current.every((address) => {
      const tracked = states.addresses.get(address)
      if (address === own || tracked?.state === 'offline') return true
      return tracked?.state === 'lost' && silentMs(hostsOf(address, tracked)) !== undefined
    })
  }

  /** Whether a majority of the cluster has been in contact with this node since the address was lost. */
  #isConfirmed(address: string): boolean {
    const { addresses, confirmedMs } = this.#inputs.states
    const tracked = addresses.get(address)
    const sinceMs = tracked === undefined ? this.#unknownMs.get(address) : (tracked.missingMs ?? tracked.sinceMs)
    return confirmedMs > (sinceMs ?? Infinity)
  }

  #mayRemove(address: string): boolean {
    const { states, silentMs, now } = this.#inputs
    const { share } = states
    if (share === 'alone') return false
    const { restorations = 0, restoredMs } = this.#removals.get(address) ?? {}
    if (restoredMs === undefined && this.#isConfirmed(address)) return true
    if (restoredMs === undefined && share === 'majority') return false
    const forMs = silentMs(hostsOf(address, states.addresses.get(address)))
    if (forMs === undefined) return false
    if (share === 'majority') return Math.min(forMs, now() - restoredMs!) >= RESTORED_WAIT_MS
    const quietMs = now() - Math.max(restoredMs ?? -Infinity, this.#foreignChangeMs)
    if (restorations > 0 && quietMs < doubledMs([ACTIVE_MS, Infinity], restorations - 1)) return false
    return share === 'half' || forMs >= MINORITY_WAIT_MS
  }
}

/**
 * Returns the node IPs to probe for an address. A VIP cannot be probed, because it is a local address on every node.
 * Both families are included, because this host may have only one.
 */
function hostsOf(address: string, tracked: TrackedAddress | undefined): string[] {
  if (tracked === undefined) return [address]
  const nodes = tracked.nodes.filter(({ self, status }) => !self && status !== 'alive')
  return nodes.flatMap(({ record: { gossipAddress, gossipIpv6 } }) => [gossipAddress, gossipIpv6 ?? []].flat())
}
