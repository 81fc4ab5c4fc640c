/**
 * The journal: a write-ahead log of the daemon's changes to the host, with the original values. Each entry is written
 * and synced *before* the change is made, so after a crash the file lists at least every change that was made. Undoing
 * a change that never happened is harmless, because each undo step checks the current state first.
 *
 * A journal from an earlier boot or another network namespace is stale and is ignored.
 */
import { readFile, readlink } from 'node:fs/promises'
import { join } from 'node:path'
import { z } from 'zod'
import { HostError } from '../../system/errors.ts'
import { removeFile, removeHalfWritten, replaceAtomically } from '../../system/files/atomic-file.ts'
import { readStored, UntrustedFile } from '../../system/files/stored-file.ts'
import { isIpv6Sysctl, isSysctlKey, REDIRECTS } from '../../system/linux/sysctl.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import { isAddress, isInterfaceName, isPublishable } from './plan.ts'

/** The tables of nft.ts and arp-suppression.ts, prefixed with the family unless it is `ip`. */
const NFT_TABLES = ['dpr', 'dpr_guard', 'ip6 dpr', 'ip6 dpr_guard'] as const
const YIELD_TABLES = ['arp dpr_yield', 'ip6 dpr_yield'] as const

const FILE = 'host.json'
/** File size limit, far above what a thousand addresses and filters need. */
const BYTES_MAX = 16_777_216

const port = z.int().min(1).max(65_535)

const interfaceName = z.string().refine(isInterfaceName)
const address = z.string().refine(isAddress)
const ipv6Address = z.string().refine((text) => isPublishable(text) && isIpv6Text(text))
const ifindex = z.int().positive()

const sysctls = z.array(
  z.object({
    key: z.string().refine(isSysctlKey),
    owner: z.object({ name: interfaceName, ifindex }).optional(),
    before: z.int(),
    ours: z.int(),
  }),
)

const fileSchema = z.object({
  version: z.literal(1),
  bootId: z.string(),
  /** Network namespace, as in `net:[4026531840]`. */
  namespace: z.string(),
  /** Device to which the steering filters redirect. */
  device: interfaceName,
  sysctls,
  /** Change to the `REDIRECTS` sysctl, made for DPR's WireGuard devices. */
  redirects: z.object({ key: z.literal(REDIRECTS), before: z.int(), ours: z.int() }).optional(),
  /** Addresses that DPR has added to `lo`. */
  addresses: z.array(address),
  /** Interfaces whose clsact qdisc DPR created. */
  qdiscs: z.array(z.object({ interface: interfaceName, ifindex })),
  /** Interfaces that have DPR's filters, with the tc priorities in use. */
  filters: z.array(
    z.object({ interface: interfaceName, ifindex, preferences: z.array(z.int().positive().max(65_535)) }),
  ),
  /** Interfaces that have had steering filters and may still have the fallback decapsulator (kernel/fallback.ts). */
  fallbacks: z.array(z.object({ interface: interfaceName, ifindex })),
  /** IDs of the XDP programs that DPR attached. The kernel does not reuse program IDs until the next boot. */
  drivers: z.array(z.int().positive()).default([]),
  /** VIPs that are steered, or were steered most recently. RSTs from these addresses are suppressed. */
  steered: z.array(address),
  /** DPR's nft tables that may exist. */
  tables: z.array(z.enum(NFT_TABLES)),
  /** nft tables for ARP and NDP suppression. */
  yields: z.array(z.enum(YIELD_TABLES)).default([]),
  /** Whether the nft table of the port filter may exist. */
  hasPortFilter: z.literal(true).optional(),
  /** Whether that table has the rules for routed clients instead, and their routes may exist. */
  hasRoutedClients: z.literal(true).optional(),
  /** Whether the nft table for the replies of UDP servers may exist. */
  hasUdpReplies: z.literal(true).optional(),
  /** Set if `lo` may have the hook for local clients. `acceptLocal` is the previous value of that sysctl. */
  loopback: z.object({ ownsQdisc: z.boolean(), acceptLocal: z.int() }).optional(),
  /** Anycast VIPs for which DPR may have installed a route. */
  routes: z.array(z.string().refine(isPublishable)).default([]),
  /** Devices that DPR created and that outlive the daemon. */
  devices: z.array(interfaceName).default([]),
  /**
   * Node-IP mode: this node's client-facing IPs and the TCP service ports. RSTs from these addresses and ports are
   * suppressed in the same way as RSTs from VIPs.
   */
  own: z
    .object({
      addresses: z.array(z.string().refine(isPublishable)),
      ports: z.array(port),
      ranges: z.array(z.tuple([port, port])).optional(),
    })
    .optional(),
  /** The guard process. Its start time protects against PID reuse. */
  guard: z.object({ pid: z.int().min(2), startTicks: z.int().nonnegative() }).optional(),
  /** IPv6 entries, which the file keeps apart from the IPv4 entries above. */
  ipv6: z
    .object({
      addresses: z.array(ipv6Address),
      steered: z.array(ipv6Address),
      sysctls,
      tables: z.array(z.enum(NFT_TABLES)),
    })
    .optional(),
})

