/**
 * Monitors this node's services by running health checks and listener probes from the control loop. The result is
 * advertised in the member record, logged on every change, and shown in `dpr status` and metrics.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { isAliasAddress } from '../../../../system/ip/alias-address.ts'
import type { CheckResult } from '../../../host/checks/check-basics.ts'
import type { Host } from '../../../host/host.ts'
import type { ServerProbes } from '../../../host/probes.ts'
import type { RecordPublisher } from '../../members/record-publisher.ts'
import { MANY_SERVICES } from '../../../base/constants.ts'
import { Memo } from '../../../base/memo.ts'
import type { CheckJson, IgnoredCheckJson } from '../../../base/schema/control-api.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { ContainerWatch } from '../containers/container-watch.ts'
import { CertificateExpiry } from './certificate-expiry.ts'
import { checkedServices } from './checked-services.ts'
import { ephemeralPortConflicts } from './ephemeral-ports.ts'
import { faultChanges, faultConditions, isServed, missingCheckFaults, servingOf, type Fault } from './faults.ts'
import { HealthChecks, type CheckedService, type RunServiceCheck } from './health-checks.ts'
import { HealthLog, type HealthLogOptions } from './health-log.ts'
import { HungServers } from './hung-servers.ts'
import { HungUdpServers, type UdpTraffic } from './hung-udp-servers.ts'
import { IdleServices } from './idle-services.ts'
import { ListenerWatch } from './listener-watch.ts'
import { LocalServers, type LocalServersOptions } from './local-servers.ts'
import type { PassedChecks } from './passed-checks.ts'
import { ProgramCheck } from './program-check.ts'
import { followingRedirects } from './redirected-check.ts'
import { serviceCheckRunner } from './service-check.ts'
import { failsClosed } from '../../../base/config/gates.ts'
import {
  byAnyName,
  runsOn,
  serviceName,
  type Health,
  type OwnService,
  type Service,
} from '../../../state/services/service.ts'
import type { Serving } from '../../../state/services/advertised.ts'
import type { ServiceTable } from '../../../state/services/table.ts'
import type { Config } from '../../../base/config/keys.ts'
import { withCode, type Condition } from '../../../base/conditions/condition.ts'
import { placesLocalClients } from '../../../base/config/local-clients.ts'

/** Maximum time that startup waits for the first check results. A hung server is detected later. */
const FIRST_MS = 1_000
const FIRST_POLL_MS = 10
/** Least time between two updates of the health of `MANY_SERVICES`. Each takes every node a pass over all of them. */
const MANY_ADVERTISE_MS = 400

export interface HealthWatchOptions extends LocalServersOptions, HealthLogOptions {
  host: Pick<Host, 'clock' | 'files' | 'sockets' | 'runProgram' | 'openContainerEngine'> & {
    probes: Pick<Host['probes'], 'servers'>
  }
  control: { readonly clusterState: Pick<ClusterState, 'own' | 'announced'> }
  record: Pick<RecordPublisher, 'setHealth'>
  /** The learned verdicts of `web` checks (../responses/response-watch.ts). */
  responses?: {
    judging(run: RunServiceCheck, checks: HealthChecks['states']): RunServiceCheck
    normalOf(service: string, address: string): string | undefined
    unverified(): readonly { service: string; isImplied: boolean }[]
  }
  passed?: Pick<PassedChecks, 'has' | 'add' | 'keepOnly'>
  /** Id of this node. */
  id: string
  /** Returns the number of handshakes that real clients have completed with the local server. Only increases matter. */
  completedHandshakes?: (service: OwnService, isIpv6: boolean) => number
  /** Returns the verdict from which a new check of a service with a gate continues. */
  lastVerdict?: (service: Service, isIpv6: boolean) => Health | undefined
  /** See `IdleServices`. */
  activityOf?: (service: string) => number | undefined
  hasHealthyPeer?: (service: string) => boolean
  /** See `HealthChecksOptions.mayBeStopped`. */
  mayBeStopped?: (service: string) => boolean
  /** Absent if the responses of UDP servers cannot be observed. */
  udpTraffic?: UdpTraffic | undefined
  /** Set for a trial, whose programs must not overlap with those of the checks in force. */
  program?: ProgramCheck
}

