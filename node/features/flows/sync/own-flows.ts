/**
 * Loads the local flows from the kernel's sockets into the datapath. Until they are loaded, this node must not tell
 * peers that it does not have a flow. The same applies to a newly added address, because the kernel may have accepted
 * connections on it before steering began.
 */
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import { FLOW_STATES, SOCKET_STATE_NAMES } from '../../../../datapath/flows/flow.ts'
import { createHandoffFlows, type HandoffFlows } from '../../../../datapath/flows/transfer.ts'
import type { SocketSource } from '../../../../system/sockets/socket-reader.ts'
import {
  isLoopbackSocket,
  SocketScope,
  TCP_FIN_WAIT1,
  TCP_FIN_WAIT2,
  type LocalSockets,
} from '../../../../system/sockets/local-sockets.ts'
import { NO_CPU_ACCOUNT } from '../../../../gossip/topic.ts'
import { PROTOCOL_TCP } from '../../../../system/ip/protocols.ts'
import type { HandoffView } from './handoff-view.ts'

export interface OwnFlowsOptions {
  datapath: Pick<FlowAccess, 'reconcileLocal' | 'transfer'>
  sockets: SocketSource
  lists: SocketLists
  /** Whether the eBPF programs of the previous daemon have seen the packets that came before this daemon's start. */
  isContinued?: boolean
  /** Socket filter for the local services; undefined while the node is not serving. */
  scope: () => SocketScope | undefined
  view: () => HandoffView
  now: () => number
  reportError: (error: unknown) => void
}

export class OwnFlows {
  /** Whether the flows that existed at startup have been loaded into the datapath. */
  areKnown = false
  readonly #options: OwnFlowsOptions
  /** Service addresses for which this node can answer flow lookups. */
  #loadedAddresses: ReadonlySet<number> = new Set()
  /** The scope whose addresses were last found to be all loaded. */
  #loadedScope: SocketScope | undefined
  #isLoading = false

  constructor(options: OwnFlowsOptions) {
    this.#options = options
  }

  hasLoaded(vip: number): boolean {
    return this.#loadedAddresses.has(vip)
  }

  /**
   * Loads the flows of all sockets. Called before steering starts and again afterwards.
   * @returns the number of flows that the datapath imported
   * @throws HostError E_SOCKET_TABLE
   */
  async recover(scope: SocketScope, isSteered: boolean): Promise<number> {
    const listed = await this.#options.sockets.list(scope)
    const taken = await this.#take(listed, this.#options.isContinued ? new Uint32Array() : scope.addresses)
    // Reconcile the flow table with the sockets now instead of at the next scan. This corrects the flow count at once.
    // It also records that the services have sockets, even if the sockets close before the next scan.
    this.#options.datapath.reconcileLocal(listed)
    this.areKnown = true
    this.#loadedScope = undefined
    if (isSteered) this.#loadedAddresses = new Set(scope.addresses)
    return taken
  }

