/** Validation rules for the `floatingIps` section. */
import { hostOf } from '../../../gossip/endpoint.ts'
import { ALIAS_RANGE } from '../../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { anchorAdvice, needsAnchor } from './floating-ip-keys.ts'
import { parseIp } from './ip.ts'
import { blockContains, once, type KeyPath, type Rule, type RuleProblem, type Sections } from './rule.ts'

type Settings = NonNullable<Sections['floatingIps']>

/** Builds a rule that applies only if the section is set. */
function withSection(rule: (settings: Settings, sections: Sections) => RuleProblem[]): Rule {
  return (sections) => (sections.floatingIps === undefined ? [] : rule(sections.floatingIps, sections))
}

const problem = (path: KeyPath, because: string, remedy: string): RuleProblem[] => [{ path, because, remedy }]

/** A floating IP is a local address of every node, so it can have no other role. */
const addressesHaveOneRole = withSection(({ addresses }, sections) =>
  addresses.flatMap((address, index) => {
    const path = ['floatingIps', 'addresses', index]
    const own = (['nodeAddress', 'nodeAddressIpv6', 'reachedAt'] as const).find((key) => sections[key] === address)
    if (own !== undefined) {
      return problem(path, `the same as ${own}`, `set ${own} to an address that always stays on this host`)
    }
    const list = (['published', 'anycast'] as const).find((key) => sections[key]?.includes(address))
    if (list !== undefined) {
      return problem(path, `which is also listed in ${list}`, `remove it from ${list} and from publishedRanges`)
    }
    const range = sections.publishedRanges?.find((range) => blockContains(range, address))
    if (range !== undefined) {
      const remedy = 'remove or narrow that block on every node: floating IPs need no VIP range'
      return problem(path, `inside publishedRanges (${range})`, remedy)
    }
    if (blockContains(ALIAS_RANGE, address)) {
      return problem(path, `inside ${ALIAS_RANGE}, which DPR uses for alias addresses`, 'use another address')
    }
    if (!isIpv6Text(address) && isIpv6Text(sections.nodeAddress ?? '')) {
      return problem(path, 'but nodeAddress is an IPv6 address', 'use an IPv4 address of this host as nodeAddress')
    }
    return []
  }),
)

const endpointsAreElsewhere = withSection(({ addresses }, { gossip, metrics }) => [
  ...(gossip?.seeds ?? []).flatMap((seed, index) =>
    addresses.includes(hostOf(seed))
      ? problem(['gossip', 'seeds', index], 'a floating IP, at which a node reaches only itself', 'use a node IP')
      : [],
  ),
  ...(metrics?.listen !== undefined && addresses.includes(hostOf(metrics.listen))
    ? problem(['metrics', 'listen'], 'a floating IP', 'use the node IP or 127.0.0.1')
    : []),
])

const anchorsFit = withSection(({ provider, addresses, anchors = {} }, { publishedRanges }) =>
  Object.entries(anchors).flatMap(([address, anchor]) => {
    const path = ['floatingIps', 'anchors', address]
    if (typeof parseIp(address) === 'bigint') {
      return problem(path, 'but IPv6 floating IPs arrive without NAT', 'remove the anchor')
    }
    if (!addresses.includes(address)) {
      const remedy = addresses.includes(anchor)
        ? `write the floating IP first: ${anchor}: ${address}`
        : 'use a listed floating IP as the key, without a prefix length'
      return problem(path, `but ${address} is not in floatingIps.addresses`, remedy)
    }
    if (provider !== 'hook' && !needsAnchor(provider, address)) {
      return problem(path, `but ${provider} delivers ${address} without NAT`, 'remove the anchor')
    }
    const remedy = "use this host's own address, to which the provider translates the floating IP"
    if (addresses.includes(anchor)) return problem(path, 'which is a floating IP', remedy)
    const range = publishedRanges?.find((range) => blockContains(range, anchor))
    return range === undefined ? [] : problem(path, `inside publishedRanges (${range})`, remedy)
  }),
)

const anchorsAreComplete = withSection(({ provider, addresses, anchors = {} }) =>
  addresses.flatMap((address, index) => {
    if (!needsAnchor(provider, address) || Object.hasOwn(anchors, address)) return []
    const remedy = `add anchors: { ${address}: ADDRESS } to floatingIps, with ${anchorAdvice(provider)}`
    return problem(
      ['floatingIps', 'addresses', index],
      `which ${provider} delivers by NAT, but it has no anchor`,
      remedy,
    )
  }),
)

const providerHasItsKeys = withSection((settings) => {
  const { provider } = settings
  const keys = [
    { key: 'region', isUsed: provider === 'aws', what: 'the region of the instances, such as eu-central-1' },
    { key: 'credentials', isUsed: provider === 'aws', what: undefined },
    { key: 'hook', isUsed: provider === 'hook', what: 'the absolute path of the program that moves an address' },
    { key: 'endpoint', isUsed: provider !== 'hook', what: undefined },
  ] as const
  return keys.flatMap(({ key, isUsed, what }) => {
    const path = ['floatingIps', key]
    if (settings[key] === undefined) return isUsed && what !== undefined ? problem(path, '', `set it to ${what}`) : []
    const because = `but the provider ${provider} does not use this key`
    return isUsed ? [] : problem(path, because, 'remove the key, or correct floatingIps.provider')
  })
})

const modeFits = withSection((_settings, { addressing, kubernetes }) => [
  ...(addressing === 'mac' || addressing === 'nat'
    ? problem(['addressing'], 'but floating IPs need tunnels', 'use addressing auto or ipip on every node')
    : []),
  ...(kubernetes === undefined
    ? []
    : problem(['floatingIps'], 'but the kubernetes section is set', 'remove it: Services cannot have floating IPs')),
])

export const FLOATING_IP_RULES: readonly Rule[] = [
  once(['floatingIps', 'addresses'], ({ floatingIps }) => floatingIps?.addresses),
  addressesHaveOneRole,
  endpointsAreElsewhere,
  anchorsFit,
  anchorsAreComplete,
  providerHasItsKeys,
  modeFits,
]
