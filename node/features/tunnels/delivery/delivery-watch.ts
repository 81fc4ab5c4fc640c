/**
 * Verifies that the host's network stack accepts the packets that DPR delivers to local servers. A delivery route is a
 * combination of slot (a service's port or port range), address family and arrival type (tunneled or not). Ten times a
 * second, the eBPF programs sample the first packet of one flow per route. If the stack does not accept the sample,
 * probes select another delivery variant (ingress interface and destination address) for the route (variant-choice.ts).
 * No probes are sent while the samples are accepted.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Delivery } from '../../../../datapath/delivery/delivery.ts'
import { DeliveryProber } from '../../../../datapath/delivery/prober.ts'
import {
  isTransparent,
  TRANSPARENT,
  type Outcome,
  type Route,
  type Sample,
  type Variant,
} from '../../../../datapath/delivery/routes.ts'
import { boottimeMs } from '../../../../system/linux/libc.ts'
import { nftGeneration } from '../../../../system/linux/nft-generation.ts'
import { isAliasAddress } from '../../../../system/ip/alias-address.ts'
import { ipNumber, isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { isPlaceholder } from '../../../base/config/placeholder.ts'
import type { ConfigFile } from '../../../base/config/keys.ts'
import type { Problem } from '../../../base/errors.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import type { Fault } from '../../health/checks/faults.ts'
import type { InjectedSyn } from '../../health/evidence/client-evidence.ts'
import type { UdpSample } from '../../health/evidence/udp-evidence.ts'
import { configuredVips } from '../../../state/own-record.ts'
import { type OwnService, type Service, serviceName, singlePorts } from '../../../state/services/service.ts'
import { ServiceTable, serviceTableOf } from '../../../state/services/table.ts'
import type { Logger } from '../../../base/log.ts'
import { OverrideWatch } from './override-watch.ts'
import { addressText, failsReversePath, injectSyn, probeRoute } from './route-probes.ts'
import type { OverrideSubject } from './translations.ts'
import { isAccepted, type VariantChoice } from './variant-choice.ts'

/** Time allowed for the network stack to process a first packet, and for a UDP server to reply. */
const STACK_MS = 50
const REPLY_MS = 1_000
/** Backoff between probes of a route. It doubles after each probe, and resets when the nftables ruleset changes. */
const PAUSE_MIN_MS = 1_000
const PAUSE_MAX_MS = 30_000
/**
 * While the firewall drops a UDP service's packets, the service is probed every UNREACHABLE_PROBE_MS. After
 * UNREACHABLE_MS, real client datagrams are tried again.
 */
const UNREACHABLE_PROBE_MS = 2_000
const UNREACHABLE_MS = 60_000
/** For how long after its last answer a UDP client is no scanner. */
const KNOWN_CLIENT_MS = 86_400_000

export interface DeliveryWatchOptions {
  delivery: Delivery
  subject: () => OverrideSubject
  /** Returns the IPv6 node IP, if it may differ from `nodeAddressIpv6`. */
  nodeIpv6?: () => string | undefined
  /** Reports whether the server replied to a sampled UDP flow that was not tunneled. */
  observeUdp: (port: number, isIpv6: boolean, isAnswered: boolean) => void
  note: (event: RecordedEvent) => void
  log: Pick<Logger, 'debug' | 'info' | 'warn'>
}

interface Watched {
  readonly route: Route
  /** When the current sample was first seen. */
  sampledMs: number | undefined
  /** Address of a client whose packets were accepted without a fallback delivery variant. */
  served: Uint8Array | undefined
  /** The sampled packet that caused the switch to a fallback delivery variant. */
  reason: Sample | undefined
  pauseMs: number
  probedMs: number
  ruleset: number | undefined
  /** A UDP sample that the firewall drops in every delivery variant, and when that began. */
  unreachable: { sample: Sample; sinceMs: number } | undefined
}

export class DeliveryWatch {
  readonly overrides: OverrideWatch
  readonly #options: DeliveryWatchOptions
  readonly #prober: DeliveryProber
  /** Only the routes that have had traffic since the services last changed. */
  readonly #watched = new Map<Route, Watched>()
  #table = new ServiceTable([])
  /** Number of sampled packets that a server replied to, by `answeredKey`. */
  readonly #answered = new Map<string, number>()
  #own: readonly string[] = []
  /** The last list of accepted addresses that had no alias address. */
  #withoutAlias: readonly string[] | undefined
  #isProbing = false
  #onUdpSample: ((sample: UdpSample) => void) | undefined
  #onFaults: ((faults: readonly Fault[]) => void) | undefined

