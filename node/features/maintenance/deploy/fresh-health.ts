/**
 * Proves that this node's services are healthy by results that are newer than a deploy's command. The advertised health
 * alone is not enough, because it changes only after several failed checks. A service also needs:
 *
 *     with a health check    a new result; the checks are restarted, and their first result applies immediately
 *     otherwise              a listening socket now. A server in a container has none on the host, so without a socket
 *                            the service must stay healthy until the port probes would have found it closed
 */
import type { Listeners } from '../../../../system/sockets/listeners.ts'
import type { CheckJson } from '../../../base/schema/control-api.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { reachesServicePort } from '../../health/checks/checked-port.ts'
import type { HealthWatch } from '../../health/checks/health-watch.ts'
import { PROBES_MAX } from '../../health/checks/listener-states.ts'
import { addressLookup } from '../../health/checks/service-addresses.ts'
import { singlePorts, type Service } from '../../../state/services/service.ts'
import { ServiceTable } from '../../../state/services/table.ts'
import { stateOn, type ServingNode } from '../../../state/service-state.ts'
import { gapsOf, isRestored, requiredOf, type Gaps, type LocalService } from './readiness.ts'

/** Time for which a service must stay healthy, which catches a server that exits right after its start. */
const STABLE_MS = 1_000
/**
 * Time until the port probes take a closed port out of service: the wait for the first probe with a margin, and three
 * probes per batch of `PROBES_MAX` addresses (../../health/checks/listener-states.ts).
 */
const FIRST_PROBE_MS = 7_000
const PROBE_BATCH_MS = 3_000
/** The most that the time between two observations counts, because the probes do not run while the daemon stalls. */
const STEP_MS_MAX = 500

export interface FreshHealthParts {
  clusterState: () => Pick<ClusterState, 'config' | 'own' | 'addresses' | 'services'>
  self: () => ServingNode
  watch: Pick<HealthWatch, 'update' | 'status' | 'containerFault'>
  readListeners: () => Promise<Pick<Listeners, 'has'>>
  nowMs: () => number
}

export class FreshHealth {
  readonly #parts: FreshHealthParts
  /** How long each service has been healthy since the restart, by name. */
  #healthyMs = new Map<string, number>()
  #observedMs = 0
  /** The latest list of sockets. `restart` replaces this object, so that a read in progress is discarded. */
  #sockets: { listeners?: Pick<Listeners, 'has'> | undefined; isReading?: boolean } = {}

  constructor(parts: FreshHealthParts) {
    this.#parts = parts
  }

  gaps(): Gaps {
    return gapsOf(this.#local())
  }

  /** @throws NodeError E_CONFIG_INVALID if a CA certificate cannot be read, in which case the checks continue */
  restart(): void {
    const { clusterState, watch, nowMs } = this.#parts
    const { config, services } = clusterState()
    const unchecked = new ServiceTable(services.table.all.map((service) => ({ ...service, check: undefined })))
    // The first update fails before the second can remove the checks.
    for (const each of [services.table, unchecked, services.table]) watch.update(config, each)
    this.#healthyMs = new Map()
    this.#observedMs = nowMs()
    this.#sockets = {}
  }

  /** Observes the services and describes those that are not proven healthy. Call it several times a second. */
  unproven(gapsBefore: Gaps, among?: readonly string[]): string[] {
    const { watch, nowMs } = this.#parts
    const stepMs = Math.min(STEP_MS_MAX, nowMs() - this.#observedMs)
    this.#observedMs = nowMs()
    this.#readSockets()
    const [gaps, checks] = [new Map(gapsBefore), Map.groupBy(watch.status(), ({ service }) => service)]
    const services = this.#local()
      .filter(({ service }) => among?.includes(service.name) ?? true)
      .filter((local) => requiredOf(local, gaps.get(local.service.name)).length > 0)
    const probed = services.filter((local) => !this.#isObserved(local, gaps.get(local.service.name)))
    const probes = probed.reduce((sum, { addresses }) => sum + addresses.length, 0)
    const probedMs = FIRST_PROBE_MS + PROBE_BATCH_MS * Math.ceil(probes / PROBES_MAX)
    return services.flatMap((local) => {
      const { name, check } = local.service
      const results = checks.get(name) ?? []
      const isHealthy = (check === undefined || havePassed(results)) && isRestored(local, gaps.get(name))
      const healthyMs = isHealthy ? (this.#healthyMs.get(name) ?? 0) + stepMs : 0
      this.#healthyMs.set(name, healthyMs)
      if (healthyMs >= (probed.includes(local) ? probedMs : STABLE_MS)) return []
      if (isHealthy) return name
      const why = watch.containerFault(name) ?? results.find((result) => result.why !== null)?.why
      return `${name} (${why ?? (results.length > 0 ? 'no result yet' : 'connections are refused')})`
    })
  }

  /** Whether a health check or a socket shows that the service's ports are open. */
  #isObserved(local: LocalService, gaps: readonly string[] | undefined): boolean {
    const { listeners } = this.#sockets
    const { service } = local
    const { nodeAddress, floatingIps } = this.#parts.clusterState().config
    if (service.targetPort !== undefined)
      return listeners?.has(service.protocol, service.targetPort, nodeAddress) === true
    const nodeIps = this.#parts.clusterState().addresses.filter(({ homes }) => homes.some(({ self }) => self))
    return uncheckedPorts(service).every((port) => {
      const has = (address: string | undefined) =>
        address !== undefined && listeners?.has(service.protocol, port, address)
      // Connections to an alias address may be delivered to the node IP.
      const isOpen = (address: string) =>
        has(address) || has(floatingIps?.anchors?.[address]) || nodeIps.some(({ own }) => has(own))
      return requiredOf(local, gaps).every(isOpen)
    })
  }

  #readSockets(): void {
    const sockets = this.#sockets
    if (sockets.isReading === true) return
    sockets.isReading = true
    void this.#parts
      .readListeners()
      .catch(() => undefined)
      .then((listeners) => Object.assign(sockets, { listeners, isReading: false }))
  }

  #local(): LocalService[] {
    const { services, own } = this.#parts.clusterState()
    const self = this.#parts.self()
    const addressesOf = addressLookup(services.table, own.accepts)
    return services.states.flatMap((one) => {
      const [{ service }, state] = [one, stateOn(one, self)]
      const addresses = addressesOf(service)
      return state?.runs === true && addresses.length > 0 ? { service, state, addresses } : []
    })
  }
}

/** Whether every check has a new result, and one has passed. `isRestored` judges the addresses that are unhealthy. */
function havePassed(results: readonly CheckJson[]): boolean {
  const healthy = results.filter(({ health }) => health === 'healthy')
  // A healthy check with a reason has failed, but not yet `fall` times.
  return results.every(({ tested }) => tested) && healthy.length > 0 && healthy.every(({ why }) => why === null)
}

function uncheckedPorts(service: Service): number[] {
  const { check } = service
  const isChecked = check !== undefined && reachesServicePort(check, service)
  return singlePorts(service).filter((port) => !isChecked || port !== service.port)
}
