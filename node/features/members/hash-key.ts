/**
 * Keeps the hash key the same on all nodes, although the cluster key from which it was derived may be long retired. A
 * node saves its hash key during a rotation and advertises the key's id. A node that is outvoted fetches the key of the
 * majority (docs/design/key-rotation.md).
 */
import { hash } from 'node:crypto'
import type { Topic } from '../../../gossip/topic.ts'
import type { Member } from '../../../gossip/types.ts'
import type { Condition } from '../../base/conditions/condition.ts'
import { someOf } from '../../base/format.ts'
import type { Logger } from '../../base/log.ts'
import type { Warnings } from '../../base/warnings.ts'
import type { Files } from '../../host/files.ts'
import { Saver } from '../../host/files/saver.ts'
import { FINGERPRINT_DIGITS, HASH_KEY_BYTES } from './cluster-keys.ts'
import type { Cluster } from './cluster.ts'
import { readHashKeyFile, writeKeyState, type HashKey } from './key-state.ts'

/** The request is empty, and the response is the key. */
const TOPIC_HASH_KEY: Topic<true> = { name: 'hash-key', requestBytes: 1_024, responseBytes: 1_024, read: () => true }
/** A start waits at most this long for the key. */
const FETCH_MS = 2_000
const RETRY_MS = 1_000
/** Peers that are asked at once, so that a slow one delays nothing. */
const SOURCES_MAX = 3

export interface HashKeyOptions {
  cluster: Pick<Cluster, 'membership' | 'keys' | 'hashKey' | 'onKeys'>
  files: Files
  stateDirectory: string
  use: (key: Uint8Array) => void
  advertise: (id: string) => void
  /** Whether any service has client affinity or the policy `hash`. */
  isNeeded: () => boolean
  log: Logger
  warnings: Warnings
}

export class HashKeyAgreement {
  readonly #options: HashKeyOptions
  readonly #saver: Saver
  readonly #subscriptions: (() => void)[]
  /** The latest key id of each peer. A restarting peer advertises none, and keeps its vote. */
  readonly #votes = new Map<string, string>()
  /** The key id that this running node has last shared with a peer. */
  #agreed: string | undefined
  #stage: 'starting' | 'running' | 'closed' = 'starting'
  #timer: NodeJS.Timeout | undefined

