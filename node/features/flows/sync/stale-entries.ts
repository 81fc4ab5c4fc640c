/**
 * Removes the entries of redirected flows that remain from the last time this node owned an address. Their clients may
 * have reused the ports since. Entries are removed only when a pull can replace them, so those for a dead peer stay until
 * it returns.
 */
import type { FlowTransfer } from '../../../../datapath/flows/transfer.ts'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import type { HandoffView } from './handoff-view.ts'

export interface StaleEntriesOptions {
  transfer: Pick<FlowTransfer, 'forget'>
  view: () => Pick<HandoffView, 'indexOf'>
  reportError: (error: unknown) => void
}

interface Removal {
  /** Start of the flow sync. */
  sinceMs: number
  /** The peers whose entries are removed. */
  peers: Set<string>
  done: Promise<unknown>
}

export class StaleEntries {
  readonly #options: StaleEntriesOptions
  readonly #removals = new Map<string, Removal>()

  constructor(options: StaleEntriesOptions) {
    this.#options = options
  }

  /** Starts the removal for a new flow sync. */
  begin(address: string, livePeers: readonly string[], sinceMs: number): void {
    this.#removals.set(address, { sinceMs, peers: new Set(livePeers), done: this.#remove(address, livePeers, {}) })
  }

  /**
   * Resolves when the entries that a pull replaces are gone.
   * @param peer undefined for the local kernel's sockets
   */
  removeFor(address: string, peer: string | undefined): Promise<unknown> | undefined {
    const removal = this.#removals.get(address)
    if (removal !== undefined && peer !== undefined && !removal.peers.has(peer)) {
      removal.peers.add(peer)
      removal.done = Promise.all([removal.done, this.#remove(address, [peer], { sinceMs: removal.sinceMs })])
    }
    return removal?.done
  }

  end(address: string): void {
    this.#removals.delete(address)
  }

  async #remove(address: string, peers: readonly string[], limit: { sinceMs?: number }): Promise<void> {
    const { transfer, view, reportError } = this.#options
    const destinations = peers.flatMap((id) => view().indexOf(id) ?? [])
    await transfer.forget({ published: ipNumber(address), destinations, ...limit }).catch(reportError)
  }
}
