/**
 * Computes the routing table of a service: its policy, combined with client affinity, fixed shares, and the rule that a
 * node never serves a service that it does not run.
 *
 *     affinity ────▶ a rendezvous table over the healthy nodes; the policy and the load are ignored
 *     endpoints ───▶ round robin over the endpoints (endpoint-weights.ts)
 *     fixed shares ▶ these nodes get their shares first, and the policy places the rest on the other nodes
 *     otherwise ───▶ the policy
 */
import { eligibilityOf, type Eligibility } from './eligibility.ts'
import { byEndpoints, BUSY_LOAD } from './endpoint-weights.ts'
import { maglevTables } from './hash-table.ts'
import { policies } from './policies.ts'
import { asInService } from './preference.ts'
import { readView, totalCapacity, type Reading } from './readings.ts'
import { rendezvousTable } from './rendezvous.ts'
import { NOT_FIXED, type Policy, type PolicyMember, type PolicySettings, type PolicyView } from './types.ts'
import { weightedRing } from './weighted-ring.ts'

/** Shares are set in thousandths, so a ring of this size represents them exactly. */
const FIXED_SLOTS_MAX = 1_000
/** A remaining share below this value is a rounding error. */
const SHARE_MIN = 1e-9

export const servicePolicy: Policy = (view, settings, seed) => {
  if (view.hasAffinity === true) return byClientAddress(view, settings, seed)
  if (view.members.some(({ endpoints }) => endpoints !== undefined)) return byEndpoints(view, settings, seed)
  return view.members.some(isFixed) ? withFixedShares(view, settings, seed) : byPolicy(view, settings, seed)
}

/**
 * Returns the load that some node must reach before loads, flow counts, report ages and slow start can affect the
 * result of `servicePolicy`: 0 if they always can, and Infinity if they never can.
 */
export function loadThreshold({ members, hasAffinity }: PolicyView, { name, slowStartMs }: PolicySettings): number {
  if (hasAffinity === true) return Infinity
  // The loads decide whether panic mode starts.
  if (members.some(({ health }) => health === 'failing')) return 0
  if (members.some(({ endpoints }) => endpoints !== undefined)) return BUSY_LOAD
  const healthy = members.filter(({ health }) => health === 'healthy')
  if (name === 'above-average' && healthy.length > 0) return 0
  const isRamping = healthy.some(
    (one) => one.status === 'alive' && !one.draining && one.reachable && one.eligibleForMs < slowStartMs,
  )
  return isRamping && name !== 'hash' ? 0 : Infinity
}

/** Policy `local` needs a local server. Without one, the flows are spread by capacity. */
function byPolicy(view: PolicyView, settings: PolicySettings, seed: number, mayServe = view.isRemote !== true) {
  return policies[settings.name === 'local' && !mayServe ? 'ring' : settings.name](view, settings, seed)
}

function isFixed({ fixedShare }: PolicyMember): boolean {
  return fixedShare !== undefined
}

const byClientAddress: Policy = (view, settings, seed) => {
  // Without loads, panic mode starts only when no node is healthy. An ejected node's clients move to their second
  // choice, which is the same on every entry node.
  const members = view.members.map((member): PolicyMember => {
    const isRestarting = member.forwarding === 'starting' && !member.isStopping
    const steady = { ...(isRestarting ? asInService(member) : member), load: 0, share: 1 }
    return member.share === 0 ? { ...steady, health: 'refused' } : steady
  })
  const service = weighted(eligibilityOf(readView({ members }, settings)))
  return {
    localLimit: 0,
    ring: ringOf(service.hashTargets, settings, seed),
    stateless: false,
    affinity: true,
    ...maglevTables(service, settings, rendezvousTable),
  }
}

const withFixedShares: Policy = (view, settings, seed) => {
  const service = weighted(eligibilityOf(readView(view, settings)))
  const tables = maglevTables(service, settings)
  if (settings.name === 'hash') {
    return {
      localLimit: 0,
      ring: service.hashTargets.length > 0 ? tables.hashTable : [],
      stateless: true,
      hashTable: tables.hashTable,
    }
  }
  const fixed = service.eligible.filter(({ member }) => isFixed(member))
  if (fixed.length === service.eligible.length) {
    const isLocal = settings.name === 'local' && view.isRemote !== true && fixed.length === 0
    return { localLimit: isLocal ? Infinity : 0, ring: ringOf(fixed, settings, seed), stateless: false, ...tables }
  }
  const others = {
    ...view,
    members: view.members.map((member) => (isFixed(member) ? { ...member, draining: true } : member)),
  }
  const { settled: _settled, ...rest } = byPolicy(
    others,
    settings,
    seed,
    view.isRemote !== true && !isFixed(service.self.member),
  )
  const shares = [...fixed.map(weightOf), { index: NOT_FIXED, weight: 1 - totalCapacity(fixed) }]
  // The order must not depend on the seed, or the shares would be exact only between two changes of the table.
  return { ...rest, ...tables, fixed: weightedRing(shares, FIXED_SLOTS_MAX, 0) }
}

function weightOf({ member, capacity }: Reading) {
  return { index: member.index, weight: capacity }
}

function ringOf(nodes: readonly Reading[], { ringSlotsMax }: PolicySettings, seed: number): number[] {
  return weightedRing(nodes.map(weightOf), ringSlotsMax, seed)
}

/** Applies fixed shares to the lists of nodes. */
function weighted(service: Eligibility): Eligibility {
  const hashTargets = byShare(service.hashTargets)
  const settled = service.settled === service.hashTargets ? hashTargets : byShare(service.settled)
  return { ...service, eligible: byShare(service.eligible), hashTargets, settled }
}

/**
 * Replaces each node's capacity with its share of the flows, and removes nodes without a share. Nodes without a fixed
 * share divide the remainder by capacity. If all nodes have a share of 0, they all stay, so that the service stays up.
 */
function byShare(nodes: readonly Reading[]): readonly Reading[] {
  const others = nodes.filter(({ member }) => !isFixed(member))
  if (others.length === nodes.length) return nodes
  const remainder = 1 - nodes.reduce((sum, { member }) => sum + (member.fixedShare ?? 0), 0)
  const perCapacity = remainder / totalCapacity(others)
  const shared = nodes
    .map((node) => ({ ...node, capacity: node.member.fixedShare ?? node.capacity * perCapacity }))
    .filter(({ capacity }) => capacity > SHARE_MIN)
  return shared.length > 0 ? shared : nodes
}
