/**
 * The checks of this node's services: which there are, on which addresses, when each is due, and what its results say
 * about the server. Time and sockets come from outside (`tick`, `run`), so that a test can let an hour pass at once.
 *
 *   tick ─▶ due? ─▶ run ─▶ result ─▶ state (`afterResult`) ─▶ health of the service: the worst of its addresses
 *
 * No check begins before its last one has ended, however long that takes.
 */
import { isIpv6Text } from '../../datapath/packet/ip-text.ts'
import { parseIp } from '../config/ip.ts'
import type { CheckSpec } from './check-basics.ts'
import { serviceName, worstOf, type Health, type OwnService } from './service-groups.ts'

export interface CheckedService extends OwnService {
  /** Check of the service; without one it counts as healthy. */
  readonly check?: CheckSpec | undefined
}

export interface HealthChange {
  service: string
  address: string
  from: Health
  to: Health
  /** Reason of an illness. */
  why: string | undefined
  /** Time for which the health had been what it was before, ms. */
  afterMs: number
}

/** State of one service on one address, for `status` and metrics. */
export interface CheckStatus {
  /** Name of the service: `tcp/80` */
  service: string
  address: string
  health: Health
  /** Whether there has been a result. */
  tested: boolean
  /** Time when the health became what it is, on the clock of `tick`. */
  sinceMs: number
  why: string | undefined
  /** Answer to the latest check. */
  answer: string | undefined
}

/** Runs one check of a service at an address; never rejects. */
export type RunServiceCheck = (
  spec: CheckSpec,
  address: string,
  service: OwnService,
  signal: AbortSignal,
) => Promise<CheckResult>

export interface HealthChecksOptions {
  services: readonly CheckedService[]
  run: RunServiceCheck
  /** Text of this node, its identity, say: its checks keep out of step with those of others. */
  seed: string
  onChange: (change: HealthChange) => void
}

interface Check {
  readonly service: string
  readonly target: OwnService
  readonly address: string
  readonly spec: CheckSpec
  readonly jitter: Jitter
  state: CheckState
  /** Latest answer of the server. */
  answer: string | undefined
  dueMs: number
  running: AbortController | undefined
}

const NONE: ReadonlyMap<string, Health> = new Map()

export class HealthChecks {
  readonly #run: RunServiceCheck
  readonly #seed: string
  readonly #onChange: (change: HealthChange) => void
  #services: readonly CheckedService[]
  /** Checks by service and address. */
  #checks = new Map<string, Check>()
  #addresses: readonly string[] = []
  /** Lists from which `#addresses` were chosen. */
  #chosenFrom: { announced: readonly string[]; accepted: readonly string[] } | undefined
  #dueMs = Infinity
  #nowMs = 0
  #health = NONE
  #ipv6Health = NONE
  #results = { passed: 0, failed: 0, refused: 0, unknown: 0 }

  constructor({ services, run, seed, onChange }: HealthChecksOptions) {
    this.#services = services
    this.#run = run
    this.#seed = seed
    this.#onChange = onChange
  }

  /** Takes over other services, or other checks: what has not changed goes on as it is. */
  update(services: readonly CheckedService[]): void {
    this.#services = services
    this.#adopt(this.#nowMs)
  }

  /**
   * Starts checks that are due; call it often, it costs a comparison. The published addresses are those that this host
   * announces, and those that it has on its lo.
   */
  tick(nowMs: number, announced: readonly string[], accepted: readonly string[]): void {
    this.#nowMs = nowMs
    if (announced !== this.#chosenFrom?.announced || accepted !== this.#chosenFrom.accepted) {
      this.#chosenFrom = { announced, accepted }
      this.#addresses = addressesToCheck(announced, accepted)
      this.#adopt(nowMs)
    }
    if (nowMs < this.#dueMs) return
    for (const check of this.#checks.values()) {
      if (check.dueMs <= nowMs && check.running === undefined) this.#start(check, nowMs)
    }
    this.#planNext()
  }

  /** Health by service that is checked; the very same map while nothing changes. */
  health(): ReadonlyMap<string, Health> {
    return this.#health
  }

  /** Health by service as clients of IPv6 find it, where that is checked. Another map whenever `health()` is another one. */
  ipv6Health(): ReadonlyMap<string, Health> {
    return this.#ipv6Health
  }

  /** Whether every check has had a result. */
  allTested(): boolean {
    return [...this.#checks.values()].every(({ state }) => state.tested)
  }

  states(): CheckStatus[] {
    return [...this.#checks.values()].map(({ service, address, answer, state: { health, tested, sinceMs, why } }) => ({
      service,
      address,
      health,
      tested,
      sinceMs,
      why,
      answer,
    }))
  }

