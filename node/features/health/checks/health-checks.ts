/**
 * Schedules the health checks of this node's services, chooses the addresses to check, and derives each server's health
 * from the results. Time and I/O are injected (`tick`, `run`), so tests can use a fake clock.
 *
 *   tick ─▶ due? ─▶ run ─▶ result ─▶ state (`afterResult`) ─▶ service health: the worst of its addresses
 *
 * Runs of the same check never overlap, however long one takes, and a running check delays no other. Many checks are
 * spread over their intervals, which may be stretched (check-budget.ts). A stretched check still runs early for its
 * first result, to confirm a change, while its server is unhealthy, and when its server's socket opens or closes.
 *
 * An implied check may not suit the server, so its results are ignored until it has passed (`#counts`). The listener
 * test (listener-states.ts) runs beside it in any case.
 */
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { TokenBucket } from '../../../../system/token-bucket.ts'
import { parseIp } from '../../../base/config/ip.ts'
import type { CheckSpec, CheckResult } from '../../../host/checks/check-basics.ts'
import {
  costMsOf,
  RESERVE,
  stretchFactors,
  TICK_BUDGET_MS,
  TURN_BUDGET_MS,
  type BudgetedCheck,
} from './check-budget.ts'
import { reachesServicePort } from './checked-port.ts'
import type { PassedChecks } from './passed-checks.ts'
import type { AddressesOf } from './service-addresses.ts'
import { serviceName, worstOf, type Health, type OwnService } from '../../../state/services/service.ts'

export interface CheckedService extends OwnService {
  /** Health check settings. A service without a check is considered healthy. */
  readonly check?: CheckSpec | undefined
  /** Set if the check connects to the node IP, whichever service address it stands for. */
  readonly isAtNodeIp?: true
  /** See `BudgetedCheck`. */
  readonly hasRoles?: true
}

export interface HealthChange {
  service: string
  address: string
  from: Health
  to: Health
  /** Why the server is unhealthy. */
  why: string | undefined
  /** Time spent in the previous state, ms. */
  afterMs: number
}

/** Health check state of one service on one address, for `dpr status` and metrics. */
export interface CheckStatus {
  /** Service name, such as `tcp/80`. */
  service: string
  address: string
  health: Health
  /** Whether the check has produced a result yet. */
  tested: boolean
  /** Time of the last health change, on the clock passed to `tick`. */
  sinceMs: number
  why: string | undefined
  /** Summary of the latest check result. */
  answer: string | undefined
  /** Whether the check is implied, and has no result that counts. `health` is then `healthy`. */
  isIgnored: boolean
  /** The interval in force, if it is longer than the configured one. */
  stretchedIntervalMs?: number
}

/** Runs one health check of a service on an address. Never rejects. */
export type RunServiceCheck = (
  spec: CheckSpec,
  address: string,
  service: OwnService,
  signal: AbortSignal,
) => Promise<CheckResult>

export interface HealthChecksOptions {
  services: readonly CheckedService[]
  run: RunServiceCheck
  /** Per-node seed for the jitter, such as the node id, so that nodes do not check in lockstep. */
  seed: string
  onChange: (change: HealthChange) => void
  /** Whether a service has no clients, so that its check may reuse a TLS handshake. */
  isIdle?: (service: string, nowMs: number) => boolean
  /** Where implied checks have passed before. Without it, each new check has to pass again. */
  passed?: Pick<PassedChecks, 'has' | 'add'> | undefined
  /** Whether a server answers no client (hung-servers.ts). */
  isHung?: (service: string) => boolean
  /** Whether the operator may stop a service's server. One refusal then suffices, so that it is no last resort. */
  mayBeStopped?: ((service: string) => boolean) | undefined
  /**
   * Returns the state of a new check before its first result, if it is not the usual one.
   * @param isContinued whether the same check was already running at another address of the family
   */
  initial?: (
    service: string,
    isIpv6: boolean,
    isContinued: boolean,
  ) => Pick<CheckState, 'health' | 'isInherited'> | undefined
}

