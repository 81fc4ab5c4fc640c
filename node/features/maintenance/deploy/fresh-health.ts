/**
 * Proves that this node's services are healthy by results that are newer than a deploy's command. The advertised health
 * alone is not enough, because it changes only after several failed checks. A service also needs:
 *
 *     with a health check    a new result; the checks are restarted, and their first result applies immediately
 *     otherwise              a listening socket now. A server in a container may have no visible one, so without it
 *                            the service must stay healthy until the port probes would have found it closed
 *     with a `web` check     also its normal response, whatever its health was before. A proxy keeps the port open if
 *                            the release crashes, so the check must pass for `WATCH_MS`, and after another restart
 *     with a stretched one   also a second restart after `WATCH_MS`, because its next regular result may come much later
 *     with a written one     a response that is not that of a proxy without a route, if it has never given another
 *
 * An implied check whose results do not count is like no check, and the deploy reports that.
 */
import type { Listeners } from '../../../../system/sockets/listeners.ts'
import { checkOf, NO_CHECK } from '../../../base/config/implied-check.ts'
import { NodeError } from '../../../base/errors.ts'
import { someOf } from '../../../base/format.ts'
import type { CheckJson } from '../../../base/schema/control-api.ts'
import type { DeployJson } from '../../../base/schema/deploy-api.ts'
import { acceptAdvice } from '../../health/responses/accept.ts'
import type { ResponseChange, UnverifiedService } from '../../health/responses/response-watch.ts'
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
const WATCH_MS = 3_000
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
  watch: Pick<HealthWatch, 'update' | 'status' | 'unconfirmed' | 'containerFault'>
  changes: () => readonly ResponseChange[]
  unverified: () => readonly UnverifiedService[]
  readListeners: () => Promise<Pick<Listeners, 'has'>>
  nowMs: () => number
}

export class FreshHealth {
  readonly #parts: FreshHealthParts
  /** How long each service has been healthy since the restart, by name. */
  #healthyMs = new Map<string, number>()
  #observedMs = 0
  #restartedMs = 0
  /** How long all services have been proven, up to `WATCH_MS`. */
  #watchedMs = 0
  /** The latest list of sockets. `restart` replaces this object, so that a read in progress is discarded. */
  #sockets: { listeners?: Pick<Listeners, 'has'> | undefined; isReading?: boolean } = {}

  constructor(parts: FreshHealthParts) {
    this.#parts = parts
  }

  /** A changed response is no gap, or the node would pass any release. */
  gaps(): Gaps {
    const changed = new Set(
      this.#parts.changes().map(({ service, isIpv6 }) => `${service} ${isIpv6 ? 'IPv6' : 'IPv4'}`),
    )
    return gapsOf(this.#local()).map(([name, places]) => [name, places.filter((one) => !changed.has(`${name} ${one}`))])
  }

  /**
   * Refuses a deploy that would only leave the node drained. A check with `host` may be waiting for the first release.
   * @throws NodeError E_CHECK_UNVERIFIED
   */
  refuseIfUnverified(among?: readonly string[]): void {
    const blind = this.#unverified(among).find(({ isNamed }) => !isNamed)
    if (blind === undefined) return
    const message = `the check of ${blind.service} ${blind.text}, so it cannot verify a release; the command did not run`
    const remedy = `${blind.remedy}; if this deploy starts the application for the first time, use --force`
    throw new NodeError('E_CHECK_UNVERIFIED', message, { remedy })
  }

  #unverified(among: readonly string[] | undefined): UnverifiedService[] {
    return this.#parts.unverified().filter(({ service, isImplied }) => !isImplied && (among?.includes(service) ?? true))
  }

