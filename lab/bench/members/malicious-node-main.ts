/**
 * A malicious node on a lab host. It has the cluster key and joins normally, but also sends abusive requests, responses
 * and gossip. It is controlled over IPC and stopped by a kill.
 *
 * A history is a seeded attack sequence that lasts a few tenths of a second. The node sends the most expensive requests
 * allowed, sends invalid requests, mutates its responses, and gossips false information. Peers sometimes disconnect the
 * node, and it then reconnects.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { lanConfig } from '../../../gossip/config.ts'
import { RPC_BYTES_MAX, decodeRpc, encodeRpc } from '../../../gossip/links/rpc-codec.ts'
import { Libp2pNetwork } from '../../../gossip/links/libp2p-network.ts'
import { createSigner, generateIdentity, parseIdentity, verifySignature } from '../../../gossip/members/identity.ts'
import { decodeMessage } from '../../../gossip/members/messages.ts'
import { realClock, type NetworkHandlers, type PeerConnection } from '../../../gossip/network.ts'
import { Peer } from '../../../gossip/peer.ts'
import { isExposed, forgeMessage, type MaliciousNode } from '../../harness/forged-messages.ts'
import { below, BYTE_MUTATIONS, pick } from '../../harness/mutations.ts'
import { topicExamples, type TopicExamples } from '../../harness/topic-examples.ts'
import { recordOf } from '../../simulate/identities.ts'
import { randomStream, type Random } from '../../simulate/random.ts'
import type { FromMaliciousNode, ToMaliciousNode } from './malicious-node.ts'

const CORPUS_MAX = 256
const INVENTED = 8
/** Longest history, and longest pause between two acts of one. */
const HISTORY_MS_MAX = 300
const PAUSE_MS_MAX = 10
const LINK_POLL_MS = 50
/** Maximum wait for readmission after all peers have disconnected the malicious node. */
const LINK_MS_MAX = 15_000
/** Sampling rate for false messages that get the malicious node disconnected for ten seconds. */
const EXPOSED_SHARE = 0.01
/** Share of answers that are changed, while a history does that. */
const CHANGED_SHARE = 0.5
const MUTATIONS = Object.values(BYTE_MUTATIONS)

type Act = (link: PeerConnection, random: Random) => void

class LyingMember {
  readonly #links = new Set<PeerConnection>()
  readonly #corpus: Uint8Array[] = []
  readonly #topics: readonly TopicExamples[]
  readonly #maliciousNode: Omit<MaliciousNode, 'nowMs'>
  readonly #random: Random
  #seq = 0
  #said = 0
  #isChangingAnswers = false

  private constructor(topics: readonly TopicExamples[], maliciousNode: Omit<MaliciousNode, 'nowMs'>, random: Random) {
    this.#topics = topics
    this.#maliciousNode = maliciousNode
    this.#random = random
  }

  static async start(order: Extract<ToMaliciousNode, { type: 'start' }>): Promise<LyingMember> {
    const { clusterKey, address, port, seeds, published, seed } = order
    const privateKey = await generateIdentity()
    const config = lanConfig()
    const network = await Libp2pNetwork.create({
      privateKey: parseIdentity(privateKey).privateKey,
      clusterKeys: [Buffer.from(clusterKey)],
      listen: { address, port },
      connectionsMax: config.connectionsMax,
      handshakeMs: config.handshakeTimeoutMs,
      frameBytesMax: config.frameBytesMax,
    })
    const random = randomStream(seed, 'liar')
    const invented = await Promise.all(
      Array.from({ length: INVENTED }, async () => createSigner(await generateIdentity())),
    )
    const own = createSigner(privateKey)
    const ids = [own.id, ...invented.map(({ id }) => id)]
    const topics = topicExamples(published)
    const member = new LyingMember(topics, { own, invented, ids }, random)
    const peer = new Peer({
      core: {
        config,
        signer: own,
        verify: verifySignature,
        record: recordOf(0, 1, { name: 'liar', gossipAddress: address, gossipPort: port, accepts: [published] }),
        software: 'bench',
        incarnation: Math.floor(Date.now() / 1_000),
        random,
      },
      network,
      clock: realClock(),
      seeds,
      onEvent: (event) => {
        if (event.type === 'joined') ids.push(event.member.record.id)
      },
    })
    for (const { topic, answers } of topics) {
      peer.serve(topic.name, (_from, _question, reply) => reply({ ok: true, content: pick(random, answers) }))
    }
    await network.start(member.#listening(peer.handlers))
    const dial = network.dial.bind(network)
    network.dial = (to, timeoutMs, done, progress) =>
      dial(
        to,
        timeoutMs,
        (outcome) => {
          if (outcome.ok) member.#tap(outcome.connection)
          done(outcome)
        },
        progress,
      )
    peer.begin()
    return member
  }

  #listening(handlers: NetworkHandlers): NetworkHandlers {
    return {
      opened: (connection) => {
        this.#tap(connection)
        handlers.opened(connection)
      },
      closed: (connection) => {
        this.#links.delete(connection)
        handlers.closed(connection)
      },
      frame: (connection, lane, frame) => {
        if (lane !== 'ask') this.#corpus[below(this.#random, CORPUS_MAX)] = Uint8Array.from(frame)
        handlers.frame(connection, lane, frame)
      },
      unsupported: (connection, lane) => handlers.unsupported(connection, lane),
      unknownPeer: (address, reason) => handlers.unknownPeer(address, reason),
    }
  }

