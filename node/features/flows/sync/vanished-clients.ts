/**
 * Finds dead local connections after a network partition. While this host was unreachable, peers may have reset its
 * clients' connections, or the clients may have timed out, without this host noticing. An idle server socket would then
 * stay open forever, add to the reported load and block a drain. When unresponsive peers return, this module therefore
 * probes the client of every local connection three times (client-prober.ts). Live clients are not affected.
 *
 * In node-IP mode, backend nodes may also have closed the connections that this node redirected to them
 * (../resets/stranded-connections.ts). Those connections are probed too, so that their idle clients get a RST.
 * That includes flows that a backend node has reported as ended, because the report can arrive before the first probe.
 *
 * The probes are also sent if the peers were only suspect for a while, because in that time they may already have
 * declared this node dead.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import type { ProbedConnection } from '../../../../datapath/flows/flow.ts'
import { ABSENT_MS } from '../../../../datapath/flows/limits.ts'
import { connectionAt, pagesOf, type FlowFilter, type FlowPage } from '../../../../datapath/flows/pages.ts'
import { isIpv6Number } from '../../../../system/ip/ipv6-number.ts'
import type { Member } from '../../../../gossip/types.ts'
import { PROTOCOL_TCP } from '../../../../system/ip/protocols.ts'
import { SUSPICION_MIN_MS } from '../../../base/constants.ts'

/**
 * Delays after the last peer returns at which clients are probed, ms. By then the VIP owners can forward the clients'
 * replies. The second probe covers packet loss. The third covers an entry node that saw this node return late: its flow
 * lookup found nothing, and it caches that result for `ABSENT_MS`.
 */
const ASKED_AT_MS = [1_000, 5_000, 6_000 + ABSENT_MS] as const
/**
 * Number of clients probed between pauses. Kernels before Linux 6.0 answer only about 500 such probes per second
 * (net.ipv4.tcp_challenge_ack_limit).
 */
const PER_PAUSE = 40
const PAUSE_MS = 100
/**
 * If this node has suspected a peer for at least this long, that peer may have declared this node dead. The value is
 * below `SUSPICION_MIN_MS`, the peer's minimum wait, because the peer's suspicion may have started earlier.
 */
const SUSPECTED_MS = SUSPICION_MIN_MS / 2

interface Outage {
  /** Boot id of the peer's host. */
  bootId: string
  sinceMs: number
  isDead: boolean
}

export interface VanishedClientsOptions {
  datapath: Pick<FlowAccess, 'exportFlows'>
  /** Returns this node's index. */
  self: () => number
  /** Returns the 16-byte IPv6 service address for an address number. */
  publishedIpv6: (published: number) => Uint8Array | undefined
  /** Returns this node's alias addresses, as numbers. */
  ownAliases?: () => Iterable<number>
  ask: (connection: ProbedConnection) => void
  now: () => number
}

export class VanishedClients {
  /** Number of client probes sent. */
  asked = 0
  readonly #options: VanishedClientsOptions
  /** Unresponsive peers by id. */
  readonly #unresponsive = new Map<string, Outage>()
  /** Start of the earliest outage that the current probes follow. */
  #outageMs = Infinity
  #backMs = -Infinity
  /** Index of the next delay in `ASKED_AT_MS`. */
  #next: number = ASKED_AT_MS.length
  #isAsking = false

  constructor(options: VanishedClientsOptions) {
    this.#options = options
  }

  /** Tracks which peers become unresponsive and return. Call it on every membership change. */
  see(members: readonly Member[]): void {
    const nowMs = this.#options.now()
    for (const { record, status, deadReason, self } of members) {
      if (self) continue
      const outage = this.#unresponsive.get(record.id)
      if (status === 'suspect' || (status === 'dead' && deadReason !== 'daemon-only')) {
        const { bootId, sinceMs } = outage ?? { bootId: record.bootId, sinceMs: nowMs }
        this.#unresponsive.set(record.id, { bootId, sinceMs, isDead: status === 'dead' || outage?.isDead === true })
      } else if (outage !== undefined) {
        const wasLong = outage.isDead || nowMs - outage.sinceMs >= SUSPECTED_MS
        // A changed boot id means that the peer was really down and there was no partition.
        if (status === 'alive' && wasLong && outage.bootId === record.bootId) this.#begin(outage.sinceMs)
        this.#unresponsive.delete(record.id)
      }
    }
    if (this.#unresponsive.size >= members.length) this.#forgetRemoved(members)
  }

  /** Probes the clients when due. Call it several times a second. Rejects on a datapath error. */
  async tick(): Promise<void> {
    const dueMs = ASKED_AT_MS[this.#next]
    if (dueMs === undefined || this.#isAsking || this.#options.now() < this.#backMs + dueMs) return
    this.#next++
    this.#isAsking = true
    try {
      await this.#askAll()
    } finally {
      this.#isAsking = false
    }
  }

  #begin(outageMs: number): void {
    const isProbing = this.#isAsking || this.#next < ASKED_AT_MS.length
    this.#outageMs = isProbing ? Math.min(this.#outageMs, outageMs) : outageMs
    this.#backMs = this.#options.now()
    this.#next = 0
  }

  async #askAll(): Promise<void> {
    const { self, ownAliases } = this.#options
    await this.#askMatching({ destination: { index: self(), generation: 0 }, active: true }, false, () => true)
    const [outageMs, backMs] = [this.#outageMs, this.#backMs]
    const wasOpen = (page: FlowPage, i: number): boolean =>
      page.destination[i] !== self() &&
      (page.isActive[i] === 1 || (page.createdMs[i]! <= backMs && page.seenMs[i]! >= outageMs))
    for (const published of ownAliases?.() ?? []) {
      await this.#askMatching({ published, states: ['established', 'fin'] }, true, wasOpen)
    }
  }

  async #askMatching(
    filter: FlowFilter,
    isRedirected: boolean,
    isSelected: (page: FlowPage, i: number) => boolean,
  ): Promise<void> {
    for await (const page of pagesOf(this.#options.datapath, { ...filter, protocol: PROTOCOL_TCP }, () => PER_PAUSE)) {
      const selected = [...page.client.keys()].filter((i) => isSelected(page, i))
      for (const i of selected) this.#askOne(page, i, isRedirected)
      if (selected.length > 0) await sleep(PAUSE_MS)
    }
  }

  #askOne(page: FlowPage, i: number, isRedirected: boolean): void {
    const published = page.published[i]!
    const address = isIpv6Number(published) ? this.#options.publishedIpv6(published) : undefined
    this.#options.ask({ ...connectionAt(page, i, address), ...(isRedirected && { isRedirected }) })
    this.asked++
  }

  #forgetRemoved(members: readonly Member[]): void {
    const ids = new Set(members.map(({ record }) => record.id))
    for (const id of this.#unresponsive.keys()) if (!ids.has(id)) this.#unresponsive.delete(id)
  }
}
