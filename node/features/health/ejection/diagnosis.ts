/**
 * Determines where the packets of a failed handshake were last seen, by querying the backend node about one flow. The
 * result is used only in messages and affects no decision.
 *
 *   request   | 1 protocol | 4 client address | 2 client port | 4 VIP or alias address | 2 service port |
 *   response  | 1 index into STAGES |
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import type { FlowTuple } from '../../../../datapath/flows/flow.ts'
import type { LocalSockets } from '../../../../system/sockets/local-sockets.ts'
import type { Topic } from '../../../../gossip/topic.ts'
import type { Membership } from '../../../../gossip/types.ts'
import { TokenBucket } from '../../../../system/token-bucket.ts'
import type { EjectionStage } from '../../../base/schema/control-api.ts'
import type { Counts } from './handshake-history.ts'

/** The order is part of the wire format. */
const STAGES: readonly EjectionStage[] = ['unknown', 'not-delivered', 'no-reply', 'reply-lost']
const REQUEST_BYTES = 13
const TIMEOUT_MS = 2_500
/** Rate limit and burst size for requests from all peers together. */
const REQUESTS_PER_SECOND = 20
const REQUESTS_BURST = 100
/** Minimum interval between socket table scans, which are expensive on a busy host. */
const SOCKET_LIST_MS = 1_000

export const TOPIC_HANDSHAKE: Topic<FlowTuple> = {
  name: 'handshake',
  requestBytes: REQUEST_BYTES,
  responseBytes: 1,
  read(bytes) {
    const protocol = bytes[0]
    if (bytes.length !== REQUEST_BYTES || (protocol !== 6 && protocol !== 17)) return undefined
    const view = new DataView(bytes.buffer, bytes.byteOffset)
    return {
      protocol,
      clientAddress: view.getUint32(1),
      clientPort: view.getUint16(5),
      vip: view.getUint32(7),
      servicePort: view.getUint16(11),
    }
  },
}

function encodeRequest(flow: FlowTuple): Uint8Array {
  const view = new DataView(new ArrayBuffer(REQUEST_BYTES))
  view.setUint8(0, flow.protocol)
  view.setUint32(1, flow.clientAddress)
  view.setUint16(5, flow.clientPort)
  view.setUint32(7, flow.vip)
  view.setUint16(11, flow.servicePort)
  return new Uint8Array(view.buffer)
}

export interface DiagnosisOptions {
  membership: Pick<Membership, 'id' | 'ask' | 'onAsk'>
  datapath: Pick<FlowAccess, 'traceFlow'>
  /** Lists the TCP sockets of the local services. Returns undefined if the scan fails. */
  listSockets: () => Promise<LocalSockets | undefined>
  now: () => number
}

export class Diagnosis {
  readonly #options: DiagnosisOptions
  readonly #rate: TokenBucket
  #sockets: { atMs: number; list: Promise<LocalSockets | undefined> } | undefined

  /** Registers the handler for requests from peers. */
  constructor(options: DiagnosisOptions) {
    this.#options = options
    this.#rate = new TokenBucket(REQUESTS_PER_SECOND, REQUESTS_BURST)
    options.membership.onAsk(TOPIC_HANDSHAKE, async (_from, flow) => {
      const stage = this.#rate.take(options.now()) ? await this.#inspect(flow) : 'unknown'
      return Uint8Array.of(STAGES.indexOf(stage))
    })
  }

  /**
   * Returns the stage at which the handshakes fail. Never rejects.
   * @param counts handshake counts of the failed flows; in node-IP mode they include refusals
   * @param flow one of the failed flows
   */
  async stageOf(id: string, counts: Counts, flow: FlowTuple | undefined): Promise<EjectionStage> {
    if (counts.refused > counts.retransmitted / 2) return 'refused'
    if (flow === undefined) return 'unknown'
    const { membership } = this.#options
    try {
      if (id === membership.id) return await this.#inspect(flow)
      const [index = 0] = await membership.ask(id, TOPIC_HANDSHAKE, encodeRequest(flow), TIMEOUT_MS)
      return STAGES[index] ?? 'unknown'
    } catch {
      // The node is unreachable, or its version does not support this request.
      return 'unknown'
    }
  }

  /** Looks for a flow on this node. */
  async #inspect(flow: FlowTuple): Promise<EjectionStage> {
    const { entry } = await this.#options.datapath.traceFlow(flow)
    if (entry === undefined) return 'not-delivered'
    if (flow.protocol === 17) return 'no-reply'
    let sockets = await this.listSockets()
    // A socket scan from before the flow started cannot contain its socket.
    if (sockets !== undefined && sockets.takenMs < entry.createdMs) {
      await sleep(SOCKET_LIST_MS)
      sockets = await this.listSockets()
    }
    if (sockets === undefined || sockets.takenMs < entry.createdMs) return 'unknown'
    const ports = ((flow.clientPort << 16) | flow.servicePort) >>> 0
    const hasSocket = sockets.ports.some((one, i) => one === ports && sockets.client[i] === flow.clientAddress)
    return hasSocket ? 'reply-lost' : 'no-reply'
  }

  /** Lists the sockets of the local services, at most once per second. */
  listSockets(): Promise<LocalSockets | undefined> {
    const nowMs = this.#options.now()
    if (this.#sockets === undefined || nowMs - this.#sockets.atMs >= SOCKET_LIST_MS) {
      this.#sockets = { atMs: nowMs, list: this.#options.listSockets() }
    }
    return this.#sockets.list
  }
}
