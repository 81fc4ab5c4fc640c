/**
 * Verifies that a peer really has its advertised node IP, if another node has that IP configured as a VIP. Clusters of
 * more than 64 nodes are not fully meshed, so this node may never have connected to the peer. A dummy request opens a
 * connection to the advertised endpoint, and the handshake authenticates the node at that address (`metAt` of the
 * member). If the peer is unreachable, its node IP is ignored until it advertises a different endpoint.
 */
import { GossipError } from '../../../../gossip/errors.ts'
import type { Topic } from '../../../../gossip/topic.ts'
import type { Member, Membership } from '../../../../gossip/types.ts'
import { setNewest } from '../../../../system/bounded-map.ts'
import { memberEndpoint } from '../../../state/claims.ts'

/** A request type that has no handler. Its only purpose is to open a connection. */
const TOPIC: Topic<never> = { name: 'meeting', requestBytes: 0, responseBytes: 0, read: () => undefined }
const WAIT_MS = 3_000
/** Failed connection attempts after which an endpoint counts as unreachable. A single failure can have other causes. */
const TRIES = 2
/** Minimum interval between verifications. Limits the work caused by a peer that keeps changing its endpoint. */
const EVERY_MS = 1_000
/** Maximum number of failed endpoints to remember. The oldest is evicted and may then be tried again. */
const PLACES_MAX = 256

export class EndpointVerifier {
  readonly #ask: Membership['ask']
  readonly #failures = new Map<string, number>()
  #absent: ReadonlySet<string> = new Set()
  #isVerifying = false
  #nextMs = -Infinity

  constructor(ask: Membership['ask']) {
    this.#ask = ask
  }

  /**
   * Endpoints (see `memberEndpoint`) at which the advertising peer could not be reached. The set is replaced on every
   * change.
   */
  get absent(): ReadonlySet<string> {
    return this.#absent
  }

  /**
   * Verifies one peer at a time. Call it every control loop round.
   * @param unmet peers whose unverified node IP conflicts with a VIP
   */
  verifyNext(unmet: readonly Member[], nowMs: number): void {
    const [member] = unmet
    if (member === undefined || this.#isVerifying || nowMs < this.#nextMs) return
    this.#isVerifying = true
    this.#nextMs = nowMs + EVERY_MS
    void this.#verify(member).finally(() => (this.#isVerifying = false))
  }

  async #verify(member: Member): Promise<void> {
    try {
      await this.#ask(member.record.id, TOPIC, new Uint8Array(0), WAIT_MS)
    } catch (error) {
      // Any other error means that the connection was established, so the peer is verified.
      if (error instanceof GossipError && error.code === 'E_ASK_UNREACHABLE') this.#missed(memberEndpoint(member))
    }
  }

  #missed(place: string): void {
    const failures = (this.#failures.get(place) ?? 0) + 1
    setNewest(this.#failures, place, failures, PLACES_MAX)
    if (failures !== TRIES) return
    this.#absent = new Set([...this.#failures].flatMap(([one, count]) => (count >= TRIES ? [one] : [])))
  }
}
