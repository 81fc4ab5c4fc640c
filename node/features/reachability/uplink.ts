/**
 * Whether this node is cut off from some clients while gossip works: one interface, in one address family. A switch port
 * can fail and keep its carrier, and gossip shows nothing if it uses another interface.
 *
 * The witness is the clients' router. Without a router that has answered this node or answers a peer, it is any host.
 */
import type { Member } from '../../../gossip/types.ts'
import type { Vip } from '../../state/claims.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { isConnected } from '../../state/fitness.ts'
import type { ClientLink, ClientRoutes } from './client-routes.ts'
import { CONCLUSIVE_MS, type Link, type Links, type Observations, type Witnesses } from './links.ts'

/** Part of a silence that must follow a gossip exchange. When a link returns, gossip may recover before the next probe. */
const AFTER_GOSSIP_MS = 900
/** A handshake or an exchange from just before a fault is reported up to this much later. */
const REPORT_DELAY_MS = 300
/** For how long a client that was served outweighs the silence of the witness. */
const OVERRULED_MS = 10_000
const SILENT_EVERY_MS = 200
/** After an outage of the whole network, all nodes have noticed its end within this time. */
const RECOVERY_MS = 2_000
/** A shorter silence is frame loss. */
const OUTAGE_MS = 450

export class Uplinks {
  readonly #links: Links
  readonly #routes: ClientRoutes
  /** By interface and router. */
  #all = new Map<string, Uplink>()
  #byAddress = new Map<string, Uplink>()

  constructor(links: Links, routes: ClientRoutes) {
    this.#links = links
    this.#routes = routes
  }

  get all(): Uplink[] {
    return [...this.#all.values()]
  }

  of(address: string): Uplink | undefined {
    return this.#byAddress.get(address)
  }

  /** Selects the uplinks of these VIPs. Each is tested at the shortest interval that one of its VIPs needs. */
  plan<One extends Vip>(vips: readonly One[], intervalOf: (vip: One) => number, state: ClusterState): void {
    const routed = vips.flatMap((vip) => {
      // A host may hide the addresses and routes of an interface without a carrier.
      const last = this.of(vip.address)?.route
      const isDown = state.links.claimLinks.some(({ ifindex, up }) => !up && ifindex === last?.link.ifindex)
      const route = isDown ? last : this.#routes.linkTo(vip, state)
      return route?.isAttached === true ? { vip, route } : []
    })
    const before = this.#all
    this.#all = new Map()
    this.#byAddress = new Map()
    for (const [key, some] of Map.groupBy(routed, ({ route }) => `${route.link.name} ${route.router}`)) {
      const uplink = this.#all.getOrInsert(key, before.get(key) ?? new Uplink(this.#links))
      uplink.route = some[0]!.route
      uplink.addresses = some.map(({ vip }) => vip.address)
      uplink.intervalMs = Math.min(...some.map(({ vip }) => intervalOf(vip)))
      for (const address of uplink.addresses) this.#byAddress.set(address, uplink)
    }
  }
}

class Uplink {
  /** Set by `Uplinks.plan`. */
  route!: ClientLink
  addresses: string[] = []
  intervalMs = Infinity
  isCutOff = false
  /** Whether the latest reply came from a known router or another host. */
  isProven = false
  /** Whether a router answers or, on a segment without one, another host. */
  isConfirmed = false
  readonly #links: Links
  /** The MAC address of each router, once a peer has answered too. Another MAC may be a router in a wrong VLAN. */
  readonly #routerMacs = new Map<string, string>()
  #hasHeardRouter = false
  #isRequested = false
  #answeredMs = -Infinity
  /** The start of the latest silence, and the latest time at which a silence was an outage. */
  #faultMs = -Infinity
  #outageMs = -Infinity
  #isSilent = false
  /** The first gossip exchange during the current silence. */
  #gossipMs = Infinity

  constructor(links: Links) {
    this.#links = links
  }

  /** Whether a test has passed since this time, and the link has not just recovered. If not, another test is due. */
  confirm(sinceMs: number, nowMs: number): boolean {
    this.#isRequested ||= this.#answeredMs < sinceMs
    return this.#answeredMs >= sinceMs && !this.#isSilent && nowMs - this.#outageMs >= RECOVERY_MS
  }

