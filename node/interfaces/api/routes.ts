/**
 * Routes of the control API. GET routes read state, and POST routes perform operator actions. The response types are in
 * ../../base/schema/control-api.ts, ../../base/schema/flow-api.ts and ../schema/cluster-api.ts.
 */
import { z } from 'zod'
import { PROBES_MS_MAX, type EvidenceJson } from '../../base/schema/evidence-api.ts'
import type { Drain } from '../../features/maintenance/drain/drain.ts'
import type { ExitRequests } from '../../host/process/exits.ts'
import type { Deploys } from '../../features/maintenance/deploy/deploys.ts'
import type { Weights } from '../../features/maintenance/deploy/weights.ts'
import { CONFIG_QUERY_MS_MAX } from '../../base/schema/config-api.ts'
import { NodeError } from '../../base/errors.ts'
import type { ClusterPolicy } from '../../features/members/cluster-policy.ts'
import type { Forgetting } from '../../features/members/forgetting.ts'
import type { KeptVips } from '../../features/ownership/vips/kept-vips.ts'
import type { PeerJson, ReloadJson, RotateKeyJson, StatusJson, StopJson } from '../../base/schema/control-api.ts'
import { DEPLOY_STEPS, type LastDeployJson } from '../../base/schema/deploy-api.ts'
import type { DrainJson } from '../../base/schema/drain-api.ts'
import type { Routes, MetricsText } from '../../host/servers.ts'
import type { EventQueries } from './event-queries.ts'
import type { FlowQueries } from './flow-queries.ts'
import { flowsRequest, traceRequest, followSeconds } from './flow-request.ts'

const DRAIN_MS_MAX = 86_400_000

const drainBody = z.strictObject({ force: z.boolean().default(false) })
const deployBody = drainBody.extend({
  id: z.string().min(1).max(64),
  step: z.enum(DEPLOY_STEPS),
  services: z.array(z.string()).min(1).optional(),
  why: z.string().default('aborted by the client'),
})
const weightBody = z.strictObject({
  service: z.string(),
  percent: z.number().min(0).max(100).multipleOf(0.1).nullable(),
})
const stopBody = z.strictObject({ drainMs: z.int().min(0).max(DRAIN_MS_MAX).optional() })
/** Request body of a policy change. policy-setting.ts validates the values. */
const policyBody = z.strictObject({ change: z.record(z.string(), z.unknown()), force: z.boolean().default(false) })
const recallBody = z.strictObject({ name: z.string().max(128) })
const forgetBody = recallBody.extend({ force: z.boolean().default(false) })
const retireBody = z.strictObject({ address: z.string().max(64) })
const emptyBody = z.strictObject({})

export interface QueryHandlers {
  peers: () => PeerJson[]
  status: () => StatusJson
  flows: Pick<FlowQueries, 'flows' | 'trace' | 'follow'>
  events: Pick<EventQueries, 'answer'>
  metrics: MetricsText
}

/** Builds the read-only routes, in the order in which a 404 response lists them. An omitted handler gets no route. */
export function queryRoutes({ peers, status, flows, events, metrics }: Partial<QueryHandlers>): Routes {
  return {
    ...(peers && { '/v1/peers': { get: () => peers() } }),
    ...(status && { '/v1/status': { get: () => status() } }),
    ...(flows && {
      '/v1/flows': {
        get: (params, reply) => {
          reply.type('application/json')
          return flows.flows(flowsRequest(params))
        },
      },
      '/v1/trace': {
        get: (params, reply) => {
          const { follow, ...flow } = params
          if (follow === undefined) return flows.trace(traceRequest(flow))
          reply.type('application/x-ndjson')
          return flows.follow(traceRequest(flow), followSeconds(follow))
        },
      },
    }),
    ...(events && {
      '/v1/events': {
        get: (params, reply) => {
          if (params['follow'] !== undefined) reply.type('application/x-ndjson')
          return events.answer(params)
        },
      },
    }),
    ...(metrics && {
      '/metrics': {
        get: (_params, reply) => {
          reply.type(metrics.contentType)
          return metrics.text()
        },
      },
    }),
  }
}

