/** Fake cluster state of any size, and a Unix socket that serves it like a daemon. */
import { createServer, type Server, type ServerResponse } from 'node:http'
import type {
  ClusterFlowsJson,
  ClusterHostJson,
  ClusterTraceJson,
  MergedEventJson,
  HistoryJson,
  LiveJson,
} from '../../../node/base/schema/cluster-api.ts'
import type { RequestsJson } from '../../../node/base/schema/control-api.ts'
import { hostJson } from '../../../node/interfaces/cluster-query/responder.ts'
import { peer, requests, status, WEB } from '../../node/interfaces/api/control-fixtures.ts'
import { withConditions } from '../../../node/interfaces/status/cluster-conditions.ts'

export const AT = new Date(2026, 10, 23, 3, 12, 7).getTime()

export function host(at: number, change: Partial<ClusterHostJson> = {}): ClusterHostJson {
  const name = `h${at}`
  const load = (at % 10) / 10
  return {
    ...peer(name, { self: at === 1, load, address: `10.1.${at >> 8}.${at & 255}` }),
    own: {
      ...hostJson(status(), [], { packets: 1_000, lastEvent: 3 }),
      announces: [`10.2.${at >> 8}.${at & 255}`],
      activeFlows: at * 10,
      sent: [],
      warnings: [],
    },
    silent: null,
    perSecond: { local: at, redirected: 1, received: 2, packets: at * 100, dropped: 0 },
    ...change,
  }
}

/** A node with load source `requests`, as another such node sees it. */
export function requestHost(
  at: number,
  figures: Partial<RequestsJson> = {},
  change: Partial<ClusterHostJson> = {},
): ClusterHostJson {
  const base = host(at)
  const own = requests(figures)
  const { inFlight, perSecond, meanMs, capacity } = own
  return {
    ...base,
    requests: { inFlight, perSecond, meanMs, capacity },
    measuresRequests: true,
    own: { ...base.own!, loadSource: 'requests', requests: own },
    ...change,
  }
}

export function happening(change: Partial<MergedEventJson> = {}): MergedEventJson {
  return {
    seq: 1,
    at: AT - 60_000,
    ageMs: 60_000,
    type: 'member-dead',
    member: 'h4',
    address: null,
    epoch: null,
    why: 'no answer to three members',
    host: 'h1',
    also: ['h2'],
    ...change,
  }
}

export function live(hosts: readonly ClusterHostJson[], events: MergedEventJson[] = [happening()]): LiveJson {
  const addresses = hosts.map(({ name, own }) => ({
    address: own?.announces[0] ?? '10.2.9.9',
    homes: [name],
    announcer: name,
    here: false,
    epoch: 1,
    forMs: 1_000,
    why: 'its home',
  }))
  return {
    cluster: withConditions({
      by: 'h1',
      at: AT,
      policy: 'above-average',
      clusterLoad: 0.5,
      addresses,
      services: [WEB],
      hosts: [...hosts],
    }),
    events,
  }
}

export const history: HistoryJson = {
  host: 'h3',
  stepMs: 60_000,
  ageMs: 1_000,
  load: [0.1, null, 0.5, 1],
  clusterLoad: [0.1, null, 0.5, 0.5],
  activeFlows: [1, null, 5, 10],
  rates: { local: [], redirected: [], received: [], packets: [], dropped: [] },
}

export const flows: ClusterFlowsJson = {
  flows: [
    {
      host: 'h1',
      active: true,
      protocol: 'tcp',
      client: '10.9.0.9:40000',
      published: '10.2.0.1:80',
      state: 'established',
      to: 'h3',
      here: false,
      mode: 'mac',
      held: false,
      seenMs: 120,
      ageMs: 3_000,
    },
  ],
  matched: 1,
  active: 1,
  shown: 1,
  silent: [],
}

export const trace: ClusterTraceJson = {
  host: 'h1',
  facts: [['packet', 'forwarded to h3 by mac: matches a flow entry']],
}

export interface FakeDaemon {
  /** Requests that came, as `POST /v1/drain`. */
  asked: string[]
  tell(live: LiveJson): void
  close(): Promise<void>
}

/** Starts a daemon's socket. @param first what whoever begins to look is told at once, and again a moment later */
export async function fakeDaemon(socketPath: string, first: LiveJson): Promise<FakeDaemon> {
  const asked: string[] = []
  const watchers = new Set<ServerResponse>()
  let latest = first
  const ANSWERS: Readonly<Record<string, unknown>> = {
    '/v1/cluster/history': history,
    '/v1/cluster/flows': flows,
    '/v1/cluster/trace': trace,
    '/v1/drain': { draining: true, local: 12, redirected: 3, announces: [], untaken: [], takers: ['h2'] },
  }
  const server: Server = createServer((request, response) => {
    const path = request.url!.replace(/\?.*$/u, '')
    asked.push(`${request.method} ${request.url}`)
    if (path !== '/v1/cluster/live') {
      response.end(JSON.stringify(ANSWERS[path] ?? null))
      return
    }
    watchers.add(response)
    response.on('close', () => watchers.delete(response))
    response.write(`${JSON.stringify(latest)}\n${JSON.stringify(latest)}\n`)
  })
  await new Promise<void>((resolve) => server.listen(socketPath, resolve))
  return {
    asked,
    tell(live) {
      latest = live
      for (const watcher of watchers) watcher.write(`${JSON.stringify(live)}\n`)
    },
    close() {
      server.closeAllConnections()
      return new Promise((resolve) => server.close(() => resolve()))
    },
  }
}
