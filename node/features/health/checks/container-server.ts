/** Tracks whether one port of a container is open. While the container has a socket for it, nothing is sent. */
import type { ContainerPort, ContainerProbes, ProbeResult } from '../../../host/probes.ts'

/** Probe interval for a TCP port that accepts connections without a visible socket. */
const OPEN_PROBE_MS = 3_000
/**
 * How long a UDP port stays closed without another refusal, because ICMP errors are rate-limited. The time is longer if
 * the server's socket has been visible, because the socket will then show the recovery.
 */
const REFUSAL_MS = { hadSocket: 60_000, otherwise: 15_000 }

/** Allows attempts after pauses of 1, 4, 16, … seconds. */
export class Backoff {
  #takenMs = -Infinity
  #pauseMs = 250

  take(nowMs: number, pauseMsMax = Infinity): boolean {
    if (nowMs - this.#takenMs < Math.min(this.#pauseMs, pauseMsMax)) return false
    this.#takenMs = nowMs
    if (this.#pauseMs < pauseMsMax) this.#pauseMs *= 4
    return true
  }
}

export class ContainerServer {
  state: ProbeResult
  #socketMs = -Infinity
  #answeredMs = -Infinity
  #datagrams = new Backoff()

  async update(probes: ContainerProbes, target: ContainerPort, source: string, nowMs: number): Promise<void> {
    const hasSocket = probes.hasSocket(target)
    if (hasSocket === true) {
      this.state = 'open'
      this.#socketMs = nowMs
      this.#answeredMs = -Infinity
    } else if (target.protocol === 'tcp') {
      if (this.state === 'open' && nowMs - this.#answeredMs < OPEN_PROBE_MS) return
      this.state = await probes.probe(target, source)
      this.#answeredMs = nowMs
    } else await this.#updateUdp(() => probes.probe(target, source), nowMs)
  }

  /** A server may exist without a visible socket, as under gVisor or without eBPF, so unrefused datagrams become rare. */
  async #updateUdp(probe: () => Promise<ProbeResult>, nowMs: number): Promise<void> {
    const lifetimeMs = REFUSAL_MS[this.#socketMs > -Infinity ? 'hadSocket' : 'otherwise']
    const ageMs = nowMs - Math.max(this.#socketMs, this.#answeredMs)
    const isClosed = ageMs < lifetimeMs
    const result = (isClosed ? ageMs >= lifetimeMs / 3 : this.#datagrams.take(nowMs)) ? await probe() : undefined
    if (result === 'open') this.#socketMs = this.#answeredMs = -Infinity
    if (result === 'closed') [this.#answeredMs, this.#datagrams] = [nowMs, new Backoff()]
    this.state = result ?? (isClosed ? 'closed' : undefined)
  }
}
