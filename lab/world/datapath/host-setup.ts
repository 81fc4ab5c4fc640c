/** A model of the host changes and of the guard process, in the order of datapath/host/host-setup.ts and guard.ts. */
import type { Announced } from '../../../datapath/host/arp-suppression.ts'
import { CRASH_SECONDS, type HostSetup } from '../../../datapath/host/host-setup.ts'
import type { KernelArpFallback } from '../../../datapath/host/interfaces.ts'
import { RESET_HOLD_SECONDS } from '../../../datapath/host/nft.ts'
import { checkPlan, type HostPlan } from '../../../datapath/host/plan.ts'
import { HEARTBEAT_MS, STALL_SECONDS_MIN } from '../../../datapath/host/route-watchdog.ts'
import { aliasAddressOf } from '../../../system/ip/alias-address.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import type { Process } from '../machine/kernel.ts'
import type { SimulatedDelivery } from './delivery.ts'
import type { SimulatedFilters } from './filters.ts'
import type { MeterFeed } from './meter-feed.ts'

/** The programs that a daemon has loaded. */
export interface Loaded extends Pick<SimulatedFilters, 'programs' | 'bypass'> {
  delivery: SimulatedDelivery
  meter: MeterFeed
}

/** Returns the duration of one stage, which runs `ip`, `tc` or `nft` a few times. */
function stageMs(): number {
  return 5 + 15 * Math.random()
}

function runStage(process: Process): Promise<void> {
  return new Promise((resolve) => void process.post(resolve, stageMs()))
}

export class SimulatedSetup implements HostSetup {
  readonly #filters: SimulatedFilters
  readonly #process: Process
  readonly #loaded: Loaded
  #lastStep: Promise<unknown> = Promise.resolve()
  #isSteering = false
  #routes: HostPlan['routes']
  #announced: readonly string[] = []
  #disarmWatchdog: (() => void) | undefined
  /** The routes that the route watchdog has withdrawn. */
  #withdrawn: readonly number[] = []

  constructor(filters: SimulatedFilters, process: Process, loaded: Loaded) {
    this.#filters = filters
    this.#process = process
    this.#loaded = loaded
    process.onExit(() => {
      this.#disarmWatchdog?.()
      if (this.#isSteering) this.#fireGuard()
    })
  }

  repair({ starting } = { starting: false }): Promise<void> {
    return this.#inTurn(() => {
      if (this.#filters.killGuard !== undefined) this.#open()
      else if (starting) this.#holdResets()
    })
  }

  ownDevices(): Promise<void> {
    return this.#inTurn()
  }

  deviceReady(): Promise<void> {
    return this.#inTurn()
  }

  prepare(plan: HostPlan): Promise<void> {
    return this.#inTurn(() => this.#follow(plan, false))
  }

  steer(plan: HostPlan): Promise<void> {
    return this.#inTurn(() => this.#follow(plan, true))
  }

  update(plan: HostPlan): Promise<void> {
    return this.prepare(plan)
  }

  /** A simulated host routes no clients. */
  routeClients(): Promise<void> {
    return Promise.resolve()
  }

  sweepClients(): Promise<void> {
    return Promise.resolve()
  }

  /** No other program changes a simulated host. */
  onLoss(): void {}

  mayHaveLosses(): boolean {
    return false
  }

  takeLosses(): Promise<undefined> {
    return Promise.resolve(undefined)
  }

  mayHaveChanged(): boolean {
    return false
  }

