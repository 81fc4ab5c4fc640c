/**
 * The overlay topology: which members keep connections to each other. Up to `meshMembersMax` members form a full mesh.
 * Larger clusters use K rings as in Rapid (Suresh et al., USENIX ATC 2018, section 4.1). Ring r orders the members by a
 * hash of (r, id), and each member connects to its predecessor and successor on every ring. Nodes with the same member
 * list compute the same graph. The graph is symmetric, has degree ≤ 2K and is an expander (a union of random cycles),
 * so updates cross it in a few hops. A join or leave changes two edges per ring.
 *
 * A node stores only its 2K neighbors. A join takes O(K). A ring is rescanned in O(N) only when a neighbor on it is
 * gone.
 */
import { setNewest } from '../../system/bounded-map.ts'

/** The member fields that the overlay needs. */
export interface RingMember {
  readonly id: string
  /** Result of `ringPositionsOf(id)`. */
  readonly places: Uint32Array
}

/** Maximum configurable number of rings. Positions are computed once for all of them. */
export const RINGS_MAX = 16

/** Size of the ring position cache, which all overlays in a process share. The oldest entry is evicted. */
const PLACES_KEPT_MAX = 4_096
const placesKept = new Map<string, Uint32Array>()

/** Returns a member's position on each ring. It depends only on the id, so all nodes compute the same positions. */
export function ringPositionsOf(id: string): Uint32Array {
  const kept = placesKept.get(id)
  if (kept !== undefined) return kept
  const places = new Uint32Array(RINGS_MAX)
  for (let ring = 0; ring < RINGS_MAX; ring++) {
    // FNV-1a seeded with the ring number, then the MurmurHash3 finalizer, so that the orders on different rings are
    // independent.
    let hash = Math.imul(0x811c9dc5 ^ ring, 0x01000193)
    for (let i = 0; i < id.length; i++) hash = Math.imul(hash ^ id.charCodeAt(i), 0x01000193)
    hash = Math.imul(hash ^ (hash >>> 16) ^ Math.imul(ring, 0x9e3779b1), 0x85ebca6b)
    hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35)
    places[ring] = hash ^ (hash >>> 16)
  }
  setNewest(placesKept, id, places, PLACES_KEPT_MAX)
  return places
}

/** Whether `a` comes before `b` on the ring, starting at `from`. Ties are broken by id. */
function precedes(ring: number, from: RingMember, a: RingMember, b: RingMember): boolean {
  const toA = distance(ring, from, a)
  const toB = distance(ring, from, b)
  return toA === toB ? a.id < b.id : toA < toB
}

function distance(ring: number, from: RingMember, to: RingMember): number {
  const steps = (to.places[ring]! - from.places[ring]!) >>> 0
  return steps === 0 && to.id < from.id ? 2 ** 32 : steps
}

/** Computes the ring neighbors of any member for the given member list. One pass over the list covers all rings. */
export function ringNeighbours(of: RingMember, members: readonly RingMember[], rings: number): Set<string> {
  const firstSteps = new Float64Array(rings).fill(Infinity)
  const lastSteps = new Float64Array(rings).fill(-1)
  const first = Array.from<RingMember | undefined>({ length: rings })
  const last = Array.from<RingMember | undefined>({ length: rings })
  for (const member of members) {
    if (member.id === of.id) continue
    for (let ring = 0; ring < rings; ring++) {
      const steps = distance(ring, of, member)
      if (steps < firstSteps[ring]! || (steps === firstSteps[ring]! && member.id < first[ring]!.id)) {
        firstSteps[ring] = steps
        first[ring] = member
      }
      if (steps > lastSteps[ring]! || (steps === lastSteps[ring]! && member.id > last[ring]!.id)) {
        lastSteps[ring] = steps
        last[ring] = member
      }
    }
  }
  const found = new Set<string>()
  for (let ring = 0; ring < rings; ring++) {
    const [successor, predecessor] = [first[ring], last[ring]]
    if (successor !== undefined) found.add(successor.id)
    if (predecessor !== undefined) found.add(predecessor.id)
  }
  return found
}

