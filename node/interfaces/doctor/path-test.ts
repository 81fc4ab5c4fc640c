/**
 * The path test of `dpr doctor --cluster`. The node on which the command runs takes all nodes through three steps:
 *
 *   1. prepare   find the nodes that can take part, and pair them
 *   2. send      each node sends test probes to its peers
 *   3. collect   each node reports which probes have arrived
 *
 * Results return over gossip connections instead of as probe replies, so a lost probe identifies the failed direction.
 * A run leaves nothing to undo, so it simply finishes if the command is interrupted.
 */
import { hash } from 'node:crypto'
import { z } from 'zod'
import type { Membership } from '../../../gossip/types.ts'
import type { Routes } from '../../host/servers.ts'
import { parseBody } from '../api/routes.ts'
import { failureText } from '../cluster-query/cluster-query.ts'
import { PATH_TEST_MS_MAX } from '../../base/schema/cluster-api.ts'
import type { PeerJson } from '../../base/schema/control-api.ts'
import { pathFindings, type PathTestResult } from './path-findings.ts'
import { PEERS_MAX, readPathTestResponse, TOPIC_PATH_TEST, type Responses, type Step } from './path-test-messages.ts'

const TIMEOUTS_MS: Readonly<Record<Step, number>> = { prepare: 5_000, send: 8_000, collect: 6_000 }
const REASON_CHARACTERS_MAX = 120

type Node = Pick<PeerJson, 'id' | 'name' | 'status'>

export interface PathTestSources {
  membership: Pick<Membership, 'id' | 'ask'>
  /** All nodes, including this one. */
  peers: () => Node[]
  /** Returns a random 32-bit number. */
  newRun: () => number
}

export function pathTestRoutes(sources: PathTestSources): Routes {
  return {
    '/v1/cluster/doctor': {
      postMsMax: PATH_TEST_MS_MAX,
      async post(body) {
        parseBody(z.strictObject({}), body)
        return pathFindings(await testPaths(sources))
      },
    },
  }
}

async function testPaths({ membership, peers, newRun }: PathTestSources): Promise<PathTestResult> {
  const run = newRun()
  const nodes = peers()
  const result: PathTestResult = { nodes: nodes.length, leftOut: 0, directions: [], untested: [] }
  const skip = (what: string, why: string): undefined => void result.untested.push({ what, why })

  const ask = async <Name extends Step>(node: Node, step: Name, others: readonly Node[] = []) => {
    const what = { prepare: node.name, send: `probes from ${node.name}`, collect: `probes to ${node.name}` }[step]
    if (node.status === 'dead') return skip(what, 'no gossip from the node; dpr status --cluster says what to check')
    if (node.status === 'left') return skip(what, 'the node is stopped')
    const request = Buffer.from(JSON.stringify({ step, run, peers: others.map(({ id }) => id) }))
    try {
      const bytes = await membership.ask(node.id, TOPIC_PATH_TEST, request, TIMEOUTS_MS[step])
      return readPathTestResponse(step, bytes) ?? skip(what, 'invalid response')
    } catch (error) {
      return skip(what, failureText(error, TIMEOUTS_MS[step]).slice(0, REASON_CHARACTERS_MAX))
    }
  }
  const askAll = async <Name extends Step>(step: Name, pairs: ReadonlyMap<Node, readonly Node[]>) => {
    const responses = new Map<Node, Responses[Name] | undefined>()
    await Promise.all([...pairs].map(async ([node, others]) => responses.set(node, await ask(node, step, others))))
    return responses
  }

  const prepared = await askAll('prepare', new Map(nodes.map((node) => [node, []])))
  const ready = nodes.filter((node) => prepared.get(node) !== undefined)
  if (ready.length < 2) return result
  const pairs = pairUp(ready, membership.id)
  result.leftOut = (ready.length * Math.max(0, ready.length - 1 - PEERS_MAX)) / 2
  const sends = await askAll('send', pairs)
  const collected = await askAll('collect', pairs)
  for (const [to, senders] of pairs) {
    const received = collected.get(to)
    if (received === undefined) continue
    if (received.startedMs !== prepared.get(to)!.startedMs) {
      skip(`probes to ${to.name}`, 'the daemon restarted during the test')
      continue
    }
    for (const [i, from] of senders.entries()) {
      const response = sends.get(from)
      if (response === undefined) continue
      const [sent, arrivals = null] = [response.sent[pairs.get(from)!.indexOf(to)], received.arrivals[i]]
      if (sent?.probes.length && arrivals !== null)
        result.directions.push({ from: from.name, to: to.name, ...sent, arrivals })
      else skip(`${from.name} → ${to.name}`, 'the nodes have no common forwarding mode or service address')
    }
  }
  return result
}

/**
 * Returns each node's peers: its nearest neighbors in a ring, which are all other nodes in a small cluster. The order
 * of the ring depends on `seed`, so a repeated run tests the same pairs, and a run on another node tests others.
 */
function pairUp(nodes: readonly Node[], seed: string): Map<Node, Node[]> {
  const keys = new Map(nodes.map((node) => [node, hash('sha256', `${seed} ${node.id}`)]))
  const ring = nodes.toSorted((a, b) => (keys.get(a)! < keys.get(b)! ? -1 : 1))
  const steps = Array.from({ length: Math.min(PEERS_MAX / 2, ring.length - 1) }, (_, i) => i + 1)
  return new Map(
    ring.map((node, at) => [
      node,
      [...new Set(steps.flatMap((step) => [ring[(at + step) % ring.length]!, ring.at(at - step)!]))],
    ]),
  )
}
