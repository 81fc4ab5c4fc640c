/**
 * Client and server side of a flow pull, in which one node fetches a VIP's flows from a peer page by page.
 *
 *   pullFrom ── request: new list ──▶ FlowLists ─▶ the kernel's sockets; redirected flows too, if it owned the VIP
 *            ◀── first page ────────
 *            ── request: page 1 ────▶   sent while the datapath imports the previous page
 *            ◀── …, last page ──────
 *
 * The client limits time, pages and flows, whatever the peer sends. The server limits the number, size and lifetime of
 * its lists, and a peer that opens too many lists evicts only its own.
 */
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import { FLOW_STATES } from '../../../../datapath/flows/flow.ts'
import type { FlowFilter, FlowPage } from '../../../../datapath/flows/pages.ts'
import { ID_WORDS, TIME_WORDS, type HandoffFlows } from '../../../../datapath/flows/transfer.ts'
import type { LocalSockets } from '../../../../system/sockets/local-sockets.ts'
import { type CpuAccount, NO_CPU_ACCOUNT } from '../../../../gossip/topic.ts'
import {
  acceptedFlows,
  decodePage,
  encodePage,
  encodePullRequest,
  fitPage,
  LAST_PAGE,
  PAGE_FLOWS_MAX,
  CannotAnswer,
  TOPIC_PULL,
  type ValidationContext,
  type PulledFlows,
  type HandedFlow,
  type PullRequest,
} from './flow-messages.ts'
import type { HandoffView } from './handoff-view.ts'
import { stateOfSocket } from './own-flows.ts'
import type { SyncInputs } from './sync-context.ts'

// -- client ----------------------------------------------------------------------------------------------------------

/**
 * Timeouts for one page and for all pages, ms. They are generous because the first page requires a scan of
 * all the peer's sockets, and a retry would cost a CPU-starved peer more than finishing. A long timeout does not delay
 * packets, because flow misses have a shorter hold timeout of their own.
 */
const ANSWER_MS = 3_000
export const PULL_MS = 15_000
/**
 * Maximum number of flows per pull: twice the default flow table size. `PAGES_MAX` stops an endless series of empty
 * pages.
 */
const FLOWS_MAX = 2 ** 21
const PAGES_MAX = 2_048

export interface PullProgress {
  pages: number
  /** Number of flows that the datapath imported. `refused` counts those that failed validation or were not imported. */
  taken: number
  refused: number
}

interface PullOptions {
  belief: ValidationContext
  request: Pick<PullRequest, 'epoch' | 'rewritten' | 'udpSessions'>
  /** Filters a page down to the flows to import, and resolves once they may be imported. Never rejects. */
  admit: (flows: HandoffFlows) => Promise<HandoffFlows>
  /** Whether the flows are still needed. */
  isWanted: () => boolean
}

export function exceedsLimits({ taken, pages }: PullProgress): boolean {
  return taken > FLOWS_MAX || pages > PAGES_MAX
}

/** Makes one attempt to pull a peer's flows, and adds its pages to `result`. */
export async function pullFrom(
  { asking, datapath, now }: SyncInputs,
  result: PullProgress,
  options: PullOptions,
): Promise<void> {
  const { admit, belief, request, isWanted } = options
  const untilMs = now() + PULL_MS
  const ask = (list: number, page: number): Promise<Uint8Array> => {
    const asked = asking.ask(
      belief.from,
      TOPIC_PULL,
      encodePullRequest({ ...request, address: belief.address, ages: true, list, page }),
      ANSWER_MS,
    )
    // Avoid an unhandled rejection if the pull ends before this response is awaited.
    asked.catch(() => undefined)
    return asked
  }
  let list = 0
  let next = ask(list, 0)
  for (let page = 0; page !== LAST_PAGE;) {
    const answer = decodePage(await next)
    if (answer === undefined || (page > 0 && answer.list !== list)) throw new Error('the peer sent an invalid page')
    if (answer.next !== page + 1 && answer.next !== LAST_PAGE) throw new Error('the peer sent pages out of order')
    if (answer.next !== LAST_PAGE) next = ask(answer.list, answer.next)
    const { flows, refused } = acceptedFlows(answer, belief, now())
    const admitted = await admit(flows)
    const sum = await datapath.transfer.take(admitted)
    result.pages++
    result.taken += sum.taken
    result.refused += refused + flows.client.length - admitted.client.length + sum.refused
    if (exceedsLimits(result)) throw new Error('the peer exceeded the flow or page limit')
    if (now() > untilMs) throw new Error('the pull timed out')
    if (!isWanted()) throw new Error('the peer is gone, or this node no longer needs the flows')
    list = answer.list
    page = answer.next
  }
}