export interface RouteActions {
  pid: number
  drain: Drain
  deploys: Pick<Deploys, 'json' | 'scope' | 'step' | 'undrain'>
  weights: Pick<Weights, 'list' | 'set'>
  exits: ExitRequests
  /** Returns the configured time that `dpr node stop` waits for connections to finish. */
  drainTimeoutMs: () => number
  /** Reloads the configuration. @throws NodeError, GossipError if the configuration is invalid */
  reload: () => Promise<ReloadJson>
  /** Probes the clients' path now. */
  verify: () => Promise<EvidenceJson>
  policy: Pick<ClusterPolicy, 'show' | 'write' | 'reset'>
  /** Rotates the WireGuard key. @throws NodeError E_USAGE if encryption is off */
  rotateKey: () => Promise<RotateKeyJson>
  forgetting: Pick<Forgetting, 'forget' | 'recall' | 'withVips'>
}

export function actionRoutes({
  pid,
  drain,
  deploys,
  weights,
  exits,
  drainTimeoutMs,
  reload,
  verify,
  policy,
  rotateKey,
  forgetting,
}: RouteActions): Routes {
  return {
    '/v1/drain': {
      get: () => drain.left(),
      post: async (body): Promise<DrainJson> => {
        await drain.request(parseBody(drainBody, body).force)
        return drain.left()
      },
    },
    '/v1/undrain': {
      post: async (body): Promise<DrainJson> => {
        parseBody(emptyBody, body)
        await deploys.undrain()
        return drain.left()
      },
    },
    '/v1/deploy': {
      get: (): LastDeployJson => ({ deploy: deploys.json, ...(deploys.scope && { localScope: deploys.scope }) }),
      post: (body) => deploys.step(parseBody(deployBody, body)),
    },
    '/v1/weights': {
      get: () => weights.list(),
      postMsMax: CONFIG_QUERY_MS_MAX,
      post: (body) => {
        const { service, percent } = parseBody(weightBody, body)
        return weights.set(service, percent)
      },
    },
    '/v1/reload': {
      postMsMax: CONFIG_QUERY_MS_MAX,
      post: (body) => {
        parseBody(emptyBody, body)
        return reload()
      },
    },
    '/v1/evidence': {
      postMsMax: PROBES_MS_MAX,
      post: (body) => {
        parseBody(emptyBody, body)
        return verify()
      },
    },
    '/v1/stop': {
      post: (body): StopJson => {
        const params = parseBody(stopBody, body)
        if (exits.request?.exit === 'restart') {
          const remedy = 'wait for the restart to finish, then stop the new daemon'
          throw new NodeError('E_STOPPING', 'the daemon is restarting', { remedy })
        }
        // If the daemon is already stopping, a second `dpr node stop` can shorten the drain timeout but not extend it.
        exits.ask({ exit: 'stop', by: 'dpr node stop', ...params }, params.drainMs === 0 ? 'hurry' : 'same')
        return { pid, drainMs: exits.leftMs(drainTimeoutMs()) }
      },
    },
    '/v1/policy': {
      get: () => policy.show(),
      post: (body) => {
        const { change, force } = parseBody(policyBody, body)
        return policy.write(change, force)
      },
    },
    '/v1/policy/reset': { post: (body) => policy.reset(parseBody(policyBody.pick({ force: true }), body).force) },
    '/v1/wireguard/rotate-key': { post: () => rotateKey() },
    '/v1/peers/forget': {
      post: (body) => {
        const { name, force } = parseBody(forgetBody, body)
        return forgetting.withVips(forgetting.forget(name, force))
      },
    },
    '/v1/peers/recall': { post: (body) => forgetting.recall(parseBody(recallBody, body).name) },
  }
}

export function vipRoutes(vips: Pick<KeptVips, 'retire'>): Routes {
  return { '/v1/retire-vip': { post: (body) => vips.retire(parseBody(retireBody, body).address) } }
}

/** Validates a request body. @throws NodeError E_USAGE */
export function parseBody<T extends z.ZodType>(schema: T, body: unknown): z.output<T> {
  const parsed = schema.safeParse(body)
  if (parsed.success) return parsed.data
  const issue = parsed.error.issues[0]
  throw new NodeError('E_USAGE', `${issue?.path.join('.') || 'request body'}: ${issue?.message ?? 'invalid'}`, {
    remedy: 'see docs/reference/api.md; the client and the daemon must have the same version',
  })
}
