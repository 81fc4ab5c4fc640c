/**
 * Implements `dpr peers forget`: removes a dead or departed member from all nodes, along with any VIPs that no other
 * member lists or keeps. The removal list is a cluster setting, so it reaches offline members and survives restarts. It
 * holds the most recent removals, each with the incarnation that it applies to.
 *
 * Any member can remove any other, by mistake or maliciously. A removal therefore lasts only until the removed member
 * has a higher incarnation. A live member raises its incarnation in response, and a restarted member has a new one
 * anyway. For a dead member, `dpr peers forget --undo` reverts the removal, and each node restores the member from its
 * last record. The undo marks the list entry as `RECALLED` instead of deleting it, because nodes could not distinguish
 * a deleted entry from one that was evicted from the full list.
 *
 * The old id of a reinstalled host (gossip/replaced.ts) is removed in the same way, by any peer that has authenticated its
 * successor. The removal thereby also reaches nodes without a connection to the successor.
 */
import { isArrayOf, isPeerId, isRecord, isVersion, VERSION_MAX } from '../../../gossip/checks.ts'
import { GossipError } from '../../../gossip/errors.ts'
import { packValue, unpackValue } from '../../../gossip/members/bounded-msgpack.ts'
import { confirmedSuccessorsOf, successorsOf } from '../../../gossip/replaced.ts'
import type { Member, Membership, Setting } from '../../../gossip/types.ts'
import type { ForgetJson, RecallJson } from '../../base/schema/control-api.ts'
import { keeps } from '../../state/claims.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { NodeError } from '../../base/errors.ts'
import type { RecordedEvent } from '../../base/event-log.ts'

const SETTING = 'forgotten'
/**
 * Maximum list length, limited by the size of a setting. Older removals stay in effect on the members that applied
 * them.
 */
const GIVEN_UP_MAX = 12
/**
 * A removal may specify a higher incarnation than the member has, but only up to this value. The member responds by
 * raising its incarnation above the specified one, so without a limit an attacker could exhaust its incarnation
 * numbers.
 */
const FORETOLD_MAX = VERSION_MAX / 2
/** Incarnation value that marks an undone removal. No member has incarnation 0. */
const RECALLED = 0
/**
 * Time for which a replaced member stays listed. The datapath resets flows only to listed members, and takes this long
 * for 100,000 flows.
 */
export const REPLACED_LISTED_MS = 10_000

interface GivenUp {
  id: string
  incarnation: number
}

export interface ForgettingParts {
  membership: Pick<
    Membership,
    'forget' | 'forgotten' | 'members' | 'onEvent' | 'onSetting' | 'outlive' | 'recall' | 'settings' | 'writeSetting'
  >
  /**
   * Releases the VIPs that this node took over from the given preferred owner, unless another member has those VIPs
   * configured.
   */
  retire: (preferredOwner: string) => void
  /** Returns why a dead member's host may still serve connections, or undefined (../flows/resets/still-serving.ts). */
  whyServing: (id: string) => string | undefined
  emit: (event: RecordedEvent) => void
}

export class Forgetting {
  readonly #parts: ForgettingParts
  readonly #ends: (() => void)[]
  #givenUp: readonly GivenUp[] = []
  /** Id of the member that signed the list. */
  #writer = ''
  #soon: NodeJS.Immediate | undefined
  /** Time at which each replaced member is removed, by id. */
  #replacedUntilMs: ReadonlyMap<string, number> = new Map()

