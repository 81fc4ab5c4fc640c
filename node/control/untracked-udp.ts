/**
 * Finds when the host may be serving UDP sessions that no flow table has recorded. Their datagrams look like new flows,
 * so all unknown UDP flows must stay local until each active session has sent one. Pure.
 */
import { type PortRange, withoutPorts } from '../base/config/ports.ts'
import type { ClusterState } from '../state/cluster-state.ts'

/** An active session sends a datagram in this time. */
const UNTRACKED_MS = 10_000

export class UntrackedUdp {
  #untilMs: number
  #isSteering = false
  /** Whether DPR has tracked the flows of the node IP. */
  #tracksNodeIp: boolean | undefined
  #ports: readonly PortRange[] | undefined

  constructor({ hasLostFlows, isJoining }: { hasLostFlows?: boolean; isJoining?: boolean }) {
    this.#untilMs = hasLostFlows === true ? Infinity : -Infinity
    if (isJoining === true) this.#tracksNodeIp = false
  }

  /** Call it once the datapath receives the host's packets. */
  noteSteering(nowMs: number): void {
    this.#isSteering = true
    if (this.#untilMs === Infinity) this.#untilMs = nowMs + UNTRACKED_MS
  }

  /** Call it in every control loop round. */
  isPending({ config, services, own, nowMs }: ClusterState): boolean {
    const ports = services.table.ports('udp')
    const before = this.#ports ?? ports
    // Unlike a VIP, a node IP has clients before DPR runs.
    const isNewNodeIp = config.publishNodeAddress === true && this.#tracksNodeIp === false
    const isNewPort = ports !== before && withoutPorts(ports, before).length > 0
    // On Kubernetes, a new Service has no earlier clients.
    if (isNewNodeIp || (isNewPort && config.kubernetes === undefined)) {
      this.#untilMs = this.#isSteering ? nowMs + UNTRACKED_MS : Infinity
    }
    this.#ports = ports
    this.#tracksNodeIp = config.publishNodeAddress === true
    return nowMs < this.#untilMs && ports.length > 0 && !own.drained
  }
}