  constructor(options: HashKeyOptions) {
    const { cluster, log, warnings } = options
    const { membership } = cluster
    this.#options = options
    const harm = 'cannot save the hash key for the next start'
    this.#saver = new Saver({ write: () => this.#write(), about: 'hash-key-file', harm, log, warnings })
    cluster.onKeys(() => this.#saver.save())
    for (const member of membership.members()) this.#note(member)
    this.#subscriptions = [
      membership.onAsk(TOPIC_HASH_KEY, () => cluster.hashKey.bytes),
      membership.onEvent((event) => {
        if (event.type === 'forgotten') this.#votes.delete(event.id)
        else if ('member' in event) this.#note(event.member)
        // Most events are about a node that agrees, and need no recount.
        if (!('member' in event) || !this.#agreed || event.member.record.hashKey !== this.#agreed) this.#schedule(0)
      }),
    ]
  }

  /** Adopts the peers' key, if necessary, and only then votes. Call it before the node redirects connections. */
  async start(): Promise<void> {
    await this.#follow()
    this.#stage = 'running'
    this.#vote()
    this.#schedule(0)
  }

  async close(): Promise<void> {
    this.#stage = 'closed'
    clearTimeout(this.#timer)
    for (const end of this.#subscriptions) end()
    await this.#saver.stop({ once: true })
  }

  get conditions(): Condition[] {
    const { cluster, isNeeded } = this.#options
    if (this.#stage !== 'running' || this.#isUnanimous() || !isNeeded()) return []
    const own = idOf(cluster.hashKey)
    const names = this.#livePeers().flatMap(({ name, hashKey = own, restartLeaseMs }) =>
      hashKey !== own && restartLeaseMs === 0 ? name : [],
    )
    const text = `the hash key differs on ${someOf(names)}, so a sticky client can reach two nodes`
    return names.length === 0 ? [] : [{ code: 'hash-key-differs', text }]
  }

  #note({ self, record: { id, hashKey } }: Member): void {
    if (self || hashKey === undefined || hashKey === this.#votes.get(id)) return
    this.#votes.set(id, hashKey)
    if (this.#stage === 'running' && hashKey === idOf(this.#options.cluster.hashKey)) this.#agreed = hashKey
  }

  #vote(): void {
    const own = idOf(this.#options.cluster.hashKey)
    if (this.#votes.values().some((id) => id === own)) this.#agreed = own
    this.#options.advertise(own)
    void this.#saver.save()
  }

  #isUnanimous(): boolean {
    const own = idOf(this.#options.cluster.hashKey)
    return this.#votes.values().every((id) => id === own)
  }

  #livePeers(): Member['record'][] {
    const members = this.#options.cluster.membership.members()
    return members.flatMap(({ self, status, record }) => (!self && status === 'alive' ? record : []))
  }

  #schedule(delayMs: number): void {
    if (this.#stage !== 'running' || this.#timer !== undefined || this.#isUnanimous()) return
    const run = async (): Promise<void> => {
      await this.#follow()
      this.#timer = undefined
      if (this.#winner() !== undefined) this.#schedule(RETRY_MS)
    }
    this.#timer = setTimeout(() => void run(), delayMs)
  }

  /** Returns the id of a better key than this node's. Peers that are down vote too, so an outage changes no majority. */
  #winner(): string | undefined {
    const { keys, hashKey } = this.#options.cluster
    const own = idOf(hashKey)
    const votes = Map.groupBy([own, ...this.#votes.values()], (id) => id)
    const count = (id: string) => votes.get(id)?.length ?? 0
    // In a tie, a key that has outlived its cluster key is older than one that a new node has derived.
    const score = (id: string) => 2 * count(id) + (keys.fingerprints.includes(originOf(id)) ? 0 : 1)
    const offered = new Set(this.#livePeers().flatMap((peer) => peer.hashKey ?? []))
    offered.delete(own)
    const [best] = [...offered].toSorted((a, b) => score(b) - score(a) || (a < b ? -1 : 1))
    if (best === undefined || score(best) < score(own)) return undefined
    // A single peer must not win by changing its vote, or by its choice of an id.
    if (count(best) === 1 && this.#agreed !== undefined) return undefined
    return score(best) > score(own) || this.#stage === 'starting' || (count(best) > 1 && best < own) ? best : undefined
  }

  async #follow(): Promise<void> {
    const { cluster, use, log } = this.#options
    const wanted = this.#winner()
    if (wanted === undefined) return
    const holders = this.#livePeers().filter(({ hashKey }) => hashKey === wanted)
    const first = Math.floor(Math.random() * Math.max(1, holders.length - SOURCES_MAX + 1))
    const fetches = holders.slice(first, first + SOURCES_MAX).map(async ({ id }) => {
      const key = readHashKey(await cluster.membership.ask(id, TOPIC_HASH_KEY, new Uint8Array(), FETCH_MS), wanted)
      if (key === undefined) throw new Error('not the advertised key')
      return key
    })
    const key = await Promise.any(fetches).catch(() => undefined)
    if (key === undefined || this.#stage === 'closed' || this.#winner() !== wanted) return
    cluster.hashKey = key
    use(key.bytes)
    this.#vote()
    log.info(
      { event: 'hash-key', origin: key.origin },
      `using the hash key of ${someOf(holders.map(({ name }) => name))}`,
    )
  }

  /** A node that has never seen a rotation writes nothing. */
  async #write(): Promise<void> {
    const { cluster, files, stateDirectory } = this.#options
    const saved = await files.load(() => readHashKeyFile(files, stateDirectory))
    const { bytes, origin } = cluster.hashKey
    const { fingerprints: clusterKeys, probeKeys } = cluster.keys
    const key = Buffer.from(bytes).equals(probeKeys[0]!) ? '' : Buffer.from(bytes).toString('hex')
    const next = { key, origin, clusterKeys }
    if (key === '' && clusterKeys.length === 1 && saved.origin === '') return
    if (JSON.stringify(saved) !== JSON.stringify(next))
      await writeKeyState(files, stateDirectory, 'hash-key.json', next)
  }
}

/** Returns the key in a peer's response, if that key has the advertised id. */
export function readHashKey(response: Uint8Array, id: string): HashKey | undefined {
  const key = { bytes: Uint8Array.from(response), origin: originOf(id) }
  return response.length === HASH_KEY_BYTES && idOf(key) === id ? key : undefined
}

function idOf({ bytes, origin }: HashKey): string {
  return origin + hash('sha256', bytes).slice(0, 16)
}

function originOf(id: string): string {
  return id.slice(0, FINGERPRINT_DIGITS)
}
