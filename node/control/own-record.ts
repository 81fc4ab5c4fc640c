/**
 * Makes the record: what this node says about itself, by the stage of its life.
 *
 *     starting ──▶ serving ──▶ leaving       a stop: addresses are given away, nothing is left
 *         ▲           │ ▲
 *         │           ▼ └── undrained
 *         └──── restarting                   a restart: addresses stay, others wait for the lease
 *
 * A node that does not serve yet, or no longer, says that it is draining, so that nobody sends it anything. While it
 * starts it says as well that others should wait before they take its addresses over: most starts are restarts.
 */
import { innerAddressOf } from '../../datapath/packet/inner-address.ts'
import { ipNumber, isIpv6Text } from '../../datapath/packet/ip-text.ts'
import { SocketScope } from '../../datapath/rules/local-sockets.ts'
import type { Attachment, Claim, Member, Membership, NameTask, OwnAddress, OwnRecord } from '../../gossip/types.ts'
import type { Config } from '../config/keys.ts'
import { isStandIn } from '../config/stand-in.ts'
import { flowsFullAt } from '../health/own-load.ts'
import type { Serving } from '../health/faults.ts'
import { serviceName, type Health } from '../health/service-groups.ts'
import { configuredAlike } from './differences.ts'
import type { HostAttachment } from './host-facts.ts'

export type Stage = 'starting' | 'serving' | 'restarting' | 'leaving'

export interface OwnState {
  stage: Stage
  /** Whether the operator wants nothing new here. */
  drained: boolean
  /** Published addresses that the host accepts and steers now. */
  accepts: readonly string[]
  /** Anycast addresses whose routes are out. */
  routes?: readonly string[]
  /** Claims of this node, made by takeover.ts. */
  claims?: readonly Claim[]
  /** Addresses of this node that somebody has who is no member. */
  withheld?: ReadonlySet<string>
  /** Whether clients of IPv6 can be answered from here. */
  routesIpv6?: boolean
  /** Public key of this node's WireGuard device, if it has one. */
  wireguardKey?: string | undefined
  /** Names that this node can tell by DNS. */
  names?: readonly NameTask[]
  /** Health by `serviceName`, as the checks of the servers have found it; a service that is not in it counts as healthy. */
  health?: ReadonlyMap<string, Health>
  /** Health of the services to clients of IPv6, where that is checked. */
  ipv6Health?: ReadonlyMap<string, Health>
  /** Services that are refused at single addresses. */
  unserved?: Serving['unserved']
}

export const STARTING: OwnState = { stage: 'starting', drained: false, accepts: [] }

/** Standing of this node: what the others may expect of it. */
export interface OwnStanding {
  /** Published addresses that the host accepts and steers. */
  readonly accepts: readonly string[]
  /** Whether the operator wants nothing new here. */
  readonly drained: boolean
  /** Whether this node announces what it claims. While it restarts, that stays so. */
  readonly announces: boolean
  /** Whether this node takes new flows, and new claims. */
  readonly serves: boolean
  /** Whether this node would take new flows, but for the operator. */
  readonly isHeldBack: boolean
  /** Addresses that the configuration publishes and the record does not. */
  readonly withheld: ReadonlySet<string>
}

/** Makes this node's record. @throws nothing; whether the record is right is gossip's affair */
export function ownRecord(
  config: Config,
  attachments: readonly HostAttachment[],
  bootId: string,
  own: OwnState,
): OwnRecord {
  const { stage, drained, accepts, routes, claims, withheld, health, ipv6Health, routesIpv6, wireguardKey, names } = own
  const isServing = stage === 'serving' || stage === 'restarting'
  const sourceAddresses = (attachments[0]?.sourceAddresses ?? []).filter(
    (address) => !publishedOwn(config).some((told) => told.address === address),
  )
  return {
    name: config.name,
    bootId,
    gossipAddress: config.reachedAt ?? config.nodeAddress,
    gossipPort: config.gossip.port,
    ...(config.nodeAddressIpv6 !== undefined && { gossipIpv6: config.nodeAddressIpv6 }),
    attachments: attachments.map(gossipAttachment),
    homes: [
      ...config.published.filter((address) => withheld?.has(address) !== true),
      ...config.anycast,
      ...publishedOwn(config).map(({ inner }) => inner),
    ],
    ...(config.publishNodeAddress === true && { own: publishedOwn(config) }),
    ...(sourceAddresses.length > 0 && { sourceAddresses }),
    ...(config.anycast.length > 0 && {
      anycast: config.anycast.map((address) => ({ address, announced: routes?.includes(address) === true })),
    }),
    // The host comes first: nobody is to be told of an address that this host does not accept.
    announces: isServing
      ? (claims ?? [])
          .filter(({ address }) => accepts.includes(address))
          .map(({ address, epoch }) => ({ address, epoch }))
      : [],
    accepts: [...accepts],
    services: config.services.map(({ protocol, port }) => {
      const name = serviceName({ protocol, port })
      const ipv4 = health?.get(name) ?? 'healthy'
      const ipv6 = ipv6Health?.get(name) ?? ipv4
      return { protocol, port, health: ipv4, ...(ipv6 !== ipv4 && { ipv6 }) }
    }),
    unserved: [...(own.unserved ?? [])],
    ...(routesIpv6 === true && { routesIpv6 }),
    ...(config.addressing === 'nat' && { restores: true }),
    ...(config.encryption !== 'none' &&
      wireguardKey !== undefined && {
        encryption: { scope: config.encryption, publicKey: wireguardKey, port: config.wireguard.port },
      }),
    ...(config.tunnels === 'udp' && { tunnelPort: config.gossip.port }),
    // A node that leaves or restarts lets another one tell the names.
    ...(stage === 'serving' && names !== undefined && names.length > 0 && { names: [...names] }),
    draining: drained || !isServing,
    restartLeaseMs: stage === 'starting' || stage === 'restarting' ? config.exits.restartLeaseMs : 0,
    capacity: config.capacity,
    capacityFlows: flowsFullAt(config.load),
    configured: configuredAlike(config),
  }
}