  constructor(options: DeliveryWatchOptions) {
    this.#options = options
    this.overrides = new OverrideWatch(options.delivery)
    this.#prober = new DeliveryProber(options.delivery)
    // New target ports wait for `applyFirewall`.
    options.delivery.slots.prepare = () => false
  }

  /**
   * Reports UDP services whose packets the local firewall drops. The backend node must detect this itself, because the
   * entry node sees no replies with direct server return (DSR) or for a one-way service.
   */
  onFaults(listener: (faults: readonly Fault[]) => void): void {
    this.#onFaults = listener
  }

  onUdpSample(listener: (sample: UdpSample) => void): void {
    this.#onUdpSample = listener
  }

  /** Injects a SYN ahead of the firewall. @returns undefined if its outcome cannot be observed. Never rejects. */
  async inject(syn: InjectedSyn): Promise<Outcome | undefined> {
    const { delivery } = this.#options
    for (let waitedMs = 0; this.#isProbing && waitedMs < REPLY_MS; waitedMs += STACK_MS) await sleep(STACK_MS)
    if (this.#isProbing || !delivery.canObserve || !delivery.seesReplies) return undefined
    this.#isProbing = true
    const outcome = await injectSyn({ delivery, prober: this.#prober }, syn).finally(() => (this.#isProbing = false))
    return delivery.canObserve ? outcome : undefined
  }

  /** Follows the services, and passes the node IPs to the eBPF programs. Call it before steering starts. */
  configure(accepted: readonly string[]): void {
    const { delivery, subject } = this.#options
    const { config, services: table } = subject()
    const { nodeAddress } = config
    if (table !== this.#table) {
      const hadFaults = this.#watched.values().some(({ unreachable }) => unreachable !== undefined)
      this.#table = table
      this.#answered.clear()
      this.#watched.clear()
      if (hadFaults) this.#onFaults?.([])
    }
    // Enable address translation only if this host accepts an alias address, a service has a gate, or the node IP is an
    // anchor. Once enabled, translation stays on, because connections may outlive the reason.
    if (
      this.#own.length === 0 &&
      !table.hasGates &&
      !Object.values(config.floatingIps?.anchors ?? {}).includes(nodeAddress) &&
      (accepted === this.#withoutAlias || !accepted.some(isAliasAddress))
    ) {
      this.#withoutAlias = accepted
      return
    }
    const own = this.#nodeIps(config)
    if (own.join() === this.#own.join()) return
    this.#own = own
    delivery.setOwnAddresses(own, config.publishNodeAddress === true)
  }

  #nodeIps({ nodeAddress, nodeAddressIpv6 }: OverrideSubject['config']): string[] {
    return [
      isPlaceholder(nodeAddress) ? [] : nodeAddress,
      nodeAddressIpv6 ?? this.#options.nodeIpv6?.() ?? this.#own.find(isIpv6Text) ?? [],
    ].flat()
  }

  /** Applies the firewall's rules to translated flows. Await it before steering starts, once the services have slots. */
  applyFirewall(stop: AbortSignal): Promise<void> {
    const { delivery, subject } = this.#options
    delivery.slots.prepare = () => {
      this.configure(subject().accepted)
      return this.overrides.prepare(subject(), this.#own)
    }
    return this.overrides.start(subject(), this.#own, stop)
  }

  /** Returns the firewall rules that a configuration would hide, or undefined if it adds no translation. */
  checkFirewall(config: ConfigFile): Promise<Problem[]> | undefined {
    const current = this.#options.subject()
    const accepted = [...current.accepted, ...configuredVips(config)]
    const next = { ...current, config, services: serviceTableOf(config), accepted }
    return this.overrides.check(current, next, this.#nodeIps(config))
  }

  /** Starts translating alias addresses to the node IP. */
  begin(accepted: readonly string[]): void {
    const { delivery, log } = this.#options
    delivery.beginTranslating()
    if (accepted.some(isAliasAddress) && !delivery.isRecoverable) {
      log.warn(
        { event: 'delivery' },
        'redirected connections keep their alias address: translation needs CAP_SYS_ADMIN',
      )
    }
  }

  /** Evaluates the sampled packets and starts probes where needed. Call it ten times a second. */
  tick(nowMs: number): void {
    const { delivery, subject } = this.#options
    delivery.tick(nowMs)
    this.configure(subject().accepted)
    void this.overrides.update(subject(), this.#own)
    if (!delivery.canObserve) return
    for (const route of delivery.slots.sampledRoutes()) this.#readSample(this.#watch(route), nowMs)
    for (const watched of this.#watched.values()) {
      const { unreachable, probedMs } = watched
      if (unreachable === undefined) continue
      if (nowMs - unreachable.sinceMs >= UNREACHABLE_MS && watched.served === undefined) this.#setUnreachable(watched)
      else if (!this.#isProbing && nowMs - probedMs >= UNREACHABLE_PROBE_MS)
        void this.#probe(watched, unreachable.sample)
    }
  }

  /** Returns the node IP if redirected connections of this service and address family are translated to it. */
  ownAddressFor(service: OwnService, isIpv6: boolean): string | undefined {
    const { delivery } = this.#options
    if (!delivery.translates(isIpv6)) return undefined
    const routes = this.#routesOf(delivery.slots.slotOf(service), isIpv6)
    const keepsAlias = routes.some((route) => route.isTunnelled && route.variant.keepsAlias)
    return keepsAlias ? undefined : this.#own.find((address) => isIpv6Text(address) === isIpv6)
  }

  /** Returns the number of sampled packets that the server has replied to. */
  answered(service: OwnService, isIpv6: boolean): number {
    return this.#answered.get(answeredKey(service, isIpv6)) ?? 0
  }

  #routesOf(slot: number, isIpv6: boolean): Route[] {
    return this.#options.delivery.slots.routesOf(slot).filter((route) => route.isIpv6 === isIpv6)
  }

  #watch(route: Route): Watched {
    return this.#watched.getOrInsert(route, {
      route,
      sampledMs: undefined,
      served: undefined,
      reason: undefined,
      pauseMs: 0,
      probedMs: -Infinity,
      ruleset: undefined,
      unreachable: undefined,
    })
  }

  /** Returns the service of a sample if its port needs a listener. Range ports may be closed or blocked until needed. */
  #serviceOf({ protocol }: Route, { port, destination }: Sample): Service | undefined {
    const service = this.#table.find(protocol, port, addressText(destination))
    return service !== undefined && singlePorts(service).includes(port) ? service : undefined
  }

  #nameOf(route: Route, sample: Sample): string {
    const service = this.#table.find(route.protocol, sample.port, addressText(sample.destination))
    return service?.name ?? portName(route, sample)
  }

  #count(route: Route, sample: Sample): void {
    const { protocol, isIpv6, isTunnelled } = route
    const { port, isAnswered } = sample
    const service = this.#serviceOf(route, sample)
    if (service === undefined) return
    const key = answeredKey({ name: service.name, protocol, port }, isIpv6)
    if (isAnswered) this.#answered.set(key, (this.#answered.get(key) ?? 0) + 1)
    if (protocol === 'udp') this.#onUdpSample?.(udpSampleOf(this.#options.delivery, service, sample))
    // The observer identifies a service by its port alone.
    if (protocol === 'udp' && !isTunnelled && service.vips === undefined && this.#options.delivery.seesReplies) {
      this.#options.observeUdp(port, isIpv6, isAnswered)
    }
  }

  #readSample(watched: Watched, nowMs: number): void {
    const { route } = watched
    const { sample } = route
    if (sample === undefined) return
    watched.sampledMs ??= nowMs
    const isUdp = route.protocol === 'udp'
    const timeoutMs = isUdp && sample.isReached && !sample.isRefused ? REPLY_MS : STACK_MS
    if (!sample.isAnswered && nowMs - watched.sampledMs < timeoutMs) return
    const isGood = isAccepted(route.protocol, sample)
    const isInFallback = sample.boundTo === undefined && !isTransparent(route.variant)
    const wantsProbe = !sample.isFixed && (!isGood || isInFallback) && this.#isProbeDue(watched, nowMs)
    // If another probe is running, keep this sample for later, because no further sample may arrive.
    if (wantsProbe && this.#isProbing) return
    route.dropSample()
    watched.sampledMs = undefined
    this.#count(route, sample)
    if (isGood && (sample.isFixed || !isInFallback)) {
      for (const sibling of this.#routesOf(route.slot, route.isIpv6)) this.#watch(sibling).served = sample.client
    }
    if (isGood && sample.port === watched.unreachable?.sample.port) this.#setUnreachable(watched)
    if (!wantsProbe) return
    // On a host with two uplinks, rp_filter drops only some clients, so one accepted sample does not show that the
    // fallback is unnecessary. If rp_filter would still drop the client that caused the fallback, probe with that
    // client.
    const { reason } = watched
    const isStillNeeded = isGood && reason !== undefined && failsReversePath(this.#options.delivery, route, reason)
    void this.#probe(watched, isStillNeeded ? reason : sample)
  }

  #isProbeDue(watched: Watched, nowMs: number): boolean {
    const sinceMs = nowMs - watched.probedMs
    return sinceMs >= watched.pauseMs || (sinceMs >= PAUSE_MIN_MS && nftGeneration() !== watched.ruleset)
  }

  async #probe(watched: Watched, sample: Sample): Promise<void> {
    const { delivery, log } = this.#options
    const ruleset = nftGeneration()
    const isAgain = ruleset === watched.ruleset
    watched.pauseMs = Math.min(PAUSE_MAX_MS, Math.max(PAUSE_MIN_MS, isAgain ? 2 * watched.pauseMs : 0))
    watched.ruleset = ruleset
    this.#isProbing = true
    try {
      const choice = await probeRoute({ delivery, prober: this.#prober }, watched.route, sample, watched.served)
      log.debug({ event: 'delivery', service: this.#nameOf(watched.route, sample), choice }, 'probed delivery variants')
      if (delivery.canObserve && this.#watched.get(watched.route) === watched) this.#follow(watched, sample, choice)
    } catch (error) {
      log.warn({ event: 'delivery', error }, 'failed to probe delivery variants')
    } finally {
      watched.probedMs = boottimeMs()
      this.#isProbing = false
    }
  }

  #follow(watched: Watched, sample: Sample, choice: VariantChoice): void {
    const { route } = watched
    const isDropped = choice.is === 'blocked' || (choice.is === 'failed' && !choice.isReached)
    const isUnreachable = isDropped && route.protocol === 'udp' && this.#options.delivery.seesReplies
    if (isUnreachable && this.#serviceOf(route, sample) !== undefined) this.#setUnreachable(watched, sample)
    else if (sample.port === watched.unreachable?.sample.port) this.#setUnreachable(watched)
    if (choice.is === 'failed' || sample.boundTo !== undefined) return
    const variant = choice.is === 'blocked' ? TRANSPARENT : choice.variant
    const before = route.variant
    if (variant.entrance === before.entrance && variant.keepsAlias === before.keepsAlias) return
    route.variant = variant
    watched.reason = isTransparent(variant) ? undefined : sample
    const why = this.#describe(route, variant, sample)
    this.#options.note({ type: 'health', member: this.#options.subject().config.name, why })
    this.#options.log.info({ event: 'delivery', service: this.#nameOf(route, sample), ...variant }, why)
  }

  #describe(route: Route, variant: Variant, sample: Sample): string {
    const { isIpv6, isTunnelled } = route
    const { device, uplink, all } = this.#options.delivery.links
    const kind = `${isTunnelled ? 'tunneled' : 'local'} ${isIpv6 ? 'IPv6' : 'IPv4'}`
    const [name, port] = [this.#nameOf(route, sample), portName(route, sample)]
    const flows = `${kind} connections to ${name === port ? port : `${name} (${port})`}`
    if (isTransparent(variant)) return `${flows} use transparent delivery again`
    const link = { clients: undefined, arrival: all.find(({ ifindex }) => ifindex === sample.arrival), device, uplink }[
      variant.entrance
    ]
    const how = [link === undefined ? [] : `on ${link.name}`, variant.keepsAlias ? 'at their alias address' : []].flat()
    return `${flows} are now delivered ${how.join(' ')}, because the host rejects transparent delivery`
  }

  #setUnreachable(watched: Watched, sample?: Sample): void {
    if ((sample === undefined) === (watched.unreachable === undefined)) return
    watched.unreachable = sample && { sample, sinceMs: boottimeMs() }
    const { accepted } = this.#options.subject()
    this.#onFaults?.(
      [...this.#watched.values()].flatMap(({ route, unreachable }) => {
        const service = unreachable && this.#serviceOf(route, unreachable.sample)
        if (unreachable === undefined || service === undefined) return []
        return this.#table
          .addressesOf(service, accepted, unreachable.sample.port)
          .filter((address) => isIpv6Text(address) === route.isIpv6)
          .map((address) => ({
            service: service.name,
            address,
            why: "UDP packets were dropped before they reached the server's socket",
            remedy: `Allow ${portName(route, unreachable.sample)} in the firewall of this host.`,
          }))
      }),
    )
  }
}

function udpSampleOf(delivery: Delivery, service: Service, sample: Sample): UdpSample {
  const { port, isAnswered, isReached } = sample
  const client = ipNumber(addressText(sample.client))
  const hasAnswered = (whom: number | undefined, withinMs: number) =>
    delivery.mayHaveAnswered(whom, port, boottimeMs() - withinMs)
  const isIgnored = hasAnswered(client, KNOWN_CLIENT_MS) && !hasAnswered(undefined, REPLY_MS)
  const outcome = isAnswered ? 'answered' : isIgnored ? 'ignored' : 'unanswered'
  return {
    service,
    address: addressText(sample.destination),
    isIpv6: sample.client.length > 4,
    client,
    isReached,
    outcome,
  }
}

function portName({ protocol }: Route, { port }: Sample): string {
  return serviceName({ protocol, port })
}

function answeredKey(service: OwnService, isIpv6: boolean): string {
  return `${serviceName(service)} ${service.port} ${isIpv6}`
}
