/** Lists the TCP connections in the flow table, with the addresses that a probe needs. */
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import type { ProbedConnection } from '../../../../datapath/flows/flow.ts'
import { connectionAt, type FlowFilter, type FlowPage, pagesOf } from '../../../../datapath/flows/pages.ts'
import { ipNumber, parseIpv6 } from '../../../../system/ip/ip-text.ts'
import { PROTOCOL_TCP } from '../../../../system/ip/protocols.ts'
import { Memo } from '../../../base/memo.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'

export interface FlowSelection extends FlowFilter {
  /** Narrows the filter. */
  matches?: (page: FlowPage, i: number) => boolean
}

export interface ConnectionState {
  addresses: readonly AnnouncedAddress[]
  self: { index: number }
}

export function keyOf({ client, vip, ports }: ProbedConnection): string {
  return String.fromCharCode(client >>> 16, client, vip >>> 16, vip, ports >>> 16, ports)
}

export class Connections {
  readonly #datapath: Pick<FlowAccess, 'exportFlows'>
  readonly #state: () => ConnectionState
  readonly #addresses = new Memo<Map<number, AnnouncedAddress & { ipv6: Uint8Array | undefined }>>()

  constructor(datapath: Pick<FlowAccess, 'exportFlows'>, state: () => ConnectionState) {
    this.#datapath = datapath
    this.#state = state
  }

  /** The filter for local flows. */
  get local(): FlowFilter {
    return { destination: { index: this.#state().self.index, generation: 0 } }
  }

  /** Returns the service address that has this number. */
  addressOf(vip: number) {
    const { addresses } = this.#state()
    const index = () =>
      new Map(addresses.map((one) => [ipNumber(one.address), { ...one, ipv6: parseIpv6(one.address) }]))
    return this.#addresses.get([addresses], index).get(vip)
  }

  /** Yields the selected connections, page by page. Rejects on a datapath error. */
  async *pages({ matches, ...filter }: FlowSelection, pageSize = Infinity): AsyncGenerator<ProbedConnection[]> {
    for await (const page of pagesOf(this.#datapath, { ...filter, protocol: PROTOCOL_TCP }, () => pageSize)) {
      const self = this.#state().self.index
      const found: ProbedConnection[] = []
      for (const [i, vip] of page.vip.entries()) {
        if (matches?.(page, i) === false) continue
        const connection = connectionAt(page, i, this.addressOf(vip)?.ipv6)
        if (page.destination[i] !== self) connection.isRedirected = true
        found.push(connection)
      }
      yield found
    }
  }

  /** Counts the flows that match the filter, without listing them. */
  async count({ matches: _matches, ...filter }: FlowSelection): Promise<number> {
    let count = 0
    for await (const page of pagesOf(this.#datapath, { ...filter, protocol: PROTOCOL_TCP }, () => 0))
      count += page.matched
    return count
  }

  /** Returns about `most` of the selected connections at most, by `keyOf`. */
  async list(selection: FlowSelection, most: number): Promise<Map<string, ProbedConnection>> {
    const found = new Map<string, ProbedConnection>()
    for await (const page of this.pages(selection)) {
      for (const connection of page) found.set(keyOf(connection), connection)
      if (found.size >= most) break
    }
    return found
  }
}