type OwnKeys = Pick<Config, 'publishNodeAddress' | 'nodeAddress' | 'nodeAddressIpv6' | 'reachedAt'>

/** Own addresses of this host that clients are told. */
export function publishedOwn({
  publishNodeAddress = false,
  nodeAddress,
  nodeAddressIpv6,
  reachedAt = nodeAddress,
}: OwnKeys): OwnAddress[] {
  if (!publishNodeAddress) return []
  const told = [isStandIn(nodeAddress) ? [] : reachedAt, nodeAddressIpv6 ?? []].flat()
  return told.map((address) => ({ address, inner: innerAddressOf(address) }))
}

/** Returns the published own addresses as they are on the wire, where a provider may translate them, with the inner ones. */
export function arrivingOwn(config: OwnKeys): OwnAddress[] {
  return publishedOwn(config).map(({ address, inner }) => ({
    address: isIpv6Text(address) ? address : config.nodeAddress,
    inner,
  }))
}

/** Maps own addresses to inner ones, as numbers: clients' sockets show the own address, and flows are known by the inner one. */
export function ownNumbers(config: OwnKeys): ReadonlyMap<number, number> {
  return new Map(arrivingOwn(config).map(({ address, inner }) => [ipNumber(address), ipNumber(inner)]))
}

/**
 * Whether a member has left after a stop, with nothing of the cluster left on its host. One that gave up while it started says
 * goodbye as well, but its record still speaks of a restart: its kernel may serve what it did before.
 */
export function hasStopped({ status, record }: Pick<Member, 'status' | 'record'>): boolean {
  return status === 'left' && record.draining && record.accepts.length === 0 && record.restartLeaseMs === 0
}

export function gossipAttachment({ segment, address, mac, mtu }: HostAttachment): Attachment {
  return { segment, address, mac, mtu }
}

export interface RecordPublisherOptions {
  config: Config
  attachments: readonly HostAttachment[]
  bootId: string
  membership: Pick<Membership, 'setRecord'>
  /** Whether the operator had told an earlier daemon of this host to take nothing new. */
  drained: boolean
  /** Public key of the WireGuard device, if there is one. */
  wireguardKey?: string | undefined
}

/**
 * Keeps what goes into the record: the stage, the operator's drain, the checks of the servers, claims, another configuration.
 * Gossip is told of every change at once.
 */
export class RecordPublisher {
  #config: Config
  #attachments: readonly HostAttachment[]
  readonly #bootId: string
  readonly #membership: RecordPublisherOptions['membership']
  /** State from which the record is made: nobody may send us flows of addresses that the host does not accept. */
  #own: OwnState
  /** Scope of the sockets that are looked at: those of the accepted addresses. */
  #scope: SocketScope | undefined

  constructor({ config, attachments, bootId, membership, drained, wireguardKey }: RecordPublisherOptions) {
    this.#config = config
    this.#attachments = attachments
    this.#bootId = bootId
    this.#membership = membership
    this.#own = { ...STARTING, drained, wireguardKey }
  }

  get config(): Config {
    return this.#config
  }

  get attachments(): readonly HostAttachment[] {
    return this.#attachments
  }

  get drained(): boolean {
    return this.#own.drained
  }

