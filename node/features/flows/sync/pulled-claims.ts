/**
 * Cross-checks the connections that peers report during a flow sync. A compromised peer could claim every connection,
 * and respond faster than peers that must scan their sockets. The held packets would then go to that peer, whose kernel
 * would reset them. The sync therefore waits briefly for the first page from every peer, and then decides:
 *
 *   one peer claims a connection ──▶ that peer gets it
 *   two peers claim it ────────────▶ neither gets it; the next packet triggers a flow lookup (flow-lookup.ts)
 *   a second peer claims it later ─▶ the datapath removes it from the first peer (rules/handoff-flows.ts), once
 *
 * A half-open socket conflicts with an established one, because either may be left over: one from a SYN that the client
 * repeated elsewhere, the other from an earlier connection on the same port.
 */
import { FLOW_STATES } from '../../../../datapath/flows/flow.ts'
import { handoffFlowsAt, type HandoffFlows } from '../../../../datapath/flows/transfer.ts'
import { PROTOCOL_TCP } from '../../../../system/ip/protocols.ts'
import { ResponseBarrier } from './response-barrier.ts'

const HALF_OPEN = FLOW_STATES.indexOf('half-open')
const ESTABLISHED = FLOW_STATES.indexOf('established')
const FIN = FLOW_STATES.indexOf('fin')
/**
 * Maximum number of tracked connections (20 MiB). Beyond this limit, the datapath still removes flows that two peers
 * claim.
 */
const CLAIMS_MAX = 2 ** 19
const DISPUTED = -1
/** Added to the node index of a claimant whose socket is half-open. */
const OPENING = 0x1_0000

export class PulledClaims {
  readonly #others = new ResponseBarrier()
  /** Node index of the claimant of each connection, or `DISPUTED`. Keyed by client address and port. */
  readonly #claimants = new Map<number, number>()

  /**
   * Registers an outstanding request.
   * @returns a function to call when the peer has responded or the request has failed
   */
  expect(): () => void {
    return this.#others.expect()
  }

  /** Records this node's half-open sockets. Its established ones take precedence anyway. */
  noteHandshakes(flows: HandoffFlows): void {
    for (const [i, state] of flows.state.entries()) if (state === HALF_OPEN) this.#note(flows, i)
  }

  /**
   * Filters a returning peer's flows. Its half-open sockets are old, and their clients have probably connected to another
   * node. A closing socket is outdated if another node has reported a handshake from the same client port.
   */
  withoutOutdated(flows: HandoffFlows): HandoffFlows {
    const places = [...flows.state.keys()].filter((i) => {
      if (flows.state[i] !== FIN) return flows.state[i] !== HALF_OPEN
      const claimant = this.#claimants.get(keyOf(flows, i))
      return claimant === undefined || claimant < OPENING || claimant === OPENING + flows.destination[i]!
    })
    return handoffFlowsAt(flows, places)
  }

  /**
   * Records a peer's flows and waits for the other peers.
   * @returns the flows to import into the datapath
   */
  async admit(flows: HandoffFlows): Promise<HandoffFlows> {
    const isLate = this.#others.areOver
    const all = Array.from(flows.client.keys())
    const contested = new Set(all.filter((i) => this.#note(flows, i) && isLate))
    await this.#others.wait()
    const places = all.filter((i) => {
      if (flows.protocol[i] !== PROTOCOL_TCP) return true
      const claimant = this.#claimants.get(keyOf(flows, i))
      return claimant === undefined || claimant >= OPENING || claimant === flows.destination[i] || contested.has(i)
    })
    return places.length === all.length ? flows : handoffFlowsAt(flows, places)
  }

  /**
   * Records a peer's claim to a connection.
   * @returns whether this is the first claim that conflicts with an earlier one
   */
  #note(flows: HandoffFlows, i: number): boolean {
    const isHalfOpen = flows.state[i] === HALF_OPEN
    if (flows.word !== 'destination' || (flows.state[i] !== ESTABLISHED && !isHalfOpen)) return false
    const key = keyOf(flows, i)
    const index = flows.destination[i]!
    const claimant = this.#claimants.get(key)
    if (claimant === undefined || (isHalfOpen ? claimant >= OPENING : claimant === OPENING + index)) {
      if (this.#claimants.size < CLAIMS_MAX) this.#claimants.set(key, isHalfOpen ? OPENING + index : index)
      return false
    }
    if (claimant === DISPUTED || claimant === index) return false
    this.#claimants.set(key, DISPUTED)
    return true
  }
}

/**
 * Keys a connection by client address and port only. Two connections from the same client port to different services on
 * different nodes therefore look like a conflict, which a flow lookup then resolves.
 */
function keyOf({ client, ports }: HandoffFlows, i: number): number {
  return client[i]! * 65_536 + (ports[i]! >>> 16)
}