// -- server ----------------------------------------------------------------------------------------------------------

/** Maximum number of open lists. `LIST_MS` is their idle timeout. */
const LISTS_MAX = 64
const LIST_MS = 15_000
/** Memory limit for the socket data of all open lists: enough for almost five times `SOCKETS_MAX` sockets. */
export const LISTED_BYTES_MAX = 2 ** 26
/** Maximum number of sockets examined per page, because the scan blocks the main thread. */
const PAGE_SOCKETS_MAX = 131_072
/**
 * Time limit for reading one page of flow entries from the datapath, ms. The page is then sent even if it is not full.
 */
const READ_MS = 100

const ESTABLISHED = FLOW_STATES.indexOf('established')
const FIN = FLOW_STATES.indexOf('fin')
const CONFIRMED = FLOW_STATES.indexOf('confirmed')

interface List {
  asker: string
  address: number
  /** Sockets still to scan, shared with other lists opened at the same time; undefined once the scan is complete. */
  sockets: LocalSockets | undefined
  nextSocket: number
  /** Cursor into the datapath's flow table; -1 if no more entries are needed or left. */
  nextEntry: number
  /** Whether to include redirected flows. Otherwise only local UDP sessions are read from the flow table. */
  rewritten: boolean
  /** Whether to include UDP sessions and their QUIC connection ids. */
  udpSessions: boolean
  /** Whether the peer can decode the ages of UDP flows. */
  ages: boolean
  /** Flows that did not fit on the previous page. */
  left: Pick<PulledFlows, 'word' | 'flows'> | undefined
  /** Number of the last page sent. `given` caches that page for retries. */
  page: number
  given: Uint8Array
  usedMs: number
}

export interface FlowListsOptions {
  datapath: Pick<FlowAccess, 'exportFlows'>
  /** Returns a fresh list of the service sockets on at least this address; undefined while the node is not serving. */
  listSockets: (address: number, cpuAccount: CpuAccount) => Promise<LocalSockets | undefined>
  /** Returns the current mapping from node indices to ids. */
  members: () => Pick<HandoffView, 'self' | 'idOf'>
  now: () => number
}

/**
 * Serves flow pulls. A list contains an address's local flows, taken from the kernel's sockets, and the flows that this
 * node redirected if it owned the address. Pages must be requested in order, and the latest page may be requested
 * again.
 */
export class FlowLists {
  readonly #options: FlowListsOptions
  readonly #lists = new Map<number, List>()
  #lastList = 0

  constructor(options: FlowListsOptions) {
    this.#options = options
  }

  /**
   * Returns the requested page.
   * @throws CannotAnswer
   */
  async answer(asker: string, request: PullRequest, cpuAccount = NO_CPU_ACCOUNT): Promise<Uint8Array> {
    const number = request.list === 0 ? await this.#begin(asker, request, cpuAccount) : request.list
    const list = this.#lists.get(number)
    if (list === undefined || list.asker !== asker || list.address !== request.address) {
      throw new CannotAnswer('the flow list is unknown or has expired')
    }
    list.usedMs = this.#options.now()
    if (request.page === list.page) return list.given
    if (request.page !== list.page + 1) throw new CannotAnswer('pages must be requested in order')
    const given = await this.#next(number, list, cpuAccount)
    list.page = request.page
    list.given = given
    return given
  }

