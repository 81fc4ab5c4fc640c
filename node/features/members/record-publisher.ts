/** Publishes this node's member record (../../state/own-record.ts) whenever one of its inputs changes. */
import { isDeepStrictEqual } from 'node:util'
import type { Claim, EncryptionStage, FloatingIpsRecord, Membership, OwnRecord, Unfit } from '../../../gossip/types.ts'
import { ipNumber, isIpv6Text } from '../../../system/ip/ip-text.ts'
import { SocketScope } from '../../../system/sockets/local-sockets.ts'
import type { Config } from '../../base/config/keys.ts'
import { eachPort } from '../../base/config/ports.ts'
import type { HostAttachment } from '../../host/links/host-facts.ts'
import { isSameList, Memo } from '../../base/memo.ts'
import { advertise, type Serving } from '../../state/services/advertised.ts'
import { tcpServiceTest } from '../../state/services/node-ports.ts'
import type { Health } from '../../state/services/service.ts'
import type { ServiceTable } from '../../state/services/table.ts'
import {
  aliasNumbersByNodeIp,
  configuredVips,
  ownRecord,
  STARTING,
  type AdvertisedDns,
  type AdvertisedState,
  type DrainedServices,
  type OwnState,
} from '../../state/own-record.ts'
import type { ServingNode } from '../../state/service-state.ts'

export interface RecordPublisherOptions {
  config: Config
  services: ServiceTable
  attachments: readonly HostAttachment[]
  bootId: string
  membership: Pick<Membership, 'setRecord'>
  /** Whether the operator had drained this node before the daemon restarted. */
  drained: boolean
  /** What the previous daemon advertised for the services that have a gate. */
  verdicts?: Pick<OwnState, 'health' | 'ipv6Health' | 'terms'> | undefined
  floatingIps?: FloatingIpsRecord | undefined
  document?: OwnState['document']
  isJoining?: boolean
  /** With the eBPF datapath: whether the previous daemon has left its programs on the host. */
  programs?: 'inherited' | 'new' | undefined
  /** Public key of the WireGuard device, if there is one. */
  wireguardKey?: string | undefined
  encryptionStage?: EncryptionStage | undefined
  /** Whether IPv6 clients are reachable through these interfaces or through a default route. */
  routesIpv6: (interfaces: readonly number[]) => boolean
  /** Called after a change that must reach the datapath at once. */
  changed: () => void
}

/**
 * Holds the inputs of the member record: lifecycle stage, drain flag, health check results, VIP claims and
 * configuration. Publishes every change to the gossip layer immediately.
 */
export class RecordPublisher {
  readonly #options: RecordPublisherOptions
  readonly #standing = new Memo<AdvertisedState>()
  #config: Config
  #services: ServiceTable
  #attachments: readonly HostAttachment[]
  /**
   * State from which the member record is built. The record must contain only addresses that the host already accepts.
   */
  #own: OwnState
  /** Socket filter for the accepted addresses. */
  #scope: SocketScope | undefined
  #published: OwnRecord | undefined

  constructor(options: RecordPublisherOptions) {
    const { config, services, attachments, drained, wireguardKey, floatingIps, document, verdicts, isJoining } = options
    this.#options = options
    this.#services = services
    this.#config = config
    this.#attachments = attachments
    const hasPrograms = options.programs === 'inherited'
    const encryption = { wireguardKey, encryptionStage: options.encryptionStage }
    this.#own = { ...STARTING, ...verdicts, ...encryption, drained, floatingIps, document, hasPrograms, isJoining }
  }

  get config(): Config {
    return this.#config
  }

  get attachments(): readonly HostAttachment[] {
    return this.#attachments
  }

