/**
 * Generates the nftables table that applies the access lists and bans to packets which no datapath has seen: those of
 * routed clients, and all packets while no datapath runs.
 *
 *   arriving ─▶ in_all: by address ─▶ in_at_N, in_any: by port ─▶ in_list_N, in_bans: by client ─▶ in_excluded: drop
 *
 * The `out_` chains match UDP in the other direction, and note the host's own requests so that their responses pass.
 * A conntrack match would turn on connection tracking for the whole host. In nft 0.9.8, a keyword such as `in` cannot
 * name a chain.
 */
import { hash } from 'node:crypto'
import { JUDGED_MARK } from '../../../datapath/kernel/filters-layout.generated.ts'
import { PROBE_INTERFACES } from '../../../datapath/host/nft-matches.ts'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { formatIp, ipBlockOf, parseIp } from '../../base/config/ip.ts'
import { formatPortRange } from '../../base/config/ports.ts'
import { BAN_MS_MAX } from '../../base/schema/ban-api.ts'
import type { AccessPlan } from '../boot/access-plan.ts'

export const ACCESS_TABLE = 'dpr_access'
export const DELETE_ACCESS_TABLE = `add table inet ${ACCESS_TABLE}\ndelete table inet ${ACCESS_TABLE}\n`

/** Hook priorities: before `dpr_guard` clears the mark and before DNAT, and after SNAT. */
const [ARRIVING, LEAVING] = [-398, 101]
/** The timeout is that of conntrack for UDP streams. */
const REQUESTS = 'flags dynamic,timeout; timeout 120s; size 65536'
/** These clients address the node itself if its IP is also an anchor, as in floating.bpf.c. */
const PRIVATE = ['10.0.0.0/8', '100.64.0.0/10', '172.16.0.0/12', '192.168.0.0/16']

const FAMILIES = [
  { ip: 'ip', proto: 'ipv4', has: (text: string) => !isIpv6Text(text), ones: '255.255.255.255' },
  { ip: 'ip6', proto: 'ipv6', has: isIpv6Text, ones: 'ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff' },
]
const IN = { name: 'in', server: 'd', client: 's' }
const OUT = { name: 'out', server: 's', client: 'd' }

const chain = (name: string, rules: readonly string[]): string => [`chain ${name} {`, ...rules, '}'].join('\n')
const quote = (name: string): string => `"${name}"`

/** nft rejects an empty set, so the result is empty without elements. */
function withSet(before: string, elements: readonly string[], after = ''): string[] {
  return elements.length === 0 ? [] : [`${before} { ${elements.join(', ')} } ${after}`]
}

const planChains = new WeakMap<AccessPlan, string>()

/** Names the empty chain that identifies a table's plan. A saved ruleset may restore an outdated table at any time. */
export function planChain(plan: AccessPlan): string {
  return planChains.getOrInsertComputed(plan, () => `plan_${hash('sha256', JSON.stringify(plan)).slice(0, 16)}`)
}

/**
 * @param isEarly whether the names of the datapath's interfaces may be unknown or outdated
 * @param nowMs Unix time, from which the timeouts of the bans count
 */
export function accessScript(plan: AccessPlan, isEarly: boolean, nowMs = Date.now()): string {
  const udp = plan.services.filter(({ protocol }) => protocol === 'udp')
  const noted = udp.some(({ list }) => list !== undefined) ? FAMILIES : []
  const fromNetwork = isEarly ? '' : withSet('iifname', plan.interfaces.map(quote)).join('')
  const bans = banSets(plan, nowMs)
  const leaving = () => [
    chain(
      'out_excluded',
      noted.map(({ ip }) => `update @requests_${ip} { ${ip} daddr . udp dport . udp sport }`),
    ),
    ...matchingChains({ ...plan, services: udp }, OUT, false),
    chain('leaving', [`type filter hook postrouting priority ${LEAVING};`, 'meta l4proto udp goto out_all']),
  ]
  return [
    `${DELETE_ACCESS_TABLE}table inet ${ACCESS_TABLE} {`,
    ...noted.map(
      ({ ip, proto }) => `set requests_${ip} { type ${proto}_addr . inet_service . inet_service; ${REQUESTS}; }`,
    ),
    ...plan.lists.flatMap(listSets),
    chain('in_excluded', [
      // A server's replies look like requests too, and must not keep a routed client's session open.
      ...noted.map(({ ip }) => `${fromNetwork}${ip} saddr . udp sport . udp dport @requests_${ip} accept`),
      'counter drop',
    ]),
    ...(bans.length > 0
      ? [
          ...bans.map(({ set }) => set),
          chain(
            'in_bans',
            bans.map(({ rule }) => rule),
          ),
        ]
      : []),
    ...matchingChains(plan, IN, bans.length > 0),
    chain('arriving', [
      `type filter hook prerouting priority ${ARRIVING};`,
      `meta mark & ${JUDGED_MARK} != 0 accept`,
      'tcp flags & (syn | ack) != syn accept',
      'iif lo accept',
      ...[...PROBE_INTERFACES, ...(plan.device === undefined ? [] : [plan.device])].map(
        (name) => `iifname "${name}" accept`,
      ),
      // The packet has passed this chain already, with its real interface.
      'meta iifkind "vrf" accept',
      'goto in_all',
    ]),
    ...(noted.length > 0 ? leaving() : []),
    ...(isEarly ? [] : [chain(planChain(plan), [])]),
    '}\n',
  ].join('\n')
}

