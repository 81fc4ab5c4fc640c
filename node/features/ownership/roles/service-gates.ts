/**
 * Acts on this node's own health verdicts for the services that have a gate (docs/design/primary.md): it lets the kernel
 * accept or refuse their connections, resets their sessions after a failure, and advertises this node's terms.
 */
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import {
  failsClosed,
  gateLeaseMs,
  hasGate,
  needsDaemon,
  needsEnforcement,
  shutsDownSessions,
} from '../../../base/config/gates.ts'
import type { Fault } from '../../health/checks/faults.ts'
import type { HealthWatch } from '../../health/checks/health-watch.ts'
import { Memo } from '../../../base/memo.ts'
import { byAnyName, runsOn, type Health, type Service } from '../../../state/services/service.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { mayGetSuccessor } from '../../../state/gate-lease.ts'
import type { ServiceState } from '../../../state/service-state.ts'
import type { GateStates } from './gate-states.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { Contact, type ContactParts } from './contact.ts'
import { addressesOf } from './roles.ts'
import { StandbySessions, type StandbySessionsParts } from './standby-sessions.ts'
import { StandbyWatch } from './standby-watch.ts'
import { RoleClaim } from './terms.ts'
import type { Verdict } from './verdict-file.ts'

/** A handshake that began before the gate closed can complete after a reset. */
const RESETS_AT_MS = [0, 50, 500, 2_000, 8_000]
const FAMILIES = [false, true] as const
const MARKED_DOWN = 'is marked down'

export interface ServiceGatesParts extends ContactParts, StandbySessionsParts {
  clusterState: () => ClusterState
  health: Pick<HealthWatch, 'verdictOf' | 'setFaults'>
  gates: GateStates
  /** Returns why the kernel cannot enforce a gate on this host, if it cannot. */
  obstacle: () => string | undefined
  nodeIpv6: () => string | undefined
  /** Saves the verdicts and advertises the terms. */
  publish: (verdicts: readonly Verdict[]) => void
  nowMs: () => number
}

export class ServiceGates {
  readonly #parts: ServiceGatesParts
  readonly #states = new Memo<ServiceState[]>()
  readonly #contact: Contact
  readonly #sessions: StandbySessions
  /** By service name. */
  readonly #roles = new Map<string, { claim: RoleClaim; standby: StandbyWatch }>()
  readonly #resetsDueMs = new Map<string, number[]>()

  constructor(parts: ServiceGatesParts) {
    this.#parts = parts
    this.#contact = new Contact(parts)
    this.#sessions = new StandbySessions(parts)
  }

  get conditions(): Condition[] {
    return this.#sessions.conditions
  }

