/**
 * Keeps the host's rules for routed clients in step with the routing tables. They change with every health verdict, so
 * they are not part of the host plan, whose update runs a dozen commands.
 */
import { isDeepStrictEqual } from 'node:util'
import type { HostSetup } from '../../datapath/host/host-setup.ts'
import type { RoutedPlan } from '../../datapath/host/routed-rules.ts'
import type { Logger } from '../base/log.ts'
import { Memo } from '../base/memo.ts'
import type { Warnings } from '../base/warnings.ts'
import { routedPlan } from '../routing/routed-plan.ts'
import type { ControlPlane } from './control-plane.ts'

/** Minimum intervals between checks of an unchanged plan against the host. */
const CHECK_MS = 500
const RETRY_MS = 5_000
const WARNING = { key: 'routed-clients' }

export interface RoutedFollowerOptions {
  host: Pick<HostSetup, 'routeClients'>
  control: Pick<ControlPlane, 'clusterState' | 'published'>
  nodeIpv6: () => string | undefined
  log: Logger
  warnings: Warnings
}

export class RoutedFollower {
  readonly #options: RoutedFollowerOptions
  readonly #plan = new Memo<RoutedPlan | undefined>(isDeepStrictEqual)
  readonly #sending = new Memo<string>()
  #applied: RoutedPlan | undefined
  #dueMs = -Infinity

  constructor(options: RoutedFollowerOptions) {
    this.#options = options
  }

  /** Call it after each round, and before the host gets new VIPs. Never rejects. */
  async follow(): Promise<void> {
    const { host, control, log, warnings } = this.#options
    const { nowMs } = control.clusterState
    const plan = this.#wanted()
    if (plan === this.#applied && nowMs < this.#dueMs) return
    this.#applied = plan
    this.#dueMs = Infinity
    try {
      await host.routeClients(plan)
      this.#dueMs = nowMs + CHECK_MS
      warnings.clear('host-update-failed', WARNING)
    } catch (error) {
      this.#dueMs = nowMs + RETRY_MS
      if (warnings.raise('host-update-failed', error, WARNING))
        log.warn({ event: 'host-update-failed', error }, 'failed to update the rules for containers and routed clients')
    }
  }

  #wanted(): RoutedPlan | undefined {
    const { clusterState: cluster, published } = this.#options.control
    const { routing, snapshot } = published
    if (!cluster.plan.hasLocalClients) return undefined
    const [isStarting, nodeIpv6] = [snapshot?.isStarting === true, this.#options.nodeIpv6()]
    // The tables also change with the loads.
    const sending = this.#sending.get([routing.tables], () =>
      routing.tables.map(({ sendsLocalClients, isRemote }) => `${sendsLocalClients} ${isRemote}`).join(),
    )
    return this.#plan.get(
      [
        cluster.plan,
        cluster.services.states,
        snapshot?.members,
        routing.bindingsVersion,
        sending,
        isStarting,
        nodeIpv6,
      ],
      () => routedPlan({ cluster, routing, isStarting, nodeIpv6 }),
    )
  }
}
