/**
 * Decides which addresses are fit for DNS, from their health (dns-addresses.ts), the witnesses' results (witness.ts)
 * and their history. record-plan.ts turns these states into changes. No I/O.
 *
 *     state        is added   stays in the record
 *     serving      yes        yes
 *     waiting      no         yes    recovered a moment ago
 *     changing     no         yes    failover or daemon restart
 *     unverified   no         yes    healthy node IP at which no peer has authenticated the node
 *     lost         no         until record-plan.ts has enough evidence
 *     down         no         no     unhealthy, or drained while an undrained node's address works
 *     failed       no         no     node IP at which the witnesses no longer reach the node
 *     offline      no         no     node IP that its node has lost, or that has lost its default route
 */
import type { Member, MemberRecord } from '../../../../gossip/types.ts'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { isPublicIpv4 } from '../../../base/config/ip.ts'
import { Quorum, votersOf, type Share } from '../../../state/quorum.ts'
import { addressHealth, isAnswering, type AddressHealth, type DnsInput } from './dns-addresses.ts'

/** Delay before a recovered address is added, by the number of its recent failures. This damps flapping. */
const RECOVERY_MS = [500, 500, 5_000, 15_000, 30_000] as const
/** A failure counts as recent for this long. */
const RECENT_MS = 600_000
/** Time that the witnesses need to verify all addresses after DNS failover is enabled or the cluster has started. */
const VERIFICATION_MS = 10_000

export type AddressState = 'serving' | 'waiting' | 'changing' | 'unverified' | 'lost' | 'down' | 'failed' | 'offline'

export interface TrackedAddress extends Omit<AddressHealth, 'health'> {
  state: AddressState
  sinceMs: number
  /** Time since which one of the address's nodes has been suspect or dead; undefined if all are alive. */
  missingMs: number | undefined
  isVerified: boolean
  /** Whether the address has been verified at any time since this node learned of it. */
  wasVerified: boolean
  /** Set for a private node IP. With `auto`, nothing in the cluster state suggests that its node has a public IP. */
  privacy: MemberRecord['privateAddress']
  /** Times of the recent failures. */
  failuresMs: readonly number[]
}

/** What the witnesses report about one address of one node. */
type Evidence = 'verified' | 'failed'

export class AddressStates {
  readonly #quorum = new Quorum()
  #isAlone = true
  #addresses: ReadonlyMap<string, TrackedAddress> = new Map()
  #startedMs: number | undefined
  #nowMs = 0
  #membershipState: object | undefined
  /** The latest evidence by `witnessKey`. It outlasts the witnesses that supplied it. */
  #evidence: ReadonlyMap<string, Evidence> = new Map()
  #seesPublicNetwork = false

  /** All service addresses, in the order of the cluster state. */
  get addresses(): ReadonlyMap<string, TrackedAddress> {
    return this.#addresses
  }

  /** `alone`: this node knows no other member, not even one that has left. */
  get share(): Share | 'alone' {
    return this.#isAlone ? 'alone' : this.#quorum.share
  }

  /** See `Quorum.confirmedMs`. */
  get confirmedMs(): number {
    return this.#quorum.confirmedMs
  }

  /** Whether the first results of the witnesses are still expected. */
  get isVerifying(): boolean {
    const isYoung = this.#nowMs - (this.#startedMs ?? this.#nowMs) < VERIFICATION_MS
    return isYoung && this.#addresses.values().some(({ state }) => state === 'unverified')
  }

