/** Lists and resets the TCP connections of a Linux host's local clients. It also works without a daemon. */
import { LOCAL_TO_OWNER } from '../../../datapath/delivery/layout.generated.ts'
import { TranslationTable, type LocalFlow } from '../../../datapath/delivery/translation-table.ts'
import { CHECK_PRIORITY, INJECTED_PRIORITY } from '../../../datapath/kernel/filters-layout.generated.ts'
import { resetClients } from '../../../datapath/paths/client-resetter.ts'
import { ClientConnections, type ClientConnection, type Ends } from '../../../system/sockets/client-connections.ts'
import type { LocalClient, LocalClientTable } from '../sockets.ts'

type Listed = LocalClient & ClientConnection

export class LinuxLocalClients implements LocalClientTable {
  readonly #connections = new ClientConnections()
  /** Stays readable after a stop has detached the programs. */
  #table: TranslationTable | undefined
  #last: Promise<unknown> = Promise.resolve()

  list(addresses: readonly number[]): Promise<LocalClient[]> {
    return this.#inTurn((connections) => this.#list(connections, addresses))
  }

  end(addresses: readonly number[], isSelected: (client: LocalClient) => boolean): Promise<number> {
    return this.#inTurn(async (connections) => {
      const selected = (await this.#list(connections, addresses)).filter(isSelected)
      const others: Listed[] = []
      for (const one of selected) if (!(await connections.destroy(one))) others.push(one)
      const ended = selected.length - others.length + (await resetClients(others, INJECTED_PRIORITY))
      // A client's RST does not reach the local server once the VIP is gone.
      const here = selected.filter(({ server }) => server === 'here').map(({ atServer }) => atServer)
      const keys = new Set(here.map(({ client, ports }) => [client, ports >>> 16, ports & 0xffff].join()))
      for (const socket of here.length === 0 ? [] : await connections.sockets(new Set(here.map((one) => one.client))))
        if (keys.has([socket.vip, socket.ports & 0xffff, socket.ports >>> 16].join())) await connections.destroy(socket)
      return ended
    })
  }

  async close(): Promise<void> {
    await this.#last
    this.#connections.close()
    this.#table?.close()
  }

  #inTurn<T>(step: (connections: ClientConnections) => Promise<T>): Promise<T> {
    const result = this.#last.then(() => step(this.#connections))
    this.#last = result.catch(() => undefined)
    return result
  }

  async #list(connections: ClientConnections, addresses: readonly number[]): Promise<Listed[]> {
    if (addresses.length === 0) return []
    const table = (this.#table ??= TranslationTable.attached())
    const found = (await connections.list(new Set(addresses))).filter(
      ({ origin }) => origin.kind !== 'program' || origin.priority !== CHECK_PRIORITY,
    )
    const flows = new Map(found.length === 0 ? [] : table?.localFlows().map((flow) => [keyOf(flow), flow]))
    return found.map((connection) => {
      const { origin, translated } = connection
      const stays = origin.kind === 'routed' && origin.stays
      const flow = stays ? undefined : flows.get(keyOf(translated))
      const { client, ports } = flow?.onWire ?? translated
      const local = stays ? undefined : table?.localPortsOf(client, translated.vip, ports)
      const isHere = stays || local !== undefined || (origin.kind === 'program' && client === translated.vip)
      return {
        ...connection,
        source: translated.client,
        server: flow ? serverOf(flow) : isHere ? 'here' : 'other',
        atServer: { client, ports: local ?? ports },
        hasTargetPort: local !== undefined && local !== ports,
      }
    })
  }
}

function keyOf({ client, vip, ports }: Ends): string {
  return [client, vip, ports].join()
}

function serverOf({ destination: index, generation }: LocalFlow): LocalClient['server'] {
  if (index < LOCAL_TO_OWNER) return { index, generation }
  return index === LOCAL_TO_OWNER ? 'other' : 'here'
}
