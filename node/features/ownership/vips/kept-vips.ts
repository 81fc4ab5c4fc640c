/**
 * Keeps floating VIPs that no configuration file lists any longer (docs/design/failover.md#vip-lifetime). The node
 * stores such a VIP and advertises it like a configured one, so peers of every version serve it. It stops when a live
 * node lists the VIP, or when the operator retires it.
 */
import { z } from 'zod'
import { GossipError } from '../../../../gossip/errors.ts'
import { successorsOf } from '../../../../gossip/replaced.ts'
import type { Member } from '../../../../gossip/types.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { parseIp } from '../../../base/config/ip.ts'
import { NodeError } from '../../../base/errors.ts'
import { someOf } from '../../../base/format.ts'
import { isClaimed, keeps, present, segmentsFor } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { keptVipsMax } from '../../../state/own-record.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'
import { StoredState, type StateOptions } from '../../maintenance/deploy/stored-state.ts'

/** Time after its first peer within which a new node has learned all members. */
const JOINING_MS = 30_000
/** Twice the time after which an owner releases a retired VIP (own-claims.ts). */
const UNLISTED_MS = 20_000

export function storedVips(options: StateOptions): StoredState<string[]> {
  return new StoredState('vips.json', z.array(z.string().refine((text) => parseIp(text) !== undefined)), options)
}

export interface KeptVipsParts {
  name: string
  stored: StoredState<string[]>
  clusterState: () => ClusterState
  /** @throws like a reload */
  advertise: (vips: readonly string[]) => void
  /** Set if this node has never had a peer: whether its id is new too. */
  joinsWith: 'new id' | 'old id' | undefined
}

export class KeptVips {
  readonly #parts: KeptVipsParts
  #joinedMs = Infinity
  /** The VIPs that had a live preferred owner while this node joined. */
  readonly #listed = new Set<string>()
  /** The VIPs that had any preferred owner in that time. If they lose it, the operator has retired them. */
  readonly #seen = new Set<string>()
  #unlistedSinceMs = new Map<string, number>()

  constructor(parts: KeptVipsParts) {
    this.#parts = parts
  }

  get #kept(): readonly string[] {
    return this.#parts.stored.value ?? []
  }

  get conditions(): Condition[] {
    const { name } = this.#parts
    return this.#kept.map((vip) => ({
      code: 'vip-unlisted',
      subject: vip,
      text:
        `no running node lists VIP ${vip} in its configuration, so ${name} keeps it; add it to published on one ` +
        `node and reload, or run dpr node retire-vip ${vip} on ${name}`,
    }))
  }

  /** Call it every second. */
  tick(): void {
    const state = this.#parts.clusterState()
    const { addresses, members, nowMs } = state
    if (members.length > 1) this.#joinedMs = Math.min(this.#joinedMs, nowMs)
    for (const { address, preferredOwners } of this.#isJoining(nowMs) ? addresses : []) {
      if (preferredOwners.length > 0) this.#seen.add(address)
      if (preferredOwners.some(({ status }) => status === 'alive')) this.#listed.add(address)
    }
    const unlisted = addresses.filter(
      ({ preferredOwners, vipOwners }) => preferredOwners.length === 0 && vipOwners[0]?.self,
    )
    this.#unlistedSinceMs = new Map(
      unlisted.map(({ address }) => [address, this.#unlistedSinceMs.get(address) ?? nowMs]),
    )
    try {
      this.#set(this.#wanted(state))
    } catch (error) {
      // The old record of the preferred owner then stays in the member list.
      if (!(error instanceof GossipError || error instanceof NodeError)) throw error
    }
  }

  /** Takes a kept VIP out of service. @throws NodeError E_USAGE if that is not up to this node */
  retire(text: string): { retired: string[] } {
    const { members } = this.#parts.clusterState()
    const isMeant = (vip: string): boolean => parseIp(vip) === parseIp(text)
    const retired = this.#kept.filter(isMeant)
    const others = members.filter(({ self, record }) => record.homes.some(isMeant) && !(self && retired.length > 0))
    const other = others.find(present) ?? others[0]
    if (other !== undefined) {
      const { name, keptVips } = other.record
      const there = keptVips?.some(isMeant) ? 'run this command' : 'remove it from the configuration and reload'
      const remedy = present(other) ? `${there} on ${name}` : `run dpr peers forget ${name} first`
      throw new NodeError('E_USAGE', `VIP ${text} belongs to ${someOf(others.map(({ record }) => record.name))}`, {
        remedy,
      })
    }
    if (retired.length === 0)
      throw new NodeError('E_USAGE', `no node keeps a VIP ${JSON.stringify(text)}`, { remedy: 'see dpr status' })
    for (const vip of retired) this.#listed.add(vip)
    this.#set(this.#kept.filter((vip) => !isMeant(vip)))
    return { retired }
  }

  #isJoining(nowMs: number): boolean {
    return this.#parts.joinsWith !== undefined && nowMs < this.#joinedMs + JOINING_MS
  }

  #wanted(state: ClusterState): string[] {
    const { addresses, members, config, self, nowMs } = state
    if (config.kubernetes !== undefined) return []
    // Of two nodes that keep a VIP, the one with the lower id continues.
    const isRelieved = (vip: string): boolean =>
      members.some(
        (one) =>
          one.status === 'alive' &&
          one.record.homes.includes(vip) &&
          (!keeps(one, vip) || one.record.id < self.member.record.id),
      )
    // An operator who has stopped a node may be about to retire its VIPs.
    const isLost = ({ status, deadReason, record }: Member): boolean =>
      (status === 'dead' && deadReason !== 'daemon-only') || record.name === config.name
    const isDue = ({ address, preferredOwners }: AnnouncedAddress): boolean => {
      // A node that joins with its old id has just replaced the record that listed the VIP.
      const replaces = this.#seen.has(address) ? preferredOwners.some(isLost) : this.#parts.joinsWith === 'old id'
      if (replaces && this.#isJoining(nowMs) && !this.#listed.has(address)) return true
      if (preferredOwners.length === 0) return nowMs - (this.#unlistedSinceMs.get(address) ?? nowMs) >= UNLISTED_MS
      return successorsOf([...preferredOwners, self.member])
        .values()
        .some((successor) => successor.self)
    }
    const added = addresses.filter(
      (vip) => isClaimed(vip) && !vip.preferredOwners.some(present) && isDue(vip) && canOwn(vip, state),
    )
    const staying = this.#kept.filter((vip) => !isRelieved(vip))
    const all = new Set([...staying, ...added.map(({ address }) => address)])
    return [...all].slice(0, Math.max(staying.length, keptVipsMax(config)))
  }

  #set(vips: string[]): void {
    if (vips.join() === this.#kept.join()) return
    this.#parts.advertise(vips)
    this.#parts.stored.save(vips)
  }
}

/** Peers derive the segment of a VIP from the node that advertises it, so that node must not change the result. */
function canOwn(vip: AnnouncedAddress, { self }: ClusterState): boolean {
  const own = segmentsFor({ address: vip.address, preferredOwners: [] }, self.member)
  return !own.isDisjointFrom(segmentsFor(vip, vip.vipOwners[0]))
}