  /** Returns what a deploy's client must know about learned responses. */
  notesOn({ phase, services }: DeployJson): Pick<DeployJson, 'watchMs' | 'advice' | 'warnings'> {
    const changes = this.#parts.changes().filter(({ service }) => services?.includes(service) ?? true)
    const learning = phase === 'checking' ? this.#learning(services) : []
    const changed = learning.filter((name) => changes.some(({ service }) => service === name))
    const mayAccept = changed.some((name) => !this.#parts.watch.containerFault(name))
    const advice = mayAccept ? acceptAdvice(changed) : phase === 'checking' && this.#unverified(services)[0]?.remedy
    if (phase !== 'done') {
      const stretchedMs = this.#parts.watch.status().map(({ stretchedIntervalMs = 0 }) => stretchedIntervalMs)
      const watchMs = WATCH_MS + STABLE_MS + Math.max(0, ...stretchedMs)
      return { ...(learning.length > 0 && { watchMs }), ...(advice && { advice }) }
    }
    const warnings = [...changes.map(({ warning }) => warning), ...this.#listenerOnly(services)]
    for (const name of services ?? this.#local().map(({ service }) => service.name)) {
      const why = this.#parts.watch.containerFault(name)
      if (why !== undefined) warnings.push(`${name} is still unhealthy, because ${why}`)
    }
    return warnings.length > 0 ? { warnings: [...new Set(warnings)] } : {}
  }

  /** Describes the services whose implied check could not verify the release. */
  #listenerOnly(among: readonly string[] | undefined): string[] {
    const { watch, unverified } = this.#parts
    const checked = new Set(watch.status().map(({ service }) => service))
    const blind = new Set(unverified().map(({ service }) => service))
    const names = this.#local()
      .filter(({ service }) => service.check === undefined && checkOf(service) !== undefined)
      .map(({ service }) => service.name)
      .filter((name) => (among?.includes(name) ?? true) && (blind.has(name) || !checked.has(name)))
    if (names.length === 0) return []
    return [
      `${someOf(names)}: only the listener was tested, because the implied check cannot verify a release; see dpr status`,
    ]
  }

  /** @throws NodeError E_CONFIG_INVALID if a CA certificate cannot be read, in which case the checks continue */
  restart(): void {
    this.#restartChecks()
    this.#healthyMs = new Map()
    this.#observedMs = this.#parts.nowMs()
    this.#watchedMs = 0
    this.#restartedMs = this.#observedMs
    this.#sockets = {}
  }

  #restartChecks(among?: readonly string[]): void {
    const { clusterState, watch } = this.#parts
    const { config, services } = clusterState()
    const isAmong = amongTest(among)
    const unchecked = new ServiceTable(
      services.table.all.map((service) => (isAmong(service.name) ? { ...service, check: NO_CHECK } : service)),
    )
    // The first update fails before the second can remove the checks.
    for (const each of [services.table, unchecked, services.table]) watch.update(config, each)
  }

