/**
 * Resets the connections of this node's local clients that can no longer work: their backend node is gone, or their
 * service or VIP has been removed. They have no flow entries, so the datapath cannot reset those that wait or are idle.
 */
import type { ProbedConnection } from '../../../../datapath/flows/flow.ts'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import type { Logger } from '../../../base/log.ts'
import type { LocalClient, LocalClientTable } from '../../../host/sockets.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { aliasNumbersByNodeIp, hasStopped } from '../../../state/own-record.ts'
import { keyOf } from './connections.ts'

/** A second pass ends the connections that were opened before the change had reached the datapath and the host. */
const REPEAT_MS = 2_000

/** Returns the addresses at which local clients reach the services through this node. */
export function localTargetsOf({ plan, config }: Pick<ClusterState, 'plan' | 'config'>): number[] {
  return [...plan.vips.map(ipNumber), ...aliasNumbersByNodeIp(config).keys()]
}

/** Whether a connection depends on one of these addresses being local. */
export function needsAddress({ source, vip, server }: LocalClient, addresses: ReadonlySet<number>): boolean {
  return addresses.has(source) || (server !== 'other' && addresses.has(vip))
}

/** @param removed the addresses that the stop removes from the host */
export function breaksAtStop(client: LocalClient, removed: ReadonlySet<number>): boolean {
  return typeof client.server === 'object' || client.hasTargetPort || needsAddress(client, removed)
}

export interface LocalClientResetsOptions {
  clusterState: () => ClusterState
  clients: Pick<LocalClientTable, 'end'>
  log: Pick<Logger, 'info' | 'warn'>
}

export class LocalClientResets {
  readonly #options: LocalClientResetsOptions
  #last: ClusterState | undefined
  /** The addresses that have left the host since the last completed pair of passes. */
  readonly #removed = new Set<number>()
  #repeatMs = Infinity

  constructor(options: LocalClientResetsOptions) {
    this.#options = options
  }

  /** Call it with every new cluster state. */
  follow(state: ClusterState): void {
    if (state.isStale || state.own.accepts.length === 0) return
    const last = this.#last
    this.#last = state
    const hasChanged = last === undefined || this.#noteLosses(last, state)
    // Without the hook on `lo`, no local client has ever left this node.
    if (!state.plan.hasLocalClients && !last?.plan.hasLocalClients && this.#repeatMs === Infinity)
      return this.#removed.clear()
    if (!hasChanged && state.nowMs < this.#repeatMs) return
    this.#repeatMs = hasChanged ? state.nowMs + REPEAT_MS : Infinity
    void this.#end(state)
    if (!hasChanged) this.#removed.clear()
  }

  /**
   * Resets those of a failed peer's connections that the VIP's owner had placed for this node's clients. A probe from
   * this host cannot reach them.
   */
  endListed(connections: readonly ProbedConnection[]): void {
    const state = this.#options.clusterState()
    if (state.plan.hasLocalClients && connections.length > 0) void this.#end(state, new Set(connections.map(keyOf)))
  }

  /** @returns whether a backend node, a service or an address may be gone */
  #noteLosses(last: ClusterState, state: ClusterState): boolean {
    const before = this.#removed.size
    if (last.plan.vips !== state.plan.vips)
      for (const vip of new Set(last.plan.vips).difference(new Set(state.plan.vips))) this.#removed.add(ipNumber(vip))
    return (
      this.#removed.size > before ||
      last.services.table !== state.services.table ||
      last.isAwaiting !== state.isAwaiting ||
      (last.known !== state.known && last.known.some((one, at) => isServing(one) && isGone(state, one, at)))
    )
  }

  async #end(state: ClusterState, listed?: ReadonlySet<string>): Promise<void> {
    const { clients, clusterState, log } = this.#options
    const targets = localTargetsOf(state)
    const removed = this.#removed.difference(new Set(targets))
    const isBroken = (client: LocalClient): boolean => {
      const [{ server, vip, ports }, latest] = [client, clusterState()]
      const { table } = latest.services
      if (needsAddress(client, removed)) return true
      if (server === 'other') return listed?.has(keyOf({ ...client.atServer, vip })) === true
      if (typeof server === 'object' && isGone(latest, server)) return true
      const needsService = typeof server === 'object' || client.hasTargetPort
      return needsService && table.find('tcp', ports & 0xffff, table.vipOf(vip)) === undefined
    }
    try {
      const ended = await clients.end([...targets, ...removed], isBroken)
      if (ended > 0) log.info({ event: 'clients-told', ended }, 'reset the broken connections of local clients')
    } catch (error) {
      log.warn({ event: 'clients-told', error }, 'failed to reset the connections of local clients')
    }
  }
}

function isServing({ existing, member }: ClusterState['known'][number]): boolean {
  return existing !== 'reset' && !hasStopped(member)
}

/** @param at the member's likely position in `known` */
function isGone({ known, isAwaiting }: ClusterState, peer: { index: number; generation: number }, at = 0): boolean {
  const found = known[at]?.index === peer.index ? known[at] : known.find(({ index }) => index === peer.index)
  return found === undefined ? !isAwaiting : found.generation !== peer.generation || !isServing(found)
}
