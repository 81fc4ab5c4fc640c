/**
 * Monitors this node's services by running health checks and listener probes from the control loop. The result is
 * advertised in the member record, logged on every change, and shown in `dpr status` and metrics.
 */
import { isDeepStrictEqual } from 'node:util'
import { setTimeout as sleep } from 'node:timers/promises'
import { isAliasAddress } from '../../../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { CheckResult } from '../../../host/checks/check-basics.ts'
import type { Host } from '../../../host/host.ts'
import type { ServerProbes } from '../../../host/probes.ts'
import type { RecordPublisher } from '../../members/record-publisher.ts'
import { Memo } from '../../../base/memo.ts'
import type { CheckJson } from '../../../base/schema/control-api.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import type { Logger } from '../../../base/log.ts'
import { ContainerWatch } from '../containers/container-watch.ts'
import { CertificateExpiry } from './certificate-expiry.ts'
import { checkedServices } from './checked-services.ts'
import { ephemeralPortConflicts } from './ephemeral-ports.ts'
import {
  changeTexts,
  faultChanges,
  faultConditions,
  isServed,
  missingCheckFaults,
  servingOf,
  type Fault,
} from './faults.ts'
import { HealthChecks, type HealthChange, type RunServiceCheck } from './health-checks.ts'
import { HungServers } from './hung-servers.ts'
import { HungUdpServers, type UdpTraffic } from './hung-udp-servers.ts'
import { IdleServices } from './idle-services.ts'
import { ListenerWatch } from './listener-watch.ts'
import { ProgramCheck } from './program-check.ts'
import { followingRedirects } from './redirected-check.ts'
import { addressLookup, listeningPorts, localServices, type AddressesOf } from './service-addresses.ts'
import { serviceCheckRunner } from './service-check.ts'
import { failsClosed, hasGate } from '../../../base/config/gates.ts'
import { checksRole } from '../../../state/services/role-checks.ts'
import {
  byAnyName,
  runsOn,
  serviceName,
  type Health,
  type OwnService,
  type Service,
} from '../../../state/services/service.ts'
import type { Serving } from '../../../state/services/advertised.ts'
import type { CheckScope } from '../../../../datapath/kernel/check-cgroup.ts'
import { checkScopeOf, isCheckedAtGate } from './check-scope.ts'
import type { ServiceTable } from '../../../state/services/table.ts'
import type { Config } from '../../../base/config/keys.ts'
import { withCode, type Condition } from '../../../base/conditions/condition.ts'

/** Maximum time that startup waits for the first check results. A hung server is detected later. */
const FIRST_MS = 1_000
const FIRST_POLL_MS = 10

export interface HealthWatchOptions {
  host: Pick<Host, 'clock' | 'files' | 'sockets' | 'probes' | 'runProgram' | 'openContainerEngine'>
  config: Config
  services: ServiceTable
  control: { readonly clusterState: Pick<ClusterState, 'own' | 'announced'> }
  record: Pick<RecordPublisher, 'setHealth'>
  /** The learned verdicts of `web` checks (../responses/response-watch.ts). */
  responses?: {
    judging(run: RunServiceCheck, checks: HealthChecks['states']): RunServiceCheck
    normalOf(service: string, address: string): string | undefined
  }
  /** Id of this node. */
  id: string
  log: Pick<Logger, 'info' | 'warn'>
  /** Returns a function that maps an alias address to its node IP for display. */
  shownBy: () => (address: string) => string
  /** Returns a map from each of this node's alias addresses to its node IP, as seen in arriving packets. */
  ownOf: (config: Config) => ReadonlyMap<string, string>
  /**
   * Returns the node IP if the datapath delivers redirected connections of this service and address family to that IP.
   * Undefined if the connections keep the alias address as their destination.
   */
  deliversToOwnAddress?: (service: OwnService, isIpv6: boolean) => string | undefined
  /** Whether the firewall's rules send a service's clients to an anchor. Absent if no flow is delivered to an anchor. */
  usesAnchor?: ((service: string, anchor: string) => boolean) | undefined
  /** Returns the number of handshakes that real clients have completed with the local server. Only increases matter. */
  completedHandshakes?: (service: OwnService, isIpv6: boolean) => number
  /** Returns the IPv6 address at which a service with a gate is checked. */
  nodeIpv6?: () => string | undefined
  /** Returns the verdict from which a new check of a service with a gate continues. */
  lastVerdict?: (service: Service, isIpv6: boolean) => Health | undefined
  /** See `IdleServices`. */
  activityOf?: (service: string) => number | undefined
  hasHealthyPeer?: (service: string) => boolean
  /** Absent if the responses of UDP servers cannot be observed. */
  udpTraffic?: UdpTraffic | undefined
  /** Whether the datapath can send local clients to peers. */
  canRedirectLocalClients?: boolean
  /** Records an event in the event log without writing a log line. */
  note: (event: RecordedEvent) => void
}

