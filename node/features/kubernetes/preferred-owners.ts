/**
 * Decides for which VIPs this node is the preferred owner. Failover and planned transfers then work as for configured
 * VIPs. Pure.
 *
 * A VIP belongs to the serving member with the highest rendezvous hash, which is also the first failover candidate. A
 * node stops being a candidate when it is unfit (scope.ts), excluded or drained, and while its daemon restarts.
 */
import type { Member } from '../../../gossip/types.ts'
import { present, type Rendezvous } from '../../state/claims.ts'
import type { KubernetesConfig } from '../../base/config/kubernetes-keys.ts'
import { segmentFinder } from '../../host/links/pool-subnets.ts'
import type { KubeNode } from './nodes.ts'
import { fittest, isIncluded, membersByName, PREFERENCES } from './scope.ts'

/**
 * Time for which a node with stale Nodes lists a VIP together with a peer. A normal transfer takes far less. Of two such
 * nodes, one waits twice as long, so that they do not both drop the VIP.
 */
const YIELD_MS = 3_000

export class PreferredOwners {
  /** This node's VIPs; the same array as long as they do not change. */
  own: readonly string[]
  /** Whether another node can take over VIPs. */
  hasSuccessor = false
  readonly #settings: KubernetesConfig
  readonly #rendezvous: Rendezvous
  /** Whether this node ranks first, by VIP. Valid for one set of candidates. */
  #ranks = { candidates: '', isFirst: new Map<string, boolean>() }
  /** While the Nodes are stale: the time since which a peer also lists each of this node's VIPs. */
  #contestedMs = new Map<string, number>()

  /** @param own the VIPs of the previous daemon, which must stay listed until another node lists them */
  constructor(settings: KubernetesConfig, rendezvous: Rendezvous, own: readonly string[] = []) {
    this.#settings = settings
    this.#rendezvous = rendezvous
    this.own = own
  }

  /**
   * @param staleAtMs the current time, if `nodes` may be stale. A node that cannot reach the API server does not learn
   * that it is no longer ready, so it leaves a VIP to any peer that lists it.
   */
  update(vips: readonly string[], members: readonly Member[], nodes: readonly KubeNode[], staleAtMs?: number): void {
    const included = new Map(nodes.filter((node) => isIncluded(node, this.#settings)).map((node) => [node.name, node]))
    const nodeOf = ({ record }: Member): KubeNode => included.get(record.name)!
    const known = [...membersByName(members).values()]
    const serving = known.filter(
      ({ record }) => included.has(record.name) && !record.draining && record.restartLeaseMs === 0,
    )
    const candidates = serving.filter(present)
    // An isolated node sees all peers as dead. As their preferred owner it would claim VIPs without proving that it is
    // connected, so a dead member's VIPs are left to failover until Kubernetes also considers the Node down.
    const unconfirmed = preferredOwnersOf(
      serving.filter((member) => member.status === 'dead' && nodeOf(member).isReady),
    )
    const peers = candidates.filter(({ self }) => !self)
    const elsewhere = preferredOwnersOf(peers)
    const before = new Set(this.own)
    const isFirst = this.#ranking(known, candidates, nodeOf)
    const yielded = this.#yielded(elsewhere, members, staleAtMs)
    const own = vips.filter((vip) =>
      before.has(vip)
        ? !elsewhere.has(vip) || (isFirst(vip) && !yielded.has(vip))
        : isFirst(vip) && !unconfirmed.has(vip) && (staleAtMs === undefined || !elsewhere.has(vip)),
    )
    if (own.join() !== this.own.join()) this.own = own
    this.hasSuccessor = peers.length > 0
  }

  #yielded(elsewhere: ReadonlyMap<string, Member>, members: readonly Member[], nowMs: number | undefined): Set<string> {
    const contested = nowMs === undefined ? [] : this.own.filter((vip) => elsewhere.has(vip))
    this.#contestedMs = new Map(contested.map((vip) => [vip, this.#contestedMs.get(vip) ?? nowMs!]))
    const ownId = members.find(({ self }) => self)?.record.id ?? ''
    const patienceMs = (vip: string): number => (ownId < elsewhere.get(vip)!.record.id ? YIELD_MS : 2 * YIELD_MS)
    return new Set(contested.filter((vip) => nowMs! - this.#contestedMs.get(vip)! >= patienceMs(vip)))
  }

  /** Clients resolve a VIP only in its subnet. If any known node is in that subnet, other segments are no use. */
  #ranking(
    known: readonly Member[],
    candidates: readonly Member[],
    nodeOf: (member: Member) => KubeNode,
  ): (vip: string) => boolean {
    const attachments = known.flatMap(({ status, record }) => (status === 'left' ? [] : record.attachments))
    const key = JSON.stringify([
      attachments.map(({ segment, subnets }) => [segment, subnets]),
      candidates.map((one) => [one.record.id, one.record.attachments, PREFERENCES.map((isMet) => isMet(nodeOf(one)))]),
    ])
    if (key !== this.#ranks.candidates) this.#ranks = { candidates: key, isFirst: new Map() }
    const { isFirst } = this.#ranks
    const segmentsOf = segmentFinder(attachments)
    return (vip) => {
      if (!isFirst.has(vip)) {
        const segments = segmentsOf(vip)
        const near = candidates.filter(
          ({ record }) => segments.size === 0 || record.attachments.some(({ segment }) => segments.has(segment)),
        )
        isFirst.set(vip, this.#firstOf(fittest(near, nodeOf), vip)?.self === true)
      }
      return isFirst.get(vip)!
    }
  }

  #firstOf(candidates: readonly Member[], vip: string): Member | undefined {
    return candidates
      .map((member) => ({ member, hash: this.#rendezvous(vip, member.record.id) }))
      .toSorted((a, b) => b.hash - a.hash || (a.member.record.id < b.member.record.id ? 1 : -1))[0]?.member
  }
}

/** Returns one of the members that list each VIP. */
function preferredOwnersOf(members: readonly Member[]): Map<string, Member> {
  return new Map(members.flatMap((member) => member.record.homes.map((vip) => [vip, member] as const)))
}