  get standing(): AdvertisedState {
    const { stage, drained, accepts, withheld, drainedServices } = this.#own
    return this.#standing.get([this.#own, this.#config], () => ({
      accepts,
      drained,
      announces: stage === 'serving' || stage === 'restarting',
      serves: stage === 'serving' && !drained,
      isHeldBack: stage === 'serving' && drained,
      ...(stage === 'leaving' && { isLeaving: true }),
      ...(drainedServices?.isDeploying && { isDeploying: true }),
      withheld: new Set(configuredVips(this.#config).filter((address) => withheld?.has(address))),
    }))
  }

  /** Whether this node is serving, and neither it nor the service is drained. */
  serves(service: string): boolean {
    const { paused = [], withdrawn = [] } = this.#own.drainedServices ?? {}
    return this.standing.serves && !paused.includes(service) && !withdrawn.includes(service)
  }

  /** Whether the node is drained, or a deploy has paused the service. Its server may then be stopped. */
  isDrained(service?: string): boolean {
    return this.#own.drained || this.#own.drainedServices?.paused.includes(service ?? '') === true
  }

  /** Socket filter for the accepted addresses; undefined while the node is not serving. */
  get scope(): SocketScope | undefined {
    return this.#scope
  }

  /** Returns the socket filter for the TCP services on these addresses. */
  scopeOf(addresses: readonly string[]): SocketScope {
    const table = this.#services
    const ports = eachPort(table.ports('tcp'))
    return new SocketScope(
      addresses.map(ipNumber),
      ports,
      aliasNumbersByNodeIp(this.#config),
      undefined,
      tcpServiceTest(table),
    )
  }

  /**
   * Advertises that the host now accepts and steers these addresses on these interfaces, and announces these anycast
   * routes.
   */
  serve(addresses: readonly string[], attachments: readonly HostAttachment[], routes: readonly string[]): void {
    const { stage, accepts, routes: routesBefore = [] } = this.#own
    const isAttached = attachments === this.#attachments
    this.#attachments = attachments
    const isSame = isSameList(addresses, accepts) && isSameList(routes, routesBefore)
    if (stage === 'serving' && isAttached && isSame) return

    const hasPrograms = this.#options.programs !== undefined
    this.#publishChange({ stage: 'serving', accepts: [...addresses], routes: [...routes], hasPrograms })
    this.#scope = this.scopeOf(addresses)
  }

  /** Advertises that this node is leaving: it accepts no new flows and announces no addresses. */
  leave(): void {
    this.#scope = undefined
    this.#publishChange({ stage: 'leaving', accepts: [], routes: [] })
    this.#options.changed()
  }

  /** Advertises that this node is restarting: it keeps its VIPs for `restartLeaseMs`. */
  restart(): void {
    this.#publishChange({ stage: 'restarting' })
  }

  setWireguardKey(wireguardKey: string): void {
    if (wireguardKey !== this.#own.wireguardKey) this.#publishChange({ wireguardKey })
  }

  setEncryptionStage(encryptionStage: EncryptionStage): void {
    if (encryptionStage === this.#own.encryptionStage) return
    this.#publishChange({ encryptionStage })
    this.#options.changed()
  }

  setSourceFilter(hasSourceFilter: boolean): void {
    if (hasSourceFilter !== (this.#own.hasSourceFilter ?? false)) this.#publishChange({ hasSourceFilter })
  }

  setDns(dns: AdvertisedDns): void {
    if (JSON.stringify(dns) !== JSON.stringify(this.#own.dns)) this.#publishChange({ dns })
  }

  /** Advertises whether this host has a route to IPv6 clients. Route changes are polled, so call it regularly. */
  followRoutes(): void {
    // Peers need this only if the cluster has IPv6 service addresses.
    if (!this.#own.accepts.some(isIpv6Text) && !this.#config.publishedRanges.some(isIpv6Text)) return
    const routesIpv6 = this.#options.routesIpv6(this.#attachments.map(({ ifindex }) => ifindex))
    if (routesIpv6 !== (this.#own.routesIpv6 ?? false)) this.#publishChange({ routesIpv6 })
  }

  /**
   * Advertises this node's fixed shares of new connections, by service name and from 0 to 1.
   * @throws GossipError E_GOSSIP_FACTS, in which case nothing has changed
   */
  setShares(shares: ReadonlyMap<string, number>): void {
    this.#publishChange({ shares })
    this.#options.changed()
  }

  /** @throws GossipError E_GOSSIP_FACTS, in which case nothing has changed */
  setDrainedServices(drainedServices: DrainedServices): void {
    if (isDeepStrictEqual(drainedServices, this.#own.drainedServices ?? { paused: [], withdrawn: [] })) return
    this.#publishChange({ drainedServices })
    this.#options.changed()
  }

  setUnfit(unfit: Unfit | undefined, yielded: DrainedServices): void {
    if (isDeepStrictEqual([unfit, yielded], [this.#own.unfit, this.#own.yielded])) return
    this.#publishChange({ unfit, yielded })
    this.#options.changed()
  }

  setTransitionStep(transitionStep: number | undefined): void {
    if (transitionStep !== this.#own.transitionStep) this.#publishChange({ transitionStep })
  }

  setRestartLoop(restartLoop: number | undefined): void {
    if (restartLoop !== this.#own.restartLoop) this.#publishChange({ restartLoop })
  }

  setHashKey(hashKey: string): void {
    this.#publishChange({ hashKey })
  }

  /** Call it before `serve`, which advertises the nonce. */
  setPushNonce(pushNonce: string | undefined): void {
    this.#own = { ...this.#own, pushNonce }
  }

  setTerms(terms: ReadonlyMap<string, number>): void {
    this.#publishChange({ terms })
    this.#options.changed()
  }

  /** @throws GossipError E_GOSSIP_FACTS, in which case nothing has changed */
  setDocument(document: OwnState['document']): void {
    this.#publishChange({ document })
  }

  setFloatingIps(floatingIps: FloatingIpsRecord): void {
    this.#publishChange({ floatingIps })
    this.#options.changed()
  }

  /** Returns this node with the real health of the services that it has withdrawn. */
  undrained(self: ServingNode): ServingNode {
    if (!this.#own.drainedServices?.withdrawn.length && !this.#own.yielded?.withdrawn.length) return self
    const { unservedOffers: _unserved, ...record } = self.record
    return { ...self, record: { ...record, ...advertise(this.#services.all, this.#config, this.#own) } }
  }

  /** Drains or undrains this node. Existing flows are not affected. */
  setDrained(drained: boolean, isStopping = false): void {
    if (drained === this.#own.drained && !isStopping) return
    this.#publishChange({ drained, isStopping })
    this.#options.changed()
  }

  /**
   * Advertises this node's VIP claims.
   * @param withheld configured VIPs to omit from the record for now
   */
  setClaims(claims: readonly Claim[], withheld: ReadonlySet<string>): void {
    const { claims: claimsBefore = [], withheld: withheldBefore = [] } = this.#own
    const texts = (some: readonly Claim[], others: Iterable<string>) => JSON.stringify([some, [...others]])
    if (texts(claims, withheld) !== texts(claimsBefore, withheldBefore)) this.#publishChange({ claims, withheld })
  }

  setHealth({ health, ipv6Health, unserved, hung = [] }: Serving): void {
    const before = this.#own
    const isSame =
      JSON.stringify(unserved) === JSON.stringify(before.unserved ?? []) && isSameList(hung, before.hung ?? [])
    if (isSame && sameHealth(health, before.health) && sameHealth(ipv6Health, before.ipv6Health)) return
    const found = { health: new Map(health), ipv6Health: new Map(ipv6Health), hung }
    try {
      this.#publishChange({ ...found, unserved })
    } catch (error) {
      if (unserved.length === 0) throw error
      // The member record is at its size limit, so omit the per-address details. Peers then treat the affected services
      // as refusing connections on all addresses.
      this.#publishChange({ ...found, unserved: [] })
    }
  }

  /**
   * Rebuilds the record from a new configuration or new services.
   * @throws GossipError E_GOSSIP_FACTS, in which case nothing has changed
   */
  adopt(config: Config, services: ServiceTable): void {
    if (config === this.#config && services === this.#services) return
    this.#publish(config, services, this.#own)
    this.#config = config
    this.#services = services
    if (this.#scope !== undefined) this.#scope = this.scopeOf(this.#own.accepts)
  }

  /**
   * Applies a change to the record and publishes it.
   * @throws GossipError E_GOSSIP_FACTS, in which case nothing has changed
   */
  #publishChange(change: Partial<OwnState>): void {
    const own = { ...this.#own, ...change }
    this.#publish(this.#config, this.#services, own)
    this.#own = own
  }

  #publish(config: Config, services: ServiceTable, own: OwnState): void {
    const record = ownRecord(config, services, this.#attachments, this.#options.bootId, own)
    // Every new record is sent to all nodes, and a service source can change the services many times per second.
    if (isDeepStrictEqual(record, this.#published)) return
    try {
      this.#options.membership.setRecord(record)
    } catch (error) {
      // If the record exceeds its size limit, omit the least important fields.
      const { sourceAddresses, witnessed, names, unfit, hashKey, pushNonce, ...smaller } = record
      if ([sourceAddresses, own.dns, unfit, hashKey, pushNonce].every((field) => field === undefined)) throw error
      const tasks = names?.map(({ task, works }) => ({ task, works }))
      this.#options.membership.setRecord({
        ...smaller,
        ...(witnessed && { witnessed: [] }),
        ...(tasks && { names: tasks }),
      })
    }
    this.#published = record
  }
}

function sameHealth(a: ReadonlyMap<string, Health>, b: ReadonlyMap<string, Health> = new Map()): boolean {
  return a.size === b.size && [...a].every(([name, health]) => b.get(name) === health)
}