  update(input: DnsInput): void {
    const isFirst = this.#startedMs === undefined
    this.#startedMs ??= input.nowMs
    this.#nowMs = input.nowMs
    this.#quorum.update(votersOf(input.members), input.nowMs, (voter) => isAnswering(voter, input))
    this.#isAlone = input.members.length === 1
    if (input.membershipState !== this.#membershipState) this.#readRecords(input.members)
    this.#membershipState = input.membershipState
    const all = addressHealth(input)
    const tracked = all.map((one) => this.#track(one, isFirst))
    const preferred = tracked.filter(({ state }, at) => all[at]!.health !== 'drained' && MAY_WORK.has(state))
    const families = new Set(preferred.map(({ address }) => isIpv6Text(address)))
    this.#addresses = new Map(
      all.map((one, at) => {
        const isSpare = one.health === 'drained' && families.has(isIpv6Text(one.address))
        return [one.address, isSpare ? this.#track({ ...one, health: 'down' }, isFirst) : tracked[at]!]
      }),
    )
  }

  #track({ health, ...facts }: AddressHealth, isFirst: boolean): TrackedAddress {
    const { address, isNodeIp, nodes } = facts
    const nowMs = this.#nowMs
    const last = this.#addresses.get(address)
    const node = nodes.find(({ status }) => status === 'alive') ?? nodes[0]
    const evidence =
      isNodeIp && node !== undefined ? this.#evidence.get(witnessKey(node.record.id, address)) : 'verified'
    let state: AddressState
    if (health === 'lost') state = 'lost'
    else if (isNodeIp && node !== undefined && isReportedOffline(address, node)) state = 'offline'
    else if (evidence === 'failed') state = 'failed'
    else if (health === 'down') state = 'down'
    else if (evidence === undefined) state = 'unverified'
    else if (health === 'changing') state = isFirst ? 'changing' : stateInChange(last, isNodeIp)
    else state = isFirst || hasRecovered(last, nowMs) ? 'serving' : 'waiting'
    const hasFailed = (last?.state === 'serving' || last?.state === 'changing') && !WORKING.has(state)
    const recent = (last?.failuresMs ?? []).filter((atMs) => nowMs - atMs < RECENT_MS)
    const setting = isNodeIp && address === node?.record.gossipAddress ? node.record.privateAddress : undefined
    return {
      ...facts,
      state,
      sinceMs: state === last?.state ? last.sinceMs : nowMs,
      missingMs: nodes.every(({ status }) => status === 'alive') ? undefined : (last?.missingMs ?? nowMs),
      isVerified: evidence === 'verified',
      wasVerified: evidence === 'verified' || last?.wasVerified === true,
      privacy: setting !== undefined && this.#seesPublicNetwork ? 'withhold' : setting,
      failuresMs: hasFailed ? [...recent, nowMs].slice(-RECOVERY_MS.length) : recent,
    }
  }

  /** One success outweighs failures, because a witness may fail for reasons of its own, or lie. */
  #readRecords(members: readonly Member[]): void {
    const current = new Map<string, Evidence>()
    const former = new Set<string>()
    for (const { status, record } of members) {
      for (const { id, address, ok } of record.witnessed ?? []) {
        const key = witnessKey(id, address)
        if (id === record.id) continue
        if (status === 'alive' && (ok || !current.has(key))) current.set(key, ok ? 'verified' : 'failed')
        else if (ok) former.add(key)
      }
    }
    const nodeIps = members.flatMap((member) => (member.record.own ?? []).map(({ address }) => ({ member, address })))
    this.#evidence = new Map(
      nodeIps.flatMap(({ member, address }) => {
        const key = witnessKey(member.record.id, address)
        const assumed = former.has(key) ? 'verified' : undefined
        const evidence = current.get(key) ?? this.#evidence.get(key) ?? assumed
        return evidence === undefined ? [] : [[key, evidence]]
      }),
    )
    this.#seesPublicNetwork = members.some(
      ({ record, metAt = '' }) =>
        record.privateAddress === 'withhold' || isPublicIpv4(record.gossipAddress) || isPublicIpv4(metAt),
    )
  }
}

const WORKING: ReadonlySet<AddressState> = new Set(['serving', 'changing'])
const MAY_WORK: ReadonlySet<AddressState> = new Set([...WORKING, 'waiting', 'unverified'])

/** A failover or restart neither adds an address to the record nor removes it. */
function stateInChange(last: TrackedAddress | undefined, isNodeIp: boolean): AddressState {
  if (last === undefined) return isNodeIp ? 'unverified' : 'down'
  return last.state === 'serving' || last.state === 'lost' ? 'changing' : last.state
}

function hasRecovered(last: TrackedAddress | undefined, nowMs: number): boolean {
  if (last?.state !== 'waiting') return last !== undefined && WORKING.has(last.state)
  return nowMs - last.sinceMs >= RECOVERY_MS[Math.min(last.failuresMs.length, RECOVERY_MS.length - 1)]!
}

/** Whether a node reports its own node IP as offline. */
export function isReportedOffline(address: string, { record }: Member): boolean {
  return record.witnessed?.some((one) => one.id === record.id && one.address === address && !one.ok) === true
}

export function witnessKey(id: string, address: string): string {
  return `${id} ${address}`
}
