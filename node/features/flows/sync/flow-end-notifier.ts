/**
 * Notifies entry nodes of redirected connections that ended on this backend node without a FIN or RST from the client.
 * With direct server return (DSR), the server's RST bypasses the entry node, which would otherwise count the flow as
 * active for hours (rules/ended-flows.ts). This module also receives such notifications, and accepts them only for
 * flows that this node redirected to the sender.
 *
 *   message   | 4 version | 16 per flow: client, service address, ports, initial sequence number |      response: empty
 *
 * Limits: one outstanding message per peer, a pause between messages, and a maximum queue length. Peers that do not
 * support the message are skipped for a while. If a notification is dropped, the entry node finds the ended flow later
 * by polling (idle-flows.ts).
 */
import {
  ENDED_WORDS,
  type EndedFlows,
  tuplesAt,
  type FlowTransfer,
  type MemberNumber,
} from '../../../../datapath/flows/transfer.ts'
import type { Topic } from '../../../../gossip/topic.ts'
import { CannotAnswer, ACK_BYTES } from './flow-messages.ts'
import { PeerQuota } from './peer-quota.ts'

const VERSION = 1
const HEADER_BYTES = 4
const FLOW_BYTES = ENDED_WORDS * 4
/** Maximum number of flows per message (32 KiB). */
export const MESSAGE_FLOWS_MAX = 2_048
/** Pause between messages to one peer, ms. Limits the rate to 20,000 flows per second. */
const PAUSE_MS = 100
/** Maximum number of queued flows per peer, equal to the datapath's largest batch. */
const WAITING_MAX = 65_536
/** Retry delay for a peer that does not support this message, ms. The peer may have been upgraded by then. */
const UNSUPPORTED_RETRY_MS = 60_000
/** Maximum number of flows per second accepted from one peer. */
const RECEIVED_PER_SECOND_MAX = 40_000

interface Listener {
  waiting: EndedFlows[]
  count: number
  isBusy: boolean
  unversedUntilMs: number
}

export interface FlowEndNotifierOptions {
  /** Sends a message to a peer. Rejects like `ask`. */
  notify: (member: string, message: Uint8Array) => Promise<unknown>
  /** Returns the peers that are entry nodes for a service address. */
  announcing: (published: number) => readonly string[]
  now: () => number
}

export class FlowEndNotifier {
  /** Numbers of flows reported and dropped, counted once per peer. */
  reported = 0
  missed = 0
  readonly #options: FlowEndNotifierOptions
  readonly #listeners = new Map<string, Listener>()

  constructor(options: FlowEndNotifierOptions) {
    this.#options = options
  }

  /** Notifies the entry nodes of local flows that have ended. */
  notify(flows: EndedFlows): void {
    const places = Map.groupBy(Array(flows.length / ENDED_WORDS).keys(), (i) => flows[i * ENDED_WORDS + 1]!)
    for (const [published, ofAddress] of places) {
      const members = this.#options.announcing(published)
      if (members.length === 0) continue
      const theirs = places.size === 1 ? flows : tuplesAt(flows, ofAddress, ENDED_WORDS)
      for (const member of members) this.#add(member, theirs)
    }
  }

  #add(member: string, flows: EndedFlows): void {
    const listener = this.#listeners.get(member) ?? { waiting: [], count: 0, isBusy: false, unversedUntilMs: -Infinity }
    this.#listeners.set(member, listener)
    const count = flows.length / ENDED_WORDS
    if (listener.count + count > WAITING_MAX || this.#options.now() < listener.unversedUntilMs) {
      this.missed += count
      return
    }
    listener.waiting.push(flows)
    listener.count += count
    if (!listener.isBusy) void this.#work(member, listener)
  }

  /** Sends the queued flows to a peer, pausing after each message. */
  async #work(member: string, listener: Listener): Promise<void> {
    listener.isBusy = listener.count > 0
    if (listener.isBusy) {
      await this.#send(member, listener, takeSome(listener))
      setTimeout(() => void this.#work(member, listener), PAUSE_MS).unref()
    } else if (this.#options.now() >= listener.unversedUntilMs) this.#listeners.delete(member)
  }

  async #send(member: string, listener: Listener, flows: EndedFlows): Promise<void> {
    const count = flows.length / ENDED_WORDS
    try {
      await this.#options.notify(member, encodeEnded(flows))
      this.reported += count
    } catch (error) {
      this.missed += count
      if ((error as { code?: unknown }).code !== 'E_ASK_NO_HANDLER') return
      listener.unversedUntilMs = this.#options.now() + UNSUPPORTED_RETRY_MS
      this.missed += listener.count
      listener.waiting = []
      listener.count = 0
    }
  }
}

/** Dequeues as many flows as fit in one message. */
function takeSome(listener: Listener): EndedFlows {
  const taken = new Uint32Array(Math.min(listener.count, MESSAGE_FLOWS_MAX) * ENDED_WORDS)
  for (let at = 0; at < taken.length;) {
    const [first] = listener.waiting
    const part = first!.subarray(0, taken.length - at)
    taken.set(part, at)
    at += part.length
    if (part.length === first!.length) listener.waiting.shift()
    else listener.waiting[0] = first!.subarray(part.length)
  }
  listener.count -= taken.length / ENDED_WORDS
  return taken
}

export interface FlowEndReceiverOptions {
  handoff: Pick<FlowTransfer, 'end'>
  /** Returns a peer's index and generation; undefined for an unknown node. */
  indexOf: (id: string) => MemberNumber | undefined
  now: () => number
}

export class FlowEndReceiver {
  /** Number of active flows that were closed because their backend node reported their end. */
  received = 0
  readonly #options: FlowEndReceiverOptions
  /** Remaining per-second quota of flows for each peer. */
  readonly #quota = new PeerQuota(() => RECEIVED_PER_SECOND_MAX)

  constructor(options: FlowEndReceiverOptions) {
    this.#options = options
  }

  /**
   * Handles a peer's notification that flows have ended.
   * @throws CannotAnswer
   */
  async receive(from: string, flows: EndedFlows): Promise<Uint8Array> {
    const member = this.#options.indexOf(from)
    if (member === undefined) throw new CannotAnswer('no flows were redirected to the sender')
    if (!this.#quota.take(from, flows.length / ENDED_WORDS, this.#options.now()))
      throw new CannotAnswer('flow rate limit exceeded')
    const ended = await this.#options.handoff.end(flows, member, Infinity)
    this.received += ended
    return new Uint8Array()
  }
}

export function encodeEnded(flows: EndedFlows): Uint8Array {
  const view = new DataView(new ArrayBuffer(HEADER_BYTES + flows.length * 4))
  view.setUint8(0, VERSION)
  for (let i = 0; i < flows.length; i++) view.setUint32(HEADER_BYTES + i * 4, flows[i]!)
  return new Uint8Array(view.buffer)
}

export function decodeEnded(bytes: Uint8Array): EndedFlows | undefined {
  const count = (bytes.length - HEADER_BYTES) / FLOW_BYTES
  if (bytes[0] !== VERSION || !Number.isInteger(count) || count <= 0 || count > MESSAGE_FLOWS_MAX) return undefined
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  return Uint32Array.from({ length: count * ENDED_WORDS }, (_, i) => view.getUint32(HEADER_BYTES + i * 4))
}

/** Request type by which a backend node reports flows that have ended. */
export const TOPIC_OVER: Topic<EndedFlows> = {
  name: 'over',
  questionBytes: HEADER_BYTES + MESSAGE_FLOWS_MAX * FLOW_BYTES,
  answerBytes: ACK_BYTES,
  read: decodeEnded,
}
