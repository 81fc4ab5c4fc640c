/**
 * Polls backend nodes about redirected connections that have been idle for a minute, and closes the flows that no
 * longer exist. A backend node normally reports such flows itself (flow-end-notifier.ts), but not during a daemon
 * restart or if it runs an older version. With anycast, the client's last packet may also have gone to another entry
 * node. The poll uses the flow lookup request of flow-lookup.ts, which all versions support. Flows that still exist are
 * polled again later.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Datapath } from '../../../../datapath/datapath.ts'
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import { lookupsPerSecond } from '../../../../datapath/flows/limits.ts'
import { pagesOf, type FlowPage } from '../../../../datapath/flows/pages.ts'
import {
  ENDED_WORDS,
  FLOW_IS_HERE,
  FLOW_OPENS_HERE,
  TUPLE_WORDS,
  type MemberNumber,
} from '../../../../datapath/flows/transfer.ts'
import { PROTOCOL_TCP } from '../../../../system/ip/protocols.ts'
import type { Asking } from './flow-messages.ts'
import type { HandoffView } from './handoff-view.ts'
import { decodeFlowsAnswer, encodeFlows, LOOKUP_FLOWS_MAX, TOPIC_WHO } from './flow-lookup.ts'

const IDLE_MS = 60_000
/** Interval between flow table scans. */
const SCAN_EVERY_MS = 60_000
const ANSWER_MS = 1_500
/** Share of this node's lookup quota for idle flows. The rest is reserved for flow misses. */
const ASKED_SHARE = 0.1

export interface IdleFlowsOptions {
  datapath: Pick<Datapath, 'state'> & Pick<FlowAccess, 'exportFlows' | 'transfer'>
  asking: Pick<Asking, 'ask'>
  view: () => Pick<HandoffView, 'idOf' | 'self'>
  /** Returns the ids of the live peers. */
  livePeers: () => readonly string[]
  now: () => number
}

export class IdleFlows {
  /** Number of flows polled. `ended` counts those that no longer existed. */
  asked = 0
  ended = 0
  readonly #options: IdleFlowsOptions
  #scannedMs: number
  #isLooking = false

  constructor(options: IdleFlowsOptions) {
    this.#options = options
    this.#scannedMs = options.now()
  }

  /** Scans for idle flows if a scan is due. Call it about once a second. Rejects on a datapath error. */
  async tick(): Promise<void> {
    const { datapath, now } = this.#options
    if (this.#isLooking || now() - this.#scannedMs < SCAN_EVERY_MS) return
    this.#scannedMs = now()
    if (datapath.state().flowsByMember.every((count) => count === 0)) return
    this.#isLooking = true
    try {
      await this.#scan()
    } finally {
      this.#isLooking = false
      this.#scannedMs = now()
    }
  }

  async #scan(): Promise<void> {
    const { datapath, now } = this.#options
    const beforeMs = now() - IDLE_MS
    for await (const page of pagesOf(datapath, { protocol: PROTOCOL_TCP, active: true }, () => LOOKUP_FLOWS_MAX)) {
      const idle = Array.from(page.client.keys()).filter((i) => page.seenMs[i]! < beforeMs)
      const byMember = Map.groupBy(idle, (i) => this.#memberOf(page, i))
      for (const [member, places] of byMember) if (member !== undefined) await this.#ask(member, page, places)
    }
  }

  /** Returns the flow's backend node, if it is a live peer. */
  #memberOf(page: FlowPage, i: number): string | undefined {
    const { livePeers, view } = this.#options
    const { idOf, self } = view()
    if (page.destination[i] === self.index) return undefined
    const id = idOf(page.destination[i]!, page.generation[i]!)
    return id !== undefined && livePeers().includes(id) ? id : undefined
  }

  async #ask(id: string, page: FlowPage, places: readonly number[]): Promise<void> {
    const { asking, datapath, livePeers, now } = this.#options
    const sinceMs = now()
    const [first] = places
    const member: MemberNumber = { index: page.destination[first!]!, generation: page.generation[first!]! }
    const flows = new Uint32Array(places.length * TUPLE_WORDS)
    for (const [to, i] of places.entries()) {
      flows.set([page.client[i]!, page.published[i]!, page.ports[i]!], to * TUPLE_WORDS)
    }
    this.asked += places.length
    const answer = await asking.ask(id, TOPIC_WHO, encodeFlows(flows), ANSWER_MS).catch(() => undefined)
    const statuses = answer && decodeFlowsAnswer(answer, places.length)?.words
    const over = places.filter(
      (_, at) => statuses !== undefined && statuses[at] !== FLOW_IS_HERE && statuses[at] !== FLOW_OPENS_HERE,
    )
    if (over.length > 0) {
      const ended = new Uint32Array(over.length * ENDED_WORDS)
      for (const [to, i] of over.entries()) {
        ended.set([page.client[i]!, page.published[i]!, page.ports[i]!, 0], to * ENDED_WORDS)
      }
      this.ended += await datapath.transfer.end(ended, member, sinceMs)
    }
    const perSecond = ASKED_SHARE * lookupsPerSecond(livePeers().length + 1)
    await sleep((places.length / perSecond) * 1_000, undefined, { ref: false })
  }
}
