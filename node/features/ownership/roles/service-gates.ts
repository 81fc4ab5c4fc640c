/**
 * Acts on this node's own health verdicts for the services that have a gate (docs/design/primary.md): it lets the kernel
 * accept or refuse their connections, resets their sessions after a failure, and advertises this node's terms.
 */
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { failsClosed, hasGate, needsEnforcement, shutsDownSessions } from '../../../base/config/gates.ts'
import type { Fault } from '../../health/checks/faults.ts'
import type { HealthWatch } from '../../health/checks/health-watch.ts'
import { Memo } from '../../../base/memo.ts'
import { runsOn, type Health, type Service } from '../../../state/services/service.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { ServiceState } from '../../../state/service-state.ts'
import type { GateStates } from './gate-states.ts'
import { nextTerm } from './terms.ts'
import type { Verdict } from './verdict-file.ts'

/** The least time for which a verdict holds in the kernel, so that a stall of the daemon refuses no client. */
const LEASE_MS_MIN = 2_000
const FAMILIES = [false, true] as const

export interface ServiceGatesParts {
  clusterState: () => ClusterState
  health: Pick<HealthWatch, 'verdictOf' | 'setFaults'>
  gates: GateStates
  /** Returns why the kernel cannot enforce a gate on this host, if it cannot. */
  obstacle: () => string | undefined
  nodeIpv6: () => string | undefined
  /** Resets the connections of a service at these addresses. Never rejects. */
  endSessions: (service: Service, addresses: readonly string[]) => Promise<void>
  /** Resets the connections from programs on this host to a peer. Never rejects. */
  endLocalClients: (peerIndex: number) => Promise<void>
  /** Saves the verdicts and advertises the terms. */
  publish: (verdicts: readonly Verdict[]) => void
  nowMs: () => number
}

export class ServiceGates {
  readonly #parts: ServiceGatesParts
  readonly #states = new Memo<ServiceState[]>()
  /** Indices of the peers whose hosts are confirmed down. */
  #down: readonly number[] = []

  constructor(parts: ServiceGatesParts) {
    this.#parts = parts
  }

  /** Call it after every change of health, and several times a second. */
  tick(): void {
    const { clusterState, health, gates, publish } = this.#parts
    const state = clusterState()
    const { services, config } = state
    const states = this.#states.get([services, config], () =>
      services.table.hasGates ? services.states.filter(({ service }) => hasGate(service)) : [],
    )
    if (states.length === 0 && gates.verdicts.size === 0) return
    this.#followDownHosts(state)
    const own = states.filter(({ service }) => runsOn(service, config))
    health.setFaults(
      'gates',
      own.flatMap(({ service }) => this.#faultsOf(service, state)),
    )
    for (const { service } of states) this.#enforce(service, state)
    const before = gates.verdicts
    for (const { service } of states) {
      // Without a check, this node would not notice when its server is demoted.
      if (before.has(service.name) && !runsOn(service, config) && shutsDownSessions(service))
        void this.#parts.endSessions(service, addressesOf(service, state))
    }
    const verdicts = own.map((one) => this.#follow(one, before.get(one.service.name), state))
    if (JSON.stringify(verdicts) === JSON.stringify([...before.values()])) return
    gates.verdicts = new Map(verdicts.map((verdict) => [verdict.service, verdict]))
    publish(verdicts)
  }

  /** Local clients have no flow entries, so the datapath cannot reset those that wait or are idle. */
  #followDownHosts({ known }: ClusterState): void {
    const down = known.filter(({ existing }) => existing === 'reset').map(({ index }) => index)
    for (const index of down) if (!this.#down.includes(index)) void this.#parts.endLocalClients(index)
    this.#down = down
  }

  #enforce(service: Service, { config }: ClusterState): void {
    if (!failsClosed(service)) return
    const untilMs = this.#parts.nowMs() + Math.max(LEASE_MS_MIN, config.exits.restartLeaseMs)
    for (const isIpv6 of FAMILIES) {
      const { health, isTested } = this.#parts.health.verdictOf(service, isIpv6)
      for (const gate of this.#parts.gates.gatesOf(service)) {
        if (health !== 'healthy') gate.shut(isIpv6)
        // A verdict of the previous daemon is not renewed, so that a crash loop cannot keep it alive.
        else if (isTested) gate.open(isIpv6, untilMs)
      }
    }
  }

  #follow(state: ServiceState, before: Verdict | undefined, cluster: ClusterState): Verdict {
    const { health, endSessions } = this.#parts
    const { service } = state
    const [ipv4, ipv6] = FAMILIES.map((isIpv6) => health.verdictOf(service, isIpv6).health) as [Health, Health]
    const hasFailed = (address: string): boolean =>
      isIpv6Text(address)
        ? before?.ipv6 === 'healthy' && ipv6 !== 'healthy'
        : before?.ipv4 === 'healthy' && ipv4 !== 'healthy'
    if (shutsDownSessions(service) && (before?.ipv4 !== ipv4 || before.ipv6 !== ipv6)) {
      const failed = addressesOf(service, cluster).filter(hasFailed)
      if (failed.length > 0) void endSessions(service, failed)
    }
    const term = nextTerm(cluster, state, before?.term ?? 0, ipv4 === 'healthy' || ipv6 === 'healthy')
    return { service: service.name, ipv4, ipv6, term }
  }

  #faultsOf(service: Service, cluster: ClusterState): Fault[] {
    if (!needsEnforcement(service)) return []
    const obstacle = this.#parts.obstacle()
    if (obstacle !== undefined) {
      const remedy = 'failClosed and targetPort need the eBPF datapath. Run dpr doctor.'
      return [{ service: service.name, why: obstacle, remedy }]
    }
    if (service.targetPort === undefined || this.#parts.nodeIpv6() !== undefined) return []
    const [why, remedy] = [
      'targetPort needs an IPv6 node IP to translate to',
      'Give the interface a global IPv6 address.',
    ]
    return addressesOf(service, cluster)
      .filter(isIpv6Text)
      .map((address) => ({ service: service.name, address, why, remedy }))
  }
}

function addressesOf(service: Service, { services, own }: ClusterState): string[] {
  return services.table.addressesOf(service, own.accepts)
}
