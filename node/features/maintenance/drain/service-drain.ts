/**
 * The part of a drain that concerns single services.
 *
 *     paused      weight 0: the service gets no new flows, while the node's other services continue (`deploy --service`)
 *     withdrawn   the node advertises that it does not run the UDP service, so entry nodes move its existing flows
 *
 * A UDP sender such as a syslog client never ends its flow. A drained UDP service is therefore withdrawn as soon as its
 * server answers no session, and at the latest before a deploy runs its command.
 */
import { runsOn, type Service } from '../../../state/services/service.ts'
import { mayServe, type ClusterState } from '../../../state/cluster-state.ts'
import type { DrainedServices } from '../../../state/own-record.ts'
import { stateOn, type ServiceGroup, type ServingNode } from '../../../state/service-state.ts'
import type { ServedFlow, ServedFlows } from './served-flows.ts'

/** Time for a withdrawal to reach the entry nodes, and for the server to read the last datagrams. */
const MOVE_MS = 1_000

/** What a deploy requires of single services, by name. */
export interface DeployScope {
  /** The services that get no new flows, even if the node is not drained. */
  readonly paused: readonly string[]
  /** The services whose UDP flows and sticky clients must leave now; undefined for all. */
  readonly released: readonly string[] | undefined
  /** The services whose servers the command may have stopped. They are no last resort. */
  readonly stopping?: readonly string[] | 'all'
  /** Set from the drain until the command has ended. */
  readonly isDeploying?: true
}

export interface ServiceDrainParts {
  clusterState: () => ClusterState
  /** This node, with the real health of its withdrawn services. */
  self: () => ServingNode
  flows: ServedFlows
  /** See `HeldClients.pinnedCount`. */
  pinnedCount: (services: readonly Service[]) => number
  advertise: (services: DrainedServices) => void
  nowMs: () => number
}

export class ServiceDrain {
  readonly #parts: ServiceDrainParts
  #scope: DeployScope = { paused: [], released: [] }
  /** The drained UDP services without sessions. */
  #quiet = new Set<string>()
  /** When each service was withdrawn. */
  #withdrawnMs = new Map<string, number>()
  #isScanning = false

  constructor(parts: ServiceDrainParts) {
    this.#parts = parts
  }

  /** The services whose connections a drain waits for; undefined for all. */
  get selection(): readonly string[] | undefined {
    const { paused } = this.#scope
    return paused.length === 0 || this.#parts.clusterState().own.drained ? undefined : paused
  }

  /** Whether the entry nodes have had time to move all UDP flows and pinned clients of the released services. */
  get hasReleased(): boolean {
    const { clusterState, pinnedCount, nowMs } = this.#parts
    const released = clusterState().services.table.all.filter(({ name }) => this.isReleased(name))
    return pinnedCount(released) === 0 && this.#withdrawnMs.values().every((ms) => nowMs() - ms >= MOVE_MS)
  }

  isReleased(service: string): boolean {
    return this.#scope.released?.includes(service) ?? true
  }

  /** Whether a UDP flow still arrives at this node. */
  isArriving({ service, isActive, lastMs }: ServedFlow): boolean {
    const withdrawnMs = this.#withdrawnMs.get(service.name)
    if (withdrawnMs === undefined) return isActive
    return isActive && this.#parts.nowMs() - Math.max(withdrawnMs, lastMs) < MOVE_MS
  }

  setScope(scope: DeployScope): void {
    this.#scope = scope
    this.update()
  }

  /** Follows a drain, an undrain or a change of the peers. @returns the services that are still waiting */
  update(): Service[] {
    const { advertise, nowMs } = this.#parts
    const drained = this.#drained()
    this.#quiet = new Set(drained.map(({ name }) => name).filter((name) => this.#quiet.has(name)))
    const isDue = ({ name }: Service): boolean => this.#quiet.has(name) || this.isReleased(name)
    const withdrawn = drained.filter(isDue).map(({ name }) => name)
    this.#withdrawnMs = new Map(withdrawn.map((name) => [name, this.#withdrawnMs.get(name) ?? nowMs()]))
    const { released: _released, ...scope } = this.#scope
    advertise({ ...scope, withdrawn })
    return drained.filter((service) => !isDue(service))
  }

  /** Withdraws the services whose sessions have ended. Call it regularly. */
  async check(): Promise<void> {
    const { flows, pinnedCount } = this.#parts
    const waiting = new Map(this.update().map((service) => [service.name, service]))
    if (waiting.size === 0 || this.#isScanning) return
    this.#isScanning = true
    await flows(({ service, isSession }) => isSession && waiting.delete(service.name), 'udp').finally(
      () => (this.#isScanning = false),
    )
    // A one-way stream may belong to a sticky client's session on another port.
    for (const service of waiting.values()) if (pinnedCount([service]) === 0) this.#quiet.add(service.name)
    this.update()
  }

  /** Returns the drained UDP services that a peer can take over. */
  #drained(): Service[] {
    const { config, own, known, services } = this.#parts.clusterState()
    const { paused } = this.#scope
    if (!own.drained && paused.length === 0) return []
    const self = this.#parts.self()
    const peers = known.filter((one) => !one.member.self && mayServe(one))
    const hasPeer = ({ backends }: ServiceGroup) => peers.some(({ index }) => backends.get(index)?.health === 'healthy')
    return services.states.flatMap((state) => {
      const { service, group, ipv6Group } = state
      if (service.protocol !== 'udp' || state.backends !== undefined || !runsOn(service, config)) return []
      const { health, ipv6 } = stateOn(state, self) ?? {}
      const needsIpv6 = ipv6Group !== undefined && self.hasIpv6 && ipv6 !== 'refused'
      const isCovered = (health === 'refused' || hasPeer(group)) && (!needsIpv6 || hasPeer(ipv6Group))
      return isCovered && (own.drained || paused.includes(service.name)) ? service : []
    })
  }
}
