/**
 * Detects whether this host may have DNAT rules that hide a running server from DPR. Such a server has no local socket
 * on the service port, and the local port probe (datapath/tun/hairpin-device.ts) may miss it. Examples are third-party
 * eBPF programs and a rule for a specific interface, such as `iifname "eth0" tcp dport 80 redirect to :8080`. The check
 * inspects /proc and `nft list ruleset`, which includes iptables-nft rules.
 */
import { readFile } from 'node:fs/promises'
import type { Commands } from '../linux/command.ts'

/**
 * Which connections may be subject to DNAT. `by-interface` means that DNAT depends on the ingress interface, or that
 * the rules cannot be inspected.
 */
export type Translations = 'none' | 'any' | 'by-interface'

const TRANSLATES = /\b(?:dnat|redirect|tproxy)\b/iu
const NAMES_INTERFACE = /\biif(?:name)? (?!!=)/u
const GOES_ON = /\b(?:jump|goto|vmap)\b/u
/** Devices of Cilium and Calico, which do DNAT in eBPF without netfilter rules. */
const PROGRAMS = /^\s*(?:cilium_host|bpfin\.cali|bpfout\.cali):/mu
/** Matches the first line of DPR's own tables, which do no DNAT. */
const OWN_TABLE = /^table \S+ dpr/u
/** Number of lines in an empty /proc/net/ip_vs. */
const IPVS_HEADER_LINES = 3

export async function readTranslations(commands: Pick<Commands, 'run'>): Promise<Translations> {
  const read = (name: string): Promise<string> => readFile(`/proc/net/${name}`, 'latin1').catch(() => '')
  const [devices, tables, tables6, virtual] = await Promise.all(
    ['dev', 'ip_tables_names', 'ip6_tables_names', 'ip_vs'].map(read),
  )
  // iptables-legacy rules do not appear in the nftables ruleset.
  if (PROGRAMS.test(devices!) || /^nat$/mu.test(`${tables}\n${tables6}`)) return 'by-interface'
  const rules = await commands.run('nft', ['--terse', 'list', 'ruleset']).catch(() => undefined)
  if (rules === undefined) return 'by-interface'
  const found = translationsIn(rules)
  return found === 'none' && virtual!.trim().split('\n').length > IPVS_HEADER_LINES ? 'any' : found
}

/** @param ruleset output of `nft list ruleset` */
export function translationsIn(ruleset: string): Translations {
  const lines: string[] = []
  let isOwn = false
  for (const line of ruleset.split('\n')) {
    if (line.startsWith('table ')) isOwn = OWN_TABLE.test(line)
    if (!isOwn) lines.push(line)
  }
  if (!lines.some((line) => TRANSLATES.test(line))) return 'none'
  const isNamed = (line: string): boolean => NAMES_INTERFACE.test(line) && (TRANSLATES.test(line) || GOES_ON.test(line))
  return lines.some(isNamed) ? 'by-interface' : 'any'
}