  async #begin(asker: string, request: PullRequest, cpuAccount: CpuAccount): Promise<number> {
    const { address, rewritten, page } = request
    const udpSessions = request.udpSessions !== 'none'
    const wantsEntries = rewritten || udpSessions
    if (page !== 0) throw new CannotAnswer('a new flow list must start at page 0')
    const sockets = request.udpSessions === 'only' ? undefined : await this.#options.listSockets(address, cpuAccount)
    if (sockets === undefined && request.udpSessions !== 'only') throw new CannotAnswer('this node is not serving yet')
    this.#evictLists(asker, address)
    this.#lastList = (this.#lastList % 0x7fff_ffff) + 1
    this.#lists.set(this.#lastList, {
      asker,
      address,
      sockets: wantsEntries && sockets?.client.length === 0 ? undefined : sockets,
      nextSocket: 0,
      nextEntry: wantsEntries ? 0 : -1,
      rewritten,
      udpSessions,
      ages: request.ages === true,
      left: undefined,
      page: -1,
      given: new Uint8Array(),
      usedMs: this.#options.now(),
    })
    while (bytesOf([...this.#lists.values()]) > LISTED_BYTES_MAX) this.#dropOne(bytesOf)
    return this.#lastList
  }

  #evictLists(asker: string, address: number): void {
    const nowMs = this.#options.now()
    for (const [number, list] of this.#lists) {
      // A new list for the same peer and address replaces the old one.
      const isOver = nowMs - list.usedMs > LIST_MS || (list.asker === asker && list.address === address)
      if (isOver) this.#lists.delete(number)
    }
    while (this.#lists.size >= LISTS_MAX) this.#dropOne(({ length }) => length)
  }

  /**
   * Evicts a list of the peer that uses the most resources, so that no peer can evict the lists of others. Prefers a
   * finished list, then the least recently used.
   */
  #dropOne(weigh: (lists: readonly List[]) => number): void {
    const byAsker = Map.groupBy(this.#lists.values(), ({ asker }) => asker)
    const weights = new Map([...byAsker].map(([asker, lists]) => [asker, weigh(lists)]))
    const [first] = [...this.#lists].toSorted(
      ([, a], [, b]) =>
        weights.get(b.asker)! - weights.get(a.asker)! || Number(isEnded(b)) - Number(isEnded(a)) || a.usedMs - b.usedMs,
    )
    this.#lists.delete(first![0])
  }

  async #next(number: number, list: List, cpuAccount: CpuAccount): Promise<Uint8Array> {
    const { word, flows } = list.left ?? (await this.#read(list, cpuAccount))
    const { fitting, rest } = cpuAccount.work(() => fitPage(word, flows))
    list.left = rest.length > 0 ? { word, flows: rest } : undefined
    const next = isEnded(list) ? LAST_PAGE : list.page + 2
    return encodePage({ word, address: list.address, list: number, next, flows: fitting })
  }

  async #read(list: List, cpuAccount: CpuAccount): Promise<Pick<PulledFlows, 'word' | 'flows'>> {
    if (list.sockets === undefined) {
      return { word: list.rewritten ? 'rewritten' : 'ends', flows: await this.#entries(list) }
    }
    const { sockets } = list
    const flows = cpuAccount.work(() => socketsOf(list, sockets))
    if (list.nextSocket >= list.sockets.client.length) list.sockets = undefined
    if (list.sockets === undefined && !list.rewritten && list.nextEntry >= 0) flows.push(...(await this.#entries(list)))
    return { word: 'ends', flows }
  }

  /** Reads from the flow table what the sockets do not show: redirected flows and UDP sessions. */
  async #entries(list: List): Promise<HandedFlow[]> {
    const { datapath, members, now } = this.#options
    const destination = { index: members().self.index, generation: 0 }
    const filter: FlowFilter = list.rewritten
      ? { vip: list.address, withoutShort: true }
      : { vip: list.address, protocol: 17, destination }
    const untilMs = now() + READ_MS
    const flows: HandedFlow[] = []
    while (list.nextEntry >= 0 && flows.length < PAGE_FLOWS_MAX && now() < untilMs) {
      const page = await datapath.exportFlows({ filter, from: list.nextEntry, limit: PAGE_FLOWS_MAX - flows.length })
      list.nextEntry = page.next
      this.#pick(page, list, flows)
    }
    return flows
  }

  #pick(page: FlowPage, { rewritten, udpSessions, ages: wantsAges }: List, flows: HandedFlow[]): void {
    const nowMs = this.#options.now()
    const { self, idOf } = this.#options.members()
    for (let i = 0; i < page.client.length; i++) {
      const isUdp = page.protocol[i] === 17
      const endsHere = page.destination[i] === self.index
      const id = udpSessions ? idAt(page, i) : undefined
      // Report a QUIC session as confirmed as soon as its handshake is complete, regardless of its age.
      const state = isUdp && id !== undefined ? CONFIRMED : page.state[i]!
      const ages = isUdp && wantsAges ? agesAt(page, i, nowMs) : undefined
      if (!rewritten) {
        if (state === CONFIRMED) flows.push({ ...flowOf(page, i), state, ...(id && { id }), ...(ages && { ages }) })
        continue
      }
      if (isUdp ? state > CONFIRMED : endsHere || (state !== ESTABLISHED && state !== FIN)) continue
      const destination = endsHere ? self.id : idOf(page.destination[i]!, page.generation[i]!)
      if (destination !== undefined)
        flows.push({ ...flowOf(page, i), state, destination, ...(id && { id }), ...(ages && { ages }) })
    }
  }
}

/** Converts a UDP session of the flow table. */
export function sessionAt(page: FlowPage, i: number, nowMs: number): HandedFlow {
  const id = idAt(page, i)
  return { ...flowOf(page, i), state: CONFIRMED, ages: agesAt(page, i, nowMs)!, ...(id && { id }) }
}

function flowOf(page: FlowPage, i: number): Pick<HandedFlow, 'client' | 'clientPort' | 'servicePort'> {
  const ports = page.ports[i]!
  return { client: page.client[i]!, clientPort: ports >>> 16, servicePort: ports & 0xffff }
}

function idAt({ ids }: FlowPage, i: number): Uint32Array | undefined {
  return ids === undefined || ids[i * ID_WORDS + 2] === 0 ? undefined : ids.slice(i * ID_WORDS, (i + 1) * ID_WORDS)
}

function agesAt({ udpTimes }: FlowPage, i: number, nowMs: number): HandedFlow['ages'] {
  return udpTimes && { firstMs: nowMs - udpTimes[i * TIME_WORDS]!, lastMs: nowMs - udpTimes[i * TIME_WORDS + 1]! }
}

function isEnded({ sockets, left, nextEntry }: List): boolean {
  return sockets === undefined && left === undefined && nextEntry < 0
}

/** Returns the memory used by the socket data of these lists, in bytes. */
function bytesOf(lists: readonly List[]): number {
  let bytes = 0
  for (const sockets of new Set(lists.map((list) => list.sockets))) {
    if (sockets === undefined) continue
    const { client, vip, ports, state } = sockets
    for (const { buffer } of [client, vip, ports, state]) bytes += buffer.byteLength
  }
  return bytes
}

function socketsOf(list: List, { client, vip, ports, state }: LocalSockets): HandedFlow[] {
  const end = Math.min(client.length, list.nextSocket + PAGE_SOCKETS_MAX)
  const flows: HandedFlow[] = []
  let at = list.nextSocket
  for (; at < end && flows.length < PAGE_FLOWS_MAX; at++) {
    const shown = stateOfSocket(state[at]!)
    if (vip[at] !== list.address || shown === undefined) continue
    flows.push({ client: client[at]!, clientPort: ports[at]! >>> 16, servicePort: ports[at]! & 0xffff, state: shown })
  }
  list.nextSocket = at
  return flows
}
