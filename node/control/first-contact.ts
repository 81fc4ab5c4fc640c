/**
 * Whether a daemon that has just started may announce anything: a route, a VIP, a floating IP, a DNS record or a role.
 * Its peers may hold all of these, so it first meets one of them, or waits (docs/design/membership.md#first-contact).
 */
import { readEndpoint } from '../../gossip/endpoint.ts'
import type { Member } from '../../gossip/types.ts'
import type { Prober } from '../features/reachability/prober.ts'

/** Covers the longest pause between two dials on a LAN. The last survivor of a power failure serves after this time. */
const WAIT_MS = 3_000
/** The longest wait of a new node for a seed behind a firewall. The seed may also be a host without DPR. */
const NEW_NODE_WAIT_MS = 120_000
const PROBE_EVERY_MS = 1_000
const PROBED_SEEDS_MAX = 8

export interface FirstContactOptions {
  /** The seeds other than this node, with host names resolved if possible. */
  seeds: () => readonly string[]
  /** Whether the previous daemon knew a peer. */
  hadPeers: boolean
  prober: Pick<Prober, 'host'>
}

export class FirstContact {
  readonly #options: FirstContactOptions
  readonly #startedMs: number
  #hasMet = false
  #isOver = false
  #probedMs = -Infinity
  /** When a probe last showed that a seed may have a daemon which this node cannot reach. */
  #hiddenMs = -Infinity

  constructor(options: FirstContactOptions, startedMs: number) {
    this.#options = options
    this.#startedMs = startedMs
  }

  /** Call it in every control loop round. Once `mayAnnounce` is true, it stays true. */
  update(members: readonly Member[], nowMs: number): { mayAnnounce: boolean; isUnjoined: boolean } {
    const { seeds, hadPeers } = this.#options
    this.#hasMet ||= members.some(({ self, status }) => !self && status === 'alive')
    const isUnjoined = !this.#hasMet && members.length === 1 && seeds().length > 0
    const expectsPeers = isUnjoined || hadPeers || members.some(({ self, status }) => !self && status !== 'left')
    const endMs = Math.min(Math.max(this.#startedMs, this.#hiddenMs) + WAIT_MS, this.#startedMs + NEW_NODE_WAIT_MS)
    this.#isOver ||= this.#hasMet || !expectsPeers || nowMs >= endMs
    if (!this.#isOver && isUnjoined && nowMs - this.#probedMs >= PROBE_EVERY_MS) {
      this.#probedMs = nowMs
      for (const seed of seeds().slice(0, PROBED_SEEDS_MAX)) void this.#probe(seed, nowMs)
    }
    return { mayAnnounce: this.#isOver, isUnjoined }
  }

  /** A host that is down, or that refuses the connection, has no daemon to wait for. */
  async #probe(seed: string, nowMs: number): Promise<void> {
    const endpoint = readEndpoint(seed)
    if (endpoint === undefined) return
    const ask = async (isTcpOnly: boolean) =>
      (await this.#options.prober.host(undefined, { ...endpoint, isTcpOnly })).routed
    const [host, port] = await Promise.all([ask(false), ask(true)])
    if (host === 'answers' && port !== 'refuses') this.#hiddenMs = Math.max(this.#hiddenMs, nowMs)
  }
}
