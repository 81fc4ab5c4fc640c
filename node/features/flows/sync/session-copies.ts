/**
 * Copies of UDP sessions. A session has no socket, so only its backend node's daemon knows it, and that daemon may be down
 * or unreachable when the address moves. The backend node therefore reports each session beforehand to the nodes that may
 * become its entry node. Shorter flows, such as DNS queries, cause no work.
 *
 *   a flow becomes a session ──▶ copy on each standby ──entry nodes change, backend host is up──▶ flow table
 *
 * Copies stay outside the flow table until then, so that the sessions of a dead host move at once.
 */
import { FLOW_STATES } from '../../../../datapath/flows/flow.ts'
import { SESSION_IDLE_MS } from '../../../../datapath/flows/limits.ts'
import { pagesOf } from '../../../../datapath/flows/pages.ts'
import { ENDED_WORDS, rowsOf } from '../../../../datapath/flows/transfer.ts'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import { TokenBuckets } from '../../../../system/token-bucket.ts'
import {
  acceptedFlows,
  CannotAnswer,
  encodeReports,
  flowOfRow,
  REPORT_MS,
  TOPIC_SESSIONS,
  type HandedFlow,
  type PulledFlows,
} from './flow-messages.ts'
import { sessionAt } from './flow-pull.ts'
import { Backlogs } from './reconciler.ts'
import { type SyncContext, validationOf } from './sync-context.ts'

/** Maximum number of copies from one peer, and from all peers (about 20 MB). */
export const PEER_COPIES_MAX = 16_384
const COPIES_MAX = 4 * PEER_COPIES_MAX
const BATCH_MAX = 2_048
const BATCH_PAUSE_MS = 250
/** Interval at which all sessions are reported again, with the times of their last packets and their QUIC IDs. */
const REFRESH_MS = 30_000
/** Minimum interval between two such reports while the standbys keep changing. */
const REFRESH_MS_MIN = 1_000
/** Time that a returning peer needs to report all its sessions. */
const RETURN_MS = REFRESH_MS_MIN + (PEER_COPIES_MAX / BATCH_MAX) * BATCH_PAUSE_MS
/** How long a copy waits for a sign of life from its host. The session has then moved for good. */
const WAITING_MS = 30_000
/**
 * A host without a daemon does not learn the new receiver of a floating IP, so its replies are lost. Its sessions wait
 * this long for the daemon, and then move.
 */
const UNANSWERED_MS = 60_000
const CONFIRMED = FLOW_STATES.indexOf('confirmed')

export interface Session {
  address: number
  /** Its ages apply at `atMs`. */
  flow: HandedFlow
  atMs: number
}

interface Copies {
  generation: number
  /** The least recently reported session is first. */
  sessions: Map<string, Session>
  /** The entry nodes (`HandoffView.entryNodes`) for which the copies were last imported. */
  imported: ReadonlyMap<string, string>
  /** Time of the last report, until that report causes an import. */
  reportedMs?: number | undefined
  /** Whether the host was confirmed down, and its daemon has not returned since. */
  wasGone?: boolean
}

export class SessionCopies {
  /** Whether copies are needed if a dead peer's host is up, so that it should be probed. */
  isWaiting = false
  readonly #context: SyncContext
  readonly #unreported: Backlogs<Session>
  readonly #quota = new TokenBuckets(2 * PEER_COPIES_MAX, 2 * PEER_COPIES_MAX)
  readonly #copies = new Map<string, Copies>()
  /** For each address with local sessions, the standbys that have been sent all of them. */
  readonly #standbys = new Map<number, string | undefined>()
  /** The sessions at floating IPs that were imported for dead peers. */
  readonly #unanswered = new Set<{ id: string; vip: number; untilMs: number }>()
  #entryNodes = { latest: new Map() as ReadonlyMap<string, string>, changedMs: -Infinity }
  #refreshedMs = -Infinity
  #expiredMs = -Infinity

