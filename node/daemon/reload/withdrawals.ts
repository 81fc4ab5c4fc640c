/** Keeps what a reload has removed in service until its connections have finished, and resets those that do not. */
import { ipNumber } from '../../../system/ip/ip-text.ts'
import { SocketScope } from '../../../system/sockets/local-sockets.ts'
import { eachPort } from '../../base/config/ports.ts'
import type { FlowSelection } from '../../features/flows/resets/connections.ts'
import type { EndConnections } from '../../features/flows/resets/end-connections.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { aliasNumbersByNodeIp } from '../../state/own-record.ts'
import type { Config, ConfigFile } from '../../base/config/keys.ts'
import type { Service } from '../../state/services/service.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { uncovered, withWithdrawn } from '../../state/services/withdrawn.ts'
import type { LiveFlows } from '../../features/maintenance/drain/drain.ts'

/** The VIPs and services whose drain has timed out. */
export interface Expired {
  addresses: readonly string[]
  services: readonly Service[]
}

interface Pending<T> {
  item: T
  untilMs: number
}

/**
 * Tracks VIPs and services that were removed from the configuration but still have connections. They stay announced and
 * served until those connections finish or the drain timeout expires, because the connections depend on the VIP owner's
 * ARP replies.
 *
 *     removed from the configuration ─▶ still announced and served ─┬─ no connections ─▶ removed from the member
 *                                                                   ╰─ timeout ────────▶ record, then from all hosts
 *
 * Remove a VIP from DNS first: it keeps accepting new connections while it is being withdrawn.
 */
export class Withdrawals {
  #addresses: Pending<string>[] = []
  #anycast: Pending<string>[] = []
  #services: Pending<Service>[] = []

  get isEmpty(): boolean {
    return this.#addresses.length + this.#anycast.length + this.#services.length === 0
  }

  /** Returns a copy, so that a failed reload leaves the original unchanged. */
  copy(): Withdrawals {
    const copy = new Withdrawals()
    copy.become(this)
    return copy
  }

  become(other: Withdrawals): void {
    this.#addresses = [...other.#addresses]
    this.#anycast = [...other.#anycast]
    this.#services = [...other.#services]
  }

  /** Names of the VIPs and services that are being withdrawn. */
  names(): string[] {
    const addresses = [...this.#addresses, ...this.#anycast].map(({ item }) => item)
    return [...addresses, ...this.#services.map(({ item }) => item.name)]
  }

  /**
   * Starts withdrawing the VIPs, services and ports that were removed in the `next` configuration. Cancels the
   * withdrawal of those that were added back.
   */
  note(before: ConfigFile, next: ConfigFile, nowMs: number): void {
    const untilMs = nowMs + next.exits.drainTimeoutMs
    const gone = <T>(pending: Pending<T>[], earlier: readonly T[], later: readonly T[], key: (item: T) => string) => {
      const named = new Set(later.map(key))
      const known = new Set(pending.map(({ item }) => key(item)))
      const added = earlier.filter((item) => !named.has(key(item)) && !known.has(key(item)))
      return [...pending.filter(({ item }) => !named.has(key(item))), ...added.map((item) => ({ item, untilMs }))]
    }
    this.#addresses = gone(this.#addresses, before.published, next.published, (address) => address)
    this.#anycast = gone(this.#anycast, before.anycast, next.anycast, (address) => address)
    const table = serviceTableOf(next)
    this.#services = [...this.#services, ...serviceTableOf(before).all.map((item) => ({ item, untilMs }))].flatMap(
      (pending) => uncovered(pending.item, table).map((item) => ({ ...pending, item })),
    )
  }

  /** @param elsewhere as for `finish` */
  expired(elsewhere: (address: string) => boolean, nowMs: number): Expired {
    const due = <T>(pending: Pending<T>[]): T[] =>
      pending.filter(({ untilMs }) => nowMs >= untilMs).map(({ item }) => item)
    const addresses = due([...this.#addresses, ...this.#anycast]).filter((address) => !elsewhere(address))
    return { addresses, services: due(this.#services) }
  }

  /**
   * Finishes the withdrawal of VIPs and services that have no connections left or have timed out.
   * @param elsewhere whether a peer also has the VIP configured, in which case the VIP has moved and needs no drain
   * @returns whether anything was removed
   */
  finish(flows: LiveFlows, elsewhere: (address: string) => boolean, nowMs: number): boolean {
    const before = this.names().length
    const isPending = ({ item, untilMs }: Pending<string>): boolean =>
      nowMs < untilMs && flows.at(item) > 0 && !elsewhere(item)
    this.#addresses = this.#addresses.filter(isPending)
    this.#anycast = this.#anycast.filter(isPending)
    this.#services = this.#services.filter(({ item, untilMs }) => nowMs < untilMs && flows.of(item) > 0)
    return this.names().length < before
  }

  /** Returns a configuration plus the VIPs that are still being withdrawn. */
  over({ services: _services, ...config }: ConfigFile): Config {
    return {
      ...config,
      published: [...config.published, ...this.#addresses.map(({ item }) => item)],
      anycast: [...config.anycast, ...this.#anycast.map(({ item }) => item)],
    }
  }

  /** Returns the services of a configuration plus those that are still being withdrawn. */
  servicesOver(config: ConfigFile): readonly Service[] {
    return withWithdrawn(
      serviceTableOf(config),
      this.#services.map(({ item }) => ({ ...item, isWithdrawn: true })),
    ).all
  }
}

/**
 * Resets the connections of VIPs and services that are about to be removed. Direct connections to the node IP stay,
 * because they do not need DPR.
 * @param expired is called before each of the two passes, because a reload may add something back in between
 */
export async function endWithdrawn(
  expired: () => Expired,
  clusterState: () => ClusterState,
  endConnections: EndConnections,
): Promise<void> {
  const { self, config, nowMs } = clusterState()
  const direct = new Set(aliasNumbersByNodeIp(config).values())
  const end = (scope: SocketScope, fromMs: number) => {
    const sockets = new SocketScope(
      scope.addresses.filter((address) => !direct.has(address)),
      scope.servicePorts,
    )
    const flows: FlowSelection = {
      active: true,
      created: { fromMs, toMs: Infinity },
      matches: ({ vip, ports, destination }, i) =>
        (destination[i] === self.index ? sockets : scope).has(vip[i]!, ports[i]! & 0xffff),
    }
    return endConnections({ sockets, flows })
  }
  const endSince = (fromMs: number) =>
    Promise.all(scopesOf(expired(), clusterState()).map((scope) => end(scope, fromMs)))
  await Promise.all((await endSince(-Infinity)).map(({ repeated }) => repeated))
  // Clients that are reset reconnect at once.
  await endSince(nowMs)
}

function scopesOf({ services, addresses }: Expired, { services: { table }, own }: ClusterState): SocketScope[] {
  // A service that lists a VIP takes precedence there, port by port.
  const overlapping: typeof table.overlapping = (protocol, range, vip) =>
    vip === undefined ? [] : table.overlapping(protocol, range, vip)
  const scopes = services
    .filter(({ protocol }) => protocol === 'tcp')
    .flatMap((service) => (service.vips ? service : uncovered({ ...service, vips: [...own.accepts] }, { overlapping })))
    .map((service) => new SocketScope(table.addressesOf(service, own.accepts).map(ipNumber), eachPort(service.ports)))
  if (addresses.length > 0) scopes.push(new SocketScope(addresses.map(ipNumber), eachPort(table.ports('tcp'))))
  return scopes
}
