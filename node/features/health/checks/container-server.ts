/** Tracks whether one port of a container is open. While the container has a socket for it, nothing is sent. */
import type { ContainerPort, ContainerProbes, ProbeResult } from '../../../host/probes.ts'

/** Probe interval for a TCP port that accepts connections without a visible socket. */
const OPEN_PROBE_MS = 3_000
/**
 * How long a UDP port stays closed without another refusal, because ICMP errors are rate-limited. The time is longer if
 * the server's socket has been visible, because the socket will then show the recovery.
 */
const REFUSAL_MS = { hadSocket: 60_000, otherwise: 15_000 }
/**
 * Maximum number of consecutive probes, of 0.3 s each, to a new container. An unanswered probe counts as an open port,
 * but the container may have missed an ARP request, which the kernel repeats only once a second.
 */
const FIRST_PROBES_MAX = 6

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
  #repeatsLeft: number

  /** @param isNew whether the container may have just started */
  constructor(isNew: boolean) {
    this.#repeatsLeft = isNew ? FIRST_PROBES_MAX - 1 : 0
  }

  async update(probes: ContainerProbes, target: ContainerPort, source: string, nowMs: number): Promise<void> {
    const hasSocket = probes.hasSocket(target)
    const probe = () => this.#probe(probes, target, source)
    if (hasSocket === true) {
      this.state = 'open'
      this.#socketMs = nowMs
      this.#answeredMs = -Infinity
    } else if (target.protocol === 'tcp') {
      if (this.state === 'open' && nowMs - this.#answeredMs < OPEN_PROBE_MS) return
      this.state = await probe()
      this.#answeredMs = nowMs
    } else await this.#updateUdp(probe, nowMs)
    this.#repeatsLeft = 0
  }

  async #probe(probes: ContainerProbes, target: ContainerPort, source: string): Promise<ProbeResult> {
    for (;;) {
      const result = await probes.probe(target, source)
      if (result !== undefined || this.#repeatsLeft-- <= 0) return result
      const hasSocket = probes.hasSocket(target)
      // An open UDP port does not respond, so only a missing socket justifies the wait.
      if (hasSocket === true || (target.protocol === 'udp' && hasSocket === undefined)) return undefined
    }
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