  announced({ interfaces, addresses }: Announced): Promise<void> {
    return this.#inTurn(() => {
      this.#announced = interfaces.length > 0 ? addresses : []
      if (this.#announced.length === 0) return
      this.#filters.arpSuppression = new Map(addresses.map((address) => [parseIpv4(address), -Infinity]))
    })
  }

  open({ holdResets, holdSeconds }: Parameters<HostSetup['open']>[0]): Promise<void> {
    return this.#inTurn(() => {
      this.#open(holdSeconds)
      if (!holdResets) this.#filters.resetSuppression = undefined
    })
  }

  undo(): Promise<void> {
    const filters = this.#filters
    return this.#inTurn(async () => {
      filters.anycastRoutes.addresses = []
      this.#routes = undefined
      this.#open()
      await runStage(this.#process)
      filters.kernelArp.clear()
      filters.arpSuppression.clear()
      filters.loopback = new Set()
      await runStage(this.#process)
      filters.interfaces = new Set()
      filters.resetSuppression = filters.programs = filters.delivery = filters.fallback = filters.floating = undefined
    })
  }

  #inTurn(step?: () => Promise<void> | void): Promise<void> {
    const result = this.#lastStep.then(() => runStage(this.#process)).then(step)
    this.#lastStep = result.catch(() => undefined)
    return result
  }

  async #follow(plan: HostPlan, beginsSteering: boolean): Promise<void> {
    checkPlan(plan, plan.device)
    const filters = this.#filters
    const vips = new Set(plan.vips.map(parseIpv4))
    const nodeIps = new Set(plan.interfaces.map(({ address }) => parseIpv4(address)))
    const traffic = { vips, nodeIps, nodePorts: plan.nodePorts }
    const routed = plan.routes?.addresses.map(parseIpv4) ?? []
    if (this.#routes !== undefined || plan.routes !== undefined)
      filters.anycastRoutes.addresses = filters.routes().filter((address) => routed.includes(address))
    this.#routes = plan.routes
    filters.interfaces = new Set(plan.interfaces.map(({ ifindex }) => ifindex))
    filters.resetSuppression = { ...traffic, vips: new Set([...vips, ...filters.loopback]), untilMs: Infinity }
    await runStage(this.#process)
    this.#isSteering ||= beginsSteering
    if (this.#isSteering) {
      filters.killGuard = () => (this.#isSteering = false)
      filters.steering = { ...traffic, device: filters.device }
      this.#attach(plan)
    }
    await runStage(this.#process)
    filters.loopback = vips
    this.#announceRoutes()
  }

  #announceRoutes(): void {
    this.#disarmWatchdog?.()
    this.#withdrawn = []
    if (!this.#isSteering || this.#routes === undefined) return
    const { addresses, replaceable = [], leaseSeconds, stallSeconds = leaseSeconds } = this.#routes
    this.#filters.anycastRoutes = { addresses: addresses.map(parseIpv4), untilMs: Infinity }
    if (replaceable.length > 0) this.#armWatchdog(replaceable.map(parseIpv4), Math.max(STALL_SECONDS_MIN, stallSeconds))
  }

  #armWatchdog(addresses: readonly number[], seconds: number): void {
    const filters = this.#filters
    this.#disarmWatchdog?.()
    const cancelHeartbeat = this.#process.post(() => this.#armWatchdog(addresses, seconds), HEARTBEAT_MS)
    const cancelTimer = filters.kernel.after(1_000 * seconds, () => {
      cancelHeartbeat()
      this.#withdrawn = addresses
      filters.anycastRoutes.addresses = filters.routes().filter((address) => !addresses.includes(address))
      this.#process.post(() => void this.#inTurn(() => this.#announceRoutes()))
    })
    this.#disarmWatchdog = () => {
      cancelHeartbeat()
      cancelTimer()
    }
  }

  #attach({ ownAddresses = [], hasFloatingIps }: HostPlan): void {
    const filters = this.#filters
    const { programs, bypass, delivery, meter } = this.#loaded
    filters.programs = programs
    filters.bypass = bypass
    filters.delivery = delivery
    delivery.meter = meter
    delivery.aliases = new Map(ownAddresses.map((own) => [parseIpv4(own), parseIpv4(aliasAddressOf(own))]))
    if (hasFloatingIps !== true) filters.floating = undefined
  }

  #open(holdSeconds?: number): void {
    const filters = this.#filters
    this.#holdResets(holdSeconds)
    this.#disarmWatchdog?.()
    this.#withdrawn = []
    this.#leaseRoutes()
    filters.killGuard?.()
    filters.steering = filters.bypass = filters.killGuard = undefined
  }

  #holdResets(seconds = 0): void {
    const { resetSuppression, kernel } = this.#filters
    if (resetSuppression) resetSuppression.untilMs = kernel.now() + 1_000 * Math.max(RESET_HOLD_SECONDS, seconds)
  }

  #leaseRoutes(): void {
    if (this.#routes === undefined) return
    const untilMs = this.#filters.kernel.now() + 1_000 * Math.max(1, this.#routes.leaseSeconds)
    const addresses = this.#routes.addresses.map(parseIpv4).filter((address) => !this.#withdrawn.includes(address))
    this.#filters.anycastRoutes = { addresses, untilMs }
  }

  #fireGuard(): void {
    const filters = this.#filters
    filters.killGuard = filters.kernel.after(stageMs() / 2, () => {
      if (this.#loaded.programs !== undefined) answerArp(filters, this.#announced, CRASH_SECONDS)
      this.#leaseRoutes()
      filters.killGuard = filters.kernel.after(stageMs(), () => {
        this.#holdResets()
        filters.steering = undefined
      })
    })
  }
}

export function simulatedArpFallback(filters: SimulatedFilters, process: Process): KernelArpFallback {
  return {
    async begin(interfaces, addresses, seconds) {
      await runStage(process)
      if (interfaces.length > 0 && seconds >= 1) answerArp(filters, addresses, seconds)
    },
    async end(addresses) {
      await runStage(process)
      for (const address of addresses) filters.kernelArp.delete(parseIpv4(address))
    },
  }
}

function answerArp({ kernelArp, kernel }: SimulatedFilters, addresses: readonly string[], seconds: number): void {
  for (const address of addresses) kernelArp.set(parseIpv4(address), kernel.now() + 1_000 * seconds)
}