interface Check extends BudgetedCheck {
  readonly service: string
  readonly target: CheckedService
  readonly address: string
  readonly generation: number
  state: CheckState
  /** Summary of the latest check result. */
  answer: string | undefined
  latest: CheckResult | undefined
  /** False while an implied check has never passed. */
  hasPassed: boolean
  isIgnored: boolean
  /** Consecutive runs before the first pass that the server did not answer in the check's protocol. */
  misses: number
  /** The factor by which the interval is stretched. */
  stretch: number
  /** Time of the next regular run. Infinity before the first run. */
  dueMs: number
  /** Time of a run ahead of the regular one, or Infinity. */
  earlyMs: number
  running: AbortController | undefined
}

export class HealthChecks {
  readonly #run: RunServiceCheck
  readonly #seed: string
  readonly #onChange: (change: HealthChange) => void
  readonly #initial: HealthChecksOptions['initial']
  readonly #isIdle: HealthChecksOptions['isIdle']
  readonly #passed: HealthChecksOptions['passed']
  readonly #isHung: HealthChecksOptions['isHung']
  readonly #mayBeStopped: HealthChecksOptions['mayBeStopped']
  #services: readonly CheckedService[]
  /** Checks by service and address. */
  #checks = new Map<string, Check>()
  #byService = new Map<string, Check[]>()
  readonly #reserve = new TokenBucket(RESERVE.msPerSecond, RESERVE.msMax)
  /** False if the costs of the checks have changed since the intervals were computed. */
  #isFitted = false
  #announced: readonly string[] = []
  #addressesOf: AddressesOf = () => []
  #dueMs = Infinity
  #nowMs = 0
  #generation = 0
  /** Service health for IPv4 and IPv6; undefined if a change has outdated it. */
  #health: [ReadonlyMap<string, Health>, ReadonlyMap<string, Health>] | undefined
  #results = { passed: 0, failed: 0, refused: 0, unknown: 0 }

  constructor({ services, run, seed, onChange, initial, isIdle, passed, isHung, mayBeStopped }: HealthChecksOptions) {
    this.#mayBeStopped = mayBeStopped
    this.#passed = passed
    this.#isHung = isHung
    this.#isIdle = isIdle
    this.#initial = initial
    this.#services = services
    this.#run = run
    this.#seed = seed
    this.#onChange = onChange
  }

  /** Applies a new list of services and checks. Unchanged checks keep their state. */
  update(services: readonly CheckedService[], addressesOf = this.#addressesOf): void {
    this.#services = services
    this.#addressesOf = addressesOf
    this.#adopt(this.#nowMs)
  }