  /** Adds a link. Of the answers that leave by it, a part is changed before. */
  #tap(connection: PeerConnection): void {
    this.#links.add(connection)
    const send = connection.send.bind(connection)
    connection.send = (lane, frame) => {
      const verdict = lane === 'ask' && this.#isChangingAnswers ? decodeRpc(frame) : undefined
      if (verdict?.ok !== true || verdict.message.kind !== 'answer' || this.#random() > CHANGED_SHARE) {
        return send(lane, frame)
      }
      return send(lane, encodeRpc({ ...verdict.message, content: this.#changed(verdict.message.content) }))
    }
  }

  async live(seed: number): Promise<number> {
    const random = randomStream(seed, 'history')
    const acts = [this.#askDearly, this.#askDearly, this.#askNonsense, this.#spreadLies].slice(below(random, 3))
    this.#isChangingAnswers = random() < 0.5
    this.#said = 0
    const sinceMs = performance.now()
    while (this.#links.size === 0 && performance.now() < sinceMs + LINK_MS_MAX) await sleep(LINK_POLL_MS)
    const untilMs = performance.now() + below(random, HISTORY_MS_MAX)
    const pauseMs = below(random, PAUSE_MS_MAX)
    do {
      const links = [...this.#links]
      if (links.length > 0) pick(random, acts).call(this, pick(random, links), random)
      await sleep(pauseMs)
    } while (performance.now() < untilMs)
    return this.#said
  }

  readonly #askDearly: Act = (link, random) => {
    const { topic, questions } = pick(random, this.#topics)
    this.#ask(link, topic.name, pick(random, questions))
  }

  readonly #askNonsense: Act = (link, random) => {
    const { topic, questions } = pick(random, this.#topics)
    const question = this.#changed(pick(random, questions))
    // Longer requests would get the malicious node disconnected every time.
    this.#ask(link, topic.name, random() < 0.01 ? question : question.subarray(0, topic.questionBytes))
  }

  readonly #spreadLies: Act = (link, random) => {
    const heard = this.#corpus.filter((frame) => frame !== undefined)
    if (heard.length === 0) return
    const [one, other] = [decodeMessage(pick(random, heard)), decodeMessage(pick(random, heard))]
    if (!one.ok || !other.ok) return
    const frame = forgeMessage(one.message, other.message, { ...this.#maliciousNode, nowMs: performance.now() }, random)
    if (frame === undefined || (isExposed(frame) && random() > EXPOSED_SHARE)) return
    link.send(random() < 0.5 ? 'probe' : 'bulk', frame)
    this.#said++
  }

  #ask(link: PeerConnection, topic: string, content: Uint8Array): void {
    this.#seq = (this.#seq + 1) >>> 0
    // The number is far from those of the peer's own questions.
    const seq = (this.#seq + 2 ** 31) >>> 0
    link.send('ask', encodeRpc({ kind: 'question', seq, timeoutMs: 2_000, topic, content }))
    this.#said++
  }

  #changed(content: Uint8Array): Uint8Array {
    const original = content.length === 0 ? Uint8Array.of(0) : content
    return pick(this.#random, MUTATIONS)(original, this.#random, [original]).subarray(0, RPC_BYTES_MAX)
  }
}

let member: LyingMember | undefined

async function obey(order: ToMaliciousNode): Promise<FromMaliciousNode> {
  if (order.type === 'start') {
    member = await LyingMember.start(order)
    return { type: 'started' }
  }
  let said = 0
  for (let seed = order.from; seed < order.from + order.count; seed++) said += await member!.live(seed)
  return { type: 'lived', said }
}

process.on('message', (order: ToMaliciousNode) => {
  obey(order).then(
    (answer) => process.send!(answer),
    (error: unknown) => {
      console.error(error)
      process.exit(1)
    },
  )
})
