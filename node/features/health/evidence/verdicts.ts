/** Turns the collected evidence into conditions, and into one state for each address and service. Pure. */
import type { Condition } from '../../../base/conditions/condition.ts'
import { CONDITIONS, UNKNOWN } from '../../../base/conditions/table.ts'
import type { EvidenceJson, VerdictJson } from '../../../base/schema/evidence-api.ts'
import { shownAddress } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'
import { isReply, type ProbeResult } from './address-probes.ts'
import type { EntryReports } from './entry-reports.ts'
import { entryNodeOf } from './probe-plan.ts'
import type { TrafficLog } from './traffic-log.ts'

/** For how long an answer is evidence. */
const FRESH_MS = 15_000
const BY_CLIENTS: VerdictJson = { state: 'answering', why: 'clients get answers' }
export const BY_PROBE: VerdictJson = { state: 'answering', why: 'a probe was answered' }

export interface Collected {
  clusterState: ClusterState
  results: readonly ProbeResult[]
  traffic: Pick<TrafficLog, 'addressServedMs' | 'serviceServedMs'>
  reports: Pick<EntryReports, 'causeAt' | 'misplacement'>
}

/** Returns the outages that this node's probes show, also those of its own router. */
export function probeConditions({
  clusterState: { addresses, members, self },
  results,
  reports,
}: Collected): Condition[] {
  const found = new Map<string, Condition>()
  const addressDown = (vip: AnnouncedAddress, why: string, mayHaveMoved = false): void => {
    const [subject, { name }] = [shownAddress(vip), entryNodeOf(vip)!.record]
    const text = `${subject} on ${name} does not answer: ${why}${mayHaveMoved ? `; whether it has moved is ${UNKNOWN}` : ''}`
    found.set(subject, {
      code: mayHaveMoved ? 'address-unreached' : 'address-failing',
      subject,
      text,
      related: { node: [name] },
    })
  }
  for (const { target, is, why } of results) {
    // A node that advertises this fault reports it already.
    if (is === 'cut-off' && !self.member.record.unfit?.cutOff.length)
      found.set(why, { code: 'router-unreachable', key: why, text: why })
    else if (is === 'address-down')
      addressDown(target.vip, why, target.vip.own === undefined && members.some(({ status }) => status === 'dead'))
    else if (is === 'port-down') {
      const [subject, address] = [target.service!.name, shownAddress(target.vip)]
      const related = { node: [entryNodeOf(target.vip)!.record.name], address: [address] }
      const text = `${subject} at ${address} does not answer: ${why}`
      found.set(`${subject} ${address}`, { code: 'service-filtered', subject, key: address, text, related })
    }
  }
  for (const vip of addresses) {
    const cause = entryNodeOf(vip)?.self === true ? reports.causeAt(vip.address) : undefined
    if (cause !== undefined) addressDown(vip, cause)
  }
  return [...found.values()]
}

/** Failures come first, then real traffic, then probes. */
export function evidenceJson(collected: Collected, conditions: readonly Condition[]): EvidenceJson {
  const { clusterState, results, traffic } = collected
  const { addresses, services, nowMs } = clusterState
  const byAddress = Map.groupBy(results, ({ target }) => target.vip.address)
  const byService = Map.groupBy(results, ({ target }) => target.service?.name)
  const bySubject = new Map(conditions.map((one) => [one.subject, one]))
  const isFresh = (atMs: number): boolean => nowMs - atMs < FRESH_MS
  const verdict = (
    subject: string,
    servedMs: number,
    probes: readonly ProbeResult[],
    isProof: typeof isReply,
    why: () => string,
  ): VerdictJson => {
    const condition = bySubject.get(subject)
    if (condition)
      return {
        state: CONDITIONS[condition.code].severity === 'critical' ? 'failing' : 'unverified',
        why: condition.text,
      }
    if (isFresh(servedMs)) return BY_CLIENTS
    if (probes.some(({ is, atMs }) => isProof(is) && isFresh(atMs))) return BY_PROBE
    const tried = probes.find((one) => !isProof(one.is) && one.why !== '')
    return { state: 'unverified', why: `no client was answered recently, and ${tried?.why ?? why()}` }
  }
  const unprobed = whyUnprobed(clusterState)
  return {
    addresses: addresses.map((vip) => {
      const address = shownAddress(vip)
      const why = (): string => whyUnprobedAt(vip, collected) ?? unprobed
      return {
        address,
        ...verdict(address, traffic.addressServedMs(vip.address), byAddress.get(vip.address) ?? [], isReply, why),
      }
    }),
    services: services.table.all.map(({ name, protocol, allow, deny }) => {
      const why = (): string =>
        protocol === 'udp' ? 'UDP is not probed' : (allow ?? deny) ? 'its access list would drop a probe' : unprobed
      return {
        service: name,
        ...verdict(name, traffic.serviceServedMs(name), byService.get(name) ?? [], (is) => is === 'open', why),
      }
    }),
  }
}

function whyUnprobed({ members }: ClusterState): string {
  if (!members.some(({ self, status }) => !self && status === 'alive')) return 'there is no peer to probe it'
  return 'this node has not probed it'
}

function whyUnprobedAt(vip: AnnouncedAddress, { reports }: Collected): string | undefined {
  if (vip.isAnycast === true) return 'an anycast VIP is not probed'
  return entryNodeOf(vip)?.self === true ? reports.misplacement(vip) : undefined
}