export interface HealthFigures {
  /** Health of each service that has a health check. */
  services: ReadonlyMap<string, Health>
  /** Number of check results by outcome. */
  results: Readonly<Record<string, number>>
  /** Expiry of each service's TLS certificate, in ms of Unix time. */
  certificateExpiries?: ReadonlyMap<string, number>
}

export class HealthWatch {
  readonly #checks: HealthChecks
  readonly #host: HealthWatchOptions['host']
  readonly #probes: ServerProbes
  readonly #nowMs: () => number
  readonly #stopped = new AbortController()
  readonly #control: HealthWatchOptions['control']
  readonly #record: HealthWatchOptions['record']
  readonly #responses: HealthWatchOptions['responses']
  readonly #log: HealthWatchOptions['log']
  readonly #note: HealthWatchOptions['note']
  readonly #shownBy: HealthWatchOptions['shownBy']
  readonly #nodeIpv6: HealthWatchOptions['nodeIpv6']
  readonly #usesAnchor: HealthWatchOptions['usesAnchor']
  readonly #ownOf: HealthWatchOptions['ownOf']
  readonly #deliversToOwnAddress: NonNullable<HealthWatchOptions['deliversToOwnAddress']>
  readonly #completedHandshakes: NonNullable<HealthWatchOptions['completedHandshakes']>
  /** Current node IPs by alias address. */
  #own: ReadonlyMap<string, string>
  /** Service addresses for which this node is the entry node. */
  readonly #arriving = new Memo<readonly string[]>(isDeepStrictEqual)
  readonly #canRedirectLocalClients: boolean
  readonly #checkScope = new Memo<CheckScope>(isDeepStrictEqual)
  readonly #observed = new Memo<Serving>()
  readonly #listeners: ListenerWatch
  readonly #idle: IdleServices
  readonly #hung: HungServers
  readonly #hungUdp: HungUdpServers | undefined
  readonly #containers: ContainerWatch
  readonly #certificates = new CertificateExpiry(() => this.#checks.states())
  #config: Config
  #table: ServiceTable
  /** The services that this node runs, and their ports that need a listener. */
  #services: readonly Service[]
  #ports: readonly OwnService[]
  /** Service addresses that the host accepts or is about to accept. */
  #accepted: readonly string[] = []
  #advertisedAccepts: readonly string[] | undefined
  /** Each service's addresses among `#accepted`, and the same with node IPs instead of this node's alias addresses. */
  #addressesOf: { accepted: AddressesOf; served: AddressesOf } = { accepted: () => [], served: () => [] }
  /** Faults by reporting source. */
  readonly #faults = new Map<string, readonly Fault[]>()
  #serving: Serving = { health: new Map(), ipv6Health: new Map(), unserved: [] }
  /** Inputs from which `#serving` was last derived. */
  #madeOf: readonly unknown[] = []

