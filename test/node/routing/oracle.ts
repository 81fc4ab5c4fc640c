/** The full computation of routing: every table of every service from the member records, with nothing reused. */
import type { SnapshotTable } from '../../../datapath/snapshot.ts'
import type { Config } from '../../../node/base/config/keys.ts'
import { policySettings } from '../../../node/routing/snapshot-publisher.ts'
import { serviceOn } from '../../../node/state/services/advertised.ts'
import { runsOn, type Health, type Service } from '../../../node/state/services/service.ts'
import type { ClusterState } from '../../../node/state/cluster-state.ts'
import { poolKey } from '../../../node/state/inputs.ts'
import { withBestTier } from '../../../policy/preference.ts'
import { servicePolicy } from '../../../policy/service-policy.ts'
import type { PolicyView } from '../../../policy/types.ts'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'

/** The last change of health by service, scope and node. */
export type HealthChanges = ReadonlyMap<string, { health: Health; sinceMs: number }>

export interface Table extends Pick<SnapshotTable, 'localLimit' | 'stateless'> {
  affinity?: boolean
  isRemote?: boolean | undefined
  ring: ArrayLike<number>
  fixed?: ArrayLike<number> | undefined
  hashTable: ArrayLike<number>
  refusing: ArrayLike<number>
}

export interface Expected {
  protocol: 'tcp' | 'udp'
  port: number
  address: string
  /** Computed on demand, because it is expensive. */
  table: () => Table
}

/** Returns the table for each service at each of its addresses, and the health changes to pass to the next call. */
export function fullRouting(
  state: ClusterState,
  policy: Config['policy'],
  before: HealthChanges,
  isSelected: (service: Service) => boolean,
) {
  const { known, stored, addresses, config, ejections, nowMs } = state
  const changes = new Map<string, { health: Health; sinceMs: number }>()
  const all = addresses.map(({ address }) => address)
  const expected = stored.table.all.flatMap((service, place) => {
    if (!isSelected(service)) return []
    const backends = stored.backends[place]
    const states = known.map(({ member }) => serviceOn(member.record, service, backends))
    const refusedAt = known.map(({ missingVips }, node) => [
      ...(states[node]?.refusedAt ?? []),
      ...(states[node]?.runs ? missingVips.filter((vip) => service.vips?.includes(vip)) : []),
    ])
    const resumedMs = known.map(({ id }, node) => {
      const health = states[node]?.share === 0 ? 'refused' : 'healthy'
      const key = `${service.name} paused ${id}`
      const last = before.get(key)
      if (last !== undefined || health !== 'healthy')
        changes.set(key, last?.health === health ? last : { health, sinceMs: nowMs })
      return health === 'healthy' ? (changes.get(key)?.sinceMs ?? -Infinity) : -Infinity
    })
    const healthIn = (scope: string, isIpv6: boolean) =>
      known.map(({ id, hasIpv6 }, node) => {
        const isOut = (isIpv6 && !hasIpv6) || refusedAt[node]!.includes(scope)
        const health = (isOut ? undefined : states[node]?.[isIpv6 ? 'ipv6' : 'health']) ?? 'refused'
        const key = `${service.name} ${scope} ${id}`
        const last = before.get(key)
        if (backends === undefined && (last !== undefined || health !== 'healthy'))
          changes.set(key, last?.health === health ? last : { health, sinceMs: nowMs })
        const sinceMs = Math.max(changes.get(key)?.sinceMs ?? -Infinity, resumedMs[node]!)
        return { health, sinceMs: health === 'healthy' ? sinceMs : -Infinity }
      })
    const byFamily = [healthIn('IPv4', false), all.some(isIpv6Text) ? healthIn('IPv6', true) : []]
    return stored.table.addressesOf(service, all).map((address): Expected => {
      const isIpv6 = isIpv6Text(address)
      const lacks = known.map(({ missingVips }, node) => states[node]?.runs === true && missingVips.includes(address))
      const hasOwnTable = refusedAt.flat().includes(address) || lacks.includes(true)
      const health = hasOwnTable ? healthIn(address, isIpv6) : byFamily[Number(isIpv6)]!
      const table = (): Table => {
        const restrictions = ejections.restrictions.get(poolKey(service.name, isIpv6))
        const members = known.map(({ policy: member, id }, node) => ({
          ...member,
          health: lacks[node] ? 'refused' : health[node]!.health,
          eligibleForMs: Math.min(member.eligibleForMs, nowMs - health[node]!.sinceMs),
          ...(health[node]!.health !== 'refused' && {
            fixedShare: states[node]!.share,
            endpoints: states[node]!.endpoints,
          }),
          share: restrictions?.get(id)?.share,
        }))
        const isRemote = !runsOn(service, config, backends) || undefined
        const settings = {
          ...policySettings(policy, config.load),
          name: service.policy ?? policy.name,
          hasSmallHashTable: backends !== undefined || service.nodes !== undefined,
        }
        const view = { members, isRemote, hasAffinity: service.affinity && true } as PolicyView
        const { ring, hashTable, fixed, ...options } = servicePolicy(withBestTier(view), settings, 0)
        const refusing = members.filter(({ id, health: one }) => one === 'refused' || restrictions?.get(id)?.isRefusing)
        return { ...options, isRemote, ring, hashTable, fixed, refusing: refusing.map(({ index }) => index) }
      }
      return { protocol: service.protocol, port: service.port, address, table }
    })
  })
  return { expected, changes }
}