  /**
   * Call it several times per second.
   * @param handshakeMs when a client last completed a handshake at an address through this node
   */
  update(state: ClusterState, handshakeMs: (address: string) => number, nowMs: number): void {
    const link = state.links.claimLinks.find(({ ifindex }) => ifindex === this.route.link.ifindex)
    if (link === undefined) return
    const seen = this.#observe(link, state, this.#isSilent || this.#isRequested ? SILENT_EVERY_MS : this.intervalMs)
    this.#isRequested = false
    if (seen?.hasFailed === true) return
    this.#answeredMs = seen?.answeredMs ?? nowMs
    this.#isSilent = seen !== undefined && seen.silentMs() > 0
    if (seen !== undefined && this.#isSilent)
      return this.#judge(seen, state.nowMs - state.lastExchangeAgeMs, handshakeMs, nowMs)
    this.#gossipMs = Infinity
    this.isCutOff &&= this.#answeredMs < this.#faultMs
  }

  /** @returns the observations of the witness; undefined if there is none whose silence would mean a fault */
  #observe(link: Link, { members, config }: ClusterState, everyMs: number): Observations | undefined {
    const { route } = this
    const isBeside = ({ self, status, record }: Member): boolean =>
      !self && status === 'alive' && record.attachments.some(({ segment }) => segment === link.segment)
    const hasPeers = members.some(isBeside)
    // A daemon that starts during a fault has no other baseline than a peer that the witness answers.
    const isPeerConnected = () => members.some((peer) => isBeside(peer) && isConnected(peer, this.addresses[0]!))
    const observe = (witnesses: Witnesses) => this.#links.observe(link, witnesses, everyMs)
    const addresses = route.router === undefined ? [] : [route.router, ...(route.otherRouters ?? [])]
    if (addresses.length > 0 || !link.up) {
      const routers = observe({ addresses, kind: 'router', from: route.link })
      const { witness } = routers
      this.#hasHeardRouter ||= witness !== undefined
      if (witness === undefined || routers.silentMs() > 0) {
        const isAwaited = routers.silentMs() === 0
        if (isAwaited || !link.up || this.#hasHeardRouter || isPeerConnected()) return routers
      } else {
        const { address, mac } = witness
        const isNew = this.#routerMacs.get(address) !== mac
        // Where hooks move the VIPs, the network may keep hosts from answering each other's ARP requests.
        const peers = isNew && hasPeers && config.hooks.announce === undefined ? observe('peers') : undefined
        this.isProven = peers === undefined || peers.answeredMs >= routers.answeredMs
        this.isConfirmed = true
        if (this.isProven) this.#routerMacs.set(address, mac)
        return this.isProven || !this.#routerMacs.has(address) ? routers : peers
      }
    }
    // Clients come and go, so their silence alone proves nothing.
    const hosts = hasPeers ? observe('any') : undefined
    const hasAnswered = hosts?.witness !== undefined
    const isKnown = hosts !== undefined && (hasAnswered || addresses.length > 0 || isPeerConnected())
    this.isProven ||= hasAnswered || (!isKnown && hosts?.silentMs() !== 0)
    this.isConfirmed ||= addresses.length === 0 && hasAnswered && hosts.silentMs() === 0
    return isKnown ? hosts : undefined
  }

  #judge(seen: Observations, exchangeMs: number, handshakeMs: (address: string) => number, nowMs: number): void {
    this.#faultMs = seen.silentSinceMs
    const faultMs = this.#faultMs + REPORT_DELAY_MS
    if (this.#gossipMs < faultMs) this.#gossipMs = Infinity
    if (exchangeMs > faultMs) this.#gossipMs = Math.min(this.#gossipMs, exchangeMs)
    if (seen.silentMs() >= OUTAGE_MS) this.#outageMs = nowMs
    if (seen.silentMs() < CONCLUSIVE_MS) return
    this.isConfirmed = false
    const servedMs = Math.max(...this.addresses.map(handshakeMs))
    const isServing = servedMs > faultMs && nowMs - servedMs < OVERRULED_MS
    // A node that has lost its peers too is isolated, which VIP failover handles by itself.
    this.isCutOff = !isServing && (this.isCutOff || seen.silentMs(this.#gossipMs) >= AFTER_GOSSIP_MS)
  }
}