  constructor(parts: ForgettingParts) {
    this.#parts = parts
    const { membership } = parts
    for (const setting of membership.settings()) this.#receive(setting)
    this.#ends = [
      membership.onSetting((setting) => this.#receive(setting)),
      membership.onEvent(() => this.#applySoon()),
    ]
  }

  close(): void {
    for (const end of this.#ends) end()
    clearImmediate(this.#soon)
  }

  /**
   * Removes members from the whole cluster.
   * @param name name or id of a dead or departed member; a name matches all such members that have it
   * @param force whether to remove a member whose host may still serve connections
   * @throws NodeError E_PEER_UNKNOWN, E_PEER_LIVES, E_PEER_RESTARTING
   */
  forget(name: string, force = false): Pick<ForgetJson, 'forgotten'> {
    const { membership } = this.#parts
    const isNamed = ({ record }: Pick<Member, 'record'>): boolean => record.name === name || record.id === name
    const resultOf = (some: readonly Pick<Member, 'record'>[]) => ({
      forgotten: some.map(({ record }) => ({ name: record.name, id: record.id })),
    })
    const named = membership.members().filter(isNamed)
    const gone = named.filter(isGone)
    // The old id of a rebuilt node goes by itself once its VIPs are kept, often just before the operator removes it.
    const kept = new Set(membership.members().flatMap(({ record }) => record.keptVips ?? []))
    const former = membership
      .forgotten()
      .filter((one) => isNamed(one) && one.record.homes.some((vip) => kept.has(vip)))
      .filter(({ record }) => !named.map(idOf).includes(record.id))
    if (gone.length === 0 && former.length > 0) return resultOf(former)
    if (named.length === 0) throw new NodeError('E_PEER_UNKNOWN', `no member is named ${JSON.stringify(name)}`)
    if (gone.length === 0) throw new NodeError('E_PEER_LIVES', `${name} is ${named[0]!.status}`)
    for (const { record } of force ? [] : gone) {
      const why = this.#parts.whyServing(record.id)
      if (why === undefined) continue
      throw new NodeError('E_PEER_RESTARTING', `${record.name} ${why}; removing it would break its connections`)
    }
    this.#remove(gone)
    return resultOf(gone)
  }

  /** Adds what becomes of the VIPs to the result of `forget`. VIPs that another node's file lists are left out. */
  withVips({ forgotten }: Pick<ForgetJson, 'forgotten'>): ForgetJson {
    const { membership } = this.#parts
    const isForgotten = ({ record }: Pick<Member, 'record'>): boolean => forgotten.some(({ id }) => id === record.id)
    const others = membership.members().filter((one) => !isForgotten(one))
    const vips = [...membership.members(), ...membership.forgotten()]
      .filter(isForgotten)
      .flatMap(({ record: { homes, own = [] } }) => homes.filter((vip) => own.every(({ inner }) => inner !== vip)))
    const result: ForgetJson = { forgotten, kept: [], retired: [] }
    for (const address of new Set(vips)) {
      const preferredOwners = others.filter(({ record }) => record.homes.includes(address))
      if (preferredOwners.length === 0) result.retired.push(address)
      else if (preferredOwners.every((one) => keeps(one, address)))
        result.kept.push({ address, by: preferredOwners[0]!.record.name })
    }
    return result
  }

  /**
   * Removes the old ids of reinstalled hosts. An old id stays while it is the only record of an address, because
   * clients may still use that address. Call it periodically.
   */
  removeReplaced({ members, nowMs }: Pick<ClusterState, 'members' | 'nowMs'>): void {
    const successors = confirmedSuccessorsOf(members)
    const untilMs = (id: string): number => this.#replacedUntilMs.get(id) ?? nowMs + REPLACED_LISTED_MS
    const due = members.filter((member) => {
      const id = idOf(member)
      return successors.has(id) && nowMs >= untilMs(id) && !hasOwnVip(member, members)
    })
    // If a removal has no effect, it is repeated after the same delay.
    const again = due.map((member) => [idOf(member), nowMs + REPLACED_LISTED_MS] as const)
    this.#replacedUntilMs = new Map([...[...successors.keys()].map((id) => [id, untilMs(id)] as const), ...again])
    try {
      if (due.length > 0) this.#remove(due)
    } catch (error) {
      // A malicious member can block the setting. The old id then stays listed, but gets no traffic.
      if (!(error instanceof GossipError)) throw error
    }
  }

  /** Makes the peers forget this node once it has left. For a node that has never served. */
  forgetSelf(): void {
    // This node would refute its own removal.
    this.close()
    try {
      this.#remove(this.#parts.membership.members().filter(({ self }) => self))
    } catch (error) {
      // A malicious member can block the setting. The node then stays listed as `left`.
      if (!(error instanceof GossipError)) throw error
    }
  }

  #remove(gone: readonly Member[]): void {
    const { membership } = this.#parts
    const members = membership.members()
    const more = gone.map(({ record: { id, incarnation } }) => ({ id, incarnation }))
    // Drop entries for live members, which have already refuted their removal.
    const over = new Set([...more.map(({ id }) => id), ...members.filter((member) => !isGone(member)).map(idOf)])
    const others = this.#givenUp.filter(({ id }) => !over.has(id))
    membership.writeSetting(SETTING, packValue([...others, ...more].slice(-GIVEN_UP_MAX)))
  }

  /**
   * Undoes the removal of members, regardless of which node requested it.
   * @param name name or id of a forgotten member; a name matches all such members that have it
   * @throws NodeError E_PEER_UNKNOWN
   */
  recall(name: string): RecallJson {
    const { membership } = this.#parts
    const forgotten: RecallJson['recalled'] = membership
      .forgotten()
      .map(({ record }) => ({ name: record.name, id: record.id }))
    // Also include ids from the removal list for which this node has no member record, because other members may still
    // have one.
    const ids = new Set(forgotten.map(({ id }) => id))
    for (const { id, incarnation } of this.#givenUp) {
      if (incarnation !== RECALLED && !ids.has(id)) forgotten.push({ name: null, id })
    }
    const named = forgotten.filter((one) => one.name === name || one.id === name)
    if (named.length === 0) {
      const known = membership.members().find(({ record }) => record.name === name || record.id === name)
      const text =
        known === undefined
          ? `no forgotten member is named ${name}`
          : `${name} has not been forgotten: its status is ${known.status}`
      const remedy = 'see the `member-forgotten` entries in `dpr events` for names and ids'
      throw new NodeError('E_PEER_UNKNOWN', text, { remedy })
    }
    const others = this.#givenUp.filter(({ id }) => named.every((one) => one.id !== id))
    const more = named.map(({ id }) => ({ id, incarnation: RECALLED }))
    membership.writeSetting(SETTING, packValue([...others, ...more].slice(-GIVEN_UP_MAX)))
    return { recalled: named }
  }

  #receive({ name, value, writer }: Setting): void {
    if (name !== SETTING) return
    const unpacked = unpackValue(value)
    const isRight = isArrayOf(unpacked, 2 * GIVEN_UP_MAX, (one): one is GivenUp => {
      return isRecord(one) && isPeerId(one['id']) && isVersion(one['incarnation'])
    })
    if (!isRight) return
    // Keep one entry per member. Two conflicting entries would be applied alternately forever.
    this.#givenUp = [...new Map(unpacked.map(({ id, incarnation }) => [id, { id, incarnation }])).values()]
    this.#writer = writer
    this.#applySoon()
  }

  /** Defers applying the list, so that it does not run inside a gossip callback. */
  #applySoon(): void {
    if (this.#givenUp.length === 0) return
    this.#soon ??= setImmediate(() => {
      this.#soon = undefined
      this.#apply()
    })
  }

  #apply(): void {
    const { membership, retire, emit } = this.#parts
    const known = new Map(membership.members().map((member) => [idOf(member), member]))
    const by = known.get(this.#writer)?.record.name ?? this.#writer
    for (const givenUp of this.#givenUp) {
      const { id, incarnation } = givenUp
      const member = known.get(id)
      if (incarnation === RECALLED) {
        if (member !== undefined || !membership.recall(id)) continue
        const name = membership.members().find((one) => idOf(one) === id)?.record.name ?? id
        emit({ type: 'member-recalled', member: name, why: `${by} restored the forgotten member ${name} (${id})` })
        continue
      }
      if (member === undefined || !isMeant(member, givenUp)) continue
      if (member.self) membership.outlive(incarnation)
      else if (membership.forget(id, incarnation)) {
        retire(id)
        const successor = successorsOf([...known.values()]).get(id)?.record
        const reason =
          successor === undefined ? '' : `: ${successor.name} (${successor.id}) has replaced it on its host`
        const why = `${by} removed ${member.record.name} (${id}) from the cluster${reason}`
        emit({ type: 'member-forgotten', member: member.record.name, why })
      }
    }
  }
}

/** Whether a member has a VIP configured that no live member has. Alias addresses cannot fail over and do not count. */
function hasOwnVip({ record: { homes, own = [] } }: Member, members: readonly Member[]): boolean {
  const others = members.filter((member) => !isGone(member)).flatMap(({ record }) => record.homes)
  const covered = new Set([...others, ...own.map(({ inner }) => inner)])
  return homes.some((address) => !covered.has(address))
}

function isMeant({ record }: Member, { incarnation }: GivenUp): boolean {
  return record.incarnation === incarnation || (record.incarnation < incarnation && incarnation <= FORETOLD_MAX)
}

function isGone({ status }: Member): boolean {
  return status === 'dead' || status === 'left'
}

function idOf({ record }: Member): string {
  return record.id
}