  /** Number of results so far, for metrics. */
  results(): Readonly<Record<CheckResult['outcome'], number>> {
    return { ...this.#results }
  }

  stop(): void {
    this.#services = []
    this.#adopt(this.#nowMs)
  }

  #adopt(nowMs: number): void {
    const known = this.#checks
    this.#checks = new Map()
    for (const service of this.#services) {
      if (service.check === undefined) continue
      for (const address of this.#addresses) {
        const key = `${serviceName(service)} ${address}`
        const old = known.get(key)
        const isSame = old !== undefined && JSON.stringify(old.spec) === JSON.stringify(service.check)
        this.#checks.set(key, isSame ? old : this.#newCheck(service, service.check, address, key, nowMs))
        if (isSame) known.delete(key)
      }
    }
    for (const { running } of known.values()) running?.abort()
    this.#conclude()
    this.#planNext()
  }

  #newCheck(service: OwnService, spec: CheckSpec, address: string, key: string, nowMs: number): Check {
    return {
      service: serviceName(service),
      target: { protocol: service.protocol, port: service.port },
      address,
      spec,
      jitter: new Jitter(hash32(`${this.#seed} ${key}`)),
      // A new check may be of a server that is known, at another address, say: what is known of it holds until it has answered.
      state: { ...untested(nowMs), health: this.#healthAt(address).get(serviceName(service)) ?? 'healthy' },
      answer: undefined,
      dueMs: nowMs,
      running: undefined,
    }
  }

  #start(check: Check, nowMs: number): void {
    const running = new AbortController()
    check.running = running
    check.dueMs = nowMs + check.jitter.waitMs(check.spec.intervalMs)
    void this.#finish(check, running.signal)
  }

  async #finish(check: Check, signal: AbortSignal): Promise<void> {
    const result = await this.#run(check.spec, check.address, check.target, signal)
    check.running = undefined
    if (signal.aborted) return
    this.#heard(check, result)
    this.#planNext()
  }

  #heard(check: Check, result: CheckResult): void {
    this.#results[result.outcome]++
    check.answer = result.outcome === 'passed' ? result.answer : result.why
    const before = check.state
    check.state = afterResult(before, result, check.spec, this.#nowMs)
    const { health, why } = check.state
    if (health === before.health) return
    const { service, address } = check
    this.#onChange({ service, address, from: before.health, to: health, why, afterMs: this.#nowMs - before.sinceMs })
    this.#conclude()
  }

  #healthAt(address: string): ReadonlyMap<string, Health> {
    return isIpv6Text(address) ? this.#ipv6Health : this.#health
  }

  /** Works out the health of services, for each family by itself: a server that listens for IPv4 alone is well to its clients. */
  #conclude(): void {
    const checks = [...this.#checks.values()]
    this.#health = worstByService(checks.filter(({ address }) => !isIpv6Text(address)))
    this.#ipv6Health = worstByService(checks.filter(({ address }) => isIpv6Text(address)))
  }

  #planNext(): void {
    this.#dueMs = Infinity
    for (const { dueMs, running } of this.#checks.values()) {
      if (running === undefined) this.#dueMs = Math.min(this.#dueMs, dueMs)
    }
  }
}

function worstByService(checks: readonly Check[]): Map<string, Health> {
  const health = new Map<string, Health>()
  for (const { service, state } of checks)
    health.set(service, worstOf([state.health, health.get(service) ?? 'healthy']))
  return health
}

// -- on which addresses -----------------------------------------------------------------------------------------------

/**
 * Largest number of announced addresses on which a service is checked. With ten services that is fifty checks a second for each family:
 * 1.3 % of a core for tcp, 3 % for http (`dpr bench checks`: 260 and 590 µs of the daemon's CPU a check).
 */
export const ANNOUNCED_CHECKED_MAX = 4

/**
 * Published addresses on which a service is checked. A host accepts all of the cluster's, a thousand perhaps, and one
 * listener on all addresses serves them all; but a server may listen on single addresses, and then each is another
 * matter.
 *
 * Checked are those that are announced here, which is where clients arrive, up to a bound; and one that is not, since
 * peers redirect flows of any address to this host: a server that listens on its own address only must get none of
 * them. Which one hardly matters, so it is the first by number, the same every time. The families are chosen from one
 * by one, since a server may listen for one alone.
 * @param accepted what the host has on its lo by now: anything else would be answered by another host
 */
