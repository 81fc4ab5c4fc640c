/** Finds the ports that the host's own DNAT rules take, such as Docker's published ports, in `nft list table`. Pure. */
import { PORT_MAX } from '../../base/config/service-syntax.ts'
import type { Steps } from './time-slices.ts'

/** Limits the work for a rule with a huge port range. */
const PORTS_MAX = 8_192
/** Tables and chains whose rules DPR derives from the Services instead, and chains that see no client's packets. */
const SKIPPED_TABLE = /^table \S+ (?:dpr|kube-proxy\b)/u
const SKIPPED_CHAIN = /^\tchain (?:KUBE-(?!HOSTPORTS)|output\b|postrouting\b)/iu
const IPTABLES_NAT = /^table ip6? nat /u
const PORT_MATCH = /\b(tcp|udp|th) dport (\d[\d-]*|\{[^}]*\})/u
const DESTINATION = /\bip6? daddr ([\da-f.:]+) /u

/** @returns port ids */
export function* dnatPortsIn(ruleset: string, nodeIps: ReadonlySet<string>): Steps<Set<string>> {
  const ids = new Set<string>()
  let [table, chain] = ['', '']
  for (const [line] of ruleset.matchAll(/^.+/gmu)) {
    yield
    if (line.startsWith('table ')) [table, chain] = [line, '']
    else if (line.startsWith('\tchain ')) chain = line
    const match = SKIPPED_TABLE.test(table) || SKIPPED_CHAIN.test(chain) ? null : PORT_MATCH.exec(line)
    if (match === null) continue
    // Without the extensions of iptables, nft does not show a rule's DNAT or REDIRECT target.
    const mayTranslate = IPTABLES_NAT.test(table) && !/\b(?:accept|return|masquerade|snat)\b/u.test(line)
    if (!mayTranslate && !/\b(?:dnat|redirect)\b/u.test(line)) continue
    const destination = DESTINATION.exec(line)?.[1]
    if (destination !== undefined && !nodeIps.has(destination)) continue
    for (const protocol of match[1] === 'th' ? ['tcp', 'udp'] : [match[1]]) {
      for (const [, first, last = first] of match[2]!.matchAll(/(\d+)(?:-(\d+))?/gu)) {
        const end = Math.min(Number(last), PORT_MAX)
        for (let port = Number(first); port <= end && ids.size < PORTS_MAX; port++) ids.add(`${protocol}/${port}`)
      }
    }
  }
  return ids
}