  constructor(context: SyncContext) {
    const { reconciler, asking, now } = context
    this.#context = context
    this.#unreported = new Backlogs(reconciler, {
      waitingMax: PEER_COPIES_MAX,
      batchMax: BATCH_MAX,
      async send({ id }, sessions, address) {
        for (const page of encodeReports(address, flowsAt(sessions, now())))
          await asking.ask(id, TOPIC_SESSIONS, page, REPORT_MS)
        return now() + BATCH_PAUSE_MS
      },
    })
  }

  /** Reports flows that have become sessions. They are local, or at the node IP, which has no standbys. */
  report(flows: Uint32Array, atMs: number): void {
    const sessions: Session[] = []
    for (const row of rowsOf(flows, ENDED_WORDS)) {
      const [address, firstMs] = [row[1]!, row[3]!]
      // Only the flow table has the times of a recovered session.
      if (firstMs === 0) this.#standbys.set(address, undefined)
      else if (!this.#standbys.has(address))
        this.#standbys.set(address, this.#context.view().standbysOf(address).daemons)
      const ages = { firstMs: (atMs - firstMs) >>> 0, lastMs: 0 }
      if (firstMs !== 0) sessions.push({ address, flow: { ...flowOfRow(row, CONFIRMED), ages }, atMs })
    }
    this.#send(sessions)
  }

  /** Stores a peer's report of its own sessions. They are validated when they are imported. @throws CannotAnswer */
  receive(from: string, { word, address, flows }: PulledFlows): void {
    const { view, now } = this.#context
    const [generation, atMs] = [view().indexOf(from)?.generation, now()]
    if (generation === undefined || word !== 'ends') throw new CannotAnswer('unsolicited flow notification')
    if (!this.#quota.take(from, atMs, flows.length)) throw new CannotAnswer('flow rate limit exceeded')
    const copies: Copies = this.#copiesOf(from) ?? {
      generation,
      sessions: new Map<string, Session>(),
      imported: view().entryNodes,
    }
    copies.reportedMs = atMs
    this.#copies.set(from, copies)
    for (const flow of flows) {
      if (flow.state !== CONFIRMED || flow.ages === undefined) continue
      const key = [address, flow.client, flow.clientPort, flow.servicePort].join()
      copies.sessions.delete(key)
      copies.sessions.set(key, { address, flow, atMs })
    }
    // Equal shares, so that no peer can evict the copies of others.
    const share = Math.min(PEER_COPIES_MAX, Math.floor(COPIES_MAX / this.#copies.size))
    for (const { sessions } of this.#copies.values()) {
      for (const key of sessions.keys().take(Math.max(0, sessions.size - share))) sessions.delete(key)
    }
  }

  tick(): void {
    const { reconciler, view, reportError, now } = this.#context
    const nowMs = now()
    const isOutdated = ([address, standbys]: [number, string | undefined]): boolean =>
      nowMs - this.#refreshedMs >= REFRESH_MS || standbys !== view().standbysOf(address).daemons
    if (nowMs - this.#refreshedMs >= REFRESH_MS_MIN && this.#standbys.entries().some(isOutdated))
      this.#refresh().catch((error: unknown) => reportError(error, 'UDP sessions'))
    if (nowMs - this.#expiredMs >= REFRESH_MS) this.#expire(nowMs)
    this.#releaseUnanswered(nowMs)
    const { entryNodes, hostOf } = view()
    if (changed(this.#entryNodes.latest, entryNodes).size > 0) this.#entryNodes.changedMs = nowMs
    this.#entryNodes.latest = entryNodes
    this.isWaiting = false
    for (const [id, copies] of this.#copies) {
      // A rebooted host answers probes before its daemon can report the reboot.
      copies.wasGone = reconciler.peerOf(id) === undefined && (copies.wasGone === true || hostOf(id) === 'gone')
      if (copies.wasGone) continue
      // A returning peer reports the sessions that the last import lacked, and may fail again before it answers a pull.
      const backMs = reconciler.peerOf(id)?.backMs ?? -Infinity
      if (copies.reportedMs !== undefined && Math.abs(copies.reportedMs - backMs) < RETURN_MS) {
        copies.imported = new Map()
        copies.reportedMs = undefined
      }
      const addresses = changed(copies.imported, entryNodes)
      if (addresses.size === 0 || hostOf(id) === 'up') {
        copies.imported = entryNodes
        if (addresses.size > 0)
          this.#import(id, addresses).catch((error: unknown) => reportError(error, 'UDP sessions'))
      } else this.isWaiting ||= hostOf(id) === 'unknown' && nowMs - this.#entryNodes.changedMs < WAITING_MS
    }
  }

  /** A reboot ends a peer's sessions. */
  #copiesOf(id: string): Copies | undefined {
    const copies = this.#copies.get(id)
    return copies?.generation === this.#context.view().indexOf(id)?.generation ? copies : undefined
  }

  async #import(id: string, addresses: ReadonlySet<number>): Promise<void> {
    const { datapath, view, now } = this.#context
    for (const [address, sessions] of Map.groupBy(this.#copiesOf(id)?.sessions.values() ?? [], (one) => one.address)) {
      if (!addresses.has(address)) continue
      if (view().isFloatingIp(address)) this.#unanswered.add({ id, vip: address, untilMs: now() + UNANSWERED_MS })
      const page = { word: 'ends', address, flows: flowsAt(sessions, now()) } as const
      await datapath.transfer.take(acceptedFlows(page, validationOf(this.#context, address, id)).flows)
    }
  }

  #releaseUnanswered(nowMs: number): void {
    const { reconciler, datapath, view, reportError } = this.#context
    for (const one of this.#unanswered) {
      const member = reconciler.peerOf(one.id) === undefined ? view().indexOf(one.id) : undefined
      if (member !== undefined && nowMs < one.untilMs) continue
      this.#unanswered.delete(one)
      if (member === undefined) continue
      datapath.transfer
        .forget({ vip: one.vip, destinations: [member], isUdp: true })
        .catch((error: unknown) => reportError(error, 'UDP sessions'))
    }
  }

  #expire(nowMs: number): void {
    this.#expiredMs = nowMs
    for (const [id, { sessions }] of this.#copies) {
      for (const [key, session] of sessions) if (hasExpired(session, nowMs)) sessions.delete(key)
      if (sessions.size === 0) this.#copies.delete(id)
    }
  }

  async #refresh(): Promise<void> {
    const { datapath, view, now } = this.#context
    const filter = { destination: { index: view().self.index, generation: 0 }, states: ['confirmed'] } as const
    const sessions: Session[] = []
    this.#refreshedMs = now()
    this.#standbys.clear()
    for await (const page of pagesOf(datapath, filter)) {
      const atMs = now()
      for (const [i, address] of page.vip.entries()) sessions.push({ address, flow: sessionAt(page, i, atMs), atMs })
      if (sessions.length >= PEER_COPIES_MAX) break
    }
    for (const { address } of sessions) this.#standbys.set(address, view().standbysOf(address).daemons)
    this.#send(sessions)
  }

  #send(all: readonly Session[]): void {
    for (const [address, sessions] of Map.groupBy(all, (one) => one.address)) {
      for (const id of this.#context.view().standbysOf(address).ids) this.#unreported.add(id, address, sessions)
    }
  }
}

/** Returns the addresses whose flows may have moved to this node. */
function changed(before: ReadonlyMap<string, string>, after: ReadonlyMap<string, string>): Set<number> {
  if (before === after) return new Set()
  return new Set([...after].flatMap(([address, nodes]) => (before.get(address) === nodes ? [] : ipNumber(address))))
}

function hasExpired({ flow, atMs }: Session, nowMs: number): boolean {
  return flow.ages!.lastMs + nowMs - atMs > SESSION_IDLE_MS
}

export function flowsAt(sessions: readonly Session[], nowMs: number): HandedFlow[] {
  return sessions
    .filter((session) => !hasExpired(session, nowMs))
    .map(({ flow, atMs }) => ({
      ...flow,
      ages: { firstMs: flow.ages!.firstMs + nowMs - atMs, lastMs: flow.ages!.lastMs + nowMs - atMs },
    }))
}
