/**
 * Keeps the lists of long-lived connections that peers send (list-sender.ts), and has their clients probed once the
 * peer's host is confirmed down, has rebooted or has stopped serving.
 *
 * A list is an unverified claim. It causes only probes, which cannot end a live connection, and only from service
 * addresses and ports. A peer can feign reboots, so all lists share a rate limit.
 */
import type { ProbedConnection } from '../../../../datapath/flows/flow.ts'
import { isInvalidClient } from '../../../../system/ip/client-address.ts'
import { isInvalidIpv6Client } from '../../../../system/ip/ipv6-number.ts'
import { TokenBucket } from '../../../../system/token-bucket.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { type Connections, keyOf } from './connections.ts'
import type { EndConnections } from './end-connections.ts'
import { countOf, type ListBatch, LISTED_MAX, unpackConnections } from './list-messages.ts'
import { fateOf, verdictOn } from './peer-failures.ts'

/** Maximum size of all lists: 500,000 IPv4 connections. */
export const LISTS_BYTES_MAX = 6_000_000
/** Maximum number of lists of one peer, which has one for each boot. */
const BOOTS_MAX = 3
/** Limit of probed connections. The burst covers two hosts that fail together. */
const PROBED = { perSecond: 20, burst: 2 * LISTED_MAX }
const NOTHING: Uint8Array = new Uint8Array()

export interface PeerList {
  id: string
  bootId: string
  list: number
  packed: Uint8Array
  /** The list that this one will replace when it is complete. */
  previous: Uint8Array
}

export interface PeerListsOptions {
  clusterState: () => ClusterState
  connections: Pick<Connections, 'addressOf'>
  endConnections: EndConnections
  saved: readonly PeerList[]
  record: (event: RecordedEvent) => void
}

export class PeerLists {
  readonly all: Set<PeerList>
  /** Incremented whenever `all` changes. */
  version = 0
  readonly #options: PeerListsOptions
  readonly #inUse = new WeakSet<PeerList>()
  readonly #probed = new TokenBucket(PROBED.perSecond, PROBED.burst)

  constructor(options: PeerListsOptions) {
    this.#options = options
    this.all = new Set(options.saved)
  }

  has(id: string): boolean {
    return this.all.values().some((one) => one.id === id)
  }

  get bytes(): number {
    return this.all.values().reduce((sum, one) => sum + bytesOf(one), 0)
  }

  /** @returns whether the batch was accepted */
  receive(id: string, { bootId, list, offset, isLast, packed }: ListBatch): boolean {
    const { members } = this.#options.clusterState()
    if (!members.some(({ record }) => record.id === id && record.bootId === bootId)) return false
    const boots = [...this.all].filter((one) => one.id === id)
    const known = boots.find((one) => one.bootId === bootId)
    if (offset > 0 && (known?.list !== list || countOf(known.packed) !== offset)) return false
    const complete = known && (offset > 0 || known.previous.length > 0 ? known.previous : known.packed)
    const previous = isLast ? NOTHING : (complete ?? NOTHING)
    const next = { id, bootId, list, previous, packed: Buffer.concat([offset > 0 ? known!.packed : NOTHING, packed]) }
    const replaced = known ?? boots.at(-BOOTS_MAX)
    const bytes = this.bytes + bytesOf(next) - (replaced ? bytesOf(replaced) : 0)
    if (offset + countOf(packed)! > LISTED_MAX || bytes > LISTS_BYTES_MAX) return false
    if (replaced !== undefined) this.all.delete(replaced)
    if (bytesOf(next) > 0) this.all.add(next)
    this.version++
    return true
  }

  /** Call it with every new cluster state. */
  follow(state: ClusterState): void {
    for (const list of this.all) {
      const fate = fateOf(state, list)
      if (fate === 'serving') this.#inUse.delete(list)
      else if (fate !== 'unknown' && !this.#inUse.has(list)) void this.#use(list, state)
    }
  }

  async #use(list: PeerList, state: ClusterState): Promise<void> {
    const { clusterState, connections, endConnections, record } = this.#options
    this.#inUse.add(list)
    const listed = unpackConnections(
      Buffer.concat([list.packed, list.previous]),
      (one) => connections.addressOf(one)?.ipv6,
    )
    const plausible = new Map(listed.filter((one) => this.#isPlausible(one, state)).map((one) => [keyOf(one), one]))
    const clients = [...plausible.values()].filter(() => this.#probed.take(state.nowMs))
    const peer = state.members.find((member) => member.record.id === list.id)
    if (clients.length > 0 && peer !== undefined && peer.status !== 'left') {
      const seen = fateOf(state, list) === 'down' ? 'its host answers no probe' : 'the host has lost its connections'
      const why = `${seen}: probing ${clients.length} listed clients, to reset those that no node serves`
      record({ type: 'flows-reset', member: peer.record.name, why })
    }
    const verdict = verdictOn(clusterState, list)
    const { finished } = await endConnections({ reason: 'server-gone', connections: clients, verdict })
    await finished
    if (verdict() === 'end' && this.all.delete(list)) this.version++
  }

  #isPlausible({ client, vip, ports, ipv6 }: ProbedConnection, { services: { table } }: ClusterState): boolean {
    const { connections } = this.#options
    const address = connections.addressOf(vip)
    if (address === undefined || address.own !== undefined || connections.addressOf(client) !== undefined) return false
    if (ipv6 === undefined ? isInvalidClient(client) : isInvalidIpv6Client(ipv6.client, 0)) return false
    return table.find('tcp', ports & 0xffff, table.vipOf(vip)) !== undefined
  }
}

function bytesOf({ packed, previous }: PeerList): number {
  return packed.length + previous.length
}
