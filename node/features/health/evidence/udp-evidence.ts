/**
 * Judges this node's UDP servers by whether they answer sampled datagrams (docs/design/evidence.md#udp). Only a server
 * that used to answer nearly everything can fail, and only by ignoring clients that it has answered before. Pure.
 */
import type { Condition } from '../../../base/conditions/condition.ts'
import { poolKey } from '../../../state/inputs.ts'
import type { Service } from '../../../state/services/service.ts'

const ANSWERED_MIN = 5
/** Minimum share of answered samples, and the weight of one sample in that moving average. */
const SHARE_MIN = 0.9
const WEIGHT = 0.05
/** An unanswered sample takes about a second. */
const MISSES_MIN = 5
/** Number of clients that a firewall must drop, because it may have banned fewer. */
const CLIENTS_MIN = 3
/** A streak ends after this time without a sample. */
const STREAK_MS = 10_000

export interface UdpSample {
  service: Service
  /** The destination on the wire. */
  address: string
  isIpv6: boolean
  /** As in the flow table. */
  client: number
  /** Whether the datagram reached a socket lookup on this host. */
  isReached: boolean
  /** `ignored`: the server has answered this client before, and now sends nothing to any client. */
  outcome: 'answered' | 'unanswered' | 'ignored'
}

interface Server {
  name: string
  answered: number
  share: number
  streak?: { sinceMs: number; lastMs: number; misses: number; isReached: boolean; clients: Set<number> } | undefined
}

export class UdpEvidence {
  readonly #servers = new Map<string, Server>()

  observe({ service: { name }, isIpv6, client, isReached, outcome }: UdpSample, nowMs: number): void {
    const key = poolKey(name, isIpv6)
    const server = this.#servers.getOrInsert(key, { name, answered: 0, share: 1 })
    if (server.streak && (outcome === 'answered' || nowMs - server.streak.lastMs > STREAK_MS)) {
      if (!isFailing(server)) server.share *= (1 - WEIGHT) ** server.streak.misses
      server.streak = undefined
    }
    if (outcome === 'answered') {
      server.answered++
      server.share += WEIGHT * (1 - server.share)
    } else if (outcome === 'ignored') {
      const streak = (server.streak ??= { sinceMs: nowMs, lastMs: nowMs, misses: 0, isReached, clients: new Set() })
      Object.assign(streak, { lastMs: nowMs, misses: streak.misses + 1, isReached })
      if (streak.clients.size < CLIENTS_MIN) streak.clients.add(client)
    }
  }

  conditions(node: string, nowMs: number): Condition[] {
    return [...this.#servers].flatMap(([key, server]): Condition[] => {
      const { name, streak } = server
      if (streak === undefined || nowMs - streak.lastMs > STREAK_MS || !isFailing(server)) return []
      const cause = streak.isReached ? 'the server probably hangs' : 'a firewall drops them, or its container hangs'
      const text = `${name} on ${node} has stopped answering its clients' requests: ${cause}`
      return [{ code: 'service-unanswered', subject: name, key, text, sinceMs: streak.sinceMs }]
    })
  }

  keepOnly(isService: (name: string) => boolean): void {
    for (const [key, { name }] of this.#servers) if (!isService(name)) this.#servers.delete(key)
  }
}

function isFailing({ answered, share, streak }: Server): boolean {
  if (streak === undefined || answered < ANSWERED_MIN || share < SHARE_MIN) return false
  return streak.misses >= MISSES_MIN && (streak.isReached || streak.clients.size >= CLIENTS_MIN)
}
