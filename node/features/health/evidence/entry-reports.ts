/** Both sides of the traffic query: what entry nodes have reported about their addresses, and this node's own reports. */
import type { Member } from '../../../../gossip/types.ts'
import { isClaimed } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'
import type { ClientRoutes } from '../../reachability/client-routes.ts'
import { askPeer, TRAFFIC_QUERY, type Asking, type TrafficReport } from './messages.ts'
import { entryNodeOf } from './probe-plan.ts'
import type { Prober } from '../../reachability/prober.ts'
import type { TrafficLog } from './traffic-log.ts'

/** Maximum age of a report, by whether its node gossips that it has clients. */
const FRESH_MS = { busy: 4_000, idle: 28_000 }
/** A peer repeats its query at least this often while an address is silent. */
const CAUSE_MS = 5_000

export interface EntryReportsOptions {
  clusterState: () => ClusterState
  membership: Asking
  prober: Pick<Prober, 'router'>
  routes: Pick<ClientRoutes, 'to'>
  traffic: TrafficLog
  nowMs: () => number
}

export class EntryReports {
  readonly #options: EntryReportsOptions
  readonly #latest = new Map<string, { response: TrafficReport; life: string; atMs: number }>()
  readonly #causes = new Map<string, { cause: string; atMs: number }>()

  constructor(options: EntryReportsOptions) {
    this.#options = options
  }

  async ask(
    entry: Member,
    address: string,
    services: string[] = [],
    isSilent = false,
  ): Promise<TrafficReport | undefined> {
    const { membership, nowMs } = this.#options
    const response = await askPeer(membership, entry.record.id, TRAFFIC_QUERY, { address, services, isSilent })
    if (response !== undefined) this.#latest.set(address, { response, life: lifeOf(entry), atMs: nowMs() })
    return response
  }

  /** Like `ask`, but reuses a recent report. */
  async recent(entry: Member, address: string): Promise<TrafficReport | undefined> {
    const { clusterState, nowMs } = this.#options
    const { report } = clusterState().members.find(({ record }) => record.id === entry.record.id) ?? entry
    const freshMs = FRESH_MS[report.load > 0 || (report.requests?.rate ?? 0) >= 0.5 ? 'busy' : 'idle']
    const known = this.#latest.get(address)
    return known?.life === lifeOf(entry) && nowMs() - known.atMs < freshMs ? known.response : this.ask(entry, address)
  }

  /** Returns the latest report about an address, and its time. */
  latest(address: string): (TrafficReport & { atMs: number }) | undefined {
    const known = this.#latest.get(address)
    return known && { ...known.response, atMs: known.atMs }
  }

  /** Answers a peer's query. */
  async respond(request: { address: string; services: string[]; isSilent: boolean }): Promise<TrafficReport> {
    const { clusterState, traffic, nowMs } = this.#options
    const { address, services, isSilent } = request
    const vip = isSilent ? clusterState().addresses.find((one) => one.address === address) : undefined
    const cause = vip && entryNodeOf(vip)?.self === true ? await this.#findCause(vip) : undefined
    if (cause !== undefined) this.#causes.set(address, { cause, atMs: nowMs() })
    return { ...traffic.report(address, services, nowMs()), cause }
  }

  /** Returns the fault that this node found when a peer last reported one of its addresses silent. */
  causeAt(address: string): string | undefined {
    const { traffic, nowMs } = this.#options
    const known = this.#causes.get(address)
    const isCurrent =
      known && nowMs() - known.atMs < CAUSE_MS && known.atMs - traffic.addressServedMs(address) > CAUSE_MS
    return isCurrent === true ? known.cause : undefined
  }

  /** Explains why this node's VIP probably gets no clients, if it is in the subnet of an interface that DPR does not use. */
  misplacement(vip: AnnouncedAddress): string | undefined {
    const clusterState = this.#options.clusterState()
    const route = isClaimed(vip) ? this.#options.routes.to(vip, clusterState) : undefined
    if (route?.isAttached !== false || route.nextHop !== vip.address) return undefined
    return `it is in the subnet of ${route.link.name}, which ${clusterState.config.name} does not list under attachments (add it there on each node, and restart the daemons)`
  }

  keepOnly(isAddress: (address: string) => boolean): void {
    for (const map of [this.#latest, this.#causes]) for (const key of map.keys()) if (!isAddress(key)) map.delete(key)
  }

  async #findCause(vip: AnnouncedAddress): Promise<string | undefined> {
    const { clusterState, routes, prober } = this.#options
    const route = routes.to(vip, clusterState())
    if (route === undefined || (await prober.router(route)) !== 'silent') return this.misplacement(vip)
    const { name } = clusterState().config
    return `${name} cannot reach its router on ${route.link.name}, so its switch port or VLAN has probably failed`
  }
}

function lifeOf({ record: { id, bootId, incarnation } }: Member): string {
  return `${id} ${bootId} ${incarnation}`
}
