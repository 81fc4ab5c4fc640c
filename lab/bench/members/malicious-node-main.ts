/**
 * A malicious node on a lab host. It has the cluster key and joins normally, but also sends abusive requests, responses
 * and gossip. Started by malicious-node.ts.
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
import { serve } from '../child.ts'
import { GOSSIP_PORT } from '../../spec.ts'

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

const links = new Set<PeerConnection>()
/** Gossip frames that the node has received. */
const corpus: Uint8Array[] = []
let topics: readonly TopicExamples[]
let identities: Omit<MaliciousNode, 'nowMs'>
/** Random numbers for everything outside the attack sequences. */
const chance = randomStream(1, 'malicious')
let requests = 0
let messages = 0
let isMutatingResponses = false

/** Joins the cluster. @param vip one of the cluster's VIPs */
async function start(clusterKey: string, address: string, seeds: readonly string[], vip: string): Promise<void> {
  const privateKey = await generateIdentity()
  const config = lanConfig()
  const network = await Libp2pNetwork.create({
    privateKey: parseIdentity(privateKey).privateKey,
    clusterKeys: [Buffer.from(clusterKey)],
    listen: { address, port: GOSSIP_PORT },
    connectionsMax: config.connectionsMax,
    handshakeMs: config.handshakeTimeoutMs,
    frameBytesMax: config.frameBytesMax,
  })
  const own = createSigner(privateKey)
  const invented = (await Promise.all(Array.from({ length: INVENTED }, () => generateIdentity()))).map(createSigner)
  const ids = [own, ...invented].map(({ id }) => id)
  const record = recordOf(0, 1, { name: 'malicious', gossipAddress: address, gossipPort: GOSSIP_PORT, accepts: [vip] })
  const incarnation = Math.floor(Date.now() / 1_000)
  identities = { own, invented, ids }
  topics = topicExamples(vip)
  const peer = new Peer({
    core: { config, signer: own, verify: verifySignature, record, software: 'bench', incarnation, random: chance },
    network,
    clock: realClock(),
    seeds,
    onEvent: (event) => {
      if (event.type === 'joined') ids.push(event.member.record.id)
    },
  })
  for (const { topic, answers } of topics) {
    peer.serve(topic.name, (_from, _question, reply) => reply({ ok: true, content: pick(chance, answers) }))
  }
  await network.start(intercepting(peer.handlers))
  const dial = network.dial.bind(network)
  network.dial = (to, timeoutMs, done, progress) => {
    const tapAndContinue: typeof done = (outcome) => {
      if (outcome.ok) tap(outcome.connection)
      done(outcome)
    }
    return dial(to, timeoutMs, tapAndContinue, progress)
  }
  peer.begin()
}

function intercepting(handlers: NetworkHandlers): NetworkHandlers {
  return {
    opened: (connection) => {
      tap(connection)
      handlers.opened(connection)
    },
    closed: (connection) => {
      links.delete(connection)
      handlers.closed(connection)
    },
    frame: (connection, channel, frame) => {
      if (channel !== 'ask') corpus[below(chance, CORPUS_MAX)] = Uint8Array.from(frame)
      handlers.frame(connection, channel, frame)
    },
    unknownPeer: (address, reason) => handlers.unknownPeer(address, reason),
  }
}

/** Registers a link, and mutates a share of the responses that are sent on it. */
function tap(connection: PeerConnection): void {
  links.add(connection)
  const send = connection.send.bind(connection)
  connection.send = (channel, frame) => {
    const rpc = channel === 'ask' && isMutatingResponses ? decodeRpc(frame) : undefined
    if (rpc?.ok !== true || rpc.message.kind !== 'answer' || chance() > CHANGED_SHARE) return send(channel, frame)
    return send(channel, encodeRpc({ ...rpc.message, content: mutated(rpc.message.content) }))
  }
}

/** Runs one attack sequence. @returns the number of messages sent */
async function attack(seed: number): Promise<number> {
  const random = randomStream(seed, 'history')
  const acts = [sendExpensiveRequest, sendExpensiveRequest, sendInvalidRequest, forgeGossip].slice(below(random, 3))
  isMutatingResponses = random() < 0.5
  messages = 0
  const sinceMs = performance.now()
  while (links.size === 0 && performance.now() < sinceMs + LINK_MS_MAX) await sleep(LINK_POLL_MS)
  const untilMs = performance.now() + below(random, HISTORY_MS_MAX)
  const pauseMs = below(random, PAUSE_MS_MAX)
  do {
    if (links.size > 0) pick(random, acts)(pick(random, [...links]), random)
    await sleep(pauseMs)
  } while (performance.now() < untilMs)
  return messages
}

function sendExpensiveRequest(link: PeerConnection, random: Random): void {
  const { topic, questions } = pick(random, topics)
  sendRequest(link, topic.name, pick(random, questions))
}

function sendInvalidRequest(link: PeerConnection, random: Random): void {
  const { topic, questions } = pick(random, topics)
  const content = mutated(pick(random, questions))
  // Longer requests would get the malicious node disconnected every time.
  sendRequest(link, topic.name, random() < 0.01 ? content : content.subarray(0, topic.requestBytes))
}

function forgeGossip(link: PeerConnection, random: Random): void {
  const received = corpus.filter((frame) => frame !== undefined)
  if (received.length === 0) return
  const [one, other] = [decodeMessage(pick(random, received)), decodeMessage(pick(random, received))]
  if (!one.ok || !other.ok) return
  const frame = forgeMessage(one.message, other.message, { ...identities, nowMs: performance.now() }, random)
  if (frame === undefined || (isExposed(frame) && random() > EXPOSED_SHARE)) return
  link.send(random() < 0.5 ? 'probe' : 'bulk', frame)
  messages++
}

function sendRequest(link: PeerConnection, topic: string, content: Uint8Array): void {
  // The sequence number is far from those of the node's regular requests.
  link.send('ask', encodeRpc({ kind: 'question', seq: 2 ** 31 + ++requests, timeoutMs: 2_000, topic, content }))
  messages++
}

function mutated(content: Uint8Array): Uint8Array {
  const original = content.length === 0 ? Uint8Array.of(0) : content
  return pick(chance, MUTATIONS)(original, chance, [original]).subarray(0, RPC_BYTES_MAX)
}

export type MaliciousProcess = { start: typeof start; attack: typeof attack }
serve({ start, attack })
