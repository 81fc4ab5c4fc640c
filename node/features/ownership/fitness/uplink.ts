/**
 * Tests whether this host is connected to the network of some clients: one interface, in one address family. A switch port
 * can fail and keep its carrier, and gossip shows nothing if it uses another interface.
 *
 * The witness is the router. Without a router that has ever answered this node or answers a peer, it is any other
 * host on the segment.
 */
import type { ClientLink } from '../../health/evidence/client-routes.ts'
import type { Prober } from '../../reachability/prober.ts'

const REPLY_MS = 150
/** Consecutive timeouts after which the link counts as cut off. At 20 % frame loss, one test in 30,000 ends that way. */
const MISSES_MIN = 10
/** Leaves a returning carrier about a second to be noticed. */
const MISSES_BEFORE_CARRIER = 4
/** A handshake from just before a fault is reported up to this much later. */
const REPORT_DELAY_MS = 300
/** For how long a client that was served outweighs the silence of the witness. */
const OVERRULED_MS = 10_000
const CUT_OFF_EVERY_MS = 200
/** After an outage of the whole network, all nodes have noticed its end within this time. */
const RECOVERY_MS = 2_000

export interface UplinkFacts {
  route: ClientLink
  hasCarrier: boolean
  /** The addresses of live peers on the segment. */
  peers: readonly string[]
  /** Entries of the neighbor table, which may be clients. */
  neighbours: () => readonly string[]
  /** Whether the witness answers a peer on the segment. A daemon that starts during a fault has no other baseline. */
  isPeerConnected: () => boolean
  /** Whether the network may keep hosts from answering each other's ARP requests. */
  isHooked: boolean
  /** When a client last completed a handshake through this link. */
  servedMs: () => number
  /** When this node last exchanged gossip. */
  exchangeMs: () => number
}

/** `unproven`: an unknown router answers, but no peer does, as in a wrong VLAN. */
type Outcome = 'connected' | 'unproven' | 'silent' | 'failed'

export class Uplink {
  isCutOff = false
  /** Whether the latest reply came from a known router or another host. */
  isProven = false
  /** Whether a router answers or, on a segment without one, another host. */
  isConfirmed = false
  readonly #prober: Pick<Prober, 'neighbour'>
  readonly #nowMs: () => number
  #routerMac: string | undefined
  /** The host other than the router that answered last. */
  #witness: string | undefined
  #isTesting = false
  #isRequested = false
  #testedMs = -Infinity
  #answeredMs = -Infinity
  #recoveredMs = -Infinity
  #silence: { sinceMs: number; misses: number; hasPeers: boolean } | undefined

  constructor(prober: Pick<Prober, 'neighbour'>, nowMs: () => number) {
    this.#prober = prober
    this.#nowMs = nowMs
  }

  /** Whether a test has passed since this time, and the link has not just recovered. If not, another test is due. */
  confirm(sinceMs: number): boolean {
    this.#isRequested ||= this.#answeredMs < sinceMs
    return this.#answeredMs >= sinceMs && !this.#silence && this.#nowMs() - this.#recoveredMs >= RECOVERY_MS
  }

  isDue(intervalMs: number): boolean {
    const pauseMs = this.#silence ? CUT_OFF_EVERY_MS : this.#isRequested ? 0 : intervalMs
    return !this.#isTesting && this.#nowMs() - this.#testedMs >= pauseMs
  }

  /** Repeats unanswered requests until there is a verdict. */
  async test(facts: UplinkFacts): Promise<void> {
    this.#isTesting = true
    let outcome: Outcome
    do {
      this.#isRequested = false
      this.#testedMs = this.#nowMs()
      outcome = facts.hasCarrier ? await this.#ask(facts) : 'silent'
      if (outcome === 'silent') this.#missed(facts)
      else if (outcome !== 'failed') this.#passed(outcome === 'connected')
    } while (outcome === 'silent' && facts.hasCarrier && this.#silence!.misses < MISSES_MIN)
    this.#isTesting = false
  }

  async #ask({
    route: { link, router, otherRouters = [] },
    peers,
    neighbours,
    isHooked,
    isPeerConnected,
  }: UplinkFacts): Promise<Outcome> {
    const ask = (target: string) => this.#prober.neighbour('witness', link, target, REPLY_MS)
    const askAny = async (targets: readonly string[]): Promise<Outcome> => {
      const replies = await Promise.all(targets.map(ask))
      const witness = targets.find((_, i) => replies[i]!.is === 'answers')
      this.#witness = witness ?? this.#witness
      return witness !== undefined ? 'connected' : replies.some(({ is }) => is === 'failed') ? 'failed' : 'silent'
    }
    const others = Promise.all(this.#silence || !this.isConfirmed ? otherRouters.map(ask) : [])
    const reply = router === undefined ? undefined : await ask(router)
    if (reply?.is === 'answers') {
      this.isConfirmed = true
      if (reply.mac === this.#routerMac) return 'connected'
      const outcome = isHooked || peers.length === 0 ? 'connected' : await askAny(peers)
      if (outcome === 'connected') this.#routerMac = reply.mac
      return outcome === 'silent' && this.#routerMac === undefined ? 'unproven' : outcome
    }
    if ((await others).some(({ is }) => is === 'answers')) {
      this.isConfirmed = true
      return 'connected'
    }
    if (reply !== undefined && (this.#routerMac !== undefined || this.isConfirmed || isPeerConnected())) return reply.is
    // Clients come and go, so their silence alone proves nothing.
    if (peers.length === 0) return 'connected'
    const known = this.#silence ? undefined : this.#witness
    const outcome = await askAny(known === undefined ? [...new Set([...peers, ...neighbours()])] : [known])
    if (router !== undefined) return outcome
    this.isConfirmed ||= outcome === 'connected'
    return outcome === 'silent' && this.#witness === undefined && !isPeerConnected() ? 'connected' : outcome
  }

  #missed({ hasCarrier, servedMs, exchangeMs }: UplinkFacts): void {
    const silence = (this.#silence ??= { sinceMs: this.#testedMs, misses: 0, hasPeers: false })
    const { hasPeers } = silence
    // A host that has lost its peers too is isolated, which VIP failover handles by itself. This counts only for the next
    // request, because gossip may have recovered while this one was pending.
    silence.hasPeers = exchangeMs() > silence.sinceMs + REPORT_DELAY_MS
    // When a cable is plugged in again, gossip can recover before the cluster state shows the carrier.
    if (!hasCarrier && silence.hasPeers && !hasPeers) silence.misses = Math.min(silence.misses, MISSES_BEFORE_CARRIER)
    if (++silence.misses < MISSES_MIN) return
    this.isConfirmed = false
    const lastMs = servedMs()
    const isServing = lastMs > silence.sinceMs + REPORT_DELAY_MS && this.#nowMs() - lastMs < OVERRULED_MS
    this.isCutOff = !isServing && (this.isCutOff || hasPeers)
  }

  #passed(isProven: boolean): void {
    if ((this.#silence?.misses ?? 0) > 2) this.#recoveredMs = this.#nowMs()
    this.#silence = undefined
    this.#answeredMs = this.#testedMs
    this.isCutOff = false
    this.isProven = isProven
  }
}