/** One hash set per prefix length, because the elements of an interval set cannot overlap and expire separately. */
function banSets({ bans = [] }: AccessPlan, nowMs: number): { set: string; rule: string }[] {
  const active = bans.filter(([, untilMs]) => untilMs > nowMs)
  return FAMILIES.flatMap(({ ip, proto, has, ones }) => {
    const byLength = Map.groupBy(
      active.filter(([block]) => has(block)),
      ([block]) => Number(block.split('/')[1] ?? (ip === 'ip' ? 32 : 128)),
    )
    return Array.from(byLength, ([length, some]) => {
      const name = `bans_${length}_${ip}`
      const elements = some.map(([block, untilMs]) => `${block.split('/')[0]} timeout ${timeoutOf(untilMs - nowMs)}`)
      const mask = formatIp(ipBlockOf(parseIp(ones)!, length).base)
      return {
        set: `set ${name} { type ${proto}_addr; flags timeout; elements = { ${elements.join(', ')} }; }`,
        rule: `${ip} saddr & ${mask} @${name} counter drop`,
      }
    })
  })
}

/** A clock that is far behind at boot must not make nft reject the table. */
function timeoutOf(leftMs: number): string {
  return `${Math.ceil(Math.min(leftMs, BAN_MS_MAX) / 1_000)}s`
}

function listSets(list: AccessPlan['lists'][number], index: number): string[] {
  return FAMILIES.flatMap(({ ip, proto, has }) =>
    (['allow', 'deny'] as const).flatMap((kind) => {
      const head = `set ${kind}_${index}_${ip} { type ${proto}_addr; flags interval; auto-merge; elements =`
      return withSet(head, list[kind]?.filter(has) ?? [], '; }')
    }),
  )
}

/** Returns the chains that lead from `NAME_all` to `NAME_excluded`. */
function matchingChains(plan: AccessPlan, { name, server, client }: typeof IN, hasBans: boolean) {
  const { services, lists, vips, nodeIps, anchors, interfaces, clusterIps = [] } = plan
  const unlisted = hasBans ? 'goto in_bans' : 'accept'
  const byClient = (index: number): string[] =>
    FAMILIES.flatMap(({ ip, proto, has }) => {
      const { allow, deny } = lists[index] ?? {}
      const outside = allow?.some(has) ? `${ip} ${client}addr != @allow_${index}_${ip}` : `meta nfproto ${proto}`
      return [deny?.some(has) ? `${ip} ${client}addr @deny_${index}_${ip}` : [], allow ? outside : []].flat()
    }).map((match) => `${match} goto ${name}_excluded`)
  const byPort = (some: typeof services): string[] =>
    [...Map.groupBy(some, ({ protocol }) => protocol)].flatMap(([protocol, group]) => {
      const verdicts = group.flatMap(({ ports, list }) =>
        ports.map((one) => `${formatPortRange(one)} : ${list === undefined ? unlisted : `goto ${name}_list_${list}`}`),
      )
      return withSet(`${protocol} ${server}port vmap`, verdicts)
    })
  const listed = [...new Set(services.flatMap((service) => service.vips ?? []))]
  const verdictAt = (vip: string) => `goto ${name}_${listed.includes(vip) ? `at_${listed.indexOf(vip)}` : 'any'}`
  const byAddress = (addresses: readonly string[], match = ''): string[] =>
    FAMILIES.flatMap(({ ip, has }) => {
      const verdicts = [...new Set(addresses)].filter(has).map((one) => `${one} : ${verdictAt(one)}`)
      return withSet(`${match}${ip} ${server}addr vmap`, verdicts)
    })
  const used = new Set(services.flatMap(({ list }) => list ?? []))
  return [
    ...[...used].map((index) =>
      chain(`${name}_list_${index}`, [...(hasBans ? ['jump in_bans'] : []), ...byClient(index)]),
    ),
    chain(`${name}_any`, byPort(services.filter((service) => service.vips === undefined))),
    ...listed.map((vip, index) =>
      chain(`${name}_at_${index}`, [...byPort(services.filter((one) => one.vips?.includes(vip))), `goto ${name}_any`]),
    ),
    chain(`${name}_all`, [
      // Linux 5.10 would read a port from the payload of a non-first fragment.
      'ip frag-off & 0x1fff != 0 accept',
      'frag frag-off != 0 accept',
      ...anchors.map(({ vip, anchor, isNodeIp }) => {
        const clients = withSet(`ip ${client}addr !=`, isNodeIp ? PRIVATE : []).join('')
        return `ip ${server}addr ${anchor} ${clients}${verdictAt(vip)}`
      }),
      ...byAddress([...vips, ...nodeIps]),
      // A peer sees only the node IP of a masqueraded client.
      ...(name === IN.name ? byAddress(clusterIps, withSet('iifname !=', interfaces.map(quote)).join('')) : []),
    ]),
  ]
}
