/**
 * Fetches a newer shared document from the peers that advertise it, and serves this node's. A record is only a hint:
 * the signed header decides, before any of the body is fetched. Fetches are hedged (Dean and Barroso 2013), so a peer
 * that stalls delays the others by one hedge interval. No timer runs while all members have the same document.
 */
import { ringNeighbours, ringPositionsOf } from '../../../gossip/members/overlay.ts'
import type { DocumentRecord, Member, Membership } from '../../../gossip/types.ts'
import { doubledMs } from '../../../system/backoff.ts'
import { TokenBucket } from '../../../system/token-bucket.ts'
import type { Condition } from '../../base/conditions/condition.ts'
import { readEntriesAhead } from '../../base/config/service-entries.ts'
import { errnoOf } from '../../base/errors.ts'
import { someOf } from '../../base/format.ts'
import { present } from '../../state/claims.ts'
import type { Cluster } from '../members/cluster.ts'
import {
  encodePageRequest,
  PAGE_BYTES,
  readHeader,
  REQUEST_UNCONFIRMED,
  TOPIC_DOCUMENT_HEADER,
  TOPIC_DOCUMENT_PAGE,
  type VerifiedHeader,
} from './document-messages.ts'
import type { Holders } from './document-origin.ts'
import { describeDocument, parseSignedDocument, type DocumentHeader } from './document.ts'
import type { Documents } from './documents.ts'

const HEADER_TIMEOUT_MS = 2_000
const PAGE_TIMEOUT_MS = 5_000
/** Delay before another peer is tried, for each fetch in progress. */
const HEDGE_MS = 200
const FETCHES_MAX = 8
/** Delay after a failed fetch from a peer. It doubles with each consecutive failure. */
const RETRY_MS_MIN = 250
const RETRY_MS_MAX = 8_000
/**
 * With more than `DIRECT_PEERS_MAX` peers, a node first waits for its neighbors on the gossip overlay's first rings.
 * Otherwise, hundreds of nodes would connect to the one on which the command ran.
 */
const DIRECT_PEERS_MAX = 8
const RINGS = 3
const DISTANT_DELAY_MS = 1_000
/** Rate limit and burst for the pages sent to one member. The largest document has 35. */
const PAGES_PER_SECOND_MAX = 35
const PAGES_BURST = 140

/** A live peer. */
interface Peer {
  readonly id: string
  readonly places: ReturnType<typeof ringPositionsOf>
  readonly pages: TokenBucket
  /** Whether the peer was unknown before this start. */
  readonly isNew: boolean
  /** Wall-clock time since which the peer is live. */
  readonly sinceWallMs: number
  name: string
  /** Whether the peer has finished its catch-up, so that it would have a document if the cluster had one. */
  hasStarted: boolean
  advertised: DocumentRecord | undefined
  /** When to fetch the advertised document if the peer is not a neighbor. */
  distantAtMs: number
  retryAtMs: number
  failures: number
  /** Why the last fetch failed. */
  failure?: string
}

export class DocumentSync {
  readonly #membership: Membership
  readonly #documents: Documents
  readonly #knownBefore: ReadonlySet<string>
  readonly #now: () => number
  readonly #peers = new Map<string, Peer>()
  /** The last header that each member has sent. */
  readonly #headers = new Map<string, VerifiedHeader>()
  readonly #fetching = new Set<string>()
  /** Shared by all hosts that are not members yet, as in `dpr join`. */
  readonly #guestPages: TokenBucket
  readonly #ends: (() => void)[]
  /** Whether this node would rather take a peer's unconfirmed document than begin to serve without any. */
  #isFirstStart: boolean
  #lastFetchMs = -Infinity
  #timer: NodeJS.Timeout | undefined
  #soon: NodeJS.Immediate | undefined

