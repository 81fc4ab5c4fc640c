/**
 * Node-IP mode, on the backend node: closes the local sockets of connections whose entry node is gone. No other node
 * can send from that node's IP, so an idle socket would stay open forever, add to the load and block a drain.
 *
 *   entry node stopped or confirmed down   Probe each client (client-prober.ts). The datapath answers the kernel's
 *                                          challenge ACK with a RST (rules/node-ip-mode.ts). This also works for servers
 *                                          in containers. Then destroy the remaining sockets, if the kernel can.
 *   entry node rebooted                    Destroy the sockets that are older than the reboot. The datapath cannot
 *                                          help, because it tunnels replies to the entry node again.
 *
 * An entry node is confirmed down by the same evidence as a backend node (host-watch.ts).
 */
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import type { ProbedConnection } from '../../../../datapath/flows/flow.ts'
import { connectionAt, pagesOf } from '../../../../datapath/flows/pages.ts'
import { ipNumber, parseIpv6 } from '../../../../system/ip/ip-text.ts'
import type { Member } from '../../../../gossip/types.ts'
import { PROTOCOL_TCP } from '../../../../system/ip/protocols.ts'
import { entryNodeOf, type Vip } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { hasStopped } from '../../../state/own-record.ts'
import type { Logger } from '../../../base/log.ts'

/** Maximum number of attempts. An older kernel answers only about 500 probes per second, so several may be needed. */
const ATTEMPTS_MAX = 30
/** Wait for the result of the probes. A socket sends at most one challenge ACK in 500 ms. */
const ATTEMPT_MS = 1_000
/** Number of probes between pauses: 5,000 per second, in bursts that fit into the TUN device's queue. */
const PER_PAUSE = 100
const PAUSE_MS = 20

export type EntryNodeState = Pick<ClusterState, 'existing' | 'unsure' | 'nowMs'> & {
  addresses: readonly Vip[]
  self: { index: number }
}

export interface StrandedConnectionsOptions {
  datapath: Pick<FlowAccess, 'exportFlows'>
  /** Makes the kernel send a challenge ACK on a connection. */
  probe: (connection: ProbedConnection) => void
  /** Destroys the selected sockets of an alias address. `ports` is in the flow table's format. */
  destroy: (alias: string, isSelected: (client: number, ports: number) => boolean) => Promise<unknown>
  sleep: (ms: number) => Promise<unknown>
  log: Pick<Logger, 'info' | 'warn'>
}

interface EntryNode {
  bootId: string
  /** Latest time at which the node was known to be alive with this boot id. */
  aliveMs: number
  isGone: boolean
}

export class StrandedConnections {
  readonly #options: StrandedConnectionsOptions
  /** Entry nodes by alias address. */
  #entryNodes = new Map<string, EntryNode>()
  #isClosed = false

  constructor(options: StrandedConnectionsOptions) {
    this.#options = options
  }

  /**
   * Closes the connections of the entry nodes that have gone since the last call. Call it several times a second,
   * without waiting for earlier calls. Never rejects.
   */
  async follow({ addresses, existing, unsure: stale, nowMs, self }: EntryNodeState): Promise<void> {
    if (stale) return
    const isGone = (member: Member): boolean => hasStopped(member) || existing(member.record.id) === 'reset'
    const before = this.#entryNodes
    const closing: Promise<void>[] = []
    this.#entryNodes = new Map()
    for (const vip of addresses) {
      const node = entryNodeOf(vip)
      if (node === undefined || node.self) continue
      const { bootId } = node.record
      const last = before.get(vip.address)
      const aliveMs = node.status === 'alive' ? nowMs : (last?.aliveMs ?? -Infinity)
      const current = { bootId, aliveMs, isGone: vip.homes.every(isGone) }
      this.#entryNodes.set(vip.address, current)
      const close = (beforeMs: number, isFinal: boolean) =>
        this.#close(vip.address, node.record.name, self.index, beforeMs, isFinal)
      if (current.isGone && last?.isGone !== true) closing.push(close(nowMs, vip.homes.every(hasStopped)))
      else if (last !== undefined && last.bootId !== bootId) closing.push(close(last.aliveMs, true))
    }
    await Promise.all(closing)
  }

  /** Abandons the work in progress. */
  close(): void {
    this.#isClosed = true
  }

  /**
   * Closes the connections to an alias address that were opened before `beforeMs`.
   * @param isFinal true after a stop or reboot. Otherwise the entry node may return from a partition with its flows, and
   * the connections that are still open then continue.
   */
  async #close(alias: string, member: string, self: number, beforeMs: number, isFinal: boolean): Promise<void> {
    const { destroy, sleep, log } = this.#options
    const isGone = (): boolean => !this.#isClosed && this.#entryNodes.get(alias)?.isGone === true
    const isDone = (open: readonly unknown[]): boolean => open.length === 0 || !(isFinal || isGone())
    try {
      let open = await this.#list(alias, self, beforeMs)
      if (isDone(open)) return
      log.info(
        { event: 'entry-node-gone', member, connections: open.length },
        'closing the connections of an entry node',
      )
      for (let attempt = 0; attempt < ATTEMPTS_MAX && open.length > 0; attempt++) {
        if (isGone()) {
          await this.#probe(open, isGone)
          await sleep(ATTEMPT_MS)
          open = await this.#list(alias, self, beforeMs)
        }
        if (isDone(open)) return
        // The first probes can precede the snapshot that marks the entry node as gone.
        if (attempt === 0 && isGone()) continue
        const keys = new Set(open.map(({ client, ports }) => `${client} ${ports}`))
        await destroy(alias, (client, ports) => keys.has(`${client} ${ports}`))
        if (!isGone()) return
      }
    } catch (error) {
      if (this.#isClosed) return
      log.warn({ event: 'entry-node-gone', member, error }, 'failed to close the connections of an entry node')
    }
  }

  async #probe(connections: readonly ProbedConnection[], isGone: () => boolean): Promise<void> {
    for (const [i, connection] of connections.entries()) {
      if (i > 0 && i % PER_PAUSE === 0) await this.#options.sleep(PAUSE_MS)
      if (!isGone()) return
      this.#options.probe(connection)
    }
  }

  async #list(alias: string, self: number, beforeMs: number): Promise<ProbedConnection[]> {
    const found: ProbedConnection[] = []
    if (this.#isClosed) return found
    const ipv6 = parseIpv6(alias)
    const destination = { index: self, generation: 0 }
    const filter = { protocol: PROTOCOL_TCP, published: ipNumber(alias), destination, active: true } as const
    for await (const page of pagesOf(this.#options.datapath, filter)) {
      for (const [i, createdMs] of page.createdMs.entries()) {
        if (createdMs <= beforeMs) found.push(connectionAt(page, i, ipv6))
      }
    }
    return found
  }
}
