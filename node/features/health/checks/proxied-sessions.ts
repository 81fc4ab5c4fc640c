/**
 * Takes UDP sessions away from docker-proxy after a container has started. A datagram that arrives before the DNAT rule
 * reaches the proxy. Docker then deletes its conntrack entry, but the proxy's reply creates another one, which keeps the
 * session from DNAT for as long as it lasts. The server sees the bridge's address instead of the client's.
 */
import type { Endpoint } from './port-probe.ts'

/** Pauses between the deletions. A reply that is still in the proxy undoes one. */
const PAUSES_MS = [900, 1_900, 3_900, 7_900]

export class ProxiedSessions {
  readonly #release: (endpoints: readonly Endpoint[]) => Promise<void>
  readonly #known = new WeakSet<Endpoint>()
  #deletions = 0
  #dueMs = Infinity
  #isRunning = false

  constructor(release: (endpoints: readonly Endpoint[]) => Promise<void>) {
    this.#release = release
  }

  /** @param translated the ports with DNAT and a socket on the host; a new object means a new socket */
  follow(translated: readonly Endpoint[], nowMs: number): void {
    const udp = translated.filter(({ protocol }) => protocol === 'udp')
    for (const endpoint of udp.filter((one) => !this.#known.has(one))) {
      this.#known.add(endpoint)
      this.#deletions = 0
      this.#dueMs = nowMs
    }
    if (udp.length === 0 || nowMs < this.#dueMs || this.#isRunning) return
    this.#dueMs = nowMs + (PAUSES_MS[this.#deletions++] ?? Infinity)
    this.#isRunning = true
    // A large table takes seconds. After an error, the sessions are served as without DPR.
    void this.#release(udp)
      .catch(() => undefined)
      .finally(() => (this.#isRunning = false))
  }
}
