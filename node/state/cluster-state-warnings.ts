/** Builds the `dpr status` warnings about inconsistent member records. Pure. */
import { withoutReplaced } from '../../gossip/replaced.ts'
import type { Member } from '../../gossip/types.ts'
import { isPrivateIpv4, isPublicIpv4 } from '../base/config/ip.ts'
import type { AnnouncedAddress } from './vip-owners.ts'
import { isClaimed, keeps, present, shownAddress, waivesFailback } from './claims.ts'
import type { Addressing, Config } from '../base/config/keys.ts'
import { someOf } from '../base/format.ts'
import { escapeInvisible, stripInvisible } from '../base/text.ts'
import { oldPeersText } from './old-peers.ts'
import { lacksIpv6Tunnel } from './path-choice.ts'
import { mtuWarnings } from './segment-mtus.ts'
import { withCode, type Condition } from '../base/conditions/condition.ts'

interface Warned {
  members: readonly Member[]
  addresses: readonly AnnouncedAddress[]
  /** Configuration of this node. */
  config: Pick<Config, 'addressing' | 'encryption' | 'nodeAddress' | 'nodeAddressIpv6'>
  /** Ids of the peers whose tunnel MTU is too small for IPv6. */
  narrow: ReadonlySet<string>
  /** Whether the cluster has an IPv6 service address. */
  isIpv6: boolean
}

export function memberConditions({ members, addresses, config, narrow, isIpv6 }: Warned): Condition[] {
  const oldPeers = oldPeersText(members)
  return [
    ...withCode('peer-too-old', oldPeers === undefined ? [] : [oldPeers]),
    ...addresses.flatMap((row) => withCode('address-duplicated', preferredOwnersWarning(row), shownAddress(row))),
    ...withCode('nopreempt-differs', nopreemptWarnings(members, addresses)),
    ...withCode('duplicate-node-name', nameWarnings(withoutReplaced(members))),
    ...withCode('addressing-differs', addressingWarnings(members, config.addressing)),
    ...withCode('mtu-differs', mtuWarnings(members)),
    ...members.flatMap((member) => withCode('node-behind-nat', translatedWarning(member), member.record.name)),
    ...withCode('path-needs-ipv6', apartWarnings(members, config)),
    ...withCode('ipv6-route-missing', isIpv6 ? ipv6Warnings(members) : []),
    ...withCode('path-mtu-small', isIpv6 ? narrowWarnings(members, narrow) : []),
  ]
}

/**
 * Warns about a VIP that is configured on several nodes. This also happens if a host is reinstalled with
 * another node IP, because its old id is then not recognized as replaced (gossip/replaced.ts).
 */
function preferredOwnersWarning(row: AnnouncedAddress): string[] {
  const { vipOwners, isAnycast, isFloatingIp } = row
  const preferredOwners = row.preferredOwners.filter((member) => !keeps(member, row.address))
  const address = shownAddress(row)
  if (isAnycast === true || isFloatingIp === true || preferredOwners.length <= 1) return []
  const announced = `${vipOwners[0]?.record.name ?? 'no node'} currently announces it`
  const liveOwners = preferredOwners.filter(({ status }) => status === 'alive' || status === 'suspect')
  const former = preferredOwners.find(
    ({ status, record }) =>
      (status === 'dead' || status === 'left') && liveOwners.some((member) => member.record.name === record.name),
  )
  const names = preferredOwners
    .filter((preferredOwner) => preferredOwner !== former)
    .map(({ record }) => record.name)
    .join(' and ')
  if (former === undefined)
    return [`${address} is configured on ${names}, but must be configured on only one node; ${announced}`]
  const { name } = former.record
  const earlier = `a previous node named ${name} that ${former.status === 'left' ? 'has left' : 'sends no gossip'}`
  const remedy = `if ${name} was reinstalled, run dpr peers forget ${name} to remove the old entry`
  return [`${address} is configured on ${names} and on ${earlier}; ${announced}; ${remedy}`]
}

