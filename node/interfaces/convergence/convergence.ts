/**
 * Decides whether the cluster is settled: every live node reports nothing pending (node-report.ts) and has received the
 * same gossip. Nodes respond at different times, and act on gossip in their next control loop round, so the result must
 * hold in two consecutive queries.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Member, Membership } from '../../../gossip/types.ts'
import { LOAD_SAMPLE_MS } from '../../base/constants.ts'
import { errnoOf } from '../../base/errors.ts'
import type { ConvergenceJson } from '../../base/schema/convergence-api.ts'
import type { Routes } from '../../host/servers.ts'
import { CLUSTER_QUERY_TIMEOUT_MS, failureText } from '../cluster-query/cluster-query.ts'
import { only } from '../cluster-query/routes.ts'
import { readNodeReport, SUBJECTS, TOPIC_CONVERGENCE, type NodeReport, type Subject } from './messages.ts'
import { isStartingOrExiting } from './node-report.ts'

const CONFIRM_MS = 1.5 * LOAD_SAMPLE_MS

const HASHED: Readonly<Record<Subject, string>> = {
  members: 'the live nodes',
  owners: 'the owners and roles',
  paths: "the nodes' addresses",
  health: 'the health states',
  tables: 'the cluster-wide settings',
}

export interface ConvergenceSources {
  membership: Pick<Membership, 'ask' | 'members'>
  /** Returns this node's report. */
  report: () => NodeReport
}

export function convergenceRoutes(sources: ConvergenceSources): Routes {
  return { '/v1/cluster/convergence': { get: (params) => (only(params), convergence(sources)) } }
}

async function convergence(sources: ConvergenceSources): Promise<ConvergenceJson> {
  const before = sources.report()
  const first = await query(sources, before)
  if (!first.settled) return first
  await sleep(CONFIRM_MS)
  const own = sources.report()
  const changes = differences(own, before, (what) => `${what} have just changed`)
  return query(sources, { ...own, pending: [...own.pending, ...changes] })
}

async function query({ membership }: ConvergenceSources, own: NodeReport): Promise<ConvergenceJson> {
  const members = membership.members()
  const self = members.find((member) => member.self)!
  const alive = members.filter((member) => member.self || member.status === 'alive')
  const pendingOn = async ({ record }: Member): Promise<NodeReport['pending']> => {
    if (record.id === self.record.id) return own.pending
    try {
      const bytes = await membership.ask(record.id, TOPIC_CONVERGENCE, new Uint8Array(), CLUSTER_QUERY_TIMEOUT_MS)
      const report = readNodeReport(bytes)
      if (report === undefined) return [{ about: 'members', why: 'invalid response' }]
      return [...report.pending, ...differences(report, own, (what) => `disagrees with ${self.record.name} on ${what}`)]
    } catch (error) {
      // A starting daemon has no handler yet. This node's own report lists it.
      if (errnoOf(error) === 'E_ASK_NO_HANDLER' && isStartingOrExiting(record)) return []
      return [{ about: 'members', why: failureText(error, CLUSTER_QUERY_TIMEOUT_MS) }]
    }
  }
  const results = await Promise.all(alive.map(pendingOn))
  const nodes = alive.map(({ record }) => record.name)
  const pending = results.flatMap((result, i) => result.map((one) => ({ node: nodes[i]!, ...one })))
  return { settled: pending.length === 0, nodes, unverified: [], pending }
}

/** Returns only the first difference, because different members make all other digests differ too. */
function differences(a: NodeReport, b: NodeReport, describe: (what: string) => string): NodeReport['pending'] {
  const about = SUBJECTS.find((subject) => a.digests[subject] !== b.digests[subject])
  return about === undefined ? [] : [{ about, why: describe(HASHED[about]) }]
}
