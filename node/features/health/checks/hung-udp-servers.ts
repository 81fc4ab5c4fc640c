/**
 * Finds the failing UDP servers that answer nothing, so that their sessions move to a healthy node. A failed check is not
 * enough, because the check may be wrong and a move can end a call. A server is hung if a client has sent it a datagram,
 * and it has sent nothing to any client from shortly before that until now.
 */
import type { Service } from '../../../state/services/service.ts'

/** A datagram this soon after the server's last one may be an acknowledgment. */
const ACKNOWLEDGMENT_MS = 1_000
/** Time allowed for an answer. Checks that time out have waited already. */
const WAIT_MS = { afterTimeouts: 500, otherwise: 5_000 }
/** A hung server loses its clients, so a datagram counts for as long as an idle session lasts. */
const HOLD_MS = 300_000
const INTERVAL_MS = 500
/** The pause after a listing of the flows, as a multiple of its duration. */
const PAUSE_FACTOR = 20

export interface UdpTraffic {
  /** Visits the local servers' flows, each with the time of the client's last datagram. */
  flows: (each: (flow: { service: Service; lastMs: number }) => void, only: 'udp') => Promise<void>
  /** Whether a local server has answered any client since this time. True if that is unknown. */
  mayHaveAnswered: (port: number, sinceMs: number) => boolean
  /** Whether sampled datagrams go unanswered. The eBPF datapath does not list flows of a single datagram. */
  isIgnoringSamples: (service: string) => boolean
}

export interface HungUdpServersOptions {
  traffic: UdpTraffic
  failing: () => readonly { service: Service; isTimeout: boolean }[]
  nowMs: () => number
  onChange: (service: string, isHung: boolean) => void
  failed: (error: unknown) => void
}

export class HungUdpServers {
  /** Names of the services whose servers are hung; the same array until they change. */
  names: readonly string[] = []
  readonly #options: HungUdpServersOptions
  /** Time of an unanswered datagram, by service. */
  #requestedMs = new Map<string, number>()
  #dueMs = -Infinity
  #listingDueMs = -Infinity

  constructor(options: HungUdpServersOptions) {
    this.#options = options
  }

  tick(): void {
    const { traffic, failing, onChange } = this.#options
    const nowMs = this.#options.nowMs()
    if (nowMs < this.#dueMs) return
    this.#dueMs = nowMs + INTERVAL_MS
    const before = this.#requestedMs
    this.#requestedMs = new Map()
    const names: string[] = []
    const unrequested = new Set<string>()
    for (const { service, isTimeout } of failing()) {
      const { name } = service
      const requestedMs = before.get(name) ?? (traffic.isIgnoringSamples(name) ? nowMs : -Infinity)
      // A one-way server never answers.
      if (!isTimeout && this.#isSilent(service, nowMs - HOLD_MS)) continue
      if (nowMs - requestedMs < HOLD_MS && this.#isSilent(service, requestedMs - ACKNOWLEDGMENT_MS)) {
        this.#requestedMs.set(name, requestedMs)
        if (nowMs - requestedMs >= WAIT_MS[isTimeout ? 'afterTimeouts' : 'otherwise']) names.push(name)
      } else if (this.#isSilent(service, nowMs - ACKNOWLEDGMENT_MS)) unrequested.add(name)
    }
    if (unrequested.size > 0 && nowMs >= this.#listingDueMs) void this.#findRequests(unrequested, nowMs)
    for (const name of new Set(names).symmetricDifference(new Set(this.names))) {
      this.names = names
      onChange(name, names.includes(name))
    }
  }

  /** Notes the time of the latest datagram to each of these services. */
  async #findRequests(names: ReadonlySet<string>, startedMs: number): Promise<void> {
    const { traffic, failed, nowMs } = this.#options
    this.#listingDueMs = Infinity
    await traffic
      .flows(({ service: { name }, lastMs }) => {
        if (names.has(name)) this.#requestedMs.set(name, Math.max(lastMs, this.#requestedMs.get(name) ?? lastMs))
      }, 'udp')
      .catch(failed)
    this.#listingDueMs = nowMs() + Math.min(WAIT_MS.otherwise, PAUSE_FACTOR * (nowMs() - startedMs))
  }

  #isSilent({ ports }: Service, sinceMs: number): boolean {
    for (const { first, last } of ports)
      for (let port = first; port <= last; port++)
        if (this.#options.traffic.mayHaveAnswered(port, sinceMs)) return false
    return true
  }
}
