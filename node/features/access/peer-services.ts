/**
 * Finds out how a peer's service differs from this node's. Member records have only a digest of each service, so the
 * peer is asked for the name and for a hash of each key. Nothing is requested while the digests match.
 */
import { z } from 'zod'
import { findOffer, haveSameDefinitions } from '../../../gossip/offers.ts'
import type { MemberRecord } from '../../../gossip/types.ts'
import type { Condition } from '../../base/conditions/condition.ts'
import { Memo } from '../../base/memo.ts'
import { escapeInvisible } from '../../base/text.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { hashesOf, keyHashesOf, type ServiceKeys } from '../../state/services/advertised.ts'
import type { Service } from '../../state/services/service.ts'
import { serviceConditions } from '../../state/services/warnings.ts'
import { answerPeers, askPeer, type Asking } from '../health/evidence/messages.ts'

/** Concurrent requests, to all peers together. Each peer gets one at a time. */
const REQUESTS_MAX = 16
const RESPONSES_MAX = 8_192
const RETRY_MS = 2_000
/** Services may differ for this long after either node has received a shared document. */
const APPLY_MS = 15_000

/** The request is the id of an offer. */
export const SERVICE_KEYS_QUERY = {
  name: 'service-keys',
  request: z.object({ id: z.int() }),
  response: z
    .object({
      name: z
        .string()
        .max(256)
        .transform((name) => escapeInvisible(name)),
      digest: z.int(),
      keys: z.array(z.tuple([z.string().regex(/^\w{1,32}$/u), z.uint32()])).max(32),
    })
    .nullable(),
  timeoutMs: 2_500,
  perSecond: 256,
}

export class PeerServices {
  readonly #membership: Asking
  readonly #nowMs: () => number
  /** By node id, offer id and digest, the oldest first. */
  readonly #responses = new Map<string, { keys: ServiceKeys | undefined; retryMs: number }>()
  readonly #asked = new Set<string>()
  /** By node id: the hashes of both nodes' documents, and the end of their grace period. */
  #documents = new Map<string, { hashes: string; untilMs: number }>()
  readonly #differs = new Memo<boolean>()
  readonly #conditions = new Memo<Condition[]>()
  /** The conditions are computed again at this time. */
  #dueMs = Infinity
  #version = 0

  constructor(membership: Asking, services: () => readonly Service[], nowMs: () => number) {
    this.#membership = membership
    this.#nowMs = nowMs
    const respond = ({ id }: { id: number }) => {
      const found = services().find((service) => hashesOf(service).id === id)
      return Promise.resolve(
        found ? { name: found.name, digest: hashesOf(found).digest, keys: keyHashesOf(found) } : null,
      )
    }
    answerPeers(membership, SERVICE_KEYS_QUERY, respond, nowMs)
  }

  /** Returns the keys of one of a peer's offers, and requests them if necessary. Undefined if the peer does not tell. */
  keysOf(peer: MemberRecord, id: number): ServiceKeys | 'pending' | undefined {
    const { digest } = findOffer(peer.offers, id)!
    const key = `${peer.id} ${id} ${digest}`
    const known = this.#responses.get(key)
    if (known !== undefined && this.#nowMs() < known.retryMs) this.#dueMs = Math.min(this.#dueMs, known.retryMs)
    else if (!this.#asked.has(peer.id) && this.#asked.size < REQUESTS_MAX) void this.#ask(peer, id, digest, key)
    return known === undefined ? 'pending' : known.keys
  }

  /** Sends the requests that the next status needs. Call it once per second. */
  tick(clusterState: ClusterState, isShared: boolean): void {
    const { members, membershipState, self } = clusterState
    const own = self.member.record.offers
    const differs = this.#differs.get([membershipState], () =>
      members.some(({ status, record: { offers } }) => status === 'alive' && !haveSameDefinitions(own, offers)),
    )
    if (differs) this.conditions(clusterState, isShared)
  }

  /** @param isShared whether this node's services come from the shared document */
  conditions({ members, membershipState, services, self }: ClusterState, isShared: boolean): Condition[] {
    const nowMs = this.#nowMs()
    if (nowMs >= this.#dueMs) this.#version++
    return this.#conditions.get([membershipState, services.table, isShared, this.#version], () => {
      const [before, own] = [this.#documents, self.member.record.document?.hash ?? '']
      this.#documents = new Map()
      this.#dueMs = Infinity
      const isCompared = ({ id, document }: MemberRecord): boolean => {
        const hashes = own + (document?.hash ?? '')
        if (hashes === '') return true
        // A node that cannot apply its document reports that itself.
        if (isShared && document?.hash === own) return false
        const { untilMs } = before.get(id)?.hashes === hashes ? before.get(id)! : { untilMs: nowMs + APPLY_MS }
        this.#documents.set(id, { hashes, untilMs })
        if (nowMs < untilMs) this.#dueMs = Math.min(this.#dueMs, untilMs)
        return nowMs >= untilMs
      }
      const keysOf = (peer: MemberRecord, id: number) => {
        const keys = this.keysOf(peer, id)
        return keys === 'pending' ? undefined : keys
      }
      return serviceConditions(services.table.all, members, { isCompared, keysOf })
    })
  }

  async #ask({ id: peer }: MemberRecord, id: number, digest: number, key: string): Promise<void> {
    this.#asked.add(peer)
    const response = await askPeer(this.#membership, peer, SERVICE_KEYS_QUERY, { id })
    const keys = response?.digest === digest ? response : undefined
    this.#asked.delete(peer)
    if (this.#responses.size >= RESPONSES_MAX) this.#responses.delete(this.#responses.keys().next().value!)
    this.#responses.set(key, { keys, retryMs: keys ? Infinity : this.#nowMs() + RETRY_MS })
    this.#version++
  }
}
