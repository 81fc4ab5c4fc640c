/**
 * Watches this node's services: runs health checks and listener probes from the control loop. The result is gossiped in
 * the node's record, logged when it changes, and shown by `status` and metrics.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { boottimeMs } from '../../datapath/linux/libc.ts'
import { isInnerAddress } from '../../datapath/packet/inner-address.ts'
import { isIpv6Text } from '../../datapath/packet/ip-text.ts'
import { OutsideView } from '../../datapath/tun/outside-view.ts'
import type { CheckJson } from '../api/control-api.ts'
import type { ControlPlane } from '../control/control-plane.ts'
import type { ClusterPicture } from '../control/picture.ts'
import type { RecordedEvent } from '../event-book.ts'
import type { Logger } from '../log.ts'
import type { MetricSource } from '../api/metrics-table.ts'
import { changeWords, faultChanges, faultWarnings, isServed, servingOf, type Fault, type Serving } from './faults.ts'
import { HealthChecks, type CheckedService, type HealthChange, type RunServiceCheck } from './health-checks.ts'
import { ListenerWatch } from './listener-watch.ts'
import { hostHeader } from './bounded-get.ts'
import { checkRunner, type RunCheck } from './run-check.ts'
import { serviceName, type Health, type OwnService } from './service-groups.ts'
import { schemeOf, WebCheck } from './web-check.ts'
import { readAuthority } from '../config/authority.ts'
import type { Config } from '../config/keys.ts'

/** Longest time for which a start waits for the first results; a server that hangs is found out afterwards. */
const FIRST_MS = 1_000
const FIRST_POLL_MS = 10

export interface HealthWatchOptions {
  config: Config
  control: Pick<ControlPlane, 'setHealth'> & { readonly picture: Pick<ClusterPicture, 'own' | 'announced'> }
  /** Identity of this node. */
  id: string
  log: Pick<Logger, 'info' | 'warn'>
  /** Finds the address by which people know a published one. */
  shownBy: () => (address: string) => string
  /** Own addresses of this host by a configuration, as packets bear them, by the inner ones that stand for them. */
  ownOf: (config: Config) => ReadonlyMap<string, string>
  /**
   * The node's own address if redirected connections of this service and family are translated to it; undefined if they
   * keep the alias address as their destination.
   */
  deliversToOwnAddress?: (service: OwnService, isIpv6: boolean) => string | undefined
  /** Number of handshakes that real clients have completed with this node's server. Only its growth matters. */
  completedHandshakes?: (service: OwnService, isIpv6: boolean) => number
  /** Puts an event into the book, without a line in the log. */
  note: (event: RecordedEvent) => void
}

export class HealthWatch {
  readonly #checks: HealthChecks
  readonly #outside = new OutsideView()
  readonly #stopped = new AbortController()
  readonly #control: HealthWatchOptions['control']
  readonly #log: HealthWatchOptions['log']
  readonly #note: HealthWatchOptions['note']
  readonly #shownBy: HealthWatchOptions['shownBy']
  readonly #ownOf: HealthWatchOptions['ownOf']
  readonly #deliversToOwnAddress: NonNullable<HealthWatchOptions['deliversToOwnAddress']>
  readonly #completedHandshakes: NonNullable<HealthWatchOptions['completedHandshakes']>
  /** Own addresses in force, by the inner ones. */
  #own: ReadonlyMap<string, string>
  /** Addresses where clients arrive. */
  #arriving: { announced: readonly string[]; all: readonly string[] } = { announced: [], all: [] }
  readonly #listeners: ListenerWatch
  #services: readonly OwnService[]
  /** Published addresses that the host accepts, or will in a moment. */
  #accepted: readonly string[] = []
  /** Faults by who observed them. */
  readonly #faults = new Map<string, readonly Fault[]>()
  #serving: Serving = { health: new Map(), ipv6Health: new Map(), unserved: [] }
  /** Parts from which `#serving` was derived. */
  #madeOf: readonly unknown[] = []

