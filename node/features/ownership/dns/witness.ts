/**
 * Verifies the node IPs of peers, so that DNS gets only addresses that work. A witness connects to the gossip port at a
 * peer's node IP, authenticates the peer there, and reports the result in its own signed member record.
 *
 * The witnesses of an address are the two nodes that follow its node in id order and have that address family. While
 * neither reaches the address, up to eight nodes try. The cost per node is therefore independent of the cluster's size.
 *
 * A witness reports a failure only if it has reached the address before, or if another node answers there. Otherwise it
 * may just be unable to probe, for example behind a NAT without hairpinning. For the same reason, a node whose own node
 * IP is offline reports only that, and nothing about its peers in that address family.
 */
import { endpointText, isDialableHost } from '../../../../gossip/endpoint.ts'
import { WITNESSED_MAX, type Member, type Membership, type WitnessedAddress } from '../../../../gossip/types.ts'
import { isReportedOffline, witnessKey } from './address-states.ts'
import { typeOf } from '../../../host/dns/provider.ts'

const WITNESSES_USUAL = 2
const WITNESSES_MAX = 8
/** Interval between verifications. Each costs about 20 ms of CPU time at both ends. */
const VERIFY_EVERY_MS = 20_000
const RETRY_MS = 1_000
const HANDSHAKE_MS = 5_000
/** Consecutive failures after which a verified address counts as failed. */
const FAILURES_MAX = 3
const CONCURRENT_MAX = 4

interface Target {
  member: Member
  address: string
  endpoint: string
  /** The reported result; undefined if there is none. */
  ok: boolean | undefined
  failures: number
  /** Time of the next verification; Infinity during one. */
  nextMs: number
}

export class Witness {
  readonly #identify: Membership['identify']
  readonly #now: () => number
  #targets: ReadonlyMap<string, Target> = new Map()
  #running = 0
  /** This node's reports about its own offline addresses. */
  #offline: readonly WitnessedAddress[] = []

  constructor(identify: Membership['identify'], now: () => number) {
    this.#identify = identify
    this.#now = now
  }

  /** The results for this node's member record. */
  get results(): WitnessedAddress[] {
    const ofPeers = [...this.#targets.values()].flatMap(({ member, address, ok }) =>
      ok === undefined || !this.#canTest(address) ? [] : [{ id: member.record.id, address, ok }],
    )
    return [...this.#offline, ...ofPeers].slice(0, WITNESSED_MAX)
  }

  /** Sets this node's offline node IPs. @param id of this node */
  setOffline(id: string, addresses: readonly string[]): void {
    this.#offline = addresses.map((address) => ({ id, address, ok: false }))
    for (const target of this.#targets.values()) if (!this.#canTest(target.address)) target.failures = 0
  }

  /** Selects the addresses that this node verifies. Call it when the membership changes. */
  assign(members: readonly Member[]): void {
    const self = members.find((member) => member.self)!
    const ring = members
      .filter(({ status }) => status !== 'left')
      .toSorted((a, b) => (a.record.id < b.record.id ? -1 : 1))
    const at = ring.indexOf(self)
    const before = this.#targets
    const targets = new Map<string, Target>()
    // The live witnesses between the current member and this node.
    const closer: Member[] = []
    for (let step = 1; step < ring.length && targets.size < WITNESSED_MAX; step++) {
      const member = ring.at(at - step)!
      for (const { address } of member.record.own ?? []) {
        const endpoint = endpointAt(address, member, self)
        if (endpoint === undefined || targets.size === WITNESSED_MAX || !isNeeded(address, member, closer)) continue
        const key = witnessKey(member.record.id, address)
        const target = before.get(key) ?? { member, address, endpoint, ok: undefined, failures: 0, nextMs: 0 }
        // A node that returns may have a different address now.
        const hasReturned = member.status === 'alive' && !isVerifiable(target.member)
        const isOnlineAgain = isReportedOffline(address, target.member) && !isReportedOffline(address, member)
        if (isOnlineAgain) target.failures = 0
        if ((hasReturned || isOnlineAgain) && target.nextMs < Infinity) target.nextMs = 0
        targets.set(key, Object.assign(target, { member, endpoint }))
      }
      if (member.status === 'alive' && member.record.witnessed !== undefined) closer.push(member)
    }
    this.#targets = targets
  }

  /** Starts the verifications that are due. */
  tick(): void {
    const nowMs = this.#now()
    for (const target of this.#targets.values()) {
      if (this.#running === CONCURRENT_MAX) return
      if (nowMs >= target.nextMs && isVerifiable(target.member) && this.#canTest(target.address))
        void this.#verify(target)
    }
  }

  #canTest(address: string): boolean {
    return this.#offline.every((own) => typeOf(own.address) !== typeOf(address))
  }

  async #verify(target: Target): Promise<void> {
    const before = target.member
    target.nextMs = Infinity
    this.#running++
    const found = await this.#identify(target.endpoint, HANDSHAKE_MS)
    this.#running--
    const { member } = target
    if (found === member.record.id) {
      target.ok = true
      target.failures = 0
    } else if (isVerifiable(member) && member.record.incarnation === before.record.incarnation) {
      target.failures++
      if (found !== undefined || (target.ok === true && target.failures >= FAILURES_MAX)) target.ok = false
    }
    const isSettled = found !== undefined || target.failures >= FAILURES_MAX
    target.nextMs = this.#now() + (isSettled ? VERIFY_EVERY_MS : RETRY_MS)
  }
}

/** Whether a failure to reach the member would say something about its address. */
function isVerifiable({ status, record }: Member): boolean {
  return status === 'alive' && record.restartLeaseMs === 0
}

function isNeeded(address: string, member: Member, closer: readonly Member[]): boolean {
  let count = 0
  let isReached = false
  for (const witness of closer) {
    if (endpointAt(address, member, witness) === undefined) continue
    count++
    isReached ||= witness.record.witnessed!.some(
      (one) => one.ok && one.id === member.record.id && one.address === address,
    )
    if (count >= (isReached ? WITNESSES_USUAL : WITNESSES_MAX)) return false
  }
  return true
}

/** Returns the gossip endpoint at a member's address; undefined if the witness lacks that family or must not dial it. */
function endpointAt(address: string, { record: { gossipPort } }: Member, witness: Member): string | undefined {
  return isDialableHost(address, witness.record) ? endpointText({ address, port: gossipPort }) : undefined
}
