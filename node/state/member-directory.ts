/**
 * Maps the numbers in flow entries to node names and service addresses, and maps names from user input back to numbers.
 * Pure.
 */
import { formatIpv4, ipNumber, isIpv6Text } from '../../system/ip/ip-text.ts'
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'
import { nearest } from '../base/config/did-you-mean.ts'
import { shownAddress } from './claims.ts'
import { NodeError } from '../base/errors.ts'
import type { KnownMember, ClusterState } from './cluster-state.ts'

/** Name shown for this node as the destination of a flow. */
export const OWN_DESTINATION = 'here'

export interface DirectoryEntry {
  name: string
  self: boolean
  /** Forwarding mode to the node; undefined if there is no path. */
  mode: KnownMember['mode']
  /** Whether packets for flows to the node are silently dropped until the node recovers. */
  isHeld: boolean
  known: KnownMember
}

export class MemberDirectory {
  readonly self: DirectoryEntry
  readonly #byIndex = new Map<number, DirectoryEntry>()
  readonly #addresses: ClusterState['addresses']
  /** Display text of IPv6 and alias addresses, by address number. Built lazily. */
  #shown: ReadonlyMap<number, string> | undefined

  constructor({ addresses, known, self }: Pick<ClusterState, 'addresses' | 'known' | 'self'>) {
    this.#addresses = addresses
    for (const one of known) this.#byIndex.set(one.index, directoryEntry(one))
    this.self = directoryEntry(self)
  }

  /** Formats a service address. Returns undefined for an IPv6 address that has been removed from the cluster. */
  addressOf(number: number): string | undefined {
    this.#shown ??= new Map(
      this.#addresses
        .filter(({ address, own }) => isIpv6Text(address) || own !== undefined)
        .map((one) => [ipNumber(one.address), shownAddress(one)]),
    )
    return this.#shown.get(number) ?? (isIpv6Number(number) ? undefined : formatIpv4(number))
  }

  /** Finds a service address by its display text. */
  rowOf(named: string): ClusterState['addresses'][number] | undefined {
    return this.#addresses.find((one) => shownAddress(one) === named)
  }

  /** Maps a user-supplied address to the number that the datapath uses. A node IP maps to its alias address. */
  numberOf(named: number): number {
    const row = this.#addresses.find(({ own }) => own !== undefined && ipNumber(own) === named)
    return row === undefined ? named : ipNumber(row.address)
  }

  /** Returns the backend node of a flow entry; undefined if that node has left. */
  at(index: number, generation: number): DirectoryEntry | undefined {
    if (index === this.self.known.index) return this.self
    const found = this.#byIndex.get(index)
    if (found === undefined) return undefined
    const { generation: now, firstGeneration } = found.known
    return generation >= firstGeneration && generation <= now ? found : undefined
  }

  /** Returns the node that currently has this index, regardless of generation. */
  holder(index: number): DirectoryEntry | undefined {
    return this.#byIndex.get(index)
  }

  names(): string[] {
    return [...new Set([...this.#byIndex.values()].map(({ name }) => name))].toSorted()
  }

  /**
   * Finds a node by name or id. `here` means this node.
   * @throws NodeError E_USAGE
   */
  find(text: string): { index: number; generation: number } {
    // The result is copied to the packet thread.
    const destinationOf = ({ known: { index, generation } }: DirectoryEntry) => ({ index, generation })
    if (text === OWN_DESTINATION) return destinationOf(this.self)
    const members = [...this.#byIndex.values()]
    const byId = members.find(({ known }) => known.member.record.id === text)
    const found = byId === undefined ? members.filter(({ name }) => name === text) : [byId]
    if (found.length === 1) return destinationOf(found[0]!)
    if (found.length > 1) {
      throw new NodeError('E_USAGE', `${found.length} nodes are named ${text}`, {
        remedy: 'specify the node by its id; dpr peers --json shows the ids',
      })
    }
    const names = this.names()
    const guess = nearest(text, [...names, OWN_DESTINATION])
    throw new NodeError('E_USAGE', `unknown node ${JSON.stringify(text)}`, {
      remedy:
        guess === undefined
          ? `run dpr peers to list the nodes; "${OWN_DESTINATION}" means this node`
          : `did you mean ${guess}?`,
    })
  }
}

function directoryEntry(known: KnownMember): DirectoryEntry {
  const { member, mode } = known
  return { name: member.record.name, self: member.self, mode, isHeld: known.existing === 'hold', known }
}
