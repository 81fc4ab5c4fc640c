/** Describes DNS failover for `dpr status`, from the member records. Pure. */
import type { Member } from '../../../../gossip/types.ts'
import type { DnsJson } from '../../../base/schema/control-api.ts'
import { someOf } from '../../../base/format.ts'
import type { AddressState, TrackedAddress } from './address-states.ts'
import type { DnsInput } from './dns-addresses.ts'
import { dnsUpdaterOf } from './dns-updater.ts'
import type { Condition } from '../../../base/conditions/condition.ts'

/** An address problem is reported after this time, because verification and learning a public IP take a few seconds. */
const REPORT_AFTER_MS = 15_000

/** Returns one entry per DNS update task in the cluster, including the tasks of unreachable nodes. */
export function dnsJson(clusterState: Pick<DnsInput, 'members' | 'nowMs' | 'config'>): DnsJson[] {
  const tasks = clusterState.members.flatMap(({ status, record }) => (status === 'left' ? [] : (record.names ?? [])))
  return [...Map.groupBy(tasks, ({ task }) => task)].map(([task, advertised]) => {
    const updater = dnsUpdaterOf(task, clusterState)
    const { works = false, holds } = updater?.record.names?.find((one) => one.task === task) ?? {}
    const { provider = 'unknown', record = null } = advertised[0]!
    return {
      provider,
      record,
      updater: updater?.record.name ?? null,
      works,
      addresses: holds === undefined ? null : [...holds.addresses],
      count: holds?.count ?? null,
      ttlSeconds: holds?.ttlSeconds || null,
      pending: holds?.pending ?? false,
    }
  })
}

/** Returns the addresses that the DNS updaters report in their records; undefined if none reports any. */
export function heldAddresses(clusterState: Parameters<typeof dnsJson>[0]): ReadonlySet<string> | undefined {
  const held = dnsJson(clusterState).flatMap(({ addresses }) => addresses ?? [])
  return held.length === 0 ? undefined : new Set(held)
}

/**
 * Returns warnings about healthy nodes whose addresses are not added to DNS.
 * @param held from `heldAddresses`
 * @param isUpdater whether to include the addresses of peers
 */
export function addressConditions(
  addresses: Iterable<TrackedAddress>,
  held: ReadonlySet<string> | undefined,
  isUpdater: boolean,
  nowMs: number,
): Condition[] {
  const persistent = [...addresses].filter(({ state, sinceMs, nodes }) => {
    return (state === 'offline' || nowMs - sinceMs >= REPORT_AFTER_MS) && nodes.some(({ self }) => self || isUpdater)
  })
  const warning = (
    code: Condition['code'],
    key: string,
    isAffected: (one: TrackedAddress) => boolean,
    text: (list: string, node: Member) => string,
  ) => {
    const affected = persistent.filter(isAffected)
    const list = someOf(affected.map(({ address, nodes }) => `${address} (${nodes[0]!.record.name})`))
    return affected.length === 0 ? [] : [{ code, key, text: text(list, affected[0]!.nodes[0]!) }]
  }
  const check = ({ record }: Member): string =>
    `check the node's address and reachedAt, and that peers may connect to TCP port ${record.gossipPort} there`
  // A record keeps a faulty address while it has no better one, and while updates fail.
  const faultConditions = (state: AddressState, fault: string, remedy: (node: Member) => string) =>
    [true, false].flatMap((isRemoved) =>
      warning(
        'dns-address-unreachable',
        `${state} ${isRemoved}`,
        (one) => one.state === state && (held?.has(one.address) === false) === isRemoved,
        (list, node) =>
          `${isRemoved ? 'removed from DNS, because' : 'not removed from DNS, although'} ${fault}: ${list}; ${remedy(node)}`,
      ),
    )
  const choose = 'set reachedAt to the public IP, or privateAddress: publish if clients use the private address'
  return [
    ...warning(
      'dns-address-unreachable',
      'unverified',
      ({ state, privacy }) => state === 'unverified' && privacy !== 'withhold',
      (list, node) => `not added to DNS, because no peer has reached the node at this address: ${list}; ${check(node)}`,
    ),
    ...faultConditions('failed', 'peers do not reach the node at this address', check),
    ...faultConditions(
      'offline',
      'the node has lost this address or its default route',
      ({ record }) => `check ip address and ip route on ${record.name}`,
    ),
    ...warning(
      'dns-address-private',
      'withhold',
      ({ state, privacy }) => state !== 'lost' && privacy === 'withhold',
      (list) => `withheld from DNS, because the address is private and no public IP is known: ${list}; ${choose}`,
    ),
    ...warning(
      'dns-address-private',
      'auto',
      ({ state, privacy }) => state !== 'lost' && privacy === 'auto',
      (list) => `DNS failover knows only a private address: ${list}; ${choose}`,
    ),
  ]
}
