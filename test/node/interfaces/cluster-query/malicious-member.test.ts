/** A malicious peer sends bad responses over real links while a client watches the cluster. */
import { afterEach, expect, it } from 'vitest'
import { linuxCompression } from '../../../../node/host/linux/compression.ts'
import { hostJson } from '../../../../node/interfaces/cluster-query/responder.ts'
import { encodeResponse, TOPIC_CLUSTER_QUERY } from '../../../../node/interfaces/cluster-query/messages.ts'
import { ClusterQuery } from '../../../../node/interfaces/cluster-query/cluster-query.ts'
import { ClusterWatch } from '../../../../node/interfaces/cluster-query/watch.ts'
import { Cleanups } from '../../../gossip/links/loopback-cluster.ts'
import { peer, status } from '../api/control-fixtures.ts'

const cleanups = new Cleanups()
afterEach(cleanups.undoAll)

const ROUNDS = 3
/** Processor time that asker and liar together may spend on a round, which lasts a second: the time between two probes. */
const ROUND_MS_MAX = 200

const BRACKETS = '['.repeat(4 * 1_048_576)
/** Longest answers that are taken. The liar always says that there are new events, and tells the same ones. */
const LONGEST = {
  host: JSON.stringify({
    ...hostJson(status(), [], { packets: 0, lastEvent: 1e9 }),
    announces: Array<string>(1_024).fill('10.1.0.101'),
    sent: Array.from({ length: 1_024 }, (_, i) => ({ to: 'n'.repeat(128), flows: i })),
    warnings: Array<string>(32).fill('w'.repeat(1_024)),
  }),
  events: JSON.stringify(
    Array.from({ length: 1_024 }, (_, i) => ({
      seq: i,
      at: 0,
      ageMs: i,
      type: 'started',
      member: null,
      address: null,
      epoch: null,
      why: `${i} ${'w'.repeat(600)}`,
    })),
  ),
}

async function checkCpuTime(answers: typeof LONGEST, isBelieved: boolean): Promise<void> {
  const [asker, maliciousNode] = await cleanups.startCluster(2)
  const packed = {
    host: await encodeResponse(linuxCompression, answers.host),
    events: await encodeResponse(linuxCompression, answers.events),
  }
  maliciousNode!.membership.onAsk(TOPIC_CLUSTER_QUERY, (_from, { about }) =>
    about === 'events' ? packed.events : packed.host,
  )
  const now = () => performance.now()
  const clusterQuery = new ClusterQuery({
    compression: linuxCompression,
    // A busy machine must not make a response late.
    membership: { ask: (id, topic, request) => asker!.membership.ask(id, topic, request, 60_000) },
    peers: () => [peer('liar', { id: maliciousNode!.membership.id })],
    status: () => status(),
    now,
    wall: Date.now,
  })
  const stop = new AbortController()
  cleanups.add(() => stop.abort())
  const rounds = new ClusterWatch({ clusterQuery, now }).follow(stop.signal)
  // A suspended generator ignores the signal, and would keep the watch polling during later test files.
  cleanups.add(() => rounds.return())
  const first = await rounds.next()
  expect(first.value!.cluster.hosts[0]!.own !== null).toBe(isBelieved)
  expect(first.value!.events!.length > 0).toBe(isBelieved)
  const before = process.threadCpuUsage()
  for (let i = 0; i < ROUNDS; i++) expect((await rounds.next()).done).toBe(false)
  const { user, system } = process.threadCpuUsage(before)
  expect((user + system) / 1_000 / ROUNDS).toBeLessThan(ROUND_MS_MAX)
}

it("the largest allowed response does not delay the requester's probes", () => checkCpuTime(LONGEST, true))

it("four megabytes of brackets do not delay the requester's probes", { tags: 'long' }, () =>
  checkCpuTime({ host: BRACKETS, events: BRACKETS }, false),
)