export function addressesToCheck(announced: readonly string[], accepted: readonly string[]): string[] {
  return [...checkedOf(announced, accepted, false), ...checkedOf(announced, accepted, true)]
}

function checkedOf(announced: readonly string[], all: readonly string[], isIpv6: boolean): string[] {
  const accepted = all.filter((address) => isIpv6Text(address) === isIpv6)
  const own = new Set(announced)
  const here = accepted.filter((address) => own.has(address)).toSorted(byNumber)
  const elsewhere = accepted.filter((address) => !own.has(address)).toSorted(byNumber)
  return [...here.slice(0, ANNOUNCED_CHECKED_MAX), ...elsewhere.slice(0, 1)]
}

function byNumber(a: string, b: string): number {
  return parseIp(a)! < parseIp(b)! ? -1 : 1
}

// -- what results say -------------------------------------------------------------------------------------------------

export type CheckResult =
  | { outcome: 'passed'; answer?: string }
  | { outcome: 'failed' | 'refused'; why: string }
  /** No verdict about the server: nothing was found out, for want of descriptors, say. */
  | { outcome: 'unknown'; why: string }

export interface CheckState {
  readonly health: Health
  readonly tested: boolean
  /** Time when the health became what it is, on the caller's clock; while it is untested, time when this state was made. */
  readonly sinceMs: number
  /** Reason in the latest result that was not good; undefined while all is well. */
  readonly why: string | undefined
  /** Other health that the latest results in a row speak for, and their number. */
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
 * State of a server after a result. A single bad answer is no verdict (a reload, a lost race), and neither is a single
 * good one: `fall` bad results in a row make a server ill, `rise` good ones well again.
 *
 *     untested ── first result ──▶ what that says, at once: a daemon that starts must not send anybody to a dead server
 *     healthy  ── fall × failed or refused ──▶ what the last of them was
 *     ill      ── rise × passed ──▶ healthy
 *     failing ◀── fall × the other one ──▶ refused
 *
 * `refused` is a fact: somebody answered that nobody listens. `failing` (no answer in time, an answer that is not the
 * expected one) may be overload, or the checker's own fault; panic treats the two differently (policy/eligibility.ts).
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
  if (!state.tested) return settled
  if (found === state.health) return { ...state, why, leaning: undefined, streak: 0 }
  // For a server that was well, a timeout and a refusal are equally bad news; one that is ill leans to one thing at a time.
  const goesOn = state.leaning === found || (state.health === 'healthy' && state.leaning !== undefined)
  const streak = goesOn ? state.streak + 1 : 1
  if (streak >= (found === 'healthy' ? rise : fall)) return settled
  return { ...state, why: why ?? state.why, leaning: found, streak }
}

// -- when -------------------------------------------------------------------------------------------------------------

/** Part of the interval by which a wait may differ from it, either way. */
const SPREAD = 0.1

/**
 * Waits for the next check. Checks of many services, on many hosts, that were all started by one restart would go on
 * beating in step for ever; so each waits a little more or less each time, from a seed of its own.
 */
class Jitter {
  #state: number

  /** @param seed different for each check and node */
  constructor(seed: number) {
    // Zero is the generator's one fixed point.
    this.#state = seed >>> 0 || 1
  }

  /** Next wait, from (1 − SPREAD) to (1 + SPREAD) × interval. */
  waitMs(intervalMs: number): number {
    return intervalMs * (1 - SPREAD + 2 * SPREAD * this.#next())
  }

  /** Next random number, 0 to 1: G. Marsaglia, "Xorshift RNGs" (2003), the triple 13, 17, 5. */
  #next(): number {
    let x = this.#state
    x ^= x << 13
    x ^= x >>> 17
    x ^= x << 5
    this.#state = x >>> 0
    return this.#state / 2 ** 32
  }
}

/** Hash by FNV-1a: seeds of checks that differ by a digit are far apart. */
function hash32(text: string): number {
  let hash = 0x811c9dc5
  for (let i = 0; i < text.length; i++) hash = Math.imul(hash ^ text.charCodeAt(i), 0x01000193)
  return hash >>> 0
}