  /** Runs a service's checks again at the next tick. Their results then apply immediately. */
  restart(name: string): void {
    this.#generation++
    const checks = this.#checksOf(name)
    for (const [place, { target, spec, address, hasRoles, state, running, stretch }] of checks.entries()) {
      running?.abort()
      const first = { ...untested(state.sinceMs), health: state.health }
      checks[place] = { ...this.#newCheck({ ...target, ...(hasRoles && { hasRoles }) }, spec, address, first), stretch }
      this.#checks.set(keyOf(target, address), checks[place])
    }
    this.#dueMs = -Infinity
  }

  /** Runs a port's stretched checks soon, because a socket has opened or closed there. */
  expedite(server: OwnService, isClosed: boolean): void {
    for (const check of this.#checksOf(serviceName(server))) {
      if (check.target.port !== server.port || check.misses > 0) continue
      if (reachesServicePort(check.spec, check.target)) this.#expect(check, isClosed ? 'refused' : 'passed')
      const isUrgent = check.stretch > 1 || this.#mayBeStopped?.(check.service) === true
      if (isUrgent && check.earlyMs === Infinity) check.earlyMs = this.#nowMs
    }
    this.#dueMs = -Infinity
  }

  /**
   * Starts the checks that are due. Cheap enough to call often.
   * @param announced service addresses that this node announces
   * @param addressesOf each service's addresses that are configured on `lo`; the same function until they change
   */
  tick(nowMs: number, announced: readonly string[], addressesOf: AddressesOf): void {
    this.#nowMs = nowMs
    if (announced !== this.#announced || addressesOf !== this.#addressesOf) {
      this.#announced = announced
      this.#addressesOf = addressesOf
      this.#adopt(nowMs)
    }
    if (!this.#isFitted) this.#fit()
    if (nowMs < this.#dueMs) return
    const due: Check[] = []
    this.#dueMs = Infinity
    for (const check of this.#checks.values()) {
      if (check.running !== undefined) continue
      if (nextMsOf(check) <= nowMs) due.push(check)
      else this.#dueMs = Math.min(this.#dueMs, nextMsOf(check))
    }
    let [leftMs, turnLeftMs] = [TICK_BUDGET_MS, TURN_BUDGET_MS]
    let turn: Promise<unknown> | undefined
    for (const check of due.toSorted((a, b) => rankOf(a, nowMs) - rankOf(b, nowMs) || nextMsOf(a) - nextMsOf(b))) {
      const isExtra = check.stretch > 1 && nowMs < check.dueMs && check.dueMs < Infinity
      if (leftMs <= 0 || (isExtra && !this.#reserve.take(nowMs, costMsOf(check)))) this.#dueMs = nowMs
      else {
        if (turnLeftMs <= 0 && this.#checks.size > BATCHED_MAX) {
          turn = turn?.then(() => nextTurn()) ?? nextTurn()
          turnLeftMs = TURN_BUDGET_MS
        }
        leftMs -= costMsOf(check)
        turnLeftMs -= costMsOf(check)
        this.#start(check, nowMs, turn)
      }
    }
  }

  /** Returns the IPv4 health of each checked service; the same map as long as nothing changes. */
  health(): ReadonlyMap<string, Health> {
    return this.#conclude()[0]
  }

  /**
   * Returns the IPv6 health of each checked service. This map and the map from `health()` are always replaced together.
   */
  ipv6Health(): ReadonlyMap<string, Health> {
    return this.#conclude()[1]
  }

  /** Whether every check has produced a result. */
  allTested(): boolean {
    return this.#checks.values().every(({ state }) => state.tested)
  }

  /** The services with a check that has not run yet, or is counting toward `rise` or `fall`. */
  get unsettled(): string[] {
    return [...this.#checks.values()]
      .filter(({ state }) => state.leaning !== undefined || (!state.tested && state.why === undefined))
      .map(({ service }) => service)
  }

  states(): CheckStatus[] {
    return [...this.#checks.values()].map(
      ({ service, address, answer, isIgnored, spec, stretch, state: { health, tested, sinceMs, why } }) => {
        const status: CheckStatus = { service, address, health, tested, sinceMs, why, answer, isIgnored }
        if (stretch > 1) status.stretchedIntervalMs = Math.round(stretch * spec.intervalMs)
        return status
      },
    )
  }

  /**
   * Returns the states of a service's written checks that connect to the service port, and do not wait for their first
   * turn. Other services still need a listener scan.
   */
  servicePortStates(name: string): Pick<CheckStatus, 'address' | 'health'>[] {
    return this.#checksOf(name)
      .filter(({ spec, target }) => spec.implied === undefined && reachesServicePort(spec, target))
      .filter(({ stretch, dueMs }) => stretch === 1 || dueMs < Infinity)
      .map(({ address, state: { health } }) => ({ address, health }))
  }

  /** Returns the addresses at which a TCP port's check has just passed, and would fail within three of these intervals. */
  passingAt({ name, port }: OwnService, intervalMs: number): string[] {
    const addresses = []
    const checks = this.#checks.size <= BATCHED_MAX ? this.#checksOf(name ?? '') : []
    for (const { target, spec, latest, address, isIgnored, stretch } of checks) {
      if (target.port !== port || target.protocol !== 'tcp') continue
      const isFast =
        stretch * spec.intervalMs * spec.fall <= 3 * intervalMs && !isIgnored && spec.implied?.hasRoles !== true
      if (isFast && latest?.outcome === 'passed' && reachesServicePort(spec, target)) addresses.push(address)
    }
    return addresses
  }

  /**
   * Maps each service with failing checks to whether all of those timed out in their latest run. Includes the implied
   * checks whose failure counts only if the server is hung.
   */
  failing(): Map<string, boolean> {
    const failing = new Map<string, boolean>()
    for (const { service, state, latest, spec, hasPassed } of this.#checks.values())
      if (state.health === 'failing' || (spec.implied?.hasRoles && hasPassed && latest?.outcome === 'failed'))
        failing.set(
          service,
          latest?.outcome === 'failed' && latest.isTimeout === true && failing.get(service) !== false,
        )
    return failing
  }

  /** Returns the latest result of a service's first check in an address family. */
  latestOf(name: string, isIpv6: boolean): CheckResult | undefined {
    return this.#checksOf(name).find(({ address, isIgnored }) => !isIgnored && isIpv6Text(address) === isIpv6)?.latest
  }

  /** Whether every check of a service has a result. */
  isTested(name: string): boolean {
    return this.#checksOf(name).every(({ state }) => state.tested)
  }

  /** Returns the number of results by outcome, for metrics. */
  results(): Readonly<Record<CheckResult['outcome'], number>> {
    return { ...this.#results }
  }

  stop(): void {
    this.#services = []
    this.#adopt(this.#nowMs)
  }

  #checksOf(name: string): Check[] {
    return this.#byService.get(name) ?? []
  }

  #expect(check: Check, outcome: CheckResult['outcome']): void {
    this.#isFitted &&= outcome === check.expected
    check.expected = outcome
  }

  /** Applies the budget. Each check keeps its place in its interval, so the checks stay spread. */
  #fit(): void {
    this.#isFitted = true
    const checks = [...this.#checks.values()]
    for (const [place, stretch] of stretchFactors(checks).entries()) {
      const check = checks[place]!
      if (stretch === check.stretch) continue
      if (check.misses === 0) check.dueMs = this.#nowMs + ((check.dueMs - this.#nowMs) * stretch) / check.stretch
      check.stretch = stretch
      this.#dueMs = -Infinity
    }
  }

  #adopt(nowMs: number): void {
    this.#generation++
    const known = this.#checks
    const before = this.#conclude()
    const checked = this.#services.filter(({ check }) => check !== undefined)
    const announcedMax = announcedPerService(checked.length)
    const chosen = new Map<readonly string[], string[]>()
    this.#checks = new Map()
    for (const service of checked) {
      const spec = service.check!
      const isSame = (old: Check): boolean => old.target.port === service.port && textOf(old.spec) === textOf(spec)
      const all = this.#addressesOf(service)
      const addresses = chosen.getOrInsertComputed(all, () => addressesToCheck(this.#announced, all, announcedMax))
      for (const address of spec.type === 'program' || service.isAtNodeIp ? firstOfEachFamily(addresses) : addresses) {
        const key = keyOf(service, address)
        const old = known.get(key)
        if (old !== undefined && isSame(old)) {
          this.#checks.set(key, old)
          known.delete(key)
          continue
        }
        // A new check, for example on another address, inherits the service's known health until its first result.
        const [name, isIpv6] = [serviceName(service), isIpv6Text(address)]
        const health = before[isIpv6 ? 1 : 0].get(name)
        const initial = this.#initial?.(name, isIpv6, health !== undefined && this.#checksOf(name).some(isSame))
        this.#checks.set(
          key,
          this.#newCheck(service, spec, address, { ...untested(nowMs), health: health ?? 'healthy', ...initial }),
        )
      }
    }
    for (const { running } of known.values()) running?.abort()
    this.#byService = Map.groupBy(this.#checks.values(), ({ service }) => service)
    this.#health = undefined
    this.#fit()
    this.#dueMs = -Infinity
  }

  #newCheck(service: CheckedService, spec: CheckSpec, address: string, state: CheckState): Check {
    const name = serviceName(service)
    const hasPassed = spec.implied === undefined || this.#passed?.has(service, address) === true
    return {
      service: name,
      target: { name, protocol: service.protocol, port: service.port, ...(service.isAtNodeIp && { isAtNodeIp: true }) },
      address,
      spec,
      generation: this.#generation,
      state: hasPassed ? state : untested(state.sinceMs),
      answer: undefined,
      latest: undefined,
      hasPassed,
      isIgnored: !hasPassed,
      misses: 0,
      hasRoles: service.hasRoles === true,
      expected: 'passed',
      stretch: 1,
      dueMs: Infinity,
      earlyMs: state.sinceMs,
      running: undefined,
    }
  }

  /** @param turn resolves in the turn of the event loop in which the run may begin */
  #start(check: Check, nowMs: number, turn: Promise<unknown> | undefined): void {
    const running = new AbortController()
    check.running = running
    const { spec, stretch, service, dueMs } = check
    const isSpread = this.#checks.size > BATCHED_MAX
    const batch = `${this.#seed} ${isSpread || spec.type === 'program' ? service : ''}`
    if (isSpread && dueMs === Infinity) check.dueMs = nowMs + (stretch * spec.intervalMs * (1 + noise(batch))) / 2
    else if (stretch === 1 || dueMs <= nowMs || dueMs === Infinity)
      check.dueMs = nowMs + waitMs(stretch * spec.intervalMs, batch, nowMs)
    check.earlyMs = Infinity
    const finish = () => (running.signal.aborted ? undefined : this.#finish(check, running.signal, nowMs))
    void (turn === undefined ? finish() : turn.then(finish))
  }

  async #finish(check: Check, signal: AbortSignal, startedMs: number): Promise<void> {
    const { spec, generation, service, state, latest, hasPassed, stretch } = check
    const isPassing = state.health === 'healthy' && latest?.outcome === 'passed'
    const reuse = spec.type === 'web' && this.#isIdle?.(service, this.#nowMs) === true && isPassing
    const implied = spec.implied && { ...spec.implied, hasPassed }
    const run = { ...spec, generation, reuse, implied, stretch }
    const result = await this.#run(run, check.address, check.target, signal)
    check.running = undefined
    if (signal.aborted) return
    this.#expect(check, result.outcome)
    this.#applyResult(check, result)
    // The runs that count toward `rise` or `fall` have the configured interval. So have those of an unhealthy server,
    // which leave most of the reserve to the former.
    const isLeaning = check.state.leaning !== undefined
    const isRetried = check.state.health !== 'healthy' && this.#reserve.has(this.#nowMs, 0.75 * RESERVE.msMax)
    if (isLeaning) check.dueMs = Math.max(check.dueMs, startedMs + spec.intervalMs * (1 - 1.5 * SPREAD))
    if (check.stretch > 1 && (isLeaning || isRetried)) check.earlyMs = startedMs + spec.intervalMs * (1 - SPREAD / 2)
    this.#dueMs = Math.min(this.#dueMs, nextMsOf(check))
  }

  #applyResult(check: Check, result: CheckResult): void {
    check.answer = result.outcome === 'passed' ? result.answer : result.why
    check.latest = result
    if (!check.hasPassed) this.#awaitFirstPass(check, result)
    const before = check.state
    check.isIgnored = !this.#counts(check, result)
    if (check.isIgnored) {
      check.state = { ...untested(before.sinceMs), tested: true }
      return
    }
    this.#results[result.outcome]++
    const isStopped = result.outcome === 'refused' && this.#mayBeStopped?.(check.service) === true
    check.state = afterResult(before, result, isStopped ? { ...check.spec, fall: 1 } : check.spec, this.#nowMs)
    const { health, why } = check.state
    if (health === before.health) return
    const { service, address } = check
    this.#health = undefined
    this.#onChange({ service, address, from: before.health, to: health, why, afterMs: this.#nowMs - before.sinceMs })
  }

  #awaitFirstPass(check: Check, result: CheckResult): void {
    const isMiss = isUnanswered(check.spec, result)
    check.misses = isMiss ? check.misses + 1 : 0
    if (isMiss) check.dueMs = this.#nowMs + Math.min(PAUSE.msMax, PAUSE.msFirst * PAUSE.factor ** (check.misses - 1))
    check.hasPassed = result.outcome === 'passed' && !isMiss
    if (check.hasPassed) this.#passed?.add(check.target, check.address)
  }

  /**
   * Whether a result changes the health. An unhealthy server loses its role and its sessions. An error page or an
   * overload does not justify that, so the implied check of a service with roles fails only a hung server.
   */
  #counts({ spec, hasPassed, state, service }: Check, { outcome }: CheckResult): boolean {
    if (!hasPassed || spec.implied?.hasRoles !== true) return hasPassed
    return (
      outcome === 'passed' || state.health !== 'healthy' || (outcome === 'failed' && this.#isHung?.(service) === true)
    )
  }

  /**
   * Computes service health per address family, because a server that listens only on IPv4 is healthy for IPv4 clients.
   */
  #conclude(): [ReadonlyMap<string, Health>, ReadonlyMap<string, Health>] {
    const of = (isIpv6: boolean) =>
      worstByService([...this.#checks.values()].filter(({ address }) => isIpv6Text(address) === isIpv6))
    return (this.#health ??= [of(false), of(true)])
  }
}

const keyOf = (service: OwnService, address: string): string =>
  `${serviceName(service)} ${service.protocol}/${service.port} ${address}`
const texts = new WeakMap<CheckSpec, string>()
const textOf = (spec: CheckSpec): string => texts.getOrInsertComputed(spec, () => JSON.stringify(spec))
const nextMsOf = ({ dueMs, earlyMs }: Check): number => Math.min(dueMs, earlyMs)

/** Orders the due checks: those that are not stretched, then regular runs, suspected changes, first runs and retries. */
function rankOf({ stretch, dueMs, state, expected }: Check, nowMs: number): number {
  if (stretch === 1) return dueMs === Infinity ? 1 : 0
  if (dueMs <= nowMs) return 2
  if (dueMs === Infinity) return 4
  return state.health === 'healthy' || state.leaning !== undefined || expected === 'passed' ? 3 : 5
}

/**
 * The pause of an implied check that has never passed, after each run that the server did not answer. The port may have
 * another protocol, whose server logs or penalizes such requests. fail2ban allows five in ten minutes by default.
 */
const PAUSE = { msFirst: 5_000, factor: 8, msMax: 86_400_000 }

/** Whether a request may have reached a server that does not speak the check's protocol. */
function isUnanswered({ type }: CheckSpec, result: CheckResult): boolean {
  if (result.outcome === 'passed') return typeof result.response?.status === 'string'
  return result.outcome === 'failed' && (type === 'dns' || (type === 'web' && result.isTimeout === true))
}

function worstByService(checks: readonly Check[]): Map<string, Health> {
  const health = new Map<string, Health>()
  for (const { service, state } of checks)
    health.set(service, worstOf([state.health, health.get(service) ?? 'healthy']))
  return health
}

// -- address selection -----------------------------------------------------------------------------------------------

/** Maximum number of announced addresses on which a service is checked. */
const ANNOUNCED_CHECKED_MAX = 4
/** With more checked services than this, each is checked on fewer addresses. */
const FULLY_CHECKED_SERVICES = 64

function announcedPerService(services: number): number {
  const fair = Math.floor((ANNOUNCED_CHECKED_MAX * FULLY_CHECKED_SERVICES) / services)
  return Math.max(1, Math.min(ANNOUNCED_CHECKED_MAX, fair))
}

/**
 * Chooses the service addresses to check. A host accepts all addresses of the cluster, possibly a thousand. A wildcard
 * listener serves them all, but a server that binds specific addresses can be healthy on only some.
 *
 * The checks cover the addresses that this node announces, up to a limit, and one address that it does not announce.
 * The extra address detects a server that is bound only to this node's own VIP and would refuse the flows that peers
 * redirect to it. The lowest such address is used, to keep the choice stable. IPv4 and IPv6 are chosen separately,
 * because a server may listen on only one family.
 * @param accepted addresses already configured on `lo`; a check of any other address would reach another host
 */
export function addressesToCheck(
  announced: readonly string[],
  accepted: readonly string[],
  announcedMax = ANNOUNCED_CHECKED_MAX,
): string[] {
  const sorted = accepted
    .map((address) => ({ address, number: parseIp(address)! }))
    .toSorted((a, b) => (a.number < b.number ? -1 : 1))
    .map(({ address }) => address)
  const own = new Set(announced)
  return [false, true].flatMap((isIpv6) => {
    const family = sorted.filter((address) => isIpv6Text(address) === isIpv6)
    const here = family.filter((address) => own.has(address))
    return [...here.slice(0, announcedMax), ...family.filter((address) => !own.has(address)).slice(0, 1)]
  })
}

/** A program runs for only one address per family, because starting a process costs far more than a connection. */
function firstOfEachFamily(addresses: readonly string[]): string[] {
  return [addresses.find((address) => !isIpv6Text(address)) ?? [], addresses.find(isIpv6Text) ?? []].flat()
}

// -- health state ----------------------------------------------------------------------------------------------------

export interface CheckState {
  readonly health: Health
  readonly tested: boolean
  /** Whether `health` is the verdict of an earlier check, so that `rise` and `fall` apply to the first result too. */
  readonly isInherited?: boolean
  /**
   * Time of the last health change, on the caller's clock. Before the first result, the time at which the state was
   * created.
   */
  readonly sinceMs: number
  /** Reason for the latest failed check; undefined while checks pass. */
  readonly why: string | undefined
  /**
   * The state that the server is moving toward, according to the latest results; undefined if they agree with `health`.
   * `streak` is the number of these consecutive results.
   */
  readonly leaning: Health | undefined
  readonly streak: number
}

export interface Thresholds {
  readonly rise: number
  readonly fall: number
}

const FOUND = { passed: 'healthy', failed: 'failing', refused: 'refused' } as const

export function untested(nowMs: number): CheckState {
  return { health: 'healthy', tested: false, sinceMs: nowMs, why: undefined, leaning: undefined, streak: 0 }
}

/**
 * Applies a check result to a server's state. A server becomes unhealthy after `fall` consecutive failed checks, and
 * healthy again after `rise` consecutive passed checks. A single failure may be just a reload or a lost race.
 *
 *     untested  ── first result ──▶ applied immediately, so a starting daemon sends no clients to a dead server
 *     healthy   ── fall × failed or refused ──▶ failing or refused, as the last result indicates
 *     unhealthy ── rise × passed ──▶ healthy
 *     failing  ◀── fall × the other result ──▶ refused
 *
 * `refused` is certain: the kernel reported that nothing is listening. `failing` (a timeout or an unexpected response)
 * may be caused by overload or by the check itself. Panic mode treats the two differently (policy/eligibility.ts).
 */
export function afterResult(
  state: CheckState,
  result: CheckResult,
  { rise, fall }: Thresholds,
  nowMs: number,
): CheckState {
  if (result.outcome === 'unknown') return state.why === result.why ? state : { ...state, why: result.why }
  const found = FOUND[result.outcome]
  const why = result.outcome === 'passed' ? undefined : result.why
  const settled = { health: found, tested: true, sinceMs: nowMs, why, leaning: undefined, streak: 0 }
  if (!state.tested)
    return state.isInherited ? afterResult({ ...state, tested: true }, result, { rise, fall }, nowMs) : settled
  if (found === state.health) return { ...state, why, leaning: undefined, streak: 0 }
  // For a healthy server, both timeouts and refusals count toward `fall`. For an unhealthy server, the count restarts
  // whenever the type of result changes.
  const goesOn = state.leaning === found || (state.health === 'healthy' && state.leaning !== undefined)
  const streak = goesOn ? state.streak + 1 : 1
  if (streak >= (found === 'healthy' ? rise : fall)) return settled
  return { ...state, why: why ?? state.why, leaning: found, streak }
}

// -- scheduling ------------------------------------------------------------------------------------------------------

/** Maximum jitter in either direction, as a fraction of the interval. */
const SPREAD = 0.1
/** A check waits for the next tick, so it becomes due this much earlier. */
export const TICK_ALLOWANCE_MS = 50
/** Up to this many network checks run in the same tick. With more, each service has its own place in the interval. */
const BATCHED_MAX = 16

/**
 * Returns the time until a check's next run. The jitter keeps nodes from checking in lockstep. It depends only on the
 * batch and the time, so the checks of a batch stay together once they have met in a tick. They then share a wake-up,
 * and web checks that reach one server share a request.
 */
function waitMs(intervalMs: number, batch: string, nowMs: number): number {
  const random = noise(`${Math.round(nowMs)} ${batch}`)
  return intervalMs * (1 + SPREAD * random) - Math.min(TICK_ALLOWANCE_MS, (SPREAD * intervalMs) / 2)
}

/** Returns a number from -1 to 1. It is an FNV-1a hash, so similar texts get very different values. */
function noise(text: string): number {
  let hash = 0x811c9dc5
  for (let i = 0; i < text.length; i++) hash = Math.imul(hash ^ text.charCodeAt(i), 0x01000193)
  return Math.imul(hash, 0x9e3779b1) / 2 ** 31
}