  /** Observes the services and describes those that are not proven healthy. Call it several times a second. */
  unproven(gapsBefore: Gaps, among?: readonly string[]): string[] {
    const { watch, changes, nowMs } = this.#parts
    const stepMs = Math.min(STEP_MS_MAX, nowMs() - this.#observedMs)
    this.#observedMs = nowMs()
    this.#readSockets()
    const checks = Map.groupBy(watch.status(), ({ service }) => service)
    const waiting = this.#unhealthy(new Map(gapsBefore), checks, stepMs, among)
    const learning = this.#learning(among)
    const changed = new Map(changes().map(({ service, text }) => [service, text]))
    for (const name of learning) {
      if (changed.has(name)) waiting.set(name, changed.get(name))
      else if (checks.get(name)?.some(({ tested, why }) => !tested && why === null)) waiting.set(name, undefined)
    }
    for (const { service, text } of this.#unverified(among)) waiting.set(service, `its check ${text}`)
    if (learning.some((name) => waiting.get(name) !== undefined)) this.#watchedMs = 0
    if (waiting.size > 0 || learning.length === 0 || this.#watchedMs >= WATCH_MS)
      return [...waiting].map(([name, why]) => (why === undefined ? name : `${name} (${why})`))
    this.#watchedMs += stepMs
    // The latest result may be old, because of a long interval or a cached response.
    if (this.#watchedMs >= WATCH_MS) this.#restartChecks(learning)
    return learning
  }

  /** Returns the services whose checks must pass for `WATCH_MS`, and after another restart. */
  #learning(among: readonly string[] | undefined): string[] {
    const checks = new Map(this.#parts.watch.status().map((check) => [check.service, check]))
    const isWatched = (service: Service, check = checks.get(service.name)): boolean =>
      check !== undefined && (checkOf(service)?.type === 'web' || check.stretchedIntervalMs !== undefined)
    return this.#local()
      .flatMap(({ service }) => (isWatched(service) ? service.name : []))
      .filter(amongTest(among))
  }

  /** Maps the services that are not yet as healthy as before to the reason, or to undefined if they only need time. */
  #unhealthy(
    gaps: ReadonlyMap<string, string[]>,
    checks: ReadonlyMap<string, CheckJson[]>,
    stepMs: number,
    among: readonly string[] | undefined,
  ): Map<string, string | undefined> {
    const isAmong = amongTest(among)
    const services = this.#local()
      .filter(({ service }) => isAmong(service.name))
      .filter((local) => requiredOf(local, gaps.get(local.service.name)).length > 0)
    // The socket of a published port proves nothing about the server in the container.
    const unconfirmed = this.#parts.watch.unconfirmed(this.#sockets.listeners, this.#restartedMs + STABLE_MS)
    const probed = services.filter(
      (local) => unconfirmed.has(local.service.name) || !this.#isObserved(local, gaps.get(local.service.name), checks),
    )
    const probes = probed.reduce((sum, { addresses }) => sum + addresses.length, 0)
    const probedMs = FIRST_PROBE_MS + PROBE_BATCH_MS * Math.ceil(probes / PROBES_MAX)
    const unhealthy = services.flatMap((local): [string, string | undefined][] => {
      const { name } = local.service
      const results = checks.get(name) ?? []
      const isHealthy = (!hasCheck(local.service, checks) || havePassed(results)) && isRestored(local, gaps.get(name))
      const healthyMs = isHealthy ? (this.#healthyMs.get(name) ?? 0) + stepMs : 0
      this.#healthyMs.set(name, healthyMs)
      if (healthyMs >= (probed.includes(local) ? probedMs : STABLE_MS)) return []
      if (isHealthy) return [[name, undefined]]
      const why = this.#parts.watch.containerFault(name) ?? results.find((result) => result.why !== null)?.why
      return [[name, why ?? (results.length > 0 ? 'no result yet' : 'connections are refused')]]
    })
    return new Map(unhealthy)
  }

  /** Whether a health check or a socket shows that the service's ports are open. */
  #isObserved(local: LocalService, gaps: readonly string[] | undefined, checks: ReadonlyMap<string, unknown>): boolean {
    const { listeners } = this.#sockets
    const { service } = local
    const { nodeAddress, floatingIps } = this.#parts.clusterState().config
    if (service.targetPort !== undefined)
      return listeners?.has(service.protocol, service.targetPort, nodeAddress) === true
    const nodeIps = this.#parts
      .clusterState()
      .addresses.filter(({ preferredOwners }) => preferredOwners.some(({ self }) => self))
    return uncheckedPorts(service, checks).every((port) => {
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

function amongTest(among: readonly string[] | undefined): (name: string) => boolean {
  const names = among && new Set(among)
  return (name) => names?.has(name) ?? true
}

/** Whether every check has a new result, and one has passed. `isRestored` judges the addresses that are unhealthy. */
function havePassed(results: readonly CheckJson[]): boolean {
  const healthy = results.filter(({ health }) => health === 'healthy')
  // A healthy check with a reason has failed, but not yet `fall` times.
  return results.every(({ tested }) => tested) && healthy.length > 0 && healthy.every(({ why }) => why === null)
}

/** @param checks the checks whose results count, by service */
function hasCheck({ name, check }: Service, checks: ReadonlyMap<string, unknown>): boolean {
  return check === undefined ? checks.has(name) : check.type !== 'none'
}

function uncheckedPorts(service: Service, checks: ReadonlyMap<string, unknown>): number[] {
  const isChecked = hasCheck(service, checks) && reachesServicePort(checkOf(service)!, service)
  return singlePorts(service).filter((port) => !isChecked || port !== service.port)
}
