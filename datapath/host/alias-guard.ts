/**
 * nftables rules that keep alias addresses off interfaces without a tc egress hook. The node accepts no redirected connections
 * while it has such an interface, but sockets of earlier connections still retransmit, and nothing else would catch their packets.
 *
 * The tables are not in the journal, which has to stay readable for released versions. Each process looks for them once instead.
 */
import { hasEgressHook, type InterfaceIdentity } from '../linux/links.ts'
import { INNER_RANGE, INNER_RANGE_IPV6, isInnerAddress } from '../packet/inner-address.ts'
import { isIpv6Text } from '../packet/ip-text.ts'
import type { HostContext } from './host-context.ts'

const TABLE = 'dpr_alias'
/** Hook priority after source NAT, which gives a container's replies the alias address. */
const PRIORITY = 101

/** Whether the tables exist; no entry until this process has written them or looked for them. */
const exists = new WeakMap<HostContext, boolean>()

/**
 * Drops packets from or to alias addresses that would leave by those of the interfaces that have no egress hook.
 * @throws DatapathError E_HOST_COMMAND
 */
export async function addAliasGuard(context: HostContext, interfaces: readonly InterfaceIdentity[]): Promise<void> {
  const aliases = await aliasesOf(context)
  const names = aliases.length === 0 ? [] : interfaces.filter((link) => !hasEgressHook(link)).map(({ name }) => name)
  if (names.length === 0) return
  exists.set(context, true)
  const ipv6 = aliases.some(isIpv6Text) ? tableText('ip6', INNER_RANGE_IPV6, names) : ''
  await context.tables.write(TABLE, tableText('ip', INNER_RANGE, names) + ipv6)
}

/**
 * Removes the rules, also those of an earlier daemon. Call it after the egress filters are in place.
 * @throws DatapathError E_HOST_COMMAND
 */
export async function removeAliasGuard(context: HostContext): Promise<void> {
  if (!(exists.get(context) ?? (await aliasesOf(context)).length > 0)) return
  const tables = (await context.commands.run('nft', ['list', 'tables'])).split('\n')
  const lines = tables.filter((line) => line.endsWith(` ${TABLE}`)).map((line) => `delete ${line};\n`)
  if (lines.length > 0) await context.tables.write(TABLE, lines.join(''), { anew: true })
  exists.set(context, false)
}

async function aliasesOf(context: HostContext): Promise<string[]> {
  return (await context.journal()).entries.steered.filter(isInnerAddress)
}

function tableText(family: 'ip' | 'ip6', range: string, interfaces: readonly string[]): string {
  const table = `table ${family} ${TABLE}`
  const leaving = `oifname { ${interfaces.map((name) => `"${name}"`).join(', ')} }`
  return [
    `add ${table}; delete ${table}; ${table} {`,
    `chain leaving { type filter hook postrouting priority ${PRIORITY}; policy accept;`,
    `${leaving} ${family} saddr ${range} counter drop;`,
    `${leaving} ${family} daddr ${range} counter drop;`,
    '}; };\n',
  ].join('\n')
}
