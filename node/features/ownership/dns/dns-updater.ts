/**
 * Elects the DNS updater among the responsive nodes that advertise a task. Nodes whose updates work are preferred, then
 * the lowest id. Nodes with the same membership view agree without coordination. While views differ, two nodes may send
 * the same update. Pure.
 */
import type { Member } from '../../../../gossip/types.ts'
import { isAnswering, type DnsInput } from './dns-addresses.ts'

/** @returns the elected node; undefined if no responsive node advertises the task */
export function dnsUpdaterOf(
  task: string,
  clusterState: Pick<DnsInput, 'members' | 'nowMs' | 'config'>,
): Member | undefined {
  let chosen: { member: Member; works: boolean } | undefined
  for (const member of clusterState.members) {
    if (!isAnswering(member, clusterState)) continue
    const own = member.record.names?.find((one) => one.task === task)
    if (own === undefined) continue
    const isFirst =
      chosen === undefined || (own.works === chosen.works ? member.record.id < chosen.member.record.id : own.works)
    if (isFirst) chosen = { member, works: own.works }
  }
  return chosen?.member
}