  /** @throws NodeError E_CONFIG_INVALID if the certificate of an authority cannot be read */
  constructor(options: HealthWatchOptions) {
    const { config, control, id, log, shownBy, ownOf, note } = options
    this.#deliversToOwnAddress = options.deliversToOwnAddress ?? (() => undefined)
    this.#completedHandshakes = options.completedHandshakes ?? (() => 0)
    this.#control = control
    this.#log = log
    this.#note = note
    this.#shownBy = shownBy
    this.#ownOf = ownOf
    this.#own = ownOf(config)
    this.#services = config.services
    this.#listeners = new ListenerWatch({
      outside: this.#outside,
      report: (faults) => this.setFaults('listeners', faults.map(this.#known)),
      failed: (error) => log.warn({ event: 'listeners', error }, 'a server that ends is noticed by its checks alone'),
    })
    this.#checks = new HealthChecks({
      services: checkedServices(config),
      run: this.#asClients(checkRunner(this.#outside, new WebCheck({ signal: this.#stopped.signal }))),
      seed: id,
      onChange: (change) => this.#say(change),
    })
  }

  /** Looks once at every server before anybody is told that its service is served here. Waits for a bounded time. */
  async first(announced: readonly string[], accepted: readonly string[]): Promise<void> {
    const endMs = boottimeMs() + FIRST_MS
    this.#accepted = accepted
    this.#checks.tick(boottimeMs(), this.#arrivingAt(announced), accepted)
    this.#listen()
    await Promise.race([this.#listeners.scanned(), sleep(FIRST_MS)])
    while (!this.#checks.allTested() && boottimeMs() < endMs) await sleep(FIRST_POLL_MS)
    this.#tell()
  }

  /** Looks, and tells what has changed; called with each round of the control loop. */
  tick(): void {
    this.#accepted = this.#control.picture.own.accepts
    this.#checks.tick(boottimeMs(), this.#arrivingAt(this.#control.picture.announced), this.#accepted)
    this.#listen()
    this.#tell()
  }

  /** Addresses where clients arrive: the same list as long as nothing else is announced. */
  #arrivingAt(announced: readonly string[]): readonly string[] {
    if (announced !== this.#arriving.announced) {
      this.#arriving = { announced, all: [...announced, ...this.#own.keys()] }
    }
    return this.#arriving.all
  }

  /** Address at which the server is reached: what arrives at an own address and stays comes to the server as it is. */
  readonly #served = (address: string): string => this.#own.get(address) ?? address

  readonly #known = (fault: Fault): Fault => {
    const inner = [...this.#own].find(([, own]) => own === fault.address)?.[0]
    return inner === undefined ? fault : { ...fault, address: inner }
  }

  /**
   * Local addresses that connections to an address are delivered to, in order of preference. With transparent delivery,
   * another node's alias address becomes this node's own address, unless the server listens on the alias address only.
   */
  readonly #destinationsOf = (service: OwnService, address: string): [string] | [string, string] => {
    const served = this.#served(address)
    const own = isInnerAddress(served) ? this.#deliversToOwnAddress(service, isIpv6Text(served)) : undefined
    return own === undefined ? [served] : [own, served]
  }

  /** Runs checks where clients' connections are delivered, with the Host header that clients send. */
  #asClients(run: RunCheck): RunServiceCheck {
    return async (spec, address, service, signal) => {
      const { host = hostHeader(this.#shownBy()(address), service.port, schemeOf(spec, service.port)) } = spec
      const [preferred, fallback] = this.#destinationsOf(service, address)
      const result = await run({ ...spec, host }, preferred, service.port, signal)
      if (result.outcome !== 'refused' || fallback === undefined || signal.aborted) return result
      return run({ ...spec, host }, fallback, service.port, signal)
    }
  }

  /** Looks for listeners where no check looks. */
  #listen(): void {
    const nowMs = boottimeMs()
    if (!this.#listeners.isDue(nowMs)) return
    const checks = this.#checks.states()
    const isChecked = (service: string, address: string): boolean => {
      const ofIt = checks.filter((check) => check.service === service)
      // A dead server is no matter of single addresses.
      const isDead = ofIt.length > 0 && ofIt.every(({ health }) => health === 'refused')
      // A refused check does not say what to do for clients that other hosts pass on.
      const isToldBetter = (health: Health): boolean => health === 'refused' && isInnerAddress(address)
      return isDead || ofIt.some((check) => this.#served(check.address) === address && !isToldBetter(check.health))
    }
    const accepted = this.#accepted.map(this.#served)
    this.#listeners.scan(
      {
        services: this.#services,
        accepted,
        isChecked,
        destinationsOf: this.#destinationsOf,
        completedHandshakes: this.#completedHandshakes,
      },
      nowMs,
    )
  }

  /**
   * Takes over other services or checks, from a configuration that was read anew. Checks that are the same go on.
   * @throws NodeError E_CONFIG_INVALID as at the start; then nothing has changed
   */
  update(config: Config): void {
    this.#checks.update(checkedServices(config))
    this.#own = this.#ownOf(config)
    this.#arriving = { announced: [], all: [] }
    this.#services = config.services
    this.#tell()
  }

  /**
   * Replaces the faults that one source has observed (faults.ts), and reports those that began or ended.
   * @param by name of the source: `listeners`
   */
  setFaults(by: string, faults: readonly Fault[]): void {
    const before = this.#faults.get(by) ?? []
    if (JSON.stringify(faults) === JSON.stringify(before)) return
    this.#faults.set(by, [...faults])
    this.#tell()
    const changes = faultChanges(before, faults)
    const { begun, ended } = changeWords({
      begun: this.#shown(changes.begun),
      ended: this.#shown(changes.ended.filter(this.#isServed)),
    })
    for (const why of begun) {
      this.#note({ type: 'health', why })
      this.#log.warn({ event: 'health', why }, 'a service is not served here: its new flows go to peers')
    }
    for (const why of ended) {
      this.#note({ type: 'health', why })
      this.#log.info({ event: 'health', why }, 'a service is served here again')
    }
  }

  /**
   * Whether the end of a fault is to be told. Where a check has found out the same as whoever reported the fault, or
   * has still to find out, it is the check that tells.
   */
  readonly #isServed = ({ service, address }: Fault): boolean => {
    const isUntested = this.#checks.states().some((check) => check.service === service && !check.tested)
    return !isUntested && isServed(this.#serving, service, address)
  }

  /** Warnings about the faults there are, for `status`. */
  get warnings(): string[] {
    return faultWarnings(this.#shown(this.#allFaults()))
  }

  async stop(): Promise<void> {
    this.#checks.stop()
    this.#stopped.abort()
    await this.#listeners.close()
    await this.#outside.close()
  }

  status(): CheckJson[] {
    const nowMs = boottimeMs()
    return this.#shown(this.#checks.states()).map(({ sinceMs, why, answer, ...state }) => ({
      ...state,
      sinceMs: Math.max(0, Math.round(nowMs - sinceMs)),
      why: why ?? null,
      ...(answer !== undefined && { answer }),
    }))
  }

  /** Health and results for metrics. */
  figures(): MetricSource['health'] {
    return { services: this.#serving.health, results: this.#checks.results() }
  }

  /** Faults of services that are configured. */
  #allFaults(): Fault[] {
    const names = new Set(this.#services.map(serviceName))
    return [...this.#faults.values()].flat().filter(({ service }) => names.has(service))
  }

  #tell(): void {
    const madeOf = [this.#checks.health(), this.#services, this.#accepted, ...this.#faults.values()]
    if (madeOf.length === this.#madeOf.length && madeOf.every((part, i) => part === this.#madeOf[i])) return
    this.#madeOf = madeOf
    this.#serving = servingOf(this.#services, this.#accepted, this.#checks.states(), this.#allFaults())
    this.#control.setHealth(this.#serving)
  }

  /** Replaces addresses by those that people know. */
  #shown<About extends { address?: string }>(some: readonly About[]): About[] {
    const shown = this.#shownBy()
    return some.map((one) => (one.address === undefined ? one : { ...one, address: shown(one.address) }))
  }

  #say(change: HealthChange): void {
    const [{ service, address, from, to, why, afterMs }] = this.#shown([change]) as [HealthChange]
    this.#note({ type: 'health', address, why: `${service} is ${to}${why === undefined ? '' : `: ${why}`}` })
    const facts = { event: 'health', service, address, from, to, ...(why !== undefined && { why }), afterMs }
    if (to === 'healthy') this.#log.info(facts, 'the server is well again')
    else this.#log.warn(facts, 'the server is ill: its new flows go to peers')
  }
}

/**
 * Services of the configuration, as they are checked: with defaults that depend on the type, and the authority's
 * certificate.
 * @throws NodeError E_CONFIG_INVALID for a certificate that cannot be read
 */
export function checkedServices({ services, names }: Pick<Config, 'services' | 'names'>): CheckedService[] {
  return services.map(({ protocol, port, check }) => {
    if (check === undefined) return { protocol, port }
    const siteName = check.type === 'web' ? names?.records[0] : undefined
    const { type, path = '/', host = siteName, statuses, insecure = false, ca, ...times } = check
    const authority = ca === undefined ? undefined : readAuthority(ca)
    return { protocol, port, check: { type, path, host, statuses, insecure, authority, ...times } }
  })
}
