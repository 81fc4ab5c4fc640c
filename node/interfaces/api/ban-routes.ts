/**
 * The control API routes for bans, and the validation of their requests. The response types are in
 * ../schema/ban-api.ts.
 */
import { z } from 'zod'
import { BAN_MS_DEFAULT, BAN_MS_MAX, BAN_MS_MIN, REASON_BYTES_MAX } from '../../base/schema/ban-api.ts'
import type { Routes } from '../../host/servers.ts'
import { parseBody } from './routes.ts'
import { parseIpBlock } from '../../base/config/ip.ts'
import { clientBlock } from '../../base/config/values.ts'
import { NodeError } from '../../base/errors.ts'
import { isReason } from '../../features/access/ban-messages.ts'
import type { Bans } from '../../features/access/bans.ts'
import { IPV4_PREFIX_MIN, IPV6_PREFIX_MIN, isNarrow } from '../../features/access/blocks.ts'

/** Maximum blocks per request. They take about 50 ms of CPU, during which the daemon answers no gossip probes. */
const BLOCKS_MAX = 1_000
/** Maximum request size. It is generous, so that a request with too many blocks gets the specific error. */
const bodyBytesMax = 1_048_576

const texts = z.array(z.string()).min(1)
const banBody = z.strictObject({
  blocks: texts,
  forMs: z.number().default(BAN_MS_DEFAULT),
  reason: z.string().default(''),
  ipv6Subnet: z.boolean().optional(),
})
const unbanBody = z.strictObject({
  blocks: texts.or(z.literal('all')),
  ownReason: z.string().optional(),
  ipv6Subnet: z.boolean().optional(),
})
const listQuery = z.strictObject({ covering: z.string().optional() })

export function banRoutes(bans: Pick<Bans, 'list' | 'ban' | 'unban'>): Routes {
  return {
    '/v1/bans': {
      get(params) {
        const { covering } = parseBody(listQuery, params)
        return bans.list(covering === undefined ? undefined : blockOf(covering))
      },
    },
    '/v1/ban': {
      bodyBytesMax,
      post(body) {
        const { blocks, forMs, reason, ipv6Subnet } = parseBody(banBody, body)
        return bans.ban(blocksOf(blocks).map(narrow), checkedDuration(forMs), checkedReason(reason), ipv6Subnet)
      },
    },
    '/v1/unban': {
      bodyBytesMax,
      post(body) {
        const { blocks, ownReason, ipv6Subnet } = parseBody(unbanBody, body)
        return bans.unban(blocks === 'all' ? blocks : blocksOf(blocks), ownReason, ipv6Subnet)
      },
    },
  }
}

function blocksOf(given: readonly string[]): string[] {
  if (given.length <= BLOCKS_MAX) return [...new Set(given.map(blockOf))]
  throw new NodeError('E_USAGE', `${given.length} addresses were given`, {
    remedy: `give at most ${BLOCKS_MAX} at a time, for example with xargs -n ${BLOCKS_MAX}`,
  })
}

function blockOf(text: string): string {
  const parsed = clientBlock.safeParse(text)
  if (parsed.success) return parsed.data
  const message = `${JSON.stringify(text.slice(0, 64))} is not a valid address or CIDR block`
  throw new NodeError('E_USAGE', message, { remedy: parsed.error.issues[0]!.message })
}

function narrow(block: string): string {
  if (isNarrow(parseIpBlock(block)!)) return block
  throw new NodeError('E_BAN_REFUSED', `${block} is too wide to ban`, {
    remedy:
      `ban at most a /${IPV4_PREFIX_MIN} of IPv4 or a /${IPV6_PREFIX_MIN} of public IPv6 addresses; ` +
      "to admit only some clients, set a service's allow key",
  })
}

function checkedDuration(forMs: number): number {
  if (forMs >= BAN_MS_MIN && forMs <= BAN_MS_MAX) return Math.round(forMs)
  throw new NodeError('E_USAGE', `the ban's duration is too ${forMs < BAN_MS_MIN ? 'short' : 'long'}`, {
    remedy: "use 1s to 30d; for a permanent ban, use a service's deny list",
  })
}

function checkedReason(reason: string): string {
  if (isReason(reason)) return reason
  throw new NodeError('E_USAGE', 'the reason is too long or contains control characters', {
    remedy: `use one line of at most ${REASON_BYTES_MAX} bytes`,
  })
}