/** Returns the successor of `of` on the ring if `first` is true, and its predecessor otherwise. */
function extreme(ring: number, of: RingMember, members: readonly RingMember[], first: boolean): RingMember | undefined {
  let best: RingMember | undefined
  for (const member of members) {
    if (member.id === of.id) continue
    if (best === undefined || precedes(ring, of, member, best) === first) best = member
  }
  return best
}

export class Overlay {
  readonly #self: RingMember
  readonly #rings: number
  readonly #meshMembersMax: number
  /** All other live members. The caller owns and updates this array. */
  readonly #others: readonly RingMember[]
  readonly #successors: (RingMember | undefined)[]
  readonly #predecessors: (RingMember | undefined)[]
  #neighbours: readonly string[] | undefined
  #neighbourSet: ReadonlySet<string> = new Set()

  constructor(selfId: string, others: readonly RingMember[], config: { overlayRings: number; meshMembersMax: number }) {
    this.#self = { id: selfId, places: ringPositionsOf(selfId) }
    this.#others = others
    this.#rings = config.overlayRings
    this.#meshMembersMax = config.meshMembersMax
    this.#successors = Array.from<undefined>({ length: this.#rings })
    this.#predecessors = Array.from<undefined>({ length: this.#rings })
  }

  /** Updates the neighbors after a join. Call it after adding the member to `others`. */
  joined(member: RingMember): void {
    let moved = this.#isMesh(this.#others.length) || this.#isMesh(this.#others.length - 1)
    for (let ring = 0; ring < this.#rings; ring++) {
      const successor = this.#successors[ring]
      if (successor === undefined || precedes(ring, this.#self, member, successor)) {
        this.#successors[ring] = member
        moved = true
      }
      const predecessor = this.#predecessors[ring]
      if (predecessor === undefined || precedes(ring, this.#self, predecessor, member)) {
        this.#predecessors[ring] = member
        moved = true
      }
    }
    if (moved) this.#neighbours = undefined
  }

  /** Updates the neighbors after a death or leave. Call it after removing the member from `others`. */
  gone(member: RingMember): void {
    let moved = this.#isMesh(this.#others.length)
    for (let ring = 0; ring < this.#rings; ring++) {
      if (this.#successors[ring] === member) {
        this.#successors[ring] = extreme(ring, this.#self, this.#others, true)
        moved = true
      }
      if (this.#predecessors[ring] === member) {
        this.#predecessors[ring] = extreme(ring, this.#self, this.#others, false)
        moved = true
      }
    }
    if (moved) this.#neighbours = undefined
  }

  /** Neighbor ids. Returns the same array until the set changes. */
  get neighbours(): readonly string[] {
    if (this.#neighbours === undefined) {
      this.#neighbourSet = new Set(
        this.#isMesh(this.#others.length)
          ? this.#others.map((member) => member.id)
          : [...this.#successors, ...this.#predecessors].flatMap((member) => member?.id ?? []),
      )
      this.#neighbours = Object.freeze([...this.#neighbourSet])
    }
    return this.#neighbours
  }

  has(id: string): boolean {
    return this.neighbours.length > 0 && this.#neighbourSet.has(id)
  }

  /**
   * Another member's neighbors according to this node's view. Takes O(K·N) in the ring overlay, so do not call it for
   * every message.
   */
  neighboursOf(member: RingMember): Set<string> {
    if (!this.#isMesh(this.#others.length)) return ringNeighbours(member, [this.#self, ...this.#others], this.#rings)
    const ids = new Set(this.#others.map((other) => other.id))
    ids.delete(member.id)
    return ids.add(this.#self.id)
  }

  /** Whether a cluster of this node and `others` other members uses a full mesh. */
  #isMesh(others: number): boolean {
    return others + 1 <= this.#meshMembersMax
  }
}
