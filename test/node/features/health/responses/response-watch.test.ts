/** Learned checks of two nodes with IPv4 and IPv6, in virtual time. The simulated network has no IPv6. */
import { expect, it } from 'vitest'
import type { Membership } from '../../../../../gossip/types.ts'
import { simulatedFiles } from '../../../../../lab/world/host/files.ts'
import { Warnings } from '../../../../../node/base/warnings.ts'
import { checkedServices } from '../../../../../node/features/health/checks/checked-services.ts'
import { acceptResponses } from '../../../../../node/features/health/responses/accept.ts'
import { ResponseWatch } from '../../../../../node/features/health/responses/response-watch.ts'
import { type Cluster, inCluster } from '../../../../world/cluster.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { A, configWith, memberWith, servicesFrom } from '../../../state/services/fixtures.ts'

const SERVICE = '{ name: web, protocol: tcp, port: 80, check: { type: web, host: www.example.org } }'
const ADDRESSES = [A, '2001:db8::1']
const CHECK = {
  service: 'web',
  health: 'healthy',
  tested: true,
  sinceMs: 0,
  why: undefined,
  answer: '',
  isIgnored: false,
} as const

type Responders = ((question: Uint8Array) => Uint8Array | Promise<Uint8Array>)[]

/** Creates node 0 or 1. `check` checks both addresses, given their statuses. */
function nodeOf(c: Cluster, responders: Responders, number: number, isStopped: () => boolean) {
  const config = configWith(SERVICE)
  const members = c.names.map((name) => memberWith(name, servicesFrom(SERVICE)))
  const state = clusterStateOf({ members, services: config.services })
  const files = simulatedFiles(c.site.nodes[number]!)
  const membership: Pick<Membership, 'ask' | 'onAsk' | 'members'> = {
    members: () => members,
    ask: async (_id, _topic, question) => responders[1 - number]!(question),
    onAsk(topic, respond) {
      responders[number] = (question) => respond('h2', topic.read(question)!, AbortSignal.any([]), {} as never)
      return () => undefined
    },
  }
  const log = { info: () => undefined, warn: () => undefined }
  const stored = { files, stateDirectory: '/var/lib/dpr', log, warnings: new Warnings() }
  const watch = new ResponseWatch({ ...stored, membership, isStopped, clusterState: () => state, nowMs: () => c.nowMs })
  const service = checkedServices(files, config, state.services.table)[0]!
  const check = (statuses: number[]) => {
    const run = watch.judging(
      async (_, address) => ({ outcome: 'passed', response: { status: statuses[ADDRESSES.indexOf(address)]! } }),
      () => ADDRESSES.map((address) => ({ ...CHECK, address })),
    )
    return ADDRESSES.map((address) => run(service.check!, address, service, new AbortController().signal))
  }
  return { watch, check, accept: () => acceptResponses(membership, state.services.table.all, {}) }
}

/** @param isStopped whether the first node's containers are stopped */
function pairOf(c: Cluster, isStopped = () => false) {
  const responders: Responders = []
  const nodes = [nodeOf(c, responders, 0, isStopped), nodeOf(c, responders, 1, () => false)] as const
  const failingAfter = async (statuses: number[], rounds = 8): Promise<number[]> => {
    const results = await Promise.all(nodes.flatMap(({ check }, i) => check(statuses.slice(2 * i))))
    await c.pass(1_000)
    if (rounds > 1) return failingAfter(statuses, rounds - 1)
    return results.flatMap(({ outcome }, i) => (outcome === 'failed' ? i : []))
  }
  return { nodes, failingAfter }
}

const WITHOUT_DAEMONS = { nodes: 2, prepare: (c: Cluster) => c.site.nodes.map((node) => node.hold('daemon')) }

// The statuses are those of the first node's IPv4 and IPv6 address, and then those of the second node.
it.for<[string, number[], number[], number[]]>([
  ['only the changed family fails', [200, 200, 200, 200], [200, 404, 200, 200], [1]],
  ['IPv4 is no witness for IPv6', [200, 200, 200, 200], [200, 404, 200, 404], []],
  ['each node is a witness for one family', [200, 200, 200, 200], [404, 200, 200, 404], [0, 3]],
  ['a normal 404 on IPv6 excuses none on IPv4', [200, 404, 200, 404], [404, 404, 200, 404], [0]],
])('%s', { tags: 'long' }, ([, before, after, failing]) =>
  inCluster(WITHOUT_DAEMONS, async (c) => {
    const { failingAfter } = pairOf(c)
    expect([await failingAfter(before), await failingAfter(after)]).toEqual([[], failing])
  }),
)

it('the 404 of a stopped container is not learned, warned of or accepted', { tags: 'long' }, () =>
  inCluster(WITHOUT_DAEMONS, async (c) => {
    let isStopped = true
    const { nodes, failingAfter } = pairOf(c, () => isStopped)
    await failingAfter([404, 404, 404, 404])
    expect(nodes.map(({ watch }) => watch.normalOf('web', A))).toEqual([undefined, 'status 404'])
    isStopped = false
    await failingAfter([200, 200, 200, 200])
    isStopped = true
    expect(await failingAfter([404, 404, 200, 200])).toEqual([0, 1])
    expect([nodes[0].watch.conditions, (await nodes[1].accept()).accepted]).toEqual([[], []])
  }),
)
