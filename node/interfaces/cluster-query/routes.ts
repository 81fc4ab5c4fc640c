/** Control API routes under /v1/cluster, which query all nodes. */
import { Readable } from 'node:stream'
import type { Routes, QueryParams } from '../../host/servers.ts'
import { NodeError } from '../../base/errors.ts'
import { readWhole } from './messages.ts'
import type { ClusterQuery } from './cluster-query.ts'
import type { ClusterWatch } from './watch.ts'
import { withConditions } from '../status/cluster-conditions.ts'
import { clusterEvidence } from '../display/cluster-evidence.ts'

const NDJSON = 'application/x-ndjson'

export function clusterQueryRoutes(clusterQuery: ClusterQuery, watch: ClusterWatch): Routes {
  return {
    '/v1/cluster/status': {
      get(params) {
        only(params)
        return clusterQuery.status().then((cluster) => ({
          ...withConditions(cluster),
          evidence: clusterEvidence(cluster).evidence,
        }))
      },
    },
    '/v1/cluster/events': {
      get(params, reply) {
        const { within, follow } = only(params, 'within', 'follow')
        const withinMs = readWhole(params, 'within')
        if (follow !== undefined && follow !== 'true') {
          throw new NodeError('E_USAGE', `follow is ${JSON.stringify(follow)}`, { remedy: 'use follow=true' })
        }
        if (follow === undefined) return clusterQuery.events({ within })
        reply.type(NDJSON)
        return lines((signal) => watch.followEvents(signal, withinMs))
      },
    },
    '/v1/cluster/flows': { get: (params) => clusterQuery.flows(params) },
    '/v1/cluster/history': {
      get(params) {
        const { host, of } = only(params, 'host', 'of')
        if (of === undefined) return clusterQuery.history(host)
        if (of === 'all' && host === undefined) return clusterQuery.wholeHistory()
        throw new NodeError('E_USAGE', `of is ${JSON.stringify(of)}`, {
          remedy: 'set the parameter "of" to "all", or use the parameter "host" instead',
        })
      },
    },
    '/v1/cluster/trace': { get: (params) => clusterQuery.trace(params) },
    '/v1/cluster/live': {
      get(params, reply) {
        only(params)
        reply.type(NDJSON)
        return lines((signal) => watch.follow(signal))
      },
    },
  }
}

/** Cache of serialized values, because many clients may be watching the same cluster state. */
const texts = new WeakMap<object, string>()

function jsonOf(value: object): string {
  return texts.getOrInsertComputed(value, () => JSON.stringify(value))
}

/** @throws NodeError E_USAGE */
export function only(params: QueryParams, ...known: readonly string[]): QueryParams {
  const unknown = Object.keys(params).find((name) => !known.includes(name))
  if (unknown === undefined) return params
  const remedy = known.length === 0 ? 'this route takes no parameters' : `valid parameters: ${known.join(', ')}`
  throw new NodeError('E_USAGE', `unknown parameter ${unknown}`, { remedy })
}

/**
 * Streams one line per value, or per element if the value is an array. An empty array produces a blank keepalive line.
 * The stream ends when the client disconnects.
 * @param put wraps one JSON value for the response
 */
export function lines(
  follow: (signal: AbortSignal) => AsyncGenerator<object, void>,
  put = (json: string): string => `${json}\n`,
): Readable {
  const stop = new AbortController()
  const values = follow(stop.signal)
  const text = async function* (): AsyncGenerator<string, void> {
    for await (const value of values) {
      const each: object[] = Array.isArray(value) ? value : [value]
      yield each.map((one) => put(jsonOf(one))).join('') || '\n'
    }
  }
  return Readable.from(text(), { highWaterMark: 1 }).once('close', () => stop.abort())
}
