/**
 * For ten seconds after a peer has pulled a VIP's flows, notifies that peer of new local flows on the VIP. The old VIP
 * owner may keep redirecting SYNs to this node until the routers have updated their ARP caches. Subscribers, flows per
 * second and outstanding messages are limited; a flow lookup finds any flows that were not reported.
 */
import { FLOW_STATES } from '../../../../datapath/flows/flow.ts'
import { clientOf, portsOf, publishedOf, tupleCount, type FlowTuples } from '../../../../datapath/flows/transfer.ts'
import { encodePage, fitPage, LAST_PAGE, type HandedFlow } from './flow-messages.ts'

/**
 * Duration of a subscription. Pulls take seconds, and packets reach the old VIP owner until the routers learn the new
 * one.
 */
export const SUBSCRIPTION_MS = 10_000
const LISTENERS_MAX = 256
const FLOWS_PER_SECOND = 2_000
const MESSAGES_AT_ONCE = 4
const HALF_OPEN = FLOW_STATES.indexOf('half-open')

interface Listener {
  member: string
  address: number
  untilMs: number
  /** Remaining quota of flows for the current second, which ends at `secondEndsMs`. */
  allowance: number
  secondEndsMs: number
  inFlight: number
}

export interface NewFlowNotifierOptions {
  /** Sends a page to a peer. Rejects like `ask`. */
  notify: (member: string, page: Uint8Array) => Promise<unknown>
  /** Resolves once the datapath reports new flows on these addresses. */
  watch: (addresses: readonly number[]) => Promise<void>
  now: () => number
}

export class NewFlowNotifier {
  /** Numbers of flows reported and dropped. */
  reported = 0
  missed = 0
  readonly #options: NewFlowNotifierOptions
  readonly #listeners = new Map<string, Listener>()
  /** Addresses for which the datapath reports new flows; undefined during an update or after a failed one. */
  #watched: string | undefined = ''
  #watching: Promise<void> = Promise.resolve()

  constructor(options: NewFlowNotifierOptions) {
    this.#options = options
  }

  /** Subscribes a peer to the new flows on an address. Resolves once the subscription is active in the datapath. */
  async listen(member: string, address: number): Promise<void> {
    const nowMs = this.#options.now()
    const key = `${address} ${member}`
    const untilMs = nowMs + SUBSCRIPTION_MS
    const known = this.#listeners.get(key)
    if (known !== undefined) known.untilMs = untilMs
    else if (this.#listeners.size < LISTENERS_MAX) {
      this.#listeners.set(key, { member, address, untilMs, allowance: 0, secondEndsMs: 0, inFlight: 0 })
    }
    await this.#watchWanted()
  }

  /** Removes expired subscriptions. Call it about once a second. */
  async expire(): Promise<void> {
    const nowMs = this.#options.now()
    for (const [key, { untilMs }] of this.#listeners) if (untilMs <= nowMs) this.#listeners.delete(key)
    await this.#watchWanted()
  }

  /** Notifies the subscribers of new local flows. */
  notify(flows: FlowTuples): void {
    const nowMs = this.#options.now()
    for (const listener of this.#listeners.values()) {
      if (listener.untilMs <= nowMs) continue
      const theirs: HandedFlow[] = []
      for (let i = 0; i < tupleCount(flows); i++) {
        if (publishedOf(flows, i) !== listener.address) continue
        const ports = portsOf(flows, i)
        theirs.push({
          client: clientOf(flows, i),
          clientPort: ports >>> 16,
          publishedPort: ports & 0xffff,
          state: HALF_OPEN,
        })
      }
      if (theirs.length > 0) this.#notifyPeer(listener, theirs, nowMs)
    }
  }

  #notifyPeer(listener: Listener, all: HandedFlow[], nowMs: number): void {
    if (nowMs >= listener.secondEndsMs) {
      listener.allowance = FLOWS_PER_SECOND
      listener.secondEndsMs = nowMs + 1_000
    }
    const flows = listener.inFlight < MESSAGES_AT_ONCE ? fitPage('ends', all.slice(0, listener.allowance)).fitting : []
    this.missed += all.length - flows.length
    if (flows.length === 0) return
    listener.allowance -= flows.length
    listener.inFlight++
    void this.#send(listener, flows)
  }

  async #send(listener: Listener, flows: HandedFlow[]): Promise<void> {
    const { member, address } = listener
    try {
      await this.#options.notify(member, encodePage({ word: 'ends', address, list: 0, next: LAST_PAGE, flows }))
      this.reported += flows.length
    } catch {
      this.missed += flows.length
    } finally {
      listener.inFlight--
    }
  }

  /**
   * Updates the datapath's set of watched addresses. Updates are serialized: each waits for the previous one, and
   * retries it if it failed.
   */
  #watchWanted(): Promise<void> {
    const followed = this.#watching.then(() => this.#watchAll())
    this.#watching = followed.catch(() => undefined)
    return followed
  }

  async #watchAll(): Promise<void> {
    const addresses = [...new Set([...this.#listeners.values()].map(({ address }) => address))]
    const text = addresses.join(' ')
    if (text === this.#watched) return
    this.#watched = undefined
    await this.#options.watch(addresses)
    this.#watched = text
  }
}
