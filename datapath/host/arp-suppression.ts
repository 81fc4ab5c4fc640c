/**
 * Suppresses the kernel's ARP and NDP replies for a VIP that another host has taken over. While the daemon is down, the
 * kernel may answer ARP for this node's VIPs (`KernelArpFallback` in interfaces.ts). A peer may take over such a VIP at
 * the same time, for example if the guard process is late or a restart is slow. Two hosts would then answer for one
 * VIP, with no daemon to detect it. Two nftables rules prevent this. They stay installed as long as the node owns a
 * VIP:
 *
 *   another host announces the VIP ─▶ VIP is added to the set `taken` ─▶ kernel replies for it are dropped
 *
 * The datapath's own replies use a packet socket and bypass these rules.
 *
 * These tables are separate from the tables in nft.ts, which are replaced whenever a daemon dies or starts. Replacing
 * these tables would clear the `taken` set just when it is needed.
 */
import { PERIODIC_RATE } from '../datapath.ts'
import type { HostContext } from './host-context.ts'
import type { JournalEntries } from './journal.ts'
import type { HostInterface } from './plan.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'

const TABLE = 'dpr_yield'
type YieldTable = JournalEntries['yields'][number]

/** A VIP owner announces its VIPs every five seconds, so an entry of the set `taken` survives one lost announcement. */
const TAKEN_SECONDS = 12

/** The owner of many VIPs takes longer to repeat them all. */
function takenSeconds(vips: number): number {
  return Math.max(TAKEN_SECONDS, Math.ceil((2 * vips) / PERIODIC_RATE) + 2)
}

interface Family {
  table: YieldTable
  has: (address: string) => boolean
  addressType: string
  sender: string
  senderMac: string
  /** nft match for any address announcement, whether solicited or gratuitous. */
  announcement: string
  answer: string
}

const FAMILIES: readonly Family[] = [
  {
    table: 'arp dpr_yield',
    has: (address) => !isIpv6Text(address),
    addressType: 'ipv4_addr',
    sender: 'arp saddr ip',
    senderMac: 'arp saddr ether',
    announcement: '',
    answer: 'arp operation reply',
  },
  {
    table: 'ip6 dpr_yield',
    has: isIpv6Text,
    addressType: 'ipv6_addr',
    sender: 'ip6 saddr',
    senderMac: 'ether saddr',
    announcement: 'icmpv6 type nd-neighbor-advert ',
    answer: 'icmpv6 type nd-neighbor-advert',
  },
]

export interface Announced {
  /** Interfaces on which this node announces VIPs. An announcement sent on one of them may be received on another. */
  interfaces: readonly Pick<HostInterface, 'name' | 'mac'>[]
  /** IPv4 and IPv6 VIPs. */
  addresses: readonly string[]
}

/**
 * Installs the suppression rules for the VIPs that this node announces. If an address family has no VIPs left, its
 * table is kept, because the kernel may still be answering for the previous VIPs.
 * @param isChanged true if this node has just become the only owner of its VIPs: the `taken` set is cleared. If false,
 * the set is kept, and rules that another program removed are restored.
 * @throws HostError E_HOST_COMMAND if the kernel does not support these table families
 */
export async function installArpSuppression(
  context: HostContext,
  { interfaces, addresses }: Announced,
  isChanged: boolean,
): Promise<void> {
  const macs = [...new Set(interfaces.map(({ mac }) => mac))]
  if (macs.length === 0) return
  const wanted = FAMILIES.filter(({ has }) => addresses.some(has))
  const journal = await context.journal()
  // Record the tables before this node owns a VIP, so that a failover does not wait for the disk.
  const possible = FAMILIES.filter(({ has }) => addresses.some(has) || journal.entries.steered.some(has))
  const missing = possible.map(({ table }) => table).filter((table) => !journal.entries.yields.includes(table))
  if (missing.length > 0) await journal.record((draft) => void draft.yields.push(...missing))
  if (wanted.length === 0) return
  // Flushing a table removes its rules but keeps its set elements.
  const empty = isChanged ? deletion : (table: YieldTable) => `add table ${table}\nflush table ${table}\n`
  const seconds = takenSeconds(Math.max(addresses.length, journal.entries.steered.length))
  const text = wanted.map((family) => yieldTable(family, addresses.filter(family.has), macs, seconds))
  const before = wanted.map(({ table }) => empty(table))
  await context.tables.write(TABLE, text.join(''), { before: before.join(''), recreate: isChanged })
}

function yieldTable(family: Family, addresses: readonly string[], macs: readonly string[], seconds: number): string {
  const { table, addressType, sender, senderMac, announcement, answer } = family
  // nft 0.9.8 crashes at its exit if the block of a table that the script has flushed declares a set.
  return `add table ${table}
add set ${table} taken { type ${addressType}; flags dynamic,timeout; timeout ${TAKEN_SECONDS}s; }
table ${table} {
  chain hearing {
    type filter hook input priority 0; policy accept;
    ${announcement}${sender} { ${addresses.join(', ')} } ${senderMac} != { ${macs.join(', ')} } update @taken { ${sender} timeout ${seconds}s }
  }
  chain answering {
    type filter hook output priority 0; policy accept;
    ${answer} ${sender} @taken drop
  }
}
`
}

/** Removes the tables of both families. */
export async function removeYieldTables(context: HostContext): Promise<void> {
  const journal = await context.journal()
  if (journal.entries.yields.length === 0) return
  // If the kernel does not support the table family, even a delete fails.
  const there = await context.tables.existing(journal.entries.yields)
  if (there.length > 0) await context.commands.run('nft', ['-f', '-'], there.map(deletion).join(''))
  await journal.record((draft) => {
    draft.yields = []
  })
}

/** nft commands that delete a table. The table is added first, because deleting a missing table fails. */
function deletion(table: YieldTable): string {
  return `add table ${table}\ndelete table ${table}\n`
}
