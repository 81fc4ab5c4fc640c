/**
 * Finds the ports at which the host may be serving UDP sessions that no flow table has recorded. Their datagrams look
 * like new flows, so unknown flows must stay local until each active session has sent one. Pure.
 */
import { type PortRange, withoutPorts } from '../base/config/ports.ts'
import type { ClusterState } from '../state/cluster-state.ts'

/** An active session sends a datagram in this time. */
const UNTRACKED_MS = 10_000

export class UntrackedUdp {
  readonly #hasLostFlows: boolean
  readonly #isJoining: boolean
  #isSteering = false
  /** What the last round steered. */
  #before: { ports: readonly PortRange[]; hasNodeIp: boolean } | undefined
  #untracked: PortRange | undefined
  #untilMs = Infinity

  constructor({ hasLostFlows = false, isJoining = false }: { hasLostFlows?: boolean; isJoining?: boolean }) {
    this.#hasLostFlows = hasLostFlows
    this.#isJoining = isJoining
  }

  /** Call it once the datapath receives the host's packets. */
  noteSteering(nowMs: number): void {
    if (!this.#isSteering) this.#untilMs = nowMs + UNTRACKED_MS
    this.#isSteering = true
  }

  /** Returns one range that has all such ports. Call it in every control loop round. */
  update(state: ClusterState): PortRange | undefined {
    if (state.nowMs >= this.#untilMs) this.#untracked = undefined
    const added = this.#newlyTracked(state)
    if (added.length === 0) return this.#untracked
    const { first = Infinity, last = 0 } = this.#untracked ?? {}
    this.#untracked = { first: Math.min(first, added[0]!.first), last: Math.max(last, added.at(-1)!.last) }
    if (this.#isSteering) this.#untilMs = state.nowMs + UNTRACKED_MS
    return this.#untracked
  }

  /** @returns sorted ranges */
  #newlyTracked({ config, services }: ClusterState): readonly PortRange[] {
    const before = this.#before
    const ports = services.table.ports('udp')
    // Unlike a VIP, a node IP has clients before DPR runs.
    const hasNodeIp = config.publishNodeAddress === true
    this.#before = { ports, hasNodeIp }
    if (before === undefined) return this.#hasLostFlows || (hasNodeIp && this.#isJoining) ? ports : []
    if (hasNodeIp && !before.hasNodeIp) return ports
    // On Kubernetes, a new Service has no earlier clients.
    return ports === before.ports || config.kubernetes !== undefined ? [] : withoutPorts(ports, before.ports)
  }
}