export interface HealthFigures {
  /** Health of each service that has a health check. */
  services: ReadonlyMap<string, Health>
  /** Number of check results by outcome. */
  results: Readonly<Record<string, number>>
  /** Expiry of each service's TLS certificate, in ms of Unix time. */
  certificateExpiries?: ReadonlyMap<string, number>
}

export type ServerVerdict = { outcome: 'passed' | 'unknown' } | { outcome: 'failed'; why: string }

const ignore = (): void => undefined

export class HealthWatch {
  readonly #options: HealthWatchOptions
  readonly #checks: HealthChecks
  readonly #program: ProgramCheck
  readonly #host: HealthWatchOptions['host']
  readonly #probes: ServerProbes
  readonly #nowMs: () => number
  readonly #stopped = new AbortController()
  readonly #control: HealthWatchOptions['control']
  readonly #record: HealthWatchOptions['record']
  readonly #responses: HealthWatchOptions['responses']
  readonly #servers: LocalServers
  readonly #log: HealthLog
  readonly #completedHandshakes: NonNullable<HealthWatchOptions['completedHandshakes']>
  readonly #observed = new Memo<Serving>()
  readonly #listeners: ListenerWatch
  readonly #idle: IdleServices
  readonly #hung: HungServers
  readonly #hungUdp: HungUdpServers | undefined
  readonly #containers: ContainerWatch
  readonly #certificates = new CertificateExpiry(() => this.#counted())
  /** The services of the latest update, until the next tick. A deploy removes its checks only for a moment. */
  #updated: readonly CheckedService[] | undefined
  #advertisedAccepts: readonly string[] | undefined
  /** Faults by reporting source. */
  readonly #faults = new Map<string, readonly Fault[]>()
  #serving: Serving = { health: new Map(), ipv6Health: new Map(), unserved: [] }
  /** Inputs from which `#serving` was last derived. */
  #madeOf: readonly unknown[] = []
  #advertisedMs = -Infinity