  constructor(
    { membership, knownBefore }: Pick<Cluster, 'membership' | 'knownBefore'>,
    documents: Documents,
    isFirstStart: boolean,
    now: () => number,
  ) {
    this.#knownBefore = new Set(knownBefore)
    this.#isFirstStart = isFirstStart
    this.#membership = membership
    this.#documents = documents
    this.#now = now
    this.#guestPages = new TokenBucket(PAGES_PER_SECOND_MAX, PAGES_BURST)
    this.#ends = [
      membership.onAsk(TOPIC_DOCUMENT_HEADER, (_from, { takesUnconfirmed }) => {
        const document = documents.isConfirmed || takesUnconfirmed ? documents.current : undefined
        return Buffer.from(JSON.stringify(document?.signed.header) ?? '')
      }),
      membership.onAsk(TOPIC_DOCUMENT_PAGE, (from, { hash, page }) => this.#page(from, hash, page)),
      membership.onEvent((event) => {
        if (event.type === 'forgotten') this.#forget(event.id)
        else if ('member' in event) this.#note(event.member)
      }),
    ]
    for (const member of membership.members()) this.#note(member)
  }

  close(): void {
    for (const end of this.#ends) end()
    this.#peers.clear()
    clearTimeout(this.#timer)
    clearImmediate(this.#soon)
  }

  /** Whether a member has proven that a newer document exists. */
  get isBehind(): boolean {
    return this.#headers.values().some((header) => this.#wants(header))
  }

  /** Whether a peer advertises a document that may be newer, and has not failed to deliver it. */
  get hasOffer(): boolean {
    return this.#sources().some(({ failures }) => failures === 0)
  }

  /** Whether a peer has a document that this node refuses as one of another cluster. The next apply replaces both. */
  get isDisputed(): boolean {
    return !this.#documents.isProven && this.#foreignOffers().length > 0
  }

  /** Whether this node refuses a trusted document, because it is not known to be of this cluster. */
  isForeign(header: DocumentHeader): boolean {
    const documents = this.#documents
    if (!documents.trusts(header) || header.hash === documents.current?.hash) return false
    return !documents.isOfCluster(header, () => this.#holdersOf(header))
  }

  /**
   * Ends the catch-up.
   * @param hasSeeds whether the configuration names another node as a seed
   */
  start(hasSeeds: boolean): void {
    const documents = this.#documents
    this.#isFirstStart = false
    this.#settle()
    // A node that seeks and finds no other cluster is still in the one in which 0.4.0 has stored its document.
    const isAlone = !hasSeeds && !this.#peers.values().some(({ isNew }) => isNew)
    if (documents.current && !documents.isConfirmed && documents.origin === 'unknown' && isAlone) documents.confirm()
  }

  /** The pending work, for `dpr status --wait`. A peer without a document reports that itself. */
  get unsettled(): string[] {
    const { current, isInForce } = this.#documents
    const others = [...this.#peers.values()].filter(
      ({ advertised }) => advertised?.version && advertised.hash !== current?.hash,
    )
    if (others.length > 0) return [`the shared document differs from that of ${namesOf(others)}`]
    return isInForce ? [] : ['applying the shared document']
  }

  get conditions(): Condition[] {
    const documents = this.#documents
    const all: Condition[] = []
    const failed = this.#sources().filter(({ failures }) => failures > 0)
    if (failed.length > 0) {
      const text = `cannot fetch the shared document that ${namesOf(failed)} advertised: ${failed[0]!.failure}`
      all.push({ code: 'document-unfetched', text })
    }
    const foreign = this.#foreignOffers()
    if (foreign.length > 0) {
      const header = foreign[0]!.header!
      const holders = namesOf(foreign.filter((one) => one.header === header).map(({ peer }) => peer))
      const text = `ignoring ${describeDocument(header)} of the shared document on ${holders}: it is a document of another cluster`
      all.push({ code: 'document-foreign', key: 'peer', text })
    }
    const { current } = documents
    const lowest = current && documents.isConfirmed && documents.trusts(current) ? current.version : 1
    const untrusted = this.#offers().filter(
      ({ header }) => header && header.version >= lowest && !documents.trusts(header),
    )
    if (untrusted.length > 0) {
      const header = untrusted[0]!.header!
      const holders = namesOf(untrusted.filter((one) => one.header === header).map(({ peer }) => peer))
      const text = `ignoring ${describeDocument(header)} of the shared document on ${holders}: operatorKeys does not list its signer ${header.signer}`
      all.push({ code: 'document-untrusted', text })
    }
    return all
  }

  /** Looks for a document to fetch. Call it when the trusted keys or this node's document have changed. */
  follow(): void {
    this.#soon ??= setImmediate(() => {
      this.#soon = undefined
      this.#settle()
      this.#schedule()
    })
  }

  /** @returns undefined if the member has no document, or sends a forged header @throws GossipError */
  async askHeader(id: string): Promise<VerifiedHeader | undefined> {
    const request = this.#takesUnconfirmed ? REQUEST_UNCONFIRMED : new Uint8Array()
    const header = readHeader(await this.#membership.ask(id, TOPIC_DOCUMENT_HEADER, request, HEADER_TIMEOUT_MS))
    if (header !== undefined) this.#headers.set(id, header)
    return header
  }

  get #takesUnconfirmed(): boolean {
    return this.#isFirstStart && this.#documents.current === undefined
  }

  #wants(header: DocumentHeader): boolean {
    return this.#documents.wants(header, () => this.#holdersOf(header))
  }