  /** Call it after every change of health, and several times a second. */
  tick(): void {
    const { clusterState, health, gates, publish } = this.#parts
    const state = clusterState()
    const { services, config } = state
    const states = this.#states.get([services, config], () =>
      services.table.hasGates ? services.states.filter(({ service }) => hasGate(service)) : [],
    )
    const nowMs = this.#parts.nowMs()
    this.#contact.tick(nowMs)
    if (states.length === 0 && gates.verdicts.size === 0) return
    const own = states.filter(({ service }) => runsOn(service, config))
    health.setFaults(
      'gates',
      own.flatMap(({ service }) => this.#faultsOf(service, state)),
    )
    if (own.some(({ group }) => group.selection?.isSticky)) this.#contact.update(state, nowMs)
    const before = gates.verdicts
    const lastOf = (service: Service) => before.get(service.name) ?? byAnyName(service, (name) => before.get(name))
    const verdicts = own.map((one) => this.#decide(one, lastOf(one.service), state))
    for (const { service } of states) {
      this.#enforce(service, state)
      if (!runsOn(service, config) && shutsDownSessions(service)) this.#endRemoved(service, state, nowMs)
    }
    own.forEach(({ service }, at) => this.#endFailed(service, before.get(service.name), verdicts[at]!, state))
    this.#sessions.tick(state, own, nowMs)
    if (JSON.stringify(verdicts) === JSON.stringify([...before.values()])) return
    gates.verdicts = new Map(verdicts.map((verdict) => [verdict.service, verdict]))
    for (const name of this.#roles.keys()) if (!gates.verdicts.has(name)) this.#roles.delete(name)
    publish(verdicts)
  }

  #enforce(service: Service, cluster: ClusterState): void {
    const { config, members, mayAnnounce, own } = cluster
    const nowMs = this.#parts.nowMs()
    const untilMs = nowMs + gateLeaseMs(config)
    // Another node may have taken the role while this daemon was away.
    const isInformed =
      service.mode === 'single-primary'
        ? !this.#contact.isCatchingUp
        : service.mode === undefined || (mayAnnounce && (!own.announces || this.#contact.isCurrent(cluster)))
    if (needsDaemon(service)) {
      const endMs = mayGetSuccessor(service, members) ? untilMs : Infinity
      for (const gate of this.#parts.gates.gatesOf(service))
        for (const isIpv6 of FAMILIES) if (isInformed || gate.isOpen(isIpv6, nowMs)) gate.open(isIpv6, endMs)
      return
    }
    // The gate of a service that is about to fail closed must be open by then.
    if (!failsClosed(service) && service.transition === undefined) return
    const isOutranked = this.#roles.get(service.name)?.claim.isOutranked === true
    for (const isIpv6 of FAMILIES) {
      const { health, isTested } = this.#parts.health.verdictOf(service, isIpv6)
      for (const gate of this.#parts.gates.gatesOf(service)) {
        if (health !== 'healthy' || isOutranked) gate.shut(isIpv6)
        // A verdict of the previous daemon is not renewed, so that a crash loop cannot keep it alive.
        else if (isTested && (isInformed || gate.isOpen(isIpv6, nowMs))) gate.open(isIpv6, untilMs)
      }
    }
  }

  #decide(state: ServiceState, before: Verdict | undefined, cluster: ClusterState): Verdict {
    const { service } = state
    const nowMs = this.#parts.nowMs()
    const verdicts = FAMILIES.map((isIpv6) => this.#parts.health.verdictOf(service, isIpv6))
    const [ipv4, ipv6] = verdicts.map(({ health }) => health) as [Health, Health]
    const role = this.#roles.getOrInsertComputed(service.name, () => ({
      claim: new RoleClaim(before?.term ?? 0),
      standby: new StandbyWatch(before?.isStandby ?? (before?.ipv4 === 'failing' && before.term === 0)),
    }))
    const { claim, standby } = role
    const isHealthy = ipv4 === 'healthy' || ipv6 === 'healthy'
    claim.update({ cluster, state, contact: this.#contact, isHealthy, wasStandby: standby.isStandby, nowMs })
    standby.update(service, verdicts, nowMs)
    return { service: service.name, ipv4, ipv6, term: claim.term, isStandby: standby.isStandby }
  }

  /** Ends the sessions of a node that was taken out of `nodes`. Without a check, it would not notice a demotion. */
  #endRemoved(service: Service, cluster: ClusterState, nowMs: number): void {
    const { name, transition } = service
    const hasRun = [name, ...(transition?.aliases ?? [])].some((one) => this.#parts.gates.verdicts.has(one))
    const dueMs = hasRun ? RESETS_AT_MS.map((ms) => nowMs + ms) : this.#resetsDueMs.get(name)
    if (dueMs === undefined || nowMs < dueMs[0]!) return
    const later = dueMs.filter((ms) => ms > nowMs)
    if (later.length === 0) this.#resetsDueMs.delete(name)
    else this.#resetsDueMs.set(name, later)
    void this.#parts.endSessions(service, addressesOf(service, cluster), MARKED_DOWN)
  }

  #endFailed(service: Service, before: Verdict | undefined, { ipv4, ipv6 }: Verdict, cluster: ClusterState): void {
    const hasFailed = (address: string): boolean =>
      isIpv6Text(address)
        ? before?.ipv6 === 'healthy' && ipv6 !== 'healthy'
        : before?.ipv4 === 'healthy' && ipv4 !== 'healthy'
    if (shutsDownSessions(service) && (before?.ipv4 !== ipv4 || before.ipv6 !== ipv6)) {
      const failed = addressesOf(service, cluster).filter(hasFailed)
      if (failed.length > 0) void this.#parts.endSessions(service, failed, MARKED_DOWN)
    }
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
