/** Fake RPC between nodes: handlers in this process, and canned responses for peers. */
import { GossipError } from '../../gossip/errors.ts'
import { NO_CPU_ACCOUNT, type Topic } from '../../gossip/topic.ts'
import type { RpcHandler } from '../../gossip/types.ts'

/** Handler of questions as they came, in bytes. */
export type BytesHandler = (from: string, question: Uint8Array) => Uint8Array | Promise<Uint8Array>

/** Reads a question for its handler, as gossip does. The asker never gives up waiting. */
export function reading<Question>(
  { read }: Pick<Topic<Question>, 'read'>,
  handler: RpcHandler<Question>,
  signal = new AbortController().signal,
): BytesHandler {
  return async (from, bytes) => {
    const question = read(bytes)
    if (question === undefined) throw new Error('its version does not know this question')
    return handler(from, question, signal, NO_CPU_ACCOUNT)
  }
}

export class FakeAsks {
  /** Questions that were asked of others, in order. */
  readonly asked: { to: string; topic: string; question: Uint8Array }[] = []
  readonly #own = new Map<string, BytesHandler>()
  readonly #others = new Map<string, BytesHandler>()
  readonly #ownId: string

  constructor(ownId: string) {
    this.#ownId = ownId
  }

  /** Lets the member `id` answer questions about this topic from now on; nobody else does. */
  prepare(id: string, topic: string, handler: BytesHandler): void {
    this.#others.set(`${id} ${topic}`, handler)
  }

  /** Asks this node, as if the member `from` did. */
  async ask(from: string, topic: string, question: Uint8Array): Promise<Uint8Array> {
    return answered(this.#own.get(topic), from, question)
  }

  async askOf(to: string, topic: string, question: Uint8Array): Promise<Uint8Array> {
    this.asked.push({ to, topic, question })
    const handler = to === this.#ownId ? this.#own.get(topic) : this.#others.get(`${to} ${topic}`)
    return answered(handler, this.#ownId, question)
  }

  serve(topic: string, handler: BytesHandler): () => void {
    this.#own.set(topic, handler)
    return () => this.#own.delete(topic)
  }
}

async function answered(handler: BytesHandler | undefined, from: string, question: Uint8Array): Promise<Uint8Array> {
  if (handler === undefined) throw new GossipError('E_ASK_NO_HANDLER', 'nobody prepared an answer', 'prepare() one')
  return handler(from, new Uint8Array(question))
}