  /** @throws NodeError E_CONFIG_INVALID if a CA certificate cannot be read */
  constructor(options: HealthWatchOptions) {
    const { host, config, services, control, id, log, shownBy, ownOf, note } = options
    this.#host = host
    this.#probes = host.probes.servers(this.#stopped.signal)
    this.#nowMs = host.clock.boottimeMs
    this.#deliversToOwnAddress = options.deliversToOwnAddress ?? (() => undefined)
    this.#completedHandshakes = options.completedHandshakes ?? (() => 0)
    this.#canRedirectLocalClients = options.canRedirectLocalClients === true
    this.#control = control
    this.#record = options.record
    this.#responses = options.responses
    this.#log = log
    this.#note = note
    this.#shownBy = shownBy
    this.#ownOf = ownOf
    this.#usesAnchor = options.usesAnchor
    this.#nodeIpv6 = options.nodeIpv6
    this.#own = ownOf(config)
    this.#config = config
    this.#table = services
    this.#services = localServices(config, services)
    this.#ports = listeningPorts(this.#services)
    this.#listeners = new ListenerWatch({
      probes: this.#probes,
      table: host.sockets.listeners(),
      nowMs: this.#nowMs,
      subject: () => ({
        config: this.#config,
        services: this.#services,
        nodeIps: [this.#config.nodeAddress, this.#nodeIpv6?.() ?? []].flat(),
        addressesOf: this.#addressesOf.accepted,
      }),
      report: (faults) => this.setFaults('listeners', faults.map(this.#known)),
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
    this.#containers.update(this.#services, config.docker?.socket)
    this.#hungUdp =
      options.udpTraffic &&
      new HungUdpServers({
        traffic: options.udpTraffic,
        failing: () => this.#failingServers('udp'),
        nowMs: this.#nowMs,
        onChange: (service, isHung) => this.#reportHung(service, isHung),
        failed: (error) =>
          log.warn({ event: 'health', error }, 'cannot list flows; UDP sessions may stay on a hung server'),
      })
    this.#hung = new HungServers({
      activity: host.sockets.activity,
      failing: () => this.#failingServers('tcp'),
      table: () => this.#table,
      nowMs: this.#nowMs,
      onChange: (service, isHung) => this.#reportHung(service, isHung),
      failed: (error) => log.warn({ event: 'health', error }, 'cannot scan sockets; panic mode may use a hung server'),
    })
    const run = this.#certificates.observing(
      serviceCheckRunner({
        network: this.#listeners.published.checking(followingRedirects(this.#probes.check, this.#listeners)),
        program: new ProgramCheck(config.name, (program) => {
          const scope = this.checkScope('check')
          return scope === undefined ? host.runProgram(program) : this.#probes.localProgram(program, scope)
        }),
        shown: (address) => shownBy()(address),
        destinationsOf: this.#destinationsOf,
      }),
    )
    // With `localClients`, containers depend on the verdict, but the request meter does not see their connections.
    const seesClients = (): boolean => this.#config.localClients !== true || this.#listeners.published.hasNoContainers
    this.#idle = new IdleServices((service) => (seesClients() ? options.activityOf?.(service) : undefined))
    this.#checks = new HealthChecks({
      services: checkedServices(this.#host.files, config, services),
      run: options.responses?.judging(run, () => this.#checks.states()) ?? run,
      seed: id,
      isIdle: (service, nowMs) => this.#idle.isIdle(service, nowMs),
      onChange: (change) => {
        this.#reportChange(change)
        // Results that arrive together make one update. Before the first tick, `first` advertises them.
        // A gate and its term change only in a tick, and peers must not act on the health before that.
        if (this.#advertisedAccepts !== undefined && !this.#table.hasGates)
          setImmediate(() => this.#stopped.signal.aborted || this.#advertise())
      },
      initial: (name, isIpv6) => {
        const changing = this.#table.all[this.#table.placeOf(name)]
        const known = this.#serving[isIpv6 ? 'ipv6Health' : 'health']
        const kept = changing?.transition && byAnyName(changing, (one) => known.get(one))
        if (kept !== undefined) return { health: kept }
        const service = this.#gated(name)
        const health = service && options.lastVerdict?.(service, isIpv6)
        if (health !== undefined) return { health, isInherited: true }
        return service && failsClosed(service) ? { health: 'failing' } : undefined
      },
    })
  }

  /** Checks every local server once before the node advertises its services. Waits at most `FIRST_MS`. */
  async first(announced: readonly string[], accepted: readonly string[]): Promise<void> {
    const endMs = this.#nowMs() + FIRST_MS
    this.#accept(accepted)
    const check = (): void => this.#checks.tick(this.#nowMs(), this.#arrivingAt(announced), this.#addressesOf.accepted)
    // A check program gets only one address, which depends on the listeners if there is an anchor.
    if (this.#usesAnchor === undefined) check()
    this.#listen()
    const timeout = sleep(FIRST_MS)
    const listed = this.#containers.first()
    await Promise.race([this.#listeners.scanned(), timeout])
    if (this.#usesAnchor !== undefined) check()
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
    if (own.accepts !== this.#advertisedAccepts && own.accepts.join() !== this.#accepted.join())
      this.#accept(own.accepts)
    this.#advertisedAccepts = own.accepts
    this.#containers.tick()
    this.#checks.tick(this.#nowMs(), this.#arrivingAt(announced), this.#addressesOf.accepted)
    this.#listen()
    this.#hung.tick()
    this.#hungUdp?.tick()
    this.#advertise()
  }

  /** Returns the connections that check programs and deploy commands must keep local; undefined if they stay anyway. */
  checkScope(user: 'check' | 'deploy'): CheckScope | undefined {
    const mayLeave = this.#config.localClients === true || (this.#own.size > 0 && isCheckedAtGate(this.#table))
    if (!this.#canRedirectLocalClients || !mayLeave) return undefined
    return this.#checkScope.get([this.#addressesOf, user], () =>
      checkScopeOf(user, this.#table, this.#config, this.#accepted, [...this.#own.values()]),
    )
  }

  /** Returns the failing servers that panic mode could use. */
  #failingServers(protocol: Service['protocol']) {
    const failing = this.#checks.failing()
    return this.#services
      .filter(
        (service) =>
          (failing.has(service.name) || this.#serving.health.get(service.name) === 'failing') &&
          service.protocol === protocol &&
          !failsClosed(service),
      )
      .map((service) => ({ service, isTimeout: failing.get(service.name) === true }))
  }

  #accept(accepted: readonly string[]): void {
    this.#accepted = accepted
    this.#addressesOf = {
      accepted: addressLookup(this.#table, accepted),
      served: addressLookup(this.#table, accepted.map(this.#served)),
    }
  }

  /** Returns the addresses for which this node is the entry node; the same array until `announced` changes. */
  #arrivingAt(announced: readonly string[]): readonly string[] {
    return this.#arriving.get([announced, this.#own], () => [...announced, ...this.#own.keys()])
  }

  /**
   * Returns the address on which the local server sees a connection. Local flows to a node IP keep that IP as their
   * destination.
   */
  readonly #served = (address: string): string => this.#own.get(address) ?? address

  readonly #known = (fault: Fault): Fault => {
    const alias = [...this.#own].find(([, own]) => own === fault.address)?.[0]
    return alias === undefined ? fault : { ...fault, address: alias }
  }

  /**
   * Returns the local addresses on which the server may receive connections to an address, in order of preference.
   * Where the eBPF programs can do so, they deliver connections for another node's alias address to this node's IP,
   * unless the server listens only on the alias address.
   */
  readonly #destinationsOf = (service: OwnService, address: string): [string] | [string, string] => {
    const anchor = this.#anchorOf(service, address)
    if (anchor !== undefined) {
      const usual = this.#gated(serviceName(service)) ? this.#config.nodeAddress : address
      return this.#prefersAnchor(service, anchor, usual) ? [anchor, usual] : [usual, anchor]
    }
    // At a VIP, a connection from this host could reach another node.
    if (this.#gated(serviceName(service)))
      return [isIpv6Text(address) ? (this.#nodeIpv6?.() ?? '::1') : this.#config.nodeAddress]
    const served = this.#served(address)
    const own = isAliasAddress(served) ? this.#deliversToOwnAddress(service, isIpv6Text(served)) : undefined
    return own === undefined ? [served] : [own, served]
  }

  #anchorOf(service: OwnService, address: string): string | undefined {
    const gated = this.#gated(serviceName(service))
    if (this.#usesAnchor === undefined || gated?.targetPort !== undefined || isIpv6Text(address)) return undefined
    const anchors = this.#config.floatingIps?.anchors ?? {}
    // A service with a gate has one check for all its addresses.
    return anchors[gated ? (this.#addressesOf.accepted(service).find((one) => one in anchors) ?? address) : address]
  }

  /** Mirrors `is_served_at_anchor` in destination.h. */
  #prefersAnchor(service: OwnService, anchor: string, usual: string): boolean {
    const has = (address: string): boolean => this.#listeners.has({ ...service, address })
    return this.#usesAnchor!(serviceName(service), anchor) ? has(anchor) || !has(usual) : has(anchor) && !has(usual)
  }

  /** Whether a floating IP's flows to this port are delivered to its anchor. */
  isAtAnchor(service: OwnService, address: string): boolean {
    const anchor = this.#config.floatingIps?.anchors?.[address] && this.#anchorOf(service, address)
    return anchor !== undefined && this.#prefersAnchor(service, anchor, address)
  }

  #gated(name: string): Service | undefined {
    const service = this.#table.hasGates ? this.#table.all[this.#table.placeOf(name)] : undefined
    return service && hasGate(service) ? service : undefined
  }

  /** Returns the health that this node advertises for a service, and whether this daemon has checked it. */
  verdictOf(service: Service, isIpv6: boolean): { health: Health; isTested: boolean; latest: CheckResult | undefined } {
    const { name } = service
    const ipv4 =
      this.#serving.health.get(name) ?? (failsClosed(service) || !runsOn(service, this.#config) ? 'failing' : 'healthy')
    const health = isIpv6 ? (this.#serving.ipv6Health.get(name) ?? ipv4) : ipv4
    return { health, isTested: this.#checks.isTested(name), latest: this.#checks.latestOf(name, isIpv6) }
  }

  /** With an anchor, the checks themselves depend on the listener scan. */
  readonly #isCovered = (intervalMs: number): boolean =>
    this.#usesAnchor === undefined &&
    this.#ports.every((port) => {
      const destinationOf = (address: string): string => this.#destinationsOf(port, address)[0]
      const checked = this.#checks.passingAt(port, intervalMs).map(destinationOf)
      return this.#addressesOf.accepted(port).every((address) => checked.includes(destinationOf(address)))
    })

  /** Scans for listeners on the addresses that no health check covers. */
  #listen(): void {
    const nowMs = this.#nowMs()
    if (!this.#listeners.isDue(nowMs, this.#isCovered)) return
    const checks = Map.groupBy(this.#checks.servicePortStates(), ({ service }) => service)
    const table = this.#table
    const isChecked = (service: OwnService, address: string): boolean => {
      const ofIt = checks.get(serviceName(service)) ?? []
      // If all checks are refused, the server is down, and per-address faults would add nothing.
      const isDead = ofIt.length > 0 && ofIt.every(({ health }) => health === 'refused')
      // If a health check on an alias address is refused, report the listener fault too, because its remedy explains
      // how to accept redirected connections.
      const prefersListenerFault = (health: Health): boolean => health === 'refused' && isAliasAddress(address)
      if (isDead) return true
      return (
        table.all[table.placeOf(serviceName(service))]?.port === service.port &&
        ofIt.some((check) => this.#served(check.address) === address && !prefersListenerFault(check.health))
      )
    }
    this.#listeners.scan(
      {
        services: this.#ports,
        addressesOf: this.#addressesOf.served,
        isChecked,
        destinationsOf: this.#destinationsOf,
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
    this.#own = this.#ownOf(config)
    this.#config = config
    this.#table = services
    this.#services = localServices(config, services)
    this.#ports = listeningPorts(this.#services)
    this.#accept(this.#accepted)
    this.#idle.reset()
    this.#checks.update(checked, this.#addressesOf.accepted)
    this.#containers.update(this.#services, config.docker?.socket)
    for (const { name, transition } of this.#services) if (transition) this.#rescan(name, transition.aliases)
    this.#advertise()
  }

  /** Scans the listeners of a changing service at once. Until then, it keeps the faults of its former names. */
  #rescan(name: string, aliases: readonly string[]): void {
    this.#listeners.restart(name)
    const renamed = (fault: Fault): Fault => (aliases.includes(fault.service) ? { ...fault, service: name } : fault)
    this.#faults.set('listeners', this.#faults.get('listeners')?.map(renamed) ?? [])
  }

  readonly isTested = (name: string): boolean => this.#checks.isTested(name) && this.#listeners.isTested(name)

  /** Whether the checks and listener scans of all changing services have results. */
  get hasTestedChanges(): boolean {
    return this.#services.every(({ name, transition }) => transition === undefined || this.isTested(name))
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
    const { begun, ended } = changeTexts({
      begun: this.#shown(changes.begun),
      ended: this.#shown(this.#recovered(changes.ended)),
    })
    for (const why of begun) {
      this.#note({ type: 'health', member: this.#config.name, why })
      this.#log.warn({ event: 'health', why }, 'a local service refuses connections; new flows are redirected to peers')
    }
    for (const why of ended) {
      this.#note({ type: 'health', member: this.#config.name, why })
      this.#log.info({ event: 'health', why }, 'a local service accepts connections again')
    }
  }

  /**
   * Selects the ended faults to report. If a health check has found the same problem or has no result yet, that check
   * will report the recovery. A service that this node no longer runs has not recovered.
   */
  #recovered(ended: readonly Fault[]): Fault[] {
    const settled = new Set(this.#services.map(serviceName))
    for (const { service, tested } of this.#checks.states()) if (!tested) settled.delete(service)
    return ended.filter(({ service, address }) => settled.has(service) && isServed(this.#serving, service, address))
  }

  /** Warnings about the current faults and port conflicts, for `dpr status`. */
  get conditions(): Condition[] {
    const conflicts = ephemeralPortConflicts(this.#config, this.#table, this.#host.sockets.sysctl).map(
      ({ found, remedy }) => `${found}. To fix this, ${remedy}.`,
    )
    const singlePrimary = this.#table.all.filter(({ mode }) => mode === 'single-primary').map(({ name }) => name)
    return [
      ...faultConditions(this.#shown(this.#allFaults()), singlePrimary),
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

  status(): CheckJson[] {
    const nowMs = this.#nowMs()
    const states = this.#checks.states().map((state) => {
      const normal = this.#responses?.normalOf(state.service, state.address)
      return { ...state, ...(normal !== undefined && { normal }) }
    })
    return this.#shown(states).map(({ sinceMs, why, answer, ...state }) => ({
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
    const names = new Set(this.#services.map(serviceName))
    const stopped = new Set(this.#faults.get('containers')?.flatMap(({ service, health }) => (health ? [] : service)))
    const reported = [...this.#faults.values()].flat().filter(({ service }) => names.has(service))
    // A stopped container explains the closed port.
    const isExplained = (fault: Fault): boolean =>
      stopped.has(fault.service) && this.#faults.get('listeners')?.includes(fault) === true
    return [...missingCheckFaults(this.#services), ...reported.filter((fault) => !isExplained(fault))]
  }

  /** Returns the health according to the checks and port probes alone. */
  #observedServing(): Serving {
    const faults = this.#faults.get('listeners')
    return this.#observed.get([this.#checks.health(), this.#services, this.#accepted, faults], () =>
      servingOf(this.#services, this.#accepted, this.#checks.states(), faults ?? []),
    )
  }

  #advertise(): void {
    const madeOf = [
      this.#checks.health(),
      this.#hung.names,
      this.#hungUdp?.names,
      this.#services,
      this.#accepted,
      ...this.#faults.values(),
    ]
    if (madeOf.length === this.#madeOf.length && madeOf.every((part, i) => part === this.#madeOf[i])) return
    this.#madeOf = madeOf
    this.#serving = servingOf(this.#services, this.#accepted, this.#checks.states(), this.#allFaults())
    this.#record.setHealth({ ...this.#serving, hung: [...this.#hung.names, ...(this.#hungUdp?.names ?? [])] })
  }

  /** Replaces alias addresses with node IPs for display. */
  #shown<About extends { address?: string }>(some: readonly About[]): About[] {
    const shown = this.#shownBy()
    return some.map((one) => (one.address === undefined ? one : { ...one, address: shown(one.address) }))
  }

  #reportHung(service: string, isHung: boolean): void {
    const facts = { event: 'health', service }
    if (isHung) this.#log.warn(facts, 'the local server is hung; panic mode avoids it while another node serves')
    else this.#log.info(facts, 'the local server no longer counts as hung')
  }

  #reportChange(change: HealthChange): void {
    const [{ service, address, from, to, why, afterMs }] = this.#shown([change]) as [HealthChange]
    // Such a check fails in every switchover. ../../ownership/roles/role-watch.ts warns if the result is not explained by a role.
    const isRole = to === 'failing' && checksRole(this.#table, service)
    this.#note({
      type: 'health',
      member: this.#config.name,
      address,
      why: `${service} is ${isRole ? 'not selected' : to}${why === undefined ? '' : `: ${why}`}`,
    })
    const facts = { event: 'health', service, address, from, to, ...(why !== undefined && { why }), afterMs }
    if (to === 'healthy') this.#log.info(facts, 'the local server is healthy again')
    else if (isRole) this.#log.info(facts, 'the check does not select the local server; it gets no new flows')
    else this.#log.warn(facts, 'the local server is unhealthy; new flows are redirected to peers')
  }
}