/** Warns if `nopreempt` is set in the cluster, but not on a preferred owner, where alone it has an effect. */
function nopreemptWarnings(members: readonly Member[], addresses: readonly AnnouncedAddress[]): string[] {
  const set = members.filter((member) => present(member) && waivesFailback(member))
  if (set.length === 0) return []
  const preferredOwners = new Set(addresses.filter(isClaimed).flatMap(({ preferredOwners: some }) => some))
  const lacking = [...preferredOwners].filter((member) => present(member) && !waivesFailback(member))
  if (lacking.length === 0) return []
  const namesOf = (some: readonly Member[]): string => someOf(some.map(({ record }) => record.name))
  return [
    `nopreempt is set on ${namesOf(set)}, but the VIPs of ${namesOf(lacking)} still fail back; set it on every node`,
  ]
}

/**
 * Warns if only some nodes use NAT mode, because flows are not redirected between a node in NAT mode and a node in
 * another mode.
 */
function addressingWarnings(members: readonly Member[], addressing: Addressing): string[] {
  const isNat = addressing === 'nat'
  const names = members
    .filter(({ self, status, record }) => !self && (status === 'alive' || status === 'suspect') && !record.draining)
    .filter(({ record }) => (record.restores === true) !== isNat)
    .map(({ record }) => record.name)
  if (names.length === 0) return []
  const [have, lack, them] = names.length === 1 ? ['has', 'lacks', 'it'] : ['have', 'lack', 'them']
  const problem = isNat
    ? `${someOf(names)} ${lack} addressing: nat, which this node has`
    : `${someOf(names)} ${have} addressing: nat, but this node has addressing: ${addressing}`
  return [`${problem}; no connections are redirected between ${them} and this node`]
}

/**
 * Warns about a peer in node-IP mode whose advertised address differs from its observed address, which suggests 1:1
 * NAT.
 */
function translatedWarning({ self, status, record, metAt }: Member): string[] {
  const isAdvertised = record.own?.some(({ address }) => address === record.gossipAddress) === true
  if (self || status !== 'alive' || !isAdvertised || metAt === undefined || metAt === record.gossipAddress) return []
  // A peer in the same private network connects from its private address.
  if (isPrivateIpv4(metAt) && isPublicIpv4(record.gossipAddress)) return []
  return [
    `${record.name} advertises node IP ${record.gossipAddress}, but peers reach it at ${metAt}: ` +
      `if it is behind 1:1 NAT, set reachedAt: ${metAt} on ${record.name}`,
  ]
}

/** Warns about peers to which no tunnel is possible because one of the two nodes is IPv6-only. */
function apartWarnings(members: readonly Member[], config: Warned['config']): string[] {
  const names = members
    .filter(({ self, status, record }) => !self && status === 'alive' && lacksIpv6Tunnel(config, record))
    .map(({ record }) => record.name)
  if (names.length === 0) return []
  return [
    `no connections are redirected between ${someOf(names)} and this node: one side is IPv6-only; ` +
      'set nodeAddressIpv6 and encryption: all on the other side',
  ]
}

/** Warns about nodes without a route to IPv6 clients. Called only if the cluster has an IPv6 service address. */
function ipv6Warnings(members: readonly Member[]): string[] {
  const names = members
    .filter(({ status, record }) => status === 'alive' && !record.draining && record.routesIpv6 !== true)
    .map(({ record }) => record.name)
  if (names.length === 0) return []
  return [`${someOf(names)} ${names.length === 1 ? 'has' : 'have'} no route to IPv6 clients: other nodes serve them`]
}

function narrowWarnings(members: readonly Member[], narrow: ReadonlySet<string>): string[] {
  const names = members.filter(({ record }) => narrow.has(record.id)).map(({ record }) => record.name)
  if (names.length === 0) return []
  const they = names.length === 1 ? 'it' : 'them'
  return [
    `the tunnel MTU to ${someOf(names)} is below the IPv6 minimum of 1,280 bytes: ` +
      `this node redirects no IPv6 connections to ${they}`,
  ]
}

function nameWarnings(members: readonly Member[]): string[] {
  const alike = new Map<string, string[]>()
  for (const { record } of members.filter(({ status }) => status !== 'left')) {
    const names = alike.get(stripInvisible(record.name))
    if (names === undefined) alike.set(stripInvisible(record.name), [record.name])
    else names.push(record.name)
  }
  return [...alike]
    .filter(([, names]) => names.length > 1)
    .map(([name, names]) => {
      const written = [...new Set(names)].filter((each) => each !== name)
      if (written.length === 0) return `${names.length} nodes are named ${name}`
      return (
        `${names.length} nodes have names that look like ${name}: ` +
        `some are spelled ${someOf(written.map((each) => escapeInvisible(each)))}`
      )
    })
}
