/** Sends a query to every member, and tells a node that is away from one that fails to respond properly. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Topic } from '../../../gossip/topic.ts'
import type { Member, Membership } from '../../../gossip/types.ts'
import { errnoOf } from '../../base/errors.ts'
import { CONFIG_QUERY_MS_MAX, type NodeResult } from '../../base/schema/config-api.ts'
import { isTooOld } from '../../state/old-peers.ts'
import { failureText } from '../cluster-query/cluster-query.ts'
import { printable } from './messages.ts'

/** Time for one response from a member that gossip still reaches. */
const RESPONSE_MS = 8_000
/** How often a query gives up on the members that gossip no longer reaches. */
const LIVENESS_MS = 500
/** A member refuses requests while this node has overdrawn its CPU budget there. */
const RETRY_MS = 500
/** A page for each of these members fills half of the send queue. */
const PARALLEL_MAX = 128

export interface NodeQuery<Response> {
  topic: Topic<unknown>
  /** Sent to each member in order. The last response counts. */
  requests: readonly Uint8Array[]
  read: (bytes: Uint8Array) => Response | undefined
  /** Names or ids of peers. */
  skip: readonly string[]
  /** What it means that a member has no handler for the topic. */
  unhandled?: string
}

export async function queryNodes<Response>(
  membership: Pick<Membership, 'ask' | 'members'>,
  nowMs: () => number,
  { topic, requests, read, skip, unhandled = 'starting or stopping' }: NodeQuery<Response>,
): Promise<NodeResult<Response>[]> {
  const endMs = nowMs() + CONFIG_QUERY_MS_MAX / 2
  const giveUps = new Map<string, () => void>()

  async function send(id: string): Promise<Uint8Array> {
    for (let next = 0; nowMs() < endMs && giveUps.has(id);) {
      try {
        const response = await membership.ask(id, topic, requests[next]!, RESPONSE_MS)
        if (++next === requests.length) return response
      } catch (error) {
        if (errnoOf(error) !== 'E_ASK_REFUSED') throw error
        await sleep(RETRY_MS)
      }
    }
    throw new Error('too busy to respond')
  }

  async function query({ record, status, self }: Member): Promise<NodeResult<Response>> {
    const { id, name } = record
    const without = (state: 'away' | 'skipped' | 'too-old' | 'failed', why: string) => ({ name, id, self, state, why })
    if (!self && (skip.includes(name) || skip.includes(id))) return without('skipped', 'skipped')
    if (status === 'dead' || status === 'left') return without('away', status === 'dead' ? 'no gossip' : 'stopped')
    if (isTooOld(record)) return without('too-old', 'too old for a shared document')
    try {
      const givenUp = new Promise<undefined>((resolve) => giveUps.set(id, () => resolve(undefined)))
      const bytes = await Promise.race([givenUp, send(id)])
      if (bytes === undefined) return without('away', 'unreachable')
      const response = read(bytes)
      if (response === undefined) return without('failed', 'invalid response')
      return { name, id, self, state: 'responded', response }
    } catch (error) {
      if (errnoOf(error) === 'E_ASK_NO_HANDLER') return without('away', unhandled)
      if (errnoOf(error) === 'E_ASK_UNREACHABLE') return without('away', 'unreachable')
      return without('failed', printable(failureText(error, RESPONSE_MS)))
    } finally {
      giveUps.delete(id)
    }
  }

  const watch = setInterval(() => {
    for (const { status, record } of membership.members()) if (status !== 'alive') giveUps.get(record.id)?.()
  }, LIVENESS_MS)
  const results: NodeResult<Response>[] = []
  const queue = membership.members().entries()
  const work = async (): Promise<void> => {
    for (const [place, member] of queue) results[place] = await query(member)
  }
  await Promise.all(Array.from({ length: PARALLEL_MAX }, work)).finally(() => clearInterval(watch))
  return results
}