  /** @throws NodeError E_CONFIG_INVALID if a CA certificate cannot be read */
  constructor(options: HealthWatchOptions) {
    const { host, config, services, control, id, log, shownBy } = options
    this.#options = options
    this.#host = host
    this.#probes = host.probes.servers(this.#stopped.signal)
    this.#nowMs = host.clock.boottimeMs
    this.#completedHandshakes = options.completedHandshakes ?? (() => 0)
    this.#control = control
    this.#record = options.record
    this.#responses = options.responses
    const servers = new LocalServers(options, (endpoint) => this.#listeners.has(endpoint))
    this.#servers = servers
    this.#log = new HealthLog(options, servers)
    this.#listeners = new ListenerWatch({
      probes: this.#probes,
      table: host.sockets.listeners(),
      nowMs: this.#nowMs,
      subject: () => ({
        config: servers.config,
        services: servers.services,
        nodeIps: [servers.config.nodeAddress, options.nodeIpv6?.() ?? []].flat(),
        addressesOf: servers.addressesOf.accepted,
      }),
      report: (faults) => this.setFaults('listeners', faults.map(servers.atAlias)),
      mayBeStopped: options.mayBeStopped,
      changed: (server, isClosed) => this.#checks.expedite(server, isClosed),
      failed: (error) =>
        log.warn(
          { event: 'listeners', error },
          'cannot scan listening sockets; only health checks will detect a stopped server',
        ),
    })
    this.#containers = new ContainerWatch({
      open: host.openContainerEngine,
      nowMs: this.#nowMs,
      recheck: (service) => {
        this.#checks.restart(service)
        this.#listeners.restart(service)
      },
      isTested: this.isTested,
      passes: (service) => isServed(this.#observedServing(), service),
      hasHealthyPeer: options.hasHealthyPeer ?? (() => false),
      report: (faults) => this.setFaults('containers', faults),
    })
    this.#containers.update(servers.services, config.docker?.socket)
    this.#hungUdp =
      options.udpTraffic &&
      new HungUdpServers({
        traffic: options.udpTraffic,
        failing: () => this.#failingServers('udp'),
        nowMs: this.#nowMs,
        onChange: (service, isHung) => this.#log.reportHung(service, isHung),
        failed: (error) =>
          log.warn({ event: 'health', error }, 'cannot list flows; UDP sessions may stay on a hung server'),
      })
    this.#hung = new HungServers({
      activity: host.sockets.activity,
      failing: () => this.#failingServers('tcp'),
      table: () => servers.table,
      nowMs: this.#nowMs,
      onChange: (service, isHung) => this.#log.reportHung(service, isHung),
      failed: (error) => log.warn({ event: 'health', error }, 'cannot scan sockets; panic mode may use a hung server'),
    })
    this.#program =
      options.program ??
      new ProgramCheck(config.name, (program) => {
        const scope = this.checkScope('check')
        return scope === undefined ? host.runProgram(program) : this.#probes.localProgram(program, scope)
      })
    const run = this.#certificates.observing(
      serviceCheckRunner({
        network: this.#listeners.published.checking(followingRedirects(this.#probes.check, this.#listeners)),
        program: this.#program,
        shown: (address) => shownBy()(address),
        destinationsOf: servers.destinationsOf,
        hasUdpReplies: this.#probes.hasUdpReplies,
      }),
    )
    // With `localClients`, containers depend on the verdict, but the request meter does not see their connections.
    const seesClients = (): boolean => !placesLocalClients(servers.config) || this.#listeners.published.hasNoContainers
    this.#idle = new IdleServices((service) => (seesClients() ? options.activityOf?.(service) : undefined))
    this.#updated = checkedServices(this.#host.files, config, services)
    this.#checks = new HealthChecks({
      services: this.#updated,
      passed: options.passed,
      mayBeStopped: options.mayBeStopped,
      isHung: (service) => this.#hung.names.includes(service) || this.#hungUdp?.names.includes(service) === true,
      run: options.responses?.judging(run, () => this.#checks.states()) ?? run,
      seed: id,
      isIdle: (service, nowMs) => this.#idle.isIdle(service, nowMs),
      onChange: (change) => {
        this.#log.reportChange(change)
        // Results that arrive together make one update. Before the first tick, `first` advertises them.
        // A gate and its term change only in a tick, and peers must not act on the health before that.
        if (this.#advertisedAccepts !== undefined && !servers.table.hasGates && !this.#hasManyServices)
          setImmediate(this.#advertiseUnlessStopped)
      },
      initial: (name, isIpv6, isContinued) => {
        const changing = servers.table.all[servers.table.placeOf(name)]
        const known = this.#serving[isIpv6 ? 'ipv6Health' : 'health']
        const kept = changing?.transition && byAnyName(changing, (one) => known.get(one))
        if (kept !== undefined) return { health: kept }
        const service = servers.gated(name)
        const health = service && options.lastVerdict?.(service, isIpv6)
        if (health !== undefined) return { health, isInherited: true }
        // A gate also closes in a stall. A VIP move must not mark the server down then, which would end its sessions.
        return service && failsClosed(service) && !isContinued ? { health: 'failing' } : undefined
      },
    })
  }

  /** Creates a watch of other services that shares the probes of this one, and has no effect (server-trial.ts). */
  forTrial(config: Config, services: ServiceTable): HealthWatch {
    const {
      responses: _responses,
      lastVerdict: _verdict,
      udpTraffic: _traffic,
      passed: _passed,
      ...options
    } = this.#options
    const probes: ServerProbes = {
      ...this.#probes,
      check: (spec, ...target) => this.#probes.check({ ...spec, isTrial: true }, ...target),
      close: async () => undefined,
    }
    return new HealthWatch({
      ...options,
      config,
      services,
      host: { ...this.#host, probes: { servers: () => probes } },
      program: this.#program,
      record: { setHealth: ignore },
      log: { info: ignore, warn: ignore },
      note: ignore,
    })
  }

  /** Returns whether the server of a service works at any of its addresses. */
  serverVerdict(name: string): ServerVerdict {
    const service = this.#servers.services.find((one) => one.name === name)
    const addresses = service === undefined ? [] : this.#servers.addressesOf.accepted(service)
    if (addresses.length === 0 || !this.isTested(name)) return { outcome: 'unknown' }
    if (addresses.some((one) => isServed(this.#serving, name, one))) return { outcome: 'passed' }
    const check = this.#checks.states().find((one) => one.service === name && one.health !== 'healthy')
    const fault = this.#allFaults().find((one) => one.service === name)
    return { outcome: 'failed', why: fault?.why ?? `the check fails (${check?.why})` }
  }

  /** Checks every local server once before the node advertises its services. */
  async first(announced: readonly string[], accepted: readonly string[], waitMs = FIRST_MS): Promise<void> {
    const endMs = this.#nowMs() + waitMs
    this.#servers.accept(accepted)
    const check = (): void =>
      this.#checks.tick(this.#nowMs(), this.#servers.arrivingAt(announced), this.#servers.addressesOf.accepted)
    // A check program gets only one address, which depends on the listeners if there is an anchor.
    if (!this.#servers.hasAnchors) check()
    this.#listen()
    const timeout = sleep(waitMs)
    const listed = this.#containers.first()
    await Promise.race([this.#listeners.scanned(), timeout])
    if (this.#servers.hasAnchors) check()
    while (!this.#checks.allTested() && this.#nowMs() < endMs) {
      await sleep(FIRST_POLL_MS)
      check()
    }
    await Promise.race([listed, timeout])
    this.#advertise()
  }

  /** Runs the checks that are due and advertises any change. Called every control loop round. */
  tick(): void {
    const { own, announced } = this.#control.clusterState
    if (own.accepts !== this.#advertisedAccepts && own.accepts.join() !== this.#servers.accepted.join())
      this.#servers.accept(own.accepts)
    this.#advertisedAccepts = own.accepts
    if (this.#updated !== undefined) this.#options.passed?.keepOnly(this.#updated)
    this.#updated = undefined
    this.#containers.tick()
    this.#checks.tick(this.#nowMs(), this.#servers.arrivingAt(announced), this.#servers.addressesOf.accepted)
    this.#listen()
    this.#hung.tick()
    this.#hungUdp?.tick()
    // The update and the round that follows it get separate turns. A transition's step must not overtake the health.
    const mayWait = this.#hasManyServices && !this.#servers.table.hasGates && !this.#servers.isChanging
    if (!mayWait) this.#advertise()
    else if (this.#nowMs() - this.#advertisedMs >= MANY_ADVERTISE_MS) setImmediate(this.#advertiseUnlessStopped)
  }

  get #hasManyServices(): boolean {
    return this.#servers.services.length > MANY_SERVICES
  }

  readonly #advertiseUnlessStopped = () => this.#stopped.signal.aborted || this.#advertise()

  readonly checkScope: LocalServers['checkScope'] = (user) => this.#servers.checkScope(user)
  readonly isAtAnchor: LocalServers['isAtAnchor'] = (service, address) => this.#servers.isAtAnchor(service, address)

  /** Returns the failing servers that panic mode could use. */
  #failingServers(protocol: Service['protocol']) {
    const failing = this.#checks.failing()
    return this.#servers.services
      .filter(
        (service) =>
          (failing.has(service.name) || this.#serving.health.get(service.name) === 'failing') &&
          service.protocol === protocol &&
          !failsClosed(service),
      )
      .map((service) => ({ service, isTimeout: failing.get(service.name) === true }))
  }

  /** Returns the health that this node advertises for a service, and whether this daemon has checked it. */
  verdictOf(service: Service, isIpv6: boolean): { health: Health; isTested: boolean; latest: CheckResult | undefined } {
    const { name } = service
    const ipv4 =
      this.#serving.health.get(name) ??
      (failsClosed(service) || !runsOn(service, this.#servers.config) ? 'failing' : 'healthy')
    const health = isIpv6 ? (this.#serving.ipv6Health.get(name) ?? ipv4) : ipv4
    return { health, isTested: this.#checks.isTested(name), latest: this.#checks.latestOf(name, isIpv6) }
  }

  /** With an anchor, the checks themselves depend on the listener scan. */
  readonly #isCovered = (intervalMs: number): boolean =>
    !this.#servers.hasAnchors &&
    this.#servers.ports.every((port) => {
      const destinationOf = (address: string): string => this.#servers.destinationsOf(port, address)[0]
      const checked = this.#checks.passingAt(port, intervalMs).map(destinationOf)
      return this.#servers.addressesOf.accepted(port).every((address) => checked.includes(destinationOf(address)))
    })

  /** Scans for listeners on the addresses that no health check covers. */
  #listen(): void {
    const nowMs = this.#nowMs()
    if (!this.#listeners.isDue(nowMs, this.#isCovered)) return
    const table = this.#servers.table
    const isChecked = (service: OwnService, address: string): boolean => {
      const ofIt = this.#checks.servicePortStates(serviceName(service))
      // If all checks are refused, the server is down, and per-address faults would add nothing.
      const isDead = ofIt.length > 0 && ofIt.every(({ health }) => health === 'refused')
      // If a health check on an alias address is refused, report the listener fault too, because its remedy explains
      // how to accept redirected connections.
      const prefersListenerFault = (health: Health): boolean => health === 'refused' && isAliasAddress(address)
      if (isDead) return true
      return (
        table.all[table.placeOf(serviceName(service))]?.port === service.port &&
        ofIt.some((check) => this.#servers.served(check.address) === address && !prefersListenerFault(check.health))
      )
    }
    this.#listeners.scan(
      {
        services: this.#servers.ports,
        addressesOf: this.#servers.addressesOf.served,
        isChecked,
        destinationsOf: this.#servers.destinationsOf,
        completedHandshakes: this.#completedHandshakes,
      },
      nowMs,
    )
  }

  /**
   * Applies the services and checks of a reloaded configuration. Unchanged checks keep their state.
   * @throws NodeError E_CONFIG_INVALID if a CA certificate cannot be read, in which case nothing has changed
   */
  update(config: Config, services: ServiceTable): void {
    const checked = checkedServices(this.#host.files, config, services)
    this.#servers.update(config, services)
    this.#updated = checked
    this.#idle.reset()
    this.#checks.update(checked, this.#servers.addressesOf.accepted)
    this.#containers.update(this.#servers.services, config.docker?.socket)
    this.#rescan(this.#servers.services.filter(({ transition }) => transition))
    this.#advertise()
  }

  /**
   * Scans the listeners of changing services at once. Until then, each keeps the faults of its former names. Unlike
   * after a container start, the server is the same, so its unchanged checks keep their results.
   */
  #rescan(changing: readonly Service[]): void {
    if (changing.length === 0) return
    for (const { name } of changing) this.#listeners.restart(name)
    const names = new Map(changing.flatMap(({ name, transition }) => transition!.aliases.map((alias) => [alias, name])))
    const renamed = (fault: Fault): Fault => ({ ...fault, service: names.get(fault.service) ?? fault.service })
    this.#faults.set('listeners', this.#faults.get('listeners')?.map(renamed) ?? [])
  }

  readonly isTested = (name: string): boolean => this.#checks.isTested(name) && this.#listeners.isTested(name)

  /** Whether the checks and listener scans of all changing services have results. */
  get hasTestedChanges(): boolean {
    return this.#servers.services.every(({ name, transition }) => transition === undefined || this.isTested(name))
  }

  /**
   * Replaces the faults from one source (faults.ts), and reports those that began or ended.
   * @param by name of the source, such as `listeners`
   */
  setFaults(by: string, faults: readonly Fault[]): void {
    const before = this.#faults.get(by) ?? []
    if (JSON.stringify(faults) === JSON.stringify(before)) return
    this.#faults.set(by, [...faults])
    this.#advertise()
    const changes = faultChanges(before, faults)
    this.#log.reportFaults({ begun: changes.begun, ended: this.#recovered(changes.ended) })
  }

  /**
   * Selects the ended faults to report. If a health check has found the same problem or has no result yet, that check
   * will report the recovery. A service that this node no longer runs has not recovered.
   */
  #recovered(ended: readonly Fault[]): Fault[] {
    const settled = new Set(this.#servers.services.map(serviceName))
    for (const { service, tested } of this.#counted()) if (!tested) settled.delete(service)
    return ended.filter(({ service, address }) => settled.has(service) && isServed(this.#serving, service, address))
  }

  /** Warnings about the current faults and port conflicts, for `dpr status`. */
  get conditions(): Condition[] {
    const conflicts = ephemeralPortConflicts(this.#servers.config, this.#servers.table, this.#host.sockets.sysctl).map(
      ({ found, remedy }) => `${found}. To fix this, ${remedy}.`,
    )
    const singlePrimary = this.#servers.table.all
      .filter(({ mode }) => mode === 'single-primary')
      .map(({ name }) => name)
    return [
      ...faultConditions(this.#log.shown(this.#allFaults()), singlePrimary),
      ...this.#listeners.conditions,
      ...this.#containers.conditions,
      ...this.#certificates.conditions(Date.now()),
      ...withCode('ephemeral-ports-overlap', conflicts),
    ]
  }

  /** Returns why a service's containers keep it out of service. */
  containerFault(name: string): string | undefined {
    return this.#faults.get('containers')?.find(({ service }) => service === name)?.why
  }

  /** Returns the TCP service ports whose servers have a listening socket on this host. */
  readonly listenedPorts = (): number[] => {
    const { ports, table, addressesOf } = this.#servers
    const hasListener = (own: OwnService): boolean =>
      own.protocol === 'tcp' && addressesOf.served(own).some((address) => this.#listeners.has({ ...own, address }))
    return ports.filter(hasListener).map((own) => {
      const service = table.all[table.placeOf(serviceName(own))]
      return service?.targetPort === undefined ? own.port : service.port
    })
  }

  readonly unconfirmed: ListenerWatch['published']['unconfirmed'] = (listeners, sinceMs) =>
    this.#listeners.published.unconfirmed(listeners, sinceMs)

  /** The services whose health may be about to change. */
  get unsettled(): string[] {
    return this.#checks.unsettled
  }

  async stop(): Promise<void> {
    this.#checks.stop()
    this.#containers.stop()
    this.#stopped.abort()
    await this.#listeners.close()
    await this.#probes.close()
  }

  #counted() {
    return this.#checks.states().flatMap(({ isIgnored, ...state }) => (isIgnored ? [] : state))
  }

  /** Returns the implied checks whose latest result does not count. */
  ignoredChecks(): IgnoredCheckJson[] {
    return this.#log
      .shown(this.#checks.states())
      .flatMap(({ service, address, answer, isIgnored, stretchedIntervalMs }) =>
        isIgnored && answer !== undefined
          ? { service, address, answer, ...(stretchedIntervalMs && { stretchedIntervalMs }) }
          : [],
      )
  }

  status(): CheckJson[] {
    const nowMs = this.#nowMs()
    const unverified = new Set(this.#responses?.unverified().flatMap((one) => (one.isImplied ? [] : one.service)))
    const states = this.#counted().map((state) => {
      const normal = this.#responses?.normalOf(state.service, state.address)
      return {
        ...state,
        ...(normal !== undefined && { normal }),
        ...(unverified.has(state.service) && { unverified: true as const }),
      }
    })
    return this.#log.shown(states).map(({ sinceMs, why, answer, ...state }) => ({
      ...state,
      sinceMs: Math.max(0, Math.round(nowMs - sinceMs)),
      why: why ?? null,
      ...(answer !== undefined && { answer }),
    }))
  }

  /** Returns service health and check result counts for metrics. */
  figures(): HealthFigures {
    return {
      services: this.#serving.health,
      results: this.#checks.results(),
      certificateExpiries: this.#certificates.expiries(),
    }
  }

  /** Returns the faults of the services that this node runs. */
  #allFaults(): Fault[] {
    const names = new Set(this.#servers.services.map(serviceName))
    const stopped = new Set(this.#faults.get('containers')?.flatMap(({ service, health }) => (health ? [] : service)))
    const reported = [...this.#faults.values()].flat().filter(({ service }) => names.has(service))
    // A stopped container explains the closed port.
    const isExplained = (fault: Fault): boolean =>
      stopped.has(fault.service) && this.#faults.get('listeners')?.includes(fault) === true
    return [...missingCheckFaults(this.#servers.services), ...reported.filter((fault) => !isExplained(fault))]
  }

  /** Returns the health according to the checks and port probes alone. */
  #observedServing(): Serving {
    const faults = this.#faults.get('listeners')
    return this.#observed.get([this.#checks.health(), this.#servers.services, this.#servers.accepted, faults], () =>
      servingOf(this.#servers.services, this.#servers.accepted, this.#checks.states(), faults ?? []),
    )
  }

  #advertise(): void {
    const madeOf = [
      this.#checks.health(),
      this.#hung.names,
      this.#hungUdp?.names,
      this.#servers.services,
      this.#servers.accepted,
      ...this.#faults.values(),
    ]
    if (madeOf.length === this.#madeOf.length && madeOf.every((part, i) => part === this.#madeOf[i])) return
    this.#madeOf = madeOf
    this.#advertisedMs = this.#nowMs()
    this.#serving = servingOf(this.#servers.services, this.#servers.accepted, this.#checks.states(), this.#allFaults())
    this.#record.setHealth({ ...this.#serving, hung: [...this.#hung.names, ...(this.#hungUdp?.names ?? [])] })
  }
}
