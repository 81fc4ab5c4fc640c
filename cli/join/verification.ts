/** Decides for which services `dpr join` has evidence that clients get answers, and describes it. Pure. */
import { someOf } from '../../node/base/format.ts'
import type { StatusJson } from '../../node/base/schema/control-api.ts'
import type { EvidenceJson, VerdictJson } from '../../node/base/schema/evidence-api.ts'
import { entryNodesOf, isOfferedAt, mostInformative } from '../../node/interfaces/display/cluster-evidence.ts'

/** Maximum number of reasons that are printed. */
const REASONS_MAX = 8

export interface Verification {
  /** Continues the sentence about the node: `, and serves tcp/80`. */
  clause: string
  details: string[]
  /** Whether another probe may verify more. */
  isPending: boolean
}

/**
 * @param healthy the services whose servers on this node are healthy
 * @param evidence or why there is none
 */
export function verification(
  { name, addresses, serviceSettings }: Pick<StatusJson, 'name' | 'addresses' | 'serviceSettings'>,
  healthy: readonly string[],
  evidence: EvidenceJson | string,
): Verification {
  if (healthy.length === 0) return { clause: ', and serves no service', details: [], isPending: false }
  if (typeof evidence === 'string')
    return { clause: clauseOf([], healthy), details: [gapText(healthy, unverified(evidence))], isPending: false }
  const entries = new Map(addresses.map((one) => [one.address, entryNodesOf(one)]))
  const isOwn = ({ address }: { address: string }): boolean => entries.get(address)?.includes(name) === true
  const results = healthy.map((service) => {
    const settings = serviceSettings.find((one) => one.service === service)
    const at = evidence.addresses.filter(({ address }) => isOfferedAt(settings ?? {}, address))
    const answering = at.filter(({ state }) => state === 'answering')
    const verdict = evidence.services.find((one) => one.service === service) ?? unverified('it was not probed')
    // An answer at a peer's address says nothing about this node's own addresses.
    const needed = at.filter((one) => answering.length === 0 || isOwn(one) || one.state === 'failing')
    const gaps = Object.groupBy([verdict, ...needed], ({ state }) => state)
    const gap = mostInformative(gaps.failing ?? gaps.unverified ?? [], ({ why }) => why)
    return { service, answering, gap, isPending: gap?.state === 'unverified' && settings?.protocol !== 'udp' }
  })
  const { served = [], others = [] } = Object.groupBy(results, ({ gap }) => (gap ? 'others' : 'served'))
  const namesOf = (some: typeof results): string[] => some.map(({ service }) => service)
  const places = [...new Set(served.flatMap(({ answering }) => answering))].map(
    ({ address }) => `${address} on ${someOf(entries.get(address) ?? []) || 'another node'}`,
  )
  const proof = `verified: ${someOf(places)} ${places.length === 1 ? 'answers' : 'answer'}, and this node's servers are healthy`
  const reasons = [...Map.groupBy(others, ({ gap }) => gap!.why).values()].slice(0, REASONS_MAX)
  return {
    clause: clauseOf(namesOf(served), namesOf(others)),
    details: [...(places.length > 0 ? [proof] : []), ...reasons.map((some) => gapText(namesOf(some), some[0]!.gap!))],
    isPending: results.some(({ isPending }) => isPending),
  }
}

function unverified(why: string): VerdictJson {
  return { state: 'unverified', why }
}

function clauseOf(served: readonly string[], others: readonly string[]): string {
  const serves = served.length > 0 ? `, and serves ${someOf(served)}` : ''
  return others.length > 0 ? `${serves}; it has healthy servers for ${someOf(others)}` : serves
}

function gapText(services: readonly string[], { state, why, address }: VerdictJson & { address?: string }): string {
  const what = `${someOf(services)}${address === undefined ? '' : ` at ${address}`}`
  return `${state === 'failing' ? 'clients do not reach' : 'could not verify that clients reach'} ${what}: ${why}`
}