  #holdersOf({ hash, signedAtMs }: DocumentHeader): Holders {
    const holders = [...this.#peers.values()].filter(
      ({ advertised }) => advertised?.version && advertised.hash === hash,
    )
    return {
      areMajority: 2 * holders.length > this.#membership.members().length,
      includeNewPeer: holders.some((peer) => this.#isOfOtherCluster(peer)),
      werePresent: holders.some(({ sinceWallMs }) => sinceWallMs <= signedAtMs),
    }
  }

  /** Whether a peer cannot have been in the cluster in which this node got its unconfirmed document. */
  #isOfOtherCluster({ isNew }: Peer): boolean {
    return isNew || this.#documents.origin === 'none'
  }

  /** Learns from the peers' records whether an unconfirmed document is of this cluster, or the cluster has none. */
  #settle(): void {
    const documents = this.#documents
    const { current } = documents
    if (current === undefined ? !documents.isUninformed : documents.isConfirmed) return
    const peers = [...this.#peers.values()]
    const isSame = ({ id, advertised }: Peer): boolean =>
      advertised?.hash === current!.hash ||
      (current!.cluster !== undefined && this.#headers.get(id)?.cluster === current!.cluster)
    if (current && peers.some((peer) => peer.advertised?.version && isSame(peer))) return documents.confirm()
    if (this.#membership.members().some(({ self, record }) => !self && record.document?.version)) return
    const bare = peers.filter((peer) => peer.hasStarted && peer.advertised?.hash === '')
    const witnesses = current === undefined ? bare : bare.filter((peer) => this.#isOfOtherCluster(peer))
    if (2 * witnesses.length > peers.length && !this.#takesUnconfirmed) documents.useFiles()
  }

  #foreignOffers() {
    return this.#offers().filter(({ header }) => header && this.isForeign(header))
  }

  #note(member: Member): void {
    const { id, name, hashKey, document: advertised } = member.record
    if (member.self || !present(member)) return this.#forget(id)
    const nowMs = this.#now()
    const peer = this.#peers.get(id) ?? newPeer(id, !this.#knownBefore.has(id))
    const isChanged = peer.advertised?.hash !== advertised?.hash
    this.#peers.set(id, Object.assign(peer, { name, advertised, hasStarted: hashKey !== undefined }))
    const { current, isConfirmed, isUninformed } = this.#documents
    if (current === undefined ? isUninformed : !isConfirmed) this.follow()
    if (!isChanged || !advertised?.hash) return
    peer.distantAtMs = nowMs + DISTANT_DELAY_MS * (1 + Math.random())
    peer.retryAtMs = Math.min(peer.retryAtMs, nowMs + RETRY_MS_MIN)
    this.follow()
  }

  #forget(id: string): void {
    this.#peers.delete(id)
    this.#headers.delete(id)
  }

  /** The peers whose document may be newer, each with its header if any member has sent that. */
  #offers(): { peer: Peer; header: VerifiedHeader | undefined }[] {
    const { current, isProven } = this.#documents
    const lowest =
      current && isProven && this.#documents.trusts(current) ? current.version : this.#takesUnconfirmed ? 0 : 1
    const headers = new Map(this.#headers.values().map((header) => [header.hash, header]))
    return [...this.#peers.values()]
      .filter(({ advertised }) => advertised?.hash && advertised.version >= lowest && advertised.hash !== current?.hash)
      .map((peer) => ({ peer, header: headers.get(peer.advertised!.hash) }))
  }

  #sources(): Peer[] {
    return this.#offers().flatMap(({ peer, header }) => (!header || this.#wants(header) ? peer : []))
  }

  #schedule(): void {
    clearTimeout(this.#timer)
    const sources = this.#sources().filter(({ id }) => !this.#fetching.has(id))
    if (sources.length === 0 || this.#fetching.size >= FETCHES_MAX) return
    const nowMs = this.#now()
    const self = { id: this.#membership.id, places: ringPositionsOf(this.#membership.id) }
    const near =
      this.#peers.size > DIRECT_PEERS_MAX ? ringNeighbours(self, [...this.#peers.values()], RINGS) : this.#peers
    const earliestMs = Math.max(nowMs, this.#lastFetchMs + HEDGE_MS * this.#fetching.size)
    const [next] = sources
      .map((peer) => ({ peer, dueMs: Math.max(earliestMs, peer.retryAtMs, near.has(peer.id) ? 0 : peer.distantAtMs) }))
      .toSorted(
        (a, b) => a.dueMs - b.dueMs || a.peer.failures - b.peer.failures || a.peer.distantAtMs - b.peer.distantAtMs,
      )
    const { peer, dueMs } = next!
    if (dueMs > nowMs) this.#timer = setTimeout(() => this.#schedule(), Math.ceil(dueMs - nowMs))
    else void this.#attempt(peer)
  }

  async #attempt(peer: Peer): Promise<void> {
    this.#fetching.add(peer.id)
    this.#lastFetchMs = this.#now()
    this.follow()
    // The text of an RPC error may come from the peer.
    const failure = await this.#download(peer).catch((error: unknown) => `the request failed (${errnoOf(error)})`)
    peer.retryAtMs = this.#now() + doubledMs([RETRY_MS_MIN, RETRY_MS_MAX], failure ? peer.failures : 0)
    Object.assign(peer, { failure, failures: failure ? peer.failures + 1 : 0 })
    this.#fetching.delete(peer.id)
    this.follow()
  }

  /** @returns the reason if the peer has not delivered what it advertises */
  async #download({ id, advertised }: Peer): Promise<string | undefined> {
    const documents = this.#documents
    const header = await this.askHeader(id)
    if (header === undefined) return 'the header has no valid signature'
    this.#settle()
    if (!this.#wants(header)) return header.hash === advertised?.hash ? undefined : 'another document was sent'
    const pages: Uint8Array[] = []
    while (pages.length * PAGE_BYTES < header.bodyBytes) {
      const request = encodePageRequest(header.hash, pages.length)
      pages.push(Buffer.from(await this.#membership.ask(id, TOPIC_DOCUMENT_PAGE, request, PAGE_TIMEOUT_MS)))
      if (!this.#peers.has(id) || !this.#wants(header)) return undefined
    }
    const document = parseSignedDocument({ header: header.signed, body: Buffer.concat(pages).toString() })
    if (document === undefined) return 'the content does not match its signature'
    await readEntriesAhead(document.services)
    if (!this.#peers.has(id)) return undefined
    documents.receive(document, () => this.#holdersOf(header), advertised?.version !== 0)
    return undefined
  }

  #page(from: string, hash: string, page: number): Uint8Array {
    const { current } = this.#documents
    if (current?.hash !== hash) throw new Error('this node has another document')
    if (!(this.#peers.get(from)?.pages ?? this.#guestPages).take(this.#now())) throw new Error('too many pages')
    return Buffer.copyBytesFrom(Buffer.from(current.signed.body), page * PAGE_BYTES, PAGE_BYTES)
  }
}

function newPeer(id: string, isNew: boolean): Peer {
  const pages = new TokenBucket(PAGES_PER_SECOND_MAX, PAGES_BURST)
  return {
    id,
    places: ringPositionsOf(id),
    pages,
    isNew,
    sinceWallMs: Date.now(),
    name: '',
    hasStarted: false,
    advertised: undefined,
    distantAtMs: 0,
    retryAtMs: 0,
    failures: 0,
  }
}

function namesOf(peers: readonly Peer[]): string {
  return someOf(peers.map(({ name }) => name).toSorted())
}