  /** Loads the sockets of newly steered addresses, if there are any. */
  async loadNewAddresses(): Promise<void> {
    const scope = this.#options.scope()
    if (!this.areKnown || scope === undefined || scope === this.#loadedScope || this.#isLoading) return
    // Forget removed addresses, so that their sockets are loaded again if they are re-added.
    this.#loadedAddresses = new Set(scope.addresses.filter((address) => this.#loadedAddresses.has(address)))
    const added = scope.addresses.filter((address) => !this.#loadedAddresses.has(address))
    const [untold] = added
    this.#loadedScope = untold === undefined ? scope : undefined
    if (untold === undefined) return
    this.#isLoading = true
    try {
      const listed = await this.#options.lists.list(untold)
      if (listed === undefined) return
      await this.#take(listed, added)
      this.#loadedAddresses = new Set(scope.addresses)
    } catch (error) {
      this.#options.reportError(error)
    } finally {
      this.#isLoading = false
    }
  }

  /**
   * Loads the sockets of one address. Never rejects.
   * @param before runs before the flows are imported
   * @returns the number of flows that the datapath imported
   */
  async load(address: number, sinceMs: number, before: (flows: HandoffFlows) => Promise<unknown>): Promise<number> {
    try {
      const listed = await this.#options.lists.list(address)
      if (listed === undefined) return 0
      const flows = flowsOfSockets(listed, this.#options.view().self.index, sinceMs, address)
      await before(flows)
      return (await this.#options.datapath.transfer.take(flows)).taken
    } catch (error) {
      this.#options.reportError(error)
      return 0
    }
  }

  /** Imports the flows of the listed sockets into the datapath. */
  async #take(listed: LocalSockets, newAddresses: Uint32Array): Promise<number> {
    const flows = flowsOfSockets(listed, this.#options.view().self.index, this.#options.now())
    const { taken } = await this.#options.datapath.transfer.take({ ...flows, newAddresses })
    return taken
  }
}

// -- converting sockets to flows -------------------------------------------------------------------------------------

const FIN = FLOW_STATES.indexOf('fin')
/** Maps a TCP socket state to an index into `FLOW_STATES`. */
const STATE_OF_SOCKET: Record<number, number> = Object.fromEntries(
  Object.entries(SOCKET_STATE_NAMES).map(([state, name]) => [state, FLOW_STATES.indexOf(name)]),
)
// A socket that the server has closed may be left over from an earlier connection, so report it to peers as closing.
for (const state of [TCP_FIN_WAIT1, TCP_FIN_WAIT2]) STATE_OF_SOCKET[state] = FIN

/** Returns the index into `FLOW_STATES` for a TCP socket state. */
export function stateOfSocket(state: number): number | undefined {
  return STATE_OF_SOCKET[state]
}

/**
 * Converts local sockets to flows in the datapath's import format.
 * @param self index of this node
 * @param address restricts the result to one service address
 */
export function flowsOfSockets(listed: LocalSockets, self: number, sinceMs: number, address?: number): HandoffFlows {
  const places: number[] = []
  for (let i = 0; i < listed.client.length; i++) {
    if (isLoopbackSocket(listed, listed.client[i]!, listed.vip[i]!)) continue
    const isWanted = address === undefined || listed.vip[i] === address
    if (isWanted && stateOfSocket(listed.state[i]!) !== undefined) places.push(i)
  }
  const flows = createHandoffFlows(places.length, 'destination', sinceMs)
  flows.protocol.fill(PROTOCOL_TCP)
  flows.destination.fill(self)
  for (const [to, from] of places.entries()) {
    flows.client[to] = listed.client[from]!
    flows.vip[to] = listed.vip[from]!
    flows.ports[to] = listed.ports[from]!
    flows.state[to] = stateOfSocket(listed.state[from]!)!
  }
  return flows
}

// -- socket scans ----------------------------------------------------------------------------------------------------

/** Maximum age of a socket list that is reused, ms. */
const FRESH_MS = 50
/**
 * Estimated fixed CPU cost of a scan, ms, since the kernel walks its whole hash table. `SOCKET_MS` is the cost per
 * socket.
 */
const LIST_MS = 8
const SOCKET_MS = 4e-4
/**
 * Peers may request flows for addresses that this node does not know yet. Scans include at most this many such
 * addresses, the most recently requested ones.
 */
const UNKNOWN_MAX = 16

/**
 * Shares one socket scan between concurrent requests, because after a node failure several peers pull several addresses
 * at once. A scan is reused only for requests that arrive before or just after it starts. Connections that appear later
 * are reported by flow-updates.ts.
 *
 * A node that has just started may be asked about a VIP that it has not learned yet. Its kernel may have sockets on
 * that VIP, so the scan includes it.
 */
export class SocketLists {
  readonly #source: SocketSource
  readonly #scope: () => SocketScope | undefined
  readonly #now: () => number
  #latest: { begunMs: number; scope: SocketScope; list: Promise<LocalSockets> } | undefined
  #unknown: number[] = []
  #isBusy = false

  constructor(source: SocketSource, scope: () => SocketScope | undefined, now: () => number) {
    this.#source = source
    this.#scope = scope
    this.#now = now
  }

  /**
   * Lists the sockets on an address. The result may include other addresses.
   * @param address the service address of interest
   * @param cpuAccount CPU account that is charged if this call starts a scan; callers that share a scan are not charged
   * @returns undefined while the node is not serving
   * @throws HostError E_SOCKET_TABLE
   */
  async list(address: number, cpuAccount = NO_CPU_ACCOUNT): Promise<LocalSockets | undefined> {
    for (;;) {
      const scope = this.#scopeWith(address)
      if (scope === undefined) return undefined
      const latest = this.#latest
      const isFresh = latest !== undefined && this.#now() - latest.begunMs <= FRESH_MS
      if (isFresh && latest.scope.addresses.includes(address)) return await latest.list
      if (this.#isBusy) {
        // The socket source runs only one scan at a time.
        await latest?.list.catch(() => undefined)
        continue
      }
      this.#isBusy = true
      const list = this.#source.list(scope).finally(() => (this.#isBusy = false))
      this.#latest = { begunMs: this.#now(), scope, list }
      const listed = await list
      cpuAccount.add(LIST_MS + listed.client.length * SOCKET_MS)
      return listed
    }
  }

  #scopeWith(address: number): SocketScope | undefined {
    const scope = this.#scope()
    if (scope === undefined) return undefined
    const known = new Set(scope.addresses)
    this.#unknown = this.#unknown.filter((one) => !known.has(one) && one !== address)
    if (!known.has(address)) this.#unknown = [address, ...this.#unknown].slice(0, UNKNOWN_MAX)
    return this.#unknown.length === 0
      ? scope
      : new SocketScope([...known, ...this.#unknown], scope.servicePorts, scope.own, undefined, scope.isService)
  }
}
