/**
 * Keeps the host's rules for routed clients in step with the routing tables. They change with every health verdict, so
 * they are not part of the host plan, whose update runs a dozen commands.
 */
import { isDeepStrictEqual } from 'node:util'
import type { HostSetup } from '../../datapath/host/host-setup.ts'
import type { RoutedPlan } from '../../datapath/host/routed-rules.ts'
import { failsClosed } from '../base/config/gates.ts'
import type { Logger } from '../base/log.ts'
import { Memo } from '../base/memo.ts'
import type { Warnings } from '../base/warnings.ts'
import type { HealthWatch } from '../features/health/checks/health-watch.ts'
import type { GateStates } from '../features/ownership/roles/gate-states.ts'
import { routedPlan } from '../routing/routed-plan.ts'
import type { ControlPlane } from './control-plane.ts'

/** Minimum intervals between checks of an unchanged plan against the host. */
const CHECK_MS = 500
/** The delay after a failure doubles, because a kernel that lacks a feature rejects the rules every time. */
const RETRY_MS = { first: 5_000, max: 300_000 }
const WARNING = { key: 'routed-clients' }

export interface RoutedFollowerOptions {
  host: Pick<HostSetup, 'routeClients' | 'sweepClients'>
  control: Pick<ControlPlane, 'clusterState' | 'published'>
  health: Pick<HealthWatch, 'isAtAnchor'>
  gateStates: Pick<GateStates, 'gatesOf'>
  /** False if the previous daemon has left the service addresses on the host. */
  isFirstStart: boolean
  nodeIpv6: () => string | undefined
  log: Logger
  warnings: Warnings
}

export class RoutedFollower {
  readonly #options: RoutedFollowerOptions
  readonly #plan = new Memo<RoutedPlan | undefined>(isDeepStrictEqual)
  readonly #sending = new Memo<string>()
  #applied: RoutedPlan | undefined
  #isPending = false
  #dueMs = -Infinity
  #retryMs = RETRY_MS.first

  constructor(options: RoutedFollowerOptions) {
    this.#options = options
  }

  /** Whether the host has the latest rules. Rejected rules count as done, because a kernel may never accept them. */
  get isUpdated(): boolean {
    return !this.#isPending && this.#wanted() === this.#applied
  }

  /** Call it after each round, and before the host gets new VIPs. Never rejects. */
  async follow(): Promise<void> {
    const { host, control, log, warnings } = this.#options
    const { nowMs } = control.clusterState
    const plan = this.#wanted()
    if (plan === this.#applied && nowMs < this.#dueMs) return
    this.#isPending ||= plan !== this.#applied
    this.#applied = plan
    this.#dueMs = Infinity
    try {
      await host.routeClients(plan).finally(() => (this.#isPending &&= plan !== this.#applied))
      await host.sweepClients()
      // The update for a later plan may have ended first.
      if (plan !== this.#applied) return
      this.#dueMs = nowMs + CHECK_MS
      this.#retryMs = RETRY_MS.first
      warnings.clear('host-update-failed', WARNING)
    } catch (error) {
      this.#dueMs = nowMs + this.#retryMs
      this.#retryMs = Math.min(2 * this.#retryMs, RETRY_MS.max)
      if (warnings.raise('host-update-failed', error, WARNING))
        log.warn({ event: 'host-update-failed', error }, 'failed to update the rules for containers and routed clients')
    }
  }

  #wanted(): RoutedPlan | undefined {
    const { control, health, gateStates, isFirstStart } = this.#options
    const { clusterState: cluster, published } = control
    const { routing, snapshot } = published
    const { plan, services, config, self, nowMs } = cluster
    if (!plan.hasLocalClients) return undefined
    const shutIn = (isIpv6: boolean) =>
      services.table.all
        .filter((one) => failsClosed(one) && !gateStates.gatesOf(one).some((gate) => gate.isOpen(isIpv6, nowMs)))
        .map(({ name }) => name)
    const anchored = Object.keys(config.floatingIps?.anchors ?? {}).flatMap((address) =>
      services.table.all.filter((one) => health.isAtAnchor(one, address)).map(({ name }) => ({ name, address })),
    )
    const facts = {
      isStarting: isFirstStart ? snapshot?.isStarting === true : self.policy.forwarding === 'starting',
      nodeIpv6: this.#options.nodeIpv6(),
      shut: { ipv4: shutIn(false), ipv6: shutIn(true) },
      anchored,
    }
    // The tables also change with the loads.
    const sending = this.#sending.get([routing.tables], () =>
      routing.tables.map(({ sendsLocalClients, isRemote }) => `${sendsLocalClients} ${isRemote}`).join(),
    )
    const madeOf = [plan, services.states, snapshot?.members, routing.bindingsVersion, sending, JSON.stringify(facts)]
    return this.#plan.get(madeOf, () => routedPlan({ cluster, routing, ...facts }))
  }
}
