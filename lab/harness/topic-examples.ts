/** Valid encoded requests and responses for each RPC topic, as input for mutation. */
import { packValue } from '../../gossip/members/bounded-msgpack.ts'
import type { Topic } from '../../gossip/topic.ts'
import { TOPIC_RELEASE } from '../../node/features/ownership/vips/failover-runner.ts'
import {
  encodeEnded,
  encodePage,
  encodePullRequest,
  type HandedFlow,
  TOPIC_LATE,
  TOPIC_OVER,
  TOPIC_PULL,
  TOPIC_SESSIONS,
} from '../../node/features/flows/sync/flow-messages.ts'
import { encodeFlows, TOPIC_WHO } from '../../node/features/flows/sync/flow-lookup.ts'
import { TOPIC_POLICY } from '../../node/features/members/cluster-policy.ts'
import { TOPIC_REACH } from '../../node/features/members/reached-at.ts'
import * as clusterQuery from '../../node/interfaces/cluster-query/messages.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'

export interface TopicExamples {
  readonly topic: Topic<unknown>
  readonly questions: readonly Uint8Array[]
  readonly answers: readonly Uint8Array[]
}

const CLIENT = parseIpv4('10.9.0.9')
const FLOW: HandedFlow = { client: CLIENT, clientPort: 40_000, servicePort: 80, state: 1 }

/** @param published an address of the cluster, which the questions are about */
export function topicExamples(vip: string): TopicExamples[] {
  const address = parseIpv4(vip)
  const pages = [
    encodePage({ word: 'ends', address, list: 1, next: 2, flows: [FLOW, { ...FLOW, servicePort: 443 }] }),
    encodePage({ word: 'rewritten', address, list: 1, next: 2, flows: [{ ...FLOW, destination: 'b' }] }),
  ]
  return [
    {
      topic: TOPIC_PULL,
      questions: [
        encodePullRequest({ address, epoch: 3, rewritten: true, udpSessions: 'too', list: 0, page: 0 }),
        encodePullRequest({ address, epoch: 3, rewritten: false, udpSessions: 'none', list: 1, page: 2 }),
      ],
      answers: pages,
    },
    { topic: TOPIC_SESSIONS, questions: pages, answers: [new Uint8Array()] },
    { topic: TOPIC_LATE, questions: pages, answers: [new Uint8Array()] },
    {
      topic: TOPIC_WHO,
      questions: [0, 1].map((flags) => encodeFlows(new Uint32Array([CLIENT, address, 80, CLIENT, address, 81]), flags)),
      answers: [Uint8Array.of(1, 0, 0, 0, 1, 1), Uint8Array.of(1, 0, 0, 0, 1, 1, 0, 0, 0, 7, 0, 0, 0, 8)],
    },
    {
      topic: TOPIC_OVER,
      questions: [encodeEnded(new Uint32Array([CLIENT, address, 80, 7, CLIENT, address, 81, 0]))],
      answers: [new Uint8Array()],
    },
    {
      topic: TOPIC_CLUSTER_QUERY,
      questions: [
        clusterQuery.encodeClusterQueryRequest('host', {}),
        clusterQuery.encodeClusterQueryRequest('events', { after: '0', latest: '1000' }),
        clusterQuery.encodeClusterQueryRequest('flows', { limit: '1000', sort: 'seen' }),
        clusterQuery.encodeClusterQueryRequest('flows', { client: '10.9.0.0/16', limit: '1000' }),
        clusterQuery.encodeClusterQueryRequest('history', {}),
        clusterQuery.encodeClusterQueryRequest('trace', { client: '10.9.0.9:40000', published: `${vip}:80` }),
      ],
      answers: [Buffer.from('{}'), Buffer.from('[]')],
    },
    {
      topic: TOPIC_RELEASE,
      questions: [packValue({ address: vip, epoch: 4 })],
      answers: [packValue({ stopped: true }), packValue({ stopped: false, why: 'so' })],
    },
    {
      topic: TOPIC_POLICY,
      questions: [new Uint8Array()],
      answers: [Buffer.from(JSON.stringify({ version: 3, writer: null, inForce: true }))],
    },
    {
      topic: TOPIC_REACH,
      questions: [new Uint8Array()],
      answers: [Buffer.from(JSON.stringify({ address: '203.0.113.1', answers: true }))],
    },
  ]
}

const { TOPIC_CLUSTER_QUERY } = clusterQuery