  get standing(): OwnStanding {
    const { stage, drained, accepts, withheld } = this.#own
    return {
      accepts,
      drained,
      announces: stage === 'serving' || stage === 'restarting',
      serves: stage === 'serving' && !drained,
      isHeldBack: stage === 'serving' && drained,
      withheld: new Set(this.#config.published.filter((address) => withheld?.has(address))),
    }
  }

  /** Scope of the sockets that are looked at; undefined while nothing is served. */
  get scope(): SocketScope | undefined {
    return this.#scope
  }

  /** Returns the scope of sockets of services on these published addresses. */
  scopeOf(addresses: readonly string[]): SocketScope {
    const ports = this.#config.services.filter(({ protocol }) => protocol === 'tcp').map(({ port }) => port)
    return new SocketScope(addresses.map(ipNumber), ports, ownNumbers(this.#config))
  }

  /** Says that the host accepts and steers these addresses, on these attachments, and has these routes out, from then on. */
  serve(addresses: readonly string[], attachments: readonly HostAttachment[], routes: readonly string[]): void {
    const { stage, accepts, routes: routesBefore = [] } = this.#own
    const isAttached = attachments === this.#attachments
    this.#attachments = attachments
    const isSame = sameTexts(addresses, accepts) && sameTexts(routes, routesBefore)
    if (stage === 'serving' && isAttached && isSame) return

    this.#say({ stage: 'serving', accepts: [...addresses], routes: [...routes] })
    this.#scope = this.scopeOf(addresses)
  }

  leave(): void {
    this.#scope = undefined
    this.#say({ stage: 'leaving', accepts: [], routes: [] })
  }

  restart(): void {
    this.#say({ stage: 'restarting' })
  }

  setWireguardKey(wireguardKey: string): void {
    if (wireguardKey !== this.#own.wireguardKey) this.#say({ wireguardKey })
  }

  setNames(names: readonly NameTask[]): void {
    if (JSON.stringify(names) !== JSON.stringify(this.#own.names ?? [])) this.#say({ names })
  }

  /** Says whether clients of IPv6 can be answered from here. Call it often: nobody tells when routes change. */
  setRoutesIpv6(routesIpv6: boolean): void {
    if (routesIpv6 !== (this.#own.routesIpv6 ?? false)) this.#say({ routesIpv6 })
  }

  setDrained(drained: boolean): void {
    this.#say({ drained })
  }

  /**
   * Says what this node claims.
   * @param withheld addresses of ours that the record is not to list for now
   */
  setClaims(claims: readonly Claim[], withheld: ReadonlySet<string>): void {
    const { claims: claimsBefore = [], withheld: withheldBefore = [] } = this.#own
    const texts = (some: readonly Claim[], others: Iterable<string>) => JSON.stringify([some, [...others]])
    if (texts(claims, withheld) !== texts(claimsBefore, withheldBefore)) this.#say({ claims, withheld })
  }

  setHealth({ health, ipv6Health, unserved }: Serving): void {
    const before = this.#own
    const isSame = JSON.stringify(unserved) === JSON.stringify(before.unserved ?? [])
    if (isSame && sameHealth(health, before.health) && sameHealth(ipv6Health, before.ipv6Health)) return
    const found = { health: new Map(health), ipv6Health: new Map(ipv6Health) }
    try {
      this.#say({ ...found, unserved })
    } catch (error) {
      if (unserved.length === 0) throw error
      // A record that is full as it is has no room for single addresses: the whole services count as refused.
      this.#say({ ...found, unserved: [] })
    }
  }

  /** Puts another configuration into the record. @throws GossipError E_GOSSIP_FACTS; then nothing has changed */
  adopt(config: Config): void {
    this.#publish(config, this.#own)
    this.#config = config
    if (this.#scope !== undefined) this.#scope = this.scopeOf(this.#own.accepts)
  }

  /** Changes the record, and tells gossip. @throws GossipError E_GOSSIP_FACTS; then nothing has changed */
  #say(change: Partial<OwnState>): void {
    const own = { ...this.#own, ...change }
    this.#publish(this.#config, own)
    this.#own = own
  }

  #publish(config: Config, own: OwnState): void {
    const record = ownRecord(config, this.#attachments, this.#bootId, own)
    try {
      this.#membership.setRecord(record)
    } catch (error) {
      // A record at its size limit does without the source addresses: everything else matters more.
      const { sourceAddresses, ...smaller } = record
      if (sourceAddresses === undefined) throw error
      this.#membership.setRecord(smaller)
    }
  }
}

function sameHealth(a: ReadonlyMap<string, Health>, b: ReadonlyMap<string, Health> = new Map()): boolean {
  return a.size === b.size && [...a].every(([name, health]) => b.get(name) === health)
}

function sameTexts(a: readonly string[], b: readonly string[]): boolean {
  return a.length === b.length && a.every((text, i) => text === b[i])
}
