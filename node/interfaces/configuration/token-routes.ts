/** The control API routes of `dpr token`. A token is stored only by its issuer, so lists and revocations ask all nodes. */
import { z } from 'zod'
import { NodeError } from '../../base/errors.ts'
import { someOf } from '../../base/format.ts'
import { CONFIG_QUERY_MS_MAX } from '../../base/schema/config-api.ts'
import {
  TOKEN_TTL_MS_DEFAULT,
  type NewTokenJson,
  type RevokedTokenJson,
  type TokensJson,
} from '../../base/schema/token-api.ts'
import type { Cluster } from '../../features/members/cluster.ts'
import type { GrantSources } from '../../features/members/join/issuer.ts'
import { readTokensResponse, tokenId, TOPIC_TOKENS, type TokensRequest } from '../../features/members/join/messages.ts'
import type { Routes } from '../../host/servers.ts'
import { queryNodes } from './node-query.ts'
import { parseBody } from '../api/routes.ts'

const createBody = z.strictObject({ ttlMs: z.number().default(TOKEN_TTL_MS_DEFAULT) })
const revokeBody = z.strictObject({ id: tokenId })

interface TokenSources extends Omit<GrantSources, 'secret'> {
  cluster: Pick<Cluster, 'membership' | 'keys' | 'tokens' | 'expiredMembers'>
  nowMs: () => number
}

/** Also starts to redeem tokens, and to answer the peers' queries. */
export function serveTokens({ cluster, config, peers, nowMs }: TokenSources): { routes: Routes; close: () => void } {
  const { membership, tokens } = cluster
  const closers = [
    tokens.open({ config, peers, secret: () => cluster.keys.secret }),
    membership.onAsk(TOPIC_TOKENS, async (from, request) =>
      Buffer.from(JSON.stringify(await tokens.answer(request, from))),
    ),
  ]

  async function askAll(request: TokensRequest) {
    const requests = [Buffer.from(JSON.stringify(request))]
    const results = await queryNodes(membership, nowMs, {
      topic: TOPIC_TOKENS,
      requests,
      read: readTokensResponse,
      skip: [],
      unhandled: 'starting, stopping or older than 0.5.0',
    })
    const answers = results.flatMap((one) => (one.state === 'responded' ? { issuer: one.name, ...one.response } : []))
    const unanswered = [
      ...results.flatMap((one) => (one.state === 'responded' ? [] : { name: one.name, why: one.why })),
      ...cluster.expiredMembers().map(({ address }) => ({ name: address, why: 'away' })),
    ]
    return { answers, unanswered }
  }

  const routes: Routes = {
    '/v1/tokens/list': {
      postMsMax: CONFIG_QUERY_MS_MAX,
      async post(): Promise<TokensJson> {
        const { answers, unanswered } = await askAll({})
        const all = answers.flatMap(({ issuer, tokens }) => tokens.map((token) => ({ ...token, issuer })))
        return { tokens: all.toSorted((a, b) => a.createdAtMs - b.createdAtMs), unanswered }
      },
    },
    '/v1/tokens/create': {
      postMsMax: CONFIG_QUERY_MS_MAX,
      post(body): Promise<NewTokenJson> {
        const own = peers().find(({ self }) => self)
        return tokens.store.issue(config(), parseBody(createBody, body).ttlMs, own)
      },
    },
    '/v1/tokens/revoke': {
      postMsMax: CONFIG_QUERY_MS_MAX,
      async post(body): Promise<RevokedTokenJson> {
        const { id } = parseBody(revokeBody, body)
        const { was: own } = await tokens.answer({ revoke: id }, membership.id)
        if (own !== undefined) return { id, issuer: config().name, was: own }
        const { answers, unanswered } = await askAll({ revoke: id })
        const { issuer, was } = answers.find((answer) => answer.was !== undefined) ?? {}
        if (issuer !== undefined && was !== undefined) return { id, issuer, was }
        if (unanswered.length === 0) {
          throw new NodeError('E_TOKEN_NOT_REVOKED', `no node of this cluster has issued the token ${id}`, {
            remedy: 'dpr token list shows the valid tokens',
          })
        }
        const missing = someOf(unanswered.map(({ name, why }) => `${name} (${why})`))
        throw new NodeError('E_TOKEN_NOT_REVOKED', `the token ${id} may still be valid: no response from ${missing}`)
      },
    },
  }
  return { routes, close: () => closers.forEach((close) => close()) }
}