/** Journal entries with IPv4 and IPv6 merged. */
export type JournalEntries = Omit<z.infer<typeof fileSchema>, 'ipv6'>

function readFileEntries({ ipv6, ...entries }: z.infer<typeof fileSchema>): JournalEntries {
  if (ipv6 === undefined) return entries
  return {
    ...entries,
    addresses: [...entries.addresses, ...ipv6.addresses],
    steered: [...entries.steered, ...ipv6.steered],
    sysctls: [...entries.sysctls, ...ipv6.sysctls],
    tables: [...entries.tables, ...ipv6.tables],
  }
}

function fileEntries(entries: JournalEntries): z.infer<typeof fileSchema> {
  const of = (isIpv6: boolean) => ({
    addresses: entries.addresses.filter((text) => isIpv6Text(text) === isIpv6),
    steered: entries.steered.filter((text) => isIpv6Text(text) === isIpv6),
    sysctls: entries.sysctls.filter((change) => isIpv6Sysctl(change) === isIpv6),
    tables: entries.tables.filter((table) => table.startsWith('ip6 ') === isIpv6),
  })
  const ipv6 = of(true)
  const isUsed = Object.values(ipv6).some((list) => list.length > 0)
  return { ...entries, ...of(false), ...(isUsed && { ipv6 }) }
}

export interface Journal {
  readonly entries: Readonly<JournalEntries>
  /** Writes the changed entries and returns once they are on disk. Calls must not overlap. */
  record(change: (draft: JournalEntries) => void): Promise<void>
  /** Deletes the journal file. Call it once all changes have been undone. */
  discard(): Promise<void>
}

/**
 * Opens the journal in a runtime directory. The file is created by the first `record`.
 * @param onVoid called with the reason if a stale journal is ignored.
 * @throws HostError E_JOURNAL if the file exists but is not a valid journal.
 */
export async function openJournal(
  runtimeDirectory: string,
  device: string,
  onVoid: (why: string) => void,
): Promise<Journal> {
  const file = join(runtimeDirectory, FILE)
  const bootId = (await readFile('/proc/sys/kernel/random/boot_id', 'utf8')).trim()
  const namespace = await readlink('/proc/self/ns/net')
  const empty: JournalEntries = {
    version: 1,
    bootId,
    namespace,
    device,
    sysctls: [],
    addresses: [],
    qdiscs: [],
    filters: [],
    fallbacks: [],
    drivers: [],
    steered: [],
    tables: [],
    yields: [],
    routes: [],
    devices: [],
  }

  const found = await readEntries(runtimeDirectory, file, bootId)
  const isVoid = found !== undefined && (found.bootId !== bootId || found.namespace !== namespace)
  if (isVoid) onVoid(found.bootId === bootId ? 'it is from another network namespace' : 'it is from an earlier boot')
  let entries = found === undefined || isVoid ? empty : found

  return {
    get entries() {
      return entries
    },
    async record(change) {
      const draft = structuredClone(entries)
      change(draft)
      await writeDurably(file, `${JSON.stringify(fileEntries(draft), undefined, 2)}\n`)
      entries = draft
    },
    async discard() {
      await removeFile(file)
      entries = empty
    },
  }
}

async function readEntries(directory: string, file: string, bootId: string): Promise<JournalEntries | undefined> {
  let text: string
  try {
    await removeHalfWritten(directory, FILE)
    text = readStored(file, BYTES_MAX).toString()
  } catch (error) {
    // Reject a journal written by another user, because the daemon undoes its entries as root.
    if (error instanceof UntrustedFile) {
      throw new HostError(
        'E_JOURNAL',
        `${file} was not written by a daemon running as this user: ${error.message}`,
        `rm ${file}`,
      )
    }
    if (error instanceof Error && 'code' in error && error.code === 'ENOENT') return undefined
    throw journalError(`cannot read ${file}`, error)
  }
  // This version cannot restore that sysctl, so it must not report the host as restored.
  if (text.includes('fwmark_reflect') && text.includes(bootId)) {
    const message = `${file} lists host changes of a release before 0.4.0, which this version cannot revert`
    throw new HostError('E_OLD_RELEASE', message, 'Reboot the host.')
  }
  try {
    return readFileEntries(fileSchema.parse(JSON.parse(text)))
  } catch (error) {
    throw journalError(`${file} is not a valid journal of host changes`, error)
  }
}

async function writeDurably(file: string, text: string): Promise<void> {
  try {
    await replaceAtomically(file, text, 0o600, { directoryMode: 0o755 })
  } catch (error) {
    throw journalError(`cannot write ${file}`, error)
  }
}

function journalError(message: string, cause: unknown): HostError {
  return new HostError(
    'E_JOURNAL',
    `${message}: ${String(cause)}`,
    'The runtimeDirectory must be writable only by the daemon. You can delete a corrupt journal; afterwards, ' +
      'check the addresses on lo, arp_ignore, arp_announce, and the tc filters at priorities 48101 to 48103, ' +
      '48110 and 48111.',
    cause,
  )
}
