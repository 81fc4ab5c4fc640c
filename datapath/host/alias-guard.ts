/**
 * nftables rules that stop packets with alias addresses from leaving through interfaces that have no tc egress hook. A
 * node with such an interface accepts no new redirected connections. The rules are needed because the sockets of
 * earlier connections keep retransmitting, and no tc filter can catch those packets.
 *
 * The tables are not recorded in the journal. Each process checks once whether they exist.
 */
import { hasEgressHook, type InterfaceIdentity } from '../../system/linux/links.ts'
import { ALIAS_RANGE, ALIAS_RANGE_IPV6, isAliasAddress } from '../../system/ip/alias-address.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import type { HostContext } from './host-context.ts'

const TABLE = 'dpr_alias'
/** Netfilter hook priority just after SNAT, which rewrites the source of a container's replies to the alias address. */
const PRIORITY = 101

/** Whether the tables exist. Unset until this process has written them or checked for them. */
const exists = new WeakMap<HostContext, boolean>()

/**
 * Installs rules that drop outgoing packets from or to alias addresses on interfaces that have no tc egress hook.
 * @throws HostError E_HOST_COMMAND
 */
export async function addAliasGuard(context: HostContext, interfaces: readonly InterfaceIdentity[]): Promise<void> {
  const aliases = await aliasesOf(context)
  const names = aliases.length === 0 ? [] : interfaces.filter((link) => !hasEgressHook(link)).map(({ name }) => name)
  if (names.length === 0) return
  exists.set(context, true)
  const ipv6 = aliases.some(isIpv6Text) ? tableText('ip6', ALIAS_RANGE_IPV6, names) : ''
  await context.tables.write(TABLE, tableText('ip', ALIAS_RANGE, names) + ipv6)
}

/**
 * Removes the rules, including those left by a previous daemon. Call it after the egress filters are installed.
 * @throws HostError E_HOST_COMMAND
 */
export async function removeAliasGuard(context: HostContext): Promise<void> {
  if (!(exists.get(context) ?? (await aliasesOf(context)).length > 0)) return
  const tables = await context.tables.existing([`ip ${TABLE}`, `ip6 ${TABLE}`])
  const lines = tables.map((table) => `delete table ${table};\n`)
  if (lines.length > 0) await context.tables.write(TABLE, lines.join(''), { recreate: true })
  exists.set(context, false)
}

async function aliasesOf(context: HostContext): Promise<string[]> {
  return (await context.journal()).entries.steered.filter(isAliasAddress)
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
